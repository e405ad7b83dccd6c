"""Hosts on a switch, each with a controller and a server whose role and faults a test controls."""

import collections
import contextlib
import http.client
import http.server
import os
import pathlib
import shlex
import threading
import time

from support.cluster import Cluster
from support.fronts import done, report
from support.hosts import PORTS, beside, pilothouse, sh, start, until
from support.loads import exchange, plain
from support.paths import BINARY, OLDER
from support.servers import NUMBERS, get, host

PORT = 5432
# No stall of a busy machine causes an election.
STEADY = ["--set=raft.heartbeat_ms=300", "--set=raft.election_min_ms=1500", "--set=raft.election_max_ms=3000"]


def addresses(numbers=NUMBERS):
    return " ".join(f"{host(number)}:{PORT}" for number in numbers)


def check(path, interval_s=1):
    """On a busy machine, a health check must not time out by chance."""
    return f"""--check '{{url="http://{{address}}/{path}", interval_s={interval_s}, timeout_s=3}}'"""


def run(line):
    return pilothouse(*shlex.split(line))


def succeed(line):
    answer = run(line)
    assert answer.returncode == 0, answer
    return answer


def refused(line, reason):
    answer = run(line)
    assert answer.returncode == 1 and reason in answer.stderr, answer
    return answer


class Handler(http.server.BaseHTTPRequestHandler):
    """Responds as Patroni does, with the server's number as the body. `/slow` takes 4 s, and `/busy` 1.5 s."""

    protocol_version = "HTTP/1.1"

    def setup(self):
        super().setup()
        self.server.connections.append(self.connection)

    def do_GET(self):
        site, number = self.server.site, self.server.number
        if self.server.ignores_next_request:
            self.server.ignores_next_request = False
            self.rfile.read()
            return
        is_primary = number in site.primaries
        is_ready = number not in site.unready
        passes = {"/primary": is_primary, "/replica": is_ready and not is_primary, "/ready": is_ready}
        while self.path == "/" and self.server.is_frozen:
            time.sleep(0.1)
        if self.path not in passes:
            self.server.requests += 1
        time.sleep({"/slow": 4, "/busy": 1.5}.get(self.path, 0))
        self.send_response(200 if passes.get(self.path, True) else 503)
        self.send_header("content-length", "1")
        self.end_headers()
        self.wfile.write(str(number).encode())

    def log_message(self, *_):
        pass


class Server(http.server.ThreadingHTTPServer):
    request_queue_size = 128

    def __init__(self, site, number, address):
        super().__init__(address, Handler)
        self.site, self.number, self.connections = site, number, []
        # A frozen server answers its health checks, but no client.
        self.is_frozen = False
        self.ignores_next_request = False
        # The requests of clients that have begun.
        self.requests = 0
        beside(self.serve_forever, 0.1)

    def handle_error(self, *_):
        pass

    def stop(self):
        self.shutdown()
        self.server_close()
        for connection in self.connections:
            with contextlib.suppress(OSError):
                connection.shutdown(2)


class Site(Cluster):
    """A cluster with a scripted server on each host. Controller 1 leads, and server 1 is the primary."""

    def __init__(self, network, older=(), numbers=NUMBERS):
        super().__init__(network, numbers=numbers, older=older, flags=lambda _: STEADY)
        self.servers = {}
        self.primaries = {1}
        self.unready = set()
        for number in numbers:
            self.start_server(number)
        until("the controllers", lambda: run("check --wait").returncode == 0)
        self.make_leader(1)

    def start_server(self, number):
        self.servers[number] = self.network.on(number).far(Server, self, number, (host(number), PORT))

    @contextlib.contextmanager
    def cut_off(self, number):
        """The host still reaches the routers. Its packets for the other hosts go to an address that none has."""
        others = [host(other) for other in self.controllers if other != number]
        for other in others:
            self.network.on(number).far(sh, f"ip neighbour replace {other} lladdr 02:00:00:00:00:ff dev wire")
        yield
        for other in others:
            self.network.on(number).far(sh, f"ip neighbour delete {other} dev wire")

    def restore(self, snapshot):
        """Kills all controllers, and starts controller 50 from the snapshot on the first host."""
        for number in self.controllers:
            self.kill_controller(number)
        succeed(f"pki issue controller 50 --ip {host(1)} --with-router-issuer --out tls")
        listen = "".join(f"listen.{name} = '{host(1)}:{PORTS[name]}'\n" for name in ("peer", "router", "admin"))
        pathlib.Path("c50.toml").write_text(f"name = 'c50'\ndata_dir = 'c50'\njoin = true\ntls.dir = 'tls'\n{listen}")
        succeed(f"controller restore --from {snapshot} --config c50.toml --yes")
        binary = OLDER if self.older else BINARY
        self.network.on(1).far(start, "controller-50", binary, "controller", "run", "--config", "c50.toml", *STEADY)

    def verdicts(self, service):
        return [server["verdict"] for server in report("cluster", "services")["services"][service]]


class Edge:
    """A router that forwards one service, and has a session with each controller."""

    def __init__(self, number, service, binary=BINARY, further=()):
        self.home, self.port, self.http = f"edge-{number}", 7100 + number, f"127.0.0.1:{7080 + number}"
        pathlib.Path("token").write_text(done("token", "create", "--role", "router", "--id", self.home))
        os.chmod("token", 0o600)
        flags = ["--http", self.http, "--forward", f"{service}=127.0.0.1:{self.port}", "--set", "sessions=3", *further]
        self.process = start(self.home, binary, "router", "run", "--home", self.home, "--token-file", "token", *flags)
        until("a list", lambda: self.status()["held"] and self.status()["sessions"])

    def status(self):
        return get(f"http://{self.http}/api/v1/status")

    def connect(self):
        return plain(self.port, 15)

    def reached(self, path="/"):
        """The server of a new client."""
        with contextlib.closing(self.connect()) as connection:
            return server_of(connection, path)

    def spread(self):
        return {self.reached() for _ in range(6)}

    def until_only(self, *numbers, within_s=60):
        """Waits until new clients reach exactly these servers."""

        def reach_them():
            if (reached := self.spread()) != set(numbers):
                raise LookupError(f"they reach {reached}")
            return True

        until(f"the clients of {self.home} reach {numbers}", reach_them, within_s)


def server_of(connection, path="/"):
    """None if the request fails. The next one then reconnects."""
    try:
        return int(exchange(connection, path))
    except (OSError, http.client.HTTPException):
        connection.close()
        return None


@contextlib.contextmanager
def clients(edges, path="/"):
    """Five new clients a second at each router. Afterwards the counter has the servers that they reached."""
    reached, threads, is_over, counter = [], [], threading.Event(), collections.Counter()

    def arrive():
        while not is_over.wait(0.2):
            for edge in edges:
                threads.append(threading.Thread(target=lambda edge=edge: reached.append(edge.reached(path))))
                threads[-1].start()

    arrivals = threading.Thread(target=arrive)
    arrivals.start()
    yield counter
    is_over.set()
    arrivals.join()
    for thread in threads:
        thread.join()
    counter.update(reached)
