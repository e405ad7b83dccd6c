#!/usr/bin/env bash
# docker/packages/deb.sh BINARY OUT: creates OUT/pilothouse_VERSION_ARCH.deb from an existing static binary of this
# checkout. The same binary gives the same bytes. Needs cargo-deb, dpkg and the requirements of share.sh.
# DEB_VERSION=1.2.3-1 sets another version.

set -euo pipefail
(($# == 2)) || { echo "usage: docker/packages/deb.sh BINARY OUT" >&2; exit 2; }
binary=$(realpath -e "$1")
mkdir -p "$2"
out=$(realpath -e "$2")
cd "$(dirname "$0")/../.."
source docker/packages/epoch.sh

# Checks that it is static.
BINARY=$binary docker/packages/binary.sh >/dev/null
cargo deb --version >/dev/null 2>&1 || { echo "error: cargo-deb is missing: cargo install --locked cargo-deb" >&2; exit 1; }
crate_version=$(sed -n '0,/^version = "\(.*\)"/s//\1/p' Cargo.toml)
version=${DEB_VERSION:-$crate_version-1}

# Create the assets that Cargo.toml lists but the repository does not contain.
stage=target/deb
rm -rf "$stage"
docker/packages/examples.sh "$binary" "$stage/examples"
docker/packages/share.sh "$binary" "$stage"
install -m 755 --strip "$binary" "$stage/pilothouse"

{
    cat docker/packages/debian/copyright.head
    sed 's/^$/./; s/^/ /' LICENSE
} >"$stage/copyright"
cat >"$stage/changelog" <<END
pilothouse ($version) stable; urgency=medium

  * Version $crate_version. See README.md for its description and the supported upgrades.

 -- $(sed -n 's/^maintainer = "\(.*\)"/\1/p' Cargo.toml)  $(date --utc --rfc-email --date "@$SOURCE_DATE_EPOCH")
END
find "$stage" -exec touch --no-dereference --date "@$SOURCE_DATE_EPOCH" {} +

# Only packs the assets; compiles nothing.
cargo deb --quiet --no-build --no-strip --compress-system --deb-version "$version" --output "$out/" >/dev/null
rm -rf "$stage"
ls "$out/pilothouse_${version}_"*.deb
