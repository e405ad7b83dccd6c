"""Tests the checks themselves: every test runs somewhere, and a failed stage ends with the names of its failed tests."""

import os
import pathlib
import re
import shutil
import subprocess
import sys

import pytest
from suites import SUITES

HERE = pathlib.Path(__file__).resolve().parent
ROOT = HERE.parents[1]
RUST_TESTS = """
#[test] fn passes() {}
#[test] fn compares() { assert_eq!(1, 2, "the sums differ"); }
#[test] fn panics() { panic!("no leader"); }
"""


@pytest.fixture
def archive(tmp_path):
    """Has the scripts of the checks without git, and without any test. It shares the installed tools."""
    shutil.copytree(ROOT / ".ci", tmp_path / ".ci")
    files = ["README.md", "tests/compat/builds.txt"]
    files += [f"tests/python/{name}" for name in ("conftest.py", "pytest.ini", "suites.py")]
    for file in files:
        (tmp_path / file).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(ROOT / file, tmp_path / file)
    return tmp_path


def run(folder, script):
    variables = os.environ | {
        "CARGO_TARGET_DIR": str(ROOT / os.environ.get("CARGO_TARGET_DIR", "target")),
        "GIT_CEILING_DIRECTORIES": str(folder.parent),
        "PILOTHOUSE": sys.executable,
    }
    command = ["bash", "-c", f"exec 2>&1 </dev/null; source .ci/stages.sh; {script}"]
    return subprocess.run(command, cwd=folder, env=variables, capture_output=True, text=True, timeout=120, check=False)


def last_lines(folder, script, count):
    done = run(folder, script)
    assert done.returncode == 1, done.stdout
    return "\n".join(done.stdout.splitlines()[-count:])


def test_each_script_has_a_row_or_is_used_by_another():
    texts = [file.read_text() for file in HERE.rglob("*.py")]
    imported = re.findall(r"^(?:from|import) (\w+)", "\n".join(texts), re.MULTILINE)
    launchers = [(ROOT / ".ci" / suite.launcher).read_text() for suite in SUITES if suite.launcher]
    launched = re.findall(r"(\w+)\.py", "\n".join(launchers))
    used = {"conftest", *imported, *launched, *(suite.script for suite in SUITES)}
    scripts = {file.stem for file in HERE.glob("*.py") if not re.search("^test_|_test$", file.stem)}
    assert not scripts - used, "these scripts never run: give each a row in suites.py"


def test_no_script_has_a_function_that_pytest_would_miss():
    for file in HERE.rglob("*.py"):
        if not re.search("^test_|_test$", file.stem):
            missed = re.findall(r"^(?:def test_|class Test)\w*", file.read_text(), re.MULTILINE)
            assert not missed, f"{file.name} has tests that never run: move them to a test_*.py"


def test_each_long_row_runs_in_a_part():
    started = re.findall(r"^ +end_to_end (\w+) (\w+)", (ROOT / ".ci/long").read_text(), re.MULTILINE)
    assert set(started) == {(suite.marker, suite.script) for suite in SUITES if suite.marker != "gate"}


def test_no_test_lies_outside_the_collected_folder():
    found = [file for top in ("tests", "proto", "docker", ".ci") for file in (ROOT / top).rglob("test_*.py")]
    ours = [file for file in found if "site-packages" not in file.parts]
    assert all(HERE in file.parents for file in ours), f"the gate collects only tests/python: {ours}"


def test_a_new_row_is_a_stage_of_the_gate(archive):
    suites = archive / "tests/python/suites.py"
    assert "new-script" not in run(archive, ".ci/run --list").stdout.split()
    suites.write_text(suites.read_text().replace("SUITES = [", 'SUITES = [Suite("gate", "new_script"),'))
    assert "new-script" in run(archive, ".ci/run --list").stdout.split()


def test_a_new_pytest_file_runs_in_the_gate(archive):
    [stage] = re.findall(r"stage pytest .*", (archive / ".ci/run").read_text())
    planted = archive / "tests/python/test_planted.py"
    planted.write_text("def test_sum():\n    assert 1 == 1\n")
    assert run(archive, stage).returncode == 0
    planted.write_text("def test_sum():\n    assert 1 == 2\n")
    assert last_lines(archive, stage, 1).endswith("test_planted.py::test_sum: AssertionError: assert 1 == 2")


def test_a_file_that_cannot_be_imported_is_named_with_the_reason(archive):
    (archive / "tests/python/test_planted.py").write_text("import absent\n")
    last = last_lines(archive, "stage planted 1 .ci/pytest tests/python/test_planted.py", 1)
    assert last.endswith("test_planted.py: ModuleNotFoundError: No module named 'absent'")


def test_a_stopped_pytest_keeps_its_errors_and_names_its_last_test(archive):
    tests = "import os\ndef test_sum():\n    assert 1 == 2\ndef test_stopped():\n    os._exit(3)\n"
    (archive / "tests/python/test_planted.py").write_text(tests)
    failed, stopped = last_lines(archive, "stage planted 1 .ci/pytest tests/python/test_planted.py", 2).splitlines()
    assert failed.endswith("test_sum: AssertionError: assert 1 == 2")
    assert stopped.endswith("test_stopped: it was still running")


def test_a_failed_stage_reports_and_ends_those_beside_it(archive):
    stages = """
        beside early 1 false
        wait
        beside endless 9 flock held sh -c 'touch started; sleep 500'
        stage late 1 sh -c 'until test -e started; do sleep 0.1; done; false'
    """
    assert re.findall(r"FAILED: (\w+)", last_lines(archive, stages, 3)) == ["early", "late"]
    assert run(archive, "flock --timeout 60 held true").returncode == 0


def test_a_failed_script_ends_its_stage_with_its_error(archive):
    (archive / "tests/python/data_planes.py").write_text("\nraise OSError('no route')\n")
    last = last_lines(archive, "stage planes 1 .ci/pytest tests/python/data_planes.py", 1)
    assert "data_planes.py::all[gate]" in last
    assert last.endswith("data_planes.py:2: OSError: no route")


@pytest.mark.parametrize(
    "stages",
    [
        "stage rust 1 ./planted",
        "stage rust 1 ./planted --nocapture --test-threads 1",
        "beside rust 1 ./planted; beside long 1 seq 100; together",
    ],
)
def test_failed_rust_tests_end_their_stage_with_their_errors(archive, stages):
    (archive / "planted.rs").write_text(RUST_TESTS)
    last = last_lines(archive, f"rustc --test planted.rs; {stages}", 3)
    assert last.startswith("==> FAILED: rust after")
    assert re.search(r"compares: planted.rs:3:.* the sums differ left: 1 right: 2$", last, re.MULTILINE)
    assert re.search(r"panics: planted.rs:4:.* no leader$", last, re.MULTILINE)


def test_without_history_the_gate_names_the_stages_that_need_it(archive):
    reason, _, remedy = last_lines(archive, ".ci/run", 3).splitlines()
    needing = reason.rpartition(": ")[2].split()
    others = remedy.split()[1:]
    assert "upgrade" in needing
    assert sorted(needing + others) == sorted(run(archive, ".ci/run --list").stdout.split())


def test_a_release_leaves_out_no_check(archive):
    stages = "not_run advisories offline; summary"
    assert "NOT RUN: advisories" in run(archive, stages).stdout
    assert "advisories cannot run" in last_lines(archive, f"MUST_RUN=true; {stages}", 1)


def test_a_failed_stage_lets_an_installation_finish(archive):
    programs = {
        "sudo": 'shift; exec "$@"',
        "apt-get": '[[ $1 == install ]] || exit 0; touch begun; wait-for stopped && echo unpacking && touch installed',
        "wait-for": 'until [[ -e $1 ]]; do ((SECONDS < 30)) || exit 1; sleep 0.05; done',
        "tools": "source .ci/stages.sh; echo $$ >pid; from_distribution tool package",
    }
    folder = archive / "bin"
    folder.mkdir()
    for name, text in programs.items():
        (folder / name).write_text(f"#!/usr/bin/env bash\n{text}\n")
        (folder / name).chmod(0o755)
    stages = "beside tools 1 tools; wait-for begun; stage broken 1 false"
    afterwards = "tail --pid=$(<pid) --sleep-interval=0.05 --follow /dev/null; touch stopped; wait-for installed"
    done = run(archive, f"PATH=$PWD/bin:$PATH; ({stages}) || ({afterwards})")
    assert "FAILED: broken" in done.stdout
    assert (archive / "installed").exists()
