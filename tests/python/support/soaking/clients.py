"""Clients through each router, and direct connections that show when a server itself was out."""

import collections
import contextlib
import dataclasses
import datetime
import http.client
import json
import math
import pathlib
import random
import re
import threading
import time

from support.loads import Postgres, exchange
from support.servers import host

TIMEOUT_S = 5
SLOW_S = 4
KEPT_INTERVAL_S = 2
ERRORS = (OSError, http.client.HTTPException)
PASSED_CHECK = re.compile(r'^(\S+ \S+) DEBUG: API thread: (\S+) - - "GET /read-only\S* \S+" 200 ', re.MULTILINE)


def repeat(work, is_over, interval_s):
    def run():
        while not is_over.wait(interval_s * random.uniform(0.8, 1.2)):
            work()

    thread = threading.Thread(target=run, daemon=True)
    thread.start()
    return thread


class Database:
    """A connection to PostgreSQL. `server` is the address of its host, once that has responded."""

    application = "postgres"

    def __init__(self, address, port, statement, timeout_s=TIMEOUT_S):
        self.connection = Postgres(address, port, timeout_s)
        self.statement = statement
        self.server = None

    def request(self):
        self.server = self.server or self.connection.query("select host(inet_server_addr())")
        return self.connection.query(self.statement)

    def close(self):
        self.connection.close()
        self.server = None


class Etcd:
    """A connection to etcd. Its reads need no other member. `server` is the member's id."""

    application = "etcd"

    def __init__(self, address, port, timeout_s=TIMEOUT_S):
        self.connection = http.client.HTTPConnection(address, port, timeout=timeout_s)
        self.server = None

    def request(self):
        response = exchange(self.connection, "/v3/kv/range", b'{"key": "YQ==", "serializable": true}')
        self.server = json.loads(response)["header"]["member_id"]

    def close(self):
        self.connection.close()
        self.server = None


@dataclasses.dataclass
class Loss:
    router: int
    service: str
    application: str
    kind: str
    # None if no server has responded on this connection.
    server: str | None
    began: float
    ended: float
    error: str


@dataclasses.dataclass
class Period:
    began: float = dataclasses.field(default_factory=time.monotonic)
    ended: float = math.inf
    # The start of the last probe that failed. The server may be back well before the control ends the period.
    confirmed: float = -math.inf


class Record:
    def __init__(self):
        self.requests = collections.Counter()
        self.losses = []
        # By "primary", or by what was wrong and the number of the router or host.
        self.periods = collections.defaultdict(list)
        # The times at which a server told another host that it was healthy, by application and host number.
        self.passed_checks = collections.defaultdict(list)
        # Host numbers, by the name that a server gives itself.
        self.hosts = {}
        self.primaries = set()
        self.lock = threading.Lock()

    def mark(self, subject, is_out, since):
        periods = self.periods[subject]
        is_open = periods and periods[-1].ended == math.inf
        if is_out and not is_open:
            periods.append(Period(since))
        elif is_open and not is_out:
            periods[-1].ended = time.monotonic()
        if is_out:
            periods[-1].confirmed = since

    @contextlib.contextmanager
    def during(self, *subject):
        period = Period()
        self.periods[subject].append(period)
        yield
        period.ended = time.monotonic()

    def send(self, router, service, kind, client):
        """No client retries, so a kept connection that was reset while idle is a loss too."""
        began = time.monotonic()
        self.requests[kind] += 1
        try:
            client.request()
        except ERRORS as error:
            self.losses.append(Loss(router, service, client.application, kind, client.server, began, time.monotonic(), repr(error)))
            client.close()
        if kind != "kept":
            client.close()

    def watch(self, number, is_over):
        """Starts the control of a host. It is less patient than the clients."""
        database = Database(host(number), 5432, "select pg_is_in_recovery()", TIMEOUT_S - 2)
        etcd = Etcd(host(number), 2379, TIMEOUT_S - 2)
        repeat(lambda: self.probe(number, database), is_over, 0.5)
        repeat(lambda: self.probe(number, etcd), is_over, 0.5)

    def probe(self, number, client):
        began = time.monotonic()
        response = None
        try:
            response = client.request()
            self.hosts[client.server] = number
        except ERRORS:
            client.close()
        with self.lock:
            self.mark((client.application, number), client.server is None, began)
            if client.application == "postgres":
                self.primaries = self.primaries | {number} if response == "f" else self.primaries - {number}
                self.mark("primary", len(self.primaries) != 1, began)

    def read_passed_checks(self):
        """Reads Patroni's logs, because a wrong result can be too brief for a control to see it."""
        clock_offset = time.time() - time.monotonic()
        for number in set(self.hosts.values()):
            log = pathlib.Path(f"patroni-{number}.log").read_text(errors="replace")
            # The controller on its own host reaches it even during a partition.
            stamps = [stamp for stamp, asker in PASSED_CHECK.findall(log) if asker != host(number)]
            times = [datetime.datetime.fromisoformat(stamp).timestamp() - clock_offset for stamp in stamps]
            self.passed_checks["postgres", number] = times
