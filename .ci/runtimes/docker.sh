# shellcheck shell=bash
# The image and the compose file, in Docker.
source .ci/runtimes/common.sh

has_health() { [[ $(docker inspect --format '{{.State.Health.Status}}' "$1") == "$2" ]]; }
compose() { docker-compose --progress quiet --file ops/deploy/compose.yaml "$@"; }

# Stops a container, and fails if Docker has had to kill it.
stop() {
    docker stop --time 30 "$1" >/dev/null
    [[ $(docker inspect --format '{{.State.ExitCode}}' "$1") != 137 ]] || fail "$1 ignored SIGTERM"
}

test_build() {
    say "a changed source file finds the compiled dependencies"
    echo >>"$work/source/ops/src/main.rs"
    prints 'the target directory is warm' rebuild_image
}

test_broker() {
    say "one command gives a broker, with a console"
    docker run -d --name broker -p 127.0.0.1:9092:9092 -p 127.0.0.1:9401:9401 -p 127.0.0.1:7401:7401 \
        -v broker:/var/lib/ringwood ringwood broker >/dev/null
    eventually has_health broker healthy
    start_load first 127.0.0.1:9092
    prints '<html' curl -fsS http://127.0.0.1:9401/
    eventually prints '"offset"' curl -fsS 'http://127.0.0.1:9401/api/records?log=first-0'
    prints first docker exec broker ringwood topic list
    prints first ringwood topic list
    stop broker
    docker start broker >/dev/null
    eventually has_health broker healthy
    check_load first
    docker rm -f broker >/dev/null
}

test_users() {
    say "any user can run it, under the seccomp profile, but not on the volume of another"
    docker run -d --name other --user 1234:5678 --read-only --cap-drop ALL --security-opt seccomp=ops/deploy/seccomp.json \
        -v other:/var/lib/ringwood ringwood broker >/dev/null
    eventually has_health other healthy
    docker exec other ls -l /var/lib/ringwood/data >/dev/null 2>"$work/last.log"
    [[ ! -s $work/last.log ]] || fail "ls prints errors"
    echo record | docker run --rm -i --network container:other ringwood append log-0
    prints record docker exec other ringwood read log-0
    docker rm -f other >/dev/null
    is_refused 'user 7401 cannot read and write' docker run --rm -v other:/var/lib/ringwood ringwood broker
}

test_limits() {
    say "limits that are too low are named"
    is_refused --pids-limit docker run --rm --pids-limit 12 ringwood broker
    docker run -d --name small --memory 300m ringwood broker >/dev/null
    eventually prints 'its limit on memory of 300MiB is too small' docker logs small
    docker rm -fv small >/dev/null
}

test_stops() {
    local pause
    say "SIGTERM stops it at any moment"
    for pause in 0 0.1 0.2 0.4 0.8 1.6; do
        docker run -d --name stopped ringwood broker >/dev/null
        sleep "$pause"
        stop stopped
        docker start stopped >/dev/null
        eventually docker exec stopped ringwood status
        docker rm -fv stopped >/dev/null
    done
}

test_compose() {
    local node
    say "the compose file gives three nodes"
    compose up --wait
    prints '3 of 3 nodes' compose exec -T node-1 ringwood status
    compose ps --format json | jq -es '[.[].Publishers[] | select(.PublishedPort > 0) | .URL] | unique == ["127.0.0.1"]' >/dev/null
    start_load three 127.0.0.1:9092,127.0.0.1:9093,127.0.0.1:9094

    say "each is replaced in turn"
    for node in node-{1..3}; do compose up --wait --force-recreate "$node"; done

    say "a founder that has lost its volume joins"
    compose rm --stop --force node-2
    docker volume rm ringwood_node-2 >/dev/null
    compose up --detach
    eventually prints '^ready' docker logs ringwood-node-2-1
    compose exec -T node-1 ringwood member replace node-2 node-2 --yes --wait >"$work/last.log" 2>&1 || fail "no replacement"
    eventually compose exec -T node-1 ringwood status

    say "a node without a majority is unhealthy, and the volumes outlast the containers"
    compose stop node-2 node-3
    is_refused 'without a leader' eventually_fails compose exec -T node-1 ringwood-entrypoint health
    compose down
    compose up --wait
    check_load three
    compose down --volumes
}

# Repeats a command while it succeeds, for at most a minute.
eventually_fails() {
    for _ in {1..60}; do
        "$@" || return
        sleep 1
    done
}

start_docker --dns "$name_server"
build_image
for name in build broker users limits stops compose; do "test_$name"; done
say "passed"
