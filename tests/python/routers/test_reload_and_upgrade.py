"""Reloads, upgrades and stops of running daemons, with clients that must not notice."""

import asyncio
import contextlib
import hashlib
import json
import multiprocessing
import os
import pathlib
import random
import re
import resource
import signal
import socket
import subprocess
import threading
import time
import urllib.request

import pytest

from support import hosts
from support.hosts import Network, beside, controller, operate, pilothouse, start, status, until
from support.paths import BINARY

ONE, TWO = ("127.0.0.2", 80), ("127.0.0.3", 80)
SERVICES = {"api": ["127.0.0.2:80"], "web": ["127.0.0.3:80"]}


@pytest.fixture(autouse=True)
def network():
    """All servers share one far host."""
    return Network()


def forward(service, port, keys=""):
    return f'[[output.forward]]\nservice = "{service}"\nlisten = "{port}"\n{keys}\n'


def install(target):
    """Replaces the file from which the router is started."""
    os.symlink(target, "agent.new")
    os.replace("agent.new", "agent")


def router(tables):
    install(BINARY)
    return hosts.router(tables, binary="./agent")


@contextlib.contextmanager
def edited(file, change):
    path = pathlib.Path(file)
    before = path.read_text()
    path.write_text(change(before))
    yield
    path.write_text(before)


def change(line, code=0):
    """Returns what the command has printed."""
    done = pilothouse(*line.split())
    assert done.returncode == code, done
    return done.stdout + done.stderr


def agents():
    """The ids of the routers' processes."""
    found = []
    for file in pathlib.Path("/proc").glob("[0-9]*/cmdline"):
        with contextlib.suppress(OSError):
            found += [int(file.parent.name)] if b"router\0run" in file.read_bytes() else []
    return found


def descriptors(pid):
    return len(os.listdir(f"/proc/{pid}/fd"))


def echo(address):
    """Sends the last part of its address, and then echoes."""

    def answer(connection):
        with connection:
            connection.sendall(address[0][-1].encode())
            while data := connection.recv(4096):
                connection.sendall(data)

    def serve(listener):
        while True:
            beside(answer, listener.accept()[0])

    beside(serve, socket.create_server(address))


def connect(port):
    """Returns the connection, and which server has answered."""
    client = socket.create_connection(("127.0.0.1", port), timeout=60)
    return client, client.recv(1)


def echoes(client):
    with contextlib.suppress(ConnectionError):
        client.sendall(b"x")
        return client.recv(1) == b"x"
    return False


def has_failed_change():
    with urllib.request.urlopen("http://127.0.0.1:7080/api/v1/conditions", timeout=60) as response:
        return b"change_failed" in response.read()


class Streams:
    """Connections on which both sides send random bytes, then their hash, and then their end."""

    def __init__(self, count):
        self.count = count
        self.is_over, self.open, self.results, self.bytes = False, 0, [], 0
        self.thread = threading.Thread(target=lambda: asyncio.run(self.run()), daemon=True)
        self.thread.start()

    async def run(self):
        await asyncio.start_server(self.serve, *ONE, backlog=4096)
        await asyncio.gather(*(self.ask(number) for number in range(self.count)))
        while len(self.results) < 2 * self.count:
            await asyncio.sleep(0.1)

    async def ask(self, number):
        reader, writer = await asyncio.open_connection("127.0.0.1", 7100)
        kind = number % 20
        writer.write(bytes([kind]))
        await self.exchange(reader, writer, ends_early=kind in (0, 1), floods=kind == 2, is_slow=kind == 3)

    async def serve(self, reader, writer):
        (kind,) = await reader.readexactly(1)
        self.open += 1
        await self.exchange(reader, writer, ends_early=kind in (4, 5), floods=kind == 3, is_slow=kind == 2)

    async def exchange(self, reader, writer, ends_early, floods, is_slow):
        async def send():
            sent = hashlib.sha256()
            while not self.is_over and not ends_early:
                data = random.randbytes(200_000 if floods else random.randrange(1, 2_000))
                sent.update(data)
                writer.write(data)
                await writer.drain()
                await asyncio.sleep(0 if floods else random.random() * self.count / 2_000)
            writer.write(sent.digest())
            writer.write_eof()

        async def receive():
            received, tail = hashlib.sha256(), b""
            while data := await reader.read(65_536):
                self.bytes += len(data)
                received.update((tail + data)[:-32])
                tail = (tail + data)[-32:]
                await asyncio.sleep(0.3 if is_slow and not self.is_over else 0)
            assert tail == received.digest(), "wrong bytes"

        self.results.append([one for one in await asyncio.gather(send(), receive(), return_exceptions=True) if one])


def kill_successor(old, after_s, stream_count):
    """Freezes it first, to see whether it may have taken over already. Returns whether the upgrade has failed."""
    command = subprocess.Popen([BINARY, "router", "upgrade", "--pid", str(old)], stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
    while not (new := set(agents()) - {old}):
        assert command.poll() is None or set(agents()) - {old}
    time.sleep(after_s)
    os.kill(new := new.pop(), signal.SIGSTOP)
    until("its stop", lambda: all(") T" in one.read_text() for one in pathlib.Path(f"/proc/{new}/task").glob("*/stat")))
    if descriptors(new) < 2 * stream_count:
        os.kill(new, signal.SIGKILL)
    has_failed = command.wait() != 0
    if not has_failed:
        os.kill(new, signal.SIGCONT)
    return has_failed


def respond(listener):
    """In a process of its own, because the streams keep this one busy."""
    while True:
        with contextlib.suppress(OSError), listener.accept()[0] as connection:
            connection.recv(4096)
            connection.sendall(b"HTTP/1.1 200 OK\r\nconnection: close\r\ncontent-length: 2\r\n\r\nok")


def request():
    with socket.create_connection(("127.0.0.1", 7101), timeout=60) as client:
        client.sendall(b"GET / HTTP/1.1\r\n\r\n")
        return client.makefile("rb").read().endswith(b"ok")


@pytest.mark.parametrize(
    "stream_count, reloads, upgrades, with_wrk",
    [
        pytest.param(100, 6, 8, False, id="100_streams"),
        pytest.param(1_000, 50, 20, True, id="1000_streams", marks=[pytest.mark.long(part="peers"), pytest.mark.alone]),
    ],
)
def test_no_stream_notices_reloads_and_upgrades(stream_count, reloads, upgrades, with_wrk):
    resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
    multiprocessing.get_context("fork").Process(target=respond, args=(socket.create_server(TWO),), daemon=True).start()
    controller(SERVICES)
    router(forward("api", 7100) + forward("web", 7101) + "[labels]\nround = 'first'\n")
    until("the session", lambda: status()["sessions"])
    before, streams, answers = descriptors(agents()[0]), Streams(stream_count), []
    until("the streams", lambda: streams.open == stream_count)

    def keep_requesting():
        while not streams.is_over:
            answers.append(False)
            answers[-1] = request()
            time.sleep(0.005)

    requests = threading.Thread(target=keep_requesting)
    requests.start()
    wrk = ["wrk", "-t1", "-c8", "-d1h", "--timeout", "20s", "-H", "Connection: close", "http://127.0.0.1:7101"]
    load = with_wrk and start("wrk", *wrk)
    steps, took_s, killed = [("reload", n) for n in range(reloads)] + [("upgrade", n) for n in range(upgrades)], 0.1, 0
    random.shuffle(steps)
    for request_kind, number in steps:
        (old,) = until("one process", lambda: len(found := agents()) == 1 and found)
        if number % 8 == 1:
            with edited("r.toml", lambda text: f"broken\n{text}"):
                assert "r.toml" in change(f"router {request_kind}", 1)
        elif request_kind == "reload":
            config = pathlib.Path("r.toml")
            config.write_text(re.sub("round = .*", f"round = 'r{number}'", config.read_text()))
            change("router reload")
        elif number % 8 == 3:
            install(random.choice(["/bin/false", "/absent"]))
            change("router upgrade", 1)
            install(BINARY)
        elif number % 2 == 0:
            killed += kill_successor(old, random.random() * took_s, stream_count)
        else:
            began = time.monotonic()
            assert json.loads(change("router upgrade -o json"))["pid"] != old
            took_s = time.monotonic() - began
    loaded = 0
    if load:
        load.send_signal(signal.SIGINT)
        load.wait()
        report = pathlib.Path("wrk.log").read_text()
        assert "errors" not in report and "Non-2xx" not in report, report
        loaded = int(re.search(r"(\d+) requests in", report)[1])
    streams.is_over = True
    requests.join()
    streams.thread.join(120)
    assert streams.results == [[]] * 2 * stream_count, [one for one in streams.results if one]
    assert all(answers)
    until("one process with its former descriptors", lambda: len(found := agents()) == 1 and descriptors(found[0]) <= before)
    print(f"{stream_count} streams with {streams.bytes >> 20} MiB, {len(answers) + loaded} new connections, {killed} successors killed")


def test_a_reload_adds_and_removes_forwarders():
    for address in ONE, TWO:
        echo(address)
    controller(SERVICES)
    process = router(forward("api", 7100) + forward("api", 7101, "grace_s = 3600") + forward("api", 7102, "grace_s = 1"))
    staying, patient, hasty = (connect(port)[0] for port in (7100, 7101, 7102))
    config = pathlib.Path("r.toml")
    head = config.read_text().split("[[")[0].replace('"edge"', '"other"')
    config.write_text(f"zone = 'north'\n{head}{forward('api', 7100)}{forward('web', 7102)}[labels]\nrack = 'b'\n")
    assert "only a restart applies id" in change("router reload --config r.toml")
    assert connect(7102)[1] == b"3" and socket.socket().connect_ex(("127.0.0.1", 7101))
    until("the end of the grace", lambda: not echoes(hasty))
    until("label and zone", lambda: all(word in operate("routers show edge") for word in ("rack=b", "north")))

    until("the count of a removed forwarder", lambda: json.loads(operate("cluster services -o json"))["services"]["api"][0]["connections"] == 2)
    assert "id or data_dir" in change("router upgrade", 1)
    with edited("r.toml", lambda text: f"{text}[[output.template]]\nsource = 'absent.j2'\ndestination = 'out'\n"):
        assert "absent.j2" in change("router reload", 1)
    with edited("r.toml", lambda text: text.replace("zone = 'north'", "sessions = 0")):
        assert "r.toml:1" in change("router reload", 1)
        assert has_failed_change() and connect(7102)[1] == b"3"
    config.write_text(config.read_text() + forward("web", 7103))
    process.send_signal(signal.SIGHUP)
    until("the new forwarder", lambda: connect(7103))
    until("the end of the condition", lambda: not has_failed_change())
    assert echoes(staying) and echoes(patient)


def test_the_list_and_the_verdicts_reach_inherited_connections():
    for address in ONE, TWO:
        echo(address)
    pathlib.Path("127.0.0.3").touch()
    cluster = controller({"api": ["127.0.0.2:80", "127.0.0.3:80"]}, "[checks]\napi = { command = '! test -e $SERVICE_HOST', timeout_s = 30 }")
    router(forward("api", 7100, "grace_s = 1"))
    until("the verdicts", lambda: "failing" in json.dumps(status()))
    client, _ = connect(7100)
    cluster.send_signal(signal.SIGSTOP)
    # The frozen controller sends nothing, so the new process can only have inherited its verdicts.
    assert "failing" in json.dumps(status()), "the session has ended before the upgrade"
    change("router upgrade")
    assert "failing" in json.dumps(status())
    assert {connect(7100)[1] for _ in range(4)} == {b"2"}
    cluster.send_signal(signal.SIGCONT)
    assert echoes(client)

    term = json.loads(operate("cluster status -o json"))["term"]
    config = pathlib.Path("c.toml")
    config.write_text("raft.heartbeat_ms = 101\n" + config.read_text().replace('"127.0.0.2:80", ', "").split("[checks]")[0])
    assert "only a restart applies raft.heartbeat_ms" in change("controller reload")
    until("the end of the grace", lambda: not echoes(client))
    until("the end of the check", lambda: "failing" not in json.dumps(status()))
    assert json.loads(operate("cluster status -o json"))["term"] == term
    with edited("c.toml", lambda text: f"{text}[checks]\napi.url = 'http://localhost'\n"):
        assert "c.toml:" in change("controller reload --config c.toml", 1)
        until("the condition", lambda: "reload or an upgrade has failed" in operate("events"))


def test_a_reload_renders_an_edited_template_after_the_running_command():
    controller(SERVICES)
    source, log = pathlib.Path("t.j2"), pathlib.Path("reloads")
    source.write_text("first")
    template = "[[output.template]]\nsource = 't.j2'\ndestination = 'out'\nreload = 'echo begin >>reloads; sleep 1; cat out >>reloads'"
    hosts.start_router(template)
    until("the command", log.exists)
    before = source.stat()
    source.write_text("again")
    os.utime(source, ns=(before.st_atime_ns, before.st_mtime_ns))
    until("the reload", lambda: pilothouse("router", "reload").returncode == 0)
    until("both commands", lambda: log.read_text() == "begin\nfirstbegin\nagain")


def test_a_stop_lets_requests_finish():
    listener = socket.create_server(ONE)
    controller(SERVICES)
    process = router(forward("api", 7100))
    pairs = [(socket.create_connection(("127.0.0.1", 7100), timeout=60), listener.accept()[0]) for _ in range(2)]
    for client, server in pairs:
        client.sendall(b"?")
        server.recv(1)
    # Even while the successor is still settling in.
    os.kill(json.loads(change("router upgrade -o json"))["pid"], signal.SIGTERM)
    until("the closed port", lambda: not hosts.sh("ss -Htl sport 7100"))
    (client, server), (endless, _) = pairs
    # A response may pause.
    server.sendall(b"!")
    time.sleep(1.3)
    server.sendall(b"!")
    server.close()
    assert client.makefile("rb").read() == b"!!"
    with contextlib.suppress(ConnectionResetError):
        raise AssertionError(endless.recv(1))
    assert process.wait() == 0
    until("its end", lambda: not agents())


def test_only_the_owner_may_ask_and_only_where_it_can_work():
    controller(SERVICES)
    assert "no router runs here" in change("router reload", 1)
    process = hosts.router(forward("api", 7100), "unshare", "--pid", "--fork", "--kill-child")
    assert "process 1" in change("router upgrade", 1)
    change("router reload")
    if pathlib.Path("/proc/self/uid_map").read_text().split()[2] != "1":
        hosts.sh(f"cp {BINARY} copy")
        refused = subprocess.run(["./copy", "router", "reload"], user=65534, capture_output=True, text=True, check=False)
        assert refused.returncode == 1 and "only root" in refused.stderr, refused
    assert process.poll() is None


def test_an_upgrade_refuses_under_an_entry_script():
    echo(ONE)
    controller(SERVICES)
    container = ["unshare", "--pid", "--mount-proc", "--kill-child", "setsid", "sh", "-c", '"$@"; exit', "entry"]
    hosts.router(forward("api", 7100), *container)
    client, _ = connect(7100)
    assert "its container would end" in change("router upgrade", 1)
    assert echoes(client)


def test_an_upgrade_asks_systemd_for_the_main_process():
    """A stand-in responds for systemd, and a file is mounted over the router's control group."""
    controller(SERVICES)
    pathlib.Path("cgroup").write_text("0::/system.slice/edge.service\n")
    in_unit = 'mount --bind cgroup /proc/$$/cgroup && PATH=$PWD:$PATH exec "$@"'
    process = hosts.router(forward("api", 7100), "sh", "-c", in_unit, "unit")
    systemctl = pathlib.Path("systemctl")
    systemctl.write_text(f"#!/bin/sh\necho MainPID={process.pid}")
    systemctl.chmod(0o755)
    assert "systemd would end" in change("router upgrade", 1)
    systemctl.write_text("#!/bin/sh\nexec sleep 600")
    assert "did not name the main process of edge.service" in change("router upgrade")


def test_a_forwarder_moves_to_another_address_only_if_that_is_free():
    echo(ONE)
    controller(SERVICES)
    router(forward("api", 7100, "grace_s = 0"))
    client, _ = connect(7100)
    with edited("r.toml", lambda text: text.replace('"7100"', '"10.9.2.1:7100"')):
        assert "cannot listen" in change("router reload", 1)
    with edited("r.toml", lambda text: text.replace('"7100"', '"0.0.0.0:7100"')):
        with socket.create_server(("127.0.0.9", 7100)):
            assert "in use" in change("router reload", 1)
        assert "changed output.forward" in change("router reload")
    time.sleep(1)
    assert echoes(client) and echoes(connect(7100)[0])


def test_a_reload_follows_an_upgrade_at_once():
    controller(SERVICES)
    router(forward("api", 7100))
    # A predecessor that is about to exit has only the accepted socket of its last command.
    with socket.create_server("\0pilothouse/router/1/0/0", family=socket.AF_UNIX) as listener:
        command = socket.socket(socket.AF_UNIX)
        command.connect(listener.getsockname())
        accepted, _ = listener.accept()
    with accepted:
        change("router upgrade")
        change("router reload")
