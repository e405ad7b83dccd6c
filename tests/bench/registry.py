"""The cluster as a registry: `WatchRouters` beside a range and a watch in etcd. All writes go to the leader."""

import itertools
import statistics

from clusters import Etcd
from measurements import (
    FILL_CLIENTS,
    FILL_S_MAX,
    MANY_CLIENTS,
    incidents,
    result,
    wait_until_idle,
)
from meters import Client, memory_kib, reset_peak_memory

FEW_CONSUMERS, MANY_CONSUMERS = 10, 100
# For each second of --seconds.
SAMPLES_PER_S = 150
# Many short rounds, because the speed of a shared machine changes within seconds.
ROUNDS = 8
WARM_UP_RECORDS = 5_000
# Each consumer of Pilothouse first lists the records of all earlier rounds, which takes ever longer.
ROUND_RECORDS_MAX = 25_000
LISTS = 3
# Records in a response of etcd: as many as the cache of kube-apiserver asks for, or all.
ETCD_PAGES = (10_000, 0)


def ask(cluster, *command):
    return Client(cluster, "registry", cluster.system, *command).read(FILL_S_MAX)


def launch(cluster):
    """Returns the members, with the leader first."""
    leader = cluster.launch()
    ask(cluster, "prepare", cluster.addresses([leader]))
    return leader, *cluster.others(leader)


def spread(members, count):
    return list(itertools.islice(itertools.cycle(members), count))


def register(cluster, command, leader, consumers, *arguments):
    """`consumers` has the member of each."""
    return ask(cluster, command, cluster.addresses([leader]), ",".join(map(cluster.admin, consumers)), *arguments)


def latency(cluster, seconds):
    leader, follower, _ = members = launch(cluster)
    samples = max(round(SAMPLES_PER_S * seconds), 1)
    places = {"the leader": [leader], "a follower": [follower], "all members": spread(members, MANY_CONSUMERS)}
    for turn, (place, consumers) in enumerate(places.items()):
        measured = register(cluster, "latency", leader, consumers, turn * samples, samples)
        for percentile in ("p50", "p99"):
            what = f"registry: {percentile} from a registration to its event at {place}"
            yield result(what, measured[f"{percentile}_ms"], "ms", len(consumers), "consumers", **measured)


def throughput(cluster, seconds):
    """A round has a fixed number of new routers, so that consumers can tell whether they have received all."""
    leader, follower, _ = members = launch(cluster)
    warm_up = register(cluster, "load", leader, [], 0, WARM_UP_RECORDS, MANY_CLIENTS)
    count = min(max(round(warm_up["writes"]["calls_s"] * seconds / 2), MANY_CLIENTS), ROUND_RECORDS_MAX)
    firsts = itertools.count(WARM_UP_RECORDS, count)
    rounds = {1: [], 0: [], FEW_CONSUMERS: []}

    def measure(consumers):
        rounds[len(consumers)].append(register(cluster, "load", leader, consumers, next(firsts), count, MANY_CLIENTS))

    for _ in range(ROUNDS // 2):
        measure([follower])
    conditions = [[], spread(members, FEW_CONSUMERS)]
    for _ in range(ROUNDS):
        for consumers in conditions:
            measure(consumers)
        conditions.reverse()
    yield from rates(rounds)


def rates(rounds):
    """`rounds` has the results by the number of consumers. The ratio is the median of those of adjacent rounds."""

    def median(what, values, unit, consumers):
        return result(f"registry: {what}", statistics.median(values), unit, consumers, "consumers", rounds=values)

    for consumers in (1, FEW_CONSUMERS):
        events = [one["events_s"] for one in rounds[consumers]]
        yield median(f"events that each consumer receives from {MANY_CLIENTS} writers", events, "/s", consumers)
    alone, followed = ([one["writes"]["calls_s"] for one in rounds[consumers]] for consumers in (0, FEW_CONSUMERS))
    what = f"registrations of {MANY_CLIENTS} writers"
    yield result(f"registry: {what}, no consumers", statistics.median(alone), "/s", rounds=alone)
    yield median(what, followed, "/s", FEW_CONSUMERS)
    ratios = [with_them / without for with_them, without in zip(followed, alone, strict=True)]
    yield median("registrations with consumers divided by those without", ratios, "", FEW_CONSUMERS)
    lists_again = sum(one["lists_again"] for one in itertools.chain(*rounds.values()))
    yield incidents("registry: consumers that fell behind and got all records again", lists_again)


def first_list(cluster, records):
    """etcd lists in pages at one follower and at once at the other, and each row has its better figure."""
    leader, *followers = launch(cluster)
    register(cluster, "load", leader, [], 0, records, FILL_CLIENTS)
    times_ms, growths_mib = {}, {}
    for page, follower in zip(ETCD_PAGES if isinstance(cluster, Etcd) else [0], followers, strict=False):
        wait_until_idle(cluster)
        pid, command = cluster.processes[follower].pid, ["list", cluster.admin(follower), records, page]
        reset_peak_memory(pid)
        before_kib = memory_kib(pid, "VmHWM")
        lists = [ask(cluster, *command)]
        # Later lists reuse the memory of the first.
        growths_mib[page] = max(memory_kib(pid, "VmHWM") - before_kib, 0) / 1024
        lists += [ask(cluster, *command) for _ in range(LISTS - 1)]
        times_ms[page] = statistics.median(one["list_ms"] for one in lists)
    for what, by_page, unit in ("time", times_ms, "ms"), ("growth of the member's peak memory", growths_mib, "MiB"):
        yield result(f"registry: first list, {what}", min(by_page.values()), unit, records, "records", by_page=by_page)
