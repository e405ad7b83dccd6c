"""No client is sent to a known replica: after a partition, a new check, a switchover back, a restore or moved names."""

import pathlib
import time
from typing import NamedTuple

import pytest

from support import hosts
from support.hosts import Nameserver, until
from support.loads import plain
from support.paths import BINARY, OLDER
from support.scripted import PORT, Edge, Server, Site, addresses, check, clients, server_of, succeed
from support.servers import NUMBERS


class Variant(NamedTuple):
    interval_s: int
    router_binaries: list[str]
    # These controllers run the previous release.
    older: list[int]


LONG = pytest.mark.long(part="applications")
in_each_variant = pytest.mark.parametrize(
    "variant",
    [
        pytest.param(Variant(1, [BINARY], []), id="this_build"),
        pytest.param(Variant(1, [BINARY, OLDER], []), id="older_router-every_1_s", marks=LONG),
        pytest.param(Variant(10, [BINARY, OLDER], []), id="older_router-every_10_s", marks=LONG),
        pytest.param(Variant(1, [BINARY, OLDER], [3]), id="older_controller-every_1_s", marks=LONG),
        pytest.param(Variant(10, [BINARY, OLDER], [3]), id="older_controller-every_10_s", marks=LONG),
    ],
)


def start_edges(variant):
    return [Edge(number, "db", binary) for number, binary in enumerate(variant.router_binaries)]


def define(interval_s):
    return succeed(f"cluster services set db {addresses()} {check('primary', interval_s)} --primary")


def all_reach(edges, *numbers):
    for edge in edges:
        edge.until_only(*numbers, within_s=90)


def assert_only(number, site, edges, seconds=4):
    """An older controller may misdirect clients for a while, but all routers must end at the primary."""
    with clients(edges) as reached:
        time.sleep(seconds)
    assert site.older or set(reached) == {number}, reached
    all_reach(edges, number)
    return f"clients by server: {dict(reached)}"


@in_each_variant
def test_majority_keeps_its_primary(network, variant):
    site = Site(network, variant.older)
    define(variant.interval_s)
    edges = start_edges(variant)
    all_reach(edges, 1)
    with site.cut_off(3):
        time.sleep(5)
        site.primaries = {1, 3}
        until("the lone choice", lambda: "primary_changed" in pathlib.Path("controller-3.log").read_text())
    until("three sessions", lambda: all(len(edge.status()["sessions"]) == 3 for edge in edges))
    until("the majority's view of both", lambda: site.verdicts("db") == ["passing", "failing", "passing"])
    until("the return", lambda: pathlib.Path("controller-3.log").read_text().count("primary_changed") > 1)
    all_reach(edges, 1)
    assert "primary_changed" not in pathlib.Path("controller-1.log").read_text()
    print(assert_only(1, site, edges))


@in_each_variant
def test_new_check_names_no_replica(network, variant):
    site = Site(network, variant.older)
    site.primaries = {3}
    succeed(f"cluster services set db {addresses()} {check('ready', variant.interval_s)}")
    edges = start_edges(variant)
    until("the verdicts", lambda: site.verdicts("db") == ["passing"] * 3)
    all_reach(edges, *NUMBERS)
    kept = [edge.connect() for edge in edges for _ in range(6)]
    kept = [connection for connection in kept if server_of(connection) == 3]
    define(variant.interval_s)
    outcome = assert_only(3, site, edges)
    assert site.older or {server_of(connection) for connection in kept} == {3}, "connections to the primary were reset"
    print(outcome)


@in_each_variant
def test_new_service_starts_at_its_primary(network, variant):
    site = Site(network, variant.older)
    site.primaries = {2}
    edges = start_edges(variant)
    assert "warning" not in define(variant.interval_s).stderr or site.older
    until("the service", lambda: all(edge.status()["outputs"][0]["addresses"] for edge in edges))
    print(assert_only(2, site, edges, seconds=7))


@in_each_variant
def test_switchover_is_taken_back(network, variant):
    site = Site(network, variant.older)
    define(variant.interval_s)
    edges = start_edges(variant)
    all_reach(edges, 1)
    site.primaries = {2}
    all_reach(edges, 2)
    site.primaries = {1}
    # By then each controller has seen it twice.
    time.sleep(1.25 * variant.interval_s)
    until("the verdicts", lambda: site.verdicts("db") == ["passing", "failing", "failing"])
    print(assert_only(1, site, edges))


@in_each_variant
def test_restore_keeps_the_primary(network, variant):
    site = Site(network, variant.older)
    succeed("snapshot save backup")
    define(variant.interval_s)
    edge, *older = start_edges(variant)
    all_reach([edge, *older], 1)
    site.restore("backup")
    until("a session", lambda: [session["controller"] for session in edge.status()["sessions"]] == [50], 180)
    print(f"{assert_only(1, site, [edge], seconds=6)}; older routers reach {[other.spread() for other in older]}")


def test_set_warns_of_a_missing_primary(network):
    Site(network, numbers=[1]).primaries = set()
    assert "has no primary after" in define(1).stderr


class NamedServers:
    """The primary `one` and the replica `two`, under Docker's TTL."""

    def __init__(self):
        self.primaries, self.unready, self.servers = {1}, set(), []
        self.nameserver = Nameserver({"one": "127.0.0.11", "two": "127.0.0.12"}, ttl_s=600)
        self.start("127.0.0.11", "127.0.0.12")
        hosts.controller({})

    def start(self, *ips):
        for server in self.servers:
            server.stop()
        self.servers = [Server(self, number, (ip, PORT)) for number, ip in enumerate(ips, 1)]

    def set(self, words):
        return succeed(f"cluster services set {words} --insecure --endpoint http://127.0.0.1:{hosts.PORTS['admin']}")


def test_names_exchange_their_addresses():
    named = NamedServers()
    # No check notices the exchange, so no verdict ends the connection that has gone astray.
    named.set(f"db one:{PORT} two:{PORT} {check('primary', 600)} --primary")
    hosts.router("output.forward = [{ service = 'db', listen = '7100' }]")
    kept = plain(7100, 15)
    until("the primary", lambda: server_of(kept) == 1)
    named.start("127.0.0.12", "127.0.0.11")
    until("the replica", lambda: server_of(kept) == 2)
    named.nameserver.names = {"one": "127.0.0.12", "two": "127.0.0.11"}
    until("the primary again", lambda: server_of(kept) == 1)


def test_set_warns_of_misleading_names():
    named = NamedServers()
    with open("/etc/hosts", "a") as file:
        file.write("127.0.0.11 pool both\n127.0.0.12 pool\n::1 both\n")
    assert "a name is one server" in named.set(f"a pool:{PORT}").stderr
    assert "final dot of one.test." in named.set(f"b one.test.:{PORT}").stderr
    assert "warning" not in named.set(f"c both:{PORT} --check tcp").stderr
