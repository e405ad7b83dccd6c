"""A cluster on loopback, and routers that enroll there with a token."""

import json
import os
import pathlib

from support.cluster import Cluster, on_loopback
from support.fronts import report
from support.hosts import sh, start, until
from support.paths import BINARY
from support.scripted import STEADY, succeed


class Site(Cluster):
    """Only a cluster of one can be restored or recovered."""

    def __init__(self, network=None, numbers=(1,), **others):
        super().__init__(network, numbers=numbers, flags=lambda _: STEADY, **others)
        await_leader()

    def restore(self, snapshot):
        self.kill_controller(1)
        os.remove(self.invitations[1])
        succeed(f"cluster restore {snapshot} {on_loopback(1)} --yes")
        succeed("controller reset --home c1 --yes")
        self.start_controller(1, "--snapshot", snapshot)
        await_leader()

    def recover(self):
        self.kill_controller(1)
        sh(f"{BINARY} controller recover --home c1 --yes")
        self.start_controller(1)
        await_leader()


def await_leader():
    until("a leader", lambda: report("token", "list")["view"]["current"])


def routers(flags=""):
    return {router["id"]: router for router in report("routers", "list", *flags.split())["routers"]}


def warnings():
    """The findings of `check --routers` that are not ok, by the name of their check."""
    found = {}
    for check in report("check", "--routers")["checks"]:
        if check["result"] != "ok":
            found[check["check"]] = f"{found.get(check['check'], '')} {check['finding']}"
    return found


def create(file, flags):
    """Writes a new token to the file, and returns its id."""
    created = json.loads(succeed(f"token create {flags} -o json").stdout)
    pathlib.Path(file).write_text(created["token"])
    return created["token_id"]


def enrollment(name, file, home=None):
    return f"router enroll --token-file {file} --id {name} --home {home or name}"


def enroll(name, file="token"):
    """The router registers, and is silent from then on."""
    succeed(enrollment(name, file))


def start_router(name, *flags, file="token"):
    process = start(name, BINARY, "router", "run", "--token-file", file, "--id", name, "--home", name, *flags)
    until(f"{name} is connected", lambda: routers()[name]["registered"] and routers()[name]["controllers"])
    return process


def stop(process):
    process.terminate()
    process.wait(60)
