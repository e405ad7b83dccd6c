#!/usr/bin/env bash
# data-planes.sh COMMAND…: runs a command with Debian's nginx, HAProxy and etcd. They are unpacked and not installed, so
# that no service starts on this machine.

source "$(dirname "$0")/stages.sh"

root=$(realpath -m "${CARGO_TARGET_DIR:-target}")/data-planes
if [[ ! -d $root ]]; then
    as_root=()
    ((EUID == 0)) || as_root=(sudo -n)
    "${as_root[@]}" apt-get update -qq
    rm -rf "$root.new"
    mkdir -p "$root.new"
    wanted=(nginx haproxy etcd-server etcd-client)
    mapfile -t missing < <(apt-get install --simulate --no-install-recommends "${wanted[@]}" | awk '/^Inst lib/ { print $2 }')
    (cd "$root.new" && apt-get download -qq "${wanted[@]}" "${missing[@]}" && for deb in *.deb; do dpkg --extract "$deb" .; done)
    mv "$root.new" "$root"
fi
machine=$(gcc -dumpmachine)
PATH=$root/usr/sbin:$root/usr/bin:$PATH LD_LIBRARY_PATH=$root/usr/lib/$machine:$root/lib/$machine:$root/usr/lib "$@"
