#!/usr/bin/env bash
# guards.sh [NAME...]: removes one guard at a time (tests/guards/NAME.patch) and runs the test that must then fail.
# Works on a copy of the last commit, so that an interrupted run does not affect the sources; compiled files are kept.
# Prints the rows of the table in tests/guards/README.md.

set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

TARGET=$(realpath -m "${CARGO_TARGET_DIR:-target}")
COPY=$TARGET/guards/source
# Without its guard, a test may hang.
MINUTES_MAX=30

# In the order of the patched files: cargo then compiles the crates below one crate once, and not for each of its guards.
mapfile -t patches < <(grep --max-count=1 '^+++' tests/guards/*.patch | sort --field-separator=: --key=2 | cut -d: -f1)
(($#)) || set -- "${patches[@]##*/}"
rm -rf "$COPY"
mkdir -p "$COPY"
# With the times of the commit, cargo would reuse what it compiled with the last patch of an earlier run.
git archive HEAD | tar -x --touch -C "$COPY"
survived=()

# change [--reverse] PATCH: patches the copy, which git must not treat as part of this repository.
change() { (cd "$COPY" && GIT_CEILING_DIRECTORIES=$(dirname "$COPY") git apply --recount "$@"); }

# run_test NAME [OPTION...]: runs the test that the patch names, and writes the output to the log of this guard.
run_test() {
    local arguments
    read -r -a arguments <<<"$(sed -n '1s/^test: //p' "tests/guards/$1.patch")"
    (cd "$COPY" && CARGO_TARGET_DIR=$TARGET/guards/build timeout "${MINUTES_MAX}m" \
        cargo test --locked "${@:2}" "${arguments[@]}") >"$TARGET/guards/$1.log" 2>&1
}

# fail NAME WHY
fail() { echo "==> FAILED: $1: $2; see $TARGET/guards/$1.log" >&2; exit 1; }

set -- "${@%.patch}"
# A test that always fails, or that does not compile, would count as noticing the removal.
declare -A passed
for name; do
    test=$(head -n 1 "tests/guards/$name.patch")
    [[ ${passed[$test]:-} ]] || run_test "$name" || fail "$name" "its test fails even with the guard"
    passed[$test]=yes
done
echo "| guard | first failing test | build, s | test, s |"
echo "|---|---|--:|--:|"
for name; do
    change "$PWD/tests/guards/$name.patch"
    began=$SECONDS status=0
    run_test "$name" --no-run || fail "$name" "it does not compile without the guard"
    build=$((SECONDS - began))
    run_test "$name" || status=$?
    failed=$(sed -n '/^test .* FAILED$/{s/^test \([^ ]*::\)\?\([^ ]*\) .*/`\2`/p;q}' "$TARGET/guards/$name.log")
    failed=${failed:-$(sed -n '/^seed .* FAILED/{s/ FAILED\(:[^:]*\).*/\1/p;q}' "$TARGET/guards/$name.log")}
    took=$(sed -n 's/^test result: .* finished in \(.*\)s$/\1/p' "$TARGET/guards/$name.log" | tail -n 1)
    if ((status == 0)); then
        survived+=("$name")
        failed="NOT NOTICED"
    fi
    echo "| $name | ${failed:-hung or crashed (exit $status)} | $build | ${took:-$((SECONDS - began - build))} |"
    change --reverse "$PWD/tests/guards/$name.patch"
done
if ((${#survived[@]})); then
    echo "==> FAILED: no test noticed the removal of: ${survived[*]}" >&2
    exit 1
fi
echo "==> each of $# removals was noticed"
