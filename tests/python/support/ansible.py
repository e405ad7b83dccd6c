"""The shipped playbook, and the hosts that it sets up. .ci/hosts.sh prepares their image and their packages."""

import concurrent.futures
import contextlib
import http.client
import http.server
import json
import os
import pathlib
import re
import subprocess
import threading
import time

from support.harness import wait_for
from support.paths import BINARY, ROOT, TARGET
from support.virtual_hosts import BRIDGE, IMAGE, NUMBERS, Host, make_image, prepare_network, sh

PLAYBOOK = ROOT / "docker/packages/ansible"
DEBIAN_ROOT = TARGET / "hosts/root"
# Three revisions of the package.
PACKAGE, LATER_PACKAGE, LAST_PACKAGE = (TARGET / f"hosts/packages/{revision}.deb" for revision in (1, 2, 3))
CONTROLLER, ROUTER = "pilothouse-controller", "pilothouse-router"
SERVER_PORTS = (8081, 8082)
PORT = 6443
STALL_S = 65
RECOVERY_TIMEOUT_S = 300
PLAYBOOK_TIMEOUT_S = 900
# The operator's command. It keeps a copy of each secret, so that we can look for them in the playbook's output.
WRAPPER = f"""#!/bin/bash
set -o pipefail
case "$1 $2" in
"token create") {BINARY} "$@" | tee -a "$HOME/secrets" ;;
"cluster init") {BINARY} "$@" && cat ./*.invitation >>"$HOME/secrets" ;;
*) exec {BINARY} "$@" ;;
esac
"""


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


def waiting_unit():
    """The page's unit for an application. Ours asks the router once, and fails if that does not work."""
    page = (ROOT / "docker/packages/README.md").read_text()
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


def prepare_operator(folder):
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


def run_on_hosts(make_site, steps):
    assert IMAGE, "run this test with its part of .ci/long"
    prepare_operator(os.getcwd())
    site = make_site()
    try:
        run_steps(site, steps)
    except BaseException:
        show_journals(site)
        raise
    finally:
        on_each(site.machines, Host.disconnect)
