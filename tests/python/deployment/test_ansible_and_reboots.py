"""Sets up three controllers and a router with the shipped playbook, and then mistreats them as virtual machines."""

import collections
import contextlib
import http.client
import itertools
import json
import pathlib
import re
import subprocess
import threading
import time

import pytest

from support.ansible import (
    CONTROLLER,
    LAST_PACKAGE,
    LATER_PACKAGE,
    PACKAGE,
    PORT,
    SERVER_PORTS,
    STALL_S,
    Site,
    ask,
    ask_once,
    changed_tasks,
    connection_to_router,
    on_each,
    report,
    run_on_hosts,
    until,
)
from support.virtual_hosts import HAS_KVM, Host, sh

POWER_CUTS = 3
# The power is cut once this many further writes are acknowledged.
WRITES_BEFORE_A_CUT = 100


@contextlib.contextmanager
def traffic():
    """Sends requests through the router, on new connections and on one that lasts. None may fail."""
    counts = collections.Counter()
    stop = threading.Event()

    def send():
        with contextlib.closing(connection_to_router()) as lasting:
            while not stop.wait(0.3):
                for request in ask_once, lambda: ask(lasting):
                    try:
                        request()
                        counts["answered"] += 1
                    except (OSError, http.client.HTTPException) as error:
                        counts[repr(error)] += 1
                        lasting.close()

    sender = threading.Thread(target=send, daemon=True)
    sender.start()
    yield
    before = counts["answered"]
    until("further requests", lambda: time.sleep(0.3) or counts["answered"] > before + 4)
    stop.set()
    sender.join()
    assert list(counts) == ["answered"], counts
    print(f"    none of {counts['answered']} requests failed")


def playbook_forms_the_cluster(site):
    output = site.play()
    secrets = pathlib.Path("secrets").read_text().split()
    assert len(secrets) == 4, "the wrapper has seen three invitations and a token"
    assert not any(secret[-40:] in output for secret in secrets), "the playbook has printed a secret"
    assert not any(pathlib.Path("pilothouse-invitations").iterdir())
    for machine in site.machines:
        assert not re.search("invitation|token", machine.run("ls /etc/pilothouse"))
    site.set_servers(*SERVER_PORTS)
    site.await_health()
    assert report("cluster status")["failure_tolerance"] == 1
    assert {ask_once() for _ in range(4)} == set(SERVER_PORTS)


def second_run_changes_nothing(site):
    before = site.processes()
    with traffic():
        assert changed_tasks(site.play()) == []
    assert site.processes() == before


def commands_without_sudo_say_so(site):
    for machine in site.controllers[0], site.router:
        for line in "status", "check", "health":
            refused = machine.attempt(f"pilothouse {line}")
            assert refused.returncode and "sudo" in refused.stdout + refused.stderr, refused
            assert "cluster init" not in refused.stdout + refused.stderr, refused
        machine.run("sudo pilothouse status")


def playbook_refuses_another_cluster(site):
    pathlib.Path("staging.ini").write_text("[controllers]\nh9\n[routers]\nh4\n")
    refused = site.play(inventory="staging.ini", succeeds=False)
    assert "names no controller of this inventory" in refused and "Install the package]" not in refused


def playbook_takes_a_broken_file_back(site):
    good = site.router.run("cat /etc/pilothouse/fleet.toml")
    site.write_fleet_file("no address")
    with traffic():
        assert "fleet.toml.new:" in site.play("--limit", "routers", succeeds=False)
    assert site.router.run("cat /etc/pilothouse/fleet.toml") == good
    site.write_fleet_file(f"0.0.0.0:{PORT}")


def reinstalled_hosts_return_with_new_secrets(site):
    cluster = report("cluster status")["cluster_id"]
    reinstalled = [site.controllers[2], site.router]
    on_each(reinstalled, Host.install)

    output = site.play(succeeds=False)
    assert "invitation" not in reinstalled[0].run("ls /etc/pilothouse")
    assert reinstalled[0].unit(CONTROLLER, "ActiveState") == "inactive"
    hint = re.search(r'"msg": "(h3 has no controller.*)"', output)[1]
    for line in re.findall("`(.*?)`", hint):
        until(line, lambda line=line: sh(line) or True)
    site.play()
    site.await_health()
    until("three voters", lambda: report("cluster status")["failure_tolerance"] == 1)
    status = report("cluster status")
    assert status["cluster_id"] == cluster and [member["id"] for member in status["members"]] == [1, 2, 4], status


def playbook_upgrades_one_controller_at_a_time(site):
    before = site.processes()
    site.package = LATER_PACKAGE
    with traffic():
        output = site.play()
    assert all(old != new for old, new in zip(before, site.processes()))
    restarted = [host for name, host in changed_tasks(output) if name == "Restart the controller"]
    leader = re.search(r'^ok: \[(\w+)\] => \{\n\s*"add_group": "pilothouse_leader"', output, re.MULTILINE)[1]
    assert sorted(restarted) == ["h1", "h2", "h3"] and restarted[-1] == leader, (restarted, leader)
    steps = re.findall(r"^TASK \[(Restart the controller|Wait until all controllers are healthy again)\]", output, re.MULTILINE)
    assert [step.split()[0] for step in steps] == ["Restart", "Wait"] * 3
    site.await_health()


def playbook_refuses_an_older_package(site):
    refused = site.play("--limit", "h1", "-e", f"pilothouse_package={PACKAGE}", succeeds=False)
    assert "later version is already installed" in refused


def hosts_boot_as_virtual_machines(site):
    site.router.run("sudo systemctl enable --now application")
    on_each(site.machines, Host.move_to_a_disk)
    for machine in site.machines:
        machine.power_on()
    on_each(site.machines, Host.await_boot)
    assert on_each(site.machines, lambda machine: machine.run("systemd-detect-virt")) == ["kvm" if HAS_KVM else "qemu"] * 4
    site.await_health()
    print(f"    they run {'with KVM' if HAS_KVM else 'under emulation'}")


def power_cuts_lose_no_acknowledged_write(site):
    acknowledged = []
    numbers = itertools.count()

    def write(machine, stop):
        while not stop.is_set():
            name = f"banned-{next(numbers)}"
            line = ["pilothouse", "routers", "ban", name, "--endpoint", f"https://{machine.name}:7003", "--timeout", "10"]
            if subprocess.run(line, capture_output=True, check=False).returncode == 0:
                acknowledged.append(name)

    for _ in range(POWER_CUTS):
        goal = len(acknowledged) + WRITES_BEFORE_A_CUT
        stop = threading.Event()
        writers = [threading.Thread(target=write, args=(machine, stop), daemon=True) for machine in site.controllers * 2]
        with traffic():
            for writer in writers:
                writer.start()
            until("enough writes", lambda goal=goal: len(acknowledged) >= goal)
            for machine in site.controllers:
                machine.cut_power()
            stop.set()
            for machine in site.controllers:
                machine.await_off()
                machine.power_on()
            on_each(site.controllers, Host.await_boot)
            for writer in writers:
                writer.join()
            site.await_health()
        # A leader answers from its own data, so each controller leads once.
        for member in report("cluster status")["members"]:
            until("a transfer", lambda member=member: sh(f"pilothouse cluster transfer --to {member['id']}"))
            banned = {router["id"] for router in report("routers list --state banned --limit 10000")["routers"]}
            assert not set(acknowledged) - banned, (member["name"], set(acknowledged) - banned)
    print(f"    each controller has all {len(acknowledged)} acknowledged writes after {POWER_CUTS} power cuts")


def router_keeps_a_new_list_through_a_power_cut(site):
    kept = SERVER_PORTS[1]
    site.set_servers(kept)
    site.router.cut_power()
    site.router.await_off()
    site.router.power_on("alone")
    site.router.await_boot()
    until("the application starts", lambda: site.router.unit("application", "ActiveState") == "active")
    status = json.loads(site.router.run("sudo pilothouse status --output json"))
    assert all(session["state"] == "connecting" for session in status["sessions"]), status
    assert {ask_once() for _ in range(6)} == {kept}

    site.router.cut_power()
    site.router.await_off()
    site.router.power_on()
    site.router.await_boot()
    site.set_servers(*SERVER_PORTS)
    site.await_health()


def hosts_reboot(site):
    with traffic():
        site.leader().reboot()
        site.await_health()
    site.router.reboot()
    site.await_health()
    until("the application starts", lambda: site.router.unit("application", "ActiveState") == "active")


def stalled_hosts_restart_no_daemon(site):
    stalled = [site.leader(), site.router]
    before = site.processes()
    uptimes = [float(machine.run("cat /proc/uptime").split()[0]) for machine in stalled]
    with traffic():
        for machine in stalled:
            machine.suspend()
        time.sleep(STALL_S)
        for machine in stalled:
            machine.resume()
        for machine, uptime in zip(stalled, uptimes):
            # Otherwise no watchdog could have noticed the stall.
            assert float(machine.run("cat /proc/uptime").split()[0]) >= uptime + STALL_S
        site.await_health()
    assert site.processes() == before
    for machine in stalled:
        assert not re.search("Watchdog timeout|is stuck", machine.run("sudo journalctl --boot --unit 'pilothouse-*'"))


def hosts_upgrade_under_traffic(site):
    """The steps of the package's page, without Ansible."""
    before = site.processes()
    leader = site.leader()
    with traffic():
        on_each(site.machines, lambda machine: sh(f"ssh -F ssh {machine.name} 'cat >last.deb && sudo dpkg --install last.deb' <{LAST_PACKAGE}"))
        assert site.processes() == before
        for machine in sorted(site.controllers, key=lambda machine: machine is leader):
            machine.run(f"sudo systemctl restart {CONTROLLER}")
            sh("pilothouse check --wait")
        site.router.run("sudo pilothouse router upgrade")
    assert all(old != new for old, new in zip(before, site.processes()))
    site.await_health()


STEPS = [
    playbook_forms_the_cluster,
    second_run_changes_nothing,
    commands_without_sudo_say_so,
    playbook_refuses_another_cluster,
    playbook_takes_a_broken_file_back,
    reinstalled_hosts_return_with_new_secrets,
    playbook_upgrades_one_controller_at_a_time,
    playbook_refuses_an_older_package,
    hosts_boot_as_virtual_machines,
    power_cuts_lose_no_acknowledged_write,
    router_keeps_a_new_list_through_a_power_cut,
    hosts_reboot,
    stalled_hosts_restart_no_daemon,
    hosts_upgrade_under_traffic,
]


@pytest.mark.long(part="hosts")
@pytest.mark.on_host
def test_playbook_sets_up_hosts_that_outlast_power_cuts():
    run_on_hosts(Site, STEPS)
