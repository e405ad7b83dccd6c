"""Which server a client gets: backups, the fallback for readers, stickiness, deleted names, and the page on HAProxy."""

import pathlib
import re
import select
import time
import urllib.request

import pytest

from support import hosts, servers
from support.builds import EACH_BUILD
from support.forwarders import forwarder, router_with, spread
from support.fronts import report
from support.hosts import start, until
from support.loads import plain
from support.maintenance import MANUAL, REPLACE, connection_to
from support.scripted import PORT, Edge, Server, Site, addresses, check, refused, run, server_of, succeed
from support.servers import NUMBERS, host


@pytest.mark.parametrize("router_binary", EACH_BUILD)
def test_page_agrees_with_haproxy(cluster, network, router_binary):
    page = MANUAL.with_name("haproxy.md").read_text().replace("10.0.0.", host("")).replace("\\\n", "")
    config, commands, tables = re.findall(r"```\w+\n(.*?)```", page, re.DOTALL)
    for number in 1, 2:
        network.on(number).far(Server, cluster, number, (host(number), 8080))
    nodes = [network.on(number).far(Server, cluster, number, (host(number), 3306)) for number in (1, 2)]
    pathlib.Path("haproxy.cfg").write_text(config)
    control = network.on(20)
    control.far(start, "haproxy", "haproxy", "-db", "-f", "haproxy.cfg")
    for line in commands.splitlines():
        succeed(line.removeprefix("pilothouse "))
    router_with(tables, router_binary)

    def both_reach(port, *numbers):
        until(f"{numbers} behind {port}", lambda: time.sleep(0.2) or spread(port) == control.far(spread, port) == set(numbers), 90)

    both_reach(7443, 1, 2)
    both_reach(7306, 1)
    until("no alarm", lambda: "these work: db, web" in run("check").stdout)
    cluster.unready = {2}
    nodes[0].stop()
    both_reach(7443, 1)
    both_reach(7306, 2)
    assert "its primary is the backup" in succeed("cluster status").stdout
    assert "backup_in_use" in succeed("check").stdout
    began = time.monotonic()
    succeed("cluster services set db --failback")
    network.on(1).far(Server, cluster, 1, (host(1), 3306))
    both_reach(7306, 1)
    assert time.monotonic() - began >= 30
    assert re.search("primary_returning.*primary_changed", succeed("events -o json").stdout, re.DOTALL)
    until("the end of the warnings", lambda: not re.search("backup_in_use|primary_returning", succeed("check").stdout))


def test_commands_know_a_backup(cluster):
    assert "--backup" in succeed(f"cluster services set db {addresses([1, 2])} --primary --check tcp --dry-run").stderr
    line = f"cluster services set db {addresses([2])} --backup {addresses([1])}"
    refused(f"{line} --check tcp", "add --primary")
    refused(f"{line} --primary", "needs a check")
    succeed(f"{line} --primary --check tcp")
    refused("cluster services set db --no-backup", "would become a second primary")
    edge = Edge(1, "db")
    cluster.start_server(4)
    cluster.add_controller(4)
    (printed,) = re.findall("pilothouse (cluster services .*)", refused(REPLACE, "nothing has moved").stderr)
    succeed(printed)
    succeed(REPLACE)
    assert edge.spread() == {2}
    shown = succeed("cluster services show").stdout
    assert f"--backup {addresses([4])}" in shown and "unchanged" in succeed(shown.removeprefix("pilothouse ")).stdout
    succeed(f"cluster services drain {addresses([2])} --wait")
    assert edge.spread() == {4}
    refused(f"cluster services drain {addresses([4])}", "is its primary")


@pytest.mark.parametrize("router_binary", EACH_BUILD)
def test_readers_leave_lagging_replicas(cluster, router_binary):
    succeed(f"cluster services set db {addresses()} {check('primary')} --primary")
    succeed(f"cluster services set db-ro {addresses()} {check('replica')}")
    router_with(forwarder("db-ro", 6433, "grace_s = 1"), router_binary)
    until("the replicas", lambda: spread(6433) == {2, 3})
    cluster.unready = {2, 3}
    until("the primary", lambda: spread(6433) == {1})
    until("the warning", lambda: "no_replica" in run("check").stdout)
    kept = plain(6433, 15)
    assert server_of(kept) == 1
    cluster.unready = {3}
    until("the reader to leave the primary", lambda: server_of(kept) == 2)


def test_sticky_router_uses_one_server(cluster):
    succeed(f"cluster services set api {addresses()} {check('ready')}")
    router_with(forwarder("api", 7100, "balance = 'sticky'") + forwarder("api", 7101))
    until("the verdicts", lambda: cluster.verdicts("api") == ["passing"] * 3)
    until("round robin", lambda: spread(7101) == set(NUMBERS))
    (own,) = spread(7100)
    cluster.unready = {own}
    until("the verdict", lambda: own not in spread(7101))
    until("one other server", lambda: len(reached := spread(7100)) == 1 and reached < set(NUMBERS) - {own})
    cluster.unready = set()
    until("its return", lambda: spread(7100) == {own})


def test_deleted_name_fails_only_where_that_is_safe(network):
    names = {"one": host(1), "two": host(2)}
    hosts.Nameserver(names)
    network.on(1).far(hosts.Nameserver, names)
    site = Site(network, numbers=[1])
    site.start_server(2)
    succeed(f"cluster services set api one:{PORT} two:{PORT} {check('ready')}")
    succeed(f"cluster services set db one:{PORT} two:{PORT} {check('primary')} --primary")
    edge = Edge(1, "api", further=["--forward=db=7200"])
    edge.until_only(1, 2)
    del names["two"]
    until("the warning", lambda: f"cannot resolve the name of the server two:{PORT}" in run("check").stdout)
    edge.until_only(1)
    site.primaries = {2}
    until("a switchover", lambda: spread(7200) == {2})
    del names["one"]
    edge.until_only(1, 2)


def test_dead_host_is_left_without_a_verdict(cluster):
    succeed(f"cluster services set api {addresses()} {check('ready')}")
    edge = Edge(1, "api")
    until("the verdicts", lambda: [one["verdict"] for one in edge.status()["outputs"][0]["addresses"]] == ["passing"] * 3)
    # Without verdicts, a router needs a trace of 7 s. So its reset must come after that of the first router.
    succeed(f"cluster services set unchecked {addresses()}")
    control = Edge(2, "unchecked")
    quick, slow = connection_to(edge, 3), connection_to(control, 3)
    cluster.network.on(3).far(hosts.sh, f"ip rule add to {hosts.EDGE} ipproto tcp sport {PORT} blackhole")
    slow.request("GET", "/")
    time.sleep(2)
    assert server_of(quick) is None
    assert not select.select([slow.sock], [], [], 0)[0]


@pytest.mark.long(part="applications")
def test_patroni_with_synchronous_replicas(cluster, network):
    for server in cluster.servers.values():
        server.stop()
    patroni = servers.Patroni(network)
    primary = patroni.primary()
    urllib.request.urlopen(urllib.request.Request(f"http://{host(primary)}:8008/config", b'{"synchronous_mode": true}', method="PATCH")).close()
    ports = {"replica": 6433, "sync": 6434, "async": 6435}
    succeed(f"cluster services set db {addresses()} --check http://{{host}}:8008/primary --primary")
    for path in ports:
        succeed(f"cluster services set {path} {addresses()} --check http://{{host}}:8008/{path}")
    router_with("".join(forwarder(*pair) for pair in ports.items()))

    def reached(path):
        return {servers.query("127.0.0.1", ports[path], "select host(inet_server_addr())") for _ in range(4)}

    replicas = set(NUMBERS) - {primary}
    until("a replica of each kind", lambda: reached("sync") | reached("async") == set(map(host, replicas)))
    for number in replicas:
        succeed(f"cluster services drain {addresses([number])} --wait")
        assert all(host(number) not in reached(path) for path in ports)
        urllib.request.urlopen(f"http://{host(number)}:8008/restart", b"{}", timeout=60).close()
        succeed(f"cluster services undrain {addresses([number])} --wait")
    with cluster.cut_off(primary):
        for _ in range(15):
            assert host(primary) not in reached("replica")
            time.sleep(1)
    for number in replicas:
        servers.tag_patroni(number, noloadbalance=True)
    until("readers at the primary", lambda: reached("replica") == {host(primary)})
    until("the summary", lambda: "no working replica" in report("cluster", "status")["service_states"]["replica"]["summary"])
