#!/usr/bin/env bash
# Runs ruff on the Python files that were added since these checks exist, and mypy on those outside of tests/.

source "$(dirname "$0")/stages.sh"

# Files of this commit are left out, also after they were moved.
SINCE=420d4ef7d3ab38ab15f5a94081f6bef68ca9c07f

git cat-file -e "$SINCE^{commit}" 2>/dev/null || git fetch --quiet --unshallow origin HEAD
added=$(git diff --name-only --diff-filter=A --find-renames "$SINCE")
files=()
sources=()
while read -r file; do
    [[ $file == *.py || (-f $file && $(head -n 1 "$file" | tr -d '\0') == '#!'*python*) ]] || continue
    files+=("$file")
    [[ $file == tests/* ]] || sources+=("$file")
done <<<"$added"
echo "new Python files: ${#files[@]}, outside of tests/: ${#sources[@]}"
((${#files[@]} > 0)) || exit 0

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
"$tools/bin/ruff" check --no-cache "${files[@]}"
((${#sources[@]} == 0)) || "$tools/bin/mypy" --strict --scripts-are-modules --follow-imports silent \
    --allow-untyped-calls --cache-dir "$tools/cache" "${sources[@]}"
