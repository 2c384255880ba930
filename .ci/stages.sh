# shellcheck shell=bash
# Runs the stages of .ci/run and .ci/soak. Such a script defines a function `stage_NAME` for each name in the
# array `all`, and then calls `run_stages`. A stage ends at its first failure, and the next one starts.
# If it sets `stage_wrapper`, that function is called with the stage's function instead.
# The folder `results` keeps the last run's logs, exit codes and test results, and NAME.skipped for a skipped stage.
# shellcheck disable=SC2154 # The script sets `all`.

# Takes a stage, and stores its exit code and duration.
run_stage() {
    # shellcheck disable=SC2034 # `step` reads it.
    local started=$SECONDS stage_records=$results/$1.tests
    # Not `(...) || code=$?`, which would turn `set -e` off within the stage.
    set +e
    (
        set -e
        "${stage_wrapper:-eval}" "stage_$1"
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
    # A process that a test leaves behind must not keep the lock of .ci/alone.
    "$@" </dev/null 9<&- &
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

# Takes the stages, and prints the cost of each step and the longest tests.
print_costs() {
    local name tests
    printf '\n%7s %7s  %s\n' time CPU step
    for name; do
        sed -En 's/.*-- ([0-9]+) s, CPU ([0-9]+) \+ ([0-9]+) s: /\1 \2 \3 /p' "$results/$name.log" 2>/dev/null |
            while read -r seconds user system command; do
                printf '%5s s %5s s  %s: %.110s\n' "$seconds" $((user + system)) "$name" "$command"
            done || true
    done
    # The tests of a program share one process, so only their elapsed time is known.
    tests=$(find "$results" -path '*.tests/*' -type f -exec sed -En 's/^(ok|failed).* ([^ ]+) <([0-9.]+)s>$/\3 \2/p' {} +)
    [[ -z $tests ]] || sort -rn <<<"$tests" | awk 'NR == 1 { print "\n   time  test" } NR <= 20 { printf "%5.0f s  %s\n", $1, $2 }'
}

# Takes the script's name and the stages. Fails if one of them has not passed.
print_results() {
    local name code seconds result status=0
    print_costs "${@:2}"
    for name in "${@:2}"; do
        if grep -qs '^[1-9]' "$results/$name"; then print_failure "$name"; fi
    done
    [[ -z $note ]] || printf '\n%s\n' "$note"
    printf '\n%-18s %-10s %7s  %s\n' stage result time command
    for name in "${@:2}"; do
        result=unfinished seconds=-
        if [[ -s $results/$name ]]; then
            read -r code seconds <"$results/$name"
            if ((code == 0)); then result=passed; else result=FAILED; fi
        fi
        [[ $result == passed ]] || status=1
        [[ ! -e $results/$name.skipped ]] || result=skipped
        printf '%-18s %-10s %5s s  %s\n' "$name" "$result" "$seconds" "$1 $name"
    done
    if ((status == 0)); then result=passed; else result=FAILED; fi
    printf '%s in %s s\n' "$result" "$SECONDS"
    return "$status"
}

# Takes the script's name and its arguments. The stage that `idle_stage` names runs beside the others, in the CPU
# time that they leave. If the script sets `selector`, that option calls its function `select_stages`, which takes
# the option's value and prints assignments: to `chosen`, to `note`, and to variables that its stages read.
run_stages() {
    local script=$1 word name chosen=() idle_pid='' selection='' note='' repeats='' results=$target/ci/${1##*/}
    local usage="usage: $script [--dry-run] [--failed | ${selector_usage:+$selector_usage | }STAGE...]; the stages are: ${all[*]}"
    local arguments=("${@:2}") ways=()
    shift
    while (($#)); do
        word=$1
        shift
        case $word in
        -h | --help)
            echo "$usage"
            return
            ;;
        --dry-run) is_dry_run=1 ;;
        --failed) repeats=1 ways+=("$word") ;;
        "${selector:---}")
            if [[ ${1:--} == -* ]]; then selection=$(select_stages); else selection=$(select_stages "$1") && shift; fi || exit 2
            ways+=("$word")
            ;;
        *)
            # A name also selects the pieces NAME_*.
            if [[ " ${all[*]} " != *" $word"[\ _]* ]]; then
                printf "error: unknown stage '%s'\n%s\n" "$word" "$usage" >&2
                exit 2
            fi
            for name in "${all[@]}"; do
                [[ ${name}_ != "$word"_* || " ${chosen[*]} " == *" $name "* ]] || chosen+=("$name")
            done
            ;;
        esac
    done
    if ((${#ways[@]} + (${#chosen[@]} > 0) > 1)); then
        printf 'error: %s selects the stages itself\n%s\n' "${ways[0]}" "$usage" >&2
        exit 2
    fi
    [[ -v is_dry_run || -v NODES_LOCK_HELD ]] || exec .ci/alone "$script" "${arguments[@]}"

    if [[ $repeats ]]; then
        if [[ ! -f $results/selection ]]; then
            echo "error: $results has no earlier run" >&2
            exit 2
        fi
        selection=$(<"$results/selection")
    fi
    eval "$selection"
    ((${#chosen[@]})) || chosen=("${all[@]}")
    if [[ $repeats ]]; then
        mapfile -t chosen < <(for name in "${chosen[@]}"; do grep -qs '^0 ' "$results/$name" || echo "$name"; done)
        note="repeating only what did not pass in the last run: ${chosen[*]:-nothing}${note:+$'\n'$note}"
    fi
    [[ -z $note ]] || echo "$note" >&2
    if [[ -v is_dry_run ]]; then
        for name in "${chosen[@]}"; do "${stage_wrapper:-eval}" "stage_$name"; done
        return
    fi

    if [[ $repeats ]]; then
        for name in "${chosen[@]}"; do rm -f "$results/$name"; done
    else
        rm -rf "$results"
        mkdir -p "$results"
        printf '%s\n' "$selection" "chosen=(${chosen[*]})" >"$results/selection"
    fi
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
