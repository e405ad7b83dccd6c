"""Writers move only for a reason, and commands say so first. Also: false alarms, and the removal of a service."""

import json
import pathlib
import re
import socket
import threading
import time

import pytest

from support.forwarders import forwarder, router_with, spread
from support.fronts import report
from support.hosts import until
from support.loads import plain
from support.maintenance import DRAIN, REPLACE, UNDRAIN, Command, stored
from support.scripted import Edge, Site, addresses, check, clients, refused, run, succeed
from support.servers import NUMBERS, host

WITH_BACKUP = f"cluster services set db {addresses([1])} --backup {addresses([2])} --primary --check tcp"
HAPROXY = "\n[[output.template]]\nsource = 'builtin:haproxy'\ndestination = 'backends.cfg'\n"
under_any_leader = pytest.mark.parametrize(
    "older",
    [
        pytest.param([], id="this_build"),
        pytest.param(NUMBERS, id="previous_release", marks=pytest.mark.long(part="applications")),
    ],
)


def with_backup(network, older):
    site = Site(network, older=older)
    succeed(WITH_BACKUP)
    edge = Edge(1, "db")
    edge.until_only(1)
    return site, edge


def lone_site(network, *flags):
    """One controller with these flags, and two servers."""
    site = Site(network, numbers=[1])
    site.start_server(2)
    site.kill_controller(1)
    site.start_controller(1, *flags)
    succeed("check --wait")
    return site


def announced(line):
    """The moves of a primary that a command names, by the numbers of the servers."""
    moves = re.findall(r"moves the primary of db from \S+\.(\d):\d+ to \S+\.(\d):", succeed(line).stderr)
    return [(int(old), int(new)) for old, new in moves]


@under_any_leader
def test_replacement_stops_under_any_leader(network, older):
    site, edge = with_backup(network, older)
    site.start_server(4)
    site.add_controller(4)
    refused(f"cluster services set db {addresses([1, 2, 4])}", "second primary")
    for flags in "--dry-run", "--accept-risk strand-routers", "":
        hint = refused(f"{REPLACE} {flags}", "nothing has moved").stderr
    assert stored() == {"db": addresses([1, 2]).split()}
    assert edge.spread() == {1}
    # The lines must hold even for an operator who starts the new server too late.
    site.servers[4].stop()
    threading.Timer(4, site.start_server, [4]).start()
    with clients([edge]) as reached:
        for line in re.findall("pilothouse (cluster services .*)", hint):
            succeed(line)
        succeed(REPLACE)
    assert 2 not in reached, reached
    assert edge.spread() == {4}
    assert stored() == {"db": addresses([4, 2]).split()}


@under_any_leader
def test_moves_are_announced_under_any_leader(network, older):
    site, edge = with_backup(network, older)
    until("the verdicts", lambda: site.verdicts("db") == ["passing"] * 2)
    exchange = f"cluster services set db --backup {addresses([1])}"
    for line in DRAIN, "cluster drain 1", exchange:
        assert announced(f"{line} --dry-run") == [(1, 2)], line
    for line in f"cluster services drain {addresses([2])}", "cluster drain 2", "cluster remove 1", WITH_BACKUP:
        assert announced(f"{line} --dry-run") == [], line
    assert edge.spread() == {1}
    assert announced(DRAIN) == [(1, 2)]
    assert edge.spread() == {2}
    assert announced(f"{UNDRAIN} --dry-run") == []
    if not older:
        assert_failback_is_announced()


def assert_failback_is_announced():
    succeed("cluster services set db --failback")
    assert announced(f"{UNDRAIN} --dry-run") == [(2, 1)]
    assert announced("cluster drain 1 --yes") == []
    assert announced(f"{UNDRAIN} --wait") == []
    assert announced("cluster undrain 1") == [(2, 1)]


def test_late_server_gets_no_writers_unasked(cluster):
    succeed(f"cluster services set db {addresses([1])} --primary --check tcp")
    edge = Edge(1, "db")
    cluster.add_controller(4)
    replacing = Command("replace", REPLACE).says("will wait for your switchover").says("accepts no connections")
    cluster.start_server(4)
    replacing.ends(1, f"switch over with `pilothouse {DRAIN}`")
    assert edge.spread() == {1}
    succeed(DRAIN)
    succeed(REPLACE)
    assert edge.spread() == {4}


def test_failing_output_is_named_by_a_drain(network):
    lone_site(network)
    succeed(f"cluster services set api {addresses([1, 2])} --check tcp")
    broken = pathlib.Path("broken").absolute()
    router_with(f"{HAPROXY}check = 'test ! -e {broken}'\n")
    until("the first file", lambda: "1 of 1 connected" in run("check --routers").stdout)
    broken.touch()
    draining = Command("drain", DRAIN).says("an output of edge fails")
    broken.unlink()
    draining.ends(0)


def test_healthy_server_is_not_mute(network):
    site = lone_site(network)
    succeed(f"cluster services set api {addresses([1, 2])} {check('ready')}")
    router_with(forwarder("api", 7100, "balance = 'sticky'"))
    until("the verdicts", lambda: succeed("routers show edge").stdout.count("passing") == 2)
    (own,) = spread(7100)
    # The server closes the connection after an empty request, as PostgreSQL does after a cancel.
    with socket.create_connection(("127.0.0.1", 7100), 15) as cancel:
        cancel.sendall(b"\r\n")
        assert cancel.recv(1) == b""
    site.servers[own].is_frozen = True
    waiting = [plain(7100, 15) for _ in range(3)]
    waiting[0].request("GET", "/")
    # A forwarder takes 3 s to find a server mute.
    time.sleep(5)
    assert "mute" not in run("status --home edge").stdout
    succeed(f"cluster services drain {addresses([3 - own])} --dry-run")
    # These confirm it, but only if the sticky forwarder has not moved.
    for connection in waiting[1:]:
        connection.request("GET", "/")
    until("the alarm", lambda: "mute" in run("check").stdout)
    assert spread(7100) == {3 - own}


def test_tcp_check_of_a_flag_excuses_no_bad_status(network):
    site = lone_site(network, "--check=raw=tcp")
    succeed(f"cluster services set api {addresses([1, 2])} {check('ready')}")
    succeed(f"cluster services set raw {addresses([1, 2])}")
    until("the verdicts", lambda: site.verdicts("raw") == ["passing"] * 2)
    succeed(DRAIN)
    site.unready = {1}
    refused(f"{UNDRAIN} --wait --timeout 2", "status 503")
    succeed(f"cluster services set raw {check('')}")
    succeed(f"{UNDRAIN} --wait")


def test_removed_service_can_return(network):
    lone_site(network, f"--service=old={host(1)}:1")
    succeed(f"cluster services set api {addresses([1])}")
    edge = Edge(1, "api")
    edge.until_only(1)
    refused("cluster services remove apu --yes", "has no service apu")
    assert run("cluster services remove api").returncode == 2
    assert "api" in stored()
    for changed in True, False:
        assert json.loads(succeed("cluster services remove api --yes -o json").stdout) == {"service": "api", "changed": changed}
    edge.until_only(None)
    assert stored() == {}
    assert "- retired" in succeed(f"cluster services set api {addresses([2])} --dry-run").stdout
    assert report("cluster", "services")["retired"] == ["api"]
    succeed(f"cluster services set api {addresses([2])}")
    edge.until_only(2)

    assert "warning" not in succeed("cluster services retire api --yes").stderr
    assert "unretire api" in succeed(f"cluster services set api {addresses([1])}").stderr
    assert "warning: the cluster has no service apu" in succeed("cluster services retire apu --yes").stderr
    shown = succeed("cluster services show").stdout
    succeed("cluster services remove api --yes")
    for line in shown.splitlines():
        succeed(line.removeprefix("pilothouse "))
    assert succeed("cluster services show").stdout == shown
    until("the service of the flag", lambda: "old" in report("cluster", "services")["services"])
    assert "still list old" in succeed("cluster services remove old --yes").stderr
    assert report("cluster", "services")["retired"] == ["api", "apu", "old"]
