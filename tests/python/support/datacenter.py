"""Hosts that each run a controller, PostgreSQL under Patroni, and etcd."""

import contextlib
import pathlib
import time

from support import servers
from support.cluster import Cluster
from support.fronts import done
from support.hosts import pilothouse, sh, start, until
from support.paths import BINARY
from support.servers import NUMBERS, get, host

PORTS = {"db": 5432, "etcd": 2379}
# With them, ten services fill 30 of the 32 addresses. Each has a port of its own, so that they can move in batches.
FURTHER_PORTS = {f"web-{number}": 8100 + number for number in range(7)}
ALL_PORTS = {**PORTS, "db-ro": PORTS["db"], **FURTHER_PORTS}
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


def etcdctl(number, line):
    return sh(f"etcdctl --endpoints {host(number)}:2379 {line}")
