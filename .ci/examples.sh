#!/usr/bin/env bash
# examples.sh BINARY [NAME…]: runs the example routers against the demo of this binary. Installs what they need, and fails
# if it cannot.

source "$(dirname "$0")/stages.sh"

need_go
need_python_routers
exec "$PYTHON_WITH_GRPC" tests/python/examples.py "$@"
