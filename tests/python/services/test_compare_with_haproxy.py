"""Counts failed requests behind a router and two HAProxies at once, while servers or controllers fail.

Each test starts its own servers, controllers and fronts, and takes its health check from the guide's recipes. It fails
if, for any kind of request, the router fails more requests than the better HAProxy plus a tolerance: the requests that
one server gets in a second, unless the test names another time.

It needs a quiet machine, HAProxy, etcd, nft, kube-apiserver, and Patroni with PostgreSQL.
"""

import http.client
import math
import random
import re
import signal
import time

import pytest

from support import servers
from support.cluster import Cluster
from support.fronts import HAPROXIES, ROUTER, Front, Recipe, Router, connections, start_haproxies
from support.hosts import KernelNetwork, sh, until
from support.loads import Load, Postgres, exchange, fetch, plain
from support.servers import NUMBERS, host

# Slow requests at each front. They begin before the fault, last for the whole test, and are not retried.
SLOW_REQUESTS = 12
# Controller N runs in the group GROUP + N, by which the firewall recognizes its packets.
GROUP = 5000

pytestmark = [pytest.mark.long(part="applications"), pytest.mark.alone]


@pytest.fixture(autouse=True)
def network():
    """The clients send more than Python could relay."""
    return KernelNetwork()


def firewall(rule, chain="filter", hook="input"):
    """Adds a rule in the calling thread's network namespace."""
    sh(f"nft 'add table ip test; add chain ip test {hook} {{ type {chain} hook {hook} priority 0; }}; add rule ip test {hook} {rule}'")


def cut_link(network, number):
    """Drops packets at their receiver, so that the sender gets no error."""
    network.far(firewall, f"iifname wire ip daddr {host(number)} drop")
    firewall(f"ip saddr {host(number)} drop")


def source(controller):
    return f"10.9.1.{10 + controller}"


class Comparison:
    """Three fronts under the same load. A subclass starts the servers, and has the clients' `connect` and `ask`."""

    # The rate is low because each new connection costs a TLS handshake or a fork, and all programs share the CPU.
    rate, kept_interval_s, serving, victim, ask_slowly = 12, 0.5, NUMBERS, 1, None

    def __init__(self):
        self.cluster = Cluster(prefix=lambda number: ["setpriv", f"--regid={GROUP + number}", "--clear-groups"])
        self.router = Router()

    def start_fronts(self, recipe, service, path, options=""):
        self.port = int(recipe.commands[service].split()[0].split(":")[1])
        self.fronts = {ROUTER: Front(self.router.process, recipe.port(service))} | start_haproxies(self.port, path, options)
        recipe.apply(self.cluster, self.router)
        self.router.wait_for(service, self.serving)

    def switch_off(self, network, number):
        """A dead host sends no resets, also for its controller."""
        cut_link(network, number)
        port = int(self.cluster.peer(number).split(":")[1])
        firewall(f"tcp sport {port}-{port + 3} drop")
        self.cluster.controllers[number].send_signal(signal.SIGSTOP)

    def leave_one_controller(self):
        for number in set(NUMBERS) - {self.router.active_controller()}:
            self.cluster.controllers[number].kill()
        # The results of the dead controllers expire after 3 s.
        time.sleep(4)

    def on_victim(self, front):
        return connections(self.fronts[front].process, f"{host(self.victim)}:{self.port}")

    def spread(self, front, groups):
        """Connects groups of clients. Returns whether the victim has exactly its share of each group."""
        for group in groups:
            for connection in group:
                connection.close()
        share = 0
        for group in groups:
            for connection in group:
                self.ask(connection)
            share += len(group) // len(self.serving)
            if self.on_victim(front) != share:
                return False
        return True

    def begin(self, duration_s=0):
        """Starts the load, and returns at the time for the fault. The load lasts for at least `duration_s` more."""
        ports = {name: front.port for name, front in self.fronts.items()}
        self.load = Load(ports, self.connect, self.ask, self.rate, kept_interval_s=self.kept_interval_s)
        slow = {name: [self.connect(port, None) for _ in range(SLOW_REQUESTS) if self.ask_slowly] for name, port in ports.items()}
        for name in ports:
            until(f"{name} gives the victim its share", lambda name=name: self.spread(name, [self.load.kept[name], slow[name]]))
        # The fault comes at a random phase of the health checks.
        lead_s = 1 + random.random()
        self.slow_s = lead_s + duration_s
        for name in ports:
            for connection in slow[name]:
                self.load.start_slow(name, connection, self.ask_slowly, self.slow_s)
        self.load.start()
        time.sleep(lead_s)
        for name in ports:
            share = len(self.load.kept[name] + slow[name]) // len(self.serving)
            assert self.on_victim(name) >= share > 0, f"{name} lost connections to the victim before the fault; is the machine busy?"
        self.began = time.monotonic()
        self.ends = self.began + duration_s

    def end(self, new_s=1, kept_s=1, may_fail=True):
        """Prints and judges the result. The tolerances are in seconds of one server's share."""
        time.sleep(max(0, self.ends - time.monotonic()))
        self.load.end()
        sent = self.load.requests[ROUTER, "new"]
        assert sent[-1].due - sent[0].due < len(sent) / self.rate + 1, "the load fell behind its rate; is the machine busy?"
        tolerances = {"new": new_s * self.rate, "kept": kept_s * self.rate}
        if self.ask_slowly:
            tolerances["slow"] = SLOW_REQUESTS / self.slow_s
        kinds = {}
        for kind, tolerance in tolerances.items():
            failed = {name: self.load.failed(name, kind) for name in self.fronts}
            allowed = min(failed[name] for name in HAPROXIES) + int(tolerance / len(self.serving))
            kinds[kind] = {"sent": len(self.load.requests[ROUTER, kind]), **failed, "allowed": allowed if may_fail else 0}
            print(f"{kind}: {kinds[kind]}")
        assert all(counts[ROUTER] <= counts["allowed"] for counts in kinds.values()), self.load.errors(ROUTER, self.began)


class Kubernetes(Comparison):
    def __init__(self, network, etcd_of=(9, 9, 9)):
        self.trust = servers.issue_certificate()
        self.headers = {"authorization": "Bearer secret", "content-type": "application/json"}
        self.etcds = {number: servers.start_etcd(network, number) for number in set(etcd_of)}
        super().__init__()
        self.servers = {number: servers.start_api_server(network, number, etcd) for number, etcd in zip(NUMBERS, etcd_of)}
        until("the API servers", lambda: time.sleep(0.3) or all(map(self.is_ready, NUMBERS)), 180)
        self.start_fronts(Recipe("A Kubernetes API"), "api", "/readyz", "check-ssl verify none")

    def is_ready(self, number):
        return fetch(self.connect(6443, 10, host(number)), "/readyz")

    def connect(self, port, timeout_s, address="127.0.0.1"):
        return http.client.HTTPSConnection(address, port, timeout=timeout_s, context=self.trust)

    def ask(self, connection):
        fetch(connection, "/api/v1/namespaces/default", headers=self.headers)

    def ask_slowly(self, connection, duration_s):
        def body():
            ends = time.monotonic() + duration_s
            while time.monotonic() < ends:
                yield b" "
                time.sleep(0.5)
            yield b'{"metadata": {"generateName": "slow-"}}'

        exchange(connection, "/api/v1/namespaces/default/configmaps", body(), self.headers)


def test_api_stops(network):
    """An API server stops with a shutdown delay."""
    api = Kubernetes(network)
    api.begin(servers.SHUTDOWN_DELAY_S + 3)
    api.servers[api.victim].terminate()
    api.end(may_fail=False)


def test_api_freezes(network):
    """An API server freezes."""
    api = Kubernetes(network)
    api.begin(10)
    api.servers[api.victim].send_signal(signal.SIGSTOP)
    api.end(kept_s=2)


def test_api_loses_etcd(network):
    """An API server loses its etcd."""
    api = Kubernetes(network, etcd_of=(8, 9, 9))
    api.begin(15)
    api.etcds[8].kill()
    api.end(new_s=3, kept_s=6)


def test_api_loses_link(network):
    """An API server loses its link."""
    api = Kubernetes(network)
    api.begin(10)
    cut_link(network, api.victim)
    api.end()


def test_api_common_etcd(network):
    """The API servers' common etcd is away for 8 s."""
    api = Kubernetes(network)
    api.begin(16)
    api.etcds[9].send_signal(signal.SIGSTOP)
    time.sleep(8)
    api.etcds[9].send_signal(signal.SIGCONT)
    api.end()


def test_api_two_hosts_die(network):
    """Two of three hosts die."""
    api = Kubernetes(network)
    api.begin(25)
    for number in 1, 2:
        api.switch_off(network, number)
    api.end()


def test_api_freezes_one_controller(network):
    """An API server freezes with one controller left."""
    api = Kubernetes(network)
    api.leave_one_controller()
    api.begin(40)
    api.servers[api.victim].send_signal(signal.SIGSTOP)
    api.end(kept_s=2)


class Database(Comparison):
    def __init__(self, network):
        self.patroni = servers.Patroni(network)
        super().__init__()
        self.victim = self.patroni.primary()
        self.serving = [self.victim]
        servers.query(host(self.victim), 5432, "create table writes (at timestamptz)")
        self.start_fronts(Recipe("PostgreSQL with Patroni"), "db", "/primary", "port 8008")

    def connect(self, port, timeout_s):
        return Postgres("127.0.0.1", port, timeout_s)

    def ask(self, connection):
        connection.query("insert into writes values (now())")

    def end_after_failover(self):
        self.patroni.successor(self.victim)
        time.sleep(6)
        last_second = time.monotonic() - 1
        self.end()
        assert any(self.load.failed(name, "new", last_second) == 0 for name in self.fronts), "no front recovered"


def test_patroni_switchover(network):
    """Patroni switches over."""
    database = Database(network)
    database.begin()
    database.patroni.switch_over(database.victim)
    database.end_after_failover()


def test_patroni_host_dies(network):
    """The primary's host dies, with the leader on it."""
    database = Database(network)
    victim = database.victim
    database.cluster.make_leader(victim)
    database.begin()
    database.switch_off(network, victim)
    database.patroni.nodes[victim].kill()
    database.end_after_failover()


def test_patroni_one_controller(network):
    """Patroni switches over with one controller left."""
    database = Database(network)
    database.begin()
    database.leave_one_controller()
    database.patroni.switch_over(database.victim)
    database.end_after_failover()


class Web(Comparison):
    """Web servers whose responses a test controls, with the Kubernetes recipe minus TLS.

    The controller that a test breaks is the worst choice: it leads, and has the router's active session.
    """

    connect = staticmethod(plain)

    def __init__(self, network):
        self.status = lambda _number, _request: 200
        servers.web_servers(network, NUMBERS, 6443, self.respond)
        super().__init__()
        for number in NUMBERS:
            sh(f"ip address add {source(number)}/16 dev wire")
            firewall(f"meta skgid {GROUP + number} oifname wire snat to {source(number)}", "nat", "postrouting")
        recipe = Recipe("A Kubernetes API")
        recipe.commands["api"] = re.sub(r', ca = "[^"]*"', "", recipe.commands["api"]).replace("https:", "http:")
        self.start_fronts(recipe, "api", "/readyz")
        self.faulty = self.router.active_controller()
        self.cluster.make_leader(self.faulty)

    def respond(self, number, request):
        return self.status(number, request)

    def ask(self, connection):
        fetch(connection, "/0")

    def ask_slowly(self, connection, duration_s):
        exchange(connection, f"/{duration_s}")


def test_servers_busy(network):
    """All servers are busy."""

    def queue(number, _request):
        """Clients and health checks wait 0.6 to 1.6 s. The servers have their peaks in turn."""
        time.sleep(1.1 + 0.5 * math.sin(math.tau * (time.monotonic() / 9 + number / 3)))
        return 200

    web = Web(network)
    # A kept client must have its response before its next request is due.
    web.kept_interval_s = 2
    web.begin(12)
    web.status = queue
    web.end()


def test_controller_blind(network):
    """One controller cannot reach two servers."""
    web = Web(network)
    web.begin(10)
    network.far(firewall, f"ip saddr {source(web.faulty)} ip daddr {{ {host(1)}, {host(2)} }} drop")
    web.end()


def test_controller_starved(network):
    """One controller is starved of CPU."""

    def starve(number, request):
        """The controller runs only between its health checks of the victim, and each pause outlasts their timeout."""
        if number == web.victim and request.client_address[0] == source(web.faulty):
            pauses.append(request.path)
            controller.send_signal(signal.SIGSTOP)
            time.sleep(1.2)
            controller.send_signal(signal.SIGCONT)
            time.sleep(0.1)
        return 200

    web, pauses = Web(network), []
    controller = web.cluster.controllers[web.faulty]
    web.begin(10)
    web.status = starve
    web.end()
    assert len(pauses) > 2, "the faulty controller did not check the victim"


def test_controller_passes_all(network):
    """One controller passes a server that shuts down."""

    def shut_down(number, request):
        """The victim is unready. Later it rejects new clients, and from then on the faulty controller sees it as ready."""
        if number != web.victim or request.path == "/livez":
            return 200
        if request.client_address[0] == source(web.faulty) and time.monotonic() > closes:
            false_passes.append(request.path)
            return 200
        return 503 if request.path == "/readyz" or request.connected_at > closes else 200

    web = Web(network)
    web.begin(10)
    closes, false_passes = web.began + 3, []
    web.status = shut_down
    web.end()
    assert false_passes, "the faulty controller did not check the victim"
