#!/usr/bin/env bash
# Compares one node in polled mode with the default mode: its p50 with one append in flight against the
# floor of one node, and the system calls of its shard's thread under load.
#
#   bench/polled.sh target/release/ringwood DIR [ROUNDS]
#
# DIR is on the disk to measure. Needs jq, strace and permission to trace. A round takes about a minute.
set -euo pipefail

if [[ ! -x ${1:-} || ! -d ${2:-} ]]; then
    echo "usage: $0 RINGWOOD_BINARY DIR [ROUNDS]" >&2
    exit 2
fi
[[ -v NODES_LOCK_HELD ]] || exec "$(dirname "$0")/../.ci/alone" "$0" "$@"
ringwood=$1
home=$(mktemp -d "$2/ringwood-polled.XXXXXX")
trap 'jobs -p | xargs -r kill 2>/dev/null || true; wait; rm -rf "$home"' EXIT
export RINGWOOD_ENDPOINTS=${RINGWOOD_ADDRESS:-127.0.0.1:7451}
"$ringwood" init "$home/n1" --cluster polled --node n1 --voters "n1=$RINGWOOD_ENDPOINTS" --logs log-0 &>/dev/null

load() { "$ringwood" bench --log log-0 --closed --warmup 1s --duration "${2:-10s}" -o json --concurrency "$1"; }

# measure FLOOR [SERVE_ARGS...]
measure() {
    local node thread
    "$ringwood" serve "$home/n1" --log-level warn "${@:2}" >/dev/null &
    node=$!
    until "$ringwood" status &>/dev/null; do
        kill -0 "$node"
        sleep 0.1
    done
    echo "serve ${*:2}"
    load 1 | jq -r --argjson floor "$1" '.response.p50_us // nan |
        "  one in flight: p50 \(round) us, \(. / $floor * 100 | round / 100) x the floor"'
    load 1024 | jq -r '"  1024 in flight: \(.acked_per_s | round)/s"'
    thread=$(grep -l '^shard-0' /proc/"$node"/task/*/comm | cut -d/ -f5)
    (sleep 1.5 && exec timeout -s INT 2 strace -q -p "$thread" -o "$home/calls") &
    load 1024 3s | jq -r '"  system calls in 2 s, traced at \(.acked_per_s | round)/s:"'
    cut -d'(' -f1 "$home/calls" | sort | uniq -c
    kill "$node"
    wait
}

for _ in $(seq "${3:-1}"); do
    floor=$("$ringwood" bench --floor --dir "$home" -o json | jq '.round_trip.p50_us + .one_writer.p50_us')
    echo "floor of one node: $floor us"
    measure "$floor"
    measure "$floor" --poll
done
