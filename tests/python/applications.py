#!/usr/bin/env python3
"""Other people's servers behind a router with a check, and behind HAProxy in the same run, while they fail.

Usage: applications.py BINARY [--short] [CASE…]. The cluster is made as the README says. The short form needs HAProxy
and etcd. The long one also needs kube-apiserver, Patroni with PostgreSQL, and root.
"""

import base64
import collections
import concurrent.futures
import contextlib
import glob
import http.client
import http.server
import json
import os
import pathlib
import shutil
import signal
import ssl
import subprocess
import sys
import threading
import time
import urllib.request

import hosts
from hosts import BINARY, beside, pilothouse, sh, start, until

IS_SHORT = "--short" in sys.argv
PORTS = {"Pilothouse": 7100, "HAProxy": 7200}
# Requests a second of each kind of client, and how long one waits.
RATE, PATIENCE_S = (8, 30) if IS_SHORT else (24, 3)
HAPROXY = """defaults
  mode tcp
  timeout connect 1s
  timeout client 1h
  timeout server 1h
  option redispatch 1
listen application
  bind 127.0.0.1:7200
  option httpchk GET {path}
  default-server check inter 1s fall 2 rise 2 on-marked-down shutdown-sessions {options}
"""


def host(number):
    return f"10.9.2.{number}"


def done(*arguments):
    answer = pilothouse(*arguments)
    assert answer.returncode == 0, answer
    return answer.stdout


def get(url):
    with urllib.request.urlopen(url, timeout=PATIENCE_S) as response:
        return json.load(response)


class Front:
    """Three controllers, a router and HAProxy for the applications at `port` of the first three far hosts.

    Their port 81 is a second service, without a check.
    """

    def __init__(self, port, check, path, options=""):
        self.port, self.check, self.controllers = port, check, {}
        for number, file in enumerate(done("cluster", "init", *map(self.peer, (1, 2, 3))).split(), 1):
            self.start_controller(number, file)
        until("the services", lambda: pilothouse("cluster", "services").stdout.count(f":{port} ") >= 3)
        pathlib.Path("token").write_text(done("token", "create", "--role", "router", "--id", "edge"))
        flags = "--home router --token-file token --forward app=127.0.0.1:7100 --forward web=127.0.0.1:7101 --http 127.0.0.1:7080"
        start("router", BINARY, "router", "run", *flags.split())
        servers = "".join(f"  server s{number} {host(number)}:{port}\n" for number in (1, 2, 3))
        pathlib.Path("haproxy.cfg").write_text(HAPROXY.format(path=path, options=options) + servers)
        start("haproxy", "haproxy", "-db", "-f", "haproxy.cfg")
        until("the verdicts", lambda: len(self.judged("passing") + self.judged("failing")) == 3)

    def peer(self, number):
        return f"127.0.0.1:{8000 + 10 * number}"

    def start_controller(self, number, invitation):
        flags = ["--invitation", invitation, "--check", f"app={self.check}"]
        flags += ["--service", f"app={host(number)}:{self.port}", "--service", f"web={host(number)}:81"]
        self.controllers[number] = start(f"controller-{number}", BINARY, "controller", "run", "--home", f"c{number}", *flags)

    def judged(self, verdict):
        """The hosts on which the router has this verdict."""
        listed = get("http://127.0.0.1:7080/api/v1/controllers")["services"]["app"]
        return [one["address"].split(":")[0] for one in listed if one.get("verdict") == verdict]


class Load:
    """Clients with new and with kept connections at both fronts. It counts their requests and failures."""

    def __init__(self, connect, ask, systems=PORTS):
        self.connect, self.ask, self.is_over = connect, ask, False
        self.sent, self.failed, self.errors = collections.Counter(), collections.Counter(), collections.deque(maxlen=5)
        self.pool = concurrent.futures.ThreadPoolExecutor(400)
        for system in systems:
            self.pool.submit(self.new, system)
            for _ in range(RATE // 2):
                self.pool.submit(self.kept, system)

    def new(self, system):
        while not self.is_over:
            self.pool.submit(lambda: self.request((system, "new"), self.connect(PORTS[system])).close())
            time.sleep(1 / RATE)

    def kept(self, system):
        connection = self.connect(PORTS[system])
        time.sleep(os.urandom(1)[0] / 512)
        while not self.is_over:
            self.request((system, "kept"), connection)
            time.sleep(0.5)
        connection.close()

    def request(self, kind, connection):
        self.sent[kind] += 1
        try:
            self.ask(connection)
        except (OSError, http.client.HTTPException) as error:
            self.failed[kind] += 1
            self.errors.append((kind, repr(error)))
            # A client keeps a connection that has brought a response.
            if not isinstance(error, BadStatus):
                connection.close()
        return connection

    def end(self):
        self.is_over = True
        time.sleep(0.6)
        self.pool.shutdown()
        assert all(count > RATE for count in self.sent.values()), self.sent
        return "; ".join(f"{system} {kind} {self.failed[system, kind]} of {sent}" for (system, kind), sent in sorted(self.sent.items()))

    def assert_no_failure(self):
        report = self.end()
        assert not any(self.failed["Pilothouse", kind] for kind in ("new", "kept")), (report, self.errors)
        return f"failed: {report}"


class BadStatus(OSError):
    pass


def plain(port):
    return http.client.HTTPConnection("127.0.0.1", port, timeout=PATIENCE_S)


def fetch(connection, path, body=None, headers=None):
    """Like the clients of Go, it repeats a request once if an idle connection turns out to be closed."""
    is_kept = connection.sock is not None
    try:
        connection.request("POST" if body else "GET", path, body, headers or {})
        response = connection.getresponse()
    except (ConnectionError, ssl.SSLEOFError):
        if not is_kept:
            raise
        connection.close()
        return fetch(connection, path, body, headers)
    content = response.read()
    if response.status != 200:
        raise BadStatus(response.status)
    return content


def web_servers(network, numbers, port, readiness):
    """`/N` takes N seconds. `/readyz` responds with the status that `readiness` returns."""

    class Handler(http.server.BaseHTTPRequestHandler):
        protocol_version = "HTTP/1.1"

        def do_GET(self):
            parts = 0 if self.path == "/readyz" else int(10 * float(self.path[1:]))
            self.send_response(readiness() if self.path == "/readyz" else 200)
            self.send_header("content-length", str(parts))
            self.end_headers()
            with contextlib.suppress(OSError):
                for _ in range(parts):
                    time.sleep(0.1)
                    self.wfile.write(b".")

        def log_message(self, *_):
            pass

    class Server(http.server.ThreadingHTTPServer):
        request_queue_size = 128

        def handle_error(self, *_):
            pass

    for number in numbers:
        beside(network.far(Server, (host(number), port), Handler).serve_forever)


def no_check_takes_the_service_away(network):
    mode = ["ready"]

    def readiness():
        while mode[0] == "hanging":
            time.sleep(0.05)
        return 200 if mode[0] == "ready" else 503

    web_servers(network, (1, 2, 3), 80, readiness)
    # The short form shares the machine, so its checks must not time out by chance.
    front = Front(80, f'{{ url = "http://{{address}}/readyz", timeout_s = {3 if IS_SHORT else 1} }}', "/readyz")
    until("passing checks", lambda: len(front.judged("passing")) == 3)
    load = Load(plain, lambda connection: fetch(connection, "/0.5"))
    for mode[0], verdict in ("failing", "failing"), ("ready", "passing"), ("hanging", "failing"):
        until(f"{mode[0]} checks", lambda verdict=verdict: len(front.judged(verdict)) == 3)
        time.sleep(2)
    for controller in front.controllers.values():
        controller.kill()
    until("no verdicts", lambda: not front.judged("failing"))
    time.sleep(2)
    return load.assert_no_failure()


def start_etcd(network, number, members=None):
    urls = {"client": f"http://{host(number)}:2379", "peer": f"http://{host(number)}:2380"}
    cluster = ",".join(f"e{other}=http://{host(other)}:2380" for other in members or [number])
    flags = [f"--name=e{number}", f"--initial-cluster={cluster}", "--election-timeout=5000", "--heartbeat-interval=250"]
    flags += [f"--listen-{kind}-urls={url}" for kind, url in urls.items()]
    flags += [f"--advertise-client-urls={urls['client']}", f"--initial-advertise-peer-urls={urls['peer']}"]
    return network.far(start, f"etcd-{number}", "etcd", *flags)


def replaced_hosts_lose_no_request(network):
    """Each host has an etcd and a slow web server. HAProxy has no such command, so it is no control here."""
    old, response_s, grace = ((1,), 2, "6s") if IS_SHORT else ((1, 2, 3), 20, "30s")
    members = range(1, 4 + len(old))
    etcds = {number: start_etcd(network, number, members) for number in members}
    web_servers(network, members, 81, lambda: 200)
    until("etcd", lambda: all(get(f"http://{host(number)}:2379/health")["health"] == "true" for number in members))
    etcdctl = f"etcdctl --endpoints {','.join(f'{host(number)}:2379' for number in members)}"
    ids = {one["name"]: f"{one['ID']:x}" for one in json.loads(sh(f"{etcdctl} member list -w json"))["members"]}
    until("etcd's leader on a host that stays", lambda: sh(f"{etcdctl} move-leader {ids['e4']}"))

    front = Front(2379, '{ url = "http://{address}/health", timeout_s = 5 }', "/health")
    start("watch", "etcdctl", "--endpoints", "127.0.0.1:7100", "watch", "--rev=1", "--prefix", "key-")
    written = []

    def put(connection):
        key = f"key-{os.urandom(8).hex()}"
        connection.timeout = 30
        fetch(connection, "/v3/kv/put", json.dumps({"key": base64.b64encode(key.encode()).decode()}))
        written.append(key)

    load = Load(plain, put, ["Pilothouse"])
    for number in old:
        pathlib.Path("new").write_text(done("cluster", "invite", front.peer(number + 3)))
        front.start_controller(number + 3, "new")
        # More than there are addresses, so that one comes from the old host.
        downloads = [load.pool.submit(fetch, plain(7101), f"/{response_s}") for _ in range(4)]
        done("cluster", "replace", str(number), "--peer", f"https://{front.peer(number + 3)}", "--yes", "--grace", grace)
        assert [len(one.result()) for one in downloads] == [10 * response_s] * 4
        # Routers end the remaining connections within two seconds.
        time.sleep(3)
        # It refuses for some seconds after a change, and a removal that seems to fail may have worked.
        members_left = f"etcdctl --endpoints {host(4)}:2379 member"
        removal = f"{members_left} remove {ids[f'e{number}']} >&2; {members_left} list"
        until("etcd removes its member", lambda number=number, removal=removal: f" e{number}," not in sh(removal))
        etcds[number].kill()
    report = load.assert_no_failure()
    until("all events", lambda: set(pathlib.Path("watch.log").read_text().split()) >= set(written))
    return f"{report}; the watch has all {len(written)} events"


def kubernetes(network):
    addresses = ",".join(f"IP:{host(number)}" for number in (1, 2, 3))
    sh(f"openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=ca -keyout ca.key -out ca.crt && openssl req -x509 -CA ca.crt -CAkey ca.key"
       f" -newkey rsa:2048 -nodes -subj /CN=api -keyout api.key -out api.crt -addext basicConstraints=CA:false -addext subjectAltName=IP:127.0.0.1,{addresses}")
    pathlib.Path("tokens").write_text("secret,admin,admin,system:masters\n")
    trust = ssl.create_default_context(cafile="ca.crt")
    trust.verify_flags = 0

    def start_server(number):
        flags = f"""--etcd-servers=http://{host(number)}:2379 --bind-address={host(number)} --advertise-address={host(number)}
            --tls-cert-file=api.crt --tls-private-key-file=api.key --token-auth-file=tokens --authorization-mode=RBAC
            --service-account-key-file=api.key --service-account-signing-key-file=api.key --service-account-issuer=https://test
            --service-cluster-ip-range=10.96.0.0/16 --feature-gates=SizeBasedListCostEstimate=false"""
        return network.far(start, f"api-{number}", "kube-apiserver", *flags.split())

    etcds = [start_etcd(network, number) for number in (1, 2, 3)]
    servers = [start_server(number) for number in (1, 2, 3)]
    check = f'{{ url = "https://{{address}}/readyz", ca = "{os.getcwd()}/ca.crt" }}'
    front = Front(6443, check, "/readyz", "check-ssl verify none")

    def restart():
        servers[0].wait()
        servers[0] = start_server(1)

    def mend_etcd():
        etcds[0] = start_etcd(network, 1)

    faults = {
        "stops": (lambda: servers[0].terminate(), lambda: servers[0].kill()),
        "starts": (restart, lambda: None),
        "loses etcd": (lambda: etcds[0].kill(), mend_etcd),
        "freezes": (lambda: servers[0].send_signal(signal.SIGSTOP), lambda: servers[0].send_signal(signal.SIGCONT)),
        "loses its link": (lambda: network.lost.add(host(1)), network.lost.clear),
    }
    lines, misses = [], []
    for name, (cause, mend) in faults.items():
        until("the servers", lambda name=name: len(front.judged("passing")) == 3 - (name == "starts"), 180)
        time.sleep(3)
        load = Load(
            lambda port: http.client.HTTPSConnection("127.0.0.1", port, timeout=PATIENCE_S, context=trust),
            lambda connection: fetch(connection, "/api/v1/namespaces/default", headers={"authorization": "Bearer secret"}),
        )
        time.sleep(3)
        cause()
        time.sleep(15)
        lines.append(f"\n  one {name}: {load.end()}")
        mend()
        # The phase of a check is worth a second. An API server asks its etcd once a second, waits two, and repeats its
        # last answer meanwhile: so the check that comes second is told for that long that all is well.
        luck_s = 3 if name == "loses etcd" else 1
        allowed = {kind: load.failed["HAProxy", kind] + luck_s * RATE / 3 for kind in ("new", "kept")}
        misses += [name for kind, most in allowed.items() if load.failed["Pilothouse", kind] > most]
    assert not misses, (misses, "".join(lines))
    return "failed requests" + "".join(lines)


def postgresql_programs():
    return max(glob.glob("/usr/lib/postgresql/*/bin"))


def start_patroni(network, number):
    folder = pathlib.Path(f"patroni-{number}").absolute()
    folder.mkdir(exist_ok=True)
    shutil.chown(folder, "postgres")
    accounts = {role: {"username": name, "password": "test"} for role, name in (("superuser", "postgres"), ("replication", "copy"))}
    settings = {
        "scope": "test",
        "name": f"p{number}",
        "etcd3": {"host": f"{host(9)}:2379"},
        "restapi": {"listen": f"{host(number)}:8008", "connect_address": f"{host(number)}:8008"},
        "bootstrap": {"dcs": {"ttl": 20, "loop_wait": 2, "retry_timeout": 5, "postgresql": {"use_pg_rewind": True}}, "initdb": ["data-checksums"]},
        "postgresql": {
            "listen": f"{host(number)}:5432",
            "connect_address": f"{host(number)}:5432",
            "data_dir": f"{folder}/data",
            "pgpass": f"{folder}/pgpass",
            "bin_dir": postgresql_programs(),
            "authentication": accounts,
            "parameters": {"unix_socket_directories": str(folder)},
            "pg_hba": [f"host {database} all 10.9.0.0/16 trust" for database in ("all", "replication")],
        },
    }
    (folder / "patroni.yml").write_text(json.dumps(settings))
    # In a namespace of its own, so that the host can be killed as a whole.
    as_host = "unshare --pid --kill-child --mount-proc setpriv --reuid=postgres --regid=postgres --clear-groups --pdeathsig=KILL"
    return network.far(start, f"patroni-{number}", *as_host.split(), "patroni", folder / "patroni.yml")


def patroni(network):
    start_etcd(network, 9)
    nodes = {host(number): start_patroni(network, number) for number in (1, 2, 3)}

    def members():
        all_members = get(f"http://{host(2)}:8008/cluster")["members"]
        is_whole = [one["state"] in ("running", "streaming") and one.get("lag", 0) != "unknown" for one in all_members] == [True] * 3
        return is_whole and {one["role"]: one for one in all_members}.get("leader")

    def query(address, port, text):
        target = f"host={address} port={port} user=postgres connect_timeout={2 * PATIENCE_S} sslmode=disable"
        command = [f"{postgresql_programs()}/psql", "-qAtc", text, target]
        return subprocess.run(command, capture_output=True, text=True, timeout=60, check=True).stdout.strip()

    query(until("Patroni", members, 180)["host"], 5432, "create table writes (at timestamptz)")
    front = Front(5432, '{ url = "http://{host}:8008/primary", primary = true }', "/primary", "port 8008")
    # Each with the times of its start and its end, and the server that took it, "replica" or None.
    writes = {system: [] for system in PORTS}

    def write(system):
        began, server = time.monotonic(), None
        try:
            server = query("127.0.0.1", PORTS[system], "insert into writes values (now()) returning host(inet_server_addr())")
        except subprocess.SubprocessError as error:
            server = "replica" if "read-only" in str(error.stderr) else None
        writes[system].append((began, time.monotonic(), server))

    def keep_writing():
        while True:
            for system in PORTS:
                threading.Thread(target=write, args=(system,), daemon=True).start()
            time.sleep(0.1)

    def promoted(old):
        return next((one for one in nodes if one != old and query(one, 5432, "select pg_is_in_recovery()") == "f"), None)

    def switch_over(old):
        leader = json.dumps({"leader": f"p{old[-1]}"}).encode()
        beside(lambda: urllib.request.urlopen(f"http://{old}:8008/switchover", leader, timeout=60).close())

    def kill(old):
        network.lost.add(old)
        nodes[old].kill()
        front.controllers[int(old[-1])].kill()

    def bring_back(old):
        network.lost.clear()
        nodes[old] = start_patroni(network, int(old[-1]))

    beside(keep_writing)
    lines = []
    for name, cause, mend in ("switchover", switch_over, lambda _: None), ("killed host", kill, bring_back):
        time.sleep(5)
        old, began = until("Patroni", members, 180)["host"], time.monotonic()
        cause(old)
        new = until("a promotion", lambda old=old: promoted(old), 90)
        promotion = time.monotonic()
        until("the verdict", lambda new=new: new in front.judged("passing"))
        verdict = time.monotonic()
        mend(old)
        time.sleep(5)
        until("Patroni", members, 180)
        for system, all_writes in writes.items():
            own = [one for one in all_writes if one[0] > began]
            resumed_s = min(end for _, end, server in own if server == new) - promotion
            failed = sum(server not in nodes for *_, server in own)
            lines.append(f"\n  {name}, {system}: resumed after {resumed_s:.1f} s; {failed} of {len(own)} writes failed")
            if system == "Pilothouse":
                assert {server for at, _, server in own if at > verdict} == {new}, own
                assert resumed_s < 4, lines
    return "".join(lines)


if __name__ == "__main__":
    cases = [no_check_takes_the_service_away, replaced_hosts_lose_no_request, *([] if IS_SHORT else [kubernetes, patroni])]
    # The long cases measure, so they run alone.
    hosts.CASES_AT_ONCE = 2 if IS_SHORT else 1
    hosts.main({case.__name__: case for case in cases})
