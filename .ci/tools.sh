#!/usr/bin/env bash
# Installs the missing programs that .ci/run needs, or fails.

source "$(dirname "$0")/stages.sh"

need strace strace
need shellcheck shellcheck
need ip iproute2
need mount mount
need unshare util-linux
need chrt util-linux
need setpriv util-linux
need prlimit util-linux
need setfacl acl
need openssl openssl
need curl curl
need jq jq
need faketime faketime
need pkill procps
need_go
.ci/pytest --version
