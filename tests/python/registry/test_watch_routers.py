"""The promises of registry.md about the call `WatchRouters`.

Upper limits of times leave room for a busy machine, and only tell one of the manual's times from the next.
"""

import os
import signal
import threading
import time

import grpc
import pytest
import router_pb2 as pb
import router_pb2_grpc as router_stubs

from support import hosts
from support.fronts import done, report
from support.hosts import PORTS, until
from support.registry_clients import (
    DISCONNECTION_S,
    MOVE_S,
    OPERATOR,
    OPTIONS,
    SMALL_WINDOW,
    Consumer,
    Copy,
    Registry,
    ScriptedRouter,
    Stream,
    Watcher,
    assert_error,
    channel,
    first_message,
    is_served,
    issue,
    listing,
    parsed,
    spelled,
    watch_routers,
)
from support.servers import NUMBERS

SLOW_MOVE_S = 20
LEADERLESS_S = 15
AHEAD_S = 5
STREAMS_MAX, STREAMS_PER_VIEWER_MAX = 128, 32
CHANGES_REMEMBERED = 65_536
# After this time, a controller gives up an orderly stop.
STOP_S = 8


def sleep_until(moment):
    time.sleep(max(0, moment - time.monotonic()))


def seconds_until_reported(router, consumer):
    began = time.monotonic()
    router.disconnect()
    return until(f"{router.name} is disconnected", lambda: consumer.left_at.get(router.name)) - began


@pytest.mark.parametrize(
    "fault, is_leader",
    [
        pytest.param(signal.SIGSTOP, False, id="frozen_follower"),
        pytest.param(signal.SIGKILL, True, id="dead_leader"),
        pytest.param(signal.SIGKILL, False, id="dead_follower", marks=pytest.mark.long(part="registry")),
        pytest.param(signal.SIGSTOP, True, id="frozen_leader", marks=pytest.mark.long(part="registry")),
    ],
)
def test_routers_outlive_their_controller(fault, is_leader, network):
    cluster = Registry(network)
    cluster.run_router("edge-real", "--sessions", "1")
    [victim] = until("its session", lambda: report("routers", "show", "edge-real")["controllers"])
    # The third controller has no consumer before the fault, so it has never asked the victim for its sessions.
    second, third = cluster.others(victim)
    cluster.make_leader(victim if is_leader else second)
    slow, lost = (ScriptedRouter(name).register().connect(victim) for name in ("slow", "lost"))
    before, during = (ScriptedRouter(name).register().connect(second) for name in ("before", "during"))
    staying, moving = Consumer(cluster.viewer, [second]), Consumer(cluster.viewer, [victim, third])
    command = Watcher([victim, third], "-o", "json")

    def shown():
        return {name for name, event in command.replay().items() if event["connected"]}

    until("all connections", lambda: len(staying.connected) == len(moving.connected) == len(shown()) == 5)
    healthy_s = seconds_until_reported(before, staying)
    assert DISCONNECTION_S <= healthy_s < SLOW_MOVE_S, healthy_s
    assert moving.number == victim and not staying.unreachable

    failed_at = time.monotonic()
    cluster.processes[victim].send_signal(fault)
    until("the unreachable controller", lambda: staying.unreachable == {victim})
    threading.Timer(failed_at + SLOW_MOVE_S - time.monotonic(), slow.connect, [second]).start()
    outage_s = seconds_until_reported(during, staying)
    assert DISCONNECTION_S <= outage_s < SLOW_MOVE_S, f"a router of a healthy controller was reported after {outage_s:.1f} s"

    alive = {"edge-real", "slow"}
    until("only the live routers", lambda: not (staying.connected | moving.connected | shown()) - alive, 2 * MOVE_S + 30)
    for consumer in staying, moving:
        consumer.check()
        assert consumer.connected == alive and not alive & consumer.left_at.keys(), (consumer.number, consumer.left_at, failed_at)
        assert consumer.left_at[lost.name] - failed_at > MOVE_S - 5, (consumer.number, consumer.left_at, failed_at)
    assert moving.number == third and moving.resets == 1
    assert not [event for event in command.events() if event.get("id") in alive and event["event"] in ("disconnected", "removed")]
    lost_s = [round(consumer.left_at[lost.name] - failed_at) for consumer in (staying, moving)]
    print(f"stopped routers were reported after {healthy_s:.1f} and {outage_s:.1f} s, and the lost one after {lost_s} s")


@pytest.mark.parametrize(
    "is_leader",
    [
        pytest.param(False, id="cut_off_follower"),
        pytest.param(True, id="cut_off_leader", marks=pytest.mark.long(part="registry")),
    ],
)
def test_streams_end_without_a_leader(is_leader, network):
    cluster = Registry(network)
    cluster.make_leader(1)
    router = ScriptedRouter("edge-1").register()
    admin_port = {number: channel(cluster.viewer, number, "admin") for number in (2, 3)}
    router_port = {number: channel(router.folder, number, "router") for number in (2, 3)}
    streams = {number: [Stream(watch_routers(admin_port[number])).started(), Stream(router.watch(router_port[number])).started()] for number in (2, 3)}

    killed_at = time.monotonic()
    cluster.kill(1)
    router.register(2, after="election")
    cluster.restart(1)
    cluster.await_all()
    cluster.make_leader(3 if is_leader else 2)
    sleep_until(killed_at + LEADERLESS_S + 10)
    assert not [stream.error for pair in streams.values() for stream in pair if stream.ended_at]

    cut_at = time.monotonic()
    cluster.cut_off(3)
    for stream in streams[3]:
        stream.await_error("UNAVAILABLE")
    ended_s = [round(stream.ended_at - cut_at, 1) for stream in streams[3]]
    assert all(LEADERLESS_S - 1 < seconds < 35 for seconds in ended_s), ended_s
    assert not [stream.error for stream in streams[2] if stream.ended_at]
    assert_error(first_message(admin_port[3]), "UNAVAILABLE")
    assert is_served(admin_port[2])
    # A router that starts without a majority still needs a list.
    late = Stream(router.watch(router_port[3])).started()
    assert late.messages[0].list == streams[3][1].messages[-1].list
    late.await_error("UNAVAILABLE")

    cluster.reconnect(3)
    until("a stream from controller 3", lambda: is_served(admin_port[3]))
    print(f"the streams ended after {ended_s} s")


def read_until(call, copy, is_done):
    """Returns the messages up to the first complete copy that satisfies `is_done`."""
    messages = []
    copy.begin_stream()
    for message in call:
        messages.append(message)
        copy.apply(message)
        if message.cursor and is_done():
            return messages
    raise AssertionError("the stream has ended")


def test_cursors_resume_anywhere(network):
    cluster = Registry(network)
    ports = {number: channel(cluster.viewer, number, "admin") for number in NUMBERS}
    routers = {name: ScriptedRouter(name).register(site="north") for name in ("same", "changed", "forgotten", "banned")}
    done("routers", "ban", "unbanned")
    routers["same"].connect(2)
    copies = {number: Copy() for number in NUMBERS}
    for copy in copies.values():
        call = watch_routers(ports[1], timeout_s=60)
        messages = read_until(call, copy, lambda copy=copy: len(copy.records) == 5 and copy.connected == {"same"})
        assert copy.resets == 1 and any(message.reset_connected for message in messages)
        call.cancel()

    routers["changed"].register(site="south")
    done("routers", "forget", "forgotten")
    done("routers", "ban", "banned")
    done("routers", "unban", "unbanned")
    new = ScriptedRouter("new").register()
    records, _ = listing()
    for number, copy in copies.items():
        call = watch_routers(ports[number], copy.cursor, timeout_s=60)
        messages = read_until(call, copy, lambda copy=copy: "new" in copy.records)
        call.cancel()
        sent = {router.id: router for message in messages for router in message.routers}
        assert not any(message.reset for message in messages) and sent.keys() == {"changed", "banned", "new"}, messages
        assert {name for message in messages for name in message.removed} == {"forgotten", "unbanned"}, messages
        assert copy.records == records and copy.connected == {"same"} and sent["new"].boot_id == new.boot

    # An idle stream repeats its cursor, so these arrive before the deadline.
    idle = watch_routers(ports[2], copies[2].cursor, timeout_s=20)
    for _ in range(3):
        assert not any(message.routers or message.removed for message in read_until(idle, copies[2], lambda: True))
    idle.cancel()

    cursor = parsed(copies[1].cursor)
    for text in "x", "///", spelled(cursor[:3]), spelled([*cursor, 1]), spelled(cursor._replace(index=-1)), spelled(cursor._replace(index=2**64)):
        assert_error(first_message(ports[2], text), "INVALID_ARGUMENT")
    other_cluster = cursor.cluster[:-1] + ("1" if cursor.cluster.endswith("0") else "0")
    assert_error(first_message(ports[2], spelled(cursor._replace(cluster=other_cluster))), "FAILED_PRECONDITION")

    began = time.monotonic()
    ahead = [cursor._replace(index=cursor.index + 1_000_000), cursor._replace(epoch=cursor.epoch + 1)]
    for stream in [Stream(watch_routers(ports[2], spelled(one))) for one in ahead]:
        stream.await_error("UNAVAILABLE")
        assert not stream.messages and AHEAD_S - 0.5 < stream.ended_at - began < 20, stream.ended_at - began

    # A controller that reaches the cursor in time serves it.
    def is_served_after_a_write():
        newest = parsed(read_until(watch_routers(ports[2], timeout_s=20), Copy(), lambda: True)[-1].cursor)
        stream = Stream(watch_routers(ports[2], spelled(newest._replace(index=newest.index + 1))))
        time.sleep(1)
        new.register(serial=str(new.sequence))
        until("an answer", lambda: any(message.cursor for message in stream.messages) or stream.ended_at)
        return any(message.cursor for message in stream.messages) and not any(message.reset for message in stream.messages)

    until("a stream from a cursor that was ahead", is_served_after_a_write)


def assert_prompt_stop(process):
    began = time.monotonic()
    process.terminate()
    assert process.wait(30) == 0
    took_s = time.monotonic() - began
    assert took_s < STOP_S - 1, took_s
    return f"it stopped in {took_s:.1f} s"


def test_streams_are_limited_and_guarded(network):
    cluster = Registry(network, [1])
    router = ScriptedRouter("edge-1").register()
    # The admin port refuses a router's handshake, and the router port refuses the call.
    refusals = [first_message(channel(router.folder, 1, port)) for port in ("admin", "router")]
    assert [refusal.code().name for refusal in refusals] == ["UNAVAILABLE", "PERMISSION_DENIED"], refusals
    folders = {name: issue("viewer", name) for name in ("ann", "bob", "cy")} | {"operator": OPERATOR}
    ports = {name: channel(folder, 1, "admin") for name, folder in folders.items()}

    def admitted(name):
        """A place becomes free a moment after its stream has ended."""

        def attempt():
            stream = Stream(watch_routers(ports[name]))
            while not stream.messages and not stream.ended_at:
                time.sleep(0.005)
            return stream if stream.messages else time.sleep(0.2)

        return until(f"a stream of {name}", attempt, 20)

    streams = {"ann": [admitted("ann") for _ in range(STREAMS_PER_VIEWER_MAX)]}
    # The limit is that of the viewer, and not of its connection.
    assert_error(first_message(channel(folders["ann"], 1, "admin")), "RESOURCE_EXHAUSTED")
    streams["ann"].pop().call.cancel()
    streams["ann"].append(admitted("ann"))

    streams["bob"] = [admitted("bob") for _ in range(STREAMS_PER_VIEWER_MAX)]
    streams["operator"] = [admitted("operator") for _ in range(STREAMS_MAX - 2 * STREAMS_PER_VIEWER_MAX)]
    for name in "cy", "operator":
        assert_error(first_message(ports[name]), "RESOURCE_EXHAUSTED")
    streams["operator"].pop().call.cancel()
    streams["cy"] = [admitted("cy")]
    assert_error(first_message(ports["cy"]), "RESOURCE_EXHAUSTED")

    done("admins", "ban", "ann")
    for stream in streams.pop("ann"):
        until("the end of a banned viewer's stream", lambda stream=stream: stream.ended_at)
    assert_error(first_message(channel(folders["ann"], 1, "admin")), "PERMISSION_DENIED")
    streams["cy"] += [admitted("cy") for _ in range(STREAMS_PER_VIEWER_MAX - 1)]

    others = [stream for some in streams.values() for stream in some]
    router.register(site="north")
    until("the change in all streams", lambda: all(any(one.labels for message in stream.messages for one in message.routers) for stream in others))
    stopped = assert_prompt_stop(cluster.processes[1])
    for stream in others:
        stream.await_error("UNAVAILABLE")
    print(stopped)


class PlainController:
    """A cluster of one without TLS, where a router needs no certificate."""

    def __init__(self):
        self.process = hosts.controller({})
        self.boot = os.urandom(16)
        self.sequence = 0
        until("a stream", lambda: is_served(self.channel()))

    def channel(self, port="admin", options=()):
        return grpc.insecure_channel(f"127.0.0.1:{PORTS[port]}", [*OPTIONS[1:], *options])

    def register(self, names, **labels):
        self.sequence += 1
        for first in range(0, len(names), 100):
            with self.channel("router") as connection:
                register = router_stubs.RouterControlStub(connection).Register
                fields = {"software_version": "plain", "boot_id": self.boot, "sequence": self.sequence, "labels": labels}
                for call in [register.future(pb.RegisterRequest(router_id=name, **fields), timeout=30) for name in names[first : first + 100]]:
                    call.result()


def test_idle_consumer_delays_nothing():
    controller = PlainController()
    idle, blocked = (watch_routers(controller.channel(options=SMALL_WINDOW), timeout_s=300) for _ in range(2))
    attentive = watch_routers(controller.channel(), timeout_s=300)
    late, prompt = Copy(), Copy()
    read_until(idle, late, lambda: True)
    next(blocked)
    # Four megabytes fill all buffers between the controller and the idle consumers.
    controller.register([f"edge-{number}" for number in range(1200)], **{f"key-{number}": "x" * 60 for number in range(50)})
    serials = [str(serial) for serial in range(10)]
    for serial in serials:
        controller.register(["probe"], serial=serial)
        read_until(attentive, prompt, lambda serial=serial: "probe" in prompt.records and prompt.records["probe"].labels == {"serial": serial})

    messages = read_until(idle, late, lambda: late.records == prompt.records)
    seen = [router.labels["serial"] for message in messages for router in message.routers if router.id == "probe"]
    assert len(late.records) == 1201 and seen == serials[-1:], seen
    print(assert_prompt_stop(controller.process))


@pytest.mark.long(part="registry")
def test_old_cursor_gets_a_reset():
    controller = PlainController()
    port = controller.channel()
    names = [f"edge-{number}" for number in range(CHANGES_REMEMBERED // 16)]

    def catch_up(copy, serial):
        call = watch_routers(port, copy.cursor, timeout_s=120)
        read_until(call, copy, lambda: True)
        call.cancel()
        assert {name: record.labels for name, record in copy.records.items()} == {name: {"serial": serial} for name in names}

    controller.register(names, serial="first")
    within, beyond = Copy(), Copy()
    for copy in within, beyond:
        catch_up(copy, "first")
    for serial in range(15):
        controller.register(names, serial=str(serial))
    catch_up(within, "14")
    for serial in 15, 16:
        controller.register(names, serial=str(serial))
    catch_up(beyond, "16")
    assert (within.resets, beyond.resets) == (1, 2)
