"""Random operations and faults under real clients. It needs nftables, etcd, and Patroni with PostgreSQL.

A seed fixes the steps, but not their timing. The logs of each seed stay in target/soak. SOAK_MINUTES sets the duration,
and SOAK_ONLY names the only operations or faults to draw.
"""

import concurrent.futures
import os
import pathlib
import random
import shutil
import time

import pytest

from support.paths import TARGET
from support.soaking.faults import HOST_FAULTS, ROUTER_FAULTS
from support.soaking.invariants import Invariants
from support.soaking.operations import OPERATIONS
from support.soaking.outages import OUTAGES
from support.soaking.world import LASTING, World

# Patroni fails over after 20 s.
FAULT_S = (4, 14, 26)
DELAY_S_MAX = 6
MINUTES = float(os.environ.get("SOAK_MINUTES", "15"))
ONLY = os.environ.get("SOAK_ONLY", "").split()


def deck(steps, only, draw):
    """Yields each step once before any repeats."""
    steps = [step for step in steps if step.__name__ in only] or steps
    while True:
        yield from draw.sample(steps, len(steps))


def operate(world, operation, draw):
    time.sleep(draw.uniform(0, DELAY_S_MAX))
    world.note(operation.__name__)
    return operation(world, draw)


def harm_host(world, fault, number, draw):
    time.sleep(draw.uniform(0, DELAY_S_MAX))
    seconds = draw.choice(FAULT_S)
    with world.locks[number]:
        world.note(f"{fault.__name__} on host {number} for {seconds} s; primaries: {world.record.primaries}")
        fault(world, number, seconds)


def harm_router(world, draw):
    time.sleep(draw.uniform(0, DELAY_S_MAX))
    fault = draw.choice(ROUTER_FAULTS)
    router = draw.choice(world.routers[LASTING:])
    seconds = draw.choice(FAULT_S[:2])
    with router.lock, world.record.during("router", router.number):
        world.note(f"{fault.__name__} {router.name} for {seconds} s")
        fault(router, seconds)


def play_round(world, operation, fault, draw):
    """One operation, a fault of one host and a fault of one router overlap. An outage has its own faults."""
    if operation in OUTAGES:
        operate(world, operation, draw)
        return
    victim = draw.choice(list(world.controllers))
    steps = [(operate, world, operation), (harm_host, world, fault, victim), (harm_router, world)]
    with concurrent.futures.ThreadPoolExecutor() as pool:
        running = [pool.submit(*step, random.Random(draw.random())) for step in steps]
    for step in running:
        if finish := step.result():
            finish()


@pytest.mark.long(part="soak")
@pytest.mark.parametrize("seed", [1, 2, 3, 4, 5, 6])
def test_invariants_hold_through_random_faults(seed, network):
    assert set(ONLY) <= {step.__name__ for step in OPERATIONS + OUTAGES + HOST_FAULTS}
    draw = random.Random(seed)
    world = World(network)
    invariants = Invariants(world)
    deadline = time.monotonic() + 60 * MINUTES
    rounds = zip(deck(OPERATIONS + OUTAGES, ONLY, draw), deck(HOST_FAULTS, ONLY, draw))
    try:
        for count, (operation, fault) in enumerate(rounds):
            invariants.check()
            world.note("settled")
            if time.monotonic() > deadline:
                print(f"{count} rounds; {invariants.summary()}")
                return
            play_round(world, operation, fault, draw)
    except BaseException:
        print("", *world.steps, sep="\n", flush=True)
        raise
    finally:
        pathlib.Path("steps.log").write_text("\n".join(world.steps))
        kept = TARGET / "soak" / str(seed)
        kept.mkdir(parents=True, exist_ok=True)
        for log in pathlib.Path().glob("*.log"):
            shutil.copy(log, kept)
