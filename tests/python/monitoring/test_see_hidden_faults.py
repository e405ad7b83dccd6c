"""Faults that no health check sees, and what each view says of them."""

import re
import time

import pytest

from support.builds import EACH_BUILD
from support.fronts import report
from support.hosts import beside, sh, until
from support.screens import assert_alarm, assert_metric, log, with_database
from support.scripted import PORT, Edge, Server, addresses, refused, run, succeed
from support.servers import NUMBERS, host

CHECK_PORT = 8008
BLOCK = f"ip rule add ipproto tcp dport {PORT} prohibit"


def define(site, name, path, flags=""):
    """The check has a port of its own, as with Patroni. Returns the servers on that port."""
    agents = {number: site.network.on(number).far(Server, site, number, (host(number), CHECK_PORT)) for number in NUMBERS}
    succeed(f"""cluster services set {name} {addresses()} --check '{{url="http://{{host}}:{CHECK_PORT}/{path}", timeout_s=3}}' {flags}""")
    return agents


@pytest.fixture(params=EACH_BUILD)
def router(request):
    """Starts a router whose clients have reached these servers."""

    def start_router(number, service, *servers):
        edge = Edge(number, service, request.param)
        if servers:
            edge.until_only(*servers)
        return edge

    return start_router


def summary(service):
    return report("cluster", "status")["service_states"][service]["summary"]


def time_until_logged(words):
    began = time.monotonic()
    until(words, lambda: words in log(1))
    return f"the event came after {time.monotonic() - began:.0f} s"


def test_ports_close_beside_an_idle_router(cluster, router, assert_screens):
    define(cluster, "api", "ready")
    busy = router(0, "api", *NUMBERS)
    router(1, "api", *NUMBERS)
    for server in cluster.servers.values():
        server.stop()
    assert busy.spread() == {None}
    delay = time_until_logged("the service api has no")
    assert_screens("ports-are-closed")
    assert_alarm("api", 1)
    cluster.start_server(2)
    until("the end of the outage", lambda: run("check").returncode == 0)
    print(delay)


def test_router_is_cut_off(cluster, network, router, assert_screens):
    define(cluster, "db", "primary", "--primary")
    edge = router(0, "db", 1)
    network.on(20).far(router, 1, "db")
    until("both reports", lambda: report("cluster", "services")["services"]["db"][0]["routers"] == 2)
    sh(BLOCK)
    beside(edge.reached)
    delay = time_until_logged("the router edge-0 cannot use")
    assert_screens("router-is-cut-off")
    assert_metric('pilothouse_service_routers_cut_off{service="db"} 1')
    assert "edge-0" in succeed("check --routers").stdout
    sh(BLOCK.replace("add", "delete"))
    until("its end", lambda: "resolved: the router edge-0" in log(1))
    assert "service_down" not in log(1)
    print(delay)


def test_controllers_have_never_reached_the_ports(cluster, network, router):
    for number in NUMBERS:
        network.on(number).far(sh, BLOCK)
    cluster.start_server(4)
    succeed(f"cluster services set api {addresses([4])}")
    edge = router(0, "api", 4)
    network.on(20).far(router, 1, "api", 4)
    until("the idle router's success", lambda: "5432: up" in succeed("routers show edge-1").stdout)
    sh(BLOCK)
    assert edge.reached() is None
    delay = time_until_logged("the router edge-0 cannot use")
    succeed("check")
    assert "service_down" not in log(1)
    print(delay)


def test_primary_is_frozen(cluster, router, assert_screens):
    define(cluster, "db", "primary", "--primary")
    edge = router(0, "db", 1)
    # A forwarder notes once a second that a server answers.
    until("the router's report", lambda: "5432: up" in succeed("routers show edge-0").stdout)
    cluster.servers[1].is_frozen = True
    waiting = [edge.connect() for _ in range(3)]
    for connection in waiting:
        connection.request("GET", "/")
    delay = time_until_logged("it is mute")
    assert_screens("primary-is-frozen")
    assert_metric(f'pilothouse_service_address_working{{service="db",address="{addresses([1])}"}} 0')
    cluster.servers[1].is_frozen = False
    until("its answer", lambda: summary("db").startswith("db works"))
    print(delay)


def test_unchecked_service_gets_a_tcp_check(cluster, router, assert_screens):
    assert "--check tcp" in succeed(f"cluster services set api {addresses()}").stderr
    router(0, "api", *NUMBERS)
    cluster.servers[3].stop()
    succeed(f"cluster services drain {addresses([1])}")
    assert_screens("unchecked-and-drained")
    assert_metric(f'pilothouse_service_address_drained{{service="api",address="{addresses([1])}"}} 1')
    refused("cluster services set api --check connect", "write tcp")
    refused("cluster services set api --check tcp://{host}:9", "its check at port 9")
    accepted = len(cluster.servers[2].connections)
    succeed("cluster services set api --check tcp")
    until("the verdicts", lambda: cluster.verdicts("api") == ["passing", "passing", "failing"])
    assert "--check 'tcp://{address}'" in succeed("cluster services show").stdout
    # The kernel completes a handshake only if the controller stalls between its two steps.
    print(f"the server saw {len(cluster.servers[2].connections) - accepted} of the probes")


def test_only_the_check_refuses(cluster, router, assert_screens):
    agents = define(cluster, "db", "primary", "--primary")
    edge = router(0, "db", 1)
    agents[1].stop()
    delay = time_until_logged("the service db has no primary")
    assert_screens("only-the-check-refuses")
    assert_metric(f'pilothouse_service_address_failures_total{{service="db",address="{addresses([1])}"}} 1')
    assert edge.reached() == 1
    print(delay)


def test_switchover_raises_no_warning(network):
    site = with_database(network)

    def former():
        return report("cluster", "services")["services"]["db-ro"][0]

    until("some time as the primary", lambda: (former()["verdict_age_ms"] or 0) > 5000)
    began = time.monotonic()
    site.unready = {1}
    site.primaries = {2}
    seen = until("its restart", lambda: (row := former())["state"] == "failing" and row["verdict_age_ms"] > 4000 and row)
    assert seen["verdict_age_ms"] < 1000 * (time.monotonic() - began), seen
    assert not re.search(f"{addresses([1])} of the service", log(1)), log(1)
