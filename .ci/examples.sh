#!/usr/bin/env bash
# examples.sh BINARY [NAME…]: runs the example routers against the demo of this binary. Installs what they need, and fails
# if it cannot.

source "$(dirname "$0")/stages.sh"

need_go
need_module ensurepip python3-venv
environment=target/example-tests
[[ -x $environment/bin/pip ]] || python3 -m venv "$environment"
"$environment/bin/pip" install --quiet --disable-pip-version-check --only-binary :all: --requirement tests/python/requirements.txt
exec "$environment/bin/python" tests/python/examples.py "$@"
