"""Waits, ports and configurations, and the cluster on loopback that the scripts beside this folder use."""

import contextlib
import json
import os
import pathlib
import socket
import subprocess
import tempfile
import time

HERE = pathlib.Path(__file__).resolve().parents[1]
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
        with socket.socket() as probe, contextlib.suppress(OSError):
            probe.bind(("127.0.0.1", port))
            ports.append(port)
    return ports


def founder(number, peers):
    """The keys with which controller `number` founds a cluster. `peers` are the addresses of all, from id 1 on."""
    members = (f'{{ id = {other}, name = "controller-{other}", peer = "{peer}" }}' for other, peer in enumerate(peers, 1))
    return f"id = {number}\ninitial_members = [{', '.join(members)}]"


def controller_keys(number, bootstrap, ports, host="127.0.0.1"):
    """A configuration without `data_dir` and `tls`."""
    listen = "".join(f'listen.{name} = "{host}:{port}"\n' for name, port in ports.items())
    return f'name = "controller-{number}"\n{listen}{bootstrap}\n'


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

    def __init__(self, binary, folder):
        self.binary, self.folder = binary, pathlib.Path(folder)
        ports = free_ports(16, self.first_port)
        self.ports = [dict(zip(("peer", "router", "admin", "http"), ports[at : at + 4])) for at in range(0, 16, 4)]
        self.running = {}
        self.client = {"PILOTHOUSE_INSECURE": "yes"}
        self.environment = {name: value for name, value in os.environ.items() if not name.startswith("PILOTHOUSE_")}
        # Commands leave their notes here, and not in the directory of the user who runs the tests.
        self.environment["XDG_CONFIG_HOME"] = str(self.folder.absolute())

    def start(self, place, bootstrap):
        name = f"controller-{place + 1}"
        config, keys = self.folder / f"{name}.toml", controller_keys(place + 1, bootstrap, self.ports[place])
        config.write_text(f'data_dir = "{self.folder / name}"\n{keys}[tls]\n{self.tls(place)}\n')
        with open(self.folder / f"{name}.log", "ab") as log:
            command = [self.binary, "controller", "run", "--config", config]
            self.running[place] = subprocess.Popen(
                command, stdin=subprocess.DEVNULL, stdout=log, stderr=log, env=self.environment
            )

    def tls(self, _place):
        return "insecure = true"

    def found(self):
        peers = [self.address(place, "peer") for place in range(3)]
        self.founders = [founder(place + 1, peers) for place in range(3)]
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
        return subprocess.run(
            command, stdin=subprocess.DEVNULL, capture_output=True, text=True, env=environment, check=False
        )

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
