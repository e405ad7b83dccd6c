"""A cluster and two routers on separate hosts, started with the README's commands in their users' default homes."""

import json
import os
import pathlib
import pty
import re
import shlex
import subprocess

from support.fronts import done, report
from support.hosts import pilothouse, sh, start, until
from support.paths import BINARY, ROOT
from support.servers import host

# Each router, with its number of sessions.
ROUTERS = {"edge-1": 1, "edge-2": 2}
HOST_OF_THE_ROUTERS = 20
RECOVERY = (ROOT / "src/guide/recovery.md").read_text()


def said(*arguments):
    """All that a command prints, without its line breaks."""
    answer = pilothouse(*arguments)
    return " ".join((answer.stdout + answer.stderr).split())


def commands_in(hint):
    return re.findall("`([^`]+)`", hint)


def from_the_manual(name, hosts=None, page=RECOVERY):
    """A marked block of commands, with this network's addresses. `hosts` maps the page's host numbers to others."""
    block = re.search(rf"<!-- run: {name} -->\n```sh\n(.*?)```", page, re.DOTALL)[1]
    return re.sub(r"10\.0\.0\.(\d+)", lambda found: host((hosts or {}).get(int(found[1]), found[1])), block)


def at_a_terminal(command):
    """Runs a command for a user who answers every question with yes. Returns all that it has printed."""
    keyboard, terminal = pty.openpty()
    os.write(keyboard, b"y\n" * 3)
    ended = subprocess.run(command, stdin=terminal, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, timeout=120, check=False)
    os.close(keyboard)
    os.close(terminal)
    assert ended.returncode == 0, ended
    return ended.stdout


class Fleet:
    """Controllers go by the numbers of their hosts. Each user of each host has a state directory."""

    def __init__(self, network, founders, started=None, binary="pilothouse", flags=""):
        os.mkdir("bin")
        os.symlink(BINARY, "bin/pilothouse")
        os.environ["PATH"] = f"{os.path.abspath('bin')}:{os.environ['PATH']}"
        self.network = network
        self.binary = binary
        self.flags = flags
        self.members = founders
        self.processes = {}
        self.users = {}
        self.lines = {}
        done("cluster", "init", *map(host, founders))
        for number in founders:
            network.on(number)
        for number in started or founders:
            self.start(number)
        if not started:
            self.await_voters(len(founders))
            self.cluster = report("cluster", "status")["cluster_id"]

    def state(self, number):
        return pathlib.Path(f"host-{number}", self.users[number]).absolute()

    def home(self, number):
        return self.state(number) / "pilothouse/controller"

    def as_its_user(self, number):
        return ["env", f"XDG_STATE_HOME={self.state(number)}", f"HOME={self.state(number)}"]

    def start(self, number, line=None, user="alice"):
        self.users[number] = user
        self.lines[number] = line or f"{self.binary} controller run --invitation {host(number)}.invitation {self.flags}"
        pathlib.Path(f"controller-{number}.log").unlink(missing_ok=True)
        command = [*self.as_its_user(number), *shlex.split(self.lines[number])]
        self.processes[number] = self.network.on(number).far(start, f"controller-{number}", *command)

    def restart_if_it_failed(self, number):
        """As systemd would."""
        if re.search("^error: ", self.log(number), re.MULTILINE):
            assert self.processes[number].wait(30) == 1
            self.start(number, self.lines[number], self.users[number])

    def stop(self, *names):
        for name in names:
            self.processes[name].terminate()
            self.processes[name].wait(30)

    def log(self, number):
        return pathlib.Path(f"controller-{number}.log").read_text()

    def await_log(self, number, pattern):
        return until(f"host {number} logs {pattern}", lambda: re.search(pattern, self.log(number), re.DOTALL | re.MULTILINE))[0]

    def ask(self, number, *arguments):
        """Runs a command on a controller's host."""
        command = [*self.as_its_user(number), BINARY, *arguments]
        return self.network.on(number).far(lambda: subprocess.run(command, capture_output=True, text=True, check=False))

    def type_on(self, number, script):
        """Types commands on a controller's host, or with `None` on the operator's machine."""
        if number is None:
            return at_a_terminal(["bash", "-ec", script])
        self.users.setdefault(number, "alice")
        return self.network.on(number).far(at_a_terminal, [*self.as_its_user(number), "bash", "-ec", script])

    def start_with(self, number, block, flags=""):
        """Types a block whose last command starts the controller."""
        *steps, last = block.splitlines()
        self.type_on(number, "\n".join(steps))
        self.start(number, f"{last} {flags}")

    def restore(self, number, flags=""):
        """Restores `newest.snapshot` as the manual says. Returns what the operator's command has printed."""
        printed = self.type_on(None, from_the_manual("prepare", {9: number}))
        self.start_with(number, from_the_manual("restore", {9: number}), flags)
        self.members = [number]
        self.await_voters(1)
        return printed

    def other_clusters(self):
        """The ids of all other clusters than the first, according to the controllers' logs."""
        logs = "".join(map(self.log, self.users))
        return set(re.findall(r"founded a cluster cluster=(\S+)", logs)) - {self.cluster}

    def invite(self, *numbers):
        for number in numbers:
            done("cluster", "invite", host(number), "--out", f"{host(number)}.invitation")
            self.start(number)
            self.members.append(number)

    def replace(self, old, new):
        self.invite(new)
        leaving = self.await_member(old)["id"]
        self.await_member(new)
        # A router with one session needs minutes to prove that it reaches a second controller.
        peer = f"https://{host(new)}:7001"
        done("cluster", "replace", str(leaving), "--peer", peer, "--yes", "--accept-risk", "strand-routers")
        self.await_log(old, "a removed controller serves no routers")
        self.stop(old)
        self.members.remove(old)

    def await_member(self, number):
        def find():
            members = report("cluster", "status")["members"]
            return [member for member in members if member["name"] == host(number) and member["state"] == "up"]

        return until(f"host {number} is a member", find)[0]

    def await_voters(self, count):
        def has_them():
            status = report("cluster", "status")
            return status["leader"] and [len(voters) for voters in status["voter_sets"]] == [count]

        until(f"{count} voters", has_them)

    def beside_the_routers(self, line):
        return self.network.on(HOST_OF_THE_ROUTERS).far(sh, line)

    def start_routers(self):
        done("check", "--wait")
        done("token", "create", "--prefix", "edge-", "--uses", "2", "--out", "token")
        for name in ROUTERS:
            self.start_router(name)
        self.await_routers()

    def start_router(self, name):
        line = f"pilothouse router run --token-file token --id {name} --home {name} --set sessions={ROUTERS[name]}"
        self.processes[name] = self.network.on(HOST_OF_THE_ROUTERS).far(start, name, *line.split())

    def await_routers(self):
        """Waits until all members are up, and all routers are connected and hold the newest list of the right cluster."""

        def are_back():
            status = report("cluster", "status")
            routers = json.loads(sh("pilothouse routers convergence -o json"))
            is_whole = all(member["state"] == "up" for member in status["members"])
            return status["cluster_id"] == self.cluster and is_whole and routers["current"] == len(ROUTERS)

        until("the routers are back", are_back, 90)
