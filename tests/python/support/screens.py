"""What commands, logs, metrics and the dashboard show. tests/data/screens has the screens, and BLESS=1 writes them."""

import contextlib
import os
import pathlib
import pty
import re
import ssl
import subprocess
import time
import urllib.request

from support.browser import Browser
from support.fronts import report
from support.harness import wait_for
from support.hosts import start, until
from support.paths import BINARY, ROOT
from support.scripted import Site, addresses, check, succeed
from support.servers import host

COLUMNS, ROWS = 80, 24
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


def compare_screens(name, through=(1, 2), *, with_dashboard):
    """Controller 1 leads, and controller 2 follows or survives."""
    file = ROOT / "tests/data/screens" / f"{name}.txt"
    if os.environ.get("BLESS"):
        time.sleep(12)
        file.write_text(screens(through[0]))
    for number in through:
        wait_for(f"{file.name} through {number}", lambda n=number: (timeless(shown := screens(n)) == timeless(file.read_text()), shown), 60)
    if with_dashboard:
        assert_dashboard(name)


def assert_dashboard(name):
    processes = [start(name, BINARY, "dashboard"), start("chromedriver", "chromedriver", "--port=9515")]
    with contextlib.closing(Browser(9515)) as browser:
        browser.post("/url", url=until("its address", lambda: re.findall(r"http://\S+", pathlib.Path(f"{name}.log").read_text()))[0])
        for service in report("cluster", "status")["service_states"].values():
            browser.shows("#summaries .fail" if service["state"] == "down" else "#summaries", service["summary"].split(" for ")[0])
        assert "503" not in browser.text("#addresses")
        browser.looks("light", 1100, name)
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


def with_database(network):
    site = Site(network)
    succeed(f"cluster services set db {addresses()} {check('primary')} --primary")
    succeed(f"cluster services set db-ro {addresses()} {check('replica')}")
    return site
