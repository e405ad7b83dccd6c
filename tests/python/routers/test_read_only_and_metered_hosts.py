"""Routers with a read-only disk, and routers whose link is paid for by the byte."""

import json
import pathlib
import statistics
import time

import pytest

from support.cluster import Cluster
from support.fronts import done, report
from support.hosts import EDGE, Network, pilothouse, sh, start, until
from support.paths import BINARY

BANNED_MB_PER_DAY_MAX = 150
# Several rounds of a banned router's attempts.
WINDOW_S = 120


@pytest.fixture(autouse=True)
def network():
    """Its wire can delay and drop packets."""
    return Network()


def cluster(size):
    Cluster(numbers=range(size), peer=lambda number: f"{EDGE}:{8000 + 10 * number}")
    done("check", "--wait")
    done("token", "create", "--id", "edge", "--out", "token")


def router(network):
    process = network.far(start, "router", BINARY, "router", "run", "--home", "flash/r", "--token-file", "token")
    until("the router's session", lambda: report("routers", "show", "edge")["controllers"])
    return process


def test_a_read_only_disk_stops_neither_probes_nor_renewals(network):
    sh("mkdir flash && mount -t tmpfs flash flash")
    cluster(1)
    first = router(network)
    until("the noted certificate", lambda: (report("routers", "show", "edge")["certificate"] or {})["anchors"] is not None)
    first.terminate()
    first.wait()
    sh("mount -o remount,ro flash")
    router(network)

    def on_its_host(*arguments):
        return network.far(pilothouse, *arguments, "--config", "flash/r/router.toml")

    until("the probe", lambda: on_its_host("health", "--alive").returncode == 0)
    assert "Read-only file system" in on_its_host("status").stdout

    certificate = pathlib.Path("flash/r/tls/certificate.pem")
    before = certificate.read_text()
    refused = pilothouse("pki", "rotate", "--issuer", "routers", "--timeout", "15s")
    assert refused.returncode == 1 and "edge" in refused.stdout + refused.stderr, refused
    conditions = {one["code"]: one["message"] for one in report("routers", "show", "edge")["conditions"]}
    assert "Read-only file system" in conditions["certificate_unsaved"], conditions

    sh("mount -o remount,rw flash")
    until("the saved certificate", lambda: certificate.read_text() != before)
    until("the socket", lambda: list(pathlib.Path("flash/r").rglob("http.sock")))
    until("the rotation", lambda: pilothouse("pki", "rotate", "--issuer", "routers").returncode == 0, 120)


def mb_per_day(window_s):
    """The IP bytes in both directions."""

    def moved():
        counters = json.loads(sh("ip -json -statistics link show wire"))[0]["stats64"]
        return counters["rx"]["bytes"] + counters["tx"]["bytes"]

    before = moved()
    time.sleep(window_s)
    return round((moved() - before) / window_s * 86_400 / 1e6)


@pytest.mark.long(part="certificates")
def test_traffic_of_an_idle_router(network):
    cluster(3)
    router(network)
    until("two sessions", lambda: len(report("routers", "show", "edge")["controllers"]) == 2)
    print(f"{statistics.median(mb_per_day(WINDOW_S / 3) for _ in range(3))} MB a day")


@pytest.mark.long(part="certificates")
def test_traffic_of_a_banned_router(network):
    cluster(3)
    router(network)
    done("routers", "ban", "edge")
    # The first attempts and questions follow each other quickly.
    time.sleep(WINDOW_S)
    moved = mb_per_day(WINDOW_S)
    assert moved <= BANNED_MB_PER_DAY_MAX, moved
    done("routers", "unban", "edge")
    until("its return", lambda: report("routers", "show", "edge")["controllers"], 90)
    print(f"{moved} MB a day")
