"""Commands and files that give a service its primary, and what clients and metrics show of that primary."""

import collections
import concurrent.futures
import json
import re
import socket
import ssl
import time
import urllib.request

from support.fronts import report
from support.hosts import PORTS, beside, until
from support.outputs import (
    HTTP,
    ROLE_CHECK,
    WAITING_CLIENTS,
    World,
    expect,
    in_json,
    ldap,
    read,
    until_cluster_names,
    waiting_clients,
)
from support.scripted import PORT, Edge, addresses, check, refused, run, succeed
from support.servers import NUMBERS, get, host


def greeting_of(connection):
    try:
        return connection.recv(1)
    except OSError as error:
        return str(error)


def test_waiting_clients_reach_a_successor_that_speaks_first(cluster, network):
    """The successor has MariaDB's backlog, and needs a millisecond for each client."""
    listeners = {number: network.on(number).far(socket.create_server, (host(number), 25)) for number in (1, 2)}
    listeners[2].listen(80)

    def greet():
        while True:
            with listeners[2].accept()[0] as connection:
                connection.sendall(b"2")
            time.sleep(0.001)

    beside(greet)
    succeed(f"cluster services set mail {host(1)}:25 {host(2)}:25 --primary --check http://{{host}}:{PORT}/primary")
    edge = Edge(0, "mail")
    cluster.primaries = set()
    waiting = waiting_clients(edge)
    cluster.primaries = {2}
    greetings = collections.Counter(map(greeting_of, waiting))
    assert greetings == {b"2": WAITING_CLIENTS}, greetings


def test_new_primary_ends_a_wait_and_a_standby_causes_no_reload(network):
    world = World(network).serve()
    view = get(f"http://{HTTP}/api/v1/controllers")
    url = f"http://{HTTP}/api/v1/controllers?after={view['version']}"

    def wait(query=""):
        with urllib.request.urlopen(url + query, timeout=30) as response:
            return json.load(response)

    with concurrent.futures.ThreadPoolExecutor() as pool:
        began = time.monotonic()
        waiting = pool.submit(wait)
        world.primaries = {3}
        assert in_json(waiting.result(), "db") == {3}
        # A request that nothing ends takes 8 s. The second request has missed the change, and says so.
        assert in_json(wait(f"&primaries_tag={view['primaries_tag']}"), "db") == {3}
        assert time.monotonic() - began < 8
    expect(db={3})
    time.sleep(3)
    reloads = read("reloads")
    succeed(f"cluster services set ldap {ldap([1])} --backup {ldap([3])}")
    world.unready = {3}
    until("the new backup", lambda: f"ldap primary {host(3)} no" in read("own.txt"))
    until("its failure", lambda: "failing" in str(get(f"http://{HTTP}/api/v1/controllers")["services"]["ldap"]))
    assert read("reloads") == reloads


def test_only_the_operator_makes_a_service_plain(network):
    world = World(network).serve()
    world.restart(1, "--check=db=http://{address}/ready")
    until("the alarm", lambda: "check_lost" in run("check").stdout)
    expect(db={2})
    succeed("cluster services set db")
    refused("cluster services unset db", "--no-primary")
    succeed("cluster services set db --no-primary --accept-risk strand-routers")
    succeed("cluster services unset db")
    expect(db=set(NUMBERS))
    world.kill_controller(1)
    world.stop_router()
    world.start_router()
    expect(db=set(NUMBERS))


def test_lost_check_is_repaired_after_a_switchover(network):
    world = World(network).serve()
    world.restart(1)
    until("the hint", lambda: "services set db --check URL" in run("check -o json").stdout)
    world.primaries = {3}
    refused("cluster services set db --check tcp://{host}:1", "could take the service db down")
    succeed(f"cluster services set db {check('primary')}")
    expect(db={3})


def test_new_service_takes_the_primary_from_the_check_of_a_file(network):
    world = World(network)
    world.restart(1, ROLE_CHECK, ROLE_CHECK.replace("=db=", "=other="))
    until("a leader", lambda: run("cluster services set web --check tcp").returncode == 0)
    assert "+ primary" in succeed(f"cluster services set other {addresses()}").stdout
    until_cluster_names("other", 2)
    assert "primary" not in succeed(f"cluster services set plain {addresses()}").stdout


def test_clients_leave_a_backup_on_request(network):
    world = World(network).serve()
    world.fail_over()
    commands = until("the hint", lambda: re.search("`pilothouse (cluster[^`]*) && pilothouse ([^`]*)`", run("check -o json").stdout))
    for command in commands.groups():
        succeed(command)
    expect(ldap={1})


def test_metrics_name_servers_only_to_known_clients(network):
    world = World(network)
    world.unready = {2}

    def scrape(*certificate):
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
        if certificate:
            context.load_cert_chain(*certificate)
        with urllib.request.urlopen(f"https://{host(1)}:{PORTS['http']}/metrics", timeout=10, context=context) as response:
            return response.read().decode()

    def names(text):
        return collections.Counter(re.findall(r"(?m)^pilothouse_service_\w+", text))

    failing = r'(?m)^pilothouse_service_address_failing\{service="ldap",address="(.*)"\} 1$'
    alias = until("the failing server", lambda: re.findall(failing, scrape()))
    assert re.fullmatch(r"server-[0-9a-f]{8}", *alias)
    assert host("") not in scrape()
    assert report("cluster", "status")["cluster_id"] not in scrape()
    succeed("pki issue viewer prometheus --out viewer")
    known = scrape("viewer/certificate.pem", "viewer/key.pem")
    assert re.findall(failing, known) == [ldap([2])]
    assert names(known) == names(scrape())
    world.restart(1, ROLE_CHECK)
    assert until("the failing server", lambda: re.findall(failing, scrape())) == alias
