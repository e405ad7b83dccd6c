#!/usr/bin/env python3
"""Random operations and faults under real clients. It needs root, nftables, etcd, and Patroni with PostgreSQL.

A seed fixes the steps, but not their timing. Two seeds run side by side.
"""

import argparse
import concurrent.futures
import functools
import os
import pathlib
import random
import shutil
import time

import hosts
from soaking.faults import HOST_FAULTS, ROUTER_FAULTS
from soaking.invariants import Invariants
from soaking.operations import OPERATIONS
from soaking.outages import OUTAGES
from soaking.world import LASTING, World

# Patroni fails over after 20 s.
FAULT_S = (4, 14, 26)
DELAY_S_MAX = 6


def arguments():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary")
    parser.add_argument("seeds", nargs="+", type=int)
    parser.add_argument("--minutes", type=float, default=15)
    parser.add_argument("--logs", type=pathlib.Path, help="an absolute path, which gets the logs of each seed")
    names = [step.__name__ for step in OPERATIONS + OUTAGES + HOST_FAULTS]
    parser.add_argument("--only", nargs="+", choices=names, default=[], help="draw only these operations, or only these faults")
    # `hosts.main` reads these two.
    parser.add_argument("--list", action="store_true", help=argparse.SUPPRESS)
    parser.add_argument("--case", help=argparse.SUPPRESS)
    return parser.parse_args()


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


def soak(seed, options, network):
    draw = random.Random(seed)
    world = World(network)
    invariants = Invariants(world)
    deadline = time.monotonic() + 60 * options.minutes
    rounds = zip(deck(OPERATIONS + OUTAGES, options.only, draw), deck(HOST_FAULTS, options.only, draw))
    try:
        for count, (operation, fault) in enumerate(rounds):
            invariants.check()
            world.note("settled")
            if time.monotonic() > deadline:
                return f"{count} rounds; {invariants.summary()}"
            play_round(world, operation, fault, draw)
    except BaseException:
        print("", *world.steps, sep="\n", flush=True)
        raise
    finally:
        if options.logs:
            pathlib.Path("steps.log").write_text("\n".join(world.steps))
            os.makedirs(options.logs / str(seed), exist_ok=True)
            for log in pathlib.Path().glob("*.log"):
                shutil.copy(log, options.logs / str(seed))


if __name__ == "__main__":
    OPTIONS = arguments()
    CASES = {f"seed {seed}": functools.partial(soak, seed, OPTIONS) for seed in OPTIONS.seeds}
    hosts.CASES_AT_ONCE = 2
    hosts.enter_case(CASES, hosts.Switch)
    hosts.main(CASES)
