#!/usr/bin/env python3
"""An example router in Python, with grpcio and code generated from router.proto and enrolment.proto.

Prints one JSON object per event and line. Exits with 0 on SIGTERM or Ctrl-C, or when it reads `stop` from a pipe. It keeps
the last valid list and tries all addresses that it knows.

It follows every rule of proto/README.md, and omits what is optional there: capabilities, services and zones.
"""

import argparse
import ast
import contextlib
import dataclasses
import hashlib
import json
import os
import pathlib
import queue
import random
import signal
import socket
import ssl
import subprocess
import sys
import tempfile
import threading
import time
import tomllib
from datetime import datetime, timezone

import grpc
from cryptography import x509
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.serialization import Encoding, load_pem_private_key

from endorsements import Verifier, identity_of, trust_domain_of
from lists import NO_LIST, ControllerList, Refused, Sender, after_heartbeat, host_and_port, judge

# The limits and times are those of proto/README.md.
SESSIONS = 2
MESSAGE_BYTES_MAX = 256 * 1024
DEADLINE_S = 5
HEARTBEAT_S_MIN, HEARTBEAT_S_MAX = 0.1, 30
SILENT_INTERVALS = 3
RETRY_S_MIN, RETRY_S_MAX = 0.2, 5
RETRY_AFTER_S_MAX = 60
LEADER_CONTACT_AGE_MS_MAX = 60_000
OUTSIDER_S_MAX = 60
RENEWAL_INTERVAL_S = 3600
# How often threads check their timers.
TICK_S = 0.05
# Each file has the list and its floor, so either replaces the other. The first is written first.
COPIES = ("list", "list.copy")
# grpcio checks host names, but the addresses of controllers change. All their certificates include this name.
SERVER_NAME = "localhost"
PROTO = pathlib.Path(__file__).resolve().parent / "../../proto/router.proto"


def generated(proto):
    """Generates the messages and the stub in a temporary directory and imports them."""
    with tempfile.TemporaryDirectory() as out:
        folder, name = os.path.split(os.path.abspath(proto))
        options = [f"--proto_path={folder}", f"--python_out={out}", f"--grpc_python_out={out}", name]
        subprocess.run([sys.executable, "-m", "grpc_tools.protoc", *options], check=True)
        sys.path.insert(0, out)
        stem = name.removesuffix(".proto")
        return __import__(f"{stem}_pb2"), __import__(f"{stem}_pb2_grpc")


def write_durably(path, content):
    temporary = path.with_name(f"{path.name}.new")
    with open(temporary, "wb") as file:
        file.write(content)
        file.flush()
        os.fsync(file.fileno())
    temporary.replace(path)
    directory = os.open(path.parent, os.O_RDONLY)
    try:
        os.fsync(directory)
    finally:
        os.close(directory)


def save(directory, held):
    record = repr(dataclasses.asdict(held)).encode()
    for name in COPIES:
        write_durably(directory / name, hashlib.sha256(record).digest() + record)


def load(directory):
    """Returns the first intact copy, or None."""
    for name in COPIES:
        try:
            content = (directory / name).read_bytes()
        except OSError:
            continue
        checksum, record = content[:32], content[32:]
        if checksum == hashlib.sha256(record).digest():
            return ControllerList(**ast.literal_eval(record.decode()))
    return None


def is_renewal_due(certificate_pem, share):
    certificate = x509.load_pem_x509_certificate(certificate_pem)
    start, end = certificate.not_valid_before_utc, certificate.not_valid_after_utc
    return datetime.now(timezone.utc) >= start + share * (end - start)


class Lost(Exception):
    """The session has ended or is unusable. The text is the reason."""


# What a connection or a call to a faulty controller raises.
FAILURES = (Lost, grpc.RpcError, OSError, ValueError, x509.ExtensionNotFound)


class Session:
    """One attempt at an address. It stays on record after its end, and delays the next attempt."""

    def __init__(self, address, before):
        self.address = address
        self.outgoing = queue.Queue()
        self.over = threading.Event()
        self.certified_id = None
        self.has_heartbeat = False
        # Set by a valid Welcome.
        self.sender = None
        self.heartbeat_s = None
        # A member counts as responding until an attempt has failed.
        self.responds = before is None
        self.last_message = self.last_useful = time.monotonic()
        self.backoff_s = min(2 * before.backoff_s, RETRY_S_MAX) if before else RETRY_S_MIN
        self.retry_after_ms = 0
        self.retry_at = 0

    def set_interval(self, heartbeat_ms):
        self.heartbeat_s = min(max(heartbeat_ms / 1000, HEARTBEAT_S_MIN), HEARTBEAT_S_MAX)

    def has_timed_out(self):
        now = time.monotonic()
        silence_s = SILENT_INTERVALS * self.heartbeat_s if self.sender else DEADLINE_S
        return now - self.last_message > silence_s or self.last_message - self.last_useful > OUTSIDER_S_MAX

    def end(self):
        asked_s = min(self.retry_after_ms / 1000, RETRY_AFTER_S_MAX)
        self.retry_at = time.monotonic() + max(asked_s, random.uniform(RETRY_S_MIN, self.backoff_s))
        self.responds = False
        self.over.set()
        self.outgoing.put(None)


class Router:
    def __init__(self, arguments, messages, stubs):
        self.id, self.protocol, self.seeds = arguments.id, arguments.protocol, arguments.seed
        self.messages, self.stubs = messages, stubs
        self.boot = os.urandom(16)
        self.tls = [arguments.ca, arguments.certificate, arguments.key] if arguments.ca else None
        self.verifier = None
        self.data_dir = arguments.data_dir
        self.stopping = threading.Event()
        self.registration_due = threading.Event()
        self.registration_due.set()
        # Guards `held`, `sessions` and the output.
        self.lock = threading.RLock()
        # The last session at each address.
        self.sessions = {}
        self.held = None
        # Saving the list again repairs a damaged copy.
        self.hold(load(self.data_dir))

    def report(self, event, **facts):
        with self.lock:
            print(json.dumps({"event": event, **facts}), flush=True)

    def offered(self):
        """The offered protocols. Protocol 1 has no fields for them."""
        return {} if self.protocol == 1 else {"protocol_min": self.protocol, "protocol_max": self.protocol}

    def hold(self, held):
        if held == self.held:
            return
        self.held = held
        try:
            save(self.data_dir, held)
        except OSError as error:
            self.report("not_saved", why=str(error))

    def known(self):
        # Keep trying the seeds, since all controllers of the list may be gone.
        held = self.held or NO_LIST
        return [*held.addresses, *held.reserve, *self.seeds]

    def senders(self):
        """The controllers of the open sessions."""
        with self.lock:
            return [session.sender for session in self.sessions.values() if session.sender and not session.over.is_set()]

    def has_untried_member(self):
        return any(address not in self.sessions for address in (self.held or NO_LIST).addresses)

    def member_responds(self):
        held = self.held or NO_LIST
        if self.has_untried_member():
            return True
        for session in self.sessions.values():
            is_member = held.has_member(session.sender) if session.sender else session.address in held.addresses
            if is_member and session.responds:
                return True
        return False

    def next_session(self):
        """Reserves the address that has been due longest. Returns None if no address is due."""
        known = self.known()
        for address, session in list(self.sessions.items()):
            if session.over.is_set() and address not in known:
                del self.sessions[address]
        connected = {(sender.cluster, sender.id) for sender in self.senders() if sender.id}
        due = {}
        for address in known:
            before = self.sessions.get(address)
            if not before:
                due[address] = 0
            elif before.over.is_set() and before.retry_at <= time.monotonic():
                # A second session with one controller would supersede the first.
                if not before.sender or (before.sender.cluster, before.sender.id) not in connected:
                    due[address] = before.retry_at
        if not due:
            return None
        address = min(due, key=due.get)
        self.sessions[address] = Session(address, self.sessions.get(address))
        return self.sessions[address]

    def run(self):
        while not self.stopping.wait(TICK_S):
            with self.lock:
                session = self.next_session()
            if not session:
                continue
            try:
                channel, session.certified_id = self.connect(session.address)
                with channel:
                    self.follow(session, self.stubs.RouterControlStub(channel))
            except FAILURES as error:
                self.report("lost", address=session.address, why=str(error))
            finally:
                session.end()

    def connect(self, address, new_certificate=None):
        """Returns a channel and the id in the controller's certificate. With TLS files it never uses plain text."""
        target = "dns:///" + address.split("://", 1)[1]
        options = [
            ("grpc.enable_http_proxy", 0),
            ("grpc.use_local_subchannel_pool", 1),
            ("grpc.max_receive_message_length", MESSAGE_BYTES_MAX),
        ]
        if not self.tls:
            return grpc.insecure_channel(target, options), None
        # Read the files for each connection, since certificates are renewed while the router runs.
        ca, certificate, key = (pathlib.Path(path).read_bytes() for path in self.tls)
        self.verifier = Verifier(ca, trust_domain_of(certificate))
        # grpcio does not expose the server's certificate. So fetch it first, and let the channel trust no other.
        leaf = self.fetch_certificate(address)
        role, _, certified_id = identity_of(leaf).rpartition("/")
        if role != f"spiffe://{self.verifier.trust_domain}/controller":
            raise Lost(f"its certificate belongs to {identity_of(leaf)}")
        credentials = grpc.ssl_channel_credentials(leaf.public_bytes(Encoding.PEM), key, new_certificate or certificate)
        options.append(("grpc.ssl_target_name_override", SERVER_NAME))
        return grpc.secure_channel(target, credentials, options), int(certified_id)

    def fetch_certificate(self, address):
        """The certificate at an address, verified against the issuers of controllers."""
        ca, certificate, key = self.tls
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.minimum_version = ssl.TLSVersion.TLSv1_3
        context.check_hostname = False
        context.set_alpn_protocols(["h2"])
        context.load_verify_locations(ca)
        context.load_cert_chain(certificate, key)
        with socket.create_connection(host_and_port(address), DEADLINE_S) as plain, context.wrap_socket(plain) as secure:
            return x509.load_der_x509_certificate(secure.getpeercert(binary_form=True))

    def keep_registered(self):
        """Registers at the start, and after the first heartbeat of each session."""
        while not self.stopping.is_set():
            if self.registration_due.wait(TICK_S):
                self.registration_due.clear()
                self.register_once()

    def register_once(self):
        """Retries at the controllers of the open sessions until the registration succeeds."""
        delay_s = RETRY_S_MIN
        while not self.stopping.wait(delay_s):
            for sender in self.senders():
                try:
                    self.register(sender.address)
                    return
                except FAILURES as error:
                    self.report("not_registered", address=sender.address, why=str(error))
            delay_s = min(2 * delay_s, RETRY_S_MAX)

    def register(self, address, new_certificate=None):
        registration = self.messages.RegisterRequest(
            router_id=self.id, software_version="python", boot_id=self.boot, sequence=1, **self.offered()
        )
        channel, _ = self.connect(address, new_certificate)
        try:
            with channel:
                answer = self.stubs.RouterControlStub(channel).Register(registration, timeout=DEADLINE_S)
        except grpc.RpcError as error:
            if dict(error.trailing_metadata() or ()).get("pilothouse-reason") == "stale_registration":
                self.boot = os.urandom(16)
            raise
        effect = self.messages.RegisterResponse.Effect.Name(answer.effect)
        self.report("registered", address=address, effect=effect, cluster=answer.cluster_id.hex())

    def keep_renewing(self, share, messages, stubs):
        """Renews the certificate after this share of its life. It needs no session: an expired certificate gets none."""
        path = pathlib.Path(self.tls[1])
        while not self.stopping.is_set():
            for address in self.known():
                try:
                    if is_renewal_due(path.read_bytes(), share):
                        write_durably(path, self.renew(address, messages, stubs))
                        self.report("renewed", address=address)
                    break
                except FAILURES as error:
                    self.report("not_renewed", address=address, why=str(error))
            self.stopping.wait(RENEWAL_INTERVAL_S)

    def renew(self, address, messages, stubs):
        """Returns a new certificate for the same key, which another controller has accepted if the list has one."""
        key = load_pem_private_key(pathlib.Path(self.tls[2]).read_bytes(), password=None)
        builder = x509.CertificateSigningRequestBuilder().subject_name(x509.Name([]))
        signed = builder.sign(key, None if isinstance(key, Ed25519PrivateKey) else SHA256())
        request = messages.RenewRequest(request=signed.public_bytes(Encoding.DER))
        channel, issued_by = self.connect(address)
        with channel:
            certificate = stubs.EnrolmentStub(channel).Renew(request, timeout=DEADLINE_S).certificate.encode()
        if x509.load_pem_x509_certificate(certificate).public_key() != key.public_key():
            raise Lost("the new certificate is for another key")
        members = (self.held or NO_LIST).endpoints
        others = [endpoint for member in members if member != issued_by for endpoint in members[member]]
        # A controller outside the held list may be the only one left.
        if not others or issued_by not in members:
            others.append(address)
        for other in others:
            try:
                self.register(other, certificate)
                return certificate
            except FAILURES:
                continue
        raise Lost("no controller accepts the new certificate")

    def follow(self, session, stub):
        hello = self.messages.Hello(
            router_id=self.id, software_version="python", boot_id=self.boot, held=self.held_version(), **self.offered()
        )
        session.outgoing.put(self.messages.RouterMessage(hello=hello))
        call = stub.Session(iter(session.outgoing.get, None))
        threading.Thread(target=self.send_heartbeats, args=(session, call), daemon=True).start()
        for message in call:
            session.last_message = time.monotonic()
            with self.lock:
                self.handle(session, message)
        raise Lost("the stream ended")

    def send_heartbeats(self, session, call):
        """Sends heartbeats. Cancels the session after a timeout, or when the router stops."""
        sent_at = time.monotonic()
        while not session.over.wait(TICK_S):
            if session.has_timed_out() or self.stopping.is_set():
                call.cancel()
                return
            if not session.sender or time.monotonic() < sent_at + session.heartbeat_s:
                continue
            sent_at = time.monotonic()
            source = "newest" if self.held else "seeds"
            heartbeat = self.messages.RouterHeartbeat(held=self.held_version(), source=source)
            session.outgoing.put(self.messages.RouterMessage(heartbeat=heartbeat))

    def handle(self, session, message):
        kind = message.WhichOneof("kind")
        if kind == "refused":
            self.report("refused", address=session.address, reason=message.refused.reason)
            session.retry_after_ms = message.refused.retry_after_ms
            raise Lost(message.refused.reason)
        elif kind == "welcome":
            self.handle_welcome(session, message.welcome)
        elif not session.sender:
            raise Lost("the first message is neither Welcome nor Refused")
        elif kind == "goodbye":
            session.retry_after_ms = message.goodbye.retry_after_ms
            raise Lost(message.goodbye.reason)
        elif kind == "heartbeat":
            if not session.has_heartbeat:
                self.registration_due.set()
            session.has_heartbeat = True
            self.handle_heartbeat(session, message.heartbeat)
        elif kind == "update":
            session.outgoing.put(self.respond(session.sender, message.update))

    def handle_welcome(self, session, welcome):
        if session.sender:
            raise Lost("welcomed twice")
        if welcome.protocol != self.protocol:
            raise Lost(f"welcomed with protocol {welcome.protocol}")
        controller_id = session.certified_id or welcome.controller_id
        if welcome.controller_id not in (0, controller_id):
            raise Lost("the controller id differs from the one in the certificate")
        if self.protocol > 1 and not controller_id:
            raise Lost("the controller id is missing")
        if self.protocol > 1 and self.held and welcome.cluster_id != self.held.cluster:
            raise Lost("the controller belongs to another cluster")
        session.set_interval(welcome.heartbeat_ms)
        session.sender = Sender(controller_id, welcome.cluster_id, session.address)
        session.responds = True
        session.backoff_s = RETRY_S_MIN

    def handle_heartbeat(self, session, heartbeat):
        if heartbeat.heartbeat_ms:
            session.set_interval(heartbeat.heartbeat_ms)
        session.responds = heartbeat.leader_contact_age_ms <= LEADER_CONTACT_AGE_MS_MAX
        if not self.held:
            return
        is_member = self.protocol == 1 or self.held.has_member(session.sender)
        if not is_member and self.has_untried_member():
            raise Lost("the controller is not in the held list")
        if is_member and session.responds:
            session.last_useful = time.monotonic()
        self.hold(after_heartbeat(self.held, session.sender))

    def respond(self, sender, update):
        """Adopts or refuses a list. Returns the response to the controller."""
        address = sender.address
        signers, rejected = set(), {}
        if self.verifier:
            signers, rejected = self.verifier.signers(update.list, update.endorsements, datetime.now(timezone.utc))
        try:
            held = judge(self.messages, self.protocol, update, signers, self.held, sender, self.member_responds())
        except Refused as why:
            self.report("list_refused", address=address, reason=str(why), signers=sorted(signers), rejected=rejected)
            return self.messages.RouterMessage(nack=self.messages.Nack(nonce=update.nonce, reason=str(why)))
        self.hold(held)
        facts = {"version": held.version, "addresses": held.addresses, "rank": held.rank, "signers": sorted(signers)}
        self.report("list", address=address, protocol=update.protocol, rejected=rejected, **facts)
        ack = self.messages.Ack(nonce=update.nonce)
        if self.protocol > 1:
            held = self.held_version()
            ack = self.messages.Ack(nonce=update.nonce, version=held.version, digest=held.digest, rank=held.rank)
        return self.messages.RouterMessage(ack=ack)

    def held_version(self):
        """Identifies the held list for the controller. Protocol 1 has no such message."""
        held = self.held
        if not held or self.protocol == 1:
            return None
        epoch, index = held.version
        return self.messages.HeldVersion(
            cluster_id=held.cluster,
            version=self.messages.ListVersion(epoch=epoch, index=index),
            digest=self.messages.Digest(scheme=1, value=held.digest),
            rank=held.rank,
        )


def enrolled_flags(path):
    """The flags for the files that `pilothouse router enroll` has written."""
    config = tomllib.loads(path.read_text(encoding="utf-8-sig"))
    tls = config["tls"]["dir"]
    flags = [f"--id={config['id']}", f"--data-dir={path.parent}"]
    flags += [f"--ca={tls}/ca-controllers.pem", f"--certificate={tls}/certificate.pem", f"--key={tls}/key.pem"]
    return flags + [f"--seed={seed}" for seed in config["seeds"]]


def command_line(parser):
    """Adds `--config` to a parser without other flags, and returns the command line with that file's flags first."""
    parser.add_argument("--config", type=pathlib.Path, help="router.toml of an enrollment; it replaces all other flags")
    given, _ = parser.parse_known_args()
    try:
        return (enrolled_flags(given.config) if given.config else []) + sys.argv[1:]
    except (OSError, KeyError, ValueError) as error:
        sys.exit(f"{given.config} is not the router.toml of an enrolled router: {type(error).__name__}: {error}")


def wait_for_stop():
    """A service manager gives no standard input, so the end of the input does not stop the router."""
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    try:
        # A background job that reads its terminal would be suspended.
        if sys.stdin and not sys.stdin.isatty():
            # Under nohup, the standard input cannot be read.
            with contextlib.suppress(OSError):
                if "stop" in map(str.strip, sys.stdin):
                    return
        while True:
            time.sleep(1)
    except KeyboardInterrupt:
        return


def main():
    config_parser = argparse.ArgumentParser(add_help=False)
    flags = command_line(config_parser)
    parser = argparse.ArgumentParser(description=__doc__, parents=[config_parser])
    parser.add_argument("--proto", default=PROTO, help="router.proto, with enrolment.proto beside it")
    parser.add_argument("--id", required=True)
    parser.add_argument("--seed", action="append", required=True, help="http://HOST:PORT; repeatable")
    parser.add_argument("--protocol", type=int, choices=[1, 2], default=2)
    parser.add_argument("--data-dir", type=pathlib.Path, required=True, help="where it saves its list")
    parser.add_argument("--renew-after", type=float, default=0.4, help="share of the life of its certificate")
    for name, what in [("ca", "the issuers of controllers"), ("certificate", "its own"), ("key", "of its certificate")]:
        parser.add_argument(f"--{name}", help=f"PEM file: {what}; all three for TLS")
    arguments = parser.parse_args(flags)
    if len({bool(path) for path in (arguments.ca, arguments.certificate, arguments.key)}) > 1:
        parser.error("--ca, --certificate and --key go together")
    arguments.data_dir.mkdir(parents=True, exist_ok=True)
    router = Router(arguments, *generated(arguments.proto))
    threads = [threading.Thread(target=router.run) for _ in range(SESSIONS)]
    threads.append(threading.Thread(target=router.keep_registered))
    if router.tls:
        enrolment = generated(pathlib.Path(arguments.proto).with_name("enrolment.proto"))
        threads.append(threading.Thread(target=router.keep_renewing, args=(arguments.renew_after, *enrolment)))
    for thread in threads:
        thread.start()
    wait_for_stop()
    router.stopping.set()
    for thread in threads:
        thread.join()
    router.report("stopped")


if __name__ == "__main__":
    main()
