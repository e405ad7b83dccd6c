"""What clients see in faults whose rules pull in opposite directions.

The tests are rows of `connection_tests.rs` and `checks/table_tests.rs`, and the start of a router. Each prints its
figures before it judges them, and works with every release from 0.10 on, so that releases can be compared.
"""

import collections
import contextlib
import pathlib
import socket
import struct
import time

import pytest

from support import hosts
from support.hosts import PORTS, sh, until
from support.scripted import Edge, Site, addresses, check, clients, run, succeed
from support.servers import host

REGULAR_AND_BACKUP = f"{addresses([1])} --backup {addresses([2])}"
# The controllers need three checks to learn whether a server is a standby.
LEARNING_S = 5


def show(figures):
    print(figures, end="; ", flush=True)


def small_site(network):
    site = Site(network, numbers=[1])
    site.start_server(2)
    return site


def balanced_edge(site):
    succeed(f"cluster services set api {addresses([1, 2])} --check tcp")
    edge = Edge(1, "api")
    until("the verdicts", lambda: site.verdicts("api") == ["passing"] * 2)
    edge.until_only(1, 2)
    return edge


def primary_edge(servers, path):
    succeed(f"cluster services set db {addresses([1])} --primary {check(path)}")
    edge = Edge(1, "db")
    until("the primary", lambda: edge.status()["outputs"][0]["addresses"][0]["primary"])
    succeed(f"cluster services set db {servers} --accept-risk strand-routers")
    until("the verdicts", lambda: edge.status()["outputs"][0]["addresses"][1]["verdict"])
    time.sleep(LEARNING_S)
    return edge


def may_drain(number):
    return run(f"cluster services drain {addresses([number])} --dry-run").returncode == 0


def reached_during(edge, seconds):
    with clients([edge]) as reached:
        time.sleep(seconds)
    return reached


def moves(number):
    return pathlib.Path(f"controller-{number}.log").read_text().count('kind="primary_changed"')


def close_at_once(connection, _peer):
    """A published container port does this once its application has stopped."""
    connection.shutdown(socket.SHUT_WR)
    with contextlib.suppress(OSError):
        connection.recv(4096)


def reset_soon(connection, _peer):
    time.sleep(0.1)
    connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
    connection.close()


def test_server_only_closes(network):
    site = small_site(network)
    edge = balanced_edge(site)
    site.servers[2].finish_request = close_at_once
    early = reached_during(edge, 10)
    late = reached_during(edge, 4)
    has_alarm = "address_failing" in run("check").stdout
    is_drainable = may_drain(1)
    show(f"{(early + late)[None]} of {(early + late).total()} clients failed, {has_alarm=}, {is_drainable=}")
    assert set(late) == {1} and has_alarm and not is_drainable


def test_server_resets_before_its_greeting(network):
    site = small_site(network)
    edge = balanced_edge(site)
    site.servers[2].finish_request = reset_soon
    with contextlib.ExitStack() as waiting:
        for _ in range(8):
            waiting.enter_context(socket.create_connection(("127.0.0.1", edge.port), 15))
        until("the alarm", lambda: f"{addresses([2])} is mute" in run("cluster status").stdout, 20)
    assert edge.spread() == {1}


@pytest.mark.long(part="applications")
def test_one_cancel_request(network):
    edge = balanced_edge(small_site(network))
    with socket.create_connection(("127.0.0.1", edge.port), 15) as cancel:
        cancel.sendall(b"\r\n")
        assert cancel.recv(1) == b""
    time.sleep(10)
    has_alarm = "address_failing" in run("check").stdout
    are_drainable = may_drain(1) and may_drain(2)
    reached = reached_during(edge, 2)
    show(f"{has_alarm=}, {are_drainable=}, clients reached {dict(reached)}")
    assert not has_alarm and are_drainable and None not in reached


@pytest.mark.parametrize(
    "promoted_after_s",
    [
        pytest.param(4, id="late_promotion"),
        pytest.param(0, id="early_promotion", marks=pytest.mark.long(part="applications")),
    ],
)
def test_last_controller(promoted_after_s, cluster):
    edge = primary_edge(REGULAR_AND_BACKUP, "primary")
    cluster.kill_controller(1)
    cluster.kill_controller(3)
    cluster.servers[1].stop()
    time.sleep(promoted_after_s)
    cluster.primaries = {2}
    began = time.monotonic()
    until("a client of the backup", lambda: edge.reached() == 2, 20)
    show(f"clients followed after {time.monotonic() - began:.1f} s")


@pytest.mark.long(part="applications")
@pytest.mark.parametrize(
    "servers",
    [
        pytest.param(REGULAR_AND_BACKUP, id="with_a_backup"),
        pytest.param(addresses([1, 2]), id="equal_writers"),
    ],
)
def test_shared_503(servers, network):
    site = small_site(network)
    primary_edge(servers, "ready")
    site.unready = {1, 2}
    time.sleep(6)
    site.unready = {1}
    until("the first recovery", lambda: site.verdicts("db")[1] == "passing")
    site.unready = set()
    time.sleep(5)
    show(f"{moves(1)} moves")
    assert moves(1) == 0


@pytest.mark.long(part="applications")
def test_shared_break(network):
    site = small_site(network)
    primary_edge(REGULAR_AND_BACKUP, "ready")
    for server in site.servers.values():
        server.stop()
    time.sleep(6)
    site.start_server(2)
    until("the first recovery", lambda: site.verdicts("db")[1] == "passing")
    site.start_server(1)
    time.sleep(5)
    show(f"{moves(1)} moves")
    assert moves(1) == 0


def lose_storage(_network):
    pathlib.Path("c3/data").rename("moved")


def cut_link(network):
    """Controller 3 still reaches the leader's server, and controller 2."""
    for near, far in (1, 3), (3, 1):
        for side in "sport", "dport":
            network.on(near).far(sh, f"ip rule add to {host(far)} {side} {PORTS['peer']} unreachable")


@pytest.mark.parametrize(
    "fault",
    [
        pytest.param(lose_storage, id="lost_storage"),
        pytest.param(cut_link, id="cut_link", marks=pytest.mark.long(part="applications")),
    ],
)
def test_outdated_controller(fault, network):
    Site(network)
    edge = primary_edge(REGULAR_AND_BACKUP, "ready")
    succeed(f"cluster services drain {addresses([2])}")
    fault(network)
    # There is no state to wait for, because 0.10 does not notice lost storage.
    time.sleep(4)
    succeed(f"cluster services undrain {addresses([2])}")
    until("the drain", lambda: run(f"cluster services drain {addresses([1])}").returncode == 0)
    edge.until_only(2)
    reached = reached_during(edge, 12)
    show(f"it moved the primary {moves(3)} times, clients reached {dict(reached)}")
    assert moves(3) == 1 and set(reached) == {2}


def stopped_edge():
    edge = primary_edge(addresses([1, 2]), "primary")
    edge.process.terminate()
    edge.process.wait()
    return edge


def start_again(edge):
    edge.process = hosts.start(edge.home, *edge.process.args)
    until("its forwarder", lambda: edge.status()["outputs"][0]["addresses"])


def test_router_boots_after_a_switchover(network):
    site = small_site(network)
    edge = stopped_edge()
    site.primaries = {2}
    until("the switchover", lambda: moves(1) == 1)
    sh("ip route add unreachable 10.9.2.0/24")
    start_again(edge)
    # The router's pauses grow meanwhile. These clients must not use the wait up.
    assert set(reached_during(edge, 8)) == {None}
    sh("ip route delete unreachable 10.9.2.0/24")
    reached = collections.Counter(edge.reached() for _ in range(3)) + reached_during(edge, 4)
    show(f"{reached[1]} of {reached.total()} clients reached the former primary")
    assert set(reached) == {2}


@pytest.mark.parametrize(
    "signal",
    [
        pytest.param("STOP", id="frozen"),
        pytest.param("KILL", id="dead", marks=pytest.mark.long(part="applications")),
    ],
)
def test_router_starts_without_controllers(signal, network):
    site = small_site(network)
    edge = stopped_edge()
    sh(f"kill -{signal} {site.controllers[1].pid}")
    start_again(edge)
    waits_s = []
    for _ in range(50):
        began = time.monotonic()
        assert edge.reached() == 1
        waits_s.append(time.monotonic() - began)
    show(f"the first client took {waits_s[0]:.2f} s, and the others at most {max(waits_s[1:]):.2f} s")
