#!/usr/bin/env bash
# Runs ruff on the Python files that .ruff.toml does not exclude, and mypy on those outside of tests/.

source "$(dirname "$0")/stages.sh"

need_module ensurepip python3-venv
tools=target/python-lints
[[ -x $tools/bin/python ]] || python3 -m venv "$tools"
"$tools/bin/python" -m pip install --quiet --disable-pip-version-check --only-binary :all: ruff==0.17.8 mypy==2.5.0 \
    grpcio-tools==1.85.1 types-grpcio==1.85.0.20261028 types-protobuf==7.37.0.20261227
# The example router imports the code that is generated from router.proto.
export MYPYPATH=$tools/generated
mkdir -p "$MYPYPATH"
"$tools/bin/python" -m grpc_tools.protoc -I proto --pyi_out="$MYPYPATH" --grpc_python_out="$MYPYPATH" router.proto
sed -i '1i # mypy: allow-any-generics' "$MYPYPATH/router_pb2.pyi"
# A script may lack the ending .py.
mapfile -t scripts < <(git grep --no-index --exclude-standard -lE '^#!.*python')
ruff=("$tools/bin/ruff" check --no-cache --force-exclude . "${scripts[@]}")
"${ruff[@]}"
mapfile -t sources < <("${ruff[@]}" --show-files | sort -u | grep -vF -e "$PWD/tests/" -e "$PWD/.ruff.toml")
"$tools/bin/mypy" --strict --scripts-are-modules --follow-imports silent \
    --allow-untyped-calls --cache-dir "$tools/cache" "${sources[@]}"
