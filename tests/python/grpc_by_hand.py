#!/usr/bin/env python3
"""Runs the grpcurl lines that `pilothouse demo` prints, with and without TLS. Usage: grpc_by_hand.py BINARY"""

import itertools
import re
import subprocess
import sys


def first_update(line):
    """A watch never ends by itself."""
    with subprocess.Popen(["sh", "-ec", line], stdout=subprocess.PIPE, text=True) as watch:
        try:
            return "".join(itertools.takewhile(lambda text: not text.startswith("digest"), watch.stdout))
        finally:
            watch.terminate()


def run(demo):
    printed = [line.strip() for line in itertools.takewhile(lambda line: "holds list" not in line, demo.stdout)]
    folder = "".join(f"{line}\n" for line in printed if line.startswith("cd "))
    register, old, new = (f"{folder}exec {line}" for line in printed if line.startswith("grpcurl "))
    assert "EFFECT_NEW" in subprocess.check_output(register, shell=True, text=True)
    listing = next(line for line in printed if "routers list" in line).split("  ")[-1]
    assert "by-hand" in subprocess.check_output(listing, shell=True, text=True)
    for protocol, line in enumerate((old, new), 1):
        update = first_update(line)
        assert re.search(rf"protocol: +{protocol}", update), update
        assert update.count("://127.0.0.1:") == 3, update
        assert ("controller-1" in update) == (protocol == 2), update


for flags in ([], ["--insecure"]):
    with subprocess.Popen([sys.argv[1], "demo", *flags], stdout=subprocess.PIPE, text=True) as demo:
        try:
            run(demo)
        finally:
            demo.terminate()
            demo.communicate()
    print("ok: demo", *flags)
