#!/usr/bin/env bash
# Measures elections on bad links, and lease reads, with three nodes in network namespaces.
#
#   sudo bench/elections.sh target/release/ringwood [loss] [idle] [flap] [lossy-leader] [reads]
#
# Needs ip, tc, nft and jq. All scenarios together take about five minutes. Everything runs in
# namespaces of its own, which end with the script. Clients' traffic is never dropped.
set -euo pipefail

fail() {
    echo "error: $*" >&2
    exit 2
}

if [[ $$ != 1 || -z ${ELECTIONS_DIR:-} ]]; then
    [[ -x ${1:-} ]] || fail "usage: $0 RINGWOOD_BINARY [loss] [idle] [flap] [lossy-leader] [reads]"
    [[ $EUID == 0 ]] || fail "creating namespaces needs root"
    for tool in ip tc nft jq unshare; do
        command -v "$tool" >/dev/null || fail "$tool is not installed"
    done
    ELECTIONS_DIR=$(mktemp -d "${TMPDIR:-/var/tmp}/ringwood-elections.XXXXXX")
    export ELECTIONS_DIR
    trap 'rm -rf "$ELECTIONS_DIR"' EXIT
    unshare --net --pid --mount-proc --kill-child "$0" "$(realpath "$1")" "${@:2}"
    exit
fi

ringwood=$1
shift
cd "$ELECTIONS_DIR"
trap exit INT TERM
readonly NET=192.0.2
export RINGWOOD_ENDPOINTS=$NET.1:7401,$NET.2:7401,$NET.3:7401
pids=()

mount -t tmpfs none /run
ip link add name hub up type bridge
ip address add "$NET.100/24" dev hub
for n in 1 2 3; do
    ip netns add "n$n"
    ip link add name "port$n" master hub up type veth peer name eth0 netns "n$n"
    ip -n "n$n" address add "$NET.$n/24" dev eth0
    ip -n "n$n" link set eth0 up
    "$ringwood" init "n$n" --cluster elections --node "n$n" --logs log-0 \
        --voters "n1=$NET.1:7401,n2=$NET.2:7401,n3=$NET.3:7401" &>/dev/null
done
nft 'add table bridge faults
    add set bridge faults down { type ipv4_addr; flags timeout; }
    add chain bridge faults peers { type filter hook forward priority 0; }'

now_ms() { echo $((${EPOCHREALTIME/[.,]/} / 1000)); }
status() { "$ringwood" status -o json 2>/dev/null || true; }
log_field() { status | jq -r ".logs[0].$1"; }
heal() { nft flush chain bridge faults peers; }

leader() {
    local name
    for _ in {1..500}; do
        name=$(log_field leader)
        [[ $name == n? ]] && echo "${name#n}" && return
        sleep 0.02
    done
    fail "no leader"
}

# drop PERCENT [MATCH]: drops packets between nodes on the bridge, unnoticed by their senders.
drop() { nft "add rule bridge faults peers ether type ip ${2:-} numgen random mod 100 < $1 drop"; }

# Restarts the nodes, so that they forget their measurements.
restart() {
    heal
    {
        kill -KILL "${pids[@]}" || true
        wait
    } 2>/dev/null
    pids=()
    for n in 1 2 3; do
        ip netns exec "n$n" "$ringwood" serve "n$n" "$@" &>>"n$n.log" &
        pids[n]=$!
    done
    leader >/dev/null
}

start_load() {
    "$ringwood" bench --rate 500 --duration 1h &>/dev/null &
    pids[0]=$!
    sleep 5
}

time_append() {
    local started
    started=$(now_ms)
    echo record | "$ringwood" append log-0 &>/dev/null || fail "the append failed"
    echo "$(($(now_ms) - started)) ms"
}

# Freezes the leader, and prints how long one `append` command then takes.
fail_over() {
    local pid timeouts
    timeouts=$(status | jq -r '[.nodes[] | "\(.timeout_us / 1000 | floor) ms (\(.timeout_reason))"] | join(", ")')
    pid=${pids[$(leader)]}
    kill -STOP "$pid"
    echo "$(time_append), and $(time_append) for the next command; timeouts were $timeouts"
}

loss() {
    restart
    start_load
    term=$(log_field term)
    drop 5
    sleep 60
    heal
    echo "5 % loss for a minute: $(($(log_field term) - term)) elections"
    echo "leader frozen after that loss: $(fail_over)"
}

idle() {
    restart
    sleep 22
    echo "leader of an idle cluster frozen: $(fail_over)"
}

flap() {
    restart
    start_load
    term=$(log_field term)
    nft 'add rule bridge faults peers ip saddr @down drop
        add rule bridge faults peers ip daddr @down drop'
    for _ in {1..27}; do
        nft "add element bridge faults down { $NET.$(leader) timeout 100ms }"
        sleep 2
    done
    echo "leader's link down for 100 ms, 27 times: $(($(log_field term) - term)) elections"
}

lossy-leader() {
    for percent in 5 30; do
        restart
        start_load
        first=$(leader)
        fault="$percent % loss"
        # Not every kernel has netem.
        if ((percent == 30)) && tc qdisc add dev "port$first" root netem delay 5ms 5ms 2>/dev/null; then
            fault+=" and jitter"
        fi
        started=$(now_ms)
        drop "$percent" "ip saddr $NET.$first"
        drop "$percent" "ip daddr $NET.$first"
        result="still leads after 20 s"
        while (($(now_ms) - started < 20000)); do
            if [[ $(leader) != "$first" ]]; then
                result="replaced after $(($(now_ms) - started)) ms"
                break
            fi
            sleep 0.1
        done
        term=$(log_field term)
        sleep 10
        echo "$fault on the leader's links: $result, then $(($(log_field term) - term)) elections in 10 s"
        tc qdisc del dev "port$first" root 2>/dev/null || true
    done
}

reads() {
    restart --read-lease 500ms
    "$ringwood" bench reads
}

(($#)) || set -- loss idle flap lossy-leader reads
for scenario; do
    case $scenario in
    loss | idle | flap | lossy-leader | reads) "$scenario" ;;
    *) fail "unknown scenario $scenario" ;;
    esac
done
