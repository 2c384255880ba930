# shellcheck shell=bash
# Runs the stages of .ci/run and .ci/soak. Such a script defines a function `stage_NAME` for each name in the
# array `all`, and then calls `run_stages`. A stage ends at its first failure, and the next one starts.
# shellcheck disable=SC2154 # The script sets `all`.

# Takes a stage, and stores its exit code and duration.
run_stage() {
    local started=$SECONDS
    # Not `(...) || code=$?`, which would turn `set -e` off within the stage.
    set +e
    (
        set -e
        "stage_$1"
    ) &> >(tee "$results/$1.log")
    echo "$? $((SECONDS - started))" >"$results/$1"
    set -e
}

run_idle_stage() {
    chrt --idle --pid 0 "$BASHPID" || true
    run_stage "$idle_stage"
}

# Bash handles no signal while a command runs in the foreground. Each job gets a process group of its own.
start_job() {
    set -m
    "$@" </dev/null &
    set +m
}

stop_stages() {
    local pid
    for pid in $(jobs -p); do kill -- "-$pid" 2>/dev/null || true; done
}

# Repeats the last step and the first errors of a failed stage, since some CI services keep only the end of the output.
print_failure() {
    local log=$results/$1.log
    printf '\n==== %s failed\n' "$1"
    grep -a '^== ' "$log" | tail -n 1 | cut -c -200 || true
    # Tests that pass also print errors, so those come last.
    {
        grep -a -E -m 3 -A 2 "^thread .* panicked at|still runs after|^starting at seed" "$log" ||
            grep -a -m 3 -A 2 '^error' "$log"
    } | cut -c -300 || true
}

# Takes the script's name and the stages. Fails if one of them has not passed.
print_results() {
    local name code seconds result status=0
    for name in "${@:2}"; do
        if grep -qs '^[1-9]' "$results/$name"; then print_failure "$name"; fi
    done
    printf '\n%-10s %-10s %7s  %s\n' stage result time command
    for name in "${@:2}"; do
        result=unfinished seconds=-
        if [[ -s $results/$name ]]; then
            read -r code seconds <"$results/$name"
            if ((code == 0)); then result=passed; else result=FAILED; fi
        fi
        [[ $result == passed ]] || status=1
        printf '%-10s %-10s %5s s  %s\n' "$name" "$result" "$seconds" "$1 $name"
    done
    if ((status == 0)); then result=passed; else result=FAILED; fi
    printf '%s in %s s\n' "$result" "$SECONDS"
    return "$status"
}

# Takes the script's name and its arguments. The stage that `idle_stage` names runs beside the others, in the CPU
# time that they leave.
run_stages() {
    local script=$1 word name chosen=() idle_pid=
    local usage="usage: $script [--dry-run] [STAGE...]; the stages are: ${all[*]}"
    for word in "${@:2}"; do
        case $word in
        -h | --help)
            echo "$usage"
            return
            ;;
        --dry-run) is_dry_run=1 ;;
        *)
            if ! declare -F "stage_$word" >/dev/null; then
                printf "error: unknown stage '%s'\n%s\n" "$word" "$usage" >&2
                exit 2
            fi
            [[ " ${chosen[*]} " == *" $word "* ]] || chosen+=("$word")
            ;;
        esac
    done
    ((${#chosen[@]})) || chosen=("${all[@]}")
    if [[ -v is_dry_run ]]; then
        for name in "${chosen[@]}"; do "stage_$name"; done
        return
    fi

    results=$(mktemp -d)
    trap 'rm -rf "$results"' EXIT
    trap 'stop_stages; print_results "$script" "${chosen[@]}" || true; exit 130' INT TERM HUP
    if ((${#chosen[@]} > 1)) && [[ " ${chosen[*]} " == *" ${idle_stage:-} "* ]]; then
        start_job run_idle_stage &>"$results/idle.log"
        idle_pid=$!
    fi
    for name in "${chosen[@]}"; do
        if [[ -z $idle_pid || $name != "$idle_stage" ]]; then
            printf '\n==== %s\n' "$name"
            start_job run_stage "$name"
            wait $! || true
        fi
    done
    if [[ -n $idle_pid ]]; then
        printf '\n==== %s\n' "$idle_stage"
        wait "$idle_pid" || true
        cat "$results/idle.log"
    fi
    print_results "$script" "${chosen[@]}"
}
