"""Clients for HTTP and PostgreSQL, and a load that sends the same requests at the same times to several fronts."""

import collections
import contextlib
import dataclasses
import http.client
import itertools
import queue
import socket
import ssl
import struct
import threading
import time

from support.hosts import beside


class ErrorResponse(OSError):
    """The server responded with an error. The connection is still usable."""


def plain(port, timeout_s):
    return http.client.HTTPConnection("127.0.0.1", port, timeout=timeout_s)


def exchange(connection, path, body=None, headers=None):
    connection.request("POST" if body else "GET", path, body, headers or {})
    return content(connection.getresponse())


def fetch(connection, path, body=None, headers=None):
    """Like Go's client, it retries once if a reused connection closes before the response begins."""
    is_kept = connection.sock is not None
    try:
        connection.request("POST" if body else "GET", path, body, headers or {})
        response = connection.getresponse()
    except (ConnectionError, ssl.SSLEOFError):
        if not is_kept:
            raise
        connection.close()
        return exchange(connection, path, body, headers)
    return content(response)


def content(response):
    body = response.read()
    if response.status >= 300:
        raise ErrorResponse(response.status)
    return body


class Postgres:
    """A client for `trust` logins that never retries. A psql for each request would take the servers' CPU."""

    def __init__(self, address, port, timeout_s):
        self.target, self.timeout_s, self.stream = (address, port), timeout_s, None

    def connect(self):
        with socket.create_connection(self.target, self.timeout_s) as connection:
            self.stream = connection.makefile("rwb")
        self.exchange(b"", b"\0\3\0\0user\0postgres\0\0")

    def query(self, text):
        """Returns the value of a query with one row and one column."""
        if not self.stream:
            self.connect()
        return self.exchange(b"Q", text.encode() + b"\0").get(b"D", b"")[6:].decode()

    def exchange(self, tag, body):
        self.stream.write(tag + struct.pack(">I", 4 + len(body)) + body)
        self.stream.flush()
        messages = {}
        while b"Z" not in messages:
            header = self.stream.read(5)
            if len(header) < 5:
                raise ConnectionError("the server closed the connection")
            messages[header[:1]] = self.stream.read(int.from_bytes(header[1:], "big") - 4)
        if b"E" in messages:
            raise ErrorResponse(messages[b"E"].split(b"\0M")[1].split(b"\0")[0].decode())
        return messages

    def close(self):
        if self.stream:
            with contextlib.suppress(OSError):
                self.stream.close()
        self.stream = None


@dataclasses.dataclass
class Request:
    due: float
    deadline: float
    # None after a good response in time.
    error: str | None = "timeout"
    finished: threading.Event = dataclasses.field(default_factory=threading.Event)


class Load:
    """Sends `rate` requests a second on new connections to each front, and as many on kept connections.

    A request fails unless it has a good response `timeout_s` after it was due. Like an HTTP/2 client or a database pool,
    a kept client reconnects only after its connection has ended. So failures are proportional to the time of an outage.
    """

    def __init__(self, ports, connect, ask, rate, timeout_s=3, kept_interval_s=0.5):
        self.ports, self.connect, self.ask, self.rate, self.timeout_s = ports, connect, ask, rate, timeout_s
        self.kept = {front: [connect(port, None) for _ in range(int(rate * kept_interval_s))] for front, port in ports.items()}
        self.requests, self.is_over = collections.defaultdict(list), threading.Event()
        self.scheduler = threading.Thread(target=self.schedule, daemon=True)

    def start(self):
        self.scheduler.start()
        return self

    def schedule(self):
        backlogs = {connection: queue.SimpleQueue() for kept in self.kept.values() for connection in kept}
        for connection, backlog in backlogs.items():
            beside(self.send_backlog, connection, backlog)
        began = time.monotonic()
        for tick in itertools.count():
            if self.is_over.wait(began + tick / self.rate - time.monotonic()):
                return
            for front, kept in self.kept.items():
                beside(self.send_once, self.connect(self.ports[front], self.timeout_s), self.ask, self.add(front, "new"))
                backlogs[kept[tick % len(kept)]].put(self.add(front, "kept"))

    def start_slow(self, front, connection, ask, duration_s):
        beside(self.send_once, connection, lambda connection: ask(connection, duration_s), self.add(front, "slow", duration_s))

    def add(self, front, kind, duration_s=0):
        now = time.monotonic()
        request = Request(now, now + duration_s + self.timeout_s)
        self.requests[front, kind].append(request)
        return request

    def send_backlog(self, connection, backlog):
        while True:
            request = backlog.get()
            if time.monotonic() < request.deadline:
                self.send(connection, self.ask, request)

    def send_once(self, connection, ask, request):
        self.send(connection, ask, request)
        connection.close()

    def send(self, connection, ask, request):
        try:
            ask(connection)
            if time.monotonic() <= request.deadline:
                request.error = None
        except ErrorResponse as error:
            request.error = str(error)
        except (OSError, http.client.HTTPException) as error:
            request.error = type(error).__name__
            connection.close()
        request.finished.set()

    def end(self):
        self.is_over.set()
        self.scheduler.join()
        for request in itertools.chain(*self.requests.values()):
            request.finished.wait(request.deadline - time.monotonic())

    def failed(self, front, kind, since=0):
        return sum(request.error is not None and request.due >= since for request in self.requests[front, kind])

    def errors(self, front, origin=0):
        """One line for each kind of failure, with the times after `origin` at which those requests were due."""
        times = collections.defaultdict(list)
        for (name, kind), requests in self.requests.items():
            for request in requests:
                if name == front and request.error:
                    times[kind, request.error].append(request.due - origin)
        return [f"{len(due)} {kind} from {due[0]:.1f} to {due[-1]:.1f} s: {error}" for (kind, error), due in times.items()]
