"""Runs the guide's recipes for replicas, Redis, Galera and Vault as printed, against the real servers.

It needs root, etcd, Patroni with PostgreSQL, Redis, MariaDB with Galera, and Vault.
test_compare_with_haproxy.py runs the recipes for Kubernetes and for Patroni's primary.
"""

import http.client
import json
import os
import pathlib
import time

import pytest

from support import servers
from support.cluster import Cluster
from support.fronts import Recipe, Router, add_and_reload, assert_stays_green, done, problems
from support.hosts import Network, sh, start, until
from support.loads import fetch
from support.servers import NUMBERS, host

pytestmark = [pytest.mark.long(part="applications"), pytest.mark.alone]


@pytest.fixture(autouse=True)
def network():
    """All servers share one far host."""
    return Network()


def deploy(recipe):
    cluster, router = Cluster(), Router()
    recipe.apply(cluster, router)
    return router


def wait_for_event(kind, subject):
    def is_raised():
        time.sleep(0.5)
        return any(kind in line and subject in line for line in sh("cat controller-*.log").splitlines())

    until(f"{kind} for {subject}", is_raised)


def test_replica_port(network):
    patroni = servers.Patroni(network)
    primary = patroni.primary()
    recipe = Recipe("PostgreSQL with Patroni", "A port for Patroni's replicas")
    router = deploy(recipe)

    def assert_roles(primary):
        for service, numbers in ("db", {primary}), ("db-ro", set(NUMBERS) - {primary}):
            router.wait_for(service, numbers)
            expected = set(map(host, numbers))
            until(f"{service} reaches {expected}", lambda service=service, expected=expected: reached(service) == expected, 15)
        assert_stays_green()

    def reached(service):
        return {servers.query("127.0.0.1", recipe.port(service), "select host(inet_server_addr())") for _ in range(12)}

    assert_roles(primary)
    patroni.switch_over(primary)
    assert_roles(patroni.successor(primary))
    print("readers reach both replicas, and `check` is green, before and after a switchover")


def test_redis_with_sentinel(network):
    def start_redis(name, number, lines, *flags):
        folder = pathlib.Path(f"{name}-{number}").absolute()
        folder.mkdir(exist_ok=True)
        common = [f"bind {host(number)}", f"bind-source-addr {host(number)}", "protected-mode no", f"dir {folder}"]
        (folder / "redis.conf").write_text("\n".join(common + lines))
        return network.far(start, folder.name, "redis-server", folder / "redis.conf", *flags)

    def sentinel(number, command):
        return sh(f"redis-cli -h {host(number)} -p 26379 sentinel {command} mymaster").split()

    def client(command):
        return sh(f"timeout 10 redis-cli -e -p {recipe.port('redis')} {command}").split()[-1]

    def follow(old):
        new = until("a new master", lambda: set(sentinel(old, "get-master-addr-by-name")[:1]) - {host(old)}).pop()
        # The old master keeps its role for about 10 s.
        until("the router follows", lambda: client("config get bind") == new, 7)
        assert client("set key value") == "OK"
        return int(new[-1])

    def wait_for_replicas(master):
        until("two replicas", lambda: sh(f"redis-cli -h {host(master)} info replication").count("state=online") == 2)

    nodes = {number: start_redis("redis", number, [f"replicaof {host(1)} 6379"] if number > 1 else []) for number in NUMBERS}
    wait_for_replicas(1)
    for number in NUMBERS:
        lines = [f"monitor mymaster {host(1)} 6379 2", "down-after-milliseconds mymaster 3000", "failover-timeout mymaster 10000"]
        start_redis("sentinel", number, [f"sentinel {line}" for line in lines], "--sentinel")
    recipe = Recipe("Redis with Sentinel")
    deploy(recipe).wait_for("redis", [1])
    assert client("config get bind") == host(1)
    until("a planned failover", lambda: sentinel(1, "failover") == ["OK"])
    second = follow(1)
    assert_stays_green()
    wait_for_replicas(second)

    nodes[second].kill()
    third = follow(second)
    start_redis("redis", second, [])
    writes, deadline = 0, time.monotonic() + 60
    while "slave" not in until("the old master", lambda: sh(f"redis-cli -h {host(second)} role")):
        assert time.monotonic() < deadline, "Sentinel did not demote the old master"
        client("incr writes")
        writes += 1
        time.sleep(0.2)
    assert sh(f"redis-cli -h {host(third)} get writes").strip() == str(writes)
    print(f"followed two failovers, and lost none of {writes} writes while the old master was back")


def start_galera(network, number, *more):
    folder = os.path.abspath(f"galera-{number}")
    pathlib.Path(f"{folder}.cnf").write_text(f"""[mysqld]
datadir={folder}
socket={folder}/socket
bind-address={host(number)}
skip-name-resolve
innodb-log-file-size=8M
binlog-format=row
wsrep-on=ON
wsrep-provider=/usr/lib/galera/libgalera_smm.so
wsrep-provider-options="gmcast.listen_addr=tcp://{host(number)}:4567;gcache.size=8M"
wsrep-cluster-address=gcomm://{",".join(map(host, NUMBERS))}
wsrep-node-address={host(number)}
wsrep-node-name={number}
""")
    sh(f"install -d -o mysql -g mysql {folder}")
    as_mysql = ["setpriv", "--reuid=mysql", "--regid=mysql", "--clear-groups"]
    process = network.far(start, f"galera-{number}", *as_mysql, "mariadbd", f"--defaults-file={folder}.cnf", *more)
    state = f"mariadb -S {folder}/socket -e \"show status like 'wsrep_local_state_comment'\""
    until(f"Galera node {number}", lambda: time.sleep(0.5) or "Synced" in sh(state), 120)
    return process


def test_galera(network):
    def select(port, value):
        return int(sh(f'mariadb -h 127.0.0.1 -P {port} -u monitor --connect-timeout 10 -Ne "select {value}"'))

    def writer(port):
        return select(port, "@@wsrep_node_name")

    def restart(number, port):
        nodes[number].terminate()
        nodes[number].wait()
        until("a failover", lambda: writer(port) != number)
        nodes[number] = start_galera(network, number)

    sh("mariadb-install-db --no-defaults --user=mysql --skip-test-db --skip-name-resolve --innodb-log-file-size=8M --datadir=$PWD/galera-1")
    nodes = {1: start_galera(network, 1, "--wsrep-new-cluster")}
    sh("mariadb -S galera-1/socket -e 'CREATE USER monitor'")
    nodes |= {number: start_galera(network, number) for number in (2, 3)}
    recipe = Recipe("MariaDB Galera")
    router, port = deploy(recipe), recipe.port("sql")
    index = "variable_value from information_schema.global_status where variable_name = 'wsrep_local_index'"
    until("the node with index 0", lambda: router.judged("sql", "passing") and select(port, index) == 0)
    restart(writer(port), port)
    assert_stays_green()
    assert {select(port, index) for _ in range(6)} == {0}

    # All nodes pass this health check. After its restart, node 1 is first in the list, but not the writer.
    synced = "mariadb -h $SERVICE_HOST -u monitor -e \"show status like 'wsrep_local_state_comment'\" | grep Synced"
    for number in NUMBERS:
        file = pathlib.Path(f"c{number}/controller.toml")
        file.write_text(file.read_text().split("[checks]")[0])
        add_and_reload("controller", f"c{number}", {"checks": {"sql": {"command": synced, "primary": True}}})
    restart(1, port)
    wait_for_event("several_primaries", "sql")
    # Time for node 1 to pass, and for a wrong failback.
    time.sleep(4)
    new_router = Router(1, ["--forward", f"sql=127.0.0.1:{port + 1}"])
    until("the new router's verdicts", lambda: new_router.judged("sql", "passing"))
    writers = {writer(one) for one in (port, port + 1) for _ in range(6)}
    assert writers in ({2}, {3}), (writers, done("cluster", "services"))
    print(f"one node passes; with a check for Synced, an old and a new router both write to node {writers.pop()}")


def start_vault(network, number):
    os.makedirs(f"vault-{number}", exist_ok=True)
    join = {"leader_api_addr": f"https://{host(1)}:8200", "leader_ca_cert_file": "ca.crt"}
    settings = {
        "storage": {"raft": {"path": f"vault-{number}", "node_id": f"v{number}"} | ({"retry_join": [join]} if number > 1 else {})},
        "listener": {"tcp": {"address": f"{host(number)}:8200", "tls_cert_file": "server.crt", "tls_key_file": "server.key"}},
        "api_addr": f"https://{host(number)}:8200",
        "cluster_addr": f"https://{host(number)}:8201",
        "disable_mlock": True,
    }
    pathlib.Path(f"vault-{number}.json").write_text(json.dumps(settings))
    return network.far(start, f"vault-{number}", "vault", "server", f"-config=vault-{number}.json")


def test_vault(network):
    def call(address, path, body=None, headers=None):
        time.sleep(0.2)
        connection = http.client.HTTPSConnection(address, timeout=60, context=trust)
        return json.loads(fetch(connection, f"/v1/sys/{path}", body and json.dumps(body), headers))

    def unseal(number):
        until(f"Vault {number} is unsealed", lambda: not call(f"{host(number)}:8200", "unseal", {"key": secrets["keys"][0]})["sealed"])

    def voters():
        raft = call(f"{host(1)}:8200", "storage/raft/configuration", headers={"x-vault-token": secrets["root_token"]})
        return sum(one["voter"] for one in raft["data"]["config"]["servers"])

    def reaches_active():
        return all(call(f"127.0.0.1:{recipe.port('vault')}", "leader")["is_self"] for _ in range(6))

    trust = servers.issue_certificate()
    nodes = {number: start_vault(network, number) for number in NUMBERS}
    secrets = until("Vault", lambda: call(f"{host(1)}:8200", "init", {"secret_shares": 1, "secret_threshold": 1}))
    for number in NUMBERS:
        unseal(number)
    recipe = Recipe("Vault")
    deploy(recipe).wait_for("vault", [1])
    assert reaches_active()
    assert_stays_green()
    until("three voters", lambda: voters() == 3)

    nodes[3].kill()
    nodes[3].wait()
    start_vault(network, 3)
    until("the sealed standby's status in `check`", lambda: any(host(3) in line and "503" in line for line in problems()))
    wait_for_event("address_failing", "vault-unsealed")
    alarm = problems()
    assert alarm and reaches_active()
    unseal(3)
    until("the alarm ends", lambda: not problems())

    nodes[1].terminate()
    nodes[1].wait()
    until("a failover", reaches_active)
    print(f"followed a failover; a sealed standby raised {alarm}")
