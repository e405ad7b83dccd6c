#!/usr/bin/env python3
"""Tests Python routers with a real cluster: they register, follow changes of its members and fail over, and no list is
empty. Over TLS they verify the signatures of each list.

Usage: check.py BINARY. Run with a Python that has the packages of requirements.txt. Everything listens on loopback.
"""

import contextlib
import json
import os
import pathlib
import socket
import subprocess
import sys
import tempfile
import threading
import time

HERE = pathlib.Path(__file__).resolve().parent
PROTO = HERE.parent.parent / "proto" / "router.proto"
SOON_S = 30


def wait_for(what, condition, within_s=SOON_S):
    """Polls the condition until it returns a result. Fails after the deadline, with the last observation."""
    ends = time.monotonic() + within_s
    while True:
        found, seen = condition()
        if found:
            return found
        if time.monotonic() > ends:
            raise SystemExit(f"not within {within_s} s: {what}; last seen: {seen}")
        time.sleep(0.05)


def free_ports(count, first=10_000):
    """Free ports below the system's range for outgoing connections, so that no connection takes them meanwhile."""
    ports, port = [], first + os.getpid() % 5_000
    while len(ports) < count:
        port += 1
        with socket.socket() as probe:
            try:
                probe.bind(("127.0.0.1", port))
                ports.append(port)
            except OSError:
                pass
    return ports


@contextlib.contextmanager
def running(*command):
    """A process without output, which is stopped at the end."""
    with subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as process:
        try:
            yield process
        finally:
            process.terminate()


class Cluster:
    """Controllers over plain text."""

    scheme = "http"
    # Scripts that run at the same time use different ranges.
    first_port = 10_000
    client = {"PILOTHOUSE_INSECURE": "yes"}

    def __init__(self, binary, folder):
        self.binary, self.folder = binary, pathlib.Path(folder)
        ports = free_ports(16, self.first_port)
        self.ports = [dict(zip(("peer", "router", "admin", "http"), ports[at : at + 4])) for at in range(0, 16, 4)]
        self.running = {}
        self.environment = {name: value for name, value in os.environ.items() if not name.startswith("PILOTHOUSE_")}

    def start(self, place, bootstrap):
        listen = "".join(f'{name} = "127.0.0.1:{port}"\n' for name, port in self.ports[place].items())
        name = f"controller-{place + 1}"
        config = self.folder / f"{name}.toml"
        data = f'name = "{name}"\ndata_dir = "{self.folder / name}"\n'
        config.write_text(f"{data}{bootstrap}\n[listen]\n{listen}[tls]\n{self.tls(place)}\n")
        with open(self.folder / f"{name}.log", "ab") as log:
            command = [self.binary, "controller", "run", "--config", config]
            self.running[place] = subprocess.Popen(
                command, stdin=subprocess.DEVNULL, stdout=log, stderr=log, env=self.environment
            )

    def tls(self, _place):
        return "insecure = true"

    def found(self):
        member = '{{ id = {}, name = "controller-{}", peer = "{}" }}'
        members = ", ".join(member.format(place + 1, place + 1, self.address(place, "peer")) for place in range(3))
        self.founders = [f"id = {place + 1}\ninitial_members = [{members}]" for place in range(3)]
        self.again()

    def again(self):
        """Starts the three founding controllers."""
        for place, bootstrap in enumerate(self.founders):
            self.start(place, bootstrap)
        wait_for("three members are up", lambda: self.up(3))

    def up(self, count):
        answer = self.cli("cluster", "status", "-o", "json")
        status = json.loads(answer.stdout or "{}")
        alive = [member for member in status.get("members", []) if member["state"] == "up"]
        return status.get("leader") and len(alive) == count and status, answer

    def address(self, place, surface="router"):
        return f"{self.scheme}://127.0.0.1:{self.ports[place][surface]}"

    def cli(self, *arguments):
        endpoints = ",".join(self.address(place, "admin") for place in self.running)
        environment = {**self.environment, "PILOTHOUSE_ENDPOINT": endpoints, **self.client}
        command = [self.binary, *arguments]
        return subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, text=True, env=environment)

    def done(self, *arguments):
        answer = self.cli(*arguments)
        if answer.returncode != 0:
            raise SystemExit(f"{arguments}: {answer}")

    def kill(self, place):
        process = self.running.pop(place)
        process.kill()
        process.wait()


class SecureCluster(Cluster):
    """Controllers with TLS. Issues certificates for them and their clients."""

    scheme = "https"

    def __init__(self, binary, folder):
        super().__init__(binary, folder)
        self.pki("init", "--trust-domain", "example.org")
        for place in range(len(self.ports)):
            self.certified("controller", place + 1, "--dns", "localhost")
        self.client = {"PILOTHOUSE_CONFIG": str(self.folder / "client.toml")}
        (self.folder / "client.toml").write_text(f'[tls]\ndir = "{self.certified("admin", "alice")}"\n')

    def pki(self, command, *arguments):
        options = ["--dir", self.folder / "ca", *map(str, arguments)]
        subprocess.run([self.binary, "pki", command, *options], check=True, capture_output=True, env=self.environment)

    def certified(self, role, name, *options):
        """Creates a directory with a new key and certificate."""
        directory = self.folder / f"{role}-{name}-tls"
        self.pki("issue", role, name, "--out", directory, *options)
        return directory

    def tls(self, place):
        return f'dir = "{self.folder / f"controller-{place + 1}-tls"}"'


class Router:
    """A process of router.py and its output so far."""

    def __init__(self, name, protocol, seed, tls=None):
        self.name, self.events = name, []
        command = [sys.executable, HERE / "router.py", "--proto", PROTO, "--id", name, "--seed", seed]
        if tls:
            files = {"--ca": "ca-controllers.pem", "--certificate": "certificate.pem", "--key": "key.pem"}
            command += [part for option, name in files.items() for part in (option, tls / name)]
        self.process = subprocess.Popen(
            [*command, "--protocol", str(protocol)], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
        )
        self.reads = threading.Thread(target=self.read, daemon=True)
        self.reads.start()

    def read(self):
        for line in self.process.stdout:
            self.events.append(json.loads(line))

    def all(self, event):
        return [record for record in self.events if record["event"] == event]

    def holds(self, addresses, *, not_from=None):
        """Waits until the last list has exactly these addresses."""

        def right():
            lists = self.all("list")
            held = lists and sorted(lists[-1]["addresses"]) == sorted(addresses)
            return held and lists[-1]["address"] != not_from and lists[-1], self.events

        return wait_for(f"{self.name} holds {addresses}", right)

    def stop(self):
        self.process.stdin.write("stop\n")
        self.process.stdin.close()
        code = self.process.wait(timeout=SOON_S)
        self.reads.join()
        assert code == 0, f"{self.name} exited with {code}"
        assert all(record["addresses"] for record in self.all("list")), self.events
        # A follower may still be writing the first list when the router connects.
        assert {record["reason"] for record in self.all("refused")} <= {"not_ready"}, self.events
        assert self.all("list_refused") == [], self.events


def check(cluster, routers):
    leader = cluster.up(3)[0]["leader"] - 1
    seed, spare = (leader + 1) % 3, (leader + 2) % 3
    # Their only seed is a follower; they learn the other controllers from the list.
    for protocol in (1, 2):
        routers.append(Router(f"python-{protocol}", protocol, cluster.address(seed)))
    places = [0, 1, 2]
    for router in routers:
        first = router.holds([cluster.address(place) for place in places])
        assert first["address"] == cluster.address(seed), first
        assert router.all("registered")[0]["effect"] == "EFFECT_NEW", router.events
    listed = json.loads(cluster.cli("routers", "list", "-o", "json").stdout)["routers"]
    shown = {router["id"]: (router["registered"], router["protocol"]) for router in listed}
    assert shown == {"python-1": (True, 1), "python-2": (True, 2)}, listed
    print("routers registered and hold the list")

    add_fourth(cluster)
    for router in routers:
        router.holds([cluster.address(place) for place in (0, 1, 2, 3)])
    cluster.done("cluster", "demote", "--yes", str(spare + 1))
    cluster.done("cluster", "remove", "--yes", str(spare + 1))
    cluster.kill(spare)
    left = [cluster.address(place) for place in (leader, seed, 3)]
    for router in routers:
        router.holds(left)
    print("routers followed a member that joined and one that left")

    cluster.kill(seed)
    moved = f"http://localhost:{cluster.ports[3]['router']}"
    for router in routers:
        router.holds(left, not_from=cluster.address(seed))
        assert router.all("lost"), router.events
    cluster.done("cluster", "readdress", "4", "--router", moved)
    for router in routers:
        router.holds([cluster.address(leader), cluster.address(seed), moved])
        router.stop()
    print("routers failed over and followed changes there; no list was empty or older")


def check_endorsed(cluster, routers):
    """A majority of the voters signed every list that this router adopts."""
    routers.append(Router("python-tls", 2, cluster.address(0), cluster.certified("router", "python-tls")))
    (router,) = routers
    router.holds([cluster.address(place) for place in range(3)])
    add_fourth(cluster)
    router.holds([cluster.address(place) for place in range(4)])
    router.stop()
    for held in router.all("list"):
        assert held["rank"] == 3 and len(held["signers"]) >= 2 and not held["rejected"], held
    print("over TLS, a majority signed every list")


def add_fourth(cluster):
    cluster.start(3, "join = true")
    peer = cluster.address(3, "peer")
    wait_for("the new controller is added", lambda: added(cluster.cli("cluster", "add", "--peer", peer, "--wait")))
    cluster.done("cluster", "promote", "4", "--wait")


def added(answer):
    return answer.returncode == 0, answer


def run(kind, checked, binary):
    with tempfile.TemporaryDirectory() as folder:
        cluster, routers = kind(binary, folder), []
        try:
            cluster.found()
            checked(cluster, routers)
        except BaseException:
            for log in sorted(cluster.folder.glob("*.log")):
                print(f"--- {log.name}\n" + "\n".join(log.read_text().splitlines()[-20:]))
            raise
        finally:
            for process in [*cluster.running.values(), *(router.process for router in routers)]:
                process.kill()
                process.wait()


def main():
    binary = os.path.abspath(sys.argv[1])
    run(Cluster, check, binary)
    run(SecureCluster, check_endorsed, binary)


if __name__ == "__main__":
    main()
