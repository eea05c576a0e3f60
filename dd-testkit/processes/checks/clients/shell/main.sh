# redis-cli: one node is written, another one read.
set -euo pipefail

at() {
    local address=$1
    shift
    redis-cli -h "${address%:*}" -p "${address##*:}" "$@"
}
expect() {
    [ "$1" = "$2" ] || { echo "$1 instead of $2" >&2; exit 1; }
}

at "$1" flushdb >/dev/null
expect "$(printf 'set a 1\nincrby a 41\nsadd s x y\nhset h f v\nzadd z 2.5 m\nwait 2 10000\n' | at "$1")" $'OK\n42\n2\n1\n1\n2'
expect "$(at "$2" get a)" 42
expect "$(at "$2" --no-raw smembers s)" $'1) "x"\n2) "y"'
expect "$(at "$3" -3 hgetall h)" 'f v'
expect "$(at "$3" -3 zscore z m)" 2.5
expect "$(at "$2" --scan | sort | tr '\n' ' ')" 'a h s z '
printf 'zwei \xfc\x00' | at "$1" -x set bytes >/dev/null
expect "$(at "$1" strlen bytes)" 7
at "$1" --pipe >/dev/null < <(for number in $(seq 1000); do printf 'SET key%d %d\r\n' "$number" "$number"; done)
expect "$(at "$1" dbsize)" 1005
