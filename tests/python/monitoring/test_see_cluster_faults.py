"""Faults of the cluster itself, and what `check` says about them."""

import glob
import json
import pathlib
import re
import shutil
import signal
import socket
import time

import pytest

from support.cluster import Cluster
from support.fronts import report
from support.hosts import sh, until
from support.scripted import Edge, Site, addresses, check, refused, run, succeed
from support.servers import NUMBERS, host


def findings(result, flags=""):
    lines = json.loads(run(f"check -o json {flags}").stdout)["checks"]
    return {line["check"]: f"{line['finding']}; {line['hint']}" for line in lines if line["result"] == result}


def tolerance():
    return report("cluster", "status")["failure_tolerance"]


def log(name):
    return pathlib.Path(f"{name}.log").read_text()


def health(network, number, flags=""):
    return network.on(number).far(run, f"health --home c{number} {flags}")


def with_api(network, older=()):
    site = Site(network, older=older)
    succeed(f"cluster services set api {addresses()} {check('ready')}")
    return site


def delete_data(number):
    # The directory goes in one step, because the controller may be creating a file.
    shutil.rmtree(pathlib.Path(f"c{number}/data").rename(f"deleted-{number}"), ignore_errors=True)


def test_a_leader_whose_data_is_replaced_withdraws(cluster, network):
    sh("mv c1/data moved && cp -a moved c1/data")
    until("another leader", lambda: report("cluster", "status")["leader"] != 1)
    until("only its own failure", lambda: list(findings("fail")) == ["storage_lost"])
    assert "snapshot save --stale" in findings("fail")["storage_lost"]
    until("the tolerance", lambda: tolerance() == 0)
    assert health(network, 1).returncode == 1
    succeed("routers ban someone")
    succeed("cluster remove 1 --yes")
    assert health(network, 1, "--alive").returncode == 0

    contents = "find c1/data/FORMAT c1/data/log c1/data/snapshots -type f | sort | xargs sha256sum"
    before = sh(contents)
    cluster.controllers[1].terminate()
    assert cluster.controllers[1].wait(60) == 0
    assert sh(contents) == before, "it wrote into the directory that has replaced its own"


def test_the_last_copy_is_saved_from_memory(network):
    site = with_api(network)
    edge = Edge(0, "api")
    edge.until_only(*NUMBERS)
    delete_data(3)
    until("its withdrawal", lambda: "controller 3 runs, but has lost its data" in run("cluster status").stderr)
    succeed("routers ban before")
    delete_data(2)
    delete_data(1)
    assert run("routers ban after --timeout 3").returncode == 1, "a change was confirmed that no file keeps"
    until("the events", lambda: all("storage_lost" in log(f"controller-{number}") for number in NUMBERS))
    until("the advice", lambda: "do not restart" in run("cluster status").stderr)

    # Routers still get the results of the health checks.
    site.unready.add(2)
    edge.until_only(1, 3)
    assert [health(network, number, "--alive").returncode for number in NUMBERS] == [0, 0, 0]
    until("the advice of a plain save", lambda: "--stale" in run("snapshot save last.snapshot").stderr)
    # The memory of controller 3 lacks the ban, so the command must not choose it.
    for _ in range(5):
        assert re.search(r"banned +1", succeed("snapshot save --stale last.snapshot").stdout)
    assert not list(pathlib.Path().glob("c?/data"))

    site.restore("last.snapshot")
    until("the restored cluster", lambda: report("cluster", "status")["leader"] == 50)
    assert [router["id"] for router in report("routers", "list")["routers"]] == ["before", "edge-0"]
    assert list(report("cluster", "services")["services"]) == ["api"]


@pytest.mark.parametrize(
    "older",
    [
        pytest.param([], id="this_build"),
        pytest.param([3], id="previous_release", marks=pytest.mark.long(part="applications")),
    ],
)
def test_followers_cannot_reach_each_other(network, older):
    site = Site(network, older=older)
    network.on(2).far(sh, f"ip route add unreachable {host(3)}")
    until("the failed check", lambda: "link_down" in findings("fail"))
    assert tolerance() == 0
    assert re.search("controller [23] cannot connect to controller [23]", succeed("events").stdout)
    assert "link_down" in succeed("check --wait --timeout 60").stdout
    for change in "drain 1", "remove 1", "demote 1":
        for flag in "--dry-run", "--yes":
            refused(f"cluster {change} {flag}", "controllers 2 and 3 cannot connect")
    assert report("cluster", "status")["leader"] == 1
    succeed("cluster remove 3 --dry-run")

    network.on(2).far(sh, f"ip route delete unreachable {host(3)}")
    until("the repaired link", lambda: tolerance() == 1 and not findings("fail"))
    site.kill_controller(3)
    until("only the stopped voter", lambda: list(findings("fail")) == ["members"])
    site.kill_controller(2)
    until("the lost majority", lambda: "only 1 of 3 voters is up" in run("cluster status").stderr)
    advice = refused("cluster status", "first start the missing controllers").stderr
    assert "help recovery" in advice and "--endpoint" not in advice, advice


def test_data_that_is_back_needs_only_a_restart(cluster, network):
    sh("mv c3/data moved")
    until("the loss", lambda: list(findings("fail")) == ["storage_lost"])
    sh("mv moved c3/data")
    until("the return", lambda: list(findings("fail")) == ["storage_returned"])
    assert "restart that controller" in findings("fail")["storage_returned"]
    assert "--stale" not in network.on(3).far(run, "status --home c3").stdout
    cluster.kill_controller(3)
    cluster.start_controller(3)
    until("the repair", lambda: tolerance() == 1 and not findings("fail"))
    sh("rm c2/data/FORMAT && rm -r c3/data/snapshots")
    until("both losses", lambda: "FORMAT was deleted" in log("controller-2") and "snapshots was deleted" in log("controller-3"))


def test_a_controller_with_a_reset_clock_is_not_silent(cluster):
    (library,) = glob.glob("/usr/lib/*/faketime/libfaketimeMT.so.1")
    cluster.prefix = lambda _: ["env", f"LD_PRELOAD={library}", "FAKETIME=-270d", "DONT_FAKE_MONOTONIC=1"]
    cluster.kill_controller(3)
    cluster.start_controller(3)
    until("the cause", lambda: re.search("controller 3 .* TLS .*clocks", findings("fail")["members"]))
    assert "does not respond" not in run("check").stdout
    cluster.controllers[3].send_signal(signal.SIGSTOP)
    until("the frozen controller", lambda: "does not respond" in findings("fail")["members"])


def test_a_failure_names_the_resolved_address(network):
    Site(network, numbers=[1])
    with open("/etc/hosts", "a") as file:
        file.write("127.0.1.1 db-1\n")
    cause = "resolves to 127.0.1.1, which is loopback: see /etc/hosts"
    defined = succeed("cluster services set api db-1:5432 --check tcp")
    assert cause in defined.stdout + defined.stderr, defined
    edge = Edge(0, "api")
    until("the forwarder", lambda: edge.status()["outputs"][0]["addresses"])
    assert edge.reached() is None
    for line in "check", "cluster services", "routers show edge-0 --live":
        until(line, lambda line=line: cause in run(line).stdout)
    assert cause in log("edge-0")


def test_two_primaries_are_not_said_to_work(network):
    Site(network, numbers=[1]).start_server(2)
    succeed(f"cluster services set db {addresses([1, 2])} --primary --check tcp --accept-risk strand-routers")
    until("two primaries", lambda: "several_primaries" in findings("fail"))
    assert "these work" not in run("check").stdout


@pytest.mark.parametrize(
    "older",
    [
        pytest.param([], id="this_build"),
        pytest.param(NUMBERS, id="previous_release", marks=pytest.mark.long(part="applications")),
    ],
)
def test_a_router_cannot_open_its_port(network, older):
    with_api(network, older=older)
    with socket.create_server(("127.0.0.1", 7100)):
        Edge(0, "api")
        until("the cause", lambda: "Address already in use" in findings("warn")["router_conditions"])
        succeed("check")
        assert list(findings("fail", "--routers")) == ["lists"]
    until("the repair", lambda: not any(name.startswith("router_") for name in findings("warn")))


def test_a_forgotten_router_registers_again(network):
    Cluster(network, numbers=[1])
    succeed("check --wait")
    Edge(0, "api")
    until("its record", lambda: report("routers", "show", "edge-0")["certificate"])
    assert "forgotten" not in succeed("routers forget --prefix edge- --silent-for 0s --yes").stdout
    for selection in "edge-0", "--prefix edge- --yes":
        assert re.search("stop a router before.*routers ban", succeed(f"routers forget {selection}").stderr)
        until("its new record", lambda: report("routers", "show", "edge-0")["certificate"])
    # A further end of its session would follow within this time.
    time.sleep(3)
    assert log("edge-0").count('reason="draining"') == 2, log("edge-0")
