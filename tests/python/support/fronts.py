"""What stands between clients and servers: routers, and two HAProxies."""

import collections
import json
import os
import pathlib
import re
import shlex
import time
import tomllib

from support.hosts import pilothouse, sh, start, until
from support.paths import BINARY, ROOT
from support.servers import NUMBERS, get, host

RECIPES = ROOT / "src/guide/recipes.md"
ROUTER = "Pilothouse"
HAPROXY = """defaults
  mode tcp
  timeout connect {connect}
  {check}
  timeout client 1h
  timeout server 1h
  option redispatch 1
listen application
  bind 127.0.0.1:{port}
  balance roundrobin
  option httpchk GET {path}
  default-server check inter 1s fall 2 rise 2 {server} {options}
"""
HAPROXIES = {
    "patient HAProxy": {"port": 7200, "connect": "1s", "check": "timeout check 10s", "server": ""},
    # Its health checks get `inter`, 1 s. With `timeout check`, HAProxy 2.6 ends TLS checks at the connect timeout.
    "quick HAProxy": {"port": 7201, "connect": "250ms", "check": "", "server": "fastinter 100ms on-marked-down shutdown-sessions"},
}

Front = collections.namedtuple("Front", "process port")
# Longer than a fault must last to raise a warning.
GREEN_S = 15


def done(*arguments):
    answer = pilothouse(*arguments)
    assert answer.returncode == 0, answer
    return answer.stdout


def report(*arguments):
    return json.loads(pilothouse(*arguments, "-o", "json").stdout)


def check_findings():
    """The lines of `pilothouse check` that are not ok, without the warnings about the speed of the test's machine."""
    unrelated = ("link_slow", "disk_slow")
    return [one for one in report("check")["checks"] if one["result"] != "ok" and one["check"] not in unrelated]


def connections(process, address):
    return sh(f"ss -Htnp state established dst {address}").count(f"pid={process.pid},")


class Recipe:
    """The commands and tables under these headings of the guide. Only the CA's path and the hosts' addresses are replaced."""

    def __init__(self, *headings):
        self.commands, self.checks, self.forwarders = {}, {}, []
        for heading in headings:
            section = RECIPES.read_text().split(f"\n## {heading}\n")[1].split("\n## ")[0]
            # What follows the table of symptoms is an alternative.
            section = section.split("| symptom |")[0].replace("10.0.0.", host("")).replace("\\\n  ", "")
            section = re.sub(r"/etc/\S+/ca\.crt", os.path.abspath("ca.crt"), section)
            self.commands |= dict(re.findall(r"^pilothouse cluster services set (\S+) (.*)", section, re.MULTILINE))
            tables = tomllib.loads("".join(re.findall(r"```toml\n(.*?)```", section, re.DOTALL)))
            self.checks |= tables.get("checks", {})
            self.forwarders += tables["output"]["forward"]

    def port(self, service):
        return next(int(one["listen"].split(":")[1]) for one in self.forwarders if one["service"] == service)

    def apply(self, cluster, router):
        if self.checks:
            for number in NUMBERS:
                add_and_reload("controller", f"c{number}", {"checks": self.checks})
        for service, arguments in self.commands.items():
            done("cluster", "services", "set", service, *shlex.split(arguments))
        until("the services", lambda: all(len(router.addresses(name)) == len(cluster.controllers) for name in self.commands))
        router.add({"output": {"forward": self.forwarders}})


def inline_toml(value):
    if isinstance(value, dict):
        return "{ " + ", ".join(f"{key} = {inline_toml(inner)}" for key, inner in value.items()) + " }"
    if isinstance(value, list):
        return "[" + ", ".join(map(inline_toml, value)) + "]"
    return json.dumps(value)


def add_and_reload(role, home, tables):
    with open(f"{home}/{role}.toml", "a") as file:
        for name, table in tables.items():
            file.write(f"\n[{name}]\n")
            file.writelines(f"{key} = {inline_toml(value)}\n" for key, value in table.items())
    done(role, "reload", "--home", home)


class Router:
    def __init__(self, number=0, flags=()):
        self.home, self.http = f"router-{number}", f"127.0.0.1:{7080 + number}"
        pathlib.Path("token").write_text(done("token", "create", "--role", "router", "--id", self.home))
        self.process = start(self.home, BINARY, "router", "run", "--home", self.home, "--token-file", "token", "--http", self.http, *flags)
        self.active_controller()

    def add(self, tables):
        add_and_reload("router", self.home, tables)

    def active_controller(self):
        def sessions():
            return report("status", "--config", f"{self.home}/router.toml")["sessions"]

        return until("a session", lambda: [one["controller"] for one in sessions() if one["state"] == "active"])[0]

    def addresses(self, service):
        return get(f"http://{self.http}/api/v1/controllers")["services"][service]

    def judged(self, service, verdict):
        """The numbers of the hosts on which the router has this verdict."""
        return {int(one["host"].split(".")[-1]) for one in self.addresses(service) if one.get("verdict") == verdict}

    def wait_for(self, service, passing):
        """Waits until these hosts pass, and the other hosts fail."""
        wanted = {"passing": set(passing), "failing": set(NUMBERS) - set(passing)}
        until(f"{service} has {wanted}", lambda: all(self.judged(service, verdict) == wanted[verdict] for verdict in wanted))


def start_haproxies(port, path, options=""):
    servers = "".join(f"  server s{number} {host(number)}:{port}\n" for number in NUMBERS)
    fronts = {}
    for name, settings in HAPROXIES.items():
        pathlib.Path(f"{name}.cfg").write_text(HAPROXY.format(path=path, options=options, **settings) + servers)
        fronts[name] = Front(start(name, "haproxy", "-db", "-f", f"{name}.cfg"), settings["port"])
    until("HAProxy", lambda: all(sh(f"ss -Htln sport = {front.port}") for front in fronts.values()))
    return fronts


def problems():
    """The lines of `pilothouse check` that are not ok."""
    time.sleep(0.5)
    return [f"{one['check']}: {one['finding']}" for one in check_findings() if one["check"] != "lag"]


def assert_stays_green():
    deadline = time.monotonic() + 60
    while found := problems():
        assert time.monotonic() < deadline, found
    ends = time.monotonic() + GREEN_S
    while time.monotonic() < ends:
        assert not (found := problems()), found
