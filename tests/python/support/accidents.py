"""What happens to the disks and the clocks of a `Fleet`, and how a test sees what has outlasted it."""

import glob
import signal

from support.fleet_on_hosts import said
from support.fronts import report
from support.hosts import sh, until

# The log of a controller has one of these once its start is decided.
OUTCOME = "^error: |controller started"


def backups(folder):
    """Oldest first."""
    return sorted(folder.glob("*.snapshot"))


def await_backup_with(folder, text):
    until(f"a backup with {text}", lambda: any(text.encode() in file.read_bytes() for file in backups(folder)), 120)


def banned_routers():
    return {router["id"] for router in report("routers", "list")["routers"] if router["banned"]}


def router_has(name, address):
    return address in said("router", "list", "--home", name)


def copy_disks(fleet, part=""):
    """Copies the homes of all running members at one moment, or a part of each, as a nightly job would."""
    for number in fleet.members:
        fleet.processes[number].send_signal(signal.SIGSTOP)
    for number in fleet.members:
        sh(f"rm -rf copy-{number} && cp -a {fleet.home(number) / part} copy-{number}")
    for number in fleet.members:
        fleet.processes[number].send_signal(signal.SIGCONT)


def cut_power(fleet):
    for number in fleet.members:
        fleet.processes[number].kill()
    for number in fleet.members:
        fleet.processes[number].wait()


def put_copies_back(fleet, part=""):
    for number in fleet.members:
        sh(f"rm -r {fleet.home(number) / part} && mv copy-{number} {fleet.home(number) / part}")


def is_refused(fleet, number, line=None):
    """Starts a controller, and returns whether it has exited instead."""
    fleet.start(number, line)
    if fleet.await_log(number, OUTCOME) == "controller started":
        return False
    assert fleet.processes[number].wait(30) == 1
    return True


def start_all(fleet, line=None):
    for number in fleet.members:
        fleet.start(number, line)
    fleet.await_voters(len(fleet.members))


def recover(fleet, number):
    """Recovers one stopped controller, and starts it. Returns what the command has printed."""
    printed = fleet.type_on(number, f"pilothouse controller recover {fleet.flags}")
    fleet.members = [number]
    start_all(fleet)
    return printed


def with_clock(days):
    """The command of a controller whose clock is this many days ahead."""
    (library,) = glob.glob("/usr/lib/*/faketime/libfaketimeMT.so.1")
    return f"env LD_PRELOAD={library} FAKETIME=+{days}d DONT_FAKE_MONOTONIC=1 NO_FAKE_STAT=1 pilothouse controller run"
