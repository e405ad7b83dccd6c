#!/usr/bin/env python3
"""Defines, changes and drains PostgreSQL and etcd, and replaces all of their hosts, while clients write through a router.

Usage: day_two.py BINARY. It needs root, etcd, and Patroni with PostgreSQL.
"""

import contextlib
import pathlib
import socket
import time

import hosts
import servers
from cluster import Cluster
from fronts import ROUTER, Router, done, report
from hosts import BINARY, beside, pilothouse, sh, start, until
from loads import Load, Postgres, fetch, plain
from recipes import assert_stays_green
from servers import NUMBERS, get, host

PORTS = {"db": 5432, "etcd": 2379}
# With them, ten services fill 30 of the 32 addresses. Each has a port of its own, so that they can move in batches.
FURTHER_PORTS = {f"web-{number}": 8100 + number for number in range(7)}
ALL_PORTS = {**PORTS, "db-ro": PORTS["db"], **FURTHER_PORTS}
READ_PORT = 5433
GRACE_S = 2
# Requests may fail from this long before a switchover, since they may still be running, until this long after it.
MARGIN_S = 3


class Datacenter(Cluster):
    """Hosts with a controller, an etcd member and a Patroni node each."""

    def __init__(self, network):
        self.switchovers = {service: [] for service in PORTS}
        self.etcds = {number: servers.start_etcd(network, number, NUMBERS) for number in NUMBERS}
        self.patroni = servers.Patroni(network)
        super().__init__(network, peer=peer, flags=lambda number: [f"--set=zone={zone(number)}"])

    def addresses(self, service):
        return [f"{host(number)}:{ALL_PORTS[service]}" for number in self.controllers]

    @contextlib.contextmanager
    def switchover(self, service):
        began = time.monotonic()
        yield
        time.sleep(MARGIN_S)
        self.switchovers[service].append((began - MARGIN_S, time.monotonic()))

    def move_primary_from(self, number, to=None):
        if self.patroni.primary() == number:
            with self.switchover("db"):
                self.patroni.switch_over(number, to)
                self.patroni.successor(number)

    def drain(self, number):
        self.move_primary_from(number)
        for command in "drain", "undrain":
            for port in PORTS.values():
                done("cluster", "services", command, f"{host(number)}:{port}")
            if command == "drain":
                until("the end of its connections", lambda: not sh(f"ss -Htn state established dst {host(number)}:2379"))

    def replace(self, old, new):
        self.add_host(old, new)
        replacement = start(f"replace-{old}", BINARY, "cluster", "replace", old, "--peer", f"https://{peer(new)}", "--yes")
        log = pathlib.Path(f"replace-{old}.log")
        if self.patroni.primary() == old:
            until("the wait for a switchover", lambda: "switch over first" in log.read_text(), 120)
            until("the new replica", lambda: get(f"http://{host(new)}:8008/replica?lag=1MB"))
            self.move_primary_from(old, to=new)
        assert replacement.wait(180) == 0, log.read_text()
        self.remove_host(old, new)

    def add_host(self, old, new, **tags):
        until("a new etcd member", lambda: etcdctl(old, f"member add e{new} --peer-urls http://{host(new)}:2380"))
        self.etcds[new] = servers.start_etcd(self.network, new, [*self.etcds, new], "existing")
        self.patroni.nodes[new] = servers.start_patroni(self.network, new, **tags)
        self.add_controller(new, until("an invitation", lambda: pilothouse("cluster", "invite", peer(new)).stdout))

    def remove_host(self, old, new):
        _, member, _, _, leads, *_ = etcdctl(old, "endpoint status").split(", ")
        if leads == "true":
            with self.switchover("etcd"):
                etcdctl(old, "move-leader " + etcdctl(new, "endpoint status").split(", ")[1])
        until("the removal from etcd", lambda: etcdctl(new, f"member remove {member}"))
        for processes in self.controllers, self.etcds, self.patroni.nodes:
            processes.pop(old).kill()


def peer(number):
    """The far hosts share their ports."""
    return f"{host(number)}:{7001 + 10 * number}"


def zone(number):
    return "abc"[number % 3]


def start_further_servers(network, number):
    def accept(listener):
        while True:
            listener.accept()[0].close()

    for port in FURTHER_PORTS.values():
        beside(accept, network.on(number).far(socket.create_server, (host(number), port)))


def etcdctl(number, line):
    return sh(f"etcdctl --endpoints {host(number)}:2379 {line}")


def start_clients():
    def connect(port, timeout_s):
        return Postgres("127.0.0.1", port, timeout_s)

    def connect_to_etcd(port, _timeout_s):
        """etcd drops writes while its leader moves. Without a timeout, such a write would block a kept connection."""
        return plain(port, 2)

    def insert(connection):
        connection.query("insert into writes values (now())")

    def select(connection):
        connection.query("select 1")

    def put(connection):
        fetch(connection, "/v3/kv/put", b'{"key": "YQ==", "value": "Yg=="}')

    router = Router()
    listeners = {**PORTS, "db-ro": READ_PORT}
    forwarders = [{"service": service, "listen": f"127.0.0.1:{port}", "grace_s": GRACE_S} for service, port in listeners.items()]
    router.add({"output": {"forward": forwarders}})
    router.wait_for("etcd", NUMBERS)
    servers.query("127.0.0.1", PORTS["db"], "create table writes (at timestamptz)")
    return {
        "db": Load({ROUTER: PORTS["db"]}, connect, insert, 6).start(),
        "db-ro": Load({ROUTER: READ_PORT}, connect, select, 6).start(),
        "etcd": Load({ROUTER: PORTS["etcd"]}, connect_to_etcd, put, 6).start(),
    }


def day_two(network):
    site = Datacenter(network)
    site.patroni.primary()
    until("etcd", lambda: get(f"http://{host(1)}:2379/health")["health"] == "true")
    done("cluster", "services", "set", "db", *site.addresses("db"), "--check", "http://{host}:8008/primary", "--primary")
    done("cluster", "services", "set", "etcd", *site.addresses("etcd"), "--check", "http://{address}/version")
    done("cluster", "services", "set", "db-ro", *site.addresses("db"), "--check", "http://{host}:8008/replica")
    for number in range(1, 7):
        start_further_servers(network, number)
    for service in FURTHER_PORTS:
        done("cluster", "services", "set", service, *site.addresses(service))
    loads = start_clients()
    done("cluster", "services", "set", "db", "--check", "http://{host}:8008/read-write")
    done("cluster", "services", "set", "etcd", "--check", "http://{address}/health")
    for number in NUMBERS:
        site.drain(number)
    for number in NUMBERS:
        site.replace(number, number + 3)
    assert_stays_green()
    for definition in report("cluster", "services", "show")["definitions"]:
        assert definition["addresses"] == site.addresses(definition["name"]), definition
        assert definition["check"] or definition["name"] in FURTHER_PORTS, definition
    for listed in report("cluster", "services")["services"].values():
        assert [server["zone"] for server in listed] == [zone(number) for number in site.controllers], listed

    lines = []
    for service, load in loads.items():
        load.end()
        requests = load.requests[ROUTER, "new"] + load.requests[ROUTER, "kept"]
        failed = [request for request in requests if request.error]
        switchovers = site.switchovers[service.removesuffix("-ro")]
        for request in failed:
            assert "read-only" not in request.error, load.errors(ROUTER)
            # A reader that never closes its connection to a drained replica is reset after the grace.
            if service == "db-ro" and request in load.requests[ROUTER, "kept"] and "ConnectionReset" in request.error:
                continue
            assert any(began <= request.due <= ended for began, ended in switchovers), (service, load.errors(ROUTER), switchovers)
        lines.append(f"{service}: {len(failed)} of {len(requests)} requests failed, with {len(switchovers)} switchovers")
    return "; ".join(lines)


if __name__ == "__main__":
    CASES = {"day_two": day_two}
    hosts.enter_case(CASES, hosts.KernelNetwork)
    hosts.main(CASES)
