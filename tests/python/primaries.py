#!/usr/bin/env python3
"""No client is sent to a known replica: after a partition, a new check, a switchover back, a restore or moved names.

Usage: primaries.py BINARY [--older=ABSOLUTE_PATH] [CASE…]. With the previous release, the cases also run with its routers
and controllers, and at an interval of 10 s.
"""

import functools
import itertools
import pathlib
import time

import hosts
from cluster import OLDER
from hosts import BINARY, Nameserver, until
from loads import plain
from scripted import (
    PORT,
    Edge,
    Server,
    Site,
    addresses,
    check,
    clients,
    server_of,
    succeed,
)
from servers import NUMBERS


def start_edges():
    return [Edge(number, "db", binary) for number, binary in enumerate(filter(None, [BINARY, OLDER]))]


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


def majority_keeps_its_primary(site, interval_s):
    define(interval_s)
    edges = start_edges()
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
    return assert_only(1, site, edges)


def new_check_names_no_replica(site, interval_s):
    site.primaries = {3}
    succeed(f"cluster services set db {addresses()} {check('ready', interval_s)}")
    edges = start_edges()
    until("the verdicts", lambda: site.verdicts("db") == ["passing"] * 3)
    all_reach(edges, *NUMBERS)
    kept = [edge.connect() for edge in edges for _ in range(6)]
    kept = [connection for connection in kept if server_of(connection) == 3]
    define(interval_s)
    outcome = assert_only(3, site, edges)
    assert site.older or {server_of(connection) for connection in kept} == {3}, "connections to the primary were reset"
    return outcome


def new_service_starts_at_its_primary(site, interval_s):
    site.primaries = {2}
    edges = start_edges()
    assert "warning" not in define(interval_s).stderr or site.older
    until("the service", lambda: all(edge.status()["outputs"][0]["addresses"] for edge in edges))
    return assert_only(2, site, edges, seconds=7)


def switchover_is_taken_back(site, interval_s):
    define(interval_s)
    edges = start_edges()
    all_reach(edges, 1)
    site.primaries = {2}
    all_reach(edges, 2)
    site.primaries = {1}
    # By then each controller has seen it twice.
    time.sleep(1.25 * interval_s)
    until("the verdicts", lambda: site.verdicts("db") == ["passing", "failing", "failing"])
    return assert_only(1, site, edges)


def restore_keeps_the_primary(site, interval_s):
    succeed("snapshot save backup")
    define(interval_s)
    edge, *older = start_edges()
    all_reach([edge, *older], 1)
    site.restore("backup")
    until("a session", lambda: [session["controller"] for session in edge.status()["sessions"]] == [50], 180)
    return f"{assert_only(1, site, [edge], seconds=6)}; older routers reach {[other.spread() for other in older]}"


def set_warns_of_a_missing_primary(network):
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


def names_exchange_their_addresses(_network):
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


def set_warns_of_misleading_names(_network):
    named = NamedServers()
    with open("/etc/hosts", "a") as file:
        file.write("127.0.0.11 pool both\n127.0.0.12 pool\n::1 both\n")
    assert "a name is one server" in named.set(f"a pool:{PORT}").stderr
    assert "final dot of one.test." in named.set(f"b one.test.:{PORT}").stderr
    assert "warning" not in named.set(f"c both:{PORT} --check tcp").stderr


def on_site(incident, older, interval_s, network):
    return incident(Site(network, older), interval_s)


if __name__ == "__main__":
    CASES = {case.__name__: case for case in (set_warns_of_a_missing_primary, names_exchange_their_addresses, set_warns_of_misleading_names)}
    INCIDENTS = [majority_keeps_its_primary, new_check_names_no_replica, new_service_starts_at_its_primary, switchover_is_taken_back, restore_keeps_the_primary]
    VARIANTS = [([], 10), ([3], 10), ([], 1), ([3], 1)] if OLDER else [([], 1)]
    for (older, interval_s), incident in itertools.product(VARIANTS, INCIDENTS):
        name = f"{incident.__name__}, every {interval_s} s" + ", mixed" * bool(older)
        CASES[name] = functools.partial(on_site, incident, older, interval_s)
    hosts.CASES_AT_ONCE = 4
    hosts.enter_case(CASES, hosts.Switch)
    hosts.main(CASES)
