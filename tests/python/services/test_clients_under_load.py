"""Clients of a router lose no request while health checks fail and hosts are replaced."""

import base64
import concurrent.futures
import json
import os
import pathlib
import time
from typing import NamedTuple

import pytest

from support import hosts
from support.cluster import Cluster
from support.fronts import ROUTER, Router, connections, done, start_haproxies
from support.hosts import Network, sh, start, until
from support.loads import Load, fetch, plain
from support.servers import NUMBERS, get, host, start_etcd, web_servers

# A write to etcd may have to wait for elections.
ELECTION_TIMEOUT_S = 30
GRACE_S = 15


class Pace(NamedTuple):
    # Requests a second of each kind of client, and the time for a response.
    rate: int
    timeout_s: int
    check_timeout_s: int

    @property
    def web_check(self):
        return f'{{ url = "http://{{address}}/readyz", timeout_s = {self.check_timeout_s} }}'


# It can share a busy machine: no health check times out by chance.
GENTLE = Pace(rate=6, timeout_s=10, check_timeout_s=3)
BRISK = Pace(rate=24, timeout_s=3, check_timeout_s=1)

pytestmark = pytest.mark.parametrize(
    "pace",
    [
        pytest.param(GENTLE, id="gentle"),
        pytest.param(BRISK, id="brisk", marks=[pytest.mark.long(part="applications"), pytest.mark.alone]),
    ],
)


@pytest.fixture(autouse=True)
def network():
    """All servers share one far host."""
    return Network()


def start_cluster(port, check):
    """Uses flags, as the README does. Port 81 is a second service, without a health check."""

    def flags(number):
        return ["--check", f"app={check}", "--service", f"app={host(number)}:{port}", "--service", f"web={host(number)}:81"]

    cluster = Cluster(flags=flags)
    until("the services", lambda: hosts.pilothouse("cluster", "services").stdout.count(f":{port} ") >= 3)
    router = Router(flags=["--forward", "app=127.0.0.1:7100", "--forward", "web=127.0.0.1:7101"])
    router.wait_for("app", passing=NUMBERS)
    return cluster, router


def assert_no_failure(load, pace):
    load.end()
    report = "; ".join(f"{front} {kind} {load.failed(front, kind)} of {len(sent)}" for (front, kind), sent in load.requests.items())
    assert all(len(sent) > pace.rate for sent in load.requests.values()), report
    assert load.failed(ROUTER, "new") == load.failed(ROUTER, "kept") == 0, (report, load.errors(ROUTER))
    return f"failed: {report}"


def test_no_check_takes_the_service_away(network, pace):
    mode = ["ready"]

    def status(_, request):
        if request.path != "/readyz":
            return 200
        while mode[0] == "hanging":
            time.sleep(0.05)
        return 200 if mode[0] == "ready" else 503

    web_servers(network, NUMBERS, 80, status)
    cluster, router = start_cluster(80, pace.web_check)
    ports = {ROUTER: 7100} | {name: front.port for name, front in start_haproxies(80, "/readyz").items()}
    load = Load(ports, plain, lambda connection: fetch(connection, "/0.5"), pace.rate, pace.timeout_s, kept_interval_s=1).start()
    for mode[0], passing in ("failing", []), ("ready", NUMBERS), ("hanging", []):
        router.wait_for("app", passing)
        time.sleep(2)
    for controller in cluster.controllers.values():
        controller.kill()
    until("no verdicts", lambda: not router.judged("app", "failing"))
    time.sleep(2)
    print(assert_no_failure(load, pace))


def test_failing_server_keeps_connections_for_the_grace(network, pace):
    unready = set()
    web_servers(network, NUMBERS, 80, lambda number, request: 503 if number in unready and request.path == "/readyz" else 200)
    _, router = start_cluster(80, pace.web_check)
    router.add({"output": {"forward": [{"service": "app", "listen": "127.0.0.1:7102", "grace_s": GRACE_S}]}})
    clients = []

    def on_victim():
        return connections(router.process, f"{host(1)}:80")

    def connect():
        clients.append(plain(7102, pace.timeout_s))
        fetch(clients[-1], "/0")
        return on_victim() >= 2

    until("connections to the victim", connect)
    began = time.monotonic()
    unready.add(1)
    until("the first reset", lambda: time.sleep(0.3) or on_victim() < 2)
    kept_s = time.monotonic() - began
    assert kept_s >= GRACE_S, kept_s
    until("the last reset", lambda: on_victim() == 0)
    print(f"reset after {kept_s:.0f} s")


def test_replaced_hosts_lose_no_request(network, pace):
    """Each host has an etcd and a slow web server. HAProxy has no such command, so it is no control here."""
    old, response_s, grace = ((1,), 2, "6s") if pace == GENTLE else ((1, 2, 3), 20, "30s")
    members = range(1, 4 + len(old))
    etcds = {number: start_etcd(network, number, members) for number in members}
    web_servers(network, members, 81)
    until("etcd", lambda: all(get(f"http://{host(number)}:2379/health")["health"] == "true" for number in members))
    etcdctl = f"etcdctl --endpoints {','.join(f'{host(number)}:2379' for number in members)}"
    ids = {one["name"]: f"{one['ID']:x}" for one in json.loads(sh(f"{etcdctl} member list -w json"))["members"]}
    until("etcd's leader on a host that stays", lambda: sh(f"{etcdctl} move-leader {ids['e4']}"))

    cluster, _ = start_cluster(2379, '{ url = "http://{address}/health", timeout_s = 5 }')
    start("watch", "etcdctl", "--endpoints", "127.0.0.1:7100", "watch", "-w", "json", "--rev=1", "--prefix", "key-")
    written = []

    def put(connection):
        key = base64.b64encode(b"key-" + os.urandom(8)).decode()
        fetch(connection, "/v3/kv/put", json.dumps({"key": key}))
        written.append(key)

    load = Load({ROUTER: 7100}, plain, put, pace.rate, timeout_s=ELECTION_TIMEOUT_S).start()
    pool = concurrent.futures.ThreadPoolExecutor(4)
    for number in old:
        cluster.add_controller(number + 3)
        # More than there are addresses, so that one comes from the old host.
        downloads = [pool.submit(fetch, plain(7101, pace.timeout_s), f"/{response_s}") for _ in range(4)]
        done("cluster", "replace", str(number), "--peer", f"https://{cluster.peer(number + 3)}", "--yes", "--grace", grace)
        assert [len(one.result()) for one in downloads] == [10 * response_s] * 4
        # Routers end the remaining connections within two seconds.
        time.sleep(3)
        # It refuses for some seconds after a change, and a removal that seems to fail may have worked.
        members_left = f"etcdctl --endpoints {host(4)}:2379 member"
        removal = f"{members_left} remove {ids[f'e{number}']} >&2; {members_left} list"
        until("etcd removes its member", lambda number=number, removal=removal: f" e{number}," not in sh(removal))
        etcds[number].kill()
    print(f"{assert_no_failure(load, pace)}; the watch has each of {assert_each_event_once(written)} events once")


def assert_each_event_once(written):
    """Compares revisions, because a client that retries may write its key twice."""

    def all_events():
        lines = [line for line in pathlib.Path("watch.log").read_text().splitlines() if line.startswith('{"Header"')]
        events = [event["kv"] for line in lines for event in json.loads(line)["Events"]]
        return {event["key"] for event in events} >= set(written) and events

    revisions = [event["mod_revision"] for event in until("all events", all_events)]
    assert revisions == list(range(2, 2 + len(revisions))), revisions
    return len(revisions)
