#!/usr/bin/env bash
# Compares the public Rust API of each crate with that of every listed release from 0.5 on. Earlier releases had no
# stable API: tests/slow/surface compiles what a program with an embedded router used of it.

source "$(dirname "$0")/stages.sh"

VERSION=0.51.0
# Structs that programs only read, or fill with `..Default::default()`, as they do all messages of the protocols.
MAY_GROW='AgentStatus|ControllerConfig|ControllerFile|ControllerRecover|ControllerRestore|ControllerView|Facts|ListView|Output|OutputFile|Held|Trust|RouterEnroll|RouterFlags|ControllerFlags|ClusterState|TokenCreate'

[[ $(cargo semver-checks --version 2>/dev/null) == "cargo-semver-checks $VERSION" ]] \
    || cargo install --locked --debug "cargo-semver-checks@$VERSION"
work=$(realpath -m "${CARGO_TARGET_DIR:-target}")/semver

# describe SOURCE NAME: writes the API of a checkout to $work/NAME. cargo-semver-checks would resolve and compile the
# dependencies again for each crate.
describe() {
    rm -rf "$work/build/doc" "${work:?}/$2"
    RUSTC_BOOTSTRAP=1 RUSTDOCFLAGS='-Zunstable-options --output-format json --document-private-items --document-hidden-items --cap-lints allow' \
        cargo doc --quiet --locked --no-deps --lib --manifest-path "$1/Cargo.toml" --target-dir "$work/build"
    mv "$work/build/doc" "$work/$2"
}

describe . current
failed=0
while read -r commit version _; do
    [[ $version != 0.[1-4].* ]] || continue
    rm -rf "$work/source"
    mkdir "$work/source"
    git archive "$commit" | tar -x --touch -C "$work/source"
    describe "$work/source" "$commit"
    for released in "$work/$commit"/pilothouse*.json; do
        echo "==> ${released##*/} of $commit"
        # A new minor version below 1.0 would be allowed to break anything.
        cargo semver-checks --release-type minor --baseline-rustdoc "$released" \
            --current-rustdoc "$work/current/${released##*/}" >"$work/report" && continue
        cat "$work/report"
        # Enums may gain variants at their end, and some structs fields.
        ! grep '^--- failure' "$work/report" | grep -v -e ' enum_variant_added:' -e ' constructible_struct_adds_field:' \
            >/dev/null || failed=1
        [[ $released == *_proto.json ]] || ! grep '^  field ' "$work/report" | grep -vE "^  field ($MAY_GROW)\." >/dev/null \
            || failed=1
        grep -q '^--- failure' "$work/report" || failed=1
    done
done < <(grep -v -e '^#' -e '^$' tests/compat/builds.txt)
exit "$failed"
