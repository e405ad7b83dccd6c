#!/usr/bin/env bash
# own-routers.sh BINARY [ARGUMENT…]: runs tests/python/own_routers.py with what the example routers need.

source "$(dirname "$0")/stages.sh"

need_go
need_python_routers
proto/examples/go/build
exec "$PYTHON_WITH_GRPC" tests/python/own_routers.py "$@"
