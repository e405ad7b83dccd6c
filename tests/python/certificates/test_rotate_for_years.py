"""Five years of a fleet under libfaketime, in steps of up to 20 days. `SEED=N` draws other steps.

Only `pki rotate` looks after certificates, and no file of a router is touched after its enrollment. All issuers are
replaced twice, and all controllers once, at new addresses.
"""

import contextlib
import glob
import json
import os
import pathlib
import random
import shutil
import signal
import socket
import subprocess
import threading
import time

import pytest

from support.paths import BINARY, TARGET

# Its router cannot take new anchors.
RELEASE_0_5 = TARGET / "compat/420d4ef7d3ab38ab15f5a94081f6bef68ca9c07f/pilothouse"
SEED = int(os.environ.get("SEED", "1"))
DAYS, STEP_DAYS, OFF_DAYS_MAX, WAIT_S = 5 * 365, 20, 335, 120
# 127.128.0.N is controller N. The seed stands for a lasting name: it leads to any controller.
NETWORK = "127.128.0"
SEED_AT, PEER, ROUTER, ADMIN = f"{NETWORK}.100", 17001, 17002, 17003
PROCESSES = {}


def say(day, text):
    print(time.strftime("%T"), f"day {day:4}  {text}", flush=True)


def with_faked_clock():
    (library,) = glob.glob("/usr/lib/*/faketime/libfaketimeMT.so.1")
    clock = {"LD_PRELOAD": library, "FAKETIME_TIMESTAMP_FILE": os.path.abspath("clock")}
    return os.environ | clock | {"FAKETIME_CACHE_DURATION": "1", "DONT_FAKE_MONOTONIC": "1"}


def start(name, *command):
    with open(f"{name}.log", "a") as log:
        PROCESSES[name] = subprocess.Popen(command, env=with_faked_clock(), stdout=log, stderr=log)


def stop(name):
    process = PROCESSES.pop(name)
    process.kill()
    process.wait(WAIT_S)


def controllers():
    return sorted(int(name.split("-")[1]) for name in list(PROCESSES) if name.startswith("controller-"))


def run(line, program=BINARY, codes=(0,), within=WAIT_S):
    endpoints = [f"https://{NETWORK}.{n}:{ADMIN}" for n in controllers()]
    pathlib.Path("client.toml").write_text(f"endpoints = {endpoints}\ntls.dir = 'admin'")
    settings = {} if line.startswith("router ") else {"PILOTHOUSE_CONFIG": "client.toml"}
    done = subprocess.run([program, *line.split()], env=with_faked_clock() | settings, capture_output=True, text=True, timeout=within, check=False)
    if done.returncode not in codes:
        raise OSError(f"{line}: {done.stdout}{done.stderr}")
    return done


def until(what, missing):
    """Waits until `missing` returns nothing."""
    deadline, why = time.monotonic() + WAIT_S, None
    while time.monotonic() < deadline:
        try:
            if not (why := missing()):
                return
        except OSError as error:
            why = error
        time.sleep(0.2)
    raise TimeoutError(f"not within {WAIT_S} s: {what}: {why}")


def serve_seed(listener):
    def copy(source, sink):
        with contextlib.suppress(OSError), source:
            while data := source.recv(65536):
                sink.sendall(data)
        with contextlib.suppress(OSError):
            sink.shutdown(socket.SHUT_RDWR)

    while True:
        client, _ = listener.accept()
        try:
            server = socket.create_connection((f"{NETWORK}.{random.choice(controllers())}", ROUTER))
        except (OSError, IndexError):
            client.close()
            continue
        for ends in ((client, server), (server, client)):
            threading.Thread(target=copy, args=ends, daemon=True).start()


def start_controller(n):
    config, host = pathlib.Path(f"controller-{n}.toml"), f"{NETWORK}.{n}"
    if not config.exists():
        run(f"pki issue --dir ca controller {n} --out tls-{n} --with-router-issuer")
        founders = ", ".join(f"{{ id = {m}, name = 'c{m}', peer = 'https://{NETWORK}.{m}:{PEER}' }}" for m in (1, 2, 3))
        ports = ", ".join(f"{name} = '{host}:{port}'" for name, port in zip(("peer", "router", "admin", "http"), range(PEER, PEER + 4), strict=True))
        origin = f"id = {n}\ninitial_members = [{founders}]" if n <= 3 else "join = true"
        config.write_text(f"name = 'c{n}'\ndata_dir = 'data-{n}'\n{origin}\nlisten = {{ {ports} }}\ntls.dir = 'tls-{n}'")
    start(f"controller-{n}", BINARY, "controller", "run", "--config", str(config))


def all_up():
    until("all controllers are up", lambda: run("cluster status").returncode)


def replace_controller(old):
    new = old + 3
    start_controller(new)
    until("the new controller listens", lambda: socket.create_connection((f"{NETWORK}.{new}", PEER)).close())
    # For 15 s after its start, a controller cannot tell which routers depend on it.
    time.sleep(16)
    run(f"cluster replace {old} --peer https://{NETWORK}.{new}:{PEER} --yes")
    stop(f"controller-{old}")


def program_of(router):
    return RELEASE_0_5 if router == "older" else BINARY


def enroll(router, more=""):
    seed = "" if router == "older" else f"--seed https://{SEED_AT}:{ROUTER}"
    pathlib.Path("token").write_text(run(f"token create --role router --id {router} {seed}").stdout)
    run(f"router enroll --token-file token --data-dir {router}/data {more}", program_of(router))


def start_router(router):
    start(router, program_of(router), "router", "run", "--config", f"{router}/router.toml")


def behind(routers, day):
    """Those that lack a session, the committed list, or a certificate for the next step."""
    known = {one["id"]: one for one in json.loads(run("routers list -o json").stdout)["routers"]}
    until_s = time.time() + (day + STEP_DAYS + 1) * 86400

    def is_well(one):
        return one and one["controllers"] and one["current"] and (one["certificate"] or {}).get("not_after_s", 0) > until_s

    return [known.get(router, router) for router in routers if not is_well(known.get(router))]


def rotate(day, roles, chance):
    """Interrupts the command twice, and then lets it run. Returns whether the issuer is replaced."""
    line, anchors = f"pki rotate --dir ca --issuer {roles}", pathlib.Path(f"ca/ca-{roles}.pem")
    before = anchors.read_text()
    for _ in range(2):
        with contextlib.suppress(subprocess.TimeoutExpired):
            run(line, codes=(0, 1), within=chance.uniform(0.02, 0.2))
        if anchors.read_text() != before and anchors.read_text().count("BEGIN CERT") == 1:
            say(day, f"the issuer of {roles} is replaced")
            return True
    done = run(line, codes=(0, 1))
    said = {"controllers": "to them: older\n", "routers": "old issuer: older\n" if done.returncode else "", "admins": ""}
    if said[roles] not in done.stderr or (done.returncode and roles != "routers"):
        raise OSError(done.stderr)
    say(day, f"the issuer of {roles} {'waits for the older router' if done.returncode else 'is replaced'}")
    return done.returncode == 0


def strand_two():
    """Returns what a banned router and a discarded disk have, which must never change."""
    shutil.copytree("repaired", "discarded", ignore=shutil.ignore_patterns("*.sock"))
    config = pathlib.Path("discarded/router.toml")
    config.write_text(config.read_text().replace("/repaired/", "/discarded/"))
    enroll("repaired", "--again")
    stop("banned")
    run("routers ban banned --yes")
    return belongings()


def belongings():
    return [
        (pathlib.Path(f"{router}/tls/certificate.pem").read_text(), run(f"router list --config {router}/router.toml").stdout.split("\n")[:2])
        for router in ("banned", "discarded")
    ]


def set_day(day):
    pathlib.Path("clock").write_text(f"+{day}d")


def pass_time(day):
    """Routers are suspended meanwhile, so that none sees the clocks differ. Controllers restart, which refills their limits."""
    # A router replaces its file a moment after the controllers have seen the new certificate.
    time.sleep(0.5)
    members, routers = controllers(), [one for name, one in PROCESSES.items() if not name.startswith("controller-")]
    for router in routers:
        router.send_signal(signal.SIGSTOP)
    for n in members:
        stop(f"controller-{n}")
    set_day(day)
    for n in members:
        start_controller(n)
    # Each process reads the file once a second.
    time.sleep(1.1)
    until("pki rotate from cron", lambda: run("pki rotate --dir ca").returncode)
    all_up()
    for router in routers:
        router.send_signal(signal.SIGCONT)
    # It would wait a real minute after a failed renewal.
    stop("older")
    start_router("older")


@pytest.mark.long(part="certificates")
@pytest.mark.alone
def test_rotations_carry_a_fleet_through_five_years():
    set_day(0)
    threading.Thread(target=serve_seed, args=[socket.create_server((SEED_AT, ROUTER))], daemon=True).start()
    chance, day, returns = random.Random(SEED), 0, 0
    run("pki init --dir ca --trust-domain example.org")
    run("pki issue --dir ca admin alice --out admin")
    for n in (1, 2, 3):
        start_controller(n)
    all_up()
    steady, changes = ["steady", "older", "repaired"], {f"edge-{n}": chance.randint(1, 200) for n in range(8)}
    for router in [*steady, *changes, "banned"]:
        enroll(router)
        start_router(router)
    until("all routers connect", lambda: behind([*steady, *changes, "banned"], day))
    stranded = strand_two()
    rotations = [(first, roles) for first in (500, 1300) for roles in ("controllers", "routers", "admins")]
    moves = [(900, 1), (920, 2), (940, 3)]
    while day < DAYS:
        day = min(day + STEP_DAYS, DAYS, *changes.values())
        pass_time(day)
        for router in [router for router, at in changes.items() if at == day or day == DAYS]:
            if router not in PROCESSES:
                start_router(router)
                changes[router], returns = day + chance.randint(1, 150), returns + 1
            elif day < DAYS:
                stop(router)
                changes[router] = day + chance.choice([1, OFF_DAYS_MAX, chance.randint(1, OFF_DAYS_MAX)])
        running = [router for router in [*steady, *changes] if router in PROCESSES]
        until(f"routers on day {day}", lambda running=running, day=day: behind(running, day))
        if rotations and day >= rotations[0][0] and rotate(day, rotations[0][1], chance):
            rotations.pop(0)
        if moves and day >= moves[0][0]:
            replace_controller(moves.pop(0)[1])
            say(day, f"the controllers are {controllers()}")
        for router in ("banned", "discarded") if day > 90 else ():
            if router in PROCESSES:
                stop(router)
            start_router(router)
    if rotations or moves or belongings() != stranded:
        raise OSError(f"left: {rotations} {moves}; banned and discarded: {belongings()}, before: {stranded}")
    for router, words in (("banned", "banned"), ("discarded", "not the last one")):
        if words not in pathlib.Path(f"{router}.log").read_text():
            raise OSError(f"{router} was never told {words!r}")
    say(day, f"{len(running)} routers hold the committed list, after {returns} returns; the banned and the discarded one do not")
