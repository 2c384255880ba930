# shellcheck shell=bash
# What the campaigns in Docker and in Kubernetes share. They run inside `isolate`.
: "${work:?}" "${debian:?}"

# No packet leaves the network namespace, so only a name server that a campaign starts here can answer.
name_server=192.0.2.53
declare -A loads

say() { printf '%4s s  %s\n' "$SECONDS" "$*"; }

fail() {
    echo "error: $*" >&2
    tail -n 30 "$work/last.log" >&2
    exit 1
}

eventually() {
    local limit=$((SECONDS + 300))
    until "$@" >"$work/last.log" 2>&1; do
        ((SECONDS < limit)) || fail "timed out waiting for: $*"
        sleep 2
    done
}

# Takes a pattern for the output, and a command that must succeed.
prints() {
    local output
    output=$("${@:2}" 2>&1) && grep -q -- "$1" <<<"$output" && return
    echo "no success with '$1' from ${*:2}: $output"
    return 1
}

# Takes a pattern for the output, and a command that must fail.
is_refused() {
    if "${@:2}" >"$work/last.log" 2>&1; then fail "not refused: ${*:2}"; fi
    grep -q -- "$1" "$work/last.log" || fail "the refusal lacks '$1': ${*:2}"
}

# Takes a topic, the bootstrap addresses and the client's settings. Returns once records are acknowledged.
start_load() {
    python3 -B .ci/runtimes/load.py "$@" >"$work/load-$1.log" 2>&1 &
    loads[$1]=$!
    eventually grep -q '^producing' "$work/load-$1.log"
}

# Stops the producer of a topic, which then compares the topic with what it has sent.
check_load() {
    local status=0
    kill "${loads[$1]}" || true
    wait "${loads[$1]}" || status=$?
    cat "$work/load-$1.log"
    ((status == 0)) || fail "the topic $1 differs from what was sent"
}

# Debian's client, which has BuildKit built in.
docker() { DOCKER_BUILDKIT=1 /usr/bin/docker "$@"; }

start_docker() {
    ip address add "$name_server/32" dev lo
    rm -f /etc/resolv.conf
    printf 'nameserver %s\n' "$name_server" >/etc/resolv.conf
    echo '{}' >"$work/daemon.json"
    dockerd --config-file "$work/daemon.json" --data-root "$work/docker" "$@" >"$work/dockerd.log" 2>&1 &
    # shellcheck disable=SC2034 # kubernetes.sh stops it.
    dockerd=$!
    eventually docker info
}

# Builds the real Dockerfile from a copy of the sources. Its Rust image is replaced by one whose `cargo` copies the
# binary under test, and tells whether its target directory has survived from an earlier build.
build_image() {
    docker import "$debian" debian:bookworm-slim >/dev/null
    mkdir "$work/rust" "$work/source"
    cp "$work/bin/ringwood" /etc/ssl/certs/ca-certificates.crt .ci/runtimes/cargo "$work/rust"
    docker build --quiet --tag rust:1.100-bookworm --file - "$work/rust" <<'END'
FROM debian:bookworm-slim
COPY ringwood /opt/
COPY cargo /usr/local/bin/
COPY ca-certificates.crt /etc/ssl/certs/
END
    cp -r --parents Cargo.toml Cargo.lock ops/deploy ops/src "$work/source"
    rebuild_image >"$work/last.log" 2>&1 || fail "the image does not build"
}

rebuild_image() { docker build --progress plain --file "$work/source/ops/deploy/Dockerfile" --tag ringwood "$work/source"; }

: >"$work/last.log"
