"""A router with forwarders from a configuration file, and the servers that its clients reach."""

import contextlib
import pathlib

from support.fronts import done
from support.hosts import start
from support.loads import plain
from support.paths import BINARY
from support.scripted import server_of, succeed


def spread(port):
    reached = set()
    for _ in range(6):
        with contextlib.closing(plain(port, 15)) as connection:
            reached.add(server_of(connection))
    return reached


def router_with(tables, binary=BINARY):
    pathlib.Path("token").write_text(done("token", "create", "--id", "edge"))
    succeed("router enroll --token-file token --home edge")
    with open("edge/router.toml", "a") as file:
        file.write(tables)
    start("edge", binary, "router", "run", "--home", "edge")


def forwarder(service, port, keys=""):
    return f"\n[[output.forward]]\nservice = '{service}'\nlisten = '{port}'\n{keys}\n"
