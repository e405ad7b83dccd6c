"""The manual's script installs shared settings only after it has tested them."""

import pathlib
import re
import subprocess

from support.enrolling import routers
from support.fleet_on_hosts import Fleet
from support.fronts import done
from support.hosts import start, until
from support.paths import BINARY, ROOT

# They lead to this host.
SSH_AND_SCP = 'scp() { cp "$1" "${2#*:}"; }; ssh() { "${@:2}"; }\n'


def roll_out(settings):
    script = re.search(r"<!-- ci: rollout -->\n```sh\n(.*?)```", (ROOT / "src/guide/changes.md").read_text(), re.DOTALL)[1]
    script = script.replace("/etc/pilothouse", str(pathlib.Path("etc").absolute())).replace("/var/lib/pilothouse/", "")
    pathlib.Path("fleet.toml").write_text(settings)
    return subprocess.run(["bash", "-c", SSH_AND_SCP + script], check=False).returncode


def test_invalid_file_is_not_installed(network):
    Fleet(network, [1])
    pathlib.Path("etc").mkdir()
    pathlib.Path("edges").write_text("edge-1\n")
    done("token", "create", "--id=edge-1", "--out=token")
    start("edge-1", BINARY, "router", "run", "--token-file=token", "--home=router")
    until("the session", lambda: routers()["edge-1"]["controllers"])
    for rack in "a", "b":
        good = f'labels.rack = "{rack}"\noutput.forward = [{{ service = "api", listen = "6443" }}]\n'
        assert roll_out(good) == 0
        until("the label", lambda rack=rack: routers()["edge-1"]["labels"] == {"rack": rack})
    for bad in 'lables.rack = "c"\n', "":
        assert roll_out(bad) == 1
        assert pathlib.Path("etc/fleet.toml").read_text() == good
