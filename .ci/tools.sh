#!/usr/bin/env bash
# Installs the missing programs that the tests of .ci/run need, or fails.

source "$(dirname "$0")/stages.sh"

need strace strace
need shellcheck shellcheck
need ip iproute2
need mount mount
need unshare util-linux
need chrt util-linux
need prometheus-alertmanager prometheus-alertmanager
need promtool prometheus
need chromedriver chromium-driver
need faketime faketime
need_module ensurepip python3-venv
