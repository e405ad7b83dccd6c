"""The commands with which tests drain and replace hosts."""

import pathlib

from support.fronts import report
from support.hosts import start, until
from support.paths import BINARY, ROOT
from support.scripted import Edge, Site, addresses, check, server_of, succeed
from support.servers import NUMBERS, host

MANUAL = ROOT / "src/guide/services.md"
REPLACE = f"cluster replace 1 --peer https://{host(4)}:7001 --yes"


def stored():
    return {one["name"]: one["addresses"] for one in report("cluster", "services", "show")["definitions"]}


DRAIN = f"cluster services drain {addresses([1])}"
UNDRAIN = f"cluster services undrain {addresses([1])}"


class Command:
    """A command in the background."""

    def __init__(self, name, line):
        self.log = pathlib.Path(f"{name}.log")
        self.process = start(name, BINARY, *line.split())

    def says(self, words):
        until(f"{self.log} to say {words!r}", lambda: words in self.log.read_text())
        return self

    def ends(self, code, words=""):
        assert self.process.wait(150) == code and words in self.log.read_text(), self.log.read_text()


def with_api(network, *router_flags):
    site = Site(network)
    succeed(f"cluster services set api {addresses()} {check('ready')}")
    edge = Edge(1, "api", further=router_flags)
    edge.until_only(*NUMBERS)
    return site, edge


def connection_to(edge, number):
    return until("a kept connection", lambda: server_of(kept := edge.connect()) == number and kept)
