#!/usr/bin/env bash
# deny.sh CHECK...: runs these checks of cargo-deny without a network. It is installed from conda-forge if micromamba is
# there, because to compile it takes minutes. deny.sh --fetch gets the advisories.

source "$(dirname "$0")/stages.sh"

tools=$PWD/target/cargo-deny
PATH=$PATH:$tools/bin
if ! command -v cargo-deny >/dev/null; then
    if command -v micromamba >/dev/null; then
        micromamba create --quiet --yes --prefix "$tools" --channel conda-forge cargo-deny=0.19
    else
        cargo install --locked --debug --root "$tools" 'cargo-deny@^0.19'
    fi
fi
[[ $1 != --fetch ]] || exec timeout 120 cargo-deny fetch --config .cargo/deny.toml db
# The crates of all platforms.
cargo fetch --locked
cargo-deny --offline --all-features check --config .cargo/deny.toml --deny warnings "$@"
