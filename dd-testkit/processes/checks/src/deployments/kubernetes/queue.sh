# Two producers and a worker that use the primary Service, and the checks of their history.
#
# A producer takes an ID from INCR and pushes it to the list `jobs`. The worker moves jobs from there
# to the list `done`. They use database 1, because other steps count the keys of database 0. Each
# client appends "TIME ID" to these files in ~/queue, once it has the reply:
#
#   ids       INCR returned the ID
#   pushed-N  producer N pushed the job
#   moved     the worker moved the job

add_certificate() {
    openssl req -x509 -newkey rsa:2048 -nodes -keyout ~/redis.key -out ~/redis.pem -days 7 \
        -subj /CN=dd-redis-primary -addext subjectAltName=DNS:dd-redis-primary
    kubectl create secret generic dd-redis --dry-run=client -o yaml --from-file ~/cluster-secret \
        --from-file ~/redis-password --from-file ~/redis.pem --from-file ~/redis.key |
        kubectl replace -f -
}

service() { kubectl get service dd-redis-primary -o 'jsonpath={.spec.clusterIP}'; }

# Runs one command through the Service.
query() { timeout 5 redis-cli -e $(tls) -h "$(service)" -p 6380 -n 1 "$@"; }

# Prints the field $1 of INFO replication, or fails if it is absent.
replication() { query info replication | grep -oP "^$1:\K[\w-]+"; }

# Sends SIGKILL to the container of the pod $1, which the kubelet then restarts.
crash() {
    local id
    id=$(kubectl get pod "$1" -o 'jsonpath={.status.containerStatuses[0].containerID}')
    ctr --address /run/k8s-containerd/socket --namespace k8s.io tasks kill --signal SIGKILL "${id#*//}"
}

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

# Repeats the command $2 on one connection to the address $1, and reconnects whenever it fails.
client() {
    local pipe=$BASHPID
    mkfifo $pipe.requests $pipe.replies
    until [ -f stop ]; do
        openssl s_client -quiet -connect "$1:6380" -CAfile ~/redis.pem -verify_return_error \
            -verify_hostname dd-redis-primary < $pipe.requests > $pipe.replies &
        (
            call auth "$REDISCLI_AUTH" && call select 1 || exit
            while [ ! -f stop ] && $2; do :; done
        ) > $pipe.requests < $pipe.replies
        # The connection may have ended already.
        kill $! 2> /dev/null
        wait $!
        sleep 0.1
    done
    echo "$2" >> stopped
}

start_clients() {
    local address role
    eventually 'replication primary_node'
    address=$(service)
    mkdir ~/queue
    touch ~/queue/{ids,pushed-1,pushed-2,moved,errors,stopped}
    for role in 'produce 1' 'produce 2' work; do
        (set +ex; cd ~/queue && client "$address" "$role") < /dev/null &>> ~/queue/clients.log &
    done
    clients_progress
}

stop_clients() {
    touch ~/queue/stop
    eventually '[ $(wc -l < ~/queue/stopped) = 3 ]'
}

# Waits until each client has completed 50 more jobs.
clients_progress() {
    local file goal
    for file in ~/queue/{pushed-1,pushed-2,moved}; do
        goal=$(($(wc -l < "$file") + 50))
        eventually "[ \$(wc -l < $file) -ge $goal ]"
    done
}

ids() { cut -d ' ' -f 2 "$@" | sort; }

# Prints the acknowledged jobs that are not in `done`, and fails if there are any.
all_done() {
    query lrange done 0 -1 | sort | comm -23 ~/queue/acknowledged - > ~/queue/missing
    fails grep . ~/queue/missing
}

# Fails unless the clients make progress, no ID was returned twice, and every job that has been
# acknowledged by now reaches `done`.
check_queue() {
    clients_progress
    ids ~/queue/ids | uniq -d > ~/queue/repeated
    fails grep . ~/queue/repeated
    ids ~/queue/pushed-? > ~/queue/acknowledged
    eventually all_done
}

# Describes what the clients saw after the time $1.
summarize() {
    local twice
    twice=$(ids ~/queue/moved | uniq -d | wc -l)
    sort -n ~/queue/pushed-? | awk -v last="$1" -v twice="$twice" -v errors="$(wc -l < ~/queue/errors)" '
        $1 > last { jobs++; if ($1 - last > pause) pause = $1 - last; last = $1 }
        END {
            printf "%d jobs, longest pause %.1f s; so far %d moved twice and %d error replies\n",
                jobs, pause, twice, errors
        }'
}
