"""The consumers that registry.md offers: its Python program, `routers watch`, and Prometheus."""

import http.client
import json
import os
import pathlib
import re
import ssl
import subprocess
import sys
import time
import urllib.parse

import pytest

from support.fleet_on_hosts import HOST_OF_THE_ROUTERS
from support.fronts import done
from support.harness import wait_for
from support.hosts import PORTS, sh, start, until
from support.paths import PROTO, ROOT
from support.registry_clients import MOVE_S, VERSION, Registry, ScriptedRouter, Watcher, in_thread, listing, watch_command
from support.servers import get, host

PAGE = ROOT / "src/guide/registry.md"
DISCOVERY = "/api/v1/sd/routers"
PROMETHEUS = "127.0.0.1:9090"
# It stands for the exporter on a router's host.
EXPORTER = """
import sys
from wsgiref.simple_server import make_server

def metrics(_request, respond):
    respond("200 OK", [("Content-Type", "text/plain; version=0.0.4")])
    return [b"host_is_exported 1\\n"]

make_server("", int(sys.argv[1]), metrics).serve_forever()
"""


def block(mark):
    """A marked block of the page, with this network's addresses."""
    return re.search(rf"<!-- ci: {mark} -->\n```\w+\n(.*?)```", PAGE.read_text(), re.DOTALL)[1].replace("10.0.0.", host(""))


def await_equal(what, observe, wanted, within_s=60):
    def attempt():
        try:
            seen = observe()
        except OSError as error:
            return False, error
        return seen == wanted, seen

    wait_for(f"{what} is {wanted}", attempt, within_s)


def start_the_example():
    """This interpreter's environment stands in for the one that the first two commands create."""
    pathlib.Path("live_routers.py").write_text(block("live-routers"))
    os.symlink(PROTO.parent, "proto")
    os.symlink(sys.prefix, "venv")
    create, install, generate, run = block("live-routers-commands").splitlines()
    assert create == "python3 -m venv venv" and install.startswith("venv/bin/pip install "), (create, install)
    sh(generate)
    return start("example", *run.split())


def test_example_keeps_its_file(network):
    cluster = Registry(network)
    # The program begins with controller 1.
    cluster.make_leader(1)
    file, versions = pathlib.Path("live.json"), []

    def live():
        return json.loads(file.read_text())

    def keep_reading():
        while True:
            if (text := file.read_text()) not in versions:
                versions.append(text)
            time.sleep(0.01)

    north, south = {"site": "north"}, {"site": "south"}
    cluster.run_router("edge-stays", "--label", "site=north", "--sessions", "1")
    example = start_the_example()
    await_equal("the file", live, {"edge-stays": north})
    reader = in_thread(keep_reading)
    for name in "edge-early", "edge-late":
        cluster.run_router(name, "--label", "site=south")
    await_equal("the file", live, {"edge-stays": north, "edge-early": south, "edge-late": south})
    cluster.stop("edge-early")
    await_equal("the file", live, {"edge-stays": north, "edge-late": south})

    cluster.kill(1)
    cluster.stop("edge-late")
    cluster.run_router("edge-early", "--label", "site=north")
    await_equal("the file", live, {"edge-stays": north, "edge-early": north}, 2 * MOVE_S)
    done("routers", "ban", "edge-early")
    await_equal("the file", live, {"edge-stays": north})

    assert example.poll() is None and reader.is_alive()
    assert f"{host(1)}:7003: " in pathlib.Path("example.log").read_text()
    assert len(versions) >= 4 and all(json.loads(text).get("edge-stays") == north for text in versions), versions


class Transcript:
    """A `routers watch`, each of whose lines must be expected."""

    def __init__(self, *flags):
        self.watcher = Watcher([3], *flags)
        self.taken = 0

    def expect(self, *wanted):
        """Each of `wanted` is an event's name, and then the id if it has one. Only `stale` and `synced` have fixed places."""
        lines, end = self.watcher.lines, self.taken + len(wanted)
        wait_for(f"{self.watcher.flags} prints {wanted}", lambda: (len(lines) >= end, lines[self.taken :]), 60)
        new, self.taken = lines[self.taken : end], end
        if "json" in self.watcher.flags:
            new = [json.loads(line) for line in new]
            seen = [f"{event['event']} {event.get('id', '')}".strip() for event in new]
        else:
            seen = [next((one for one in wanted if set(one.split()) <= set(re.findall(r"[\w-]+", line))), line) for line in new]
        assert sorted(seen) == sorted(wanted), (self.watcher.flags, wanted, new)
        assert all(one == seen[place] for place, one in enumerate(wanted) if " " not in one), (self.watcher.flags, wanted, new)
        return new


def test_command_prints_each_event(network):
    cluster = Registry(network)
    cluster.make_leader(1)
    old = ScriptedRouter("old-1").register(site="north")
    new = ScriptedRouter("new-1")
    everything, human = Transcript("-o", "json"), Transcript()
    north, prefixed = Transcript("-o", "json", "-l", "site=north"), Transcript("-o", "json", "--prefix", "new-")

    def expect(*wanted, in_north=None):
        """Returns the events of the unfiltered command."""
        human.expect(*wanted)
        north.expect(*(wanted if in_north is None else in_north))
        prefixed.expect(*(one for one in wanted if "old-" not in one))
        return everything.expect(*wanted)

    def event(kind, name, site, connected):
        return {"event": kind, "id": name, "labels": {"site": site}, "version": VERSION, "connected": connected}

    assert expect("registered old-1", "synced") == [event("registered", "old-1", "north", False), {"event": "synced", "routers": 1}]
    new.register(site="south")
    assert expect("registered new-1", in_north=[]) == [event("registered", "new-1", "south", False)]
    new.register(site="north")
    assert expect("updated new-1", in_north=["registered new-1"]) == [event("updated", "new-1", "north", False)]
    # A restart changes only the boot id.
    new.boot, new.sequence = os.urandom(16), 0
    new.register(site="north")
    expect("updated new-1")
    new.connect(2)
    assert expect("connected new-1") == [event("connected", "new-1", "north", True)]
    new.disconnect()
    assert expect("disconnected new-1") == [event("disconnected", "new-1", "north", False)]
    old.register(site="south")
    expect("updated old-1", in_north=["removed old-1"])
    done("routers", "ban", "new-1")
    expect("banned new-1", in_north=["removed new-1"])
    done("routers", "unban", "new-1")
    expect("removed new-1", in_north=[])
    new.register(site="north")
    expect("registered new-1")
    done("routers", "forget", "new-1")
    expect("removed new-1")

    # The router that does not change meanwhile must not be printed again.
    ScriptedRouter("old-2").register(site="north")
    expect("registered old-2")
    cluster.kill(3)
    expect("stale")
    new.register(site="north")
    done("routers", "forget", "old-1")
    cluster.restart(3)
    events = expect("registered new-1", "removed old-1", "synced", in_north=["registered new-1", "synced"])
    assert events[-1] == {"event": "synced", "routers": 2}
    new.register(site="north", rack="7")
    expect("updated new-1")


def test_command_filters_by_state(network):
    cluster = Registry(network, [1])
    ScriptedRouter("idle").register()
    watchers = {state: Watcher([1], "-o", "json", "--state", state) for state in ("current", "disconnected", "banned")}

    def expect(**wanted):
        for state, watcher in watchers.items():
            await_equal(f"the set of {state} routers", lambda watcher=watcher: set(watcher.replay()), set(wanted.get(state, "").split()))

    expect(disconnected="idle")
    cluster.run_router("edge-1")
    expect(current="edge-1", disconnected="idle")
    cluster.stop("edge-1")
    expect(disconnected="edge-1 idle")
    done("routers", "ban", "idle")
    expect(disconnected="edge-1", banned="idle")


def test_command_ends_with_its_reader(network):
    Registry(network, [1])
    router = ScriptedRouter("edge-1").register()
    command = watch_command([1], "-o", "json")
    left, control = (subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True) for _ in range(2))
    for process in left, control:
        assert [json.loads(process.stdout.readline())["event"] for _ in range(2)] == ["registered", "synced"]
    left.stdout.close()
    router.register(site="north")
    assert json.loads(control.stdout.readline())["event"] == "updated"
    assert left.wait(30) == 0 and not left.stderr.read()
    assert control.poll() is None


def discover(query="?address_label=metrics", folder="viewer"):
    """Returns the status, the content type and the body. Without a folder, it shows no certificate."""
    context = ssl.create_default_context(cafile="viewer/ca-controllers.pem")
    context.check_hostname = False
    if folder:
        context.load_cert_chain(f"{folder}/certificate.pem", f"{folder}/key.pem")
    connection = http.client.HTTPSConnection(host(1), PORTS["http"], context=context, timeout=30)
    connection.request("GET", DISCOVERY + query)
    with connection.getresponse() as response:
        return response.status, response.getheader("content-type"), response.read()


def test_discovery_lists_targets(network):
    cluster = Registry(network)

    def targets():
        status, content_type, body = discover()
        assert status == 200 and content_type.startswith("application/json"), (status, content_type, body)
        return sorted(json.loads(body), key=lambda group: group["targets"])

    def group(name, address, connected, **labels):
        meta = {"id": name, "version": VERSION, "connected": connected, "label_metrics": address, **labels}
        return {"targets": [address], "labels": {f"__meta_pilothouse_{key}": value for key, value in meta.items()}}

    assert targets() == []
    ScriptedRouter("up").register(**{"metrics": "10.9.3.1:7080", "rack.row-2": "a7"}).connect(2)
    ScriptedRouter("away").register(metrics="10.9.3.2:7080")
    ScriptedRouter("unlabelled").register(site="north").connect(2)
    ScriptedRouter("banned").register(metrics="10.9.3.3:7080")
    done("routers", "ban", "banned")
    up, away = group("up", "10.9.3.1:7080", "true", label_rack_row_2="a7"), group("away", "10.9.3.2:7080", "false")
    await_equal("the list of targets", targets, [up, away])
    done("routers", "forget", "away")
    await_equal("the list of targets", targets, [up])

    assert [discover(query)[0] for query in ("", "?address_label=")] == [400, 400]
    assert discover(folder=None)[0] == 403

    def is_refused():
        status, _, body = discover()
        assert status == 503 or (status == 200 and len(json.loads(body)) == 1), (status, body)
        time.sleep(0.2)
        return status == 503

    cluster.kill(2)
    cluster.kill(3)
    until("the status 503", is_refused)
    cluster.restart(2)
    until("the status 200", lambda: not is_refused())


def query(expression):
    return get(f"http://{PROMETHEUS}/api/v1/query?{urllib.parse.urlencode({'query': expression})}")["data"]["result"]


@pytest.mark.long(part="registry")
def test_prometheus_follows_the_routers(network):
    cluster = Registry(network)
    label = re.search("`--label (metrics=[^`]*)`", PAGE.read_text())[1].replace("10.0.1.7", host(HOST_OF_THE_ROUTERS))
    exporters = {}
    for number in 1, 2:
        port = 9100 + number
        exporters[number] = network.on(HOST_OF_THE_ROUTERS).far(start, f"exporter-{number}", sys.executable, "-c", EXPORTER, str(port))
        cluster.run_router(f"edge-{number}", "--label", re.sub(r":\d+", f":{port}", label))
    cluster.run_router("edge-unlabelled")
    until("the routers", lambda: len(listing()[0]) == 3)
    # Both intervals are a minute by default.
    config = re.sub(r"( +)tls_config:", r"\1refresh_interval: 1s\n\g<0>", block("discovery"))
    pathlib.Path("prometheus.yml").write_text(f"global:\n  scrape_interval: 2s\n{config}")
    start("prometheus", "prometheus", "--config.file=prometheus.yml", "--storage.tsdb.path=tsdb", f"--web.listen-address={PROMETHEUS}")

    def targets():
        active = get(f"http://{PROMETHEUS}/api/v1/targets")["data"]["activeTargets"]
        return {one["labels"]["router"]: (one["health"], one["discoveredLabels"]["__meta_pilothouse_connected"]) for one in active}

    def routers_with(expression):
        return {one["metric"]["router"] for one in query(expression)}

    def failed_refreshes():
        return int(re.search(r"^prometheus_sd_http_failures_total (\d+)", sh(f"curl -s http://{PROMETHEUS}/metrics"), re.MULTILINE)[1])

    await_equal("the state of the targets", targets, {"edge-1": ("up", "true"), "edge-2": ("up", "true")})
    await_equal("the set of scraped routers", lambda: routers_with('host_is_exported'), {"edge-1", "edge-2"})
    cluster.stop("edge-2")
    exporters[2].kill()
    await_equal("the state of the targets", targets, {"edge-1": ("up", "true"), "edge-2": ("down", "false")})
    await_equal("the set with up == 0", lambda: routers_with("up == 0"), {"edge-2"})
    done("routers", "forget", "edge-2")
    await_equal("the state of the targets", targets, {"edge-1": ("up", "true")})

    cluster.kill(2)
    cluster.kill(3)
    until("the status 503", lambda: discover()[0] == 503)
    # Prometheus applies new targets every five seconds.
    failures = failed_refreshes()
    until("twelve failed refreshes", lambda: failed_refreshes() >= failures + 12 or time.sleep(1))
    assert {name: health for name, (health, _) in targets().items()} == {"edge-1": "up"}
