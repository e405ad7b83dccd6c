"""Runs the grpcurl scripts of `pilothouse demo`, with and without TLS, and the lines of the guide."""

import itertools
import json
import os
import re
import subprocess

import pytest

from support.paths import BINARY, ROOT

GUIDE = ROOT / "proto/README.md"

pytestmark = pytest.mark.long(part="peers")


def run(demo):
    printed = [line.strip() for line in itertools.takewhile(lambda line: "Ctrl-C stops" not in line, demo.stdout)]
    folder = next(line for line in printed if line.startswith("cd "))

    def shell(line):
        return subprocess.check_output(f"{folder}\n{line}", shell=True, text=True)

    def watches():
        for protocol in 1, 2:
            update = shell(f"./watch {protocol}")
            assert len(update) < 12 * 80, update
            assert re.search(rf"protocol: +{protocol}", update), update
            assert update.count("://127.0.0.1:") == 3, update
            assert ("controller-1" in update) == (protocol == 2), update

    register = next(line for line in printed if line.startswith("./register"))
    assert "EFFECT_NEW" in shell(register)
    command = shell("./register 2>&1").split("with grpcurl:\n")[1]
    assert json.loads(shell(command)) == json.loads(shell(register))
    assert "by-hand" in shell("./pilothouse routers list")
    watches()
    shell(next(line for line in printed if line.startswith("kill ")))
    assert "EFFECT_" in shell(register)
    watches()


def test_lines_of_the_guide_register_a_router():
    folder = os.getcwd()
    host = "127.76.0.1"
    section = GUIDE.read_text().split("## Register with grpcurl")[1]
    commands = section.split("```sh\n")[1].split("```")[0].replace("10.0.0.1", host)
    os.symlink(BINARY, f"{folder}/pilothouse")
    variables = os.environ | {"XDG_CONFIG_HOME": f"{folder}/config", "PATH": f"{folder}:{os.environ['PATH']}"}

    def shell(script):
        return subprocess.check_output(["sh", "-ec", script], cwd=folder, env=variables, text=True)

    invitation = shell(f"pilothouse cluster init {host}").strip()
    command = ["./pilothouse", "controller", "run", "--home", "controller", "--invitation", invitation]
    with subprocess.Popen(command, cwd=folder, env=variables, stderr=subprocess.DEVNULL) as controller:
        try:
            shell("pilothouse check --wait --timeout 60")
            assert "EFFECT_NEW" in shell(commands)
        finally:
            controller.terminate()


@pytest.mark.parametrize("flags", [[], ["--insecure"]], ids=["tls", "plain_text"])
def test_scripts_of_the_demo_register_and_watch(flags):
    run(subprocess.Popen([BINARY, "demo", *flags], stdout=subprocess.PIPE, text=True))
