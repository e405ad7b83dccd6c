"""The README's cluster under libfaketime, with wrong clocks, and then nine years without any care."""

import contextlib
import glob
import json
import os
import pathlib
import subprocess

import pytest

from support.harness import running, wait_for
from support.paths import BINARY

HOSTS = ["127.192.0.1", "127.192.0.2", "127.192.0.3"]
# Within a router's grace.
STEP_DAYS = 410


def on(day, line):
    (library,) = glob.glob("/usr/lib/*/faketime/libfaketimeMT.so.1")
    return ["env", f"LD_PRELOAD={library}", f"FAKETIME=+{day}d", "DONT_FAKE_MONOTONIC=1", BINARY, *line.split()]


def run(day, line, code=0, words=""):
    done = subprocess.run(on(day, line), capture_output=True, text=True, timeout=60, check=False)
    assert done.returncode == code and words in done.stdout + done.stderr, done
    return done.stdout


def until(day, line, holds):
    def attempt():
        done = subprocess.run(on(day, f"{line} -o json"), capture_output=True, text=True, timeout=60, check=False)
        return done.returncode == 0 and holds(json.loads(done.stdout)), done

    wait_for(f"{line} on day {day}", attempt, 90)


@contextlib.contextmanager
def cluster(day):
    with contextlib.ExitStack() as stack:
        for host in HOSTS:
            stack.enter_context(running(*on(day, f"controller run --invitation {host}.invitation --home {host}")))
        until(day, "cluster status", lambda status: status["failure_tolerance"] == 1)
        yield


def serves_its_router(day):
    with running(*on(day, "router run --token-file token --id edge-1")):
        until(day, "routers list", lambda found: any(one["current"] and one["controllers"] for one in found["routers"]))


def wrong_clocks():
    run(60, "pki rotate --days 100", 1, "the clock of this host is")
    run(60, "pki renew --in config/pilothouse/tls")
    run(0, "cluster status", 1, "wrong clock")
    run(0, "pki rotate", 0, "renewing admin/admin")
    run(0, "cluster status")


@pytest.mark.long(part="certificates")
def test_cluster_works_for_nine_years_without_care():
    folder = os.getcwd()
    os.environ |= {"XDG_CONFIG_HOME": f"{folder}/config", "XDG_STATE_HOME": f"{folder}/state"}
    run(0, f"cluster init {' '.join(HOSTS)}")
    with cluster(0):
        pathlib.Path("token").write_text(run(0, "token create --role router --prefix edge- --uses 300"))
        serves_its_router(0)
        wrong_clocks()
    for day in [*range(STEP_DAYS, 9 * 365, STEP_DAYS), 9 * 365 + 10]:
        with cluster(day):
            serves_its_router(day)
            run(day, f"routers ban old-{day} --yes")
        print(f"day {day}: the router holds the list, and commands work", flush=True)
    with cluster(day), running(*on(day, "router run --token-file token --id edge-1")):
        run(day, "check", 0, "expires within 365 days")
        run(day, "pki rotate", 1, "the issuer of controllers ends at")
        run(day, "pki rotate --issuer controllers")
        # It refuses until the router has reported that it renews.
        until(day, "pki rotate --issuer routers", lambda _: True)
        run(day, "pki rotate --issuer admins")
        run(day, "pki rotate", 0, "nothing is due")
    with cluster(day + STEP_DAYS):
        serves_its_router(day + STEP_DAYS)
    print("the last year is reported, and new issuers carry the cluster past it")
