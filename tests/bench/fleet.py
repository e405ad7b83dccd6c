"""A fleet on three voters and as many learners as it needs. The routers choose their controllers themselves.

They are stand-ins with one session each, and a few real agents, which have two.
"""

import collections
import json
import math
import statistics
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from typing import Any

from clusters import READY_S_MAX, Pilothouse, output
from measurements import result
from meters import Client, memory_kib, processor_s

# What was measured, its value and its unit.
Rows = Iterator[tuple[str, float, str]]

AGENTS = 4
# Of the sessions that the controllers accept without one learner.
FILLED_SHARE = 0.9
ROUTERS_PER_CLIENT = 15_000
CHANGES = 3
QUERIES = 3
# The longest heartbeat interval.
REST_S = 10
POLL_S = 0.25
PROGRESS_S = 10
CONNECT_S_MAX = 900
RETURN_S_MAX = 120


def fleet(cluster: Pilothouse, count: int) -> Iterator[dict[str, Any]]:
    measured = Fleet(cluster, count)
    phases = [measured.connect, measured.cost, measured.query, measured.lose_learner]
    for phase in phases:
        for what, value, unit in phase():
            yield result(f"fleet: {what}", value, unit, count, "routers")


class Fleet:
    def __init__(self, cluster: Pilothouse, count: int) -> None:
        self.cluster, self.count = cluster, count
        cluster.launch()
        capacity = cluster.metric(0, 'pilothouse_limit_max{limit="sessions"}')
        needed = math.ceil((count + 2 * AGENTS) / (capacity * FILLED_SHARE))
        self.members = range(max(needed, len(cluster.MEMBERS)) + 1)
        for learner in self.members[len(cluster.MEMBERS) :]:
            cluster.start_learner(learner)
            self.command("cluster", "add", "--peer", cluster.url(learner, "peer"), "--wait")
            cluster.wait_for_readiness(learner)
        seeds = cluster.addresses(cluster.MEMBERS)
        self.clients = [
            Client(cluster, "fleet", seeds, first, min(ROUTERS_PER_CLIENT, count - first), cluster.authority)
            for first in range(0, count, ROUTERS_PER_CLIENT)
        ]
        for client in self.clients:
            client.read()
        self.empty_kib = self.memory_kib()

    def command(self, *arguments: object, seconds_max: float = READY_S_MAX) -> str:
        reach = [*self.cluster.identity(), "--endpoint", self.cluster.url(self.cluster.leader(), "admin")]
        return output([self.cluster.program, *arguments, *reach], seconds_max)

    def memory_kib(self) -> int:
        return sum(memory_kib(self.cluster.processes[member].pid) for member in self.members)

    def sessions(self) -> list[float]:
        return [self.cluster.metric(member, "pilothouse_sessions") for member in self.members]

    def poll(self) -> None:
        """Counts the stand-ins that have a session and a registration by their list, and ended sessions by address."""
        states = [client.proceed() for client in self.clients]
        self.versions, self.ended = (
            sum((collections.Counter(state[name]) for state in states), collections.Counter())
            for name in ("versions", "ended")
        )
        self.last_s = max(state["last_s"] for state in states)

    def served(self, newer_than: int = 0) -> int:
        self.poll()
        return sum(routers for version, routers in self.versions.items() if int(version) > newer_than)

    def wait(self, what: str, done: Callable[[], int], seconds_max: float) -> None:
        """Returns when `done` counts all stand-ins."""
        began = told = time.monotonic()
        while (routers := done()) < self.count:
            now, progress = time.monotonic(), f"{routers:,} of {self.count:,} routers {what}"
            if now > began + seconds_max:
                raise TimeoutError(f"only {progress} after {seconds_max} s")
            if now > told + PROGRESS_S:
                told = now
                print(f"{now - began:.0f} s: {progress}", file=sys.stderr)
            time.sleep(POLL_S)

    def spread(self, when: str) -> Rows:
        sessions = self.sessions()
        yield f"{when}: fewest sessions of a controller", min(sessions), ""
        yield f"{when}: most sessions of a controller", max(sessions), ""

    def connect(self) -> Rows:
        yield "controllers", len(self.members), ""
        for number in range(AGENTS):
            self.cluster.start_router(name=f"agent-{number}")
        began = time.time()
        self.wait("hold a list", self.served, CONNECT_S_MAX)
        yield "start until all hold a list and are registered", self.last_s - began, "s"
        yield from self.spread("then")
        yield "then: memory of all controllers for a router", (self.memory_kib() - self.empty_kib) / self.count, "KiB"

    def cost(self, when: str = "settled") -> Rows:
        # Until the sessions are stable, and have the heartbeat interval for their number.
        time.sleep(REST_S)
        yield from self.spread(when)
        leader = self.cluster.leader()
        at_rest = self.meter(leader)
        time.sleep(REST_S)
        all_share, leader_share = (used_s / REST_S for used_s in at_rest())
        yield f"{when}: sessions of the leader", self.sessions()[leader], ""
        yield f"{when}: memory of the leader", memory_kib(self.cluster.processes[leader].pid) / 1024, "MiB"
        yield f"{when}: memory of all controllers", self.memory_kib() / 1024, "MiB"
        yield f"{when}, at rest: processor time of all controllers, of one core", all_share * 100, "%"
        yield f"{when}, at rest: processor time of the leader, of one core", leader_share * 100, "%"
        changes = []
        for turn in range(CHANGES):
            began, used = time.monotonic(), self.meter(leader)
            last_s = self.change(leader, turn)
            (all_s, leader_s), elapsed_s = used(), time.monotonic() - began
            # Without what that time costs at rest.
            changes.append((all_s - all_share * elapsed_s, leader_s - leader_share * elapsed_s, last_s))
        names = ["processor time of all controllers", "processor time of the leader", "until the last router has it"]
        for what, values in zip(names, zip(*changes, strict=True), strict=True):
            yield f"{when}, a change: {what}", statistics.median(values) * 1e3, "ms"

    def meter(self, leader: int) -> Callable[[], tuple[float, float]]:
        """Returns what reads the processor time from now on: of all controllers, and of the leader."""
        pids = [self.cluster.processes[member].pid for member in self.members]
        before = list(map(processor_s, pids))
        return lambda: (sum(map(processor_s, pids)) - sum(before), processor_s(pids[leader]) - before[leader])

    def change(self, leader: int, turn: int) -> float:
        """Returns the time until the last router had the new list, when the acknowledgements have arrived as well."""
        cluster, old = self.cluster, max(map(int, self.versions))
        where = [cluster.admin(leader), cluster.addresses([leader]), leader + 1]
        began = float(output([cluster.client, "readdress", *where, turn, cluster.authority], READY_S_MAX))
        self.wait("have the new list", lambda: self.served(old), RETURN_S_MAX)
        time.sleep(1)
        return self.last_s - began

    def query(self) -> Rows:
        leader, counts = self.cluster.leader(), []

        def count() -> None:
            counts.append(json.loads(self.cluster.get(leader, "api/v1/fleet"))["routers"].get("connected", 0))

        queries = {
            "`cluster status`": lambda: self.command("cluster", "status"),
            "`routers convergence`": lambda: self.command("routers", "convergence"),
            "dashboard: members": lambda: self.cluster.get(leader, "api/v1/cluster"),
            "dashboard: a page of routers": lambda: self.cluster.get(leader, "api/v1/routers?limit=100"),
            "dashboard: count of routers": count,
        }
        for what, query in queries.items():
            try:
                yield what, statistics.median(duration_ms(query) for _ in range(QUERIES)), "ms"
            except (OSError, subprocess.SubprocessError) as error:
                print(error, file=sys.stderr)
                yield f"{what} failed", 1, ""
        # A controller that reports its sessions too late is left out, which makes a count fast and wrong.
        yield "dashboard: connected routers that a count missed", self.count + AGENTS - min(counts, default=0), ""

    def lose(self, member: int) -> tuple[int, int, float]:
        """Kills a controller. Returns how many sessions ended there and elsewhere, and the time until all have one."""
        self.poll()
        before, began = self.ended, time.time()
        self.cluster.kill(member)
        # The clients have noticed by then.
        time.sleep(1)
        self.wait("have a session again", self.served, RETURN_S_MAX)
        ended = self.ended - before
        lost = ended.pop(self.cluster.addresses([member]), 0)
        return lost, ended.total(), max(self.last_s - began, 0)

    def lose_learner(self) -> Rows:
        lost, others, elapsed_s = self.lose(self.members[-1])
        yield "a learner killed: routers that lost their session", lost, ""
        yield "a learner killed: sessions that ended on other controllers", others, ""
        yield "a learner killed: until all have a session again", elapsed_s, "s"


def duration_ms(action: Callable[[], object]) -> float:
    began = time.monotonic()
    action()
    return (time.monotonic() - began) * 1e3
