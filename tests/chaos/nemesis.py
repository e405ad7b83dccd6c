#!/usr/bin/env python3
"""Breaks five controllers and their routers in one way after the other, during writes and changes of the membership.

It needs a dynamically linked binary, and runs as root in its own namespaces: see .ci/faults.sh. The seed repeats the
choice of faults, not their timing.
"""

import argparse
import collections
import itertools
import math
import pathlib
import random
import subprocess
import time

from faults import FAULTS
from switch import Switch
from world import HOSTS, World

# After the repair of a fault, every router must have a session and the committed list within this time.
ROUTERS_BACK_WITHIN_S = 90


def routers_follow(world):
    world.until("routers convergence", lambda counts: counts["current"] == len(world.routers), ROUTERS_BACK_WITHIN_S)


def inflict(world, name, lasts_s):
    """Returns the longest time without an acknowledged write."""
    leader = world.heal()
    victim = leader if world.chance.random() < 0.7 else world.chance.choice(world.controllers)
    demoted = world.chance.choice([one for one in world.controllers if one not in (leader, victim)])
    # The fault meets a change of the membership at a random step. With four voters, two that are cut off would stop it.
    change = world.command(f"cluster demote {demoted.id} --yes --timeout 5" if world.chance.random() < 0.5 else "members")
    began = time.monotonic()
    with subprocess.Popen(change, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as world.changing:
        time.sleep(world.chance.uniform(0, 0.1))
        with FAULTS[name](world, victim):
            time.sleep(lasts_s)
    world.heal()
    times = sorted([began, *(at for at, _ in list(world.acknowledged) if at > began), time.monotonic()])
    routers_follow(world)
    gap = max(later - earlier for earlier, later in itertools.pairwise(times))
    role = "leader" if victim is leader else "follower"
    print(f"{time.strftime('%X')} {name} of {role} on host {victim.host}: {gap:.2f} s without a write", flush=True)
    return gap


def violations(world):
    acknowledged = {router for _, router in list(world.acknowledged)}
    listed = world.until("routers list --timeout 60", lambda found: found["view"]["current"])["routers"]
    world.until("cluster upgrade finalize")
    states = [one["state"] for one in world.until("cluster upgrade status")["controllers"]]
    histories = [history for router in world.routers for history in router.lists()]
    held, sent = [one for history in histories for one in history], list(world.sent)

    def index(one):
        return int(one["version"].split(".")[1])

    # Each list names its predecessor, so no committed one lies between them, and no version has two contents.
    indexes = {index(one) for one in held} | {one.version.index for one in sent}
    steps = {(one.predecessor_version.index, one.version.index) for one in sent}
    skipped = {one for one in indexes if any(before < one < after for before, after in steps)}
    twins = len({one.SerializeToString() for one in sent}) - len({after for _, after in steps})
    twins += len({one["digest"] for one in held}) - len({one["version"] for one in held})
    print(f"{len(acknowledged)} writes, {len(indexes)} lists, {len(held)} adoptions, {world.replaced} controllers replaced")
    assert acknowledged and sent and all(any(router.lists()) for router in world.routers), "the clients observed nothing"
    return {
        "acknowledged writes lost": len(acknowledged - {router["id"] for router in listed if router["registered"]}),
        "states that differ": states.count("differs"),
        "empty lists": sum(not one["controllers"] for one in held) + sum(not one.controllers for one in sent),
        "older lists": sum(index(a) > index(b) for one in histories for a, b in itertools.pairwise(one)),
        "uncommitted lists": len(skipped) + twins,
        "routers stranded": len(world.routers) - sum(router["current"] for router in listed),
        "panics": sum(daemon.log.read_text().count("panicked at") for daemon in world.controllers + world.routers),
    }


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary")
    parser.add_argument("folder", type=pathlib.Path)
    parser.add_argument("--minutes", type=float, default=20, help="each fault occurs at least once")
    parser.add_argument("--routers", type=int, default=200)
    parser.add_argument("--fault-seconds", type=float, default=6)
    parser.add_argument("--seed", type=int, default=random.randrange(1_000_000))
    parser.add_argument("--only", nargs="+", choices=FAULTS, default=list(FAULTS))
    asked = parser.parse_args()
    print(f"seed {asked.seed}", flush=True)
    world = World(asked.binary, asked.folder, asked.routers, Switch(len(HOSTS)), random.Random(asked.seed))
    routers_follow(world)
    gaps, ends = collections.defaultdict(list), time.monotonic() + 60 * asked.minutes
    while not gaps or time.monotonic() < ends:
        for name in world.chance.sample(asked.only, len(asked.only)):
            gaps[name].append(inflict(world, name, asked.fault_seconds))

    print(f"\n{'seconds without a write':24} faults    p50    p99    max")
    for name, times in sorted(gaps.items()):
        ranks = (sorted(times)[math.ceil(share * len(times)) - 1] for share in (0.5, 0.99, 1))
        print(f"{name:24} {len(times):6}", *(f"{one:6.2f}" for one in ranks))
    found = violations(world)
    print(*(f"{name}: {count}" for name, count in found.items()), sep="\n")
    raise SystemExit(any(found.values()))


if __name__ == "__main__":
    main()
