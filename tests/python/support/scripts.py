"""Starts the scripts in tests/python, which check the product without pytest."""

import subprocess
import sys

from support.paths import ROOT

SCRIPT_SECONDS_MAX = 300


def run_script(name, *arguments):
    subprocess.run([sys.executable, ROOT / "tests/python" / name, *arguments], check=True, timeout=SCRIPT_SECONDS_MAX)
