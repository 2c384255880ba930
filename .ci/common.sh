# shellcheck shell=bash
# Shared by the scripts in this folder.

target=$(realpath -m "${CARGO_TARGET_DIR:-target}")

# Incremental state only costs time in a new build folder. But changing the setting compiles our crates
# again, so it follows what the folder has.
if [[ -n $(ls -A "$target/debug/incremental" 2>/dev/null) ]]; then
    export CARGO_PROFILE_DEV_INCREMENTAL=true
else
    export CARGO_PROFILE_DEV_INCREMENTAL=false
fi

# Only `--dry-run` sets it.
unset is_dry_run

# Prints a command, runs it, and prints its cost.
step() {
    local quoted
    printf -v quoted '%q ' "$@"
    if [[ -v is_dry_run ]]; then
        echo "${quoted% }"
    else
        printf '\n== %s(at %s s)\n' "$quoted" "$SECONDS"
        local TIMEFORMAT="-- %0R s, CPU %0U + %0S s: ${quoted//%/%%}"
        # For .ci/test-program.
        export STEP_RECORDS
        STEP_RECORDS=${stage_records:-}/$(cksum <<<"$quoted" | cut -d ' ' -f 1)
        time "$@"
    fi
}

# Runs an installer. Stages can run side by side, and installers cannot.
exclusively() {
    mkdir -p "$target"
    flock --close "$target/install.lock" "$@"
}

# Installs the Kafka clients that the tests drive, and the linters and validators, and puts them on the PATH.
install_python_tools() {
    local venv=$target/python
    install_missing kcat:kcat python3:python3
    python3 -c 'import ensurepip' || install_missing python3-venv:python3-venv
    [[ -x $venv/bin/pip ]] || exclusively python3 -m venv "$venv"
    exclusively "$venv/bin/pip" install --quiet --requirement ops/tests/kafka/requirements.txt --requirement .ci/requirements.txt
    export PATH=$venv/bin:$PATH
}

# Installs SeaweedFS, the S3 server of the backup tests, from conda-forge. Debian does not package it.
install_s3_server() {
    local prefix=$target/seaweedfs
    export PATH=$PATH:$prefix/bin
    if command -v weed >/dev/null; then
        return
    elif command -v micromamba >/dev/null; then
        micromamba create --yes --quiet --prefix "$prefix" --channel conda-forge seaweedfs
    else
        echo "warning: neither weed nor micromamba is installed, so the S3 test will skip"
        RINGWOOD_ALLOWED_SKIPS+=',needs SeaweedFS'
    fi
}

# Takes a folder's name, a program, and the packages of conda-forge that go into that folder. Puts the folder on the PATH.
install_from_conda() {
    local prefix=$target/$1
    export PATH=$prefix/bin:$PATH
    if command -v "$2" >/dev/null; then return; fi
    command -v micromamba >/dev/null &&
        exclusively micromamba create --yes --quiet --prefix "$prefix" --channel conda-forge "${@:3}"
}

# Debian has no Helm, and only the first version of Compose.
install_chart_tools() {
    install_from_conda chart-tools helm kubernetes-helm docker-compose && command -v docker-compose >/dev/null
}

# Installs a Cargo subcommand. Optimising it would take longer than running it.
install_cargo_tool() {
    cargo "$1" --version 2>/dev/null ||
        env CARGO_PROFILE_RELEASE_OPT_LEVEL=0 CARGO_PROFILE_RELEASE_LTO=off cargo install "cargo-$1" --locked
}

# Takes a program and its least major version. It is for the programs whose Debian package is too old.
require_version() {
    local found
    found=$("$1" --version 2>/dev/null) || true
    if [[ ! $found =~ [0-9]+ ]] || ((BASH_REMATCH[0] < $2)); then
        echo "error: install $1 $2 or later; found ${found:-none}" >&2
        return 1
    fi
}

# Takes PROGRAM:PACKAGE pairs and installs the Debian packages whose program is missing.
install_missing() {
    local pair missing=() sudo=()
    for pair; do
        PATH=$PATH:/usr/sbin:/sbin command -v "${pair%:*}" >/dev/null || missing+=("${pair#*:}")
    done
    ((${#missing[@]})) || return 0
    # A stage cannot read a password from the terminal.
    ((EUID == 0)) || sudo=(sudo --non-interactive)
    exclusively "${sudo[@]}" apt-get update -qq
    exclusively "${sudo[@]}" env DEBIAN_FRONTEND=noninteractive \
        apt-get install -y -qq --no-install-recommends "${missing[@]}"
}
