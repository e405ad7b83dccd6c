"""What takes measurements: the client program, and the counters of the kernel."""

import contextlib
import json
import select
import subprocess
import time

from clusters import start

RESULT_S_MAX = 120


class Client:
    """A running client program. It prints lines of JSON, and some of its commands wait for a line of input."""

    def __init__(self, cluster, *arguments):
        self.process = start([cluster.client, *arguments], stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0)

    def read(self, seconds_max=RESULT_S_MAX):
        if not select.select([self.process.stdout], [], [], seconds_max)[0]:
            raise TimeoutError(f"the client has no result after {seconds_max} s")
        if not (line := self.process.stdout.readline()):
            raise ChildProcessError("the client has failed")
        return json.loads(line)

    def proceed(self):
        """Ends the current phase, and returns the next result."""
        self.process.stdin.write(b"\n")
        return self.read()


def memory_kib(pid, kind="VmRSS"):
    with open(f"/proc/{pid}/status") as file:
        for line in file:
            if line.startswith(kind):
                return int(line.split()[1])
    raise ChildProcessError(f"process {pid} has ended")


def reset_peak_memory(pid):
    """Lowers `VmHWM` to the memory that the process has now."""
    with open(f"/proc/{pid}/clear_refs", "w") as file:
        file.write("5")


def processor_s(pid):
    """Reads the clock that clock_getcpuclockid(3) returns on Linux. /proc only counts in steps of 10 ms."""
    return time.clock_gettime(~pid << 3 | 2)


def processor_percent(pid, seconds):
    """The share of one core that a process uses during the next seconds."""
    before = processor_s(pid)
    time.sleep(seconds)
    return (processor_s(pid) - before) / seconds * 100


def disk_mib(folder):
    blocks = 0
    for path in folder.rglob("*"):
        with contextlib.suppress(FileNotFoundError):
            blocks += path.stat().st_blocks
    return blocks * 512 / 2**20
