#!/usr/bin/env bash
# Fuzzes the decoders, starting from the corpus in tests/fuzz. Builds with cargo-fuzz if the machine has it and a
# nightly toolchain, and otherwise with the same kind of instrumentation on stable. See tests/fuzz/README.md.
#
# .ci/fuzz.sh run [TARGET...]     fuzzes each target for FUZZ_SECONDS (900)
# .ci/fuzz.sh pack [TARGET...]    minimizes what the runs have found, and writes it to tests/fuzz/corpus

source "$(dirname "$0")/stages.sh"

package=tests/fuzz/fuzzer
work=target/fuzz
host=$(rustc --print host-tuple)
fuzzer=$work/$host/debug/fuzzer

build() {
    need g++ g++
    # Starts from the versions of the product, so that the same libraries are fuzzed.
    cp Cargo.lock "$package/Cargo.lock"
    if [[ -z ${FUZZ_STABLE:-} ]] && RUSTUP_AUTO_INSTALL=0 cargo +nightly fuzz --version 2>/dev/null; then
        cargo +nightly fuzz build --dev --sanitizer none --fuzz-dir "$package" --target "$host" --target-dir "$work"
    else
        local flags=(-Cpasses=sancov-module)
        flags+=(-Cllvm-args=-sanitizer-coverage-{level=3,inline-8bit-counters,pc-table,trace-compares})
        # With --target, build scripts and macros are not instrumented.
        RUSTFLAGS="${flags[*]}" cargo build --manifest-path "$package/Cargo.toml" --target "$host" --target-dir "$work"
    fi
}

# unpack FILE FOLDER: writes one file for each input, named as libFuzzer does.
unpack() {
    mkdir -p "$2"
    python3 -c '
import base64, hashlib, pathlib, sys
for data in map(base64.b64decode, sys.stdin):
    pathlib.Path(sys.argv[1], hashlib.sha1(data).hexdigest()).write_bytes(data)' "$2" <"$1"
}

# run FILE FOLDER
run() {
    "$fuzzer" -max_total_time="${FUZZ_SECONDS:-900}" -max_len=4096 -timeout=120 -entropic_scale_per_exec_time=1 \
        -verbosity=0 -print_funcs=0 -print_final_stats=1 -artifact_prefix="$work/$FUZZ_TARGET-" "$2"
}

# pack FILE FOLDER: keeps few inputs that together reach the same code.
pack() {
    local kept input
    kept=$(mktemp -d)
    "$fuzzer" -set_cover_merge=1 -use_counters=0 -artifact_prefix="$work/$FUZZ_TARGET-" "$kept" "$2"
    for input in "$kept"/*; do
        base64 --wrap=0 "$input"
        echo
    done | LC_ALL=C sort >"$1"
    rm -r "$kept"
}

action=${1:-}
[[ $action == run || $action == pack ]] || { echo "usage: $0 run|pack [TARGET...]" >&2; exit 2; }
shift
targets=("$@")
((${#targets[@]} > 0)) || mapfile -t targets < <(basename --suffix=.base64 tests/fuzz/corpus/*.base64)

build
# Three targets write a file for each input.
[[ ! -w /dev/shm ]] || export TMPDIR=/dev/shm
for target in "${targets[@]}"; do
    echo "==> $action $target"
    unpack "tests/fuzz/corpus/$target.base64" "$work/corpus/$target"
    FUZZ_TARGET=$target "$action" "tests/fuzz/corpus/$target.base64" "$work/corpus/$target"
done
