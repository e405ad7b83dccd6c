"""A small Pilothouse router: it registers, and then prints and saves each list of controllers.

It is for learning, and leaves out:
- the signatures of lists, so it trusts any single controller, and the checks of a list that `adopt` lacks;
- the renewal of its certificate, which expires after 90 days;
- a second session, the checks of the ids in Welcome, and leaving a controller that has lost its cluster;
- growing pauses between attempts, `retry_after_ms`, and the new boot id after `stale_registration`;
- services, and everything on disk except the list.
tests/python/router.py is a complete router, and proto/README.md has all the rules.
"""

import fcntl
import hashlib
import os
import queue
import random
import signal
import sys
import threading
import time
import tomllib
from collections.abc import Iterator
from pathlib import Path

import grpc
import router_pb2 as pb
from google.protobuf.message import DecodeError
from router_pb2_grpc import RouterControlStub

PROTOCOL = 2
SOFTWARE = "python-example"
TIMEOUT_S = 5.0
# The addresses of controllers can change, so each of their certificates also has the name `localhost`.
CHANNEL_OPTIONS = [("grpc.ssl_target_name_override", "localhost"), ("grpc.enable_http_proxy", 0)]


def log(line: str) -> None:
    print(f"{line}\n", end="", flush=True)  # With a single write, the lines of two threads do not mix.


def endpoints(listed: pb.ControllerList) -> list[str]:
    return [endpoint for controller in listed.controllers for endpoint in controller.endpoints]


def save_atomically(path: Path, content: bytes) -> None:
    """After a crash at any moment, the file has either its old or its new content."""
    temporary = path.with_suffix(".new")
    with open(temporary, "wb") as file:
        file.write(content)
        file.flush()
        os.fsync(file.fileno())
    temporary.replace(path)
    directory = os.open(path.parent, os.O_RDONLY)
    os.fsync(directory)
    os.close(directory)


class Router:
    def __init__(self, config_path: Path) -> None:
        config = tomllib.loads(config_path.read_text(encoding="utf-8-sig"))
        # A second process with the same id would take the sessions from this one for good.
        fcntl.flock(os.open(config_path.with_name("lock"), os.O_CREAT | os.O_RDWR, 0o600), fcntl.LOCK_EX | fcntl.LOCK_NB)
        self.seeds: list[str] = config.get("seeds", [])
        if not self.seeds:
            raise ValueError("it has no seeds")
        # Register and Hello both name the router, this start of it, and the range of protocols that it offers.
        self.identity = {"router_id": config["id"], "software_version": SOFTWARE, "boot_id": os.urandom(16),
                         "protocol_min": PROTOCOL, "protocol_max": PROTOCOL}
        files = [Path(config["tls"]["dir"], name) for name in ("ca-controllers.pem", "key.pem", "certificate.pem")]
        self.credentials = grpc.ssl_channel_credentials(*(file.read_bytes() for file in files))
        self.registration_due = threading.Event()
        self.registration_due.set()
        self.list = pb.ControllerList()
        self.held: pb.HeldVersion | None = None
        self.list_path = config_path.with_name("list.bin")
        refusal = self.adopt(self.list_path.read_bytes()) if self.list_path.exists() else "missing"
        if refusal:
            log(f"the saved list is {refusal}: starting from the seeds")

    def adopt(self, encoded: bytes) -> str | None:
        """Starts to use a list, or returns the reason to refuse it. A refusal keeps the held list."""
        try:
            offered = pb.ControllerList.FromString(encoded)
        except DecodeError:
            return "undecodable"
        if not endpoints(offered):
            return "empty"
        if self.held and offered.cluster_id != self.held.cluster_id:
            return "foreign_cluster"
        if (offered.version.epoch, offered.version.index) < (self.list.version.epoch, self.list.version.index):
            return "stale"
        digest = pb.Digest(scheme=1, value=hashlib.sha256(encoded).digest())
        if offered.version == self.list.version:
            return None if self.held and digest == self.held.digest else "conflict"
        try:
            save_atomically(self.list_path, encoded)
        except OSError as error:
            log(f"cannot save the list, but using it anyway: {error}")
        self.list = offered
        self.held = pb.HeldVersion(cluster_id=offered.cluster_id, version=offered.version, digest=digest)
        log(f"list {offered.version.epoch}.{offered.version.index}: {' '.join(endpoints(offered))}")
        return None

    def controllers(self) -> Iterator[tuple[str, RouterControlStub]]:
        """Yields the listed controllers and then the seeds, again and again. A router never stops trying."""
        while True:
            for address in dict.fromkeys(endpoints(self.list) + self.seeds):
                with grpc.secure_channel(address.removeprefix("https://"), self.credentials, CHANNEL_OPTIONS) as channel:
                    yield address, RouterControlStub(channel)
                time.sleep(random.uniform(0.2, 1.0))  # The routers of a fleet must not all return at once.

    def register(self) -> None:
        """Registers whenever that is due. An unchanged registration costs the cluster no write."""
        while self.registration_due.wait():
            self.registration_due.clear()
            for address, controller in self.controllers():
                try:
                    controller.Register(pb.RegisterRequest(sequence=1, **self.identity), timeout=TIMEOUT_S)
                    log(f"registered as {self.identity['router_id']}")
                    break
                except grpc.RpcError as error:
                    log(f"cannot register at {address}: {error.details()}")

    def answer(self, update: pb.ListUpdate) -> pb.RouterMessage:
        refusal = self.adopt(update.list) if update.protocol == PROTOCOL else "undecodable"
        if refusal or not self.held:
            log(f"refused a list: {refusal}")
            return pb.RouterMessage(nack=pb.Nack(nonce=update.nonce, reason=refusal))
        return pb.RouterMessage(ack=pb.Ack(nonce=update.nonce, version=self.held.version, digest=self.held.digest))

    def session(self, controller: RouterControlStub) -> str:
        """Follows the lists of one controller, and returns why the session has ended."""
        outgoing: queue.Queue[pb.RouterMessage | None] = queue.Queue()
        outgoing.put(pb.RouterMessage(hello=pb.Hello(held=self.held, **self.identity)))
        stream = controller.Session(iter(outgoing.get, None))
        silence_s = TIMEOUT_S
        is_first_heartbeat = True
        try:
            while True:
                watchdog = threading.Timer(silence_s, stream.cancel)  # A frozen host closes no connection.
                watchdog.start()
                message: pb.ControllerMessage = next(stream)
                watchdog.cancel()
                if interval_ms := message.welcome.heartbeat_ms or message.heartbeat.heartbeat_ms:
                    silence_s = 3 * interval_ms / 1000
                match message.WhichOneof("kind"):
                    case "welcome" if message.welcome.protocol != PROTOCOL:
                        return "the controller chose a protocol that was not offered"
                    case "welcome":
                        log(f"controller {message.welcome.controller_id} chose protocol {message.welcome.protocol}")
                    case "update":
                        outgoing.put(self.answer(message.update))
                    case "heartbeat":  # Both sides have the same interval, so an answer to each heartbeat is enough.
                        outgoing.put(pb.RouterMessage(heartbeat=pb.RouterHeartbeat(held=self.held)))
                        if is_first_heartbeat:  # The cluster may have lost the record, as in a restore.
                            self.registration_due.set()
                        is_first_heartbeat = False
                    case "refused" | "goodbye":
                        return message.refused.reason or message.goodbye.reason
        except (grpc.RpcError, StopIteration):
            return "the controller is silent" if stream.cancelled() else str(stream.details())
        finally:
            watchdog.cancel()
            outgoing.put(None)


if __name__ == "__main__":
    signal.signal(signal.SIGINT, signal.SIG_DFL)  # The router may end at any moment, so Ctrl-C needs no cleanup.
    if len(sys.argv) != 2:
        sys.exit("usage: run ROUTER.TOML")
    try:
        router = Router(Path(sys.argv[1]))
    except BlockingIOError:
        sys.exit(f"cannot start with {sys.argv[1]}: this router already runs")
    except (OSError, KeyError, ValueError) as error:
        sys.exit(f"cannot start with {sys.argv[1]}: {type(error).__name__}: {error}")
    # A registration needs a leader. Lists do not, so the session must not wait for the registration.
    threading.Thread(target=router.register, daemon=True).start()
    for address, controller in router.controllers():
        reason = router.session(controller)
        log(f"no session with {address}: {reason}")
