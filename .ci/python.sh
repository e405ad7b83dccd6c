#!/usr/bin/env bash
# python.sh BINARY: runs the Python routers against a cluster of this binary, and against its hostile controller, and
# stock gRPC clients against its ports. Installs what they need in a temporary environment, and fails if it cannot.

set -euo pipefail
cd "$(dirname "$0")/.."

environment=$(mktemp -d)
trap 'rm -rf "$environment"' EXIT
python3 -m venv "$environment"
"$environment/bin/python" -m pip install --quiet --disable-pip-version-check --only-binary :all: \
    --requirement tests/python/requirements.txt \
    || { echo "==> FAILED: pip could not install tests/python/requirements.txt" >&2; exit 1; }
if ! command -v grpcurl >/dev/null; then
    micromamba create --yes --quiet --prefix "$environment/grpcurl" --override-channels --channel conda-forge grpcurl \
        || { echo "==> FAILED: grpcurl is not on PATH, and micromamba could not install it from conda-forge" >&2; exit 1; }
    PATH=$PATH:$environment/grpcurl/bin
fi
"$environment/bin/python" tests/python/golden.py
timeout --kill-after=5 60 "$environment/bin/python" tests/python/check.py "$1"
timeout --kill-after=5 180 "$environment/bin/python" tests/python/conformance.py "$1"
# grpcio would log each handshake that is meant to fail as "Corruption detected".
GRPC_VERBOSITY=NONE timeout --kill-after=5 180 "$environment/bin/python" tests/python/grpc_clients.py "$1"
timeout --kill-after=5 120 "$environment/bin/python" tests/python/grpc_by_hand.py "$1"
