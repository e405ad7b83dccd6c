"""Clusters of three members on loopback, with empty data folders. Settings are the defaults unless stated."""

import os
import pathlib
import signal
import ssl
import subprocess
import sys
import time
import urllib.error
import urllib.request

sys.path.append(str(pathlib.Path(__file__).resolve().parents[1] / "python"))
from support.harness import controller_keys, founder, free_ports

FIRST_PORT = 21_000
READY_S_MAX = 60
# A member of etcd responds only after it has caught up.
METRICS_S_MAX = 60
# After an election or a start, until members are idle.
SETTLE_S = 0.3
POLL_S = 0.05
DIES_WITH_PARENT = ["setpriv", "--pdeathsig", "KILL", "--"]

STARTED = []


def start(command, **options):
    """Starts a process that `kill_all` ends. The kernel ends it if this program is killed."""
    command = [*DIES_WITH_PARENT, *map(str, command)]
    process = subprocess.Popen(command, start_new_session=True, **options)
    STARTED.append(process)
    return process


def kill(process):
    """Kills a process with its children."""
    if process.poll() is None:
        os.killpg(process.pid, signal.SIGKILL)
        process.wait()


def kill_all():
    while STARTED:
        kill(STARTED.pop())


def output(command, seconds_max, **options):
    """Runs a command and returns what it prints. Fails if it fails or needs more time."""
    process = start(command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, text=True, **options)
    text, _ = process.communicate(timeout=seconds_max)
    if process.returncode:
        raise subprocess.CalledProcessError(process.returncode, " ".join(map(str, command)))
    return text


def wait_until(condition, what, seconds_max=READY_S_MAX):
    """Returns the first true value of `condition`."""
    deadline = time.monotonic() + seconds_max
    while not (value := condition()):
        if time.monotonic() > deadline:
            raise TimeoutError(f"waited {seconds_max} s for {what}")
        time.sleep(POLL_S)
    return value


class Cluster:
    """Members are numbered from 0; each has a log beside the folder."""

    MEMBERS = range(3)
    LEARNER = 3
    MEMBERS_MAX = 64

    def __init__(self, program, client, folder):
        self.program, self.client, self.folder = program, client, folder
        self.system = self.NAME.lower()
        ports = iter(free_ports(self.MEMBERS_MAX * len(self.PORT_NAMES), FIRST_PORT))
        self.ports = [{name: next(ports) for name in self.PORT_NAMES} for _ in range(self.MEMBERS_MAX)]
        self.processes = {}
        # For the members that start next: flags of etcd, or lines of the table `raft` of Pilothouse.
        self.settings = []
        self.scheme, self.authority, self.tls = "http", "plain", None
        os.makedirs(folder)

    def use_tls(self):
        """Requires certificates of clients and peers. Call it before the start."""
        self.scheme, self.authority = "https", self.folder / "authority"
        admin = self.authority / "admin"
        self.create_authority(admin)
        self.tls = ssl.create_default_context(cafile=self.authority / "ca-controllers.pem")
        self.tls.load_cert_chain(admin / "certificate.pem", admin / "key.pem")

    def launch(self, settings=()):
        """Starts or restarts all members, and returns the leader when they are ready."""
        self.settings = settings
        self.kill(*self.processes)
        for member in self.MEMBERS:
            self.start(member)
        return self.wait_until_ready()

    def start(self, member, wrapper=()):
        self.processes[member] = self.start_logged(member, [*wrapper, *self.command(member)])

    def start_logged(self, name, command):
        with open(f"{self.folder}-{name}.log", "ab") as log:
            return start(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log)

    def start_traced(self, member, delay_ms=0):
        """Starts a member under strace, which records its syncs and may delay them. It stops no other system call."""
        delay = [f"--inject=fsync,fdatasync:delay_exit={delay_ms}ms"] if delay_ms else []
        trace = ["--trace=fsync,fdatasync", "--signal=none", f"--output={self.folder}/{member}.syncs"]
        self.start(member, ["strace", "--follow-forks", "--seccomp-bpf", *trace, *delay, *DIES_WITH_PARENT])

    def syncs(self, member):
        """How many syncs a traced member has begun."""
        return (self.folder / f"{member}.syncs").read_text().count("sync(")

    def kill(self, *members):
        for member in members:
            kill(self.processes[member])

    def others(self, member):
        return [other for other in self.MEMBERS if other != member]

    def address(self, member, port):
        return f"127.0.0.1:{self.ports[member][port]}"

    def url(self, member, port):
        return f"{self.scheme}://{self.address(member, port)}"

    def addresses(self, members):
        """Where clients connect, as an argument of the client program."""
        return ",".join(self.address(member, self.CLIENT_PORT) for member in members)

    def followed(self, member):
        """Where followers connect."""
        return self.addresses([member])

    def admin(self, member):
        return self.address(member, self.ADMIN_PORT)

    def call(self, operation):
        """The name of an operation of this system in the client program."""
        return f"{self.system}-{operation}"

    def wait_for(self, operation, members, record):
        """Returns when a write or read has succeeded on one of the members. It starts with this record."""
        first = [self.client, "first", self.call(operation), self.addresses(members), record, self.authority]
        output(first, READY_S_MAX)

    def wait_until_ready(self):
        """Returns the leader when all members serve clients."""
        for member in self.MEMBERS:
            self.wait_for_member(member)
        time.sleep(SETTLE_S)
        return self.leader()

    def wait_for_member(self, member):
        self.wait_for("write", [member], time.time_ns())

    def get(self, member, path):
        url = f"{self.url(member, 'http')}/{path}"
        with urllib.request.urlopen(url, timeout=METRICS_S_MAX, context=self.tls) as response:
            return response.read().decode()

    def metric(self, member, name):
        """The sum over all labels; 0 if the member does not listen yet."""
        try:
            lines = self.get(member, "metrics").splitlines()
        except urllib.error.URLError as error:
            if isinstance(error.reason, ConnectionRefusedError):
                return 0
            raise
        return sum(float(line.split()[-1]) for line in lines if line.startswith((name + " ", name + "{")))

    def leader(self):
        """Waits for a leader and returns its number."""
        return wait_until(lambda: [member for member in self.MEMBERS if self.metric(member, self.LEADS)], "a leader")[0]

    def transfer(self, leader, to):
        output([self.client, "transfer", self.system, self.admin(leader), self.addresses([to]), to + 1], READY_S_MAX)

    def add_learner(self, leader):
        peer = self.address(self.LEARNER, "peer")
        output([self.client, "add-learner", self.system, self.admin(leader), peer], READY_S_MAX)


class Etcd(Cluster):
    NAME = "etcd"
    # On a port that also serves HTTP, its gRPC over TLS is much slower.
    PORT_NAMES = ["client", "peer", "http"]
    CLIENT_PORT = ADMIN_PORT = "client"
    LEADS = "etcd_server_is_leader"
    ELECTIONS = "etcd_server_leader_changes_seen_total"
    APPLIED = "etcd_server_proposals_applied_total"
    SNAPSHOT_TAKEN = "etcd_debugging_snap_save_total_duration_seconds_count"
    SNAPSHOT_RECEIVED = "etcd_network_snapshot_receive_success"
    # The heartbeat and the lease of Pilothouse's profile `local`.
    SAME_TIMEOUTS = ["--heartbeat-interval=100", "--election-timeout=500"]
    # An entry is one write.
    FREQUENT_SNAPSHOTS = ["--snapshot-count=10000"]
    # Otherwise it refuses a learner in the first five seconds.
    ACCEPTS_LEARNER = ["--strict-reconfig-check=false"]

    def create_authority(self, admin):
        """The files and the type of keys of Pilothouse. The members use the certificate of the admin."""

        def issue(certificate, key, *options):
            new = ["req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-noenc"]
            files = ["-subj", f"/CN={certificate.stem}", "-out", certificate, "-keyout", key]
            output(["openssl", *new, *files, *options], READY_S_MAX, stderr=subprocess.STDOUT)

        admin.mkdir(parents=True)
        issuer, key = self.authority / "issuer-routers.pem", self.authority / "issuer-routers-key.pem"
        issue(issuer, key)
        (self.authority / "ca-controllers.pem").symlink_to(issuer)
        leaf = ["-addext", "subjectAltName=IP:127.0.0.1", "-addext", "basicConstraints=CA:FALSE"]
        issue(admin / "certificate.pem", admin / "key.pem", "-CA", issuer, "-CAkey", key, *leaf)

    def tls_flags(self):
        files = {"cert": "admin/certificate", "key": "admin/key", "trusted-ca": "ca-controllers"}
        for prefix in ("--", "--peer-") if self.tls else ():
            yield f"{prefix}client-cert-auth"
            yield from (f"{prefix}{kind}-file={self.authority}/{file}.pem" for kind, file in files.items())

    def add_learner(self, leader):
        super().add_learner(leader)
        self.start(self.LEARNER)

    def command(self, member):
        client, peer, http = (self.url(member, port) for port in self.PORT_NAMES)
        peers = ",".join(f"{other}={self.url(other, 'peer')}" for other in {*self.MEMBERS, member})
        return [
            self.program, "--name", member, "--data-dir", f"{self.folder}/{member}", "--initial-cluster", peers,
            "--initial-cluster-state", "existing" if member == self.LEARNER else "new",
            "--listen-client-urls", client, "--advertise-client-urls", client, "--listen-client-http-urls", http,
            "--listen-peer-urls", peer, "--initial-advertise-peer-urls", peer, *self.tls_flags(), *self.settings,
        ]


class Pilothouse(Cluster):
    NAME = "Pilothouse"
    PORT_NAMES = ["peer", "router", "admin", "http"]
    CLIENT_PORT, ADMIN_PORT = "router", "admin"
    LEADS = "pilothouse_raft_leads"
    ELECTIONS = "pilothouse_raft_term"
    APPLIED = "pilothouse_raft_applied_index"
    SNAPSHOT_TAKEN = SNAPSHOT_RECEIVED = "pilothouse_raft_purged_index"
    SAME_TIMEOUTS = ACCEPTS_LEARNER = []
    # With 64 clients, an entry has some tens of writes.
    FREQUENT_SNAPSHOTS = ["snapshot_every_entries = 500"]

    def pki(self, *arguments):
        output([self.program, "pki", *arguments, "--dir", self.authority], READY_S_MAX, stderr=subprocess.STDOUT)

    def create_authority(self, admin):
        self.pki("init", "--trust-domain", "bench.test")
        self.pki("issue", "admin", "bench", "--out", admin)

    def identity(self):
        """The options of a command."""
        return ["--tls-dir", self.authority / "admin"] if self.tls else ["--insecure"]

    def tls_setting(self, role, name, *options):
        """The line of a configuration. The first call issues the certificate."""
        folder = self.folder / f"tls-{name}"
        if self.tls and not folder.exists():
            self.pki("issue", role, name, "--out", folder, *options)
        return f'tls.dir = "{folder}"' if self.tls else "tls.insecure = true"

    def wait_for_readiness(self, member):
        wait_until(lambda: self.metric(member, "pilothouse_list_index"), "a published list")
        wait_until(lambda: self.accepts_sessions(member), "readiness")

    def wait_for_member(self, member):
        self.wait_for_readiness(member)
        super().wait_for_member(member)

    def accepts_sessions(self, member):
        try:
            self.get(member, "readyz")
        except urllib.error.HTTPError:
            return False
        return True

    def start_learner(self, member):
        self.start(member)
        wait_until(lambda: self.metric(member, "pilothouse_limit_max"), "the start of the learner")

    def add_learner(self, leader):
        self.start_learner(self.LEARNER)
        super().add_learner(leader)

    def start_router(self, *more, name="agent"):
        """Starts a router agent, and returns its process when it has two sessions."""

        def sessions():
            return sum(self.metric(member, "pilothouse_sessions") for member in self.processes)

        path, before = self.folder / f"{name}.toml", sessions()
        seeds = [self.url(member, "router") for member in self.MEMBERS]
        lines = [f'id = "{name}"', f'data_dir = "{self.folder}/{name}"', f"seeds = {seeds}", "sessions = 2"]
        path.write_text("\n".join([*lines, self.tls_setting("router", name), *more]))
        router = self.start_logged(name, [self.program, "router", "run", "--config", path])
        wait_until(lambda: sessions() == before + 2, "sessions")
        return router

    def command(self, member):
        peers = [self.url(other, "peer") for other in self.MEMBERS]
        bootstrap = "join = true" if member >= self.LEARNER else founder(member + 1, peers)
        lines = [
            controller_keys(member + 1, bootstrap, self.ports[member]),
            f'data_dir = "{self.folder}/{member}"',
            self.tls_setting("controller", member + 1, "--ip", "127.0.0.1"),
            "[raft]",
            *self.settings,
        ]
        path = self.folder / f"{member}.toml"
        path.write_text("\n".join(lines))
        return [self.program, "controller", "run", "--config", path]


class Floor(Cluster):
    """A server that stores nothing. It returns each request over gRPC, and sends changes over bare sockets."""

    NAME = "floor"
    MEMBERS = range(1)
    PORT_NAMES = ["echo", "followers", "admin"]
    CLIENT_PORT, ADMIN_PORT = "echo", "admin"

    def use_tls(self):
        """The floor has no TLS."""

    def leader(self):
        return 0

    def followed(self, member):
        return self.address(member, "followers")

    def command(self, member):
        return [self.program, "floor", *(self.address(member, port) for port in self.PORT_NAMES)]
