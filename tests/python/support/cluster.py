"""The cluster that the tests of services share. It is founded as the README says, with invitations and TLS."""

import pathlib

from support.fronts import done, report
from support.hosts import pilothouse, start, until
from support.paths import BINARY, OLDER
from support.servers import NUMBERS, host


def nothing(_number):
    return []


def on_loopback(number):
    return f"127.0.0.1:{8000 + 10 * number}"


class Cluster:
    """With a `network`, each controller runs on the far host of its number. Without one, all run beside the clients.

    `peer`, `flags` and `prefix` are functions of a controller's number. They return its address, its further flags, and
    a command that runs it. The controllers in `older` run `other_binary`, which is usually the previous release.
    """

    def __init__(self, network=None, *, numbers=NUMBERS, older=(), peer=None, flags=nothing, prefix=nothing, other_binary=OLDER):
        self.network = network
        self.older = older
        self.other_binary = other_binary
        self.peer = peer or (host if network else on_loopback)
        self.flags = flags
        self.prefix = prefix
        self.controllers = {}
        self.invitations = dict(zip(numbers, done("cluster", "init", *map(self.peer, numbers)).split()))
        for number in numbers:
            self.start_controller(number)
        until("the controllers", lambda: report("cluster", "status")["failure_tolerance"] == (len(numbers) - 1) // 2)

    def start_controller(self, number, *flags):
        binary = self.other_binary if number in self.older else BINARY
        command = [*self.prefix(number), binary, "controller", "run", "--home", f"c{number}"]
        command += ["--invitation", self.invitations[number], *self.flags(number), *flags]
        if self.network:
            self.controllers[number] = self.network.on(number).far(start, f"controller-{number}", *command)
        else:
            self.controllers[number] = start(f"controller-{number}", *command)

    def add_controller(self, number, invitation=None):
        """Invites and starts a controller. `invitation` is the text of an invitation that the test has made itself."""
        file = pathlib.Path(f"{number}.invitation")
        file.write_text(invitation or done("cluster", "invite", self.peer(number)))
        self.invitations[number] = file
        self.start_controller(number)

    def kill_controller(self, number):
        self.controllers[number].kill()
        self.controllers[number].wait()

    def make_leader(self, number):
        until(f"controller {number} leads", lambda: pilothouse("cluster", "transfer", "--to", str(number)).returncode == 0)
