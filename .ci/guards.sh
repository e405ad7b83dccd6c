#!/usr/bin/env bash
# guards.sh [FOLDER/NAME...]: removes one guard at a time, with its patch in tests/guards, and runs the test that must fail.
# Works on a copy of the last commit, so that an interrupted run does not affect the sources; compiled files are kept.
# Without names, SHARE=2/5 takes the second fifth of the patches. Prints a row for each.
# guards.sh --check only tests that each patch still applies. guards.sh --tests runs the tests in `slow` that the patches name.

set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

if [[ ${1:-} == --check ]]; then
    printf '%s\n' tests/guards/*/*.patch | xargs --max-args=1 git apply --check --recount
    exit
fi

if [[ ${1:-} == --tests ]]; then
    mapfile -t names < <(sed --separate --quiet '1s/^test: --test slow //p' tests/guards/*/*.patch)
    exec cargo test --locked --test slow -- "${names[@]}"
fi

TARGET=$(realpath -m "${CARGO_TARGET_DIR:-target}")
COPY=$TARGET/guards/source
# Without its guard, a test may hang.
MINUTES_MAX=30
# A sample of a model may lack the state in which a guard matters.
export EXHAUSTIVE=1

# In the order of the patched files: cargo then compiles the crates below one crate once, and not for each of its guards.
mapfile -t patches < <(grep --max-count=1 '^+++' tests/guards/*/*.patch | sort --field-separator=: --key=2 | cut -d: -f1)
IFS=/ read -r share shares <<<"${SHARE:-1/1}"
count=$(((${#patches[@]} + shares - 1) / shares))
patches=("${patches[@]:(share - 1) * count:count}")
(($#)) || set -- "${patches[@]#tests/guards/}"
rm -rf "$COPY"
mkdir -p "$COPY"
# With the times of the commit, cargo would reuse what it compiled with the last patch of an earlier run.
git archive HEAD | tar -x --touch -C "$COPY"

# change [--reverse] PATCH: patches the copy, which git must not treat as part of this repository.
change() { (cd "$COPY" && GIT_CEILING_DIRECTORIES=$(dirname "$COPY") git apply --recount "$@"); }

# run_test NAME [OPTION...]: runs the test that the patch names, and writes the output to the log of this guard.
run_test() {
    local arguments
    read -r -a arguments <<<"$(sed -n '1s/^test: //p' "tests/guards/$1.patch")"
    (cd "$COPY" && CARGO_TARGET_DIR=$TARGET/guards/build CARGO_INCREMENTAL=1 timeout "${MINUTES_MAX}m" \
        cargo test --locked "${@:2}" "${arguments[@]}") >"$TARGET/guards/$1.log" 2>&1
}

# fail NAME WHY: the run goes on, because it takes hours and one outdated patch says nothing about the others.
failures=()
fail() { failures+=("$1: $2; see $TARGET/guards/$1.log"); echo "==> FAILED: ${failures[-1]}" >&2; }

# remove NAME: runs the test without the guard, and prints the row.
remove() {
    local log=$TARGET/guards/$1.log began=$SECONDS status=0 build failed took
    run_test "$1" --no-run || { fail "$1" "it does not compile without the guard"; return; }
    build=$((SECONDS - began))
    run_test "$1" || status=$?
    ((status != 0)) || { fail "$1" "no test noticed the removal"; return; }
    failed=$(sed -n '/^test .* FAILED$/{s/^test \([^ ]*::\)\?\([^ ]*\) .*/`\2`/p;q}' "$log")
    failed=${failed:-$(sed -n '/^seed .* FAILED/{s/ FAILED\(:[^:]*\).*/\1/p;q}' "$log")}
    took=$(sed -n 's/^test result: .* finished in \(.*\)s$/\1/p' "$log" | tail -n 1)
    echo "| $1 | ${failed:-hung or crashed (exit $status)} | $build | ${took:-$((SECONDS - began - build))} |"
}

set -- "${@%.patch}"
# A test that always fails, or that does not compile, would count as noticing the removal.
declare -A passed
names=()
for name; do
    mkdir -p "$TARGET/guards/${name%/*}"
    test=$(head -n 1 "tests/guards/$name.patch")
    [[ ${passed[$test]:-} ]] || run_test "$name" || { fail "$name" "its test fails even with the guard"; continue; }
    passed[$test]=yes
    names+=("$name")
done
echo "| guard | first failing test | build, s | test, s |"
echo "|---|---|--:|--:|"
for name in "${names[@]}"; do
    change "$PWD/tests/guards/$name.patch" 2>"$TARGET/guards/$name.log" || { fail "$name" "it does not apply"; continue; }
    remove "$name"
    change --reverse "$PWD/tests/guards/$name.patch"
done
if ((${#failures[@]})); then
    printf '==> FAILED: %s\n' "${failures[@]}" >&2
    exit 1
fi
echo "==> each of $# removals was noticed"
