#!/usr/bin/env bash
# archive.sh BINARY: packs the release archive twice, compares the bytes, and tests each part with the program that uses
# it. Leaves nothing behind.

source "$(dirname "$0")/stages.sh"

need mandoc mandoc
need man man-db
need fish fish
need zsh zsh
folder=$(mktemp -d)
trap 'rm -rf "$folder"' EXIT
failed() { echo "==> FAILED: $*" >&2; exit 1; }

# Umask, time, time zone and locale must not affect the archive.
archive=$(BINARY=$1 docker/packages/archive.sh "$folder/one")
again=$(umask 077 && BINARY=$1 TZ=Asia/Kolkata LC_ALL=C.UTF-8 docker/packages/archive.sh "$folder/two")
cmp "$archive" "$again" || failed "the same binary was packed into two different archives"
(cd "$folder/two" && sha256sum --check --quiet SHA256SUMS)

tar --extract --gzip --file "$archive" --directory "$folder"
top=$folder/$(basename "$archive" .tar.gz)
[[ "$(timeout 10 "$top/pilothouse" --version)" == "$(timeout 10 "$1" --version)" ]] \
    || failed "the archive contains another binary"
need ip iproute2
need openssl openssl
PILOTHOUSE=$top/pilothouse .ci/pytest tests/python/setup/test_first_start.py || failed "the binary of the archive fails a first start"

pages=("$top"/man/*.1)
mandoc -T lint -W warning "${pages[@]}" || failed "mandoc reports errors in the manual"
shown=$(MANWIDTH=100 MANPAGER=cat man --local-file "$top/man/pilothouse-cluster-status.1")
[[ $shown == *"EXIT STATUS"* ]] || failed "man does not show the page"

# Completions of each shell after `pilothouse cluster `. No pipe into `grep -q`: it would end the writer early.
# shellcheck disable=SC2016 # the inner shell expands it
offered=$(timeout 10 bash --norc -c 'source "$1"; COMP_WORDS=(pilothouse cluster ""); COMP_CWORD=2
    _pilothouse pilothouse "" cluster; printf " %s " "${COMPREPLY[@]}"' - "$top/completions/pilothouse.bash")
[[ $offered == *" transfer "* ]] || failed "bash completion does not work: $offered"
offered=$(timeout 10 fish --no-config --command \
    "source '$top/completions/pilothouse.fish'; complete --do-complete 'pilothouse cluster '")
[[ $offered == *transfer* ]] || failed "fish completion does not work: $offered"
zsh -f -n "$top/completions/_pilothouse" || failed "zsh cannot parse its completions"

python3 -m venv "$folder/environment"
"$folder/environment/bin/python" -m pip install --quiet --disable-pip-version-check --only-binary :all: \
    --requirement .ci/archive.txt || failed "pip could not install .ci/archive.txt"
timeout --kill-after=5 60 "$folder/environment/bin/python" .ci/archive.py "$top"
