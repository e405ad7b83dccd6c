"""nginx and HAProxy follow templates, and etcdctl reaches etcd through the forwarder.

Each host has a controller, a web server and a member of etcd, on a loopback address of its own. While clients run, the
hosts are replaced one by one, and no request may fail.
"""

import collections
import http.client
import http.server
import json
import os
import pathlib
import signal
import socket
import subprocess
import threading
import time

import pytest

from support.paths import BINARY

WAIT_S = 60
# Clients of each proxy, and so the most requests in flight.
CLIENTS = 2
PROCESSES = {}
ALERTS = []
# 127.64.0.N is host N.
NETWORK = "127.64.0"
EDGE = f"{NETWORK}.100"
WEB, ETCD, ETCD_PEER, NGINX, HAPROXY, ALERTMANAGER = 18080, 12379, 12380, 18081, 18082, 19093


def say(text):
    print(time.strftime("%T"), text, flush=True)


def start(name, *command):
    with open(f"{name}.log", "a") as log:
        PROCESSES[name] = subprocess.Popen(list(map(str, command)), stdout=log, stderr=log, start_new_session=True)


def stop(name, how=signal.SIGTERM):
    process = PROCESSES.pop(name)
    os.killpg(process.pid, how)
    process.wait(WAIT_S)


def run(*command):
    done = subprocess.run(list(map(str, command)), capture_output=True, text=True, timeout=2 * WAIT_S, check=False)
    if done.returncode:
        raise OSError(f"{command}: {done.stdout}{done.stderr}")
    return done.stdout


def until(what, condition):
    deadline, why = time.monotonic() + WAIT_S, None
    while time.monotonic() < deadline:
        try:
            if condition():
                return
        except OSError as error:
            why = error
        time.sleep(0.1)
    raise TimeoutError(f"not within {WAIT_S} s: {what} ({why})")


def hosts():
    return [int(name.split("-")[1]) for name in PROCESSES if name.startswith("controller-")]


def pilothouse(*arguments):
    endpoints = ",".join(f"http://{NETWORK}.{n}:17003" for n in hosts())
    return run(BINARY, *arguments, "--insecure", "--endpoint", endpoints)


def etcdctl(at, *arguments):
    return run("env", "ETCDCTL_API=3", "etcdctl", "--endpoints", f"{at}:{ETCD}", "--command-timeout=30s", *arguments)


def get(at, port):
    connection = http.client.HTTPConnection(at, port, timeout=WAIT_S)
    try:
        connection.request("GET", "/")
        response = connection.getresponse()
        body = response.read().decode()
    finally:
        connection.close()
    if response.status != 200:
        raise OSError(f"status {response.status}")
    return body


def nginx_config(name, main, server):
    paths = "".join(f"{kind}_temp_path tmp; " for kind in ("client_body", "proxy", "fastcgi", "uwsgi", "scgi"))
    pathlib.Path(f"{name}.conf").write_text(
        f"daemon off; pid {name}.pid; {main} events {{}} http {{ access_log off; {paths} {server} }}"
    )
    return ["nginx", "-e", "stderr", "-p", os.getcwd(), "-c", f"{name}.conf"]


def start_applications(n, members, state):
    at = f"{NETWORK}.{n}"
    server = f"server {{ listen {at}:{WEB}; return 200 {n}; }}"
    start(f"web-{n}", *nginx_config(f"web-{n}", "master_process off;", server))
    peers = ",".join(f"{other}=http://{NETWORK}.{other}:{ETCD_PEER}" for other in members)
    client, peer = f"http://{at}:{ETCD}", f"http://{at}:{ETCD_PEER}"
    start(
        f"etcd-{n}", "etcd", "--name", n, "--data-dir", f"etcd-{n}", "--strict-reconfig-check=false",
        "--initial-cluster", peers, "--initial-cluster-state", state, "--election-timeout=2000",
        "--listen-client-urls", client, "--advertise-client-urls", client,
        "--listen-peer-urls", peer, "--initial-advertise-peer-urls", peer,
    )


def start_controller(n, has_services=True):
    at = f"{NETWORK}.{n}"
    founders = ", ".join(f'{{ id = {m}, name = "c{m}", peer = "http://{NETWORK}.{m}:17001" }}' for m in (1, 2, 3))
    lines = [
        f'name = "c{n}"\ndata_dir = "c{n}"\ntls.insecure = true\nalerts.url = "http://{EDGE}:{ALERTMANAGER}"',
        f"id = {n}\ninitial_members = [{founders}]" if n <= 3 else "join = true",
        *(f'listen.{kind} = "{at}:{17001 + nth}"' for nth, kind in enumerate(("peer", "router", "admin", "http"))),
        f'[services]\nweb = ["{at}:{WEB}"]\netcd = ["{at}:{ETCD}"]' if has_services else "",
    ]
    pathlib.Path(f"c{n}.toml").write_text("\n".join(lines))
    start(f"controller-{n}", BINARY, "controller", "run", "--config", f"c{n}.toml")
    until(f"controller {n} listens", lambda: socket.create_connection((at, 17001)).close() is None)


def start_edge():
    server = f"include upstreams.conf; server {{ listen {EDGE}:{NGINX}; location / {{ proxy_pass http://web; }} }}"
    nginx = nginx_config("edge", "", server)
    pathlib.Path("haproxy.cfg").write_text(
        f"global\n stats socket {os.getcwd()}/stats expose-fd listeners\n"
        "defaults\n mode http\n timeout connect 2s\n timeout client 1m\n timeout server 1m\n"
        f"frontend edge\n bind {EDGE}:{HAPROXY}\n default_backend web\n"
    )
    haproxy = "haproxy -f haproxy.cfg -f backends.cfg"
    pathlib.Path("router.toml").write_text(f"""
id = "edge"
data_dir = "router"
seeds = ["http://{NETWORK}.1:17002"]
tls.insecure = true
[[output.forward]]
service = "web"
listen = "{EDGE}:{WEB}"
[[output.forward]]
service = "etcd"
listen = "{EDGE}:{ETCD}"
[[output.template]]
source = "builtin:nginx"
destination = "upstreams.conf"
check = "{" ".join(nginx)} -t"
reload = "{" ".join(nginx)} -s reload"
[[output.template]]
source = "builtin:haproxy"
destination = "backends.cfg"
check = "{haproxy} -c"
reload = "kill -USR2 $(cat haproxy.pid)"
""")
    start("router", BINARY, "router", "run", "--config", "router.toml")
    # The first files stay although their reload fails, so that the proxies can start.
    until("the files", lambda: all(pathlib.Path(name).exists() for name in ("upstreams.conf", "backends.cfg")))
    start("nginx", *nginx)
    start("haproxy", *haproxy.split(), "-W", "-p", "haproxy.pid")


class Clients:
    """Requests through each proxy until the block ends. Counts who answered, and keeps the failures."""

    def __init__(self):
        self.answers, self.failures, self.over = collections.defaultdict(list), collections.defaultdict(list), False
        ways = {
            "forwarder": lambda: get(EDGE, WEB),
            "nginx": lambda: get(EDGE, NGINX),
            "HAProxy": lambda: get(EDGE, HAPROXY),
        }
        etcd = ("etcdctl", lambda: etcdctl(EDGE, "get", "--consistency=s", "--print-value-only", "key").strip())
        self.threads = [threading.Thread(target=self.ask, args=way) for way in [*[*ways.items()] * CLIENTS, etcd]]

    def ask(self, name, request):
        while not self.over:
            try:
                self.answers[name].append(request())
            except (OSError, http.client.HTTPException) as error:
                self.failures[name].append(repr(error))
            time.sleep(0.1 if name == "etcdctl" else 0.01)

    def until_served_by(self, numbers):
        """Waits until the latest answers of each proxy come from exactly these hosts."""
        for name in ("forwarder", "nginx", "HAProxy"):
            answers = self.answers[name]
            since = len(answers)
            until(
                f"{name} uses {numbers}",
                lambda answers=answers, since=since: len(answers) > since + 20 and set(answers[-20:]) == set(map(str, numbers)),
            )

    def __enter__(self):
        for thread in self.threads:
            thread.start()
        return self

    def __exit__(self, *_):
        self.over = True
        for thread in self.threads:
            thread.join()

    def expect(self, failures_max):
        counts = {name: f"{len(self.failures[name])} of {len(answers)}" for name, answers in self.answers.items()}
        say(f"failed requests: {counts}")
        assert all(len(failed) <= failures_max for failed in self.failures.values()), dict(self.failures)
        assert set(self.answers["etcdctl"]) == {"value"}, set(self.answers["etcdctl"])


def replace(old, new, clients):
    at, others = f"{NETWORK}.{new}", [n for n in hosts() if n != old]
    etcdctl(EDGE, "member", "add", new, f"--peer-urls=http://{at}:{ETCD_PEER}")
    start_applications(new, [*hosts(), new], "existing")
    until("the new applications", lambda: get(at, WEB) and "value" in etcdctl(at, "get", "key"))
    start_controller(new)
    pilothouse("cluster", "add", "--peer", f"http://{at}:17001", "--wait")
    pilothouse("cluster", "promote", new, "--wait")
    pilothouse("cluster", "drain", old, "--yes")
    clients.until_served_by([*others, new])
    pilothouse("cluster", "remove", old, "--yes", "--wait-routers", "100%")
    stop(f"controller-{old}")
    stop(f"web-{old}", signal.SIGQUIT)
    # etcd hands its leadership over when it is stopped.
    stop(f"etcd-{old}")
    members = json.loads(etcdctl(EDGE, "member", "list", "-w", "json"))["members"]
    etcdctl(EDGE, "member", "remove", next(f"{one['ID']:x}" for one in members if one.get("name") == str(old)))
    etcdctl(EDGE, "put", f"replaced-{old}", "yes")
    say(f"host {old} is replaced by host {new}")


def lose_services():
    for n in hosts():
        stop(f"controller-{n}")
        start_controller(n, has_services=False)
        until("a healthy cluster", lambda: json.loads(pilothouse("cluster", "status", "-o", "json"))["failure_tolerance"])
    until("the alert", lambda: any(alert["labels"]["alertname"] == "ServicesHeldBack" for alert in ALERTS))
    pilothouse("routers", "convergence", "--wait", "100%")
    say("all controllers have lost [services], and an alert says so")


class Alertmanager(http.server.BaseHTTPRequestHandler):
    def do_POST(self):
        ALERTS.extend(json.loads(self.rfile.read(int(self.headers["Content-Length"]))))
        self.send_response(200)
        self.end_headers()

    def log_message(self, *_):
        pass


@pytest.mark.parametrize(
    "replaced",
    [
        pytest.param([1], id="one_host"),
        pytest.param([1, 2, 3], id="all_hosts", marks=pytest.mark.long(part="peers")),
    ],
)
def test_no_request_fails_while_hosts_are_replaced(replaced):
    alertmanager = http.server.HTTPServer((EDGE, ALERTMANAGER), Alertmanager)
    threading.Thread(target=alertmanager.serve_forever, daemon=True).start()
    for n in (1, 2, 3):
        start_applications(n, (1, 2, 3), "new")
        start_controller(n)
    until("the services", lambda: pilothouse("cluster", "services", "-o", "json").count('"address"') == 6)
    start_edge()
    until("the proxies", lambda: get(EDGE, NGINX) and get(EDGE, HAPROXY) and etcdctl(EDGE, "put", "key", "value"))
    pilothouse("routers", "convergence", "--wait", "100%")
    with Clients() as clients:
        clients.until_served_by(hosts())
        for old in replaced:
            replace(old, old + 3, clients)
    clients.expect(failures_max=0)

    victim, *others = hosts()
    with Clients() as clients:
        clients.until_served_by(hosts())
        stop(f"web-{victim}", signal.SIGKILL)
        clients.until_served_by(others)
    say(f"the web server of host {victim} is killed")
    clients.expect(failures_max=CLIENTS)

    start(f"web-{victim}", "nginx", "-e", "stderr", "-p", os.getcwd(), "-c", f"web-{victim}.conf")
    with Clients() as clients:
        clients.until_served_by(hosts())
        lose_services()
    clients.expect(failures_max=0)
