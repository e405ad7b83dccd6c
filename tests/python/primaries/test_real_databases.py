"""Switchovers of PostgreSQL under Patroni and of MariaDB, and the shipped alert in Prometheus."""

import collections
import concurrent.futures
import contextlib
import json
import os
import pathlib
import re
import time
import urllib.parse

import pytest

from support.cluster import Cluster
from support.fronts import report
from support.hosts import PORTS, sh, start, until
from support.loads import Load, Postgres
from support.outputs import (
    HAPROXY,
    WAITING_CLIENTS,
    World,
    enroll,
    forwarder,
    read,
    restore,
    until_cluster_names,
    waiting_clients,
)
from support.paths import BINARY, OLDER, ROOT
from support.scripted import STEADY, Edge, addresses, run, succeed
from support.servers import NUMBERS, Patroni, get, host, query

FRONTS = {"forwarder": 7100, "HAProxy": 7200}
PATRONI_CHECK = '--check=db={url="http://{host}:8008/primary", primary=true}'


def start_mariadb(network, number):
    """Its backlog is MariaDB's default, which would grow with `max_connections`."""
    folder = os.path.abspath(f"mariadb-{number}")
    options = ["--no-defaults", f"--datadir={folder}", "--skip-name-resolve", "--innodb-log-file-size=8M"]
    sh(f"mariadb-install-db {' '.join(options)} --user=mysql --skip-test-db")
    options += [f"--socket={folder}/socket", f"--server-id={number}", "--read-only", "--back-log=80", "--max-connections=400"]
    network.on(number).far(start, f"mariadb-{number}", "setpriv", "--reuid=mysql", "--regid=mysql", "--clear-groups", "mariadbd", *options)
    until("MariaDB", lambda: sh(f"mariadb -S {folder}/socket -e 'create user app; select 1'"))


pytestmark = [pytest.mark.long(part="applications"), pytest.mark.alone]


def ask_mariadb(connection):
    """Logs in without a password, and returns the server's id and whether it is read-only."""
    stream = connection.makefile("rb")

    def receive():
        header = stream.read(4)
        return stream.read(int.from_bytes(header[:3], "little"))

    def send(number, packet):
        connection.sendall(len(packet).to_bytes(3, "little") + bytes([number]) + packet)

    try:
        receive()
        send(1, (0x8200).to_bytes(4, "little") + bytes([0, 0, 0, 1, 45]) + bytes(23) + b"app\0\0")
        receive()
        send(0, b"\x03select concat(@@server_id, ' ', @@read_only + 0)")
        row = [receive() for _ in range(5)][3]
        send(0, b"\x01")
    except OSError as error:
        return str(error)
    finally:
        stream.close()
        connection.close()
    return row[1:].decode()


def test_no_waiting_client_of_mariadb_is_lost(network):
    for number in 1, 2:
        start_mariadb(network, number)

    def set_read_only(number, value):
        sh(f"mariadb -S mariadb-{number}/socket -e 'set global read_only = {value}'")

    set_read_only(1, 0)
    command = "mariadb -h $SERVICE_HOST -u app -Ne 'select @@read_only + 0' | grep -qx 0"
    flags = [*STEADY, f"--service=sql={host(1)}:3306", f"--service=sql={host(2)}:3306"]
    Cluster(network, flags=lambda _: [*flags, f'--check=sql={{command="{command}", primary=true, timeout_s=3}}'])
    edge = Edge(0, "sql")
    until_cluster_names("sql", 1)
    longest_s = 0
    for former, successor in [(1, 2), (2, 1)] * 5:
        time.sleep(4)
        set_read_only(former, 1)
        waiting = waiting_clients(edge)
        began = time.monotonic()
        set_read_only(successor, 0)
        with concurrent.futures.ThreadPoolExecutor(len(waiting)) as pool:
            answers = collections.Counter(pool.map(ask_mariadb, waiting))
        assert answers == {f"{successor} 0": WAITING_CLIENTS}, answers
        longest_s = max(longest_s, time.monotonic() - began)
    print(f"all {WAITING_CLIENTS} clients reached the successor in ten switchovers, at most {longest_s:.1f} s after its promotion")


def test_shipped_alert_and_panels_work_with_aliases(network):
    world = World(network).serve()
    world.unready = {2}
    shipped = ROOT / "docker/observability"
    scraped = {"job_name": "pilothouse", "scheme": "https", "tls_config": {"insecure_skip_verify": True}}
    scraped["static_configs"] = [{"targets": [f"{host(1)}:{PORTS['http']}"]}]
    settings = {"global": {"scrape_interval": "1s", "evaluation_interval": "1s"}, "rule_files": [str(shipped / "rules.yaml")]}
    pathlib.Path("prometheus.yaml").write_text(json.dumps(settings | {"scrape_configs": [scraped]}))
    start("prometheus", "prometheus", "--config.file=prometheus.yaml", "--storage.tsdb.path=series", "--web.listen-address=127.0.0.1:9090")

    def series(expression):
        return get("http://127.0.0.1:9090/api/v1/query?" + urllib.parse.urlencode({"query": expression}))["data"]["result"]

    (alert,) = until("the alert", lambda: series('ALERTS{alertname="PilothouseAddressFailing",alertstate="firing"}'), 180)
    assert alert["metric"]["service"] == "ldap" and alert["metric"]["address"].startswith("server-"), alert
    panels = re.findall(r'"expr": (".*?pilothouse_service_address.*?"), "legend', read(shipped / "grafana/dashboards/pilothouse.json"))
    # One panel has a line for each service, and the others for each server.
    assert [len(series(json.loads(panel).replace("$job", "pilothouse"))) for panel in panels] == [3, 8, 8]


def writes(ports):
    """A load whose requests fail on a standby, with an error that says so."""
    return Load(ports, lambda port, timeout_s: Postgres("127.0.0.1", port, timeout_s), lambda client: client.query("insert into t values (1)"), 20, 8)


def start_database(network):
    database = Patroni(network)
    query(host(database.primary()), 5432, "create table t (n int)")
    return database


def start_fronts(binary=BINARY, forwarder_port=7100, proxy_port=7200):
    """One router with a forwarder, and one with HAProxy from the built-in template."""
    here = os.getcwd()
    pathlib.Path("haproxy.cfg").write_text(HAPROXY.replace("7200", str(proxy_port)))
    reload = f"haproxy -D -f {here}/haproxy.cfg -f {here}/backends.cfg -p {here}/pid -sf $(cat {here}/pid 2>/dev/null)"
    enroll("forwarder", forwarder("db", forwarder_port))
    enroll("proxy", f'[[output.template]]\nsource = "builtin:haproxy"\ndestination = "{here}/backends.cfg"\nreload = "{reload}"\n')
    return {home: start(home, binary, "router", "run", "--home", home) for home in ("forwarder", "proxy")}


def both_write():
    for port in FRONTS.values():
        until(f"a primary behind {port}", lambda port=port: query("127.0.0.1", port, "select pg_is_in_recovery()") == "f")


def test_no_client_reaches_a_standby_of_postgresql(network):
    database = start_database(network)
    # The first listed server must not be the primary by chance.
    if database.primary() == 1:
        database.switch_over(1)
        database.successor(1)
    flags = [*STEADY, *(f"--service=db={host(number)}:5432" for number in NUMBERS)]
    cluster = Cluster(network, flags=lambda _: flags)
    lines = []

    def restart(numbers, *further):
        for number in numbers:
            cluster.kill_controller(number)
            cluster.start_controller(number, *further)

    @contextlib.contextmanager
    def phase(name):
        load = writes(FRONTS).start()
        yield
        both_write()
        time.sleep(5)
        load.end()
        for (front, kind), requests in load.requests.items():
            errors = collections.Counter(request.error for request in requests)
            assert errors[None] and "read-only" not in str(errors), (name, front, kind, errors)
            lines.append(f"{name}, {front}, {kind} connections: {dict(errors)}")

    restart(NUMBERS, PATRONI_CHECK)
    until_cluster_names("db", database.primary())
    with phase("first start"):
        routers = start_fronts()
    with phase("lost check"):
        restart(NUMBERS)
        until("the alarm", lambda: "check_lost" in run("check").stdout)
    restart(NUMBERS, PATRONI_CHECK)
    until("a snapshot", lambda: run("snapshot save old.snapshot").returncode == 0)
    cluster.kill_controller(3)
    former = database.primary()
    database.switch_over(former)
    until_cluster_names("db", database.successor(former))
    database.primary()
    both_write()
    with phase("all controllers down"):
        for number in 1, 2:
            cluster.kill_controller(number)
        for home, process in routers.items():
            process.terminate()
            process.wait()
            start(home, BINARY, "router", "run", "--home", home)
    with phase("stale controller"):
        cluster.start_controller(3, PATRONI_CHECK)
        for home in routers:
            until("a session", lambda home=home: "active" in run(f"status --home {home} -o json").stdout)
    with phase("restore without the check"):
        restore(cluster)
        until("the refusals", lambda: all("offer_refused" in read(f"{home}.log") for home in routers))
        for number in 2, 3:
            succeed(f"controller reset --home c{number} --yes")
            cluster.add_controller(number)
        for home in routers:
            until("the restored list", lambda home=home: report("status", "--home", home)["held"]["version"]["epoch"] > 1)
    print("\n".join(lines))


@contextlib.contextmanager
def operator_in(folder):
    """Commands use a configuration and a CA of their own meanwhile."""
    before = os.getcwd()
    os.mkdir(folder)
    os.chdir(folder)
    os.environ["HOME"] = os.getcwd()
    yield
    os.chdir(before)
    os.environ["HOME"] = before


def test_switchover_fails_no_more_requests_than_the_last_release(network):
    """Both releases stand before the same database at the same time."""
    database = start_database(network)
    define = f"cluster services set db {addresses()} --primary --check http://{{host}}:8008/primary"
    with operator_in("older"):
        Cluster(older=NUMBERS, peer=lambda number: f"127.0.0.1:{9000 + 10 * number}")
        succeed(define)
        start_fronts(OLDER, 7300, 7400)
    Cluster()
    succeed(define)
    start_fronts()
    both_write()
    fronts = FRONTS | {"older forwarder": 7300, "older HAProxy": 7400}
    failed = collections.defaultdict(list)
    for _ in range(5):
        former = database.primary()
        load = writes(fronts).start()
        time.sleep(1)
        database.switch_over(former)
        database.successor(former)
        time.sleep(6)
        load.end()
        for front in fronts:
            failed[front].append(load.failed(front, "new") + load.failed(front, "kept"))
    # The phases of two clusters' checks differ by up to an interval, in which 40 requests are due.
    for front in FRONTS:
        assert sum(failed[front]) <= sum(failed[f"older {front}"]) + 40, failed
    print(f"failed requests in each switchover, at 40 a second: {dict(failed)}")
