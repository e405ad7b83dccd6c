"""Defines, changes and drains PostgreSQL and etcd, and replaces all of their hosts, while clients write through a router.

It needs root, etcd, and Patroni with PostgreSQL.
"""

import socket

import pytest

from support import servers
from support.datacenter import FURTHER_PORTS, PORTS, Datacenter, zone
from support.fronts import ROUTER, Router, assert_stays_green, done, report
from support.hosts import KernelNetwork, beside, until
from support.loads import Load, Postgres, fetch, plain
from support.servers import NUMBERS, get, host

READ_PORT = 5433
GRACE_S = 2

pytestmark = [pytest.mark.long(part="applications"), pytest.mark.alone]


@pytest.fixture(autouse=True)
def network():
    """The clients send more than Python could relay."""
    return KernelNetwork()


def start_further_servers(network, number):
    def accept(listener):
        while True:
            listener.accept()[0].close()

    for port in FURTHER_PORTS.values():
        beside(accept, network.on(number).far(socket.create_server, (host(number), port)))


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


def test_clients_write_while_all_hosts_are_replaced(network):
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
    print("; ".join(lines))
