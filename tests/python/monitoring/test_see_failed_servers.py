"""What an operator sees of services on a terminal of 80 by 24, beside what clients get."""

import re
import urllib.request

import pytest

from support import servers
from support.fronts import report
from support.harness import wait_for
from support.hosts import sh, until
from support.screens import EXCERPTS, assert_alarm, fits, log, on_terminal, with_database
from support.scripted import Edge, Site, addresses, check, run, succeed
from support.servers import NUMBERS, host


def switch_off(site, *numbers):
    for number in numbers:
        sh(f"ip link set port{number} down")
        site.kill_controller(number)


def with_api(network):
    site = Site(network)
    succeed(f"cluster services set api {addresses()} {check('ready')}")
    return site


def test_healthy(network, assert_screens):
    site = with_database(network)
    assert_screens("healthy")
    Edge(0, "db").until_only(1)
    everyday = [*EXCERPTS, "cluster members", "routers list", "routers show edge-0", "check --routers", "status --config edge-0/router.toml"]
    for line in everyday:
        wait_for(f"`{line}` to fit", lambda line=line: (fits(screen := on_terminal(line)[0]), screen))
    assert "503" in succeed("cluster services -o wide").stdout
    assert "db, db-ro" in succeed("snapshot save backup").stdout
    assert report("snapshot", "inspect", "backup")["services"] == ["db", "db-ro"]

    site.controllers[3].terminate()
    site.controllers[3].wait()
    until("the router's failed attempt", lambda: "last attempt" in run(everyday[-1]).stdout)
    site.start_controller(3)
    assert "not compared" not in succeed("check --wait").stdout
    until("the end of its problem", lambda: "last attempt" not in run(everyday[-1]).stdout)


@pytest.mark.long(part="applications")
def test_healthy_patroni(cluster, network, assert_screens):
    for server in cluster.servers.values():
        server.stop()
    patroni = servers.Patroni(network)
    if (primary := patroni.primary()) != 1:
        body = f'{{"leader": "p{primary}", "candidate": "p1"}}'.encode()
        urllib.request.urlopen(f"http://{host(primary)}:8008/switchover", body, timeout=60).close()
    until("the primary on host 1", lambda: patroni.primary() == 1)
    for name, flags in ("db", "primary --primary"), ("db-ro", "replica"):
        assert "503" not in succeed(f"cluster services set {name} {addresses()} --check http://{{host}}:8008/{flags}").stdout
    assert_screens("healthy")
    cluster.kill_controller(1)
    cluster.kill_controller(3)
    assert_screens("healthy-lone-controller", [2])


def test_others_die_during_a_drain(network, assert_screens):
    site = with_api(network)
    until("the verdicts", lambda: site.verdicts("api") == ["passing"] * 3)
    succeed(f"cluster services drain {addresses([1])}")
    site.servers[2].stop()
    site.servers[3].stop()
    assert_screens("others-die-during-a-drain")
    assert_alarm("api", 1)
    succeed("check --wait")
    edge = Edge(0, "api")
    assert edge.spread() == {None}
    succeed(re.search(r"`pilothouse (.*?)`", run("check").stdout)[1])
    edge.until_only(1)


def test_primary_dies(network, assert_screens):
    site = with_database(network)
    site.servers[1].stop()
    assert_screens("primary-dies")
    assert_alarm("db", 1)
    assert Edge(0, "db").reached() is None


def test_replicas_die(network, assert_screens):
    site = with_database(network)
    site.servers[2].stop()
    site.servers[3].stop()
    assert_screens("replicas-die")
    Edge(0, "db-ro").until_only(1)


def test_two_hosts_are_off(network, assert_screens):
    site = with_database(network)
    # The other two controllers can commit a service without the survivor.
    until("both services on the survivor", lambda: "service=db-ro" in log(2))
    switch_off(site, 1, 3)
    assert_screens("two-hosts-are-off", [2])
    assert_alarm("db", 2)


def test_servers_die_one_by_one(network, assert_screens):
    site = with_api(network)
    for number in 1, 2:
        site.servers[number].stop()
        until("its warning", lambda number=number: f"{addresses([number])} of the service" in log(1))
    site.servers[3].stop()
    assert_alarm("api", 1)
    assert_screens("all-servers-are-dead")
    site.make_leader(2)
    assert_alarm("api", 2)
    assert run("check").stdout.count("service_down") == 1
    assert not re.search("resolved: (server|the service)", log(1)), log(1)
    for number in NUMBERS:
        site.start_server(number)
    until("the end of all three", lambda: len(re.findall("resolved: (server|the service)", log(1))) >= 3)
    succeed("check")
