#!/usr/bin/env python3
"""Tests who may use the dashboard, and uses it in a headless Chromium.

Usage: dashboard.py BINARY. Needs `chromedriver`. ROUTERS=10000 sets the size of the fleet, and PICTURES=FOLDER saves screenshots.
"""

import contextlib
import http.client
import http.server
import json
import os
import pathlib
import socket
import ssl
import sys
import tempfile
import threading
import time

from support.browser import Browser
from support.harness import Cluster, SecureCluster, free_ports, running, wait_for

ROUTERS = int(os.environ.get("ROUTERS", 60))
TAB, ENTER = "\ue004", "\ue007"
Cluster.first_port = 26_000

CONTROLS = "return [...document.querySelectorAll('main :is(button, input, select, [tabindex]):not(:disabled)')]"


def check_keyboard(browser):
    controls = browser.run(CONTROLS)
    for control in controls:
        browser.press(TAB)
        assert browser.run("return document.activeElement") == control, browser.run("return [document.activeElement.outerHTML.slice(0, 200), arguments[0].outerHTML]", control)
    roles = ("button", "searchbox", "combobox", "progressbar", "table", "region")
    nodes = browser.devtools("Accessibility.getFullAXTree")["nodes"]
    names = [(node["role"]["value"], node["name"]["value"]) for node in nodes if node.get("role", {}).get("value") in roles]
    assert len(set(names)) == len(names) > len(controls) > 10 and all(name for _, name in names), (len(controls), names)


def act(browser, label, command, plan):
    browser.press(ENTER, on=f"[aria-label='Actions for {label.split()[-1]}']")
    browser.shows(f"[aria-label='{label}']", label.split()[0])
    browser.press(ENTER, on=f"[aria-label='{label}']")
    browser.shows("#command", command)
    browser.shows("#confirm:enabled", "Confirm")
    browser.shows("#plan", plan)
    browser.press(TAB + ENTER)
    wait_for(f"{label} is done", lambda: (not (text := browser.text("dialog[open]")), text))


def converges(browser):
    """Simulated routers do not reconnect, so a few of a large fleet may be missing."""

    def all_hold_the_newest():
        text = (browser.text("#convergence-text") or "").replace(",", "")
        newest, counts = browser.text("#timeline strong"), range(ROUTERS + 1 - ROUTERS // 100, ROUTERS + 2)
        return any(f"{count} of {count} connected routers hold {newest}" in text for count in counts), text

    wait_for("the routers hold the newest list", all_hold_the_newest)


class Application(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_response(200 if self.server.is_ready else 503)
        self.end_headers()

    def log_message(self, *_):
        pass


@contextlib.contextmanager
def with_services(cluster):
    """Gives each controller a checked application, and opens connections to them through a router."""
    servers = [http.server.ThreadingHTTPServer((f"127.0.0.{n}", 0), Application) for n in (1, 2, 3)]
    for place, server in enumerate(servers):
        server.is_ready = True
        # The default backlog of 5 overflows, and the router then prefers another address.
        server.socket.listen(64)
        # The router resets the connections to a failing address.
        server.handle_error = lambda *_: None
        threading.Thread(target=server.serve_forever, daemon=True).start()
        address = "{}:{}".format(*server.server_address)
        cluster.founders[place] += f'\nservices.api = ["{address}"]\nchecks.api.url = "http://{{address}}/readyz"'
        cluster.kill(place)
    cluster.again()
    (port,) = free_ports(1, Cluster.first_port + 200)
    flags = f"--id edge-1 --data-dir {cluster.folder}/edge --seed {cluster.address(0)} --set tls.insecure=true --forward api={port}"
    with running(cluster.binary, "router", "run", *flags.split()):
        wait_for("three checks pass", lambda: ((out := cluster.cli("cluster", "services").stdout).count("0 of 1") == 3, out))
        clients = [socket.create_connection(("127.0.0.1", port)) for _ in range(24)]
        yield servers
        for client in clients:
            client.close()


def use_services(servers, browser):
    browser.shows("#addresses", "8 connections · 33 %")
    servers[1].is_ready = False
    browser.shows("#addresses", "status 503")
    browser.shows("#figures", "2 of 3")
    browser.shows("#addresses", "8 connections · 50 %")
    for server in servers:
        server.is_ready = False
    browser.shows("#summaries .fail", "api has no working server")
    browser.looks("light", 1200, "dashboard-broken")
    browser.looks("dark", 375, None)
    for server in servers:
        server.is_ready = True
    browser.shows("#summaries", "api works on 3 servers")
    browser.shows("#verdict", "1 problem needs attention")
    browser.shows("#problems", "the registration is missing")


def use(cluster, servers, browser):
    cluster.done("cluster", "transfer", "--to", "1")
    browser.post("/url", url=cluster.address(1, "http"))
    converges(browser)
    browser.shows("#next:enabled", "Next")
    # The controllers arrive independently of the routers.
    browser.shows("#figures", "3 of 3")
    browser.shows("#services", cluster.address(2, "router"))
    browser.shows("#routine:enabled", "Show")
    check_keyboard(browser)
    first = browser.text("#routers td")
    browser.press(ENTER, on="#next")
    browser.shows("#page", "Page 2")
    later = browser.text("#routers td")
    assert later > first
    browser.press(later, on="#search")
    browser.shows("#page", "Page 1")
    browser.shows("#routers td", later)
    browser.press(ENTER, on="#routers button")
    browser.press("leads", on="#words")
    browser.post("/refresh")
    browser.shows("#routers", "last contact")
    browser.shows("#events li", "leads since")
    browser.shows("#figures", "3 of 3")
    browser.run("location.hash = `open=${arguments[0]}`", first)

    act(browser, "Demote controller-3", "pilothouse cluster demote 3", "1 now, 0 afterwards")
    browser.shows("#controllers", "learner")
    act(browser, "Promote controller-3", "pilothouse cluster promote 3", "0 now, 1 afterwards")
    assert "asked to promote" not in browser.text("#events")
    browser.press(ENTER, on="#routine")
    browser.shows("#events", "asked to promote controller 3: done")
    browser.press(ENTER, on="#routine")
    browser.shows("#timeline li", "last acknowledged after")
    browser.shows("#spread", "that acknowledged")
    converges(browser)
    browser.run("scrollTo(0, 0); document.activeElement.blur()")
    browser.looks("light", 1200, "dashboard")
    use_services(servers, browser)

    cluster.done("cluster", "transfer", "--to", "1")
    began = time.monotonic()
    cluster.kill(0)
    browser.shows("#problems", "controller-1 does not respond")
    took = time.monotonic() - began
    print(f"the killed leader is shown after {took:.2f} s")
    assert took < 2
    browser.shows("#problems", "if one more controller fails")
    browser.looks("light", 375, None)
    browser.looks("dark", 375, None)
    assert not (errors := browser.errors()), errors

    cluster.kill(2)
    browser.shows("#verdict", "Only 1 of 3 voters is up")
    browser.shows("#advice", "First start the missing controllers")
    assert browser.run("return document.title").startswith("Only 1 of 3 voters is up")
    browser.looks("light", 1200, "dashboard-without-majority")

    cluster.kill(1)
    browser.shows("#verdict", "This page is outdated")
    for place in (0, 1, 2):
        cluster.start(place, cluster.founders[place])
    browser.shows("#verdict", "survives the failure of 1 voter")
    act(browser, "Demote controller-1", "pilothouse cluster demote 1", "")
    # The browser itself logs the connections that failed meanwhile.
    assert not (errors := [line for line in browser.errors() if line["source"] != "network"]), errors
    loaded = browser.run("return performance.getEntriesByType('resource').map((one) => one.name)")
    assert all(url.startswith(cluster.address(1, "http")) for url in loaded), loaded


def check_access(cluster):
    local = cluster.folder / "admin.sock"
    cluster.kill(2)
    cluster.start(2, f'{cluster.founders[2]}\nadmin_socket = "{local}"\ndashboard_hosts = ["ops.example"]')
    wait_for("three members are up", lambda: cluster.up(3))
    admin, viewer = cluster.folder / "admin-alice-tls", cluster.certified("viewer", "bob")

    def ask(caller, path, body=None, **headers):
        context = ssl.create_default_context(cafile=admin / "ca-controllers.pem")
        connection = http.client.HTTPSConnection("localhost", cluster.ports[2]["http"], context=context, timeout=20)
        if caller == local:
            connection.sock = socket.socket(socket.AF_UNIX)
            connection.sock.connect(str(local))
        elif caller:
            context.load_cert_chain(f"{caller}/certificate.pem", f"{caller}/key.pem")
        headers = {"content-type": "application/json"} | {name.replace("_", "-"): text for name, text in headers.items()}
        connection.request("POST" if body else "GET", path, body and json.dumps(body), headers)
        return connection.getresponse()

    def outcome(*request, **headers):
        answer = ask(*request, **headers)
        return "ok" if answer.status == 200 else json.load(answer)["reason"]

    assert outcome(None, "/livez") == outcome(None, "/metrics") == "ok"
    for path in ["/", *(f"/api/v1/{name}" for name in "session cluster fleet routers events events/stream live".split())]:
        assert [outcome(caller, path) for caller in (None, viewer, local)] == ["no_certificate", "ok", "ok"], path
    assert [outcome(admin, "/", host=host) for host in ("evil.example", "ops.example:1")] == ["wrong_host", "ok"]
    policy = ask(viewer, "/").headers["content-security-policy"]
    assert "default-src 'none'; script-src 'self';" in policy and "frame-ancestors 'none'" in policy

    token, none = (json.load(ask(caller, "/api/v1/session"))["token"] for caller in (admin, viewer))
    action = ("/api/v1/actions", {"action": "transfer", "controller": 2, "dry_run": False})
    assert none is None and outcome(viewer, *action, x_pilothouse_token=token) == "wrong_role"
    assert outcome(admin, *action) == outcome(admin, *action, x_pilothouse_token="0" * 32) == "wrong_token"
    for origin in ("https://evil.example", "https://localhost:1", "null"):
        assert outcome(admin, *action, x_pilothouse_token=token, origin=origin) == "wrong_origin"
    stream = ask(viewer, "/api/v1/events/stream")
    assert outcome(admin, *action, x_pilothouse_token=token) == "ok"
    assert any(b"admin/alice asked to hand leadership" in line for line in stream)
    assert not json.load(ask(viewer, "/api/v1/events?router=edge-1"))["events"]
    assert 429 in [answer.status for answer in [ask(admin, "/api/v1/live") for _ in range(13)]]

    cluster.done("status", "--tls-dir", viewer)
    assert "for admin certificates" in cluster.cli("cluster", "transfer", "--tls-dir", viewer).stderr
    cluster.done("admins", "ban", "bob")
    with contextlib.suppress(OSError, http.client.HTTPException):
        stream.read()
    assert outcome(viewer, "/") == "banned", "a ban ends the stream, and keeps the viewer out"
    print("certificates, hosts, origins and tokens are checked")


@contextlib.contextmanager
def founded(kind):
    with tempfile.TemporaryDirectory() as folder:
        cluster = kind(sys.argv[1], folder)
        try:
            cluster.found()
            yield cluster
        finally:
            for place in list(cluster.running):
                cluster.kill(place)


def main():
    with founded(SecureCluster) as cluster:
        check_access(cluster)
    with founded(Cluster) as cluster:
        (port,) = free_ports(1, Cluster.first_port + 100)
        fleet = f"bench fanout --clients {ROUTERS} --for 5m --insecure --endpoint {cluster.address(0, 'admin')}"
        with running("chromedriver", f"--port={port}"), contextlib.closing(Browser(port)) as browser:
            with with_services(cluster) as servers, running(cluster.binary, *fleet.split()):
                use(cluster, servers, browser)


if __name__ == "__main__":
    main()
