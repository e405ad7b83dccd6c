"""Random changes and faults, after which every consumer's copy must equal `routers list`.

The seed fixes the order of the faults and that of the changes, but not how they interleave. `SEED=N` repeats both.
"""

import contextlib
import os
import random
import time

import admin_pb2 as admin
import admin_pb2_grpc as admin_stubs
import grpc
import pytest

from support.fleet_on_hosts import from_the_manual
from support.fronts import done
from support.harness import wait_for
from support.hosts import until
from support.registry_clients import MOVE_S, OPERATOR, Consumer, Registry, ScriptedRouter, Watcher, channel, listing, parsed
from support.servers import NUMBERS

ROUTERS = 12
SITES = ("north", "south")
# Bans need no certificates. With these, a reset takes several messages, and a stream can break within it.
BALLAST = [f"m-ballast-{number:04}" for number in range(1100)]
# Their ids sort before and after all others.
ANCHORS = ["a-anchor", "z-anchor"]
SNAPSHOT_EVERY_ENTRIES = 15
CALL_S = 2


def differences(copy, truth):
    return {name: (copy.get(name), truth.get(name)) for name in copy.keys() | truth.keys() if copy.get(name) != truth.get(name)}


class Oracle:
    def __init__(self, network, seed):
        self.random = random.Random(seed)
        self.cluster = Registry(network, flags=f"--set raft.snapshot_every_entries={SNAPSHOT_EVERY_ENTRIES}")
        self.healthy = list(NUMBERS)
        self.routers = [ScriptedRouter(f"edge-{number}") for number in range(ROUTERS)]
        self.writes = 0
        for name in ANCHORS:
            ScriptedRouter(name).register(site="north").connect(*NUMBERS)
        for first in range(0, len(BALLAST), 500):
            request = admin.ForgetRoutersRequest(ids=BALLAST[first : first + 500], ban=True)
            until("the bans", lambda request=request: self.operate("ForgetRouters", request))
        self.start_consumers()
        self.change(20)
        done("snapshot", "save", "newest.snapshot")

    def start_consumers(self):
        viewer, anchors = self.cluster.viewer, [*ANCHORS, *BALLAST]
        self.consumers = {f"steady {number}": Consumer(viewer, [number, *self.cluster.others(number)], anchors) for number in NUMBERS}
        self.consumers["slow"] = Consumer(viewer, NUMBERS, anchors, pause_s=0.7)
        self.consumers["restless"] = Consumer(viewer, NUMBERS, anchors, patience=lambda: random.choice([1, 2, 4, 8]))
        self.all = Watcher(NUMBERS, "-o", "json")
        self.north = Watcher(NUMBERS[::-1], "-o", "json", "-l", "site=north")
        self.compare()

    def operate(self, method, request):
        with contextlib.suppress(grpc.RpcError), channel(OPERATOR, random.choice(self.healthy), "admin") as connection:
            return getattr(admin_stubs.AdminStub(connection), method)(request, timeout=CALL_S)

    def register(self, router):
        router.relabel({"site": self.random.choice(SITES), "rack": str(self.random.randrange(100))})
        return router.try_to_register(random.choice(self.healthy), CALL_S)

    def forget(self, router):
        return self.operate("ForgetRouter", admin.ForgetRouterRequest(id=router.name))

    def ban(self, router):
        return self.operate("ForgetRouter", admin.ForgetRouterRequest(id=router.name, ban=True))

    def unban(self, router):
        return self.operate("AllowRouter", admin.AllowRouterRequest(id=router.name))

    def connect(self, router):
        router.connect(*self.random.sample(NUMBERS, 3), only_watches=self.random.random() < 0.25)

    def change(self, count):
        """A change may fail, or take effect without an answer."""
        weights = {self.register: 8, self.forget: 2, self.ban: 1, self.unban: 4, self.connect: 3, ScriptedRouter.disconnect: 2}
        for _ in range(count):
            [action] = self.random.choices(list(weights), list(weights.values()))
            self.writes += bool(action(self.random.choice(self.routers)))
            time.sleep(0.05)

    @contextlib.contextmanager
    def without(self, number):
        self.healthy = self.cluster.others(number)
        yield
        self.healthy = list(NUMBERS)

    def change_after_an_election(self):
        self.change(3)
        until("a write", lambda: self.operate("ForgetRouter", admin.ForgetRouterRequest(id="nobody")))
        self.change(15)

    def kill_the_leader(self):
        with self.without(number := self.cluster.leader()):
            self.cluster.kill(number)
            self.change_after_an_election()
            self.cluster.restart(number)

    def stop_a_controller(self):
        with self.without(number := random.choice(NUMBERS)):
            self.cluster.stop(number)
            self.change_after_an_election()
            self.cluster.restart(number)

    def kill_all(self):
        for number in NUMBERS:
            self.cluster.kill(number)
        for number in NUMBERS:
            self.cluster.restart(number)
        self.change_after_an_election()

    def cut_off_the_leader(self):
        with self.without(number := self.cluster.leader()):
            self.cluster.cut_off(number)
            self.change_after_an_election()
            self.cluster.reconnect(number)

    def make_a_follower_install_a_snapshot(self):
        """It keeps running, so that the snapshot arrives under its open streams."""
        number = random.choice(self.cluster.others(self.cluster.leader()))
        installed = self.cluster.log(number).count("received a snapshot")
        with self.without(number):
            self.cluster.cut_off(number)
            # The leader keeps its log from the second newest snapshot on, and for a member that answered within 5 s.
            purged_at, enough = time.monotonic() + 8, self.writes + 5 * SNAPSHOT_EVERY_ENTRIES

            def write():
                self.change(5)
                return self.writes > enough and time.monotonic() > purged_at

            until("enough writes", write, 120)
            self.cluster.reconnect(number)
        until("the snapshot", lambda: self.cluster.log(number).count("received a snapshot") > installed)

    def restore(self):
        # The snapshot lacks this router, so a consumer that overlooks the restore keeps it.
        ScriptedRouter("late").register(site="north")
        self.compare()
        epoch = parsed(self.consumers["slow"].cursor).epoch
        for number in NUMBERS:
            self.cluster.kill(number)
        self.cluster.restore(1, self.cluster.flags)
        self.cluster.type_on(None, from_the_manual("grow", {7: 2, 8: 3}))
        for number in 2, 3:
            self.cluster.start_with(number, from_the_manual("follower", {7: number}), self.cluster.flags)
            self.cluster.members.append(number)
        self.cluster.await_voters(3)
        assert "late" not in self.compare()
        assert all(parsed(consumer.cursor).epoch > epoch for consumer in self.consumers.values())

    def mismatches(self, records, connected):
        """Without `connected`, it compares only the records."""
        found = {}
        for name, consumer in self.consumers.items():
            consumer.check()
            found[name] = differences(consumer.records, records) or connected is not None and consumer.connected ^ connected
        north = {name: record for name, record in records.items() if record.labels.get("site") == "north"}
        for watcher, wanted, anchors in (self.all, records, {*ANCHORS, *BALLAST}), (self.north, north, set(ANCHORS)):
            events = watcher.replay(anchors)
            copy = {name: "banned" if one["banned"] else (one["labels"], one["version"]) for name, one in events.items()}
            truth = {name: "banned" if one.banned else (one.labels, one.version) for name, one in wanted.items()}
            shown = {name for name, one in events.items() if one["connected"]}
            found[watcher.flags] = differences(copy, truth) or connected is not None and shown ^ (connected & wanted.keys())
        return {name: str(difference)[:600] for name, difference in found.items() if difference}

    def compare(self, with_connections=False, within_s=60):
        def agree():
            time.sleep(1)
            try:
                records, connected = listing()
            except ValueError as error:
                return None, error
            mismatches = self.mismatches(records, connected if with_connections else None)
            if with_connections:
                # `routers list` is checked too, against what the routers do.
                trying = {router.name for router in self.routers if router.thread} | set(ANCHORS)
                if wrong := connected ^ (trying - {name for name, record in records.items() if record.banned}):
                    mismatches["routers list"] = wrong
            return not mismatches and records, mismatches

        return wait_for("all copies equal `routers list`", agree, within_s)


LONG_RUNS = [pytest.param(True, id=f"all_faults_{number}", marks=pytest.mark.long(part="registry")) for number in range(1, 5)]


@pytest.mark.parametrize("with_all_faults", [pytest.param(False, id="three_faults"), *LONG_RUNS])
def test_copies_equal_the_list(with_all_faults, network):
    seed = int(os.environ.get("SEED", random.randrange(1_000_000)))
    print(f"seed {seed}", end="; ", flush=True)
    oracle = Oracle(network, seed)
    faults = [oracle.kill_the_leader, oracle.make_a_follower_install_a_snapshot]
    if with_all_faults:
        faults = 2 * [*faults, oracle.cut_off_the_leader, oracle.stop_a_controller, oracle.kill_all]
    faults.append(oracle.restore)
    oracle.random.shuffle(faults)
    for fault in faults:
        print(fault.__name__, end=", ", flush=True)
        fault()
        oracle.change(10)
        oracle.cluster.await_all()
        # A later reset would repair a wrong copy, so each fault is judged at once.
        oracle.compare()
    # A consumer that changes its controller may keep a connection for twice the time of a move.
    oracle.compare(with_connections=True, within_s=2 * MOVE_S + 30)
    assert oracle.writes > 50
    print(f"{oracle.writes} writes, resets: { {name: consumer.resets for name, consumer in oracle.consumers.items()} }")
