"""Upgrades, rolls back, upgrades again, finalizes and restores as the manual says, while clients send requests."""

import contextlib
import filecmp
import os
import pathlib
import shutil

import pytest

from support.builds import RELEASES
from support.fronts import report
from support.hosts import PORTS, sh, start, until
from support.paths import BINARY, OLDER
from support.scripted import Edge, Site, addresses, check, clients, run, server_of, succeed
from support.servers import NUMBERS, host

# The routers run this file, which is replaced as a package would replace it.
INSTALLED = "./pilothouse"

pytestmark = [pytest.mark.long(part="compat"), pytest.mark.alone]


def install(binary):
    shutil.copy(binary, "new")
    os.replace("new", INSTALLED)


def version(binary):
    return sh(f"{binary} --version").split()[1]


def all_run(daemon, binary):
    """Compares the programs themselves, because between releases both builds have the same version number."""
    wanted = pathlib.Path(binary).read_bytes()
    are_same = []
    for process in pathlib.Path("/proc").glob("[0-9]*"):
        with contextlib.suppress(OSError):
            if (process / "cmdline").read_text().split("\0")[1:3] == [daemon, "run"]:
                are_same.append((process / "exe").read_bytes() == wanted)
    return are_same and all(are_same)


def move_routers(edges, binary):
    install(binary)
    for edge in edges:
        sh(f"{INSTALLED} router upgrade --home {edge.home}")
        # The HTTP port is not handed over, so it is closed for a moment.
        assert until("the status", edge.status)["software_version"] == version(binary)
    until("the end of the former routers", lambda: all_run("router", binary))


def move_controllers(site, edges, binary):
    """Restarts the leader last. A server is drained in each mix of versions."""
    site.make_leader(1)
    site.older = NUMBERS if binary == OLDER else ()
    for number in reversed(NUMBERS):
        site.controllers[number].terminate()
        assert site.controllers[number].wait(30) == 0
        site.start_controller(number)
        succeed("check --wait")
        succeed(f"cluster services drain {addresses([3])} --wait")
        assert all(edge.spread() == {1, 2} for edge in edges)
        succeed(f"cluster services undrain {addresses([3])} --wait")
    assert {member["version"] for member in report("cluster", "status")["members"]} == {version(binary)}
    assert all_run("controller", binary)


def restore(site):
    site.restore("backup")
    until("the restored controller", lambda: report("cluster", "status")["leader"] == 50)
    succeed("cluster upgrade finalize --wait")
    site.add_controller(4)
    site.add_controller(5)
    until("three voters", lambda: report("cluster", "status")["failure_tolerance"] == 1)


def connection_to_first_server(edge):
    connection = edge.connect()
    if server_of(connection) == 1:
        return connection
    connection.close()
    return None


def test_upgrade_rollback_and_restore_fail_no_request(network):
    assert not filecmp.cmp(OLDER, BINARY, shallow=False), "the two builds are the same file"
    site = Site(network, older=NUMBERS)
    install(OLDER)
    sh(f"{OLDER} cluster services set api {addresses()} {check('ready')}")
    edges = [Edge(number, "api", INSTALLED) for number in (1, 2)]
    for edge in edges:
        edge.until_only(*NUMBERS)
    sh(f"{OLDER} snapshot save backup")
    kept = until("a connection that no drain ends", lambda: connection_to_first_server(edges[0]))

    with clients(edges) as reached:
        move_controllers(site, edges, BINARY)
        move_routers(edges, BINARY)
        move_routers(edges, OLDER)
        move_controllers(site, edges, OLDER)
        move_controllers(site, edges, BINARY)
        move_routers(edges, BINARY)
        succeed("cluster upgrade finalize --wait")
        # The backup still has server 3, so its return shows that the routers follow the restored cluster.
        succeed(f"cluster services set api {addresses([1, 2])} --check tcp")
        for edge in edges:
            edge.until_only(1, 2)
        restore(site)
        for edge in edges:
            edge.until_only(*NUMBERS, within_s=180)
    assert set(reached) == set(NUMBERS), reached
    assert server_of(kept) == 1, "the kept connection has ended"
    until("a clean check", lambda: run("check").returncode == 0)
    print(f"none of {reached.total()} requests failed")


class ReleasedRouter(Edge):
    """The router of a release, with a configuration that every release reads. It forwards from version 0.6 on."""

    def __init__(self, number, release):
        self.home, self.port, self.http = f"edge-{number}", 7100 + number, f"127.0.0.1:{7080 + number}"
        self.forwards = release.minor >= 6
        sh(f"{OLDER} pki issue router {self.home} --out {self.home}/tls")
        seeds = [f"https://{host(number)}:{PORTS['router']}" for number in NUMBERS]
        keys = f'id = "{self.home}"\ndata_dir = "{self.home}/data"\nseeds = {seeds}\nhttp = "{self.http}"\ntls.dir = "{self.home}/tls"\n'
        if self.forwards:
            keys += f'[[output.forward]]\nservice = "api"\nlisten = "127.0.0.1:{self.port}"\n'
        pathlib.Path(f"{self.home}.toml").write_text(keys)
        self.process = start(self.home, release.binary, "router", "run", "--config", f"{self.home}.toml")

    def holds_the_list(self):
        status = self.status()
        return status["sessions"] and status["held"] and status["held"]["version_text"] == report("cluster", "status")["list_version"]


def test_routers_of_every_release_fail_no_request_in_an_upgrade_and_a_rollback(network):
    site = Site(network, older=NUMBERS)
    sh(f"{OLDER} cluster services set api {addresses()} {check('ready')}")
    # The build of level 1 has no TLS. test_open_old_data.py runs its router.
    with_tls = [release for release in RELEASES if release.level > 1]
    routers = [ReleasedRouter(number, release) for number, release in enumerate(with_tls, 1)]
    edges = [router for router in routers if router.forwards]
    for edge in edges:
        edge.until_only(*NUMBERS)
    with clients(edges) as reached:
        for binary in BINARY, OLDER:
            move_controllers(site, edges, binary)
            for router in routers:
                until(f"the newest list at {router.home}", router.holds_the_list)
    assert set(reached) == set(NUMBERS), reached
    assert all(router.process.poll() is None for router in routers)
    print(f"{len(routers)} routers; none of {reached.total()} requests through {len(edges)} of them failed")
