#!/usr/bin/env python3
"""Tests Python routers with a real cluster: they register, follow changes of its members and fail over, and no list is
empty. Over TLS they verify the signatures of each list, and renew their certificates.

Usage: check.py BINARY. Run with a Python that has the packages of requirements.txt. Everything listens on loopback.
"""

import json
import os
import subprocess
import sys
import threading

from support.harness import HERE, PROTO, SOON_S, Cluster, SecureCluster, run, wait_for


class IssuingCluster(SecureCluster):
    """Its controllers can renew the certificates of routers."""

    def certified(self, role, name, *options):
        issuer = ["--with-router-issuer"] if role == "controller" else []
        return super().certified(role, name, *options, *issuer)


class Router:
    """A process of router.py and its output so far."""

    def __init__(self, folder, name, protocol, seed, tls=None, options=()):
        self.name, self.events = name, []
        command = [sys.executable, HERE / "router.py", "--proto", PROTO, "--id", name, "--seed", seed]
        command += ["--data-dir", folder / name, *options]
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

    def first(self, event):
        """Waits for an event of this kind."""
        return wait_for(f"{self.name} reports {event}", lambda: (self.all(event), self.events))[0]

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
        # The slower of two sessions may deliver a list late.
        assert {record["reason"] for record in self.all("list_refused")} <= {"stale"}, self.events


def check(cluster, routers):
    leader = cluster.up(3)[0]["leader"] - 1
    seed, spare = (leader + 1) % 3, (leader + 2) % 3
    # Their only seed is a follower; they learn the other controllers from the list.
    for protocol in (1, 2):
        routers.append(Router(cluster.folder, f"python-{protocol}", protocol, cluster.address(seed)))
    places = [0, 1, 2]
    for router in routers:
        router.holds([cluster.address(place) for place in places])
        first = router.first("list")
        assert first["address"] == cluster.address(seed), first
        assert router.first("registered")["effect"] == "EFFECT_NEW", router.events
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
        router.first("lost")
    cluster.done("cluster", "set-address", "4", "--router", moved)
    for router in routers:
        router.holds([cluster.address(leader), cluster.address(seed), moved])
        router.stop()
    print("routers failed over and followed changes there; no adopted list was empty or older")


def check_endorsed(cluster, routers):
    """A majority of the voters signed every list that this router adopts."""
    tls = cluster.certified("router", "python-tls")
    routers.append(Router(cluster.folder, "python-tls", 2, cluster.address(0), tls))
    (router,) = routers
    router.holds([cluster.address(place) for place in range(3)])
    add_fourth(cluster)
    router.holds([cluster.address(place) for place in range(4)])
    router.stop()
    for held in router.all("list"):
        assert held["rank"] == 3 and len(held["signers"]) >= 2 and not held["rejected"], held
    print("over TLS, a majority signed every list")

    before = (tls / "certificate.pem").read_bytes()
    router = Router(cluster.folder, "python-tls", 2, cluster.address(0), tls, ["--renew-after=0"])
    routers.append(router)
    router.first("renewed")
    router.stop()
    assert (tls / "certificate.pem").read_bytes() != before
    print("the router renewed its certificate")


def add_fourth(cluster):
    cluster.start(3, "join = true")
    peer = cluster.address(3, "peer")
    wait_for("the new controller is added", lambda: added(cluster.cli("cluster", "add", "--peer", peer, "--wait")))
    cluster.done("cluster", "promote", "4", "--wait")


def added(answer):
    return answer.returncode == 0, answer


def main():
    binary = os.path.abspath(sys.argv[1])
    run(Cluster, check, binary)
    run(IssuingCluster, check_endorsed, binary)


if __name__ == "__main__":
    main()
