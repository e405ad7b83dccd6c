#!/usr/bin/env python3
"""Runs the builds for other platforms in a cluster with this machine's build. `.ci/long platforms` compiles them.

Usage: platforms.py BINARY --target=ABSOLUTE_PATH [--optimized] [WORD...]. The path is that of Cargo's target folder.
"""

import pathlib
import sys
import types

import hosts
from cluster import Cluster
from fronts import report
from hosts import start, until
from scripted import PORT, Edge, Server, addresses, check, run
from servers import NUMBERS, host

TARGET = next(word.removeprefix("--target=") for word in sys.argv if word.startswith("--target="))
PROFILE = "release" if "--optimized" in sys.argv else "debug"
# An emulated controller without optimization answers slowly.
PATIENT = ["--set=raft.heartbeat_ms=1000", "--set=raft.election_min_ms=5000", "--set=raft.election_max_ms=8000"]


def program(target, emulator=""):
    script = pathlib.Path(target).absolute()
    script.write_text(f"#!/bin/sh\nexec {emulator} '{TARGET}/{target}/{PROFILE}/pilothouse' \"$@\"\n")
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


def arm64_controller_and_router(network):
    serve(network, program("aarch64-unknown-linux-gnu", "qemu-aarch64-static"), foreign=[3])


def armv7_router(network):
    serve(network, program("armv7-unknown-linux-gnueabihf", "qemu-arm-static"), foreign=[])


def musl_controller_and_router(network):
    serve(network, program("x86_64-unknown-linux-musl"), foreign=[3])


if __name__ == "__main__":
    CASES = {case.__name__: case for case in [arm64_controller_and_router, armv7_router, musl_controller_and_router]}
    hosts.CASES_AT_ONCE = 1
    hosts.enter_case(CASES, hosts.Switch)
    hosts.main(CASES)
