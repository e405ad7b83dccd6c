#!/usr/bin/env python3
"""problems.py BINARY [--older=FILE] [CASE…]: faults of the cluster itself, and what `check` says about them."""

import json
import pathlib
import re
import shutil
import socket
import time

import hosts
from cluster import OLDER, Cluster
from fronts import report
from hosts import sh, until
from scripted import Edge, Site, addresses, check, refused, run, succeed
from servers import NUMBERS, host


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


def a_leader_whose_data_is_replaced_withdraws(network):
    site = Site(network)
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
    site.controllers[1].terminate()
    assert site.controllers[1].wait(60) == 0
    assert sh(contents) == before, "it wrote into the directory that has replaced its own"


def the_last_copy_is_saved_from_memory(network):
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


def followers_cannot_reach_each_other(network):
    site = Site(network, older=[3] if OLDER else ())
    network.on(2).far(sh, f"ip route add unreachable {host(3)}")
    until("the failed check", lambda: "link_down" in findings("fail"))
    assert tolerance() == 0
    assert re.search("controller [23] cannot connect to controller [23]", succeed("events").stdout)
    assert "link_down" in succeed("check --wait --timeout 60").stdout

    network.on(2).far(sh, f"ip route delete unreachable {host(3)}")
    until("the repaired link", lambda: tolerance() == 1 and not findings("fail"))
    site.kill_controller(3)
    until("only the stopped voter", lambda: list(findings("fail")) == ["members"])
    site.kill_controller(2)
    until("the lost majority", lambda: "only 1 of 3 voters is up" in run("cluster status").stderr)
    advice = refused("cluster status", "first start the missing controllers").stderr
    assert "help recovery" in advice and "--endpoint" not in advice, advice


def a_router_cannot_open_its_port(network):
    with_api(network, older=NUMBERS if OLDER else ())
    with socket.create_server(("127.0.0.1", 7100)):
        Edge(0, "api")
        until("the cause", lambda: "Address already in use" in findings("warn")["router_conditions"])
        succeed("check")
        assert list(findings("fail", "--routers")) == ["lists"]
    until("the repair", lambda: not any(name.startswith("router_") for name in findings("warn")))


def a_forgotten_router_registers_again(network):
    Cluster(network, numbers=[1])
    succeed("check --wait")
    Edge(0, "api")
    until("its record", lambda: report("routers", "show", "edge-0")["certificate"])
    assert "forgotten" not in succeed("routers forget --prefix edge- --silent-for 0s --yes").stdout
    for selection in "edge-0", "--prefix edge- --yes":
        assert "routers ban" in succeed(f"routers forget {selection}").stderr
        until("its new record", lambda: report("routers", "show", "edge-0")["certificate"])
    # A further end of its session would follow within this time.
    time.sleep(3)
    assert log("edge-0").count('reason="draining"') == 2, log("edge-0")


if __name__ == "__main__":
    CASES = [
        followers_cannot_reach_each_other,
        the_last_copy_is_saved_from_memory,
        a_leader_whose_data_is_replaced_withdraws,
        a_router_cannot_open_its_port,
        a_forgotten_router_registers_again,
    ]
    CASES = {case.__name__: case for case in CASES}
    hosts.CASES_AT_ONCE = 3
    hosts.enter_case(CASES, hosts.Switch)
    hosts.main(CASES)
