"""Three operators drain and restart servers at random, and trust each exit code 0. No client may notice.

Their commands overlap and are interrupted, controllers are killed or frozen, and routers are idle or switched off.
A seed fixes the steps, but not their timing.
"""

import collections
import concurrent.futures
import random
import signal
import subprocess
import time

import pytest

from support.maintenance import Command, with_api
from support.scripted import Edge, addresses, clients
from support.servers import NUMBERS

DURATION_S = 300


def attempt(number, line, draw, counts):
    """Whether the command has succeeded. One in four is interrupted, unless it is quick."""
    process = Command(f"operator-{number}", line).process
    try:
        process.wait(draw.uniform(0, 3) if draw.random() < 0.25 else None)
    except subprocess.TimeoutExpired:
        process.send_signal(signal.SIGINT)
        counts["interrupted commands"] += 1
    return process.wait() == 0


def operate(site, number, draw, deadline):
    counts = collections.Counter()
    while time.monotonic() < deadline:
        time.sleep(draw.uniform(0, 4))
        is_host = draw.random() < 0.25
        line = f"cluster drain {number} --yes" if is_host else f"cluster services drain {addresses([number])} --wait"
        if attempt(number, line, draw, counts):
            counts["successful drains"] += 1
            # Only --wait promises that no request is running. A closed port would hide new clients, so it opens again.
            if is_host:
                time.sleep(0.5)
            else:
                site.servers[number].stop()
                site.start_server(number)
            before = site.servers[number].requests
            time.sleep(2)
            assert site.servers[number].requests == before, f"new clients after `{line}`"
        else:
            counts["failed drains"] += 1
        while not attempt(number, line.replace("drain", "undrain"), draw, counts):
            assert time.monotonic() < deadline + 120, "the undrain never succeeds"
            time.sleep(1)
    return counts


def disturb(site, spare, draw, deadline):
    counts = collections.Counter()
    switch_off_at = deadline - draw.uniform(100, 160)
    while time.monotonic() < deadline - 80:
        time.sleep(draw.uniform(5, 20))
        number = draw.choice(NUMBERS)
        site.controllers[number].send_signal(draw.choice([signal.SIGKILL, signal.SIGSTOP]))
        if time.monotonic() > switch_off_at:
            spare.process.kill()
        time.sleep(draw.uniform(3, 15))
        site.kill_controller(number)
        site.start_controller(number)
        counts["lost controllers"] += 1
    return counts


@pytest.mark.long(part="soak")
@pytest.mark.parametrize("seed", [1, 2, 3])
def test_no_client_notices_random_drains(seed, network):
    site, first = with_api(network, "--set=sessions=1")
    second, idle, spare = (Edge(number, "api", further=["--set=sessions=1"]) for number in (2, 3, 4))
    idle.until_only(*NUMBERS)
    deadline = time.monotonic() + DURATION_S
    with clients([first, second], "/busy") as reached, concurrent.futures.ThreadPoolExecutor() as pool:
        running = [pool.submit(operate, site, number, random.Random(f"{seed} {number}"), deadline) for number in NUMBERS]
        running.append(pool.submit(disturb, site, spare, random.Random(seed), deadline))
    counts = sum((one.result() for one in running), collections.Counter())
    assert None not in reached and counts["successful drains"] >= 10, (reached, counts)
    print(f"{reached.total()} requests; {dict(counts)}")
