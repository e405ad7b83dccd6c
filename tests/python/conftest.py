"""The fixtures of the end-to-end tests, their order, and how a failure is reported."""

import os
import sys
import zlib

import pytest

from support.hosts import Switch
from support.paths import STUBS
from support.scripted import Site

# Tests mostly wait, but three idle controllers without optimization already take a quarter of a slow CPU.
TESTS_PER_CPU = 2

sys.path.append(str(STUBS))
# Tests start programs while gRPC's threads run, but never call gRPC in a child. It would log each refused handshake.
os.environ |= {"GRPC_ENABLE_FORK_SUPPORT": "0", "GRPC_VERBOSITY": "NONE"}


@pytest.fixture(autouse=True)
def network(request):
    """The test's own host, and further hosts on a switch: `network.on(2).far(start, …)` starts a program on host 2."""
    return None if request.node.get_closest_marker("on_host") else Switch()


@pytest.fixture
def cluster(network):
    """Three controllers with TLS on the hosts 1 to 3, each beside a scripted server. Commands reach them without flags."""
    return Site(network)


def pytest_xdist_auto_num_workers():
    return TESTS_PER_CPU * len(os.sched_getaffinity(0))


def pytest_collection_modifyitems(items):
    """Mixes the files in a fixed order, so that the busy tests of one file do not all run at the same time."""
    items.sort(key=lambda item: (bool(item.get_closest_marker("alone")), zlib.crc32(item.nodeid.encode())))


def print_first_error(report):
    """Prints each error at once, for .ci/failures.py. A pytest that reaches its time limit prints no summary."""
    if report.failed and "PYTEST_XDIST_WORKER" not in os.environ:
        crash = getattr(report.longrepr, "reprcrash", None)
        error = crash.message if crash else report.longreprtext.strip().rpartition("\n")[2].removeprefix("E ")
        print(f"\nfirst error of {report.nodeid}\t{' '.join(error.split())}", flush=True)


def pytest_runtest_logreport(report):
    print_first_error(report)


def pytest_collectreport(report):
    print_first_error(report)


def pytest_terminal_summary(terminalreporter, exitstatus):
    if exitstatus == pytest.ExitCode.NO_TESTS_COLLECTED:
        terminalreporter.write_line("No test matches. For a test of .ci/long, add `-m long`.")
