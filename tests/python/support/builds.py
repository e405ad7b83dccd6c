"""The releases of tests/compat/builds.txt, with the binaries that `.ci/compat.sh` has compiled."""

import json
import shlex
import subprocess
import tomllib
from typing import NamedTuple

import pytest

from support.paths import BINARY, OLDER, ROOT, TARGET

LIST = ROOT / "tests/compat/builds.txt"


class Build(NamedTuple):
    binary: str
    version: str
    # The newest feature level that it supports.
    level: int

    @property
    def name(self):
        return f"{self.version.replace('.', '_')}_level_{self.level}"

    @property
    def minor(self):
        return int(self.version.split(".")[1])

    def run(self, line):
        command = [self.binary, *shlex.split(line)]
        return subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=120, check=False)

    def succeed(self, line):
        answer = self.run(line)
        assert answer.returncode == 0, answer
        return answer.stdout

    def report(self, line):
        return json.loads(self.run(f"{line} -o json").stdout)


def read_releases():
    found = []
    for line in LIST.read_text().splitlines():
        if line and not line.startswith("#"):
            commit, version, levels, _ = line.split()
            found.append(Build(str(TARGET / "compat" / commit / "pilothouse"), version, int(levels.split("-")[1])))
    return found


# Parameters of a test: this build's binary, and in a long test that of the previous release.
EACH_BUILD = [
    pytest.param(BINARY, id="this_build"),
    pytest.param(OLDER, id="previous_release", marks=pytest.mark.long(part="applications")),
]
# The oldest comes first.
RELEASES = read_releases()
PREVIOUS = RELEASES[-1]
NEW = Build(BINARY, tomllib.loads((ROOT / "Cargo.toml").read_text())["workspace"]["package"]["version"], 0)
