# Two producers, a worker and two competitors for locks, and the checks of their history.
#
# A producer takes an ID from INCR and pushes it to the list `jobs`. The worker moves jobs from there
# to the list `done`. They use database 1, because other steps count the keys of database 0. Each
# client appends "TIME ID" to these files in ~/queue, once it has the reply:
#
#   ids       INCR returned the ID
#   pushed-N  producer N pushed the job
#   moved     the worker moved the job
#   tried-N   competitor N asked for the lock
#   granted   one of them got it

# Prints the options of redis-cli for TLS, once the nodes have a certificate.
tls() { if [ -f ~/certs/redis/ca.pem ]; then echo --tls --cacert ~/certs/redis/ca.pem; fi; }

# Runs one command through any of the endpoints.
query() {
    local endpoint
    endpoint=$(shuf -n 1 ~/queue/endpoints)
    timeout 5 redis-cli -e $(tls) -h "${endpoint%:*}" -p "${endpoint#*:}" -n 1 "$@"
}

# Prints the field $1 of INFO replication, or fails if it is absent.
replication() { query info replication | grep -oP "^$1:\K[\w-]+"; }

# Sends a command, and sets `reply` to the value of its reply, which is -1 for nil. Fails if the
# connection closes, after a timeout of 3 s, or on an error reply, which it records.
call() {
    printf '%s\r\n' "$*" && read -r -t 3 reply || return
    reply=${reply%$'\r'}
    case $reply in
        [+:]* | '$-1') reply=${reply:1} ;;
        '$'*) read -r -t 3 reply && reply=${reply%$'\r'} ;;
        *) echo "$1: $reply" >> errors; return 1 ;;
    esac
}

record() { echo "$EPOCHREALTIME $2" >> "$1"; }

produce() {
    call incr ids || return
    local id=$reply
    record ids "$id"
    call rpush jobs "$id" || return
    record "pushed-$1" "$id"
    sleep 0.03
}

work() {
    call lmove jobs done left right || return
    if [ "$reply" = -1 ]; then sleep 0.03; else record moved "$reply"; fi
}

# Asks for a new lock every tenth of a second, at the same moment as the other competitor.
compete() {
    sleep "$((100000 - 10#${EPOCHREALTIME: -5}))e-6"
    local lock=lock:${EPOCHREALTIME%?????}
    call set "$lock" "$1" nx px 3600000 || return
    record "tried-$1" "$lock"
    if [ "$reply" = OK ]; then record granted "$lock"; fi
}

# Logs in on the connection that is standard input and output, and repeats the command $1 on it.
session() {
    call auth "$REDISCLI_AUTH" && call select 1 || return
    while [ ! -f stop ] && $1; do :; done
}

# Repeats the command $1 on one connection, and reconnects whenever it fails.
client() {
    local pipe=$BASHPID endpoint
    mkfifo $pipe.requests $pipe.replies
    until [ -f stop ]; do
        endpoint=$(shuf -n 1 endpoints)
        if [ -n "$(tls)" ]; then
            openssl s_client -quiet -connect "$endpoint" -CAfile ~/certs/redis/ca.pem \
                -verify_return_error -verify_hostname dd-redis < $pipe.requests > $pipe.replies &
            (session "$1") > $pipe.requests < $pipe.replies
            # The connection may have ended already.
            kill $! 2> /dev/null
            wait $!
        else
            (session "$1") <> "/dev/tcp/${endpoint/://}" >&0
        fi
        sleep 0.1
    done
    echo "$1" >> stopped
}

# Starts the clients. Each argument is an endpoint, as HOST:PORT.
start_clients() {
    local role
    mkdir ~/queue
    printf '%s\n' "$@" > ~/queue/endpoints
    eventually 'replication primary_node'
    touch ~/queue/{ids,pushed-1,pushed-2,moved,tried-1,tried-2,granted,errors,stopped}
    for role in 'produce 1' 'produce 2' work 'compete 1' 'compete 2'; do
        (set +ex; cd ~/queue && client "$role") < /dev/null &>> ~/queue/clients.log &
    done
    clients_progress
}

stop_clients() {
    touch ~/queue/stop
    eventually '[ $(wc -l < ~/queue/stopped) = 5 ]'
}

# Waits until each client has completed 50 more jobs or attempts.
clients_progress() {
    local file goal goals=()
    for file in ~/queue/{pushed-1,pushed-2,moved,tried-1,tried-2}; do
        goals+=("[ \$(wc -l < $file) -ge $(($(wc -l < "$file") + 50)) ]")
    done
    for goal in "${goals[@]}"; do eventually "$goal"; done
}

ids() { cut -d ' ' -f 2 "$@" | sort; }

# Prints the acknowledged IDs that the reply to a command lacks, and fails if there are any.
lists_all() {
    query "$@" | sort | comm -23 ~/queue/acknowledged - > ~/queue/missing
    fails grep . ~/queue/missing
}

# Fails unless the clients make progress, no ID or lock was given out twice, every job that has been
# acknowledged by now reaches `done`, every lock is still held, and the primary is what answers.
check_queue() {
    clients_progress
    ids ~/queue/{ids,granted} | uniq -d > ~/queue/repeated
    fails grep . ~/queue/repeated
    ids ~/queue/pushed-? > ~/queue/acknowledged
    eventually 'lists_all lrange done 0 -1'
    ids ~/queue/granted > ~/queue/acknowledged
    [ -s ~/queue/acknowledged ]
    eventually 'lists_all keys "lock:*"'
    eventually '[ $(for n in {1..10}; do replication primary_port; done | grep -cx 1) = 10 ]'
}

# Describes what the clients saw after the time $1.
summarize() {
    local twice locks
    locks=$(wc -l < ~/queue/granted)
    twice=$(ids ~/queue/moved | uniq -d | wc -l)
    sort -n ~/queue/pushed-? | awk -v last="$1" -v twice="$twice" -v locks="$locks" \
        -v errors="$(wc -l < ~/queue/errors)" '
        $1 > last { jobs++; if ($1 - last > pause) pause = $1 - last; last = $1 }
        END {
            printf "%d jobs, longest pause %.1f s; so far %d locks, %d jobs moved twice and %d error replies\n",
                jobs, pause, locks, twice, errors
        }'
}
