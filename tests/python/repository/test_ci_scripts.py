"""Tests the checks themselves: every test runs somewhere, and a failed stage ends with the names of its failed tests."""

import os
import re
import shutil
import subprocess
import sys

import pytest

from support.paths import ROOT, TARGET

pytestmark = [pytest.mark.gate, pytest.mark.on_host]

HERE = ROOT / "tests/python"
RUST_TESTS = """
#[test] fn passes() {}
#[test] fn compares() { assert_eq!(1, 2, "the sums differ"); }
#[test] fn panics() { panic!("no leader"); }
"""


@pytest.fixture
def archive(tmp_path):
    """Has the scripts of the checks without git, and without any test. It shares the installed tools."""
    shutil.copytree(ROOT / ".ci", tmp_path / ".ci")
    shutil.copytree(HERE / "support", tmp_path / "tests/python/support")
    (tmp_path / "proto").symlink_to(ROOT / "proto")
    for file in "README.md", "tests/python/conftest.py", "tests/python/pytest.ini", "tests/python/requirements.txt":
        shutil.copy(ROOT / file, tmp_path / file)
    return tmp_path


def run(folder, script):
    inherited = {name: value for name, value in os.environ.items() if not name.startswith("PYTEST_")}
    variables = inherited | {
        "CARGO_TARGET_DIR": str(TARGET),
        "GIT_CEILING_DIRECTORIES": str(folder.parent),
        "PILOTHOUSE": sys.executable,
    }
    command = ["bash", "-c", f"exec 2>&1 </dev/null; source .ci/stages.sh; {script}"]
    return subprocess.run(command, cwd=folder, env=variables, capture_output=True, text=True, timeout=120, check=False)


def last_lines(folder, script, count):
    done = run(folder, script)
    assert done.returncode == 1, done.stdout
    return "\n".join(done.stdout.splitlines()[-count:])


def plant(archive, text):
    """Writes a test file, and returns the stage that runs it."""
    folder = archive / "tests/python/planted"
    folder.mkdir(exist_ok=True)
    (folder / "test_planted.py").write_text(text)
    return "stage planted 1 .ci/pytest --numprocesses 1"


def test_each_script_is_started_or_imported():
    texts = "\n".join(file.read_text() for file in HERE.rglob("*.py"))
    used = {"conftest", *re.findall(r'(?:^from |run_script\(")(\w+)', texts, re.MULTILINE)}
    assert {file.stem for file in HERE.glob("*.py")} <= used, "put a test into SUBJECT/test_NAME.py, and a helper into `support`"


def test_no_other_file_has_a_test_that_pytest_would_miss():
    for file in HERE.rglob("*.py"):
        if not file.match("test_*.py"):
            missed = re.findall(r"^(?:def test_|class Test)\w*", file.read_text(), re.MULTILINE)
            assert not missed, f"{file.name} has tests that never run: move them to a test_*.py"


def test_no_file_imports_from_a_test():
    for file in HERE.rglob("*.py"):
        assert not re.findall(r"^ *(?:from|import) .*\btest_\w+", file.read_text(), re.MULTILINE), f"{file}: use `support`"


def test_each_long_test_runs_in_a_part():
    marked = re.findall(r'mark\.long(?:\(part="(\w+)"\))?', "".join(file.read_text() for file in HERE.rglob("*.py")))
    scripts = (ROOT / ".ci/long").read_text() + (ROOT / ".ci/docker.sh").read_text()
    assert set(marked) == set(re.findall(r'(?:end_to_end|hosts.sh "\$STATIC") (\w+)', scripts))


def test_no_test_lies_outside_the_collected_folder():
    found = [file for top in ("tests", "proto", "docker", ".ci") for file in (ROOT / top).rglob("test_*.py")]
    ours = [file for file in found if "site-packages" not in file.parts]
    assert all(HERE in file.parents for file in ours), f"pytest collects only tests/python: {ours}"


def test_a_new_test_runs_without_an_entry_in_any_list(archive):
    assert run(archive, plant(archive, "def test_sum():\n    assert 1 == 1\n")).returncode == 0
    stage = plant(archive, "def test_sum():\n    assert 1 == 2 + 1\n")
    assert last_lines(archive, stage, 1).endswith("test_planted.py::test_sum: assert 1 == (2 + 1)")


def test_a_test_has_its_own_network_and_leaves_no_process(archive):
    test = f"""
import os, subprocess
def test_namespaces():
    assert os.readlink("/proc/self/ns/net") != {os.readlink("/proc/self/ns/net")!r}
    subprocess.Popen(["flock", "{archive}/held", "sh", "-c", "echo; sleep 500"], stdout=subprocess.PIPE).stdout.readline()
"""
    assert run(archive, f"{plant(archive, test)}; flock --timeout 60 held true").returncode == 0


def test_collecting_needs_no_binary_and_starts_no_program(tmp_path):
    (tmp_path / "forbid.py").write_text("import subprocess\nsubprocess.Popen.__init__ = None\n")
    done = run(ROOT, f"PYTHONPATH={tmp_path} PILOTHOUSE=/absent .ci/pytest -p forbid --collect-only -qq")
    assert done.returncode == 0, done.stdout


def test_a_file_that_cannot_be_imported_is_named_with_the_reason(archive):
    last = last_lines(archive, plant(archive, "import absent\n"), 1)
    assert last.endswith("test_planted.py: ModuleNotFoundError: No module named 'absent'")


def test_a_test_whose_process_dies_has_failed(archive):
    stage = plant(archive, "import os\ndef test_dies():\n    os._exit(0)\n")
    assert last_lines(archive, stage, 1).endswith("test_dies: the test's process ended with code 0")


def test_a_stopped_pytest_keeps_its_errors_and_names_the_running_test(archive):
    test = f"""
import pathlib, time, pytest
def test_sum():
    assert 1 == 2
@pytest.mark.parametrize("seconds", [500])
def test_endless(seconds):
    pathlib.Path("{archive}/begun").touch()
    time.sleep(seconds)
"""
    plant(archive, test)
    (archive / "stop").write_text(
        "setsid .ci/pytest --numprocesses 2 > >(tee output) &\n"
        "until [[ -e begun ]] && grep -q 'first error' output && grep -q test_endless output; do sleep 0.1; done\n"
        "kill -KILL -$!; exit 1"
    )
    failed, stopped = last_lines(archive, "stage planted 1 bash stop", 2).splitlines()
    assert failed.endswith("test_sum: assert 1 == 2")
    assert stopped.endswith("test_endless[500]: it was still running")


def test_a_failed_stage_reports_and_ends_those_beside_it(archive):
    stages = """
        beside early 1 false
        wait
        beside endless 9 flock held sh -c 'touch started; sleep 500'
        stage late 1 sh -c 'until test -e started; do sleep 0.1; done; false'
    """
    assert re.findall(r"FAILED: (\w+)", last_lines(archive, stages, 3)) == ["early", "late"]
    assert run(archive, "flock --timeout 60 held true").returncode == 0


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
