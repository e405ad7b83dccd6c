"""Runs the shipped playbook where it must stop, or change nothing, on three controllers and four routers in containers."""

import contextlib
import os
import pathlib
import re

import pytest

from support.ansible import (
    CONTROLLER,
    DEBIAN_ROOT,
    LATER_PACKAGE,
    PACKAGE,
    ROUTER,
    Site,
    changed_tasks,
    on_each,
    report,
    run_on_hosts,
)
from support.virtual_hosts import NUMBERS, Host, make_image, prepare_network, sh

# As people write it: with capital letters, sudo for all hosts, and groups that the playbook must leave alone.
INVENTORY = """
[controllers]
H1
h[2:3]
[routers]
H4
h[5:7]
[followers]
unrelated.invalid
[leader]
unrelated.invalid
[all:vars]
ansible_become=true
"""


class LargerSite(Site):
    def __init__(self):
        prepare_network()
        make_image(DEBIAN_ROOT, {})
        self.machines = [Host(number) for number in NUMBERS]
        self.controllers = self.machines[:3]
        self.routers = self.machines[3:]
        self.package = PACKAGE
        self.port = 6443
        self.write_fleet_file(f"127.0.0.1:{self.port}")
        pathlib.Path("inventory.ini").write_text(INVENTORY)
        # Here a controller's host is also the last router.
        pathlib.Path("shared.ini").write_text(INVENTORY.replace("[followers]", "h2\n[followers]"))
        # The second batch has two routers, as in a fleet of twenty.
        text = self.playbook.read_text()
        assert text.count("10%") == 1
        self.playbook = pathlib.Path("site.yml")
        self.playbook.write_text(text.replace("10%", "2"))
        # We are root, for whom Ansible would skip sudo. No command on the operator's machine may use it.
        os.environ["ANSIBLE_BECOME_ALLOW_SAME_USER"] = "true"
        os.environ["ANSIBLE_FORKS"] = "7"
        os.symlink("/bin/false", "bin/sudo")
        on_each(self.machines, Host.install)

    def change_port(self):
        """Gives the routers' file a new port. Returns the former port and the new one."""
        self.port += 1
        self.write_fleet_file(f"127.0.0.1:{self.port}")
        return self.port - 1, self.port

    def processes(self):
        return on_each(self.machines, lambda machine: machine.unit(ROUTER if machine in self.routers else CONTROLLER, "MainPID"))

    def ports(self):
        return on_each(self.routers, port_of)


def port_of(router):
    """The port of its forwarder, which must be the one in its file."""
    written = re.search(r"127\.0\.0\.1:(\d+)", router.run("cat /etc/pilothouse/fleet.toml"))[1]
    listening = re.findall(r"127\.0\.0\.1:(64\d\d)\b", router.run("ss --no-header --listening --tcp --numeric"))
    assert listening == [written], (router.name, written, listening)
    return int(written)


@contextlib.contextmanager
def unplugged(*hosts):
    for host in hosts:
        host.disconnect()
        sh(f"ip link set veth{host.number} down")
    sh("ip neighbour flush all")
    yield
    for host in hosts:
        sh(f"ip link set veth{host.number} up")
    on_each(hosts, Host.await_boot)


@contextlib.contextmanager
def refusing(router):
    """Breaks the router's own configuration, so that it refuses every reload."""
    own = "/var/lib/pilothouse/router/router.toml"
    router.run(f"echo 'an edit by hand' | sudo tee --append {own}")
    yield
    router.run(f"sudo sed --in-place '/an edit by hand/d' {own}")


def dry_run_on_blank_hosts_creates_nothing(site):
    assert "would get a controller" in str(changed_tasks(site.play("--check")))
    assert not os.path.exists(".config") and not os.path.exists("pilothouse-invitations")
    for machine in site.machines:
        machine.run("test ! -e /etc/pilothouse && test ! -e /var/cache/pilothouse.deb")


def first_run_stops_while_a_controller_is_down(site):
    with unplugged(site.controllers[2]):
        output = site.play(succeeds=False)
    assert "could not be installed on h3" in output and "cluster remove" not in output
    assert not os.path.exists(".config")


def missing_command_is_named(site):
    os.rename("bin/pilothouse", "bin/hidden")
    assert '"msg": "pilothouse is not installed on this machine"' in site.play("--limit", "H4", succeeds=False)
    os.rename("bin/hidden", "bin/pilothouse")
    assert '"msg": "error: no controller is given' in site.play("--limit", "H4", succeeds=False)


def unusual_inventory_forms_the_cluster(site):
    assert "unrelated.invalid" not in site.play().partition("PLAY RECAP")[2]
    assert os.path.isdir(".config/pilothouse/ca")
    assert [member["name"] for member in report("cluster status")["members"]] == ["h1", "h2", "h3"]
    assert [router["id"] for router in report("routers list")["routers"]] == ["H4", "h5", "h6", "h7"]
    assert changed_tasks(site.play()) == []


def dry_run_shows_the_changes_and_makes_none(site):
    before = site.processes()
    old, new = site.change_port()
    site.package = LATER_PACKAGE
    output = site.play("--check")
    assert output.count(f'+listen = "127.0.0.1:{new}"') == 4
    assert {name for name, _ in changed_tasks(output)} == {"Copy the package", "Copy the shared settings"}
    assert (site.processes(), site.ports()) == (before, [old] * 4)
    assert site.routers[0].run("dpkg-query --show pilothouse").endswith("-1")


def dead_controllers_stop_the_upgrade(site):
    before = site.processes()
    ports = site.ports()
    for dead in site.controllers[2:], site.controllers:
        with unplugged(*dead):
            assert "--limit routers" in site.play(succeeds=False)
        assert (site.processes(), site.ports()) == (before, ports)


def frozen_controller_stops_the_upgrade_beside_a_dead_router(site):
    before = site.processes()
    ports = site.ports()
    site.controllers[2].run(f"sudo systemctl kill --signal STOP {CONTROLLER}")
    os.environ["PILOTHOUSE_TIMEOUT"] = "5"
    with unplugged(site.routers[0]):
        assert "pilothouse check --wait" in site.play(succeeds=False)
    del os.environ["PILOTHOUSE_TIMEOUT"]
    site.controllers[2].run(f"sudo systemctl kill --signal CONT {CONTROLLER}")
    assert (site.processes(), site.ports()) == (before, ports)


def limit_gets_past_a_dead_controller_and_a_dead_router(site):
    old = site.ports()[0]
    before = site.processes()
    with unplugged(site.controllers[2], site.routers[0]):
        site.play("--limit", "routers", inventory="shared.ini", succeeds=False)
    assert site.ports() == [old, site.port, site.port, site.port]
    assert port_of(site.controllers[1]) == site.port
    assert site.processes()[:3] == before[:3]


def repaired_hosts_finish_the_upgrade(site):
    before = site.processes()
    site.play()
    assert all(old != new for old, new in zip(before[:4], site.processes()))
    assert site.ports() == [site.port] * 4


def refusal_takes_the_file_back_on_one_router(site):
    old, new = site.change_port()
    with refusing(site.routers[1]):
        output = site.play("--limit", "routers", succeeds=False)
    assert "has failed on h5" in output and "is undefined" not in output
    assert site.ports() == [new, old, new, old]


def refusal_beside_a_dead_router_stops_the_rest(site):
    before = site.ports()
    _, new = site.change_port()
    with unplugged(site.routers[1]), refusing(site.routers[2]):
        kept = port_of(site.controllers[1])
        site.play("--limit", "routers", inventory="shared.ini", succeeds=False)
    assert site.ports() == [new, before[1], before[2], new]
    assert port_of(site.controllers[1]) == kept


STEPS = [
    dry_run_on_blank_hosts_creates_nothing,
    first_run_stops_while_a_controller_is_down,
    missing_command_is_named,
    unusual_inventory_forms_the_cluster,
    dry_run_shows_the_changes_and_makes_none,
    dead_controllers_stop_the_upgrade,
    frozen_controller_stops_the_upgrade_beside_a_dead_router,
    limit_gets_past_a_dead_controller_and_a_dead_router,
    repaired_hosts_finish_the_upgrade,
    refusal_takes_the_file_back_on_one_router,
    refusal_beside_a_dead_router_stops_the_rest,
]


@pytest.mark.long(part="playbook")
@pytest.mark.on_host
def test_playbook_stops_where_it_would_do_harm():
    run_on_hosts(LargerSite, STEPS)
