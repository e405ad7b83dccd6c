"""A primary and its replica restart in Docker, and get each other's addresses. Clients must be right within 5 s.

The containers have an empty image with this host's programs mounted, and a network without a way out.
"""

import contextlib
import http.client
import os
import pathlib
import sys
import threading
import time

import pytest

from support.hosts import sh, until
from support.paths import BINARY, ROOT
from support.scripted import server_of

RIGHT_WITHIN_S = 5
NAME = f"pilothouse-names-{os.getpid()}"
SERVER = """
import signal, sys, types
from support import scripted
site = types.SimpleNamespace(primaries={1}, unready=set())
scripted.Server(site, int(sys.argv[1]), ("", 80))
signal.pause()
"""

pytestmark = [pytest.mark.long(part="docker"), pytest.mark.on_host, pytest.mark.alone]


def create(cleanup, name, command):
    tests = ROOT / "tests/python"
    shared = {"/usr", "/lib", "/lib64", sys.base_prefix, BINARY, str(tests)}
    mounts = " ".join(f"-v {path}:{path}:ro" for path in shared if os.path.exists(path))
    sh(f"docker create --name {NAME}-{name} --network {NAME} --network-alias {name} --user {os.getuid()} {mounts}"
       f" -v {os.getcwd()}:/home -w /home -e HOME=/home -e PYTHONPATH={tests} {NAME} {command}")
    cleanup.callback(sh, f"docker rm --force {NAME}-{name}")
    sh(f"docker start {NAME}-{name}")


def address(name):
    return sh(f"docker inspect -f '{{{{range .NetworkSettings.Networks}}}}{{{{.IPAddress}}}}{{{{end}}}}' {NAME}-{name}").strip()


def operate(line):
    return sh(f"docker exec {NAME}-operator {BINARY} {line}")


def set_up(cleanup):
    sh(f"tar -cT /dev/null | docker import - {NAME}")
    cleanup.callback(sh, f"docker image rm {NAME}")
    sh(f"docker network create --internal {NAME}")
    cleanup.callback(sh, f"docker network rm {NAME}")
    create(cleanup, "operator", "/usr/bin/sleep 600")
    operate("cluster init c1 c2 c3")
    for name in "c1", "c2", "c3":
        create(cleanup, name, f"{BINARY} controller run --home {name} --invitation {name}.invitation")
    pathlib.Path("server.py").write_text(SERVER)
    for number in 1, 2:
        create(cleanup, f"db{number}", f"{os.path.realpath(sys.executable)} server.py {number}")
    until("the cluster", lambda: operate("check --wait"))
    operate("cluster services set db db1:80 db2:80 --check 'http://{address}/primary' --primary")
    pathlib.Path("token").write_text(operate("token create --role router --id edge"))
    create(cleanup, "edge", f"{BINARY} router run --home edge --token-file token --forward db=0.0.0.0:7100")


def restart_in_order(first, second, gap_s, edge):
    """Returns the seconds from the second start to the end of the last wrong or failed request."""
    before = address(second)
    wrong_at, is_over = [], threading.Event()

    def ask(is_kept):
        connection = http.client.HTTPConnection(edge, 7100, timeout=10)
        while not is_over.wait(0.1):
            if server_of(connection) != 1:
                wrong_at.append(time.monotonic())
            if not is_kept:
                connection.close()

    clients = [threading.Thread(target=ask, args=[is_kept], daemon=True) for is_kept in (False, True)]
    for client in clients:
        client.start()
    sh(f"docker kill {NAME}-db1 {NAME}-db2 && docker start {NAME}-{first} && sleep {gap_s} && docker start {NAME}-{second}")
    started = time.monotonic()
    assert address(first) == before, "the containers have kept their addresses"
    time.sleep(3 * RIGHT_WITHIN_S)
    is_over.set()
    for client in clients:
        client.join()
    return max([started, *wrong_at]) - started


def test_clients_follow_containers_that_exchange_addresses():
    with contextlib.ExitStack() as cleanup:
        set_up(cleanup)
        edge = address("edge")
        until("the primary", lambda: server_of(http.client.HTTPConnection(edge, 7100, timeout=10)) == 1)
        times_s = []
        for gap_s in 0, 8:
            for first, second in ("db2", "db1"), ("db1", "db2"):
                times_s.append(restart_in_order(first, second, gap_s, edge))
                print(f"{first} starts {gap_s} s before {second}: clients are right after {times_s[-1]:.1f} s", flush=True)
        assert max(times_s) <= RIGHT_WITHIN_S, sh(f"docker logs --tail 60 {NAME}-edge 2>&1")
