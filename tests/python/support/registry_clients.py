"""What the tests of the registry share: a cluster with faults, scripted routers, and consumers of `WatchRouters`."""

import collections
import contextlib
import itertools
import json
import os
import pathlib
import queue
import subprocess
import threading
import time

import admin_pb2 as admin
import admin_pb2_grpc as admin_stubs
import grpc
import router_pb2 as pb
import router_pb2_grpc as router_stubs

from support.fleet_on_hosts import HOST_OF_THE_ROUTERS, Fleet
from support.fronts import done, report
from support.hosts import PORTS, pilothouse, sh, start, until
from support.paths import BINARY
from support.servers import NUMBERS, host

OPTIONS = [("grpc.ssl_target_name_override", "localhost"), ("grpc.enable_http_proxy", 0), ("grpc.use_local_subchannel_pool", 1)]
# grpcio would otherwise take megabytes on behalf of a consumer that does not read.
SMALL_WINDOW = [("grpc.http2.bdp_probe", 0), ("grpc.http2.lookahead_bytes", 1024)]
# The timeouts of the Rust tests, which tolerate a busy machine.
STEADY = "--set raft.heartbeat_ms=300 --set raft.election_min_ms=1500 --set raft.election_max_ms=3000"
OPERATOR = ".config/pilothouse/tls"
VERSION = "scripted"
# These times are those of registry.md.
SILENCE_S, DISCONNECTION_S, MOVE_S = 15, 5, 45

Cursor = collections.namedtuple("Cursor", "cluster epoch recovery index")
Record = collections.namedtuple("Record", "labels version banned registered_ms updated_ms")


def parsed(cursor):
    cluster, epoch, recovery, index = cursor.split("/")
    return Cursor(cluster, int(epoch), recovery, int(index))


def spelled(cursor):
    return "/".join(map(str, cursor))


def in_thread(work, *arguments):
    thread = threading.Thread(target=work, args=arguments, daemon=True)
    thread.start()
    return thread


def issue(role, name, folder=None):
    """Returns the folder of a new certificate."""
    folder = folder or f"{role}-{name}"
    done("pki", "issue", role, name, "--out", folder)
    return folder


def channel(folder, number, port, options=()):
    pems = [pathlib.Path(folder, name).read_bytes() for name in ("ca-controllers.pem", "key.pem", "certificate.pem")]
    return grpc.secure_channel(f"{host(number)}:{PORTS[port]}", grpc.ssl_channel_credentials(*pems), [*OPTIONS, *options])


def watch_routers(connection, cursor="", timeout_s=None):
    return admin_stubs.AdminStub(connection).WatchRouters(admin.WatchRoutersRequest(cursor=cursor), timeout=timeout_s)


def first_message(connection, cursor=""):
    """Returns the first message of a new stream, or its error."""
    call = watch_routers(connection, cursor, timeout_s=60)
    try:
        return next(call)
    except grpc.RpcError as error:
        return error
    finally:
        call.cancel()


def is_served(connection, cursor=""):
    return isinstance(first_message(connection, cursor), admin.RouterChanges)


def assert_error(error, code):
    assert isinstance(error, grpc.RpcError) and error.code().name == code, f"expected {code}: {error}"
    assert dict(error.trailing_metadata()).get("pilothouse-reason"), f"no reason: {error}"


def listing(*flags):
    """Returns the records and the connected ids according to `routers list`."""
    routers = report("routers", "list", *flags)["routers"]
    records = {
        one["id"]: Record(one["labels"], one["version"] or "", one["banned"], one["registered_ms"] or 0, one["updated_ms"] or 0)
        for one in routers
        if one["registered"] or one["banned"]
    }
    return records, {one["id"] for one in routers if one["controllers"] or one["watches"]}


class Registry(Fleet):
    """Controllers on their own hosts. The folder `viewer` has a viewer's certificate."""

    def __init__(self, network, numbers=NUMBERS, flags=""):
        super().__init__(network, list(numbers), flags=f"{STEADY} {flags}")
        self.viewer = issue("viewer", "inventory", "viewer")
        self.await_all()

    def await_all(self):
        def are_up():
            status = report("cluster", "status")
            return status["leader"] and [member["state"] for member in status["members"]] == ["up"] * len(self.members)

        until("all controllers are up", are_up)
        for number in self.members:
            with channel(self.viewer, number, "admin") as connection:
                until(f"controller {number} serves streams", lambda connection=connection: is_served(connection))

    def leader(self):
        """The number of its host, which differs from its id after a restore."""

        def find():
            status = report("cluster", "status")
            return [member["name"] for member in status["members"] if member["id"] == status["leader"]]

        return int(until("a leader", find)[0].rpartition(".")[2])

    def make_leader(self, number):
        until(f"controller {number} leads", lambda: self.leader() == number or pilothouse("cluster", "transfer", "--to", str(number)).returncode == 0)

    def others(self, number):
        return [other for other in self.members if other != number]

    def kill(self, number):
        self.processes[number].kill()
        self.processes[number].wait()

    def restart(self, number):
        self.start(number, self.lines[number])

    def links(self, number):
        return [pair for other in self.others(number) for pair in ((number, other), (other, number))]

    def cut_off(self, number):
        """The packets between this controller and the others vanish. Routers and consumers still reach all."""
        for near, far in self.links(number):
            self.network.on(near).far(sh, f"ip neighbour replace {host(far)} lladdr 02:00:00:00:00:ff dev wire")

    def reconnect(self, number):
        for near, far in self.links(number):
            self.network.on(near).far(sh, f"ip neighbour delete {host(far)} dev wire")

    def run_router(self, name, *flags):
        """Starts a real router on the routers' host."""
        if not os.path.exists("token"):
            done("token", "create", "--prefix", "edge-", "--uses", "20", "--out", "token")
        command = [BINARY, "router", "run", "--token-file", "token", "--id", name, "--home", name, *flags]
        self.processes[name] = self.network.on(HOST_OF_THE_ROUTERS).far(start, name, *command)


class ScriptedRouter:
    """Registers and connects only when and where a test says so."""

    def __init__(self, name):
        self.name = name
        self.folder = issue("router", name)
        self.boot = os.urandom(16)
        self.sequence = 0
        self.labels = {}
        self.closed = threading.Event()
        self.call = None
        self.thread = None

    def try_to_register(self, number, timeout_s):
        request = pb.RegisterRequest(router_id=self.name, software_version=VERSION, boot_id=self.boot, sequence=self.sequence, labels=self.labels)
        with contextlib.suppress(grpc.RpcError), channel(self.folder, number, "router") as connection:
            return router_stubs.RouterControlStub(connection).Register(request, timeout=timeout_s)

    def relabel(self, labels):
        self.labels = labels
        self.sequence += 1

    def register(self, number=1, /, **labels):
        self.relabel(labels)
        until(f"{self.name} registers", lambda: self.try_to_register(number, 10) or time.sleep(0.5))
        return self

    def watch(self, connection):
        return router_stubs.RouterControlStub(connection).Watch(pb.WatchRequest(router_id=self.name))

    def connect(self, *numbers, only_watches=False):
        """Keeps one session or watch, with these controllers in turn."""
        self.disconnect()
        self.closed = threading.Event()
        self.thread = in_thread(self.stay_connected, numbers, only_watches)
        return self

    def disconnect(self):
        self.closed.set()
        while self.thread and self.thread.is_alive():
            if self.call:
                self.call.cancel()
            self.thread.join(0.05)
        self.thread = None

    def stay_connected(self, numbers, only_watches):
        for number in itertools.cycle(numbers):
            with contextlib.suppress(grpc.RpcError), channel(self.folder, number, "router") as connection:
                if only_watches:
                    self.call = self.watch(connection)
                    collections.deque(self.call, maxlen=0)
                else:
                    self.hold_session(connection)
            # A controller admits a new session of a router every two seconds.
            if self.closed.wait(2):
                return

    def hold_session(self, connection):
        answers = queue.SimpleQueue()

        def outgoing():
            yield pb.RouterMessage(hello=pb.Hello(router_id=self.name, software_version=VERSION, boot_id=self.boot))
            while True:
                try:
                    yield answers.get(timeout=1)
                except queue.Empty:
                    yield pb.RouterMessage(heartbeat=pb.RouterHeartbeat())

        self.call = router_stubs.RouterControlStub(connection).Session(outgoing())
        for message in self.call:
            if message.HasField("update"):
                answers.put(pb.RouterMessage(ack=pb.Ack(nonce=message.update.nonce)))


class Stream:
    """Reads one call to its end."""

    def __init__(self, call):
        self.call = call
        self.messages = []
        self.error = None
        self.ended_at = None
        in_thread(self.read)

    def read(self):
        try:
            for message in self.call:
                self.messages.append(message)
        except grpc.RpcError as error:
            self.error = error
        self.ended_at = time.monotonic()

    def started(self):
        until("the first message", lambda: self.messages or self.ended_at)
        assert self.messages, self.error
        return self

    def await_error(self, code):
        until("the end of the stream", lambda: self.ended_at)
        assert_error(self.error, code)


class Copy:
    """Applies the rules of registry.md. `records` and `connected` are those of the last cursor."""

    def __init__(self):
        self.cursor = ""
        self.records = {}
        self.connected = set()
        self.unreachable = set()
        self.resets = 0
        self.begin_stream()

    def begin_stream(self):
        self.next_records = dict(self.records)
        self.next_connected = set(self.connected)

    def apply(self, message):
        if message.reset:
            self.next_records = {}
            self.resets += 1
        if message.reset_connected:
            self.next_connected = set()
        for one in message.routers:
            self.next_records[one.id] = Record(dict(one.labels), one.software_version, one.banned, one.registered_ms, one.updated_ms)
        for name in message.removed:
            self.next_records.pop(name, None)
        self.next_connected = (self.next_connected | set(message.connected)) - set(message.disconnected)
        if message.cursor:
            self.complete(message)

    def complete(self, message):
        self.records = dict(self.next_records)
        self.connected = set(self.next_connected)
        self.unreachable = set(message.unreachable)
        self.cursor = message.cursor


class Consumer(Copy):
    """Follows these controllers in turn. It notes each fault that a single complete copy can show.

    `anchors` are ids whose records must be in every copy. `pause_s` follows each message. `patience` returns the number of
    messages after which it abandons a stream.
    """

    def __init__(self, folder, numbers, anchors=(), pause_s=0, patience=lambda: None):
        super().__init__()
        self.anchors = set(anchors)
        self.faults = []
        # When each id first left the set of connected ids.
        self.left_at = {}
        self.number = None
        self.thread = in_thread(self.follow, folder, numbers, pause_s, patience)

    def follow(self, folder, numbers, pause_s, patience):
        for number in itertools.cycle(numbers):
            self.begin_stream()
            with channel(folder, number, "admin", SMALL_WINDOW if pause_s else ()) as connection:
                try:
                    for message in itertools.islice(unless_silent(watch_routers(connection, self.cursor)), patience()):
                        self.number = number
                        self.apply(message)
                        time.sleep(pause_s)
                except grpc.RpcError as error:
                    if error.code().name not in ("UNAVAILABLE", "CANCELLED"):
                        self.faults.append(f"controller {number}: {error}")
            time.sleep(0.5)

    def complete(self, message):
        if self.cursor:
            before, now = parsed(self.cursor), parsed(message.cursor)
            if (now.epoch, now.index) < (before.epoch, before.index):
                self.faults.append(f"controller {self.number} went back from {self.cursor} to {message.cursor}")
        if missing := self.anchors - self.next_records.keys():
            self.faults.append(f"the copy at {message.cursor} lacks {len(missing)} anchors, such as {min(missing)}")
        for name in self.connected - self.next_connected:
            self.left_at.setdefault(name, time.monotonic())
        super().complete(message)

    def check(self):
        assert self.thread.is_alive() and not self.faults, self.faults[:5]


def unless_silent(call):
    while True:
        watchdog = threading.Timer(SILENCE_S, call.cancel)
        watchdog.start()
        try:
            message = next(call, None)
        finally:
            watchdog.cancel()
        if message is None:
            return
        yield message


def watch_command(numbers, *flags):
    endpoints = [f"--endpoint=https://{host(number)}:{PORTS['admin']}" for number in numbers]
    return [BINARY, "routers", "watch", "--tls-dir=viewer", *endpoints, *flags]


class Watcher:
    """Runs `routers watch` as a viewer, and keeps its lines."""

    def __init__(self, numbers, *flags):
        self.flags = flags
        self.lines = []
        with open("watch.log", "a") as log:
            self.process = subprocess.Popen(watch_command(numbers, *flags), stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=log, text=True)
        in_thread(self.read)

    def read(self):
        for line in self.process.stdout:
            self.lines.append(line)

    def events(self):
        assert self.process.poll() is None, f"`routers watch` has ended with {self.process.returncode}"
        return [json.loads(line) for line in list(self.lines)]

    def replay(self, anchors=frozenset()):
        """Returns the last line of each present router, with `banned` added. Fails at an event that contradicts earlier ones."""
        routers, announced = {}, {}
        for event in self.events():
            kind, name = event["event"], event.get("id")
            before = routers.get(name)
            if kind == "synced":
                assert event["routers"] == len(routers) and anchors <= routers.keys(), (self.flags, event, len(routers))
            elif kind == "removed":
                assert before and name not in anchors, (self.flags, event)
                del routers[name]
            elif kind in ("connected", "disconnected"):
                assert before and announced[name] != kind and event["connected"] == (kind == "connected"), (self.flags, before, event)
                routers[name], announced[name] = before | event, kind
            elif kind != "stale":
                was = before and ("banned" if before["banned"] else "registered")
                assert was in {"registered": (None, "banned"), "updated": ("registered",), "banned": (None, "registered")}[kind], (self.flags, before, event)
                routers[name] = event | {"banned": kind == "banned"}
                if kind != "updated":
                    announced[name] = None
        return routers
