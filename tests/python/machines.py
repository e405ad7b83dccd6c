#!/usr/bin/env python3
"""Sets up three controllers and a router with the shipped playbook, and then mistreats them as virtual machines.

Usage: machines.py BINARY DEBIAN_ROOT PACKAGE LATER_PACKAGE LAST_PACKAGE. .ci/hosts.sh prepares the arguments.
"""

import collections
import concurrent.futures
import contextlib
import http.client
import http.server
import itertools
import json
import os
import pathlib
import re
import subprocess
import sys
import tempfile
import threading
import time

from harness import wait_for
from virtual_hosts import (
    BRIDGE,
    HAS_KVM,
    NUMBERS,
    Host,
    make_image,
    prepare_network,
    sh,
)

PROJECT = pathlib.Path(__file__).resolve().parents[2]
PLAYBOOK = PROJECT / "docker/packages/ansible"
BINARY, DEBIAN_ROOT, PACKAGE, LATER_PACKAGE, LAST_PACKAGE = map(os.path.abspath, sys.argv[1:])
CONTROLLER, ROUTER = "pilothouse-controller", "pilothouse-router"
SERVER_PORTS = (8081, 8082)
PORT = 6443
POWER_CUTS = 3
# The power is cut once this many further writes are acknowledged.
WRITES_BEFORE_A_CUT = 100
STALL_S = 65
RECOVERY_TIMEOUT_S = 300
PLAYBOOK_TIMEOUT_S = 900


def until(what, condition):
    def attempt():
        try:
            return condition(), None
        except (OSError, AssertionError, LookupError, http.client.HTTPException) as error:
            time.sleep(1)
            return None, error

    return wait_for(what, attempt, RECOVERY_TIMEOUT_S)


def report(line):
    return json.loads(sh(f"pilothouse {line} --output json"))


def on_each(machines, work):
    with concurrent.futures.ThreadPoolExecutor() as pool:
        return list(pool.map(work, machines))


class Application(http.server.BaseHTTPRequestHandler):
    """Responds with its port."""

    protocol_version = "HTTP/1.1"

    def do_GET(self):
        self.send_response(200)
        self.send_header("content-length", "4")
        self.end_headers()
        self.wfile.write(str(self.server.server_port).encode())

    def log_message(self, *_):
        pass


class Server(http.server.ThreadingHTTPServer):
    def handle_error(self, *_):
        """Health checks reset their connections."""


def connection_to_router():
    return http.client.HTTPConnection("h4", PORT, timeout=2 * STALL_S)


def ask(connection):
    connection.request("GET", "/")
    return int(connection.getresponse().read())


def ask_once():
    with contextlib.closing(connection_to_router()) as connection:
        return ask(connection)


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


def waiting_unit():
    """The page's unit for an application. Ours asks the router once, and fails if that does not work."""
    page = (PROJECT / "docker/packages/README.md").read_text()
    unit = re.search(r"<!-- ci: waiting-unit -->\n```ini\n(.*?)```", page, re.DOTALL)[1]
    request = f"/bin/bash -c 'exec 3<>/dev/tcp/127.0.0.1/{PORT}; printf \"GET / HTTP/1.0\\\\r\\\\n\\\\r\\\\n\" >&3; grep -q 200 <&3'"
    return unit.replace("/usr/local/bin/my-application", f"{request}\nType=oneshot\nRemainAfterExit=yes")


class Site:
    playbook = PLAYBOOK / "site.yml"

    def __init__(self):
        prepare_network()
        make_image(DEBIAN_ROOT, {"etc/systemd/system/application.service": waiting_unit()})
        self.machines = [Host(number) for number in NUMBERS[:4]]
        *self.controllers, self.router = self.machines
        self.package = PACKAGE
        pathlib.Path("inventory.ini").write_text("[controllers]\nh[1:3]\n[routers]\nh4\n")
        self.write_fleet_file(f"0.0.0.0:{PORT}")
        for port in SERVER_PORTS:
            threading.Thread(target=Server((BRIDGE, port), Application).serve_forever, daemon=True).start()
        on_each(self.machines, Host.install)

    def write_fleet_file(self, listen):
        pathlib.Path("fleet.toml").write_text((PLAYBOOK / "fleet.toml").read_text().replace("127.0.0.1:6443", listen))

    def play(self, *flags, inventory="inventory.ini", succeeds=True):
        """Runs the playbook with all the output that it can give. Returns that output."""
        command = ["ansible-playbook", "-i", inventory, self.playbook, "-e", f"pilothouse_package={self.package}"]
        ended = subprocess.run(
            [*command, "--diff", "-vvv", *flags], stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, timeout=PLAYBOOK_TIMEOUT_S, check=False
        )
        pathlib.Path("playbook.log").write_text(ended.stdout)
        assert (ended.returncode == 0) == succeeds, ended.stdout[-6000:]
        return ended.stdout

    def await_health(self):
        until("a healthy cluster", lambda: sh("pilothouse check"))
        until("a router with the newest list", lambda: report("routers convergence")["current"] == 1)
        until("a router that forwards", ask_once)

    def leader(self):
        status = report("cluster status")
        name = next(member["name"] for member in status["members"] if member["id"] == status["leader"])
        return next(machine for machine in self.controllers if machine.name == name)

    def processes(self):
        """The process id of each daemon."""
        return on_each(self.machines, lambda machine: machine.unit(ROUTER if machine is self.router else CONTROLLER, "MainPID"))

    def set_servers(self, *ports):
        sh(f"pilothouse cluster services set api {' '.join(f'{BRIDGE}:{port}' for port in ports)} --check tcp")
        sh("pilothouse routers convergence --wait 100% --timeout 120")


def changed_tasks(output):
    """The tasks that have changed something, in their order, each with its host."""
    tasks = re.findall(r"^TASK \[(.*?)\](.*?)(?=^TASK |^PLAY )", output, re.DOTALL | re.MULTILINE)
    return [(name, host) for name, text in tasks for host in re.findall(r"^changed: \[(\w+)", text, re.MULTILINE)]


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
        assert "fleet.toml:" in site.play("--limit", "routers", succeeds=False)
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

# The operator's command. It keeps a copy of each secret, so that we can look for them in the playbook's output.
WRAPPER = f"""#!/bin/bash
set -o pipefail
case "$1 $2" in
"token create") {BINARY} "$@" | tee -a "$HOME/secrets" ;;
"cluster init") {BINARY} "$@" && cat ./*.invitation >>"$HOME/secrets" ;;
*) exec {BINARY} "$@" ;;
esac
"""


def prepare_operator(folder):
    os.chdir(folder)
    os.mkdir("bin")
    pathlib.Path("bin/pilothouse").write_text(WRAPPER)
    os.chmod("bin/pilothouse", 0o755)
    for name in list(os.environ):
        if name.startswith(("PILOTHOUSE", "XDG_", "ANSIBLE_")):
            del os.environ[name]
    os.environ["HOME"] = folder
    os.environ["PATH"] = f"{folder}/bin:{os.environ['PATH']}:/usr/sbin"
    os.environ["ANSIBLE_SSH_ARGS"] = f"-F {folder}/ssh"
    os.environ["ANSIBLE_PIPELINING"] = "true"
    os.environ["ANSIBLE_TIMEOUT"] = "60"
    os.environ["ANSIBLE_PYTHON_INTERPRETER"] = "/usr/bin/python3"


def show_journals(site):
    for machine in site.machines:
        print(f"--- {machine.name}", machine.attempt("sudo journalctl --lines 40 --output cat --unit 'pilothouse-*'").stdout, sep="\n")


def run_steps(site, steps):
    began = time.monotonic()
    for step in steps:
        step(site)
        print(f"{time.monotonic() - began:5.0f} s  {step.__name__.replace('_', ' ')}")


def main(make_site, steps):
    with tempfile.TemporaryDirectory() as folder:
        prepare_operator(folder)
        site = make_site()
        try:
            run_steps(site, steps)
        except BaseException:
            show_journals(site)
            raise
        finally:
            on_each(site.machines, Host.disconnect)


if __name__ == "__main__":
    main(Site, STEPS)
