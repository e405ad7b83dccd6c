"""Three hosts with a controller, Patroni and etcd each, and the routers with their clients."""

import functools
import itertools
import os
import pathlib
import signal
import threading
import time

from support import servers
from support.datacenter import Datacenter
from support.hosts import pilothouse, start, until
from support.paths import BINARY
from support.servers import get, host
from support.soaking.clients import KEPT_INTERVAL_S, SLOW_S, Database, Etcd, Record, repeat

ROUTERS = 20
# These routers keep their process, so that a leak adds up.
LASTING = 5
GRACE_S = 10
PORTS = {"db": 5432, "db-ro": 5432, "etcd": 2379}
CHECKS = {
    "db": ["http://{host}:8008/primary", "http://{host}:8008/read-write"],
    "db-ro": ["http://{host}:8008/read-only", "http://{host}:8008/read-only?lag=1GB"],
    "etcd": ["http://{address}/version", "http://{address}/version?again"],
}
COMMAND_S_MAX = 150


class Router:
    def __init__(self, world, number):
        self.number = number
        self.name = f"edge-{number}"
        self.ports = {service: 10_000 + 10 * number + index for index, service in enumerate([*PORTS, "http"])}
        # Held by whatever changes or stops its process.
        self.lock = threading.Lock()
        self.is_over = threading.Event()
        self.clients = []
        pathlib.Path("token").write_text(world.insist(f"token create --role router --id {self.name}"))
        world.insist(f"router enroll --token-file token --home {self.name} --http 127.0.0.1:{self.ports['http']}")
        config = pathlib.Path(self.name, "router.toml")
        tables = (f"[[output.forward]]\nservice = '{name}'\nlisten = {self.ports[name]}\ngrace_s = {GRACE_S}\n" for name in PORTS)
        config.write_text(f"include = '../fleet.toml'\n{config.read_text()}{''.join(tables)}")
        self.start()

    def start(self):
        start(self.name, BINARY, "router", "run", "--home", self.name)
        until(f"{self.name} to be ready", lambda: pilothouse("health", "--home", self.name).returncode == 0)

    def pid(self):
        return int(pathlib.Path(self.name, "data/lock").read_text().split()[1])

    def primary(self):
        addresses = get(f"http://127.0.0.1:{self.ports['http']}/api/v1/status")["outputs"][0]["addresses"]
        return [address["address"] for address in addresses if address.get("primary")]

    def start_clients(self, record):
        plan = [("db-ro", "slow", Database("127.0.0.1", self.ports["db-ro"], f"select pg_sleep({SLOW_S})", 2 * SLOW_S + 1), 6)]
        for kind, interval_s in ("kept", KEPT_INTERVAL_S), ("new", 8):
            plan += [
                ("db", kind, Database("127.0.0.1", self.ports["db"], "insert into writes values (now())"), interval_s),
                ("db-ro", kind, Database("127.0.0.1", self.ports["db-ro"], "select 1"), interval_s),
                ("etcd", kind, Etcd("127.0.0.1", self.ports["etcd"]), interval_s),
            ]
        for service, kind, client, interval_s in plan:
            self.clients.append(repeat(functools.partial(record.send, self.number, service, kind, client), self.is_over, interval_s))

    def stop(self):
        self.is_over.set()
        for client in self.clients:
            client.join()
        os.kill(self.pid(), signal.SIGTERM)


class World(Datacenter):
    def __init__(self, network):
        self.began = time.monotonic()
        self.steps = []
        # With this setting, Patroni logs its response to each health check.
        os.environ["PATRONI_LOG_LOGGERS"] = "patroni.api: DEBUG"
        super().__init__(network)
        self.record = Record()
        self.controls = {}
        self.locks = {}
        # Host 9 has Patroni's own etcd.
        self.new_hosts = itertools.count(10)
        self.new_routers = itertools.count()
        servers.query(host(self.patroni.primary()), 5432, "create table writes (at timestamptz)")
        for number in self.controllers:
            self.watch(number)
        for service in PORTS:
            self.insist(self.definition(service, self.controllers) + f" --check {CHECKS[service][0]}" + " --primary" * (service == "db"))
        # A controller that has recovered its log uses more memory than a blank one. That must not count as growth.
        for number in self.controllers:
            self.controllers[number].kill()
            self.restart_controller(number)
        self.insist("check --wait")
        pathlib.Path("fleet.toml").write_text("labels.rollout = 'first'")
        self.routers = [self.add_router() for _ in range(ROUTERS)]
        self.add_idle_router()

    def watch(self, number):
        self.locks[number] = threading.Lock()
        self.controls[number] = threading.Event()
        self.record.watch(number, self.controls[number])

    def add_router(self):
        router = Router(self, next(self.new_routers))
        router.start_clients(self.record)
        return router

    def add_idle_router(self):
        """Its only clients come now, so it vouches for these servers through every later outage."""
        router = Router(self, next(self.new_routers))
        for _ in self.controllers:
            until("etcd behind the idle router", lambda: get(f"http://127.0.0.1:{router.ports['etcd']}/version"))
            for service in "db", "db-ro":
                servers.query("127.0.0.1", router.ports[service], "select 1")

    def definition(self, service, numbers):
        return f"cluster services set {service} " + " ".join(f"{host(number)}:{PORTS[service]}" for number in numbers)

    def primary(self):
        """Waits until all replicas stream. It asks PostgreSQL, because Patroni's list of members can stay stale."""

        def with_replicas():
            time.sleep(0.2)
            (number,) = self.record.primaries
            streaming = servers.query(host(number), 5432, "select count(*) from pg_stat_replication where state = 'streaming'")
            return int(streaming) == len(self.controllers) - 1 and number

        return until("a primary with its replicas", with_replicas, 180)

    def restart_controller(self, number):
        self.controllers[number].wait(30)
        self.start_controller(number)

    def note(self, step):
        self.steps.append(f"{time.strftime('%T', time.gmtime())} {time.monotonic() - self.began:6.1f} s  {step}")

    def attempt(self, line, **options):
        """Runs a command, which a guard or a fault may make fail."""
        result = pilothouse(*line.split(), **options)
        if result.returncode:
            self.note(f"    {line}: {' '.join(result.stderr.split('error: ')[-1].split())[:200]}")
        return result

    def insist(self, line):
        """Repeats a command until it succeeds, as it must once the faults are over."""
        deadline = time.monotonic() + COMMAND_S_MAX
        while (result := self.attempt(line)).returncode:
            assert time.monotonic() < deadline, result
            time.sleep(3)
        return result.stdout
