#!/usr/bin/env bash
# compat.sh [newest|COMMIT|seed]: compiles the releases listed in tests/compat/builds.txt, or one of them, from
# their own sources to target/compat/COMMIT/pilothouse. target/compat/newest links to the last one. Existing builds are
# kept. `seed` only copies what a build reuses.
#
# They have a separate target directory: otherwise cargo would overwrite this build's `pilothouse`, and tests would run
# the wrong one. Dependencies that this clone has already compiled are linked into it, so usually only the crate itself
# is compiled.

set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

LIST=tests/compat/builds.txt
TARGET=${CARGO_TARGET_DIR:-target}
ROOM=$TARGET/compat

fail() {
    echo "==> FAILED: $*" >&2
    exit 1
}

# ancestor COMMIT: succeeds if the commit is in this clone and an ancestor of HEAD.
ancestor() {
    git cat-file -e "$1^{commit}" 2>/dev/null && git merge-base --is-ancestor "$1" HEAD
}

# present COMMIT: requires an ancestor; a shallow clone first fetches its history, if possible.
present() {
    ancestor "$1" && return
    # The checkout of a pull request has no branch, so a clone of it would fetch nothing without `HEAD`.
    [[ $(git rev-parse --is-shallow-repository) != true ]] || git fetch --quiet --unshallow origin HEAD || true
    ancestor "$1" && return
    [[ $(git rev-parse --is-shallow-repository) != true ]] \
        || fail "commit $1 of $LIST is not in this shallow clone: run 'git fetch --unshallow', and try again"
    fail "commit $1 of $LIST is not an ancestor of HEAD: name an earlier commit"
}

# seed: reuses compiled dependencies to save time; cargo recompiles those that do not match. Libraries are hard links,
# since rustc replaces its outputs and never modifies them; files that cargo modifies are copied.
seed() {
    [[ -d $TARGET/debug/deps && ! -d $ROOM/build ]] || return 0
    rm -rf "$ROOM/build.new"
    mkdir -p "$ROOM/build.new/debug/deps"
    cp -a "$TARGET/debug/.fingerprint" "$TARGET/debug/build" "$ROOM/build.new/debug/"
    find "$TARGET/debug/deps" -type f ! -name '*pilothouse*' \( -name 'lib*' -o -name '*.d' \) -print0 \
        | xargs -0 cp -al -t "$ROOM/build.new/debug/deps"
    rm -rf "$ROOM"/build.new/debug/.fingerprint/pilothouse-* "$ROOM"/build.new/debug/build/pilothouse-*
    mv "$ROOM/build.new" "$ROOM/build"
}

# build COMMIT VERSION: compiles one build and checks its version.
build() {
    local home=$ROOM/$1 built=$ROOM/build/debug/pilothouse
    rm -rf "$ROOM/source"
    mkdir -p "$ROOM/source" "$home"
    git archive "$1" | tar -x --touch -C "$ROOM/source"
    # Only dependencies that were compiled with the same profile and features can be reused.
    awk '/^\[/ { dev = /^\[profile\.dev/ } FILENAME == "Cargo.toml" ? dev : !dev' "$ROOM/source/Cargo.toml" Cargo.toml \
        >"$ROOM/manifest"
    mv "$ROOM/manifest" "$ROOM/source/Cargo.toml"
    # Lints are not for old code.
    env -u CARGO_BUILD_TARGET -u RUSTC_WORKSPACE_WRAPPER CARGO_INCREMENTAL=0 cargo build --locked --bin pilothouse \
        --features nix/term,serde/rc,tokio/test-util \
        --manifest-path "$ROOM/source/Cargo.toml" --target-dir "$ROOM/build"
    [[ $("$built" --version) == "pilothouse $2" ]] || fail "commit $1 builds $("$built" --version), $LIST says $2"
    cp "$built" "$home/pilothouse.new"
    # The final name appears only once the file is complete and checked.
    mv "$home/pilothouse.new" "$home/pilothouse"
    rm -rf "$ROOM/source"
}

git rev-parse --is-inside-work-tree >/dev/null 2>&1 || fail "older builds need the git history: run this in a clone"
mkdir -p "$ROOM"
exec 9>"$ROOM/lock"
flock 9
if [[ ${1:-} == seed ]]; then
    seed
    exit
fi
mapfile -t lines < <(grep -v -e '^#' -e '^$' "$LIST")
((${#lines[@]} > 0)) || fail "$LIST names no build"
for line in "${lines[@]}"; do
    present "${line%% *}"
done
newest=${lines[-1]%% *}
wanted=${1:-}
for line in "${lines[@]}"; do
    read -r commit version _ <<<"$line"
    [[ $commit == "${wanted/newest/$newest}"* ]] || continue
    if [[ ! -x $ROOM/$commit/pilothouse ]]; then
        echo "==> building pilothouse $version of commit $commit"
        seed
        build "$commit" "$version"
    fi
    [[ $commit != "$newest" ]] || ln -sfn "$commit" "$ROOM/newest"
    echo "$ROOM/$commit/pilothouse"
done
rm -rf "$ROOM/build"
