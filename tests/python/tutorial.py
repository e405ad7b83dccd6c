#!/usr/bin/env python3
"""Types the commands of the tutorial into one shell, and compares their output with the page.

Usage: tutorial.py BINARY. It needs etcd, openssl and pkill.
"""

import os
import pathlib
import re
import select
import subprocess
import time

import hosts

PAGE = pathlib.Path(__file__).resolve().parents[2] / "src/guide/tutorial.md"
# These only read, so they are repeated until the state on the page is reached.
LOOKS = ("pilothouse cluster services", "pilothouse routers list", "paste ")
WITHIN_S = 90


def steps():
    """Each command with its output. The further lines of a command are indented."""
    for block in re.findall(r"```console\n(.*?)```", PAGE.read_text(), re.DOTALL):
        for step in re.split(r"^\$ ", block, flags=re.MULTILINE)[1:]:
            yield re.fullmatch(r"([^\n]*\n(?: [^\n]*\n)*)(.*)", step, re.DOTALL).groups()


def pattern(output):
    """`…` stands for any text. Numbers other than addresses may differ, and so may units of time and widths."""
    kinds = [(r"…", ".*?"), (r"\d+(?:\.\d+){3}(?::\d+)?", None), (r"[\d.]+ m?s\b", r"[\d.]+ m?s"), (r"\d+", r"\d+"), (r"\s+", r"\s*"), (".", None)]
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


def tutorial(_network):
    os.mkdir("bin")
    os.symlink(hosts.BINARY, "bin/pilothouse")
    variables = os.environ | {"PATH": f"{os.getcwd()}/bin:{os.environ['PATH']}"}
    shell = subprocess.Popen(["bash"], env=variables, bufsize=0, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.STDOUT)
    for command, expected in steps():
        deadline = time.monotonic() + (WITHIN_S if command.startswith(LOOKS) else 0)
        while True:
            code, output = type_into(shell, command)
            if code == 0 and re.fullmatch(pattern(expected), output.strip(), re.DOTALL):
                break
            assert time.monotonic() < deadline, f"\n$ {command}{output}exit code {code}; the page has:\n{expected}"
            time.sleep(0.5)


if __name__ == "__main__":
    hosts.main({"tutorial": tutorial})
