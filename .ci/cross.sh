#!/usr/bin/env bash
# cross.sh TARGET COMMAND...: runs a command in which cargo compiles for another processor or C library. It needs an
# x86-64 host with Debian's packages, and installs the C compiler and Rust's standard library for the target.

source "$(dirname "$0")/stages.sh"

target=${1:?usage: .ci/cross.sh TARGET COMMAND...}
shift

case $target in
aarch64-unknown-linux-gnu)
    compiler=aarch64-linux-gnu-gcc
    need "$compiler" crossbuild-essential-arm64 >&2
    ;;
armv7-unknown-linux-gnueabihf)
    compiler=arm-linux-gnueabihf-gcc
    need "$compiler" crossbuild-essential-armhf >&2
    ;;
x86_64-unknown-linux-musl)
    compiler=musl-gcc
    need "$compiler" musl-tools >&2
    ;;
*)
    echo "==> FAILED: .ci/cross.sh knows no C compiler for $target" >&2
    exit 2
    ;;
esac
rustup target add "$target" >&2

name=${target//-/_}
# Rust links musl with its own copy of that library, so musl-gcc only compiles the C code.
[[ $target == *-musl ]] || export "CARGO_TARGET_${name^^}_LINKER=$compiler"
CARGO_BUILD_TARGET=$target exec "$@"
