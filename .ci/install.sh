#!/usr/bin/env bash
# Installs the last commit from its git URL as the README says, with and without the lock file, and runs the tour with
# each binary. Then a crate that depends on the router library by that URL follows a list. All of it happens outside of
# the checkout, and the compiler may not warn.

source "$(dirname "$0")/stages.sh"

url=file://$PWD
install=$(readme_command install)
work=$(mktemp -d)
controller=
trap '[[ -z $controller ]] || { kill "$controller"; wait "$controller"; }; rm -rf "$work"' EXIT
mkdir -p "$work/follow/src"
cp src/router/example.rs "$work/follow/src/main.rs"
cd "$work"
export CARGO_INSTALL_ROOT=$work/installed CARGO_TARGET_DIR=$work/build

fail() { echo "==> FAILED: $*" >&2; exit 1; }
# quietly COMMAND: cargo shows no warnings of a crate from git, unless it is very verbose.
quietly() {
    bash -c "$1 -vv" >"$work/log" 2>&1 || { tail -n 50 "$work/log"; fail "$1"; }
    ! grep -E -A 12 '^warning: `pilothouse[a-z-]*` .* generated' "$work/log" || fail "$1 warns"
}

for command in "$install" "${install/ --locked/}"; do
    echo "==> ${command/URL/$url}"
    rm -rf installed
    quietly "${command/URL/$url}"
    [[ $(readelf --sections installed/bin/pilothouse) != *.symtab* ]] || fail "the binary is not stripped"
    installed/bin/pilothouse demo --tour
done

cat >follow/Cargo.toml <<END
[package]
name = "follow"
edition = "2024"

[dependencies]
pilothouse-router = { git = "$url" }
tokio = { version = "1", features = ["macros", "rt-multi-thread"] }
toml_edit = { version = "0.25", features = ["serde"] }
END
quietly "cargo build --manifest-path follow/Cargo.toml"
export XDG_CONFIG_HOME=$work/config
seed=https://127.0.0.1:17602
invitation=$(installed/bin/pilothouse cluster init 127.0.0.1:17601)
installed/bin/pilothouse controller run --home controller --invitation "$invitation" &
controller=$!
installed/bin/pilothouse check --wait --timeout 60
installed/bin/pilothouse token create --role router --id edge-1 | installed/bin/pilothouse router enroll --token - --home edge-1
read -r -a list < <(timeout 20 build/debug/follow edge-1/router.toml) || fail "the embedded router got no list"
[[ ${list[*]} == "list "*": $seed" ]] || fail "the embedded router holds ${list[*]}"
echo "==> the embedded router holds ${list[*]}"
