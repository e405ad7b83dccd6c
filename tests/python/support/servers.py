"""Starts applications on the far hosts: web servers, etcd, Kubernetes API servers and PostgreSQL under Patroni."""

import contextlib
import glob
import http.server
import json
import pathlib
import shutil
import ssl
import time
import urllib.request

from support.hosts import beside, sh, start, until
from support.loads import Postgres

NUMBERS = (1, 2, 3)
SHUTDOWN_DELAY_S = 6


def host(number):
    return f"10.9.2.{number}"


def get(url):
    with urllib.request.urlopen(url, timeout=30) as response:
        return json.load(response)


def as_host(user):
    """A command prefix. The program gets a PID namespace, so that one signal kills all of its processes."""
    return f"unshare --pid --kill-child --mount-proc setpriv --reuid={user} --regid={user} --clear-groups --pdeathsig=KILL".split()


def issue_certificate():
    """Writes ca.crt, server.crt and server.key, and returns a client's TLS context."""
    addresses = ",".join(f"IP:{host(number)}" for number in NUMBERS)
    request = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes"
    sh(f"{request} -subj /CN=ca -keyout ca.key -out ca.crt")
    sh(f"{request} -subj /CN=server -keyout server.key -out server.crt -CA ca.crt -CAkey ca.key"
       f" -addext basicConstraints=CA:false -addext subjectAltName=IP:127.0.0.1,{addresses}")
    trust = ssl.create_default_context(cafile="ca.crt")
    trust.verify_flags = 0
    return trust


def web_servers(network, numbers, port, status=lambda _number, _request: 200):
    """The body of `/N` takes N seconds. `status` gets the server's number and the request, and may block."""

    class Handler(http.server.BaseHTTPRequestHandler):
        protocol_version = "HTTP/1.1"

        def setup(self):
            super().setup()
            self.connected_at = time.monotonic()

        def do_GET(self):
            parts = 0 if self.path in ("/readyz", "/livez") else int(10 * float(self.path[1:]))
            self.send_response(status(self.server.number, self))
            self.send_header("content-length", str(parts))
            self.end_headers()
            began = time.monotonic()
            with contextlib.suppress(OSError):
                for part in range(1, parts + 1):
                    time.sleep(max(0, began + part / 10 - time.monotonic()))
                    self.wfile.write(b".")

        def log_message(self, *_):
            pass

    class Server(http.server.ThreadingHTTPServer):
        request_queue_size = 128

        def handle_error(self, *_):
            pass

    for number in numbers:
        server = network.far(Server, (host(number), port), Handler)
        server.number = number
        beside(server.serve_forever)


def start_etcd(network, number, members=None, state="new"):
    urls = {"client": f"http://{host(number)}:2379", "peer": f"http://{host(number)}:2380"}
    cluster = ",".join(f"e{other}=http://{host(other)}:2380" for other in members or [number])
    flags = [f"--name=e{number}", f"--initial-cluster={cluster}", f"--initial-cluster-state={state}", "--heartbeat-interval=250"]
    # A busy machine must not cause elections, but a single member should start quickly.
    flags += [f"--election-timeout={5000 if members else 1250}"]
    flags += [f"--listen-{kind}-urls={url}" for kind, url in urls.items()]
    flags += [f"--advertise-client-urls={urls['client']}", f"--initial-advertise-peer-urls={urls['peer']}"]
    return network.on(number).far(start, f"etcd-{number}", "etcd", *flags)


def start_api_server(network, number, etcd_number):
    pathlib.Path(f"tokens-{number}").write_text("secret,admin,admin,system:masters\n")
    flags = f"""--etcd-servers=http://{host(etcd_number)}:2379 --bind-address={host(number)} --advertise-address={host(number)}
        --tls-cert-file=server.crt --tls-private-key-file=server.key --token-auth-file=tokens-{number} --authorization-mode=RBAC
        --service-account-key-file=server.crt --service-account-signing-key-file=server.key --service-account-issuer=https://test
        --service-cluster-ip-range=10.96.0.0/16 --feature-gates=SizeBasedListCostEstimate=false
        --shutdown-delay-duration={SHUTDOWN_DELAY_S}s"""
    return network.far(start, f"api-{number}", "kube-apiserver", *flags.split())


def start_patroni(network, number, **tags):
    folder = pathlib.Path(f"patroni-{number}").absolute()
    folder.mkdir(exist_ok=True)
    shutil.chown(folder, "postgres")
    accounts = {role: {"username": name, "password": "test"} for role, name in (("superuser", "postgres"), ("replication", "copy"))}
    settings = {
        "scope": "test",
        "name": f"p{number}",
        "tags": tags,
        "etcd3": {"host": f"{host(9)}:2379"},
        "restapi": {"listen": f"{host(number)}:8008", "connect_address": f"{host(number)}:8008"},
        "bootstrap": {
            "dcs": {"ttl": 20, "loop_wait": 2, "retry_timeout": 5, "postgresql": {"use_pg_rewind": True}},
            "initdb": ["data-checksums", "no-sync"],
        },
        "postgresql": {
            "listen": f"{host(number)}:5432",
            "connect_address": f"{host(number)}:5432",
            "data_dir": f"{folder}/data",
            "pgpass": f"{folder}/pgpass",
            "bin_dir": max(glob.glob("/usr/lib/postgresql/*/bin")),
            "basebackup": ["no-sync", {"checkpoint": "fast"}],
            "authentication": accounts,
            "remove_data_directory_on_rewind_failure": True,
            "parameters": {"unix_socket_directories": str(folder)},
            "pg_hba": [f"host {database} all 10.9.0.0/16 trust" for database in ("all", "replication")],
        },
    }
    (folder / "patroni.yml").write_text(json.dumps(settings))
    return network.on(number).far(start, f"patroni-{number}", *as_host("postgres"), "patroni", folder / "patroni.yml")


def tag_patroni(number, **tags):
    config = pathlib.Path(f"patroni-{number}/patroni.yml")
    config.write_text(json.dumps(json.loads(config.read_text()) | {"tags": tags}))
    urllib.request.urlopen(f"http://{host(number)}:8008/reload", b"", timeout=30).close()


def query(address, port, text):
    with contextlib.closing(Postgres(address, port, 10)) as connection:
        return connection.query(text)


class Patroni:
    """Three nodes, with their etcd on another host."""

    def __init__(self, network):
        start_etcd(network, 9)
        until("etcd", lambda: get(f"http://{host(9)}:2379/health")["health"] == "true")
        self.nodes = {number: start_patroni(network, number) for number in NUMBERS}

    def primary(self):
        """Waits until all nodes run, and returns the primary's number."""

        def leader():
            members = get(f"http://{host(min(self.nodes))}:8008/cluster")["members"]
            members = [one for one in members if int(one["name"][1:]) in self.nodes]
            running = [one for one in members if one["state"] in ("running", "streaming") and one.get("lag") != "unknown"]
            return len(running) == len(self.nodes) and {one["role"]: int(one["name"][1:]) for one in running}["leader"]

        number = until("Patroni", leader, 180)
        # Patroni would promote a replica that does not stream yet, and lose writes.
        streaming = "select count(*) from pg_stat_replication where state = 'streaming'"
        until("the replicas", lambda: int(query(host(number), 5432, streaming)) == len(self.nodes) - 1)
        return number

    def switch_over(self, old, new=None):
        body = json.dumps({"leader": f"p{old}", "candidate": new and f"p{new}"}).encode()
        beside(lambda: urllib.request.urlopen(f"http://{host(old)}:8008/switchover", body, timeout=60).close())

    def successor(self, old):
        """Waits until another node is promoted, and returns its number."""

        def promoted():
            time.sleep(0.2)
            return [one for one in self.nodes if one != old and query(host(one), 5432, "select pg_is_in_recovery()") == "f"]

        return until("a promotion", promoted, 90)[0]
