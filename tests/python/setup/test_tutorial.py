"""Types the commands of the tutorial into one shell, and compares their output with the page."""

import contextlib
import glob
import os
import re
import select
import subprocess
import time

import pytest

from support import hosts
from support.paths import BINARY, ROOT

PAGE = ROOT / "src/guide/tutorial.md"
# These only read, so they are repeated until the state on the page is reached.
LOOKS = ("pilothouse cluster services", "pilothouse routers list", "paste ")
WITHIN_S = 90
# Output that differs between runs. All other numbers must be those on the page.
VARIABLE = (
    r"for [\d.]+ m?s\b",
    r"[\d.]+ m?s ago",
    r"process \d+",
    r"1\.\d+ +[1-3], [1-3]",  # a router's list version, and its two controllers
    r"0 of 1 +[12]\b",  # either healthy server can get the frozen server's watch
    r"\s+",
)


def steps():
    """Each command with its output. The further lines of a command are indented."""
    for block in re.findall(r"```console\n(.*?)```", PAGE.read_text(), re.DOTALL):
        for step in re.split(r"^\$ ", block, flags=re.MULTILINE)[1:]:
            yield re.fullmatch(r"([^\n]*\n(?: [^\n]*\n)*)(.*)", step, re.DOTALL).groups()


def pattern(output):
    """Turns the page's output into a regular expression, in which `…` stands for any text."""
    kinds = [("…", ".*?"), *((kind, kind) for kind in VARIABLE), (".", None)]
    parts = re.finditer("|".join(f"({kind})" for kind, _ in kinds), output.strip())
    return "".join(kinds[part.lastindex - 1][1] or re.escape(part.group()) for part in parts)


def type_into(shell, command):
    """Returns the exit code and the output."""
    shell.stdin.write(f"{{ {command}}} </dev/null\necho \"exit code $?\"\n".encode())
    output = ""
    while not (end := re.search(r"exit code (\d+)\n$", output)):
        assert select.select([shell.stdout], [], [], WITHIN_S)[0], f"$ {command}{output}"
        part = shell.stdout.read(65536)
        assert part, "the shell has ended"
        output += part.decode()
    return int(end.group(1)), output[: end.start()]


def running_programs():
    """The names of the executables that run in the test's PID namespace."""
    names = set()
    for link in glob.glob("/proc/[0-9]*/exe"):
        with contextlib.suppress(OSError):
            names.add(os.path.basename(os.readlink(link)))
    return names


# Its controllers have the default election timeouts, which a busy machine exceeds.
@pytest.mark.alone
@pytest.mark.gate
def test_commands_print_what_the_page_shows():
    os.mkdir("bin")
    os.symlink(BINARY, "bin/pilothouse")
    variables = os.environ | {"PATH": f"{os.getcwd()}/bin:{os.environ['PATH']}"}
    shell = subprocess.Popen(["bash", "-o", "pipefail"], env=variables, bufsize=0, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.STDOUT)
    for command, expected in steps():
        deadline = time.monotonic() + (WITHIN_S if command.startswith(LOOKS) else 0)
        while True:
            code, output = type_into(shell, command)
            if code == 0 and re.fullmatch(pattern(expected), output.strip(), re.DOTALL):
                break
            assert time.monotonic() < deadline, f"\n$ {command}{output}exit code {code}; the page has:\n{expected}"
            time.sleep(0.5)
    started = {"etcd", "etcdctl", os.path.basename(os.path.realpath(BINARY))}
    hosts.until("the last step to stop every process", lambda: not started & running_programs())
