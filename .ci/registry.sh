#!/usr/bin/env bash
# registry.sh BINARY [ARGUMENT…]: runs tests/python/registry.py with grpcio, and with Prometheus for `--long`.

source "$(dirname "$0")/stages.sh"

need_python_routers
[[ " $* " != *" --long "* ]] || need prometheus prometheus
exec "$PYTHON_WITH_GRPC" tests/python/registry.py "$@"
