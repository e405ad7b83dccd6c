"""An edge host and far hosts in network namespaces, and the programs that a test starts on them.

    edge: 10.9.1.2, where the test itself runs  ---  far: 10.9.2.N, with the applications
"""

import concurrent.futures
import contextlib
import ctypes
import fcntl
import json
import os
import pathlib
import queue
import socket
import struct
import subprocess
import threading
import time

from support.harness import controller_keys, founder, wait_for
from support.paths import BINARY

EDGE, ONE, TWO = "10.9.1.2", "10.9.2.1", "10.9.2.2"
CLONE_NEWNET, TUNSETIFF, IFF_TUN, IFF_NO_PI = 0x40000000, 0x400454CA, 0x1, 0x1000
PORTS = {"peer": 7001, "router": 7002, "admin": 7003, "http": 7004}


def sh(line):
    return subprocess.run(line, shell=True, check=True, capture_output=True, text=True).stdout


def beside(work, *arguments):
    def quietly():
        with contextlib.suppress(OSError):
            work(*arguments)

    threading.Thread(target=quietly, daemon=True).start()


def until(what, condition, within_s=60):
    """Polls until the condition returns a result."""

    def attempt():
        try:
            result = condition()
            return result, result
        except (OSError, ValueError, LookupError, subprocess.CalledProcessError) as error:
            return None, error

    return wait_for(what, attempt, within_s)


def tunnel():
    device = os.open("/dev/net/tun", os.O_RDWR)
    fcntl.ioctl(device, TUNSETIFF, struct.pack("16sH", b"wire", IFF_TUN | IFF_NO_PI))
    return device


class Network:
    """One far host with nine addresses, behind a wire that can delay and drop packets."""

    def __init__(self):
        # Addresses whose packets are dropped, the delay in each direction, and the idle time after which a flow is.
        self.lost, self.delay_s, self.forgets_after_s, self.flows = set(), 0, None, {}
        # Longer packets are dropped, as on a path with a wrong MTU.
        self.packet_bytes_max = 2048
        self.far_thread = concurrent.futures.ThreadPoolExecutor(1)
        assert self.far(ctypes.CDLL(None).unshare, CLONE_NEWNET) == 0
        self.create_wire()
        sh(f"ip link set lo up && ip address add {EDGE}/16 dev wire && ip link set wire up")
        self.far(sh, "ip link set lo up && ip link set wire up && seq -f 'address add 10.9.2.%g/16 dev wire' 9 | ip -b -")

    def create_wire(self):
        near, far = tunnel(), self.far(tunnel)
        for source, sink in (near, far), (far, near):
            packets = queue.SimpleQueue()
            beside(self.receive, source, packets)
            beside(self.deliver, packets, sink)

    def far(self, work, *arguments):
        """Calls a function on the far host."""
        return self.far_thread.submit(work, *arguments).result()

    def on(self, _number):
        """Where the programs of a far host run. Here all share one namespace."""
        return self

    def receive(self, device, packets):
        while True:
            packet, now = os.read(device, 2048), time.monotonic()
            if len(packet) > self.packet_bytes_max:
                continue
            ends = {(socket.inet_ntoa(packet[12 + 4 * n : 16 + 4 * n]), packet[20 + 2 * n : 22 + 2 * n]) for n in (0, 1)}
            idle_s = now - self.flows.get(frozenset(ends), now)
            if not any(address in self.lost for address, _ in ends) and idle_s <= (self.forgets_after_s or idle_s):
                self.flows[frozenset(ends)] = now
                packets.put((now + self.delay_s, packet))

    def deliver(self, packets, device):
        while True:
            due, packet = packets.get()
            time.sleep(max(0, due - time.monotonic()))
            # The link may be down.
            with contextlib.suppress(OSError):
                os.write(device, packet)

    def listen(self, address, port, backlog=128):
        return self.far(lambda: socket.create_server((address, port), backlog=backlog))


class KernelNetwork(Network):
    """A veth pair, for more traffic than Python can relay. It ignores `lost` and the delays; use a firewall."""

    def create_wire(self):
        self.far(sh, f"ip link add wire type veth peer name wire netns {os.getpid()}")


class Switch:
    """A namespace for each far host, on a bridge of the edge host."""

    def __init__(self):
        self.hosts = {}
        sh(f"ip link set lo up && ip link add switch address 02:00:00:00:00:01 up type bridge && ip address add {EDGE}/16 dev switch")

    def on(self, number):
        if number not in self.hosts:
            self.hosts[number] = Host(number)
        return self.hosts[number]


class Host:
    def __init__(self, number):
        self.thread = concurrent.futures.ThreadPoolExecutor(1)
        assert self.far(ctypes.CDLL(None).unshare, CLONE_NEWNET) == 0
        self.far(sh, f"ip link add wire type veth peer name port{number} netns {os.getpid()}")
        self.far(sh, f"ip link set lo up && ip link set wire up && ip address add 10.9.2.{number}/16 dev wire")
        sh(f"ip link set port{number} master switch up")

    def far(self, work, *arguments):
        return self.thread.submit(work, *arguments).result()

    def processes(self):
        namespace = self.far(os.readlink, "/proc/thread-self/ns/net")
        for folder in pathlib.Path("/proc").glob("[0-9]*"):
            with contextlib.suppress(OSError):
                if os.readlink(folder / "ns/net") == namespace:
                    yield int(folder.name)


class Nameserver:
    """Answers with `names`, for a TTL of `ttl_s`, and counts the questions."""

    def __init__(self, names, ttl_s=1):
        self.names, self.ttl_s, self.questions = names, ttl_s, 0
        self.socket = socket.socket(type=socket.SOCK_DGRAM)
        self.socket.bind(("127.0.0.1", 53))
        beside(self.serve)

    def serve(self):
        while True:
            query, client = self.socket.recvfrom(512)
            self.questions += 1
            end = query.index(0, 12)
            address = self.names.get(query[13 : 13 + query[12]].decode().lower())
            has_answer = bool(address) and query[end + 1 : end + 3] == b"\0\1"
            header = query[:2] + struct.pack(">5H", 0x8180 if address else 0x8183, 1, has_answer, 0, 0)
            answer = struct.pack(">3HIH", 0xC00C, 1, 1, self.ttl_s, 4) + socket.inet_aton(address) if has_answer else b""
            self.socket.sendto(header + query[12 : end + 5] + answer, client)


def start(name, *command):
    with open(f"{name}.log", "a") as log:
        return subprocess.Popen(list(map(str, command)), stdin=subprocess.DEVNULL, stdout=log, stderr=log)


def pilothouse(*arguments, timeout_s=120):
    return subprocess.run([BINARY, *arguments], stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=timeout_s, check=False)


def operate(line):
    done = pilothouse(*line.split(), "--insecure", "--endpoint", f"http://127.0.0.1:{PORTS['admin']}")
    done.check_returncode()
    return done.stdout


def controller(services, tables=""):
    """A cluster of one, whose list has these addresses by service."""
    keys = controller_keys(1, founder(1, [f"http://127.0.0.1:{PORTS['peer']}"]), PORTS)
    lines = "".join(f"{name} = {json.dumps(addresses)}\n" for name, addresses in services.items())
    pathlib.Path("c.toml").write_text(f'data_dir = "c"\ntls.insecure = true\n{keys}[services]\n{lines}{tables}')
    process = start("controller", BINARY, "controller", "run", "--config", "c.toml")
    wanted = [address for addresses in services.values() for address in addresses]
    until("the services", lambda: all(address in operate("cluster services -o json") for address in wanted))
    return process


def start_router(tables, *before, binary=BINARY):
    """`before` is a command that runs the router."""
    keys = f'id = "edge"\ndata_dir = "r/data"\nseeds = ["http://127.0.0.1:{PORTS["router"]}"]\nhttp = "127.0.0.1:7080"'
    pathlib.Path("r.toml").write_text(f"{keys}\ntls.insecure = true\n{tables}")
    return start("router", *before, binary, "router", "run", "--config", "r.toml")


def router(tables, *before, binary=BINARY):
    """The same, and waits until its outputs have followed a list."""
    process = start_router(tables, *before, binary=binary)
    until("the router's list", lambda: all(one["applied"] or one["error"] for one in status()["outputs"]) and status()["held"])
    return process


def status():
    return json.loads(pilothouse("status", "--config", "r.toml", "-o", "json").stdout)
