#!/usr/bin/env bash
# recovery.sh BINARY [ARGUMENT…]: runs tests/python/recovery.py with the packages that the Python routers need.

source "$(dirname "$0")/stages.sh"

need_python_routers
exec "$PYTHON_WITH_GRPC" tests/python/recovery.py "$@"
