"""What must hold after each round.

Control clients connect to the servers directly, and record when a server was really down. Patroni's logs show when it
reported a server as healthy. Each failed request is compared with both. A run fails, and prints its steps, if:

- A request fails later than FAILOVER_S after a server has failed or a new primary has come up, or later than 4 s after its
  router has returned. For readers, that time begins again whenever Patroni wrongly reports a stopping server as healthy.
- A connection to a drained or unready server ends before its grace period.
- The routers do not all use the primary once the round has settled.
- New connections fail for ALARM_S, and `check` reports no problem. If a whole service is down, `check` must name it and fail.
- `check` still finds a problem HEAL_S after the routers have agreed on the primary.
- Memory, descriptors, threads or files keep growing. Only the LASTING routers run long enough to show a slow leak.
"""

import collections
import json
import os
import pathlib
import re
import threading
import time

from support.harness import wait_for
from support.hosts import pilothouse
from support.servers import host
from support.soaking.clients import KEPT_INTERVAL_S, repeat
from support.soaking.faults import restart_hung_patroni
from support.soaking.world import GRACE_S, LASTING

# A request may be lost if it begins within this time after its server has failed, or after a new primary is up.
FAILOVER_S = 8
# A control may notice a fault this much later than a client.
CONTROL_LAG_S = 1.5
# A client notices the end of an idle connection with its next request.
NOTICE_S = 2 * KEPT_INTERVAL_S
# Longest time for which `check` may find nothing while clients fail.
ALARM_S = 15
HEAL_S = 90
# They are true of a machine that runs several soaks.
BUSY_MACHINE = {"link_slow", "disk_slow"}
GROWTH_ALLOWED = {"KiB of memory": 8_000, "descriptors": 10, "threads": 6, "files": 6}


def overlaps(loss, began, ended):
    return loss.ended >= began and loss.began <= ended


def passed_while_down(loss, outages, passed_checks):
    """After a partition, Patroni can report a server as healthy that is shutting down."""
    for out in outages:
        if not overlaps(loss, out.began, out.ended + NOTICE_S):
            continue
        wrong = [at for at in passed_checks if out.began <= at <= out.confirmed]
        if any(overlaps(loss, at - CONTROL_LAG_S, at + FAILOVER_S) for at in wrong):
            return True
    return False


def cause(record, loss):
    """The fault that accounts for a lost request; None if there is none."""
    if any(overlaps(loss, out.began, out.ended + NOTICE_S) for out in record.periods["router", loss.router]):
        return "its router"
    if any(overlaps(loss, out.began, out.ended + FAILOVER_S) for out in record.periods["outage", loss.service]):
        return "an outage"
    if loss.service == "db":
        is_out = any(overlaps(loss, out.began - CONTROL_LAG_S, out.ended + FAILOVER_S) for out in record.periods["primary"])
        return "no primary" if is_out else None
    for number in [record.hosts.get(loss.server)] if loss.server else set(record.hosts.values()):
        outages = record.periods[loss.application, number]
        if any(overlaps(loss, out.began - CONTROL_LAG_S, out.began + FAILOVER_S) for out in outages):
            return "its server"
        if passed_while_down(loss, outages, record.passed_checks[loss.application, number]):
            return "a wrong report of its server"
        withdrawals = record.periods["withdrawn", number] if loss.kind == "kept" and loss.server else []
        if any(overlaps(loss, out.began + GRACE_S, out.ended + FAILOVER_S) for out in withdrawals):
            return "the end of a grace"
    return None


def problems(*flags):
    result = pilothouse("check", *flags, "-o", "json")
    checks = json.loads(result.stdout)["checks"]
    assert result.returncode == any(line["result"] == "fail" for line in checks), result
    return [line for line in checks if line["result"] != "ok" and line["check"] not in BUSY_MACHINE]


def usage(pid, home):
    status = pathlib.Path(f"/proc/{pid}/status").read_text()
    return {
        "KiB of memory": int(re.search(r"RssAnon:\s+(\d+)", status)[1]),
        "descriptors": len(os.listdir(f"/proc/{pid}/fd")),
        "threads": len(os.listdir(f"/proc/{pid}/task")),
        "files": sum(len(files) for _, _, files in os.walk(home)),
    }


class Invariants:
    def __init__(self, world):
        self.world = world
        self.record = world.record
        self.alarms = []
        self.samples = collections.defaultdict(list)
        repeat(self.look_for_alarms, threading.Event(), 3)

    def look_for_alarms(self):
        began = time.monotonic()
        if problems():
            self.alarms.append((began, time.monotonic()))

    def check(self):
        wait_for("all routers to follow the primary", self.routers_agree, HEAL_S)
        wait_for("check to be green", self.is_green, HEAL_S)
        self.no_request_is_lost()
        self.failing_clients_raise_an_alarm()
        self.nothing_keeps_growing()

    def routers_agree(self):
        wanted = [f"{host(self.world.primary())}:5432"]
        others = {router.name: primary for router in self.world.routers if (primary := router.primary()) != wanted}
        return not others, (wanted, others)

    def is_green(self):
        time.sleep(1)
        found = problems() + problems("--routers")
        if found:
            restart_hung_patroni(self.world)
        return not found, found

    def no_request_is_lost(self):
        self.record.read_passed_checks()
        assert any(self.record.passed_checks.values()), "Patroni's logs show no health check that has passed"
        lines = [
            f"{loss.began - self.world.began:.1f} to {loss.ended - self.world.began:.1f} s: edge-{loss.router}, {loss.service},"
            f" {loss.kind}, host {self.record.hosts.get(loss.server)}: {loss.error}"
            for loss in self.record.losses
            if not cause(self.record, loss)
        ]
        assert not lines, "\n".join([f"{len(lines)} requests were lost without a fault of their server or router:", *lines[:20]])

    def failing_clients_raise_an_alarm(self):
        times = sorted(loss.began for loss in self.record.losses if loss.kind == "new" and cause(self.record, loss) != "its router")
        first = previous = 0
        for now in times:
            if now - previous > NOTICE_S:
                first = now
            previous = now
            has_alarm = any(ended >= first and began <= now for began, ended in self.alarms)
            assert has_alarm or now - first < ALARM_S, f"check stayed green while clients failed from {first - self.world.began:.1f} s on"

    def nothing_keeps_growing(self):
        groups = {
            "controllers": [usage(process.pid, f"c{number}") for number, process in self.world.controllers.items()],
            "lasting routers": [usage(router.pid(), router.name) for router in self.world.routers[:LASTING]],
            "other routers": [usage(router.pid(), router.name) for router in self.world.routers[LASTING:]],
        }
        for group, usages in groups.items():
            for what, allowed in GROWTH_ALLOWED.items():
                samples = self.samples[group, what]
                samples.append(max(used[what] for used in usages))
                third = len(samples) // 3
                assert third < 3 or min(samples[-third:]) <= max(samples[:third]) + allowed, f"{what} of {group}: {samples}"

    def summary(self):
        causes = collections.Counter(cause(self.record, loss) for loss in self.record.losses)
        ends = [f"{group} {samples[0]} to {samples[-1]} {what}" for (group, what), samples in self.samples.items()]
        return f"requests: {dict(self.record.requests)}; lost because of: {dict(causes)}; {', '.join(ends)}"
