#!/usr/bin/env python3
"""Cuts the power of a controller and of a router after each of their file system calls, and starts them on what is left.

The controller must start, with every registration that it had acknowledged. The router must start, with the list that
it had acknowledged or a newer one. It runs in its own namespaces: see .ci/faults.sh.
"""

import argparse
import contextlib
import json
import math
import os
import pathlib
import random
import shutil
import subprocess
import time

from disk import STRACE, Disk, calls
from world import Daemon, connect, register, wait_for

FOUNDER = 'name = "one"\nid = 1\ninitial_members = [{ id = 1, name = "one", peer = "http://127.0.0.1:7001" }]'
CLUSTER = "--insecure --endpoint http://127.0.0.1:7003"


def ask(daemon, line, holds=lambda _: True):
    def attempt():
        if not daemon.runs():
            raise SystemExit(f"it does not start: {daemon.log.read_text()[-500:]}")
        done = subprocess.run([daemon.command[0], *line.split(), "--json"], capture_output=True, text=True)
        return done.returncode == 0 and holds(result := json.loads(done.stdout)) and result, done.stdout + done.stderr

    return wait_for(line, attempt, within_s=20)


@contextlib.contextmanager
def traced(daemon, recorded, orderly):
    trace = daemon.folder / "trace"
    daemon.start(*STRACE, trace)
    yield
    (daemon.process.terminate if orderly else daemon.process.kill)()
    daemon.process.wait()
    recorded.extend(calls(trace))


def registered(controller):
    ask(controller, f"status {CLUSTER}", lambda status: status["list_version"])
    found = ask(controller, f"routers list {CLUSTER}", lambda found: found["view"]["current"])
    return {router["id"] for router in found["routers"]}


def wait_until_in_sled(controller, router):
    """A quiet log moves from the journal to sled after some seconds."""
    database = controller.data / "log/db"
    wait_for("the hand-over to sled", lambda: (router.encode() in database.read_bytes(), router))


def record_controller(controller):
    """Its founding, a recovery from the journal, snapshots, a purge, quiet hand-overs to sled, and orderly stops."""
    recorded, acknowledged = [], []
    for orderly, writes in [(False, 20), (True, 210), (True, 5)]:
        with traced(controller, recorded, orderly):
            registered(controller)
            with connect("127.0.0.1:7002") as channel:
                for router in [f"router-{len(acknowledged) + number}" for number in range(writes)]:
                    register(channel, router, 10, {"padding": "x" * 1_500})
                    acknowledged.append((time.time(), router))
            # The log is purged, and events are saved, once a second.
            time.sleep(1.5)
            # A kill must find the writes only in the journal.
            if orderly:
                wait_until_in_sled(controller, acknowledged[-1][1])
    return recorded, acknowledged


def record_router(router, controller):
    recorded, acknowledged = [], []
    controller.start()
    with traced(router, recorded, orderly=True):
        for hosts in (["127.0.0.1", "localhost"], ["127.0.0.1"], ["127.0.0.1", "localhost"], []):
            held = ask(router, f"routers show edge {CLUSTER}", lambda shown: shown["current"])["held"]
            acknowledged.append((time.time(), int(held.split(".")[1])))
            if hosts:
                ask(controller, f"cluster set-address 1 {CLUSTER}" + "".join(f" --router http://{at}:7002" for at in hosts))
    controller.kill()
    return recorded, acknowledged


def held_or_older(router):
    held = ask(router, f"status --config {router.config}")["held"]
    return range(held["version"]["index"] + 1 if held else 0)


def check_model(daemon, recorded):
    """The replay of all calls must give the real files, or the model has missed one."""
    disk = Disk(daemon.data)
    for call in recorded:
        disk.apply(call)
    real = {bytes(path): path.read_bytes() if path.is_file() else None for path in [daemon.data, *daemon.data.rglob("*")]}
    assert not (differ := {name for name, _ in set(disk.image("written", None)) ^ set(real.items())}), differ


def cut_everywhere(daemon, recorded, acknowledged, contents, share, chance):
    disk, known, failures = Disk(daemon.data), {}, 0
    recorded = list(filter(Disk(daemon.data).apply, recorded))
    for number, (call, until) in enumerate(zip(recorded, [*(call.ended for call in recorded[1:]), math.inf])):
        disk.apply(call)
        for kind in [kind for kind in ("synced", "torn", "written") if chance.random() < share]:
            image = disk.image(kind, chance)
            try:
                if hash(image) not in known:
                    known[hash(image)] = start_on(image, daemon, contents)
                if lost := [what for at, what in acknowledged if at < until and what not in known[hash(image)]]:
                    raise SystemExit(f"it has lost {lost[:3]}")
            except SystemExit as why:
                failures += 1
                print(f"FAILED: {kind} after call {number}, {call.name} of {call.texts[call.name == 'openat']}: {why}", flush=True)
    print(f"{daemon.folder.name}: {len(recorded)} calls, started on {len(known)} different disks, {failures} failures", flush=True)
    return failures


def start_on(image, daemon, contents):
    shutil.rmtree(daemon.data, ignore_errors=True)
    for name, content in image:
        path = pathlib.Path(os.fsdecode(name))
        path.mkdir() if content is None else path.write_bytes(content)
    daemon.log.unlink()
    daemon.start()
    try:
        return contents(daemon)
    finally:
        daemon.kill()


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary")
    parser.add_argument("folder", type=pathlib.Path)
    parser.add_argument("--share", type=float, default=1, help="of the controller's disks to try")
    parser.add_argument("--seed", type=int, default=random.randrange(1_000_000))
    asked = parser.parse_args()
    print(f"seed {asked.seed}", flush=True)
    controller, router = (Daemon(asked.binary, kind, asked.folder / kind) for kind in ("controller", "router"))
    controller.configure(f"{FOUNDER}\nraft.snapshot_every_entries = 100")
    router.configure('id = "edge"\nseeds = ["http://127.0.0.1:7002"]\nhttp = "127.0.0.1:7080"')
    of_controller = record_controller(controller)
    check_model(controller, of_controller[0])
    of_router = record_router(router, controller)
    check_model(router, of_router[0])
    chance = random.Random(asked.seed)
    failures = cut_everywhere(router, *of_router, held_or_older, 1, chance)
    raise SystemExit(failures + cut_everywhere(controller, *of_controller, registered, asked.share, chance) > 0)


if __name__ == "__main__":
    main()
