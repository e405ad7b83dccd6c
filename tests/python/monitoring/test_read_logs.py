"""Reads what daemons log, also through the journal, and what commands say on a host of the package."""

import contextlib
import json
import os
import pathlib
import re
import socket
import subprocess

from support.fronts import done, report
from support.hosts import sh, start, until
from support.paths import BINARY, ROOT
from support.scripted import PORT, Edge, Site, addresses, check, run, server_of, succeed
from support.servers import host

PAGE = (ROOT / "src/guide/troubleshooting.md").read_text()
USER = 64242


def log_of(name):
    return pathlib.Path(f"{name}.log").read_text()


def logs_of_controllers():
    return "".join(file.read_text() for file in pathlib.Path().glob("controller-*.log"))


def block(name):
    return re.search(rf"<!-- ci: {name} -->\n```\w+\n(.*?)```", PAGE, re.DOTALL)[1]


def await_example(name, read_log, **values):
    """Runs the page's `grep` on a log, until it prints lines like those on the page. `values` replace the page's."""
    command, *shown = block(name).splitlines()
    grep = command.partition(" | ")[2]
    for key, value in values.items():
        grep = re.sub(rf"{key}=\S+", f"{key}={value}", grep)
    patterns = [re.sub(r"\d+", r"\\d+", re.escape(line.partition(" ")[2])) for line in shown]

    def prints_them():
        found = subprocess.run(grep, shell=True, input=read_log(), capture_output=True, text=True, check=False).stdout
        missing = [pattern for pattern in patterns if not re.search(pattern, found)]
        if missing:
            raise LookupError(missing, found)
        return found

    return until(f"the example {name}", prints_them)


def site_with_a_service(network):
    site = Site(network)
    succeed(f"cluster services set api {addresses()} {check('ready')}")
    return site


def test_operator_follows_one_client(network):
    site = site_with_a_service(network)
    site.unready = {3}
    edge = Edge(1, "api")
    edge.until_only(1, 2)
    # Clients also avoid a server that has no verdict yet, but for another reason than the example's.
    until("its verdict", lambda: "failing" in [one["verdict"] for one in edge.status()["outputs"][0]["addresses"]])
    earlier = edge.connect()
    assert server_of(earlier)
    assert "DEBUG" not in log_of(edge.home) and "forward{" not in log_of(edge.home)

    sh(block("log-clients").replace("/var/lib/pilothouse/router", edge.home).replace("pilothouse ", f"{BINARY} "))
    with contextlib.closing(edge.connect()) as connection:
        number = server_of(connection)
        client = "{}:{}".format(*connection.sock.getsockname())
    found = await_example("client-log", lambda: log_of(edge.home), client=client)
    assert len(found.splitlines()) == 3 and found.count(f"server={host(number)}:{PORT}") == 3, found
    assert f"{host(3)}:{PORT} fails its health check" in found, found
    assert "session{" not in log_of(edge.home), "only one subject is on"

    # This connection is older than the filter.
    client = "{}:{}".format(*earlier.sock.getsockname())
    earlier.close()
    until("its end", lambda: re.search(rf"forward{{client={client}}}.*the connection ended", log_of(edge.home)))
    for server in site.servers.values():
        server.stop()
    assert edge.reached() is None
    until("the refusal", lambda: re.search(r"forward{client.*refused the client.*no server has accepted", log_of(edge.home)))


def test_operator_follows_one_router(network):
    site_with_a_service(network)
    earlier = Edge(2, "api")
    until("all sessions", lambda: [session["state"] != "connecting" for session in earlier.status()["sessions"]] == [True] * 3)
    sh(block("log-routers").replace("pilothouse ", f"{BINARY} "))
    edge = Edge(1, "api", further=["--log-level", "info,session=debug,registration=debug,list=debug"])
    found = await_example("router-log", logs_of_controllers)
    assert "edge-2" not in found
    for pattern in (
        r"session{endpoint=\S+}.*negotiated the protocol protocol=2 reason=",
        r"session{endpoint=\S+}.*chose a controller controller=\d.* reason=\"it is a seed",
        r"registration{endpoint=\S+}.*registered",
        r"list{endpoint=\S+}.*accepted the list version=\S+ reason=\"the router holds no list",
        r"list{endpoint=\S+}.*kept the held list version=\S+ reason=",
    ):
        until(pattern, lambda pattern=pattern: re.search(pattern, log_of(edge.home)))

    assert "no subject lsit" in succeed("debug log-level info,session=debug,list=debug,membership=debug,lsit=debug").stderr
    succeed("cluster demote 3 --yes")
    assert run("cluster promote 9").returncode == 1
    for pattern in (
        r'membership{change="demote controller 3"}.*planned the change steps=\["changing the voters to 1, 2".* reason=',
        r'membership{change="promote controller 9"}.*refused the change .*reason=',
        r"list{version=\S+}.*sending the list to all routers signatures=\d reason=",
        # This session is older than the filter.
        r'session{router=edge-2}.*offered a list version=\S+ reason="the list has changed"',
    ):
        until(pattern, lambda pattern=pattern: re.search(pattern, logs_of_controllers()))


def test_no_level_logs_a_secret():
    verbose = ["--log-level", "trace,h2=trace,hyper=trace,tower=trace,openraft=debug"]
    done("cluster", "init", "127.0.0.1:8010")
    secrets = [file.read_text() for file in pathlib.Path().glob("*.invitation")]
    start("controller-1", BINARY, "controller", "run", "--home", "c1", "--invitation", *pathlib.Path().glob("*.invitation"), *verbose)
    until("the controller", lambda: run("check --wait").returncode == 0)
    Edge(1, "api", further=verbose)
    secrets += [pathlib.Path("token").read_text(), done("cluster", "invite", "127.0.0.1:8020")]
    start("controller-2", BINARY, "controller", "run", "--home", "c2", "--invitation", write("second", secrets[-1]), *verbose)
    until("the second controller", lambda: len(report("cluster", "status")["members"]) == 2)
    keys = [file.read_text() for file in pathlib.Path().rglob("*key*.pem")]
    assert len(secrets) == 3 and len(keys) >= 4
    # The first line of a key is the same for all keys of its type.
    secrets += [key.splitlines()[2] for key in keys]
    logs = logs_of_controllers() + log_of("edge-1")
    assert " TRACE " in logs and "PRIVATE KEY" not in logs
    for secret in map(str.strip, secrets):
        assert secret[-32:] not in logs and secret[:48] not in logs


def write(name, text):
    pathlib.Path(name).write_text(text)
    os.chmod(name, 0o600)
    return name


def cluster_of_one(*command, home="c1"):
    done("cluster", "init", "127.0.0.1")
    process = start("controller-1", *command, BINARY, "controller", "run", "--home", home, "--invitation", "127.0.0.1.invitation")
    until("a token", lambda: run("token create --id edge-1 --out token").returncode == 0)
    return process


def test_daemons_say_what_they_serve():
    cluster_of_one()
    version = done("--version").split()[1]
    succeed("cluster services set api 127.0.0.1:7004")
    router = start("edge", BINARY, "router", "run", "--home", "r", "--token-file", "token", "--forward", "api=127.0.0.1:7100")
    until("the forwarder", lambda: "listening for clients address=127.0.0.1:7100 service=api" in log_of("edge"))
    until("the socket", lambda: f"listening for probes, metrics and status address=unix:{os.getcwd()}/r/data/http.sock" in log_of("edge"))
    assert f'starting the router version={version} home="{os.getcwd()}/r"' in log_of("edge")
    assert f'starting the controller version={version} home="{os.getcwd()}/c1"' in log_of("controller-1")
    assert re.findall(r"listening for .* address=\S+:(\d+)", log_of("controller-1")) == ["7001", "7002", "7003", "7004"]
    assert "is not saved" not in done("status", "--home", "r")
    assert log_of("edge").count("listening for clients") == 1

    router.terminate()
    router.wait(30)
    start("edge", BINARY, "router", "run", "--home", "r")
    until("the missing output", lambda: re.search("output +none; --forward is not saved", run("status --home r").stdout))


def with_journal(name, *arguments, stream=None):
    """Starts a daemon whose stderr counts as the journal, unless `stream` names another one."""
    file = os.stat(write(f"{name}.log", ""))
    return start(name, "env", f"JOURNAL_STREAM={stream or f'{file.st_dev}:{file.st_ino}'}", BINARY, *arguments)


def test_journal_gets_the_priority_of_each_line():
    cluster_of_one()
    with socket.create_server(("127.0.0.1", 7100)):
        line = ["router", "run", "--home", "r", "--token-file", "token", "--forward", "api=127.0.0.1:7100"]
        for name, flags in ("text", []), ("json", ["--log-format", "json"]):
            router = with_journal(name, *line, *flags)
            until("the failure", lambda name=name: re.search("^<[34]>.*cannot listen", log_of(name), re.MULTILINE))
            router.terminate()
            router.wait(30)
        records = [(entry[:3], json.loads(entry[3:])) for entry in log_of("json").splitlines() if "{" in entry[:4]]
        priorities = {"ERROR": "<3>", "WARN": "<4>", "INFO": "<6>"}
        assert records and all(prefix == priorities[record["level"]] for prefix, record in records), records

        with_journal("inherited", *line, stream="1:1")
        until("the failure", lambda: "cannot listen" in log_of("inherited"))
        assert not re.search("^<", log_of("inherited"), re.MULTILINE)

    assert with_journal("fatal", "router", "run", "--config", "missing.toml").wait(30) == 1
    assert [entry[:3] for entry in log_of("fatal").splitlines()] == ["<3>"] * len(log_of("fatal").splitlines()) != []


def test_first_start_includes_the_fleet_file():
    cluster_of_one()
    succeed("cluster services set api 127.0.0.1:7004")
    os.mkdir("etc")
    in_unit = ["env", f"CONFIGURATION_DIRECTORY={os.getcwd()}/etc", BINARY, "router", "run"]
    start("early", *in_unit, "--home", "early", "--token-file", "token")
    until("its list", pathlib.Path("early/data/list.current").exists)
    assert succeed("router reload --home early").stderr == ""

    pathlib.Path("etc/fleet.toml").write_text('output.forward = [{ service = "api", listen = "7100" }]')
    succeed("token create --id edge-2 --out token-2")
    start("late", *in_unit, "--home", "late", "--token-file", "token-2")
    until("the forwarder", lambda: socket.create_connection(("127.0.0.1", 7100)))
    pathlib.Path("etc/fleet.toml").write_text('output.forward = [{ service = "api", listen = "7101" }]')
    assert "has no effect" not in succeed("router reload --home late").stderr
    until("the changed forwarder", lambda: socket.create_connection(("127.0.0.1", 7101)))

    # The first router had enrolled before the file existed.
    pathlib.Path("etc/fleet.toml").write_text('zone = "east"')
    line = re.search("has no effect.*: (include = .*)", succeed("router reload --home early").stderr)[1]
    sh(f"sed -i '1i {line}' early/router.toml")
    assert "changed zone" in succeed("router reload --home early").stdout


def as_user(line, user=USER):
    program = ["setpriv", f"--reuid={user}", f"--regid={user}", "--clear-groups", "env", "-i", "HOME=/nonexistent", "./pilothouse"]
    ended = subprocess.run([*program, *line.split()], stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=60, check=False)
    return ended.returncode, ended.stdout + ended.stderr


def test_commands_on_a_daemons_host_suggest_sudo():
    assert sh("cat /proc/self/uid_map").split()[2] != "1", "only root can become another user"
    sh("mount -t tmpfs -o mode=755 none /var/lib && mount -t tmpfs -o mode=755 none /run")
    # Other users may not be allowed to enter the binary's folder.
    sh(f"touch pilothouse && mount --bind {BINARY} pilothouse")
    common = ["status", "check", "health", "cluster status", "routers list", "events", "config show"]
    exit_codes = {line: as_user(line)[0] for line in common}
    assert "cluster init" in as_user("status")[1] and "sudo" not in as_user("status")[1]

    def all_suggest_sudo(lines):
        for line in lines:
            code, said = as_user(line)
            assert "sudo" in said and not re.search("cluster init|pilothouse demo", said), (line, said)
            assert code == exit_codes.get(line, code), (line, code)

    # A router that waits for its cluster has no configuration yet.
    os.makedirs("/var/lib/pilothouse/router")
    assert "systemctl status pilothouse-router" in as_user("status", user=0)[1]
    cluster_of_one()
    start("edge", BINARY, "router", "run", "--token-file", "token")
    until("its list", pathlib.Path("/var/lib/pilothouse/router/data/list.current").exists)
    all_suggest_sudo([*common, "router list", "router check", "router reload", "router reset", "router run"])
    assert "cluster init" not in as_user("cluster status", user=0)[1]

    sh("mkdir -m 700 /var/lib/pilothouse/controller")
    all_suggest_sudo([*common, "controller check", "controller reset", "controller run", "snapshot save /tmp/none", "token list"])
    all_suggest_sudo(["status --home /var/lib/pilothouse/router", "router check --config /var/lib/pilothouse/router/router.toml"])
    os.chmod("/var/lib/pilothouse", 0o700)
    all_suggest_sudo(common)
    # A daemon of this user still has the user's own home.
    assert "/nonexistent/.local/state/pilothouse/router" in as_user("router reset")[1]
