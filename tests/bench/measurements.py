"""What is measured. Each function yields results, which are rows of the table and points of the plots."""

import signal
import statistics
import time

from clusters import READY_S_MAX, SETTLE_S, Floor, wait_until
from meters import RESULT_S_MAX, Client, disk_mib, memory_kib, processor_percent, processor_s

# More than a point writes, and fewer than the routers that Pilothouse accepts.
WRITES_MAX = 900_000
FEW_CLIENTS, MANY_CLIENTS, FILL_CLIENTS = 64, 256, 512
FILL_S_MAX = 900
# Enough for some seconds, at 20 calls for each.
RECORDS_PER_CLIENT_MAX = 300
SNAPSHOT_S_MAX = 180
WARM_UP_S = 0.5
TRACED_S = 0.5
ENDURANCE_LOAD_S = 30
SLOW_SYNC_MS = 20
FAULTS = HEALTHY, DOWN, PAUSED, SLOW = "healthy", "down", "paused", f"with {SLOW_SYNC_MS} ms syncs"
READS = {"read": "linearizable reads", "local-read": "local reads"}
CHANGES = 7
CHANGE = "change until the last follower has it"
KEPT_ALIVE = "processor time at rest with heartbeats or leases, of one core"
REST_S_MIN = 3
IDLE_PERCENT_MAX = 20
# How long the probe continues after a change of the leader.
PROBE_S = 0.3


def result(what, value, unit, count=None, of=None, **details):
    """`count` and `of` are, for example, 64 and "clients"."""
    return {"what": what, "count": count, "of": of, "value": value, "unit": unit, **details}


def incidents(what, value, count=None, of=None):
    return result(f"{what} (total)", value, "", count, of, is_total=True)


def rate(what, measured, clients):
    return result(what, measured["calls_s"], "/s", clients, "clients", **measured)


def start_load(cluster, operation, members, clients, records, seconds, warm_up_s=WARM_UP_S):
    addresses = cluster.admin(*members) if operation == "status" else cluster.addresses(members)
    return Client(cluster, "load", cluster.call(operation), addresses, clients, records, warm_up_s, seconds)


def load(cluster, operation, members, clients, records, seconds, warm_up_s=WARM_UP_S):
    return start_load(cluster, operation, members, clients, records, seconds, warm_up_s).read(seconds + RESULT_S_MAX)


def own_records(cluster, operation, members, clients, records, seconds):
    """Each record has its own connection and certificate. The same share for each client makes all end together."""
    records = clients * min(max(records // clients, 1), RECORDS_PER_CLIENT_MAX)
    arguments = [cluster.call(operation), cluster.addresses(members), clients, records, cluster.authority, seconds]
    return Client(cluster, "own-records", *arguments).read(seconds + RESULT_S_MAX)


def wait_until_idle(cluster):
    busy = lambda member: processor_percent(cluster.processes[member].pid, SETTLE_S) > IDLE_PERCENT_MAX
    wait_until(lambda: not any(map(busy, cluster.MEMBERS)), "idle members", SNAPSHOT_S_MAX)


def writes(cluster, to, clients, records, seconds):
    leader = cluster.launch()
    members = [leader] if to == "the leader" else cluster.MEMBERS
    measured = own_records(cluster, "rewrite", members, clients, records, seconds)
    yield rate(f"durable writes to {to}", measured, clients)
    percentile = "p50" if clients == 1 else "p99"
    yield result(f"{percentile} of writes to {to}", measured[f"{percentile}_ms"], "ms", clients, "clients")


def reads(cluster, operation, clients, records, seconds):
    cluster.launch()
    measured = own_records(cluster, operation, cluster.MEMBERS, clients, records, seconds)
    yield rate(READS[operation], measured, clients)


def syncs(cluster):
    """With one client, each write needs a sync of its own on two members. With many, writes share syncs."""
    for member in cluster.MEMBERS:
        cluster.start_traced(member)
    leader = cluster.wait_until_ready()
    for clients in (1, MANY_CLIENTS):
        before = [cluster.syncs(member) for member in cluster.MEMBERS]
        measured = load(cluster, "rewrite", [leader], clients, WRITES_MAX, TRACED_S, warm_up_s=0)
        made = [cluster.syncs(member) - before[member] for member in cluster.MEMBERS]
        yield result("under strace: acknowledged writes", measured["calls"], "", clients, "clients")
        yield result("under strace: syncs of the leader", made[leader], "", clients, "clients")
        yield result("under strace: syncs of both followers", sum(made) - made[leader], "", clients, "clients")


def degraded(cluster, fault, seconds):
    leader = cluster.launch()
    follower = cluster.others(leader)[0]
    if fault == PAUSED:
        cluster.processes[follower].send_signal(signal.SIGSTOP)
    if fault in (DOWN, SLOW):
        cluster.kill(follower)
    if fault == SLOW:
        cluster.start_traced(follower, SLOW_SYNC_MS)
        if cluster.wait_until_ready() != leader:
            raise ValueError("the leader changed during the restart of a follower")
    client = start_load(cluster, "write", [leader], MANY_CLIENTS, WRITES_MAX, seconds)
    time.sleep(WARM_UP_S)
    before_s = processor_s(cluster.processes[leader].pid)
    measured = client.read()
    used_us = (processor_s(cluster.processes[leader].pid) - before_s) * 1e6
    yield rate(f"a follower {fault}: writes", measured, MANY_CLIENTS)
    yield result(f"a follower {fault}: leader's processor time per write", used_us / max(measured["calls"], 1), "µs")


def with_records(cluster, only, records, seconds):
    """The groups that share a filled cluster."""
    cluster.launch()
    filled = load(cluster, "write", cluster.MEMBERS, FILL_CLIENTS, records, FILL_S_MAX, warm_up_s=0)
    if filled["calls"] != records:
        raise TimeoutError(f"only {filled['calls']} of {records} records were written")
    if "restart" in only:
        yield from restart(cluster, records)
    if "snapshot" in only:
        yield from snapshots(cluster, records, seconds)


def restart(cluster, records):
    cluster.kill(*cluster.MEMBERS)
    began = time.monotonic()
    for member in cluster.MEMBERS:
        cluster.start(member)
    cluster.wait_for("read", cluster.MEMBERS, 0)
    yield result("all members killed, start until a read", time.monotonic() - began, "s", records, "records")
    cluster.wait_until_ready()
    memory = statistics.median(memory_kib(cluster.processes[member].pid) / 1024 for member in cluster.MEMBERS)
    disk = statistics.median(disk_mib(cluster.folder / str(member)) for member in cluster.MEMBERS)
    yield result("memory of a member after that start", memory, "MiB", records, "records")
    yield result("disk space of a member after that start", disk, "MiB", records, "records")


def snapshots(cluster, records, seconds):
    """Frequent snapshots come first: they shorten the log, from which the learner would otherwise catch up."""

    def writes_during(what, action):
        elections = cluster.metric(leader, cluster.ELECTIONS)
        client = start_load(cluster, "rewrite", [leader], FEW_CLIENTS, records, FILL_S_MAX)
        time.sleep(WARM_UP_S)
        began = time.monotonic()
        action()
        elapsed_s, measured = time.monotonic() - began, client.proceed()
        yield result(f"{what}: p99 of writes", measured["p99_ms"], "ms", records, "records", **measured)
        yield result(f"{what}: slowest write", measured["max_ms"], "ms", records, "records")
        yield incidents(f"{what}: elections", cluster.metric(leader, cluster.ELECTIONS) - elections)
        return elapsed_s

    def wait_above(member, metric, value):
        wait_until(lambda: cluster.metric(member, metric) > value, f"a rise of {metric}", SNAPSHOT_S_MAX)

    def take_snapshots():
        before = [cluster.metric(member, cluster.SNAPSHOT_TAKEN) for member in cluster.MEMBERS]
        time.sleep(seconds)
        for member in cluster.MEMBERS:
            wait_above(member, cluster.SNAPSHOT_TAKEN, before[member])

    def fill_learner():
        applied = cluster.metric(leader, cluster.APPLIED)
        cluster.add_learner(leader)
        wait_above(cluster.LEARNER, cluster.APPLIED, applied)
        wait_above(cluster.LEARNER, cluster.SNAPSHOT_RECEIVED, 0)

    def launch_until_idle(settings):
        """Members of Pilothouse hash their state after a start, which would disturb the writes to compare with."""
        leader = cluster.launch(settings)
        wait_until_idle(cluster)
        return leader

    leader = launch_until_idle(cluster.FREQUENT_SNAPSHOTS)
    yield from writes_during("frequent snapshots", take_snapshots)
    leader = launch_until_idle(cluster.ACCEPTS_LEARNER)
    yield from writes_during("no forced snapshot", lambda: time.sleep(seconds))
    elapsed_s = yield from writes_during("snapshot to an empty learner", fill_learner)
    yield result("snapshot to an empty learner: start until caught up", elapsed_s, "s", records, "records")


def endurance(cluster, records, minutes):
    """Changes the same records again and again. A failed write ends a load, and the next one begins."""
    cluster.launch()
    terms = lambda: max(cluster.metric(member, cluster.ELECTIONS) for member in cluster.MEMBERS)
    end, first_term, loads, failed, memory, disk = time.monotonic() + 60 * minutes, terms(), [], 0, 0, 0
    while time.monotonic() < end:
        try:
            loads.append(load(cluster, "rewrite", [cluster.leader()], MANY_CLIENTS, records, ENDURANCE_LOAD_S))
        except ChildProcessError:
            failed += 1
        memory = max(memory, *(memory_kib(process.pid, "VmHWM") / 1024 for process in cluster.processes.values()))
        disk = max(disk, *(disk_mib(cluster.folder / str(member)) for member in cluster.MEMBERS))
    what = f"{minutes} minutes of full load"
    yield incidents(f"{what}: elections", terms() - first_term)
    yield incidents(f"{what}: loads with a failed write", failed)
    yield incidents(f"{what}: writes of the other loads", sum(one["calls"] for one in loads))
    yield result(f"{what}: slowest of these writes", max(one["max_ms"] for one in loads), "ms")
    yield result(f"{what}: most memory of a member", memory, "MiB", records, "records")
    yield result(f"{what}: most disk space of a member", disk, "MiB", records, "records")


def status(cluster, seconds):
    follower = cluster.others(cluster.launch())[0]
    for clients in (FEW_CLIENTS, MANY_CLIENTS):
        measured = load(cluster, "status", [follower], clients, 1, seconds)
        yield rate("status through a follower", measured, clients)
        yield incidents("status through a follower: failed or without a leader", measured["wrong"], clients, "clients")


def empty(cluster, leader):
    """Processor time before the first follower. The pause leaves out the work of the start."""
    time.sleep(REST_S_MIN)
    before = [processor_s(process.pid) for process in cluster.processes.values()]
    time.sleep(REST_S_MIN)
    used = [(processor_s(cluster.processes[member].pid) - before[member]) / REST_S_MIN for member in cluster.MEMBERS]
    yield result("empty cluster: processor time of all members, of one core", sum(used) * 100, "%")
    yield result("empty cluster: processor time of the leader, of one core", used[leader] * 100, "%")


def followers(cluster, only, count, kind="session", per_connection=1):
    leader = cluster.launch()
    pid = cluster.processes[leader].pid
    if "idle" in only:
        yield from empty(cluster, leader)
    before_kib = memory_kib(pid)
    changes = [cluster.authority, cluster.admin(leader), leader + 1, CHANGES]
    client = Client(cluster, "fan-out", cluster.call(kind), cluster.followed(leader), count, per_connection, *changes)
    heartbeat_s = client.read()["heartbeat_s"]
    if "idle" in only:
        # The timers of all sessions have settled after three intervals. Heartbeats come in a wave, so a whole interval
        # is measured.
        time.sleep(3 * heartbeat_s + SETTLE_S)
        at_rest = processor_percent(pid, max(heartbeat_s, REST_S_MIN))
        yield result("processor time at rest, of one core", at_rest, "%", count, "followers", heartbeat_s=heartbeat_s)
        if heartbeat_s:
            yield result(KEPT_ALIVE, at_rest, "%", count, "followers", heartbeat_s=heartbeat_s)
        yield result("memory per follower", (memory_kib(pid) - before_kib) / count, "KiB", count, "followers")
    if "fanout" in only:
        measured = client.proceed()
        last, acknowledged = (statistics.median(measured[name]) for name in ("last_ms", "acknowledged_ms"))
        shared = f"plain text, {per_connection} a connection: " if per_connection > 1 else ""
        how = "watches: " if kind == "watch" else shared
        yield result(how + CHANGE, last, "ms", count, "followers", **measured)
        if not isinstance(cluster, Floor):
            yield result(how + "change until its acknowledgement", acknowledged, "ms", count, "followers")


def leases(cluster, count):
    """Each of etcd's watchers renews a lease as often as a controller with that many sessions asks for a heartbeat."""
    interval_s = min(max(count // 1000, 1), 10)
    leader = cluster.launch()
    client = Client(cluster, "leases", cluster.followed(leader), count, cluster.authority, interval_s)
    client.read()
    time.sleep(3 * interval_s + SETTLE_S)
    at_rest = processor_percent(cluster.processes[leader].pid, max(interval_s, REST_S_MIN))
    # It fails if a lease has expired.
    client.proceed()
    yield result(KEPT_ALIVE, at_rest, "%", count, "followers", heartbeat_s=interval_s)


def followers_sharing_connections(cluster, count):
    """In plain text, because a certificate speaks for one router."""
    yield from followers(cluster, ["fanout"], count, per_connection=100)


def storm(cluster, count):
    """Kills the follower that serves all routers. They ignore its request to spread their reconnects over time."""
    leader = cluster.launch()
    lost = cluster.others(leader)[0]
    before_kib = memory_kib(cluster.processes[lost].pid)
    members = cluster.addresses([lost, *cluster.others(lost)])
    client = Client(cluster, "storm", cluster.call("session"), members, count, cluster.authority)
    client.read()
    time.sleep(SETTLE_S)
    memory = (memory_kib(cluster.processes[lost].pid) - before_kib) / count
    yield result("memory per idle session", memory, "KiB", count, "routers")
    entries, began = cluster.metric(leader, cluster.APPLIED), time.monotonic()
    cluster.kill(lost)
    client.proceed()
    what = "all reconnect at once"
    yield result(f"{what}, until the last is served", time.monotonic() - began, "s", count, "routers")
    yield incidents(f"{what}, log entries", cluster.metric(leader, cluster.APPLIED) - entries, count, "routers")


def failover(cluster, kills, timeouts):
    leader = cluster.launch(cluster.SAME_TIMEOUTS if timeouts == "equal" else [])
    for _ in range(kills):
        began = time.monotonic()
        cluster.kill(leader)
        cluster.wait_for("write", cluster.others(leader), time.time_ns())
        yield result(f"leader killed until the next write, {timeouts} timeouts", (time.monotonic() - began) * 1e3, "ms")
        cluster.start(leader)
        leader = cluster.wait_until_ready()


def handover(cluster, times):
    def probe(what, members, action):
        client = Client(cluster, "probe", cluster.call("write"), cluster.addresses(members), time.time_ns())
        client.read()
        action()
        time.sleep(PROBE_S)
        measured = client.proceed()
        yield result(f"{what}: longest gap between writes", measured["gap_ms"], "ms", **measured)
        yield incidents(f"{what}: writes failed or without an answer", measured["failed"] + measured["unanswered"])

    def terminate():
        cluster.processes[leader].terminate()
        cluster.processes[leader].wait(READY_S_MAX)

    leader = cluster.launch()
    for _ in range(times):
        yield from probe("the probe alone", cluster.MEMBERS, lambda: None)
        yield from probe("transfer", cluster.MEMBERS, lambda: cluster.transfer(leader, cluster.others(leader)[0]))
        leader = cluster.leader()
        yield from probe("SIGTERM of the leader", cluster.others(leader), terminate)
        cluster.start(leader)
        leader = cluster.wait_until_ready()


def agent(cluster):
    cluster.launch()
    pid = cluster.start_router().pid
    time.sleep(SETTLE_S)
    yield result("router agent at rest: processor time, of one core", processor_percent(pid, REST_S_MIN), "%")
    yield result("router agent at rest: memory", memory_kib(pid) / 1024, "MiB")
    yield result("router agent at rest: memory without mapped files", memory_kib(pid, "RssAnon") / 1024, "MiB")
