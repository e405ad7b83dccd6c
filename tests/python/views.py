#!/usr/bin/env python3
"""What an operator sees of services on a terminal of 80 by 24, beside what clients get. tests/data/screens has the screens.

Usage: views.py BINARY [--long] [--pictures=ABSOLUTE_PATH] [CASE…]. The long form adds a real Patroni, and the dashboard in
Chromium. BLESS=1 writes the screens.
"""

import base64
import contextlib
import os
import pathlib
import pty
import re
import ssl
import subprocess
import sys
import time
import urllib.request

import hosts
import servers
from dashboard import Browser
from fronts import report
from harness import HERE, wait_for
from hosts import BINARY, sh, start, until
from scripted import Edge, Site, addresses, check, run, succeed
from servers import NUMBERS, host

COLUMNS, ROWS = 80, 24
IS_LONG = "--long" in sys.argv
PICTURES = next((word.split("=")[1] for word in sys.argv if word.startswith("--pictures=")), None)
# What each command says about services. The rest depends on the machine's load.
EXCERPTS = {
    "cluster status": r"\A(?:.+\n)+",
    "cluster services": r"(?s).+",
    "check": r"^\w+ +(?:service|servers|routers_cut_off|address_failing|no_replica|several_|check_).*\n(?: .*\n)*",
    "status": r"^problem +(?:the service|server|the router) .*\n(?: .*\n)*",
}


def on_terminal(line):
    """The screen and the exit code."""
    screen, terminal = pty.openpty()
    variables = os.environ | {"COLUMNS": str(COLUMNS), "NO_COLOR": "1"}
    process = subprocess.Popen([BINARY, *line.split()], stdout=terminal, stderr=subprocess.DEVNULL, env=variables)
    os.close(terminal)
    shown = b""
    with contextlib.suppress(OSError):
        while True:
            shown += os.read(screen, 4096)
    os.close(screen)
    return shown.decode().replace("\r", ""), process.wait()


def fits(screen):
    return 0 < len(screen.splitlines()) <= ROWS and max(map(len, screen.splitlines())) <= COLUMNS


def screens(through):
    settings = pathlib.Path(".config/pilothouse/client.toml")
    settings.write_text(re.sub(r"endpoints = \[[^]]*]", f'endpoints = ["https://{host(through)}:7003"]', settings.read_text()))
    text = ""
    for command, excerpt in EXCERPTS.items():
        screen, code = on_terminal(command)
        assert max(map(len, screen.split("\n"))) <= COLUMNS, screen
        text += f"$ pilothouse {command}  # exits with {code}\n{''.join(re.findall(excerpt, screen, re.MULTILINE))}\n"
    return text


def timeless(text):
    return re.sub(r"for \d+ (ms|s|min)", "for a while", " ".join(text.split()))


def assert_screens(name, through=(1, 2)):
    """Controller 1 leads, and controller 2 follows or survives."""
    file = HERE.parent / "data/screens" / f"{name}.txt"
    if os.environ.get("BLESS"):
        time.sleep(12)
        file.write_text(screens(through[0]))
    for number in through:
        wait_for(f"{file.name} through {number}", lambda n=number: (timeless(shown := screens(n)) == timeless(file.read_text()), shown), 60)
    if IS_LONG:
        assert_dashboard(name)


def assert_dashboard(name):
    processes = [start(name, BINARY, "dashboard"), start("chromedriver", "chromedriver", "--port=9515")]
    with contextlib.closing(Browser(9515)) as browser:
        browser.post("/url", url=until("its address", lambda: re.findall(r"http://\S+", pathlib.Path(f"{name}.log").read_text()))[0])
        for service in report("cluster", "status")["service_states"].values():
            browser.shows("#summaries .fail" if service["state"] == "down" else "#summaries", service["summary"].split(" for ")[0])
        assert "503" not in browser.text("#addresses")
        browser.looks("light", 1100, None)
        if PICTURES:
            pathlib.Path(PICTURES, f"{name}.png").write_bytes(base64.b64decode(browser.devtools("Page.captureScreenshot")["data"]))
    for process in processes:
        process.kill()
        process.wait()


def assert_metric(line, number=1):
    def metrics():
        # Without a certificate, the metrics have only aliases of the servers.
        context = ssl._create_unverified_context(certfile=".config/pilothouse/tls/certificate.pem", keyfile=".config/pilothouse/tls/key.pem")
        return urllib.request.urlopen(f"https://{host(number)}:7004/metrics", timeout=30, context=context).read()

    until(line, lambda: line.encode() in metrics())


def assert_alarm(service, number):
    assert_metric(f'pilothouse_service_down{{service="{service}"}} 1', number)
    until("the event", lambda: f"the service {service} has no" in log(number))


def log(number):
    return pathlib.Path(f"controller-{number}.log").read_text()


def switch_off(site, *numbers):
    for number in numbers:
        sh(f"ip link set port{number} down")
        site.kill_controller(number)


def with_api(network):
    site = Site(network)
    succeed(f"cluster services set api {addresses()} {check('ready')}")
    return site


def with_database(network):
    site = Site(network)
    succeed(f"cluster services set db {addresses()} {check('primary')} --primary")
    succeed(f"cluster services set db-ro {addresses()} {check('replica')}")
    return site


def healthy(network):
    site = with_database(network)
    assert_screens("healthy")
    Edge(0, "db").until_only(1)
    everyday = [*EXCERPTS, "cluster members", "routers list", "routers show edge-0", "check --routers", "status --config edge-0/router.toml"]
    for line in everyday:
        wait_for(f"`{line}` to fit", lambda line=line: (fits(screen := on_terminal(line)[0]), screen))
    assert "503" in succeed("cluster services -o wide").stdout
    assert "db, db-ro" in succeed("snapshot save backup").stdout
    assert report("snapshot", "inspect", "backup")["services"] == ["db", "db-ro"]

    site.controllers[3].terminate()
    site.controllers[3].wait()
    until("the router's failed attempt", lambda: "last attempt" in run(everyday[-1]).stdout)
    site.start_controller(3)
    assert "not compared" not in succeed("check --wait").stdout
    until("the end of its problem", lambda: "last attempt" not in run(everyday[-1]).stdout)


def healthy_patroni(network):
    site = Site(network)
    for server in site.servers.values():
        server.stop()
    patroni = servers.Patroni(network)
    if (primary := patroni.primary()) != 1:
        body = f'{{"leader": "p{primary}", "candidate": "p1"}}'.encode()
        urllib.request.urlopen(f"http://{host(primary)}:8008/switchover", body, timeout=60).close()
    until("the primary on host 1", lambda: patroni.primary() == 1)
    for name, flags in ("db", "primary --primary"), ("db-ro", "replica"):
        assert "503" not in succeed(f"cluster services set {name} {addresses()} --check http://{{host}}:8008/{flags}").stdout
    assert_screens("healthy")
    site.kill_controller(1)
    site.kill_controller(3)
    assert_screens("healthy-lone-controller", [2])


def others_die_during_a_drain(network):
    site = with_api(network)
    until("the verdicts", lambda: site.verdicts("api") == ["passing"] * 3)
    succeed(f"cluster services drain {addresses([1])}")
    site.servers[2].stop()
    site.servers[3].stop()
    assert_screens("others-die-during-a-drain")
    assert_alarm("api", 1)
    succeed("check --wait")
    edge = Edge(0, "api")
    assert edge.spread() == {None}
    succeed(re.search(r"`pilothouse (.*?)`", run("check").stdout)[1])
    edge.until_only(1)


def primary_dies(network):
    site = with_database(network)
    site.servers[1].stop()
    assert_screens("primary-dies")
    assert_alarm("db", 1)
    assert Edge(0, "db").reached() is None


def replicas_die(network):
    site = with_database(network)
    site.servers[2].stop()
    site.servers[3].stop()
    assert_screens("replicas-die")
    Edge(0, "db-ro").until_only(1)


def two_hosts_are_off(network):
    site = with_database(network)
    # The other two controllers can commit a service without the survivor.
    until("both services on the survivor", lambda: "service=db-ro" in log(2))
    switch_off(site, 1, 3)
    assert_screens("two-hosts-are-off", [2])
    assert_alarm("db", 2)


def servers_die_one_by_one(network):
    site = with_api(network)
    for number in 1, 2:
        site.servers[number].stop()
        until("its warning", lambda number=number: f"{addresses([number])} of the service" in log(1))
    site.servers[3].stop()
    assert_alarm("api", 1)
    assert_screens("all-servers-are-dead")
    site.make_leader(2)
    assert_alarm("api", 2)
    assert run("check").stdout.count("service_down") == 1
    assert not re.search("resolved: (server|the service)", log(1)), log(1)
    for number in NUMBERS:
        site.start_server(number)
    until("the end of all three", lambda: len(re.findall("resolved: (server|the service)", log(1))) >= 3)
    succeed("check")


if __name__ == "__main__":
    CASES = [healthy, others_die_during_a_drain, primary_dies, replicas_die, two_hosts_are_off, servers_die_one_by_one]
    CASES = {case.__name__: case for case in CASES + [healthy_patroni] * IS_LONG}
    hosts.CASES_AT_ONCE = 3
    hosts.enter_case(CASES, hosts.Switch)
    hosts.main(CASES)
