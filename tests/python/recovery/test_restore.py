"""Types the commands of recovery.md on separate hosts, while clients use a database through a router."""

import contextlib
import os
import pathlib
import re
import shutil
import sys

import pytest

from support.fleet_on_hosts import Fleet, at_a_terminal, from_the_manual, said
from support.fronts import done, report
from support.hosts import sh, start, until
from support.loads import plain
from support.paths import ROOT, STUBS
from support.scripted import PORT, Server, addresses, clients, server_of
from support.servers import host

BY_HAND = (ROOT / "src/guide/by-hand.md").read_text()
SEED = "controllers.test"
# The database's check is only in the controllers' flags, so no snapshot has it.
CHECK = """--check 'db={url="http://{address}/primary", interval_s=1, timeout_s=3}'"""
PRIMARY, REPLICA = 5, 4


def point_the_seed_to(number):
    """The file is mounted over /etc/hosts, so it is rewritten in place."""
    pathlib.Path("hosts").write_text(f"127.0.0.1 localhost\n{host(number)} {SEED}\n")


class Routers:
    """Our router, which forwards to the database, and the Python routers if they are wanted."""

    def __init__(self, network, with_python=False):
        self.primaries, self.unready = {PRIMARY}, set()
        for number in REPLICA, PRIMARY:
            network.on(number).far(Server, self, number, (host(number), PORT))
        # Root's router would otherwise use the machine's own directory.
        os.environ["XDG_STATE_HOME"] = os.path.abspath("edge")
        point_the_seed_to(1)
        done("check", "--wait")
        done("cluster", "services", "set", "db", *addresses([REPLICA, PRIMARY]).split(), "--primary")
        done("token", "create", "--prefix", "edge-", "--uses", "3", "--seed", f"https://{SEED}:7002", "--out", "token")
        self.names = ["edge-1"]
        self.start_ours()
        if with_python:
            self.start_python_routers()
        self.await_newest_list()
        until("the primary", lambda: self.reached() == PRIMARY)

    def start_ours(self):
        self.process = start("edge-1", "pilothouse", "router", "run", "--token-file=token", "--id=edge-1", "--forward=db=7100")

    def start_python_routers(self):
        programs = {"edge-example": [ROOT / "proto/examples/python/router.py"], "edge-complete": [ROOT / "tests/python/router.py", "--config"]}
        for name, program in programs.items():
            done("router", "enroll", "--token-file", "token", "--id", name, "--home", name)
            start(name, "env", f"PYTHONPATH={STUBS}", sys.executable, "-B", *program, f"{name}/router.toml")
            self.names.append(name)

    def reached(self, path="/"):
        with contextlib.suppress(OSError), contextlib.closing(plain(7100, 15)) as connection:
            return server_of(connection, path)

    def await_newest_list(self):
        def hold_it():
            version = report("cluster", "status")["list_version"]
            routers = report("routers", "list")["routers"]
            return {router["id"] for router in routers if router["controllers"] and router["held"] == version} == set(self.names)

        until("all routers hold the newest list", hold_it, 120)


def lose_all(fleet):
    for number in fleet.members:
        fleet.processes[number].kill()
        fleet.processes[number].wait()


def rebuild(fleet, second, third):
    fleet.type_on(None, from_the_manual("grow", {7: second, 8: third}))
    for number in second, third:
        fleet.start_with(number, from_the_manual("follower", {7: number}), CHECK)
        fleet.members.append(number)
    fleet.await_voters(3)
    done("check", "--wait")
    return {member["id"] for member in report("cluster", "status")["members"]}


def assert_tables_fit_80_columns():
    """A table that does not fit turns into blocks, which have no header."""
    for command, header in [
        ("cluster status", "ID +NAME"),
        ("cluster members", "ID +NAME"),
        ("cluster services", "SERVICE +ADDRESS"),
        ("routers list", "ID +[A-Z]+ +[A-Z]"),
    ]:
        shown = at_a_terminal(["python3", "-c", "import pty, sys; pty.spawn(sys.argv[1:])", "env", "COLUMNS=80", "NO_COLOR=1", "pilothouse", *command.split()])
        # On a busy machine, a spinner comes first. Its line is erased.
        shown = shown.rpartition("\x1b[2K")[2]
        assert re.search(f"^{header}", shown, re.MULTILINE) and max(map(len, shown.splitlines())) <= 80, shown


@pytest.mark.parametrize(
    "with_python",
    [
        pytest.param(False, id="our_router", marks=pytest.mark.gate),
        pytest.param(True, id="python_routers", marks=pytest.mark.long(part="examples")),
    ],
)
def test_restores_on_the_same_hosts_and_on_new_ones(network, with_python):
    fleet = Fleet(network, [1, 2, 3], flags=CHECK)
    routers = Routers(network, with_python)
    done("snapshot", "save", "newest.snapshot")
    shutil.copytree(".config/pilothouse/ca", "backup-of-the-ca")
    with clients([routers]) as reached:
        lose_all(fleet)
        # One host has kept its home, one only its configuration, and one nothing.
        shutil.rmtree(fleet.home(2) / "data")
        shutil.rmtree(fleet.home(3))
        assert "db: it has a primary" in fleet.restore(1, CHECK)
        first_ids = rebuild(fleet, 2, 3)
        routers.await_newest_list()

        lose_all(fleet)
        shutil.rmtree(".config/pilothouse")
        shutil.copytree("backup-of-the-ca", ".config/pilothouse/ca")
        fleet.restore(9, CHECK)
        second_ids = rebuild(fleet, 7, 8)
        point_the_seed_to(8)
        routers.await_newest_list()
    assert set(reached) == {PRIMARY}, reached
    assert len({1, 2, 3} | first_ids | second_ids) == 9
    assert report("cluster", "status")["cluster_id"] == fleet.cluster
    assert_tables_fit_80_columns()

    # The routers follow a switchover, so the check works. A later start has it without the flag.
    fleet.stop(7, 8, 9)
    fleet.start(9, "pilothouse controller run")
    routers.primaries = {REPLICA}
    until("the switchover", lambda: routers.reached() == REPLICA)
    print(f"{reached[PRIMARY]} requests, none failed")


def test_replaces_a_lost_controller_and_resets_a_router(network):
    fleet = Fleet(network, [1, 2, 3], flags=CHECK)
    routers = Routers(network)
    fleet.stop(3)
    # A home and its data directory may both be mount points.
    for path in fleet.home(3), fleet.home(3) / "data":
        sh(f"mount --bind {path} {path}")
    fleet.type_on(None, from_the_manual("invite"))
    fleet.start_with(3, from_the_manual("join"))
    fleet.await_voters(3)

    routers.process.terminate()
    routers.process.wait()
    fleet.type_on(None, from_the_manual("router-reset"))
    fleet.type_on(None, from_the_manual("router-token").replace("controllers.example.org", SEED))
    routers.start_ours()
    until("the primary", lambda: routers.reached() == PRIMARY)


def test_starts_over_after_a_mistyped_init(network):
    fleet = Fleet(network, [1, 2, 33], started=[1, 2])
    until("the missing host", lambda: host(33) in said("cluster", "status"))
    assert "controller reset" in said("cluster", "init", host(1), host(2), host(3))
    for number in 1, 2:
        fleet.stop(number)
        fleet.type_on(number, "pilothouse controller reset")
    fleet.type_on(None, from_the_manual("init-again"))
    for number in 1, 2, 3:
        fleet.start(number)
    fleet.await_voters(3)


def test_replaces_a_lost_ca(network):
    fleet = Fleet(network, [1, 2, 3], flags=CHECK)
    routers = Routers(network)
    shutil.rmtree(".config/pilothouse/ca")
    assert "help recovery" in said("cluster", "invite", host(7))
    with clients([routers]) as reached:
        shown = fleet.type_on(1, from_the_manual("domain").replace("/var/lib/pilothouse/controller", str(fleet.home(1))))
        domain = re.search("spiffe://([^/]+)/controller/1", shown)[1]
        os.rename(".config/pilothouse", "former")
        fleet.type_on(None, from_the_manual("new-ca").replace("1f2e3d4c.pilothouse.internal", domain))
        fleet.stop(1, 2, 3)
        for number in fleet.members:
            sh(f"cp new/{number}/* {fleet.home(number)}/tls")
            fleet.start(number)
        for number in fleet.members:
            until("the controller", lambda number=number: fleet.ask(number, "health").returncode == 0)
        fleet.type_on(None, from_the_manual("new-operator"))
        done("token", "create", "--id", "edge-1", "--out", "token")
        fleet.type_on(None, from_the_manual("enroll-again"))
        fleet.invite(7)
        fleet.await_member(7)
        routers.await_newest_list()
    assert set(reached) == {PRIMARY}, reached
    assert report("cluster", "status")["cluster_id"] == fleet.cluster


@pytest.mark.parametrize(
    "with_python",
    [
        pytest.param(False, id="our_router"),
        pytest.param(True, id="python_routers", marks=pytest.mark.long(part="examples")),
    ],
)
def test_restores_by_hand(network, with_python):
    fleet = Fleet(network, [1], flags=CHECK)
    routers = Routers(network, with_python)
    done("snapshot", "save", "newest.snapshot")
    lose_all(fleet)
    os.symlink(".config/pilothouse/ca", "ca")
    sh(from_the_manual("issue", page=BY_HAND))
    config = re.search(r"```toml\n(.*?)```", BY_HAND, re.DOTALL)[1]
    pathlib.Path("controller.toml").write_text(config.replace("10.0.0.9", host(9)))
    fleet.type_on(9, from_the_manual("restore", page=BY_HAND).replace("/backup/", ""))
    fleet.start(9, "pilothouse controller run --config controller.toml")
    client = pathlib.Path(".config/pilothouse/client.toml")
    client.write_text(re.sub(r"\[[^]]*]", f'["https://{host(9)}:7003"]', client.read_text()))
    point_the_seed_to(9)
    routers.await_newest_list()


def test_warns_of_a_restore_on_the_wrong_host(network):
    fleet = Fleet(network, [1])
    done("snapshot", "save", "newest.snapshot")
    lose_all(fleet)
    fleet.type_on(None, from_the_manual("prepare"))
    fleet.start_with(8, from_the_manual("restore"))
    fleet.await_log(8, "no address of this host.*controller started")
    fleet.stop(8)
    fleet.start_with(9, from_the_manual("restore"))
    fleet.await_voters(1)
    assert "no address of this host" not in fleet.log(9)


@pytest.mark.long(part="examples")
def test_python_routers_accept_every_certificate(network):
    """After each step the only controller restarts, so the routers must shake hands with its new certificate."""
    fleet = Fleet(network, [1], flags=CHECK)
    routers = Routers(network, with_python=True)
    certificate = fleet.home(1) / "tls/certificate.pem"

    def restart_and_await_the_routers():
        fleet.stop(1)
        fleet.start(1)
        routers.await_newest_list()

    for rotation in "--days 400", "--issuer controllers --accept-risk strand-routers":
        before = certificate.read_text()
        done("pki", "rotate", *rotation.split())
        assert certificate.read_text() != before
        restart_and_await_the_routers()

    network.on(1).far(sh, f"ip address add {host(6)}/16 dev wire")
    sh(f"sed -i '/^advertise.router/s/{host(1)}/{host(6)}/' {fleet.home(1)}/controller.toml")
    done("cluster", "set-address", host(1), "--router", f"https://{host(6)}:7002", "--wait")
    line = re.search("`(pilothouse pki issue controller )4( .*?)`", (ROOT / "src/guide/controllers.md").read_text())
    sh(f"{line[1]}1{line[2].replace('NEW_ADDRESS', host(6))} && cp new/key.pem new/certificate.pem {certificate.parent}")
    restart_and_await_the_routers()
