"""Real controllers and routers on the hosts of a switch, and clients that record what the cluster tells them."""

import contextlib
import glob
import itertools
import json
import os
import pathlib
import subprocess
import sys
import threading
import time

import grpc

from switch import address, on

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[1] / "python"))
from support.harness import PROTO, controller_keys, founder, wait_for
from router import generated

MESSAGES, STUBS = generated(PROTO)
HOSTS = range(1, 6)
# A controller keeps 64 MiB free, and warns below 512.
DISK_MIB = 700
WRITE_EVERY_S = 0.1


def connect(at):
    return grpc.insecure_channel(at, [("grpc.use_local_subchannel_pool", 1), ("grpc.enable_http_proxy", 0)])


def register(channel, router, within_s, labels=None):
    request = MESSAGES.RegisterRequest(router_id=router, boot_id=os.urandom(16), sequence=1, labels=labels)
    STUBS.RouterControlStub(channel).Register(request, timeout=within_s)


class Daemon:
    """A process with its own folder."""

    def __init__(self, binary, kind, folder):
        self.folder, self.data, self.config, self.log = folder, folder / "data", folder / "config.toml", folder / "log"
        self.command, self.process = [binary, kind, "run", "--config", self.config], None
        folder.mkdir()

    def configure(self, settings):
        self.config.write_text(f'data_dir = "{self.data}"\n{settings}\n[tls]\ninsecure = true\ninsecure_off_loopback = true\n')

    def runs(self):
        return self.process and self.process.poll() is None

    def start(self, *wrapper):
        if not self.runs():
            with self.log.open("ab") as log:
                self.process = subprocess.Popen([*wrapper, *self.command], stdin=subprocess.DEVNULL, stdout=log, stderr=log)

    def kill(self):
        self.process.kill()
        self.process.wait()


class Controller(Daemon):
    """It has its own host, disk and clock."""

    def __init__(self, binary, folder, host):
        super().__init__(binary, "controller", folder / f"controller-{host}")
        self.host, self.id, self.disk, self.clock = host, host, self.folder / "disk", self.folder / "clock"
        self.data = self.disk / "data"
        self.disk.mkdir()
        subprocess.run(["mount", "-t", "tmpfs", "-o", f"size={DISK_MIB}m", "tmpfs", self.disk], check=True)
        self.clock.write_text("+0")
        (library,) = glob.glob("/usr/lib/*/faketime/libfaketimeMT.so.1")
        faked = f"LD_PRELOAD={library} FAKETIME_TIMESTAMP_FILE={self.clock} FAKETIME_CACHE_DURATION=1 DONT_FAKE_MONOTONIC=1"
        self.command = [*on(host), "env", *faked.split(), *self.command]
        self.enter(founder(host, [f"http://{address(other)}:7001" for other in HOSTS]))

    def enter(self, bootstrap):
        keys = controller_keys(self.host, bootstrap, {"peer": 7001, "router": 7002, "admin": 7003}, address(self.host))
        self.configure(f"{keys}raft.snapshot_every_entries = 200")


class Router(Daemon):
    """It has one seed, and records each list that its data plane gets."""

    def __init__(self, binary, folder, number):
        super().__init__(binary, "router", folder / f"router-{number}")
        self.number, self.histories = number, []
        # Real routers have their own processors. Here, hundreds that save a list at once would starve the switch and the
        # controllers for seconds, whatever the fault is.
        self.command = ["nice", "-n", "19", *self.command]
        self.begin_history()

    def begin_history(self):
        """It has its own files, because the command of a killed router may still write."""
        history = self.folder / f"history-{len(self.histories)}"
        history.touch()
        self.histories.append(history)
        self.configure(
            f'id = "router-{self.number}"\nseeds = ["http://{address(HOSTS[self.number % len(HOSTS)])}:7002"]\n'
            f'output.json_file = "{history}.json"\noutput.on_change = "echo $(cat {history}.json) >> {history}"'
        )

    def lists(self):
        """Those of each history."""
        return [[json.loads(line) for line in history.read_text().splitlines()] for history in self.histories]


class World:
    def __init__(self, binary, folder, routers, switch, chance):
        self.binary, self.switch, self.chance = binary, switch, chance
        self.controllers = [Controller(binary, folder, host) for host in HOSTS]
        self.routers = [Router(binary, folder, number) for number in range(routers)]
        # Times and ids of acknowledged registrations, and every list that a controller sent.
        self.acknowledged, self.sent, self.numbers = [], [], itertools.count()
        self.replaced = 0
        # The process of the latest change of the membership.
        self.changing = None
        for daemon in self.controllers + self.routers:
            daemon.start()
        for host, client in itertools.product(HOSTS, (self.write, self.watch)):
            threading.Thread(target=self.keep, args=(host, client), daemon=True).start()

    @staticmethod
    def keep(host, client):
        while True:
            with contextlib.suppress(grpc.RpcError), connect(f"{address(host)}:7002") as channel:
                client(channel)
            time.sleep(WRITE_EVERY_S)

    def write(self, channel):
        for number in self.numbers:
            register(channel, f"write-{number}", within_s=2)
            self.acknowledged.append((time.monotonic(), f"write-{number}"))
            time.sleep(WRITE_EVERY_S)

    def watch(self, channel):
        for update in STUBS.RouterControlStub(channel).Watch(MESSAGES.WatchRequest(protocol_min=2, protocol_max=2), timeout=10):
            self.sent.append(MESSAGES.ControllerList.FromString(update.list))

    def command(self, line):
        endpoints = ",".join(f"http://{address(host)}:7003" for host in HOSTS)
        return [self.binary, *line.split(), "--json", "--config", self.controllers[0].config, "--endpoint", endpoints]

    def until(self, line, holds=lambda _: True, within_s=120):
        """Repeats a command until it succeeds and its result is as expected."""

        def attempt():
            done = subprocess.run(self.command(line), stdin=subprocess.DEVNULL, capture_output=True, text=True)
            return done.returncode == 0 and holds(result := json.loads(done.stdout)) and result, done.stdout + done.stderr

        return wait_for(line, attempt, within_s)

    def heal(self):
        """Restarts controllers as a supervisor would, and waits until all vote again. Returns the leader."""

        def is_whole(status):
            for controller in self.controllers:
                controller.start()
            for member in status["members"]:
                if member["role"] == "learner":
                    subprocess.run(self.command(f"cluster promote {member['id']}"), capture_output=True)
            return status["failure_tolerance"] == 2 and len(status["voter_sets"]) == 1

        for controller in self.controllers:
            controller.start()
        leader = self.until("cluster status", is_whole)["leader"]
        return next(controller for controller in self.controllers if controller.id == leader)
