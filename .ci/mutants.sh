#!/usr/bin/env bash
# mutants.sh [OPTION OF CARGO-MUTANTS...]: changes src/domain or src/balancer/rules in one place at a time, and runs the
# unit tests of that crate. Fails unless the surviving mutants are those that tests/guards/equivalent-mutants.txt explains.
# Works on a copy of the tracked files. `--iterate` leaves out the mutants that the last run caught.

set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

VERSION=27.1.0
WORK=$(realpath -m "${CARGO_TARGET_DIR:-target}")/mutants
EXPLAINED=tests/guards/equivalent-mutants.txt
# The tests take seconds, but a mutant may loop or allocate without end.
SECONDS_MAX=60
MEMORY_BYTES_MAX=$((2 << 30))

[[ $(cargo mutants --version 2>/dev/null) == "cargo-mutants $VERSION" ]] \
    || cargo install --locked --debug "cargo-mutants@$VERSION"
rm -rf "$WORK/source"
mkdir -p "$WORK/source"
git ls-files -z | tar -c --null -T - | tar -x --touch -C "$WORK/source"
cd "$WORK/source"

# There are more than a thousand mutants, so each has to be cheap: few random cases, and always the same ones.
export CARGO_TARGET_DIR=$WORK/build CARGO_INCREMENTAL=1 CARGO_PROFILE_DEV_DEBUG=0 RUST_BACKTRACE=0
export PROPTEST_CASES=2 PROPTEST_RNG_SEED=1 PROPTEST_MAX_SHRINK_ITERS=0 PROPTEST_DISABLE_FAILURE_PERSISTENCE=1
# Each build runs the derive macros again.
export CARGO_PROFILE_DEV_BUILD_OVERRIDE_OPT_LEVEL=1
# The test harness accepts `--fail-fast` only with RUSTC_BOOTSTRAP.
cat >>.cargo/config.toml <<END
[target.'cfg(unix)']
runner = "prlimit --as=$MEMORY_BYTES_MAX env RUSTC_BOOTSTRAP=1"
END
status=0
cargo mutants --in-place --no-shuffle --package pilothouse-domain --package pilothouse-balancer-rules \
    --exclude '**/fixtures/**' --cargo-arg=--lib --timeout "$SECONDS_MAX" --output "$WORK" "$@" \
    -- -- -Zunstable-options --fail-fast --test-threads 1 --skip interleavings || status=$?
# 2 means that mutants survived, 3 that the tests of a mutant hung.
[[ $status == [023] ]] || exit "$status"

# Names are compared without line numbers. Two survivors of the same name need two entries.
survivors=$(sed -E 's/:[0-9]+:[0-9]+:/:/' "$WORK/mutants.out/missed.txt" | sort)
explained=$(awk '/^  [^ ]/ && previous ~ /^src/ { print previous } { previous = $0 }' "$EXPLAINED" | sort)
# A shard or a file has only some of the survivors.
[[ $* != *--shard* && $* != *--file* ]] || explained=$(comm -12 <(echo "$explained") <(echo "$survivors"))
if ! diff <(echo "$explained") <(echo "$survivors"); then
    echo "==> FAILED: add a test for each survivor (>), and remove each outdated entry (<) from $EXPLAINED" >&2
    exit 1
fi
echo "==> every surviving mutant is explained"
