"""Runs the example routers against the demo, with the commands of their pages.

Each example gets its own demo, and its own stand-in for a clone. The commands fetch packages, so they run on the host.
"""

import concurrent.futures
import contextlib
import hashlib
import json
import os
import pathlib
import re
import shutil
import signal
import subprocess
import tempfile

import grpc
import pytest
import router_pb2 as pb
import router_pb2_grpc as stubs

from support.harness import SOON_S, wait_for
from support.paths import BINARY, ROOT

PAGES = {"python": "proto/examples/python/README.md", "go": "proto/examples/go/README.md", "rust": "src/guide/embedding.md"}
DEMO = "cargo run -- demo --data-dir target/demo"
# The first start installs or compiles the example.
FIRST_START_S = 600
# A router waits for three heartbeats before it leaves a frozen controller.
FROZEN_S = 90

pytestmark = [pytest.mark.long(part="examples"), pytest.mark.on_host, pytest.mark.alone]


def blocks(page, mark="example"):
    """The marked commands of a page, and the block that follows them."""
    text = (ROOT / page).read_text()
    assert DEMO in text, page
    return re.findall(r"```\w+\n(.*?)```", text.split(f"<!-- ci: {mark} -->")[1], re.DOTALL)[:2]


class Terminal:
    """Runs commands without a standard input, and keeps their output."""

    def __init__(self, clone, commands):
        *setup, last = commands.splitlines()
        script = "\n".join([*setup, f"exec {last}"])
        descriptor, name = tempfile.mkstemp(dir=clone)
        self.log = pathlib.Path(name)
        self.process = subprocess.Popen(
            ["bash", "-ec", script], cwd=clone, stdin=subprocess.DEVNULL, stdout=descriptor, stderr=descriptor
        )
        os.close(descriptor)

    def __enter__(self):
        return self

    def __exit__(self, failure, *_):
        self.process.send_signal(signal.SIGCONT)
        self.process.terminate()
        self.process.wait(SOON_S)
        if failure:
            print(self.log.read_text())

    def expect(self, pattern, within_s=SOON_S):
        def printed():
            assert self.process.poll() is None, "it has ended"
            return re.search(pattern, self.log.read_text(), re.MULTILINE), "see above"

        return wait_for(pattern, printed, within_s)


class Demo:
    def __init__(self, clone, terminal):
        self.clone = clone
        self.folder = clone / "target/demo"
        self.process = terminal.process

    def shell(self, command):
        return subprocess.check_output(["bash", "-ec", command], cwd=self.clone, text=True, timeout=SOON_S)

    def address(self, number):
        base = json.loads((self.folder / "demo.json").read_text())["base_port"]
        return f"127.0.0.1:{base + 10 * number + 1}"

    def signal(self, number, which):
        os.kill(int((self.folder / f"controller-{number}/pid").read_text()), which)

    def expect_session(self, name, other_than=None):
        """Waits until `routers list` shows the router as registered and connected, and returns one of its controllers."""

        def listed():
            page = json.loads(self.shell("target/demo/try/pilothouse routers list -o json"))
            for router in page["routers"]:
                if router["id"] == name and router["registered"] and other_than not in router["controllers"]:
                    return router["controllers"], page
            return None, page

        return wait_for(f"{name} has a session", listed)[0]

    def published(self, number, newer_than=None):
        """The signed list of a controller, read with another router's certificate."""
        files = [self.folder / "router-1/tls" / name for name in ("ca-controllers.pem", "key.pem", "certificate.pem")]
        credentials = grpc.ssl_channel_credentials(*(file.read_bytes() for file in files))
        with grpc.secure_channel(self.address(number), credentials) as channel:
            updates = stubs.RouterControlStub(channel).Watch(pb.WatchRequest(protocol_min=2, protocol_max=2), timeout=SOON_S)
            return next(update for update in updates if not newer_than or update.list != newer_than.list)

    @contextlib.contextmanager
    def imposter(self, updates):
        """Replaces all controllers by a fake one, which has the port and the certificate of controller 1."""
        for number in 1, 2, 3:
            self.signal(number, signal.SIGKILL)
        tls = self.folder / "controller-1/tls"
        own = ((tls / "key.pem").read_bytes(), (tls / "certificate.pem").read_bytes())
        fake = FakeController(updates)
        server = grpc.server(concurrent.futures.ThreadPoolExecutor(8))
        stubs.add_RouterControlServicer_to_server(fake, server)

        def bind():
            try:
                return server.add_secure_port(self.address(1), grpc.ssl_server_credentials([own])), None
            except RuntimeError as error:
                return None, error

        wait_for("the killed controller has released its port", bind)
        server.start()
        try:
            yield fake
        finally:
            server.stop(0).wait()


class FakeController(stubs.RouterControlServicer):
    def __init__(self, updates):
        self.updates = updates
        self.answers = {}

    def Register(self, _request, context):
        context.abort(grpc.StatusCode.UNAVAILABLE, "there is no leader")

    def Session(self, messages, _context):
        hello = next(messages).hello
        welcome = pb.Welcome(protocol=2, cluster_id=hello.held.cluster_id, controller_id=1, heartbeat_ms=10_000)
        yield pb.ControllerMessage(welcome=welcome)
        answers = []
        for nonce, update in enumerate(self.updates, 1):
            offer = pb.ControllerMessage(update=update)
            offer.update.nonce = nonce
            yield offer
            answer = next(message for message in messages if nonce in (message.ack.nonce, message.nack.nonce))
            answers.append(answer.nack.reason if answer.HasField("nack") else "ack")
        self.answers[hello.router_id] = answers


def forged(update, *, is_empty=False, cluster_id=None):
    listed = pb.ControllerList.FromString(update.list)
    listed.version.index += 1000
    listed.cluster_id = cluster_id or listed.cluster_id
    if is_empty:
        listed.ClearField("controllers")
    encoded = listed.SerializeToString()
    return pb.ListUpdate(protocol=2, list=encoded, digest=pb.Digest(scheme=1, value=hashlib.sha256(encoded).digest()))


def line_of(demo, update):
    version = pb.ControllerList.FromString(update.list).version
    addresses = " ".join(f"https://{demo.address(number)}" for number in (1, 2, 3))
    return f"^list {version.epoch}.{version.index}: {addresses}$"


@pytest.fixture
def demo():
    with tempfile.TemporaryDirectory(suffix=" clone") as temporary:
        clone = pathlib.Path(temporary)
        shutil.copytree(ROOT / "proto", clone / "proto")
        (clone / "tests").symlink_to(ROOT / "tests")
        with Terminal(clone, DEMO.replace("cargo run --", f"'{BINARY}'")) as terminal:
            terminal.expect("Ctrl-C stops")
            yield Demo(clone, terminal)


def leaves_a_frozen_controller(demo, router, name):
    frozen = demo.expect_session(name)
    demo.signal(frozen, signal.SIGSTOP)
    try:
        router.expect(rf"is silent\n(.*\n)*controller [^{frozen}] chose", FROZEN_S)
    finally:
        demo.signal(frozen, signal.SIGCONT)
    demo.expect_session(name, other_than=frozen)


@pytest.mark.parametrize("language", PAGES)
def test_example_outlasts_dead_controllers_and_bad_lists(demo, language):
    name = f"edge-{language}"
    commands, shown = blocks(PAGES[language])
    commands = commands.replace("cargo run", f"cargo run --manifest-path '{ROOT}/Cargo.toml'")
    saved = f"{name}/data/list.*" if language == "rust" else f"{name}/list.bin"
    old = demo.published(1)

    with Terminal(demo.clone, commands) as router:
        router.expect(line_of(demo, old), FIRST_START_S)
        for line in shown.splitlines():
            router.expect("^" + re.sub(r"\d+", r"\\d+", line) + "$")
        demo.expect_session(name)
        with Terminal(demo.clone, commands) as second:
            assert second.process.wait(FIRST_START_S) == 1, "a second start must be refused"
        # The agent in the Rust example prints no sessions, and has tests of its own for this.
        if language != "rust":
            leaves_a_frozen_controller(demo, router, name)

    files = list((demo.folder / "try").glob(saved))
    assert files, f"{saved} is missing"
    for file in files:
        file.write_bytes(b"")
    with Terminal(demo.clone, commands) as router:
        router.expect(line_of(demo, old), FIRST_START_S)
        if language != "rust":
            router.expect("the saved list is empty: starting from the seeds")

        # A stopped demo does not restart the killed controller, so the next list must come from another controller.
        demo.process.send_signal(signal.SIGSTOP)
        killed = demo.expect_session(name)
        demo.signal(killed, signal.SIGKILL)
        survivor = demo.expect_session(name, other_than=killed)
        demo.shell("target/demo/try/pilothouse cluster services set db 127.0.0.1:5432")
        new = demo.published(survivor, newer_than=old)
        router.expect(line_of(demo, new))

        # The third offer is the control: the fake controller does get an Ack for a good list.
        with demo.imposter([forged(new, is_empty=True), old, new, forged(new, cluster_id=b"x" * 16)]) as fake:
            answers = wait_for("it answers all offers", lambda: (fake.answers.get(name), fake.answers))
        assert answers == ["empty", "stale", "ack", "foreign_cluster"], answers

    # No controller runs now, so this list comes from the disk.
    with Terminal(demo.clone, commands) as router:
        router.expect(line_of(demo, new), FIRST_START_S)


def test_complete_router_verifies_signed_lists(demo):
    commands, _ = blocks("proto/README.md", "complete")
    for wrong in "--help", "router-1", "'no id'":
        demo.shell(f"! target/demo/try/enroll {wrong} && test ! -e target/demo/try/{wrong}")
    with Terminal(demo.clone, commands) as router:
        router.expect('"event": "list".*"rank": 3', FIRST_START_S)
        demo.expect_session("edge-complete")
    assert router.process.returncode == 0


@pytest.mark.skipif(not shutil.which("dpkg"), reason="only Debian has these libraries")
def test_go_build_ignores_other_plugins():
    """With Debian's libraries, the build must not use the user's own plugins. These stand-ins fail if it does."""
    with tempfile.TemporaryDirectory(suffix=" clone") as temporary:
        clone = pathlib.Path(temporary)
        shutil.copytree(ROOT / "proto", clone / "proto")
        for plugin in "protoc-gen-go", "protoc-gen-go-grpc":
            (clone / plugin).symlink_to("/bin/false")
        variables = os.environ | {"PATH": f"{clone}:{os.environ['PATH']}"}
        subprocess.run([clone / "proto/examples/go/build"], env=variables, check=True, timeout=FIRST_START_S)


def test_go_module_names_each_library():
    """Go reads go.mod, which names each library that the example imports, and no other."""
    folder = ROOT / "proto/examples/go"
    module = json.loads(subprocess.check_output(["go", "mod", "edit", "-json"], cwd=folder))
    required = {library["Path"] for library in module["Require"]}
    imported = re.findall(r'^\t"(\w+\.\w.*)"$', "".join(file.read_text() for file in folder.glob("*.go")), re.MULTILINE)
    assert {next((name for name in required if path.startswith(name)), path) for path in imported} == required


def test_protocol_page_repeats_the_commands_of_the_python_example():
    assert blocks("proto/README.md") == blocks(PAGES["python"])
