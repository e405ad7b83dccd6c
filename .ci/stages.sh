# shellcheck shell=bash
# Shared by .ci/run and .ci/long: stages with a name, a time limit and a timing, and the installation of missing tools.
# Source this file; do not run it.

set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
# Stages cannot read the terminal, so the question comes before the first one.
if [[ -t 0 && ! -e target/may-install ]]; then
    echo "These checks install the tools that they miss: with apt-get (through sudo), rustup and cargo, and into target/."
    read -r -p "Allow that in this checkout? [y/N] " answer
    [[ $answer == [yY]* ]] || { echo "Nothing was installed or run. \`cargo test\` needs no other tool." >&2; exit 2; }
    mkdir -p target
    touch target/may-install
fi
exec </dev/null
export CI=true CARGO_TERM_COLOR=never CARGO_TERM_PROGRESS_WHEN=never RUST_BACKTRACE=1 PYTHONDONTWRITEBYTECODE=1

INSTALL_SECONDS_MAX=3600
CARGO_DEB=3.8.0
TIMINGS=()
NOT_RUN=()
BEGAN=$SECONDS
# If it names any stages, the others are left out.
SELECTED=()

is_selected() { ((${#SELECTED[@]} == 0)) || [[ " ${SELECTED[*]} " == *" $1 "* ]]; }

# stage NAME MINUTES COMMAND...: runs the command; ends the whole run if it fails or exceeds the limit. The last lines
# then name each failed test.
stage() {
    is_selected "$1" || return 0
    local name=$1 minutes=$2 began=$SECONDS status=0 log copy copier
    shift 2
    printf '\n==> %s: %s\n' "$name" "$*"
    log=$(mktemp)
    exec {copy}> >(tee "$log")
    copier=$!
    # `timeout` has its own process group, so it would outlive a part of .ci/long that has reached its limit.
    setpriv --pdeathsig TERM timeout --kill-after=30 "${minutes}m" "$@" >&"$copy" 2>&1 {copy}>&- || status=$?
    exec {copy}>&-
    # A process that the command has left behind would keep `tee` alive, so this wait is limited.
    timeout 5 tail --pid="$copier" --sleep-interval=0.02 --follow /dev/null || true
    local took="$((SECONDS - began)) s"
    if ((status != 0)); then
        abandon_beside
        printf '\n==> FAILED: %s after %s (exit %d%s)\n' "$name" "$took" "$status" \
            "$( ((status == 124)) && echo ", limit $minutes min" || true)" >&2
        python3 .ci/failures.py "$log" >&2
    fi
    rm -f "$log"
    ((status == 0)) || exit 1
    TIMINGS+=("$(printf '%-14s %7s' "$name" "$took")")
}

# beside NAME MINUTES COMMAND...: starts a stage that mostly waits. `together` shows its output and its result.
BESIDE=()
beside() {
    is_selected "$1" || return 0
    local output
    output=$(mktemp)
    # The subshell has its own timings; the line for the summary is the last one of its output.
    (BESIDE=() && stage "$@" && printf '%s\n' "${TIMINGS[-1]}") >"$output" 2>&1 &
    BESIDE+=("$!:$output")
}

# abandon_beside: ends the stages that `beside` has started, and shows those that have already failed.
abandon_beside() {
    local one failures=()
    for one in "${BESIDE[@]}"; do
        if [[ " $(jobs -pr | xargs) " == *" ${one%%:*} "* ]]; then
            kill "${one%%:*}" || true
        elif grep --quiet '^==> FAILED' "${one#*:}"; then
            cat "${one#*:}"
            failures+=("$(grep --text '^==> FAILED' "${one#*:}")")
        fi
        rm -f "${one#*:}"
    done
    ((${#failures[@]} < 2)) || printf '%s\n' '' "${failures[@]}" >&2
}

# together: waits for all stages that `beside` has started; ends the whole run if one of them failed.
together() {
    local one failures=()
    for one in "${BESIDE[@]}"; do
        wait "${one%%:*}" || failures+=("$(grep --text '^==> FAILED' "${one#*:}" || echo '==> FAILED: a stage was killed')")
        cat "${one#*:}"
        TIMINGS+=("$(tail -n 1 "${one#*:}")")
        rm -f "${one#*:}"
    done
    BESIDE=()
    ((${#failures[@]} > 0)) || return 0
    # The output of other stages may have followed that of a failed one.
    printf '%s\n' '' "${failures[@]}" >&2
    exit 1
}

# not_run NAMES WHY: records stages that this machine cannot run, for the summary. With MUST_RUN=true, it fails instead.
not_run() {
    [[ ${MUST_RUN:-} != true ]] || { echo "==> FAILED: $1 cannot run: $2" >&2; exit 1; }
    NOT_RUN+=("$1 ($2)")
}

# summary: prints the stages that ran, with their times, and those that did not run.
summary() {
    printf '\n'
    printf '    %s\n' "${TIMINGS[@]}"
    printf '==> all %d stages passed in %d s\n' "${#TIMINGS[@]}" "$((SECONDS - BEGAN))"
    ((${#NOT_RUN[@]} == 0)) || printf '==> NOT RUN: %s\n' "${NOT_RUN[@]}" | tee -a "${NOT_RUN_FILE:-/dev/null}"
}

# has_containers: succeeds if a Docker daemon responds and Compose is installed.
has_containers() {
    command -v docker >/dev/null && timeout 20 docker info >/dev/null 2>&1 \
        && { docker compose version >/dev/null 2>&1 || command -v docker-compose >/dev/null; }
}

# need COMMAND PACKAGE: installs a missing command from the distribution.
need() {
    command -v "$1" >/dev/null && return
    from_distribution "$1" "$2"
    command -v "$1" >/dev/null || { echo "==> FAILED: package $2 does not contain $1" >&2; exit 1; }
}

# need_module MODULE PACKAGE: installs a missing module for the distribution's Python.
need_module() {
    python3 -c "import $1" 2>/dev/null && return
    from_distribution "$1" "$2"
    python3 -c "import $1" || { echo "==> FAILED: package $2 does not contain $1" >&2; exit 1; }
}

# Lets Clippy check the code while it is compiled for the tests. `cargo clippy` would compile all dependencies again.
compile_with_clippy() {
    export RUSTC_WORKSPACE_WRAPPER=clippy-driver CLIPPY_ARGS=-Dwarnings__CLIPPY_HACKERY__ CARGO_INCREMENTAL=0
}

# end_to_end PART MINUTES BINARY [ARGUMENT…]: runs the long tests of this part, and shows the figures that they print.
end_to_end() { stage end-to-end "$2" env PILOTHOUSE="$3" .ci/pytest -m "long(part='$1')" -rfP "${@:4}"; }

need_cargo_deb() {
    cargo deb --version >/dev/null 2>&1 || cargo install --quiet --locked --debug --no-default-features "cargo-deb@$CARGO_DEB"
}

# Installs the packages that the page of the Go example names. Without apt, its build says what is missing.
need_go() {
    command -v apt-get >/dev/null || return 0
    local packages
    mapfile -t packages < <(grep -A 1 '^sudo apt install' proto/examples/go/README.md | grep -oE '[a-z]+-[a-z0-9-]+')
    dpkg --status "${packages[@]}" &>/dev/null || from_distribution Go "${packages[@]}"
}

# from_distribution WHAT PACKAGE…: installs the packages that contain WHAT.
from_distribution() {
    local as_root=()
    ((EUID == 0)) || as_root=(sudo -n)
    echo "==> installing ${*:2} for $1"
    # An interrupted dpkg blocks apt until someone repairs it. So the installation has its own session, which outlives a
    # stage that is ended, and the next installation waits for its lock.
    "${as_root[@]}" apt-get update -qq \
        && "${as_root[@]}" env DEBIAN_FRONTEND=noninteractive setsid --fork --wait timeout "$INSTALL_SECONDS_MAX" \
            apt-get install -y -qq --no-install-recommends -o DPkg::Lock::Timeout="$INSTALL_SECONDS_MAX" "${@:2}" \
        || { echo "==> FAILED: $1 is missing and ${*:2} could not be installed" >&2; exit 1; }
}

# need_component SUBCOMMAND COMPONENT: installs a missing component of the Rust toolchain.
need_component() {
    cargo "$1" --version >/dev/null 2>&1 && return
    rustup component add "$2" || { echo "==> FAILED: cargo $1 is missing; install the toolchain's $2" >&2; exit 1; }
}

# readme_command MARK: prints the command in the README's code block after `<!-- ci: MARK -->`.
readme_command() {
    local command
    command=$(awk -v mark="<!-- ci: $1 -->" '
        $0 == mark { marked = 1; next }
        marked && /^```/ { if (inside) exit; inside = 1; next }
        marked && inside { print }' README.md)
    [[ -n $command && $command != *$'\n'* ]] \
        || { echo "==> FAILED: README.md must have one command after <!-- ci: $1 -->" >&2; exit 1; }
    printf '%s\n' "$command"
}
