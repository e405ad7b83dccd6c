"""The releases of tests/compat/builds.txt, with the binaries that `.ci/compat.sh` has compiled."""

import json
import pathlib
import shlex
import subprocess
import sys
from typing import NamedTuple

from cluster import OLDER
from hosts import BINARY

LIST = pathlib.Path(__file__).resolve().parents[1] / "compat/builds.txt"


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


def releases():
    """The previous release, or with `--long` all of them, the oldest first."""
    folder = pathlib.Path(OLDER).parents[1]
    found = []
    for line in LIST.read_text().splitlines():
        if line and not line.startswith("#"):
            commit, version, levels, _ = line.split()
            found.append(Build(str(folder / commit / "pilothouse"), version, int(levels.split("-")[1])))
    return found if "--long" in sys.argv else found[-1:]


NEW = Build(BINARY, subprocess.check_output([BINARY, "--version"], text=True).split()[1], 0)
PREVIOUS = releases()[-1]
