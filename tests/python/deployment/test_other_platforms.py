"""Runs the builds for other platforms in a cluster with this machine's build. `.ci/long platforms` compiles them."""

import pathlib
import types

import pytest

from support.cluster import Cluster
from support.fronts import report
from support.hosts import start, until
from support.paths import TARGET
from support.scripted import PORT, Edge, Server, addresses, check, run
from support.servers import NUMBERS, host

# An emulated controller without optimization answers slowly.
PATIENT = ["--set=raft.heartbeat_ms=1000", "--set=raft.election_min_ms=5000", "--set=raft.election_max_ms=8000"]

pytestmark = [pytest.mark.long(part="platforms"), pytest.mark.alone]


def program(target, emulator=""):
    script = pathlib.Path(target).absolute()
    script.write_text(f"#!/bin/sh\nexec {emulator} '{TARGET}/{target}/debug/pilothouse' \"$@\"\n")
    script.chmod(0o755)
    return script


def hashes_agree():
    (line,) = (line for line in report("check")["checks"] if line["check"] == "hashes")
    return line["result"] == "ok" and report("cluster", "status")["failure_tolerance"] == 1


def serve(network, binary, foreign):
    """The router and the controllers in `foreign` run this binary. Controller 3 follows first, and then leads."""
    site = Cluster(network, older=foreign, other_binary=binary, flags=lambda _: PATIENT)
    application = types.SimpleNamespace(primaries=set(), unready={2})
    for number in NUMBERS:
        network.on(number).far(Server, application, number, (host(number), PORT))
    until("the service", lambda: run(f"cluster services set api {addresses()} {check('ready')}").returncode == 0)
    site.make_leader(3)
    edge = Edge(1, "api", binary)
    edge.until_only(1, 3)
    until("the registration", lambda: report("cluster", "status")["routers"] == 1)
    until("equal hashes", hashes_agree)

    site.kill_controller(3)
    site.start_controller(3)
    until("equal hashes after a start from the log", hashes_agree, 120)

    # Only the saved list can now tell the router where the servers are.
    for number in NUMBERS:
        site.kill_controller(number)
    edge.process.kill()
    edge.process.wait()
    start(edge.home, *edge.process.args)
    until("a forwarded request", edge.reached)


def test_arm64_controller_and_router(network):
    serve(network, program("aarch64-unknown-linux-gnu", "qemu-aarch64-static"), foreign=[3])


def test_armv7_router(network):
    serve(network, program("armv7-unknown-linux-gnueabihf", "qemu-arm-static"), foreign=[])


def test_musl_controller_and_router(network):
    serve(network, program("x86_64-unknown-linux-musl"), foreign=[3])
