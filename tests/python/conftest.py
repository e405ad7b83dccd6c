"""Lets pytest list, select and run the scripts of suites.py. Each case still gets its own process and namespaces.

pytest collects an ordinary `test_*.py` as usual, and its tests belong to the gate.
"""

import concurrent.futures
import functools
import json
import os
import pathlib
import re
import subprocess
import sys

import pytest
from suites import SUITES

ROOT = pathlib.Path(__file__).resolve().parents[2]
TARGET = ROOT / os.environ.get("CARGO_TARGET_DIR", "target")
BINARY = pathlib.Path(os.environ.get("PILOTHOUSE", TARGET / "debug/pilothouse")).absolute()
PATHS = {
    "target": TARGET,
    "older": TARGET / "compat/newest/pilothouse",
    "release_0_5": TARGET / "compat/420d4ef7d3ab38ab15f5a94081f6bef68ca9c07f/pilothouse",
}
# pytest changes its own variables at each test. A process that another thread starts with them at that moment fails
# with "Bad address", so the cases get a copy.
ENVIRONMENT = dict(os.environ)


def pytest_pycollect_makemodule(module_path, parent):
    if module_path.match("test_*.py") or module_path.match("*_test.py"):
        module = pytest.Module.from_parent(parent, path=module_path)
        module.add_marker("gate")
        return module
    return Script.from_parent(parent, path=module_path)


def pytest_exception_interact(node, call):
    """Prints each error at once, for .ci/failures.py. A pytest that reaches its time limit prints no summary."""
    # The error of a collection only wraps that of the import.
    error = call.excinfo.value.__cause__ if call.when == "collect" else None
    error = error or call.excinfo.value
    text = " ".join(f"{type(error).__name__}: {error}".split())
    terminal = node.config.pluginmanager.get_plugin("terminalreporter")
    terminal.write_line(f"\nfirst error of {node.config.cwd_relative_nodeid(node.nodeid)}\t{text}")


def pytest_terminal_summary(terminalreporter, exitstatus):
    if exitstatus == pytest.ExitCode.NO_TESTS_COLLECTED:
        terminalreporter.write_line("No test matches. For a test outside the gate, add `-m release` or `-m weekly`.")


def first_error(output):
    """Returns the place and the exception of the first traceback, or else the last line."""
    traceback = re.search(r"^Traceback .*\n((?: .*\n)+)(.*)", output, re.MULTILINE)
    if not traceback:
        return output.strip().rpartition("\n")[2]
    file, line = re.findall(r'File "(.*)", line (\d+)', traceback[1])[-1]
    return f"{os.path.basename(file)}:{line}: {traceback[2]}"


class Script(pytest.File):
    def collect(self):
        for suite in SUITES:
            # A module in a subfolder may have the name of a script.
            if self.path == ROOT / f"tests/python/{suite.script}.py":
                yield from self.cases_of(suite)

    def cases_of(self, suite):
        program = [ROOT / ".ci" / suite.launcher] if suite.launcher else [sys.executable, self.path]
        if suite.takes_binary:
            program.append(BINARY)
        command = [*program, *(word.format(**PATHS) for word in suite.arguments.split())]
        listed = {"cases": ["all"], "at_once": 1, "alone": []}
        if not suite.is_one_test:
            listed = json.loads(subprocess.check_output([*command, "--list"], timeout=120))
        others = [name for name in listed["cases"] if name not in listed["alone"]]
        yield from self.side_by_side(suite, command, listed["alone"], 1)
        yield from self.side_by_side(suite, command, others, listed["at_once"])

    def side_by_side(self, suite, command, names, at_once):
        pool = concurrent.futures.ThreadPoolExecutor(at_once)
        self.config.add_cleanup(functools.partial(pool.shutdown, cancel_futures=True))
        for name in names:
            if any(word in name for word in suite.only):
                own = command if suite.is_one_test else [*command, f"--case={name}"]
                case = Case.from_parent(self, name=f"{name}[{suite.marker}]", command=own, pool=pool)
                case.add_marker(suite.marker)
                yield case


class Case(pytest.Item):
    def __init__(self, *, command, pool, **others):
        super().__init__(**others)
        self.command = command
        self.pool = pool
        self.process = None

    def start(self):
        if self.process is None:
            self.process = self.pool.submit(
                subprocess.run, self.command, cwd=ROOT, env=ENVIRONMENT, stdout=subprocess.PIPE, stderr=subprocess.STDOUT
            )

    def runtest(self):
        if BINARY in self.command and not BINARY.exists():
            pytest.exit(f"{BINARY} is missing: run `cargo build`, or name a binary in PILOTHOUSE", returncode=1)
        # Cases mostly wait, so the selected ones of a suite run side by side, as many as its script allows.
        for case in self.session.items:
            if isinstance(case, Case) and case.pool is self.pool:
                case.start()
        ended = self.process.result()
        output = ended.stdout.decode(errors="replace")
        print(output)
        if ended.returncode:
            pytest.fail(f"exit code {ended.returncode}: {first_error(output)}", pytrace=False)

    def reportinfo(self):
        return self.path, None, self.name
