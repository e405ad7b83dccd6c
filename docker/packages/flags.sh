#!/usr/bin/env bash
# Exports cargo's target and flags for a release. Every script that compiles one sources this file, so that all get the
# same bytes. Fetch the crates first.

CARGO_BUILD_TARGET=${CARGO_BUILD_TARGET:-$(rustc -vV | sed -n 's/^host: //p')}
_flags=(
    # A static binary. Macros cannot be static, so the target is explicit: then the flags do not apply to them.
    -C target-feature=+crt-static
    # binary.sh reads the symbols. The packages and the image strip them.
    -C strip=debuginfo
    # Packed relocations save 0.8 MB.
    -C "link-arg=-Wl,-z,pack-relative-relocs"
    # Panic messages contain file names. Without the paths of build folders, the binary is the same wherever it is
    # built. If two of these match, the later one applies.
    "--remap-path-prefix=$PWD=."
    "--remap-path-prefix=${CARGO_TARGET_DIR:-$PWD/target}=./target"
    "--remap-path-prefix=$(rustc --print sysroot)/lib/rustlib/src/rust=/rustc/$(rustc -vV | sed -n 's/^commit-hash: //p')"
)
# Rust links this target with lld, which can merge identical functions.
[[ $CARGO_BUILD_TARGET != x86_64-unknown-linux-gnu ]] || _flags+=(-C "link-arg=-Wl,--icf=all")
# On arm64, the static C library reaches only 4,096 entries of the global offset table, and position-independent code
# needs more. Rust links this target's static binaries at a fixed address anyway.
[[ $CARGO_BUILD_TARGET != aarch64-unknown-linux-gnu ]] || _flags+=(-C relocation-model=static)
# On armv7, this binary crashes at its start if GNU ld links it: the C library's selector of memcpy is Thumb code, but is
# called as ARM code. So it is linked with the lld that comes with Rust.
if [[ $CARGO_BUILD_TARGET == armv7-unknown-linux-gnueabihf ]]; then
    _flags+=(-C link-arg=-fuse-ld=lld -C "link-arg=-B$(rustc --print target-libdir)/../bin/gcc-ld")
fi
# There is one folder per registry, and a mirror has its own.
for _folder in "${CARGO_HOME:-$HOME/.cargo}"/registry/src/*; do
    _flags+=("--remap-path-prefix=$_folder=/crates")
done
# The encoded form supports folders with spaces in their names.
CARGO_ENCODED_RUSTFLAGS=$(IFS=$'\x1f' && printf '%s' "${_flags[*]}")
export CARGO_BUILD_TARGET CARGO_ENCODED_RUSTFLAGS
# Optimizing the whole program as one unit keeps the image below its limit. It is too slow for the usual release profile.
export CARGO_PROFILE_RELEASE_LTO=fat CARGO_PROFILE_RELEASE_CODEGEN_UNITS=1
unset _flags _folder
