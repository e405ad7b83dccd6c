"""The pytest plugin that runs each test in a process, a folder and namespaces of its own.

So a test may use any address and port, change its environment, and leave threads and programs running.
"""

import contextlib
import ctypes
import fcntl
import json
import os
import pathlib
import signal
import subprocess
import tempfile
import traceback

import pytest
from _pytest.runner import runtestprotocol

from support.hosts import sh
from support.paths import OLDER, ROOT, TARGET

# Without that of the cgroups, daemons would take a systemd service that runs the tests, such as a CI agent, for their own.
NAMESPACES = {"mount": 0x20000, "cgroup": 0x2000000, "pid": 0x20000000, "network": 0x40000000}
USER_NAMESPACE = 0x10000000
PR_SET_PDEATHSIG = 1
# A long test has only the limit of its part in .ci/long.
TEST_SECONDS_MAX = 600
LOG_LINES_SHOWN = 12
HAS_FAILED = pytest.StashKey[bool]()
LIBC = ctypes.CDLL(None, use_errno=True)


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_protocol(item):
    item.ihook.pytest_runtest_logstart(nodeid=item.nodeid, location=item.location)
    if item.get_closest_marker("previous_release") and not os.path.exists(OLDER):
        subprocess.run([ROOT / ".ci/compat.sh", "newest"], check=False)
    with turn_of(item), tempfile.TemporaryDirectory() as folder:
        reports = run_in_child(item, folder)
        for report in reports:
            if report.failed:
                report.sections += ends_of_logs(folder)
    for report in reports:
        item.ihook.pytest_runtest_logreport(report=report)
    item.ihook.pytest_runtest_logfinish(nodeid=item.nodeid, location=item.location)
    return True


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item):
    report = yield
    item.stash[HAS_FAILED] = report.failed
    return report


def has_failed(request):
    """Tells the teardown of a fixture whether its test has failed."""
    return request.node.stash[HAS_FAILED]


@contextlib.contextmanager
def turn_of(item):
    """A test with the marker `alone` waits until no other test of this checkout runs, and keeps the others waiting."""
    with open(TARGET / "pytest/turn", "w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX if item.get_closest_marker("alone") else fcntl.LOCK_SH)
        yield


def run_in_child(item, folder):
    """Returns the reports of the test's setup, call and teardown."""
    with tempfile.TemporaryFile("w+") as results:
        exit_code = in_child(enter_and_run, item, folder, results)
        results.seek(0)
        written = results.read()
    if exit_code != 0 or not written:
        reason = f"the test's process ended with code {exit_code}\n{written}"
        return [pytest.TestReport(item.nodeid, item.location, {}, "failed", reason, "call")]
    return [item.ihook.pytest_report_from_serializable(config=item.config, data=data) for data in json.loads(written)]


def in_child(work, item, folder, results):
    """Returns the exit code of the child. The child waits for none of its threads, and does not outlive its parent."""
    if child := os.fork():
        return os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])
    try:
        LIBC.prctl(PR_SET_PDEATHSIG, signal.SIGKILL)
        work(item, folder, results)
    except BaseException:  # noqa: BLE001
        traceback.print_exc(file=results)
        results.flush()
        os._exit(1)
    os._exit(0)


def enter_and_run(item, folder, results):
    # Some programs run as another user if root starts them.
    os.chmod(folder, 0o755)
    os.chdir(folder)
    # Programs in Python use the bytecode of their installation, and write none into the sources.
    os.environ.pop("PYTHONPYCACHEPREFIX", None)
    os.environ["PYTHONDONTWRITEBYTECODE"] = "1"
    if item.get_closest_marker("on_host"):
        run(item, results)
        return
    unshare()
    # Only a child enters the new namespace of processes. When that child ends, the kernel kills all the others there.
    os._exit(in_child(prepare_host_and_run, item, folder, results))


def unshare():
    user = os.geteuid()
    group = os.getegid()
    if LIBC.unshare(sum(NAMESPACES.values()) | (USER_NAMESPACE if user else 0)) != 0:
        raise OSError(ctypes.get_errno(), "cannot create namespaces: run the tests as root")
    if user:
        for file, text in ("setgroups", "deny"), ("uid_map", f"0 {user} 1"), ("gid_map", f"0 {group} 1"):
            pathlib.Path("/proc/self", file).write_text(text)


def prepare_host_and_run(item, folder, results):
    for name in list(os.environ):
        if name.startswith(("PILOTHOUSE_", "XDG_")):
            del os.environ[name]
    os.environ["HOME"] = folder
    os.environ["PATH"] += ":/usr/sbin"
    sh("mount --make-rprivate / && mount -t proc proc /proc && ip link set lo up")
    for file, text in ("hosts", "127.0.0.1 localhost\n"), ("resolv.conf", "nameserver 127.0.0.1\n"):
        pathlib.Path(file).write_text(text)
        sh(f"mount --bind {file} /etc/{file}")
    run(item, results)


def run(item, results):
    if not item.get_closest_marker("long"):
        signal.signal(signal.SIGALRM, lambda *_: pytest.fail(f"the test has not ended within {TEST_SECONDS_MAX} s"))
        signal.alarm(TEST_SECONDS_MAX)
    reports = runtestprotocol(item, log=False)
    json.dump([item.ihook.pytest_report_to_serializable(config=item.config, report=report) for report in reports], results)
    results.flush()


def ends_of_logs(folder):
    logs = sorted(pathlib.Path(folder).glob("*.log"))
    return [(log.name, "\n".join(log.read_text(errors="replace").splitlines()[-LOG_LINES_SHOWN:])) for log in logs]
