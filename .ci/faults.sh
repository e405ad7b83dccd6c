#!/usr/bin/env bash
# faults.sh nemesis|power BINARY [OPTION...]: runs that script of tests/chaos. Its network, mounts and processes are in
# namespaces that end with it. Needs root. After a failure, its folder with the logs is kept.

source "$(dirname "$0")/stages.sh"

need strace strace
need ip iproute2
need faketime faketime
need_module ensurepip python3-venv
python=target/python/bin/python
[[ -x $python ]] || python3 -m venv target/python
"$python" -m pip install --quiet --disable-pip-version-check --only-binary :all: --requirement tests/python/requirements.txt

as_root=()
((EUID == 0)) || as_root=(sudo -n)
folder=$(mktemp -d)
"${as_root[@]}" unshare --net --pid --mount-proc --kill-child sh -c 'ip link set lo up && "$@"' - \
    "$python" -B "tests/chaos/$1.py" "$(realpath "$2")" "$folder" "${@:3}" \
    || { echo "==> FAILED: the logs are in $folder" >&2; exit 1; }
"${as_root[@]}" rm -r "$folder"
