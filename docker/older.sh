#!/usr/bin/env bash
# docker/older.sh TAG: builds an image of the previous version in tests/compat/builds.txt, compiled from its own sources
# in this clone's history. Docker compiles it, which takes minutes. With PILOTHOUSE_TARGET=given this host compiles it,
# and nothing is pulled.

set -euo pipefail
cd "$(dirname "$0")/.."

tag=${1:?usage: docker/older.sh TAG}
this=$(awk -F '"' '/^version = / { print $2; exit }' Cargo.toml)
read -r commit version _ < <(awk -v this="$this" '/^[0-9a-f]/ && $2 != this' tests/compat/builds.txt | tail -1)
git cat-file -e "$commit^{commit}" 2>/dev/null || {
    echo "error: commit $commit, Pilothouse $version, is not in this clone" >&2
    echo "hint: in a shallow clone, fetch the history with \`git fetch --unshallow\`" >&2
    exit 1
}
source=$(mktemp -d)
trap 'rm -rf "$source"' EXIT
git archive "$commit" | tar -xf - -C "$source"
if [[ ${PILOTHOUSE_TARGET:-built} == built ]]; then
    # Its own Dockerfile: the current one may copy files that these sources lack.
    docker build --file "$source/docker/Dockerfile" --tag "$tag" \
        --build-arg VERSION="$version" --build-arg REVISION="$commit" "$source"
    exit
fi
# A separate target directory: otherwise cargo would overwrite the current binary with the older one.
room=$PWD/target/older
cargo fetch --quiet --locked --manifest-path "$source/Cargo.toml"
source docker/packages/flags.sh
cargo build --quiet --locked --release --package pilothouse --manifest-path "$source/Cargo.toml" --target-dir "$room"
BINARY=$room/$CARGO_BUILD_TARGET/release/pilothouse REVISION=$commit docker/build.sh "$tag"
