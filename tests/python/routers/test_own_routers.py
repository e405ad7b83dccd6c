"""Routers that other people have written stay registered and are shown as they are, also in a large fleet."""

import collections
import contextlib
import json
import os
import pathlib
import queue
import shutil
import subprocess
import sys
import time

import grpc
import pytest
import router_pb2 as pb
import router_pb2_grpc as stubs

from support import hosts
from support.enrolling import Site, create, enroll, enrollment, routers, start_router, stop, warnings
from support.fronts import report
from support.hosts import PORTS, beside, start, until
from support.paths import BINARY, ROOT, STUBS
from support.scripted import refused, run, succeed

PROGRAMS = {
    "python": [sys.executable, "-B", ROOT / "proto/examples/python/router.py"],
    "go": [ROOT / "target/go-example/router"],
    "complete": [sys.executable, "-B", ROOT / "tests/python/router.py", "--config"],
}
OPTIONS = [("grpc.enable_http_proxy", 0), ("grpc.use_local_subchannel_pool", 1)]
PLAIN = f"--insecure --endpoint http://127.0.0.1:{PORTS['admin']}"
FLEET = 100_000
SMALL_FLEET = 3_000
# The memory that a listing may need beyond that for the small fleet.
GROWTH_KIB_MAX = 8 * 1024
# Runs a command, and writes its peak memory to a file. A child of this script would inherit the script's own peak.
MEASURE = """
import os, sys
_, status, usage = os.wait4(os.posix_spawn(sys.argv[1], sys.argv[1:], os.environ), 0)
open("peak", "w").write(str(usage.ru_maxrss))
sys.exit(os.waitstatus_to_exitcode(status))
"""

pytestmark = pytest.mark.long(part="registry")


def plain_stub():
    return stubs.RouterControlStub(grpc.insecure_channel(f"127.0.0.1:{PORTS['router']}", OPTIONS))


def enrolled_stub(name, controller):
    files = (pathlib.Path(name, "tls", file).read_bytes() for file in ("ca-controllers.pem", "key.pem", "certificate.pem"))
    options = [*OPTIONS, ("grpc.ssl_target_name_override", "localhost")]
    channel = grpc.secure_channel(f"127.0.0.1:{8001 + 10 * controller}", grpc.ssl_channel_credentials(*files), options)
    return stubs.RouterControlStub(channel)


class Scripted:
    """A router that makes only the calls that a test asks for."""

    def __init__(self, name, stub, version=2):
        self.name = name
        self.stub = stub
        self.offer = {"router_id": name, "protocol_min": version, "protocol_max": version}
        self.identity = {**self.offer, "software_version": "simulated", "boot_id": os.urandom(16)}
        self.was_reset = False
        self.stream = None

    def registration(self, labels=None):
        return pb.RegisterRequest(sequence=1, labels=labels, **self.identity)

    def register(self, labels=None):
        self.stub.Register(self.registration(labels), timeout=60)
        return self

    def watch(self):
        def first_list():
            self.stream = self.stub.Watch(pb.WatchRequest(**self.offer))
            with contextlib.suppress(grpc.RpcError):
                return next(self.stream)

        # A new controller refuses until it has caught up.
        eventually("the first list", first_list)
        return self

    def connect(self, needs_reset=False):
        """Keeps a session. With `needs_reset`, it refuses each list up to a trust reset."""
        beside(self.keep_session, needs_reset)
        return self

    def keep_session(self, needs_reset):
        held = None
        while True:
            outgoing = queue.SimpleQueue()
            outgoing.put(pb.RouterMessage(hello=pb.Hello(held=held, **self.identity)))
            with contextlib.suppress(grpc.RpcError):
                for message in self.stub.Session(iter(outgoing.get, None)):
                    update = message.update
                    self.was_reset |= update.reset_trust
                    if message.HasField("heartbeat"):
                        outgoing.put(pb.RouterMessage(heartbeat=pb.RouterHeartbeat(held=held)))
                    elif message.HasField("update") and needs_reset and not self.was_reset:
                        outgoing.put(pb.RouterMessage(nack=pb.Nack(nonce=update.nonce, reason="stale")))
                    elif message.HasField("update"):
                        listed = pb.ControllerList.FromString(update.list)
                        held = pb.HeldVersion(cluster_id=listed.cluster_id, version=listed.version, digest=update.digest)
                        outgoing.put(pb.RouterMessage(ack=pb.Ack(nonce=update.nonce, version=held.version, digest=held.digest)))
            outgoing.put(None)
            time.sleep(1)


def eventually(what, condition, within_s=90):
    """As `until`, with pauses that leave the processor to others."""
    return until(what, lambda: condition() or time.sleep(0.5), within_s)


def three_controllers(*names):
    """Enrolls these routers. Controller 1 leads, so it must ask controller 2 about the calls that arrive there."""
    Site(numbers=(1, 2, 3)).make_leader(1)
    create("token", "--prefix edge- --uses 20")
    for name in names:
        enroll(name)


def test_a_session_without_a_record_is_named_and_keeps_its_id():
    three_controllers("edge-proper", "edge-forgotten", "edge-restarted", "edge-free")
    succeed("routers forget edge-forgotten")
    succeed("routers forget edge-free")
    Scripted("edge-proper", enrolled_stub("edge-proper", 2)).register().connect()
    eventually("the first session", lambda: routers()["edge-proper"]["controllers"])
    assert not routers()["edge-proper"]["session_without_record"]

    # One has no record, and the other only that of an earlier start.
    began = time.monotonic()
    careless = [Scripted(name, enrolled_stub(name, 2)).connect() for name in ("edge-forgotten", "edge-restarted")]

    def unrecorded():
        return {name for name, router in routers().items() if router["session_without_record"]}

    eventually("a session without a record", unrecorded)
    assert time.monotonic() - began > 9
    eventually("both sessions", lambda: unrecorded() == {"edge-forgotten", "edge-restarted"})
    warned = " ".join(warnings().values())
    assert "edge-forgotten" in warned and "edge-restarted" in warned and "edge-proper" not in warned, warned
    assert report("check", "--routers")["result"] == "warn"

    assert not routers()["edge-forgotten"]["registered"]
    refused(enrollment("edge-forgotten", "token", "second-host"), "token_id_taken")
    succeed(enrollment("edge-free", "token", "third-host"))
    succeed("routers forget edge-free")

    for router in careless:
        router.register()
    eventually("the end of the warning", lambda: not unrecorded() and not warnings())


def test_the_examples_register_in_every_session():
    site = Site()
    shutil.copytree(STUBS, ".", dirs_exist_ok=True)
    create("token", "--prefix edge- --uses 6")
    # The snapshot has an outdated record of the first routers, and none of the others.
    known = [f"edge-{program}-known" for program in PROGRAMS]
    unknown = [f"edge-{program}-unknown" for program in PROGRAMS]
    for name in known:
        stop(start_router(name, "--label", "start=earlier"))
    succeed("snapshot save older.snapshot")
    outdated = routers()
    assert all(outdated[name]["labels"] == {"start": "earlier"} for name in known), outdated
    for name in unknown:
        enroll(name)
    for name in known + unknown:
        start(name, "env", "PYTHONPATH=.", *PROGRAMS[name.split("-")[1]], f"{name}/router.toml")

    def records():
        """What the connected routers have registered, unless that was the product's own router."""
        ours = outdated[known[0]]["version"]
        found = (router for router in routers().values() if router["registered"] and router["controllers"])
        return {router["id"]: router["labels"] for router in found if router["version"] != ours and router["labels"] != {"start": "earlier"}}

    eventually("the registrations", lambda: set(records()) == {*known, *unknown})
    current = records()

    forgotten_ms = time.time() * 1000
    succeed("routers forget --prefix edge- --yes")
    eventually("the registrations after `routers forget`", lambda: records() == current)
    assert all(router["registered_ms"] > forgotten_ms - 1000 for router in routers().values())

    site.restore("older.snapshot")
    eventually("the registrations after the restore", lambda: records() == current, 120)

    # A session that begins with the right record changes nothing.
    times = {name: router["updated_ms"] for name, router in routers().items()}
    site.kill_controller(1)
    site.start_controller(1)
    eventually("the next sessions", lambda: records() == current)
    time.sleep(12)
    assert {name: router["updated_ms"] for name, router in routers().items()} == times
    assert not any(router["session_without_record"] for router in routers().values())


def test_a_router_that_only_watches_is_not_disconnected():
    three_controllers("edge-old", "edge-new", "edge-session", "edge-gone", "edge-refusing")
    Scripted("edge-session", enrolled_stub("edge-session", 1)).register().connect()
    succeed("routers forget edge-refusing")
    watchers = [Scripted("edge-new", enrolled_stub("edge-new", 1)).register().watch()]
    eventually("the first watch", lambda: set(routers("--state watching")) == {"edge-new"})
    assert "protocols" not in warnings()
    watchers.append(Scripted("edge-old", enrolled_stub("edge-old", 2), version=1).register().watch())

    states = {"watching": {"edge-old", "edge-new"}, "current": {"edge-session"}, "disconnected": {"edge-gone"}, "behind": set()}
    eventually("the states", lambda: {state: set(routers(f"--state {state}")) for state in states} == states)
    seen = {name: (router["watches"], router["protocol"], router["current"]) for name, router in routers().items()}
    assert seen == {
        "edge-old": ([2], 1, False),
        "edge-new": ([1], 2, False),
        "edge-session": ([], 2, True),
        "edge-gone": ([], None, False),
    }, seen
    shown = report("routers", "show", "edge-old")
    assert (shown["watches"], shown["protocol"]) == ([2], 1), shown
    assert ["watch" in succeed(f"routers show {name}").stdout.lower() for name in ("edge-old", "edge-gone")] == [True, False]

    # The command itself counts the routers of a prefix, and otherwise a controller does.
    for flags in [], ["--prefix", "edge-"]:
        summary = report("routers", "list", "--summary", *flags)
        assert {group["name"]: set(group["examples"]) for group in summary["by_state"]} | {"behind": set()} == states, summary
        assert {group["name"]: group["count"] for group in summary["by_protocol"]} == {"1": 1, "2": 2}, summary
        assert (summary["total"], summary["connected"], summary["current"]) == (4, 1, 1), summary

    found = warnings()
    assert set(found) == {"sessions", "protocols"}, found
    assert [name in found["sessions"] for name in ("edge-gone", "edge-old", "edge-new")] == [True, False, False], found
    assert "edge-old" in found["protocols"] and "edge-new" not in found["protocols"], found

    converged = json.loads(succeed("routers convergence --wait 100% -o json").stdout)
    assert (converged["connected"], converged["current"]) == (1, 1), converged
    # One of two sessions is current now. Two current watches would make that three of four.
    Scripted("edge-refusing", enrolled_stub("edge-refusing", 1)).register().connect(needs_reset=True)
    eventually("the refusal", lambda: routers("--state refusing"))
    succeed("routers convergence --wait 50%")
    assert run("routers convergence --wait 51% --timeout 3").returncode != 0

    for watcher in watchers:
        watcher.stream.cancel()
    eventually("the end of the watches", lambda: set(routers("--state disconnected")) == {"edge-gone", "edge-old", "edge-new"})
    assert "protocols" not in warnings()


def name_of(number):
    """It has 24 characters, as with the id of a cloud's instance."""
    return f"auto-i-{number:017d}"


def register_all(numbers, labels_of):
    pending = collections.deque()
    for count, number in enumerate(numbers):
        # A controller limits the rate of calls on a connection.
        if count % 1500 == 0:
            stub = plain_stub()
        request = Scripted(name_of(number), stub).registration(labels_of(number))
        pending.append(stub.Register.future(request, timeout=120))
        if len(pending) == 120:
            pending.popleft().result()
    for call in pending:
        call.result()


def test_a_trust_reset_reaches_all_of_a_large_fleet():
    hosts.controller({})
    connected = [0, 249, 250, 2_600, 4_999]
    register_all((number for number in range(5_000) if number not in connected), lambda _: {"site": "north"})
    north = [Scripted(name_of(number), plain_stub()).register({"site": "north"}).connect(needs_reset=True) for number in connected]
    south = Scripted("auto-south", plain_stub()).register({"site": "south"}).connect(needs_reset=True)
    eventually("the refusals", lambda: len(routers(f"--state refusing {PLAIN}")) == 6)

    answer = run(f"routers trust-reset -l site=north -o json {PLAIN}")
    assert answer.returncode == 1 and "of 5000 routers" in answer.stderr.replace(",", ""), answer.stderr
    assert [router["id"] for router in json.loads(answer.stdout)["routers"]] == list(map(name_of, range(5_000)))
    eventually("the resets", lambda: set(routers(f"--state current {PLAIN}")) == {router.name for router in north})
    assert not south.was_reset

    succeed(f"routers trust-reset -l site=south {PLAIN}")
    assert south.was_reset


def listing(flags):
    """Returns the ids that `routers list` prints, and its peak memory in KiB."""
    command = [sys.executable, "-S", "-c", MEASURE, BINARY, "routers", "list", *f"{flags} {PLAIN} --timeout 120".split()]
    answer = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=300, check=False)
    assert answer.returncode == 0, answer.stderr
    return ids_in(answer.stdout, flags), int(pathlib.Path("peak").read_text())


def ids_in(output, flags):
    if "json" in flags:
        listed = json.loads(output)
        assert listed["view"]["current"] and listed["unreachable"] == []
        return [router["id"] for router in listed["routers"]]
    header, *rows = output.splitlines()
    assert header.startswith("ID ") and ("LABELS" in header) == ("wide" in flags), header
    column = header.index("VERSION")
    assert all(row[column:].startswith("scripted ") for row in rows), "the columns are not aligned"
    return [row.split()[0] for row in rows]


def stalled_listing(flags):
    """Starts a listing, which then waits for its reader. Returns it with the beginning of its output."""
    command = [BINARY, "routers", "list", *f"{flags} {PLAIN}".split()]
    process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.PIPE, bufsize=0)
    return process, process.stdout.read(1)


def test_a_listing_needs_no_more_memory_for_a_larger_fleet():
    controller = hosts.controller({})

    def labels_of(number):
        return {"site": "south" if number % 3 else "north", "rack": f"a{number % 40}", "group": "edge"}

    formats = ["", "-o wide", "-o json"]
    register_all(range(SMALL_FLEET), labels_of)
    small = {flags: listing(flags)[1] for flags in formats}
    register_all(range(SMALL_FLEET, FLEET), labels_of)

    everyone = list(map(name_of, range(FLEET)))
    # A controller cannot evaluate `!=` or a prefix, so the command filters those pages itself.
    selections = dict.fromkeys(formats, everyone) | {
        "-o json -l site!=south": everyone[::3],
        f"-o wide -l site=north --after {everyone[9_000]} --limit 1201": everyone[9_003::3][:1201],
        "--prefix auto- --limit 20": everyone[:20],
        f"-o json --prefix {name_of(20_000)[:-3]} --limit 700": everyone[20_000:20_700],
        "-o json --prefix i-": [],
    }
    peaks = {}
    for flags, expected in selections.items():
        ids, peaks[flags] = listing(flags)
        is_complete = ids == expected
        assert is_complete, f"{flags}: {len(ids)} routers instead of {len(expected)}, or in another order"
        assert peaks[flags] < small.get(flags, max(small.values())) + GROWTH_KIB_MAX, (peaks, small)
    figures = f"{FLEET} routers: {peaks[''] // 1024} MiB, {SMALL_FLEET} routers: {small[''] // 1024} MiB"

    # The time that a reader takes, as with a pager, does not count against the timeout.
    flags = f"-o json --limit {SMALL_FLEET} --timeout 10"
    process, beginning = stalled_listing(flags)
    time.sleep(11)
    rest, errors = process.communicate(timeout=120)
    assert process.returncode == 0, errors
    assert ids_in((beginning + rest).decode(), flags) == everyone[:SMALL_FLEET]

    interrupted = [stalled_listing(f"{flags} --timeout 10") for flags in ("", "-o json")]
    controller.kill()
    for process, beginning in interrupted:
        rest, errors = process.communicate(timeout=120)
        assert process.returncode != 0 and b"error" in errors and everyone[0].encode() in rest, errors
        with contextlib.suppress(ValueError):
            json.loads(beginning + rest)
            raise AssertionError("half of the fleet is valid JSON")
    print(figures)
