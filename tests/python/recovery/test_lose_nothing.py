"""After an accident with their disks, the controllers lose nothing that a backup, a router or the operator still has."""

import pathlib
import random
import shutil

import pytest

from support import accidents
from support.accidents import await_backup_with, backups, banned_routers, is_refused, recover, router_has, start_all
from support.fleet_on_hosts import ROUTERS, Fleet, said
from support.fronts import done, report
from support.hosts import pilothouse, sh, until
from support.scripted import refused
from support.servers import host

ACCEPT = "--accept-risk=strand-routers"
# The hint of a cluster that stores changes, and holds them back.
HELD_BACK = "pilothouse router list"


def test_recovery_takes_the_newest_whole_backup_after_a_loss_of_the_log(network):
    fleet = Fleet(network, [1])
    folder = fleet.home(1) / "backups"
    for name in "first-thief", "second-thief":
        done("routers", "ban", name)
        await_backup_with(folder, name)
    accidents.cut_power(fleet)
    *_, whole, damaged = backups(folder)
    damaged.write_bytes(damaged.read_bytes()[:-1])
    shutil.rmtree(fleet.home(1) / "data/log")
    assert whole.name in fleet.type_on(1, f"pilothouse controller recover --accept-loss --survey {fleet.home(1)}")
    assert whole.name in fleet.type_on(1, "pilothouse controller recover --accept-loss")
    start_all(fleet)
    assert banned_routers() == {"first-thief"}


def test_shared_folder_refuses_no_start_and_serves_a_recovery(network):
    folder = pathlib.Path("shared").absolute()
    folder.mkdir()
    fleet = Fleet(network, [1, 2, 3], flags=f"--set backup.dir={folder}")
    fleet.stop(3)
    until("the first ban", lambda: pilothouse("routers", "ban", "first-thief").returncode == 0)
    await_backup_with(folder, "first-thief")
    accidents.cut_power(fleet)
    start_all(fleet)

    fleet.stop(3)
    until("the second ban", lambda: pilothouse("routers", "ban", "second-thief").returncode == 0)
    await_backup_with(folder, "second-thief")
    accidents.cut_power(fleet)
    assert str(folder) in recover(fleet, 3)
    assert banned_routers() == {"first-thief", "second-thief"}


def test_founders_wait_for_their_disks(network):
    fleet = Fleet(network, [1, 2, 3])
    for number in fleet.members:
        until("the record", lambda number=number: "founded" in (fleet.home(number) / "history.toml").read_text())
    accidents.cut_power(fleet)
    for number in fleet.members:
        data = fleet.home(number) / "data"
        sh(f"mv {data} disk-{number} && mkdir {data}")
        assert is_refused(fleet, number)
        sh(f"mount --bind disk-{number} {data}")
    start_all(fleet)
    assert report("cluster", "status")["cluster_id"] == fleet.cluster


def has_access(name):
    return pilothouse("token", "list", f"--config={name}/client.toml", f"--endpoint=https://{host(3)}:7003").returncode == 0


def test_next_change_repeats_the_bans_that_a_recovery_has_lost(network):
    fleet = Fleet(network, [1, 2, 3])
    operators = ["eve", "lifted", "pardoned"]
    for name in operators:
        done("pki", "operator", name, "--out", name)
    done("admins", "ban", "pardoned")
    done("admins", "unban", "pardoned", "--config=lifted/client.toml")
    done("cluster", "transfer", "--to", "3")
    done("cluster", "transfer", "--to", "1")
    fleet.stop(3)
    for line in "admins ban eve", "admins ban lifted", "admins unban lifted", "routers ban thief", "admins ban admin --yes":
        done(*line.split())
    accidents.cut_power(fleet)
    recover(fleet, 3)
    assert "bans_lost" in said("check") and has_access("eve")

    done("cluster", "invite", host(4), "--out=next")
    assert [name for name in operators if has_access(name)] == ["lifted", "pardoned"]
    assert banned_routers() == {"thief"} and "bans_lost" not in said("check")
    done("admins", "unban", "eve", "--config=lifted/client.toml", f"--endpoint=https://{host(3)}:7003")
    done("token", "create", "--id=edge-1")
    assert has_access("eve")


def move_service(port):
    address = f"{host(5)}:{port}"
    done("cluster", "services", "set", "web", address, ACCEPT)
    until("the routers follow", lambda: all(router_has(name, address) for name in ROUTERS))
    return address


def roll_back_behind_the_routers(fleet, port):
    """Rolls all disks back to before a move of the service, and returns the address that only the routers still have."""
    accidents.copy_disks(fleet)
    address = move_service(port)
    accidents.cut_power(fleet)
    accidents.put_copies_back(fleet)
    start_all(fleet)
    until("the routers return", lambda: report("routers", "convergence")["connected"] == len(ROUTERS), 90)
    # These entries let the next list pass the version of the routers.
    for _ in range(5):
        done("token", "create", "--id=spare")
    refused(f"cluster services set other {host(5)}:{port + 1}", HELD_BACK)
    assert all(router_has(name, address) for name in ROUTERS)
    return address


def test_rolled_back_cluster_overwrites_no_newer_list(network):
    fleet = Fleet(network, [1])
    fleet.start_routers()
    move_service(81)
    address = roll_back_behind_the_routers(fleet, 82)
    refused("cluster services retire web --yes", HELD_BACK)
    fleet.stop(*ROUTERS)
    refused(f"cluster services set other {host(5)}:1", HELD_BACK)

    refused(f"cluster services set web {address}", HELD_BACK)
    assert "newer list" in said("cluster", "services", "set", "web", address, ACCEPT)
    done("cluster", "services", "set", "third", f"{host(5)}:3")
    for name in ROUTERS:
        fleet.start_router(name)
    fleet.await_routers()
    assert all(router_has(name, server) for name in ROUTERS for server in (address, f"{host(5)}:1"))


class Story:
    """A cluster that meets accidents, and an operator who follows the hints. It knows what the cluster has confirmed."""

    def __init__(self, network, size, draw):
        self.fleet = Fleet(network, list(range(1, size + 1)))
        self.fleet.start_routers()
        self.hosts = self.fleet.members[:]
        self.draw = draw
        self.port = 1000
        self.bans = set()
        self.change()

    def change(self):
        self.port += 1
        self.address = move_service(self.port)
        self.ban = f"thief-{self.port}"
        done("routers", "ban", self.ban)
        self.bans.add(self.ban)

    def assert_nothing_is_lost(self):
        self.fleet.await_routers()
        assert banned_routers() >= self.bans
        assert self.address in done("cluster", "services", "show")
        assert all(router_has(name, self.address) for name in ROUTERS)

    def rebuild(self):
        survivor = self.draw.choice(self.hosts)
        recover(self.fleet, survivor)
        # The notes of this machine would bring the bans back at its next change.
        assert banned_routers() >= self.bans
        for number in set(self.hosts) - {survivor}:
            self.fleet.type_on(number, f"pilothouse controller reset; rm {host(number)}.invitation")
            self.fleet.invite(number)
        self.fleet.await_voters(len(self.hosts))

    def power_loss(self):
        self.change()
        accidents.cut_power(self.fleet)
        start_all(self.fleet)

    def rolled_back_data(self):
        accidents.copy_disks(self.fleet, "data")
        self.change()
        for number in self.hosts:
            await_backup_with(self.fleet.home(number) / "backups", self.ban)
        accidents.cut_power(self.fleet)
        accidents.put_copies_back(self.fleet, "data")
        assert all(is_refused(self.fleet, number) for number in self.hosts)
        self.rebuild()

    def rolled_back_disks(self):
        self.port += 1
        self.address = roll_back_behind_the_routers(self.fleet, self.port)
        refused(f"cluster services set web {self.address}", HELD_BACK)
        until("all members have it", lambda: not any(one["lag_entries"] for one in report("cluster", "status")["members"]))
        self.fleet.stop(*self.hosts)
        self.rebuild()

    def late_mount(self):
        accidents.cut_power(self.fleet)
        late = self.draw.sample(self.hosts, self.draw.randint(1, len(self.hosts)))
        for number in late:
            sh(f"mv {self.fleet.home(number) / 'data'} disk-{number}")
        running = [number for number in self.hosts if not is_refused(self.fleet, number)]
        assert not self.fleet.other_clusters()
        self.fleet.stop(*running)
        for number in late:
            data = self.fleet.home(number) / "data"
            sh(f"rm -rf {data} && mv disk-{number} {data}")
        start_all(self.fleet)

    def corrected_clock(self):
        certificate = pathlib.Path("edge-2/tls/certificate.pem")
        before = certificate.read_text()
        self.fleet.stop(*self.hosts)
        start_all(self.fleet, accidents.with_clock(self.draw.choice([60, 200])))
        until("the router renews", lambda: certificate.read_text() != before, 120)
        self.change()
        self.fleet.stop(*self.hosts)
        start_all(self.fleet)
        self.fleet.await_routers()
        done("cluster", "time", "reset")


@pytest.mark.long(part="mistakes")
@pytest.mark.parametrize("size, seed", [(1, 1), (1, 2), (3, 3), (3, 4)])
def test_random_accidents_lose_no_confirmed_change(network, size, seed):
    draw = random.Random(seed)
    story = Story(network, size, draw)
    kinds = [story.power_loss, story.rolled_back_data, story.rolled_back_disks, story.late_mount, story.corrected_clock]
    for accident in draw.sample(kinds, len(kinds)) + draw.choices(kinds, k=2):
        print(accident.__name__)
        accident()
        story.assert_nothing_is_lost()
        story.change()
