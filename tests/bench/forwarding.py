"""The forwarder of the router agent beside HAProxy in TCP mode: wrk as client, nginx as server, the same threads."""

import collections
import concurrent.futures
import functools
import json
import os
import re
import signal
import socket
import statistics
import subprocess
import threading
import time

from clusters import READY_S_MAX, free_ports, output, start, wait_until
from measurements import result
from meters import memory_kib, processor_s

PROGRAMS = ("nginx", "haproxy", "wrk", "strace")
IDLE_CONNECTIONS = 4000
HANDED_OVER = 8000
LARGE_MIB = 8
UPLOADS = 6
CHANGES = 5
# Many short rounds, because the speed of a shared machine changes within seconds.
ROUNDS = 7
REQUEST = b"GET / HTTP/1.1\r\nHost: bench\r\n\r\n"
CLOSING = ("/", "-H", "Connection: close")

Run = collections.namedtuple("Run", "requests rate median_us")


def forwarding(cluster, seconds):
    """Alternates between the two proxies, and yields the median of each with their ratio."""
    cluster.launch()
    server, ours, theirs = free_ports(3)
    cluster.launch(["[services]", f'web = ["127.0.0.1:{server}"]'])
    serve(cluster, server)
    proxies = {
        "forwarder": (ours, cluster.start_router(f'output.forward = [{{ service = "web", listen = "{ours}" }}]')),
        "HAProxy": (theirs, haproxy(cluster, theirs, server)),
    }
    for name, (port, process) in proxies.items():
        wait_until(lambda port=port: answers(port), name)
        yield result(f"{name}: memory for an idle connection", idle_kib(port, process.pid), "KiB")
    for load in throughput, requests, new_connections, latency, mixed_load, system_calls:
        yield from compare(proxies, functools.partial(load, seconds=seconds / 2, server=server))
    changes = [change_ms(cluster, ours) for _ in range(CHANGES)]
    yield result("forwarder: from the start of a command until a new address answers", statistics.median(changes), "ms")
    stalls = stalls_ms(cluster, ours, proxies["forwarder"][1].pid)
    yield result(f"forwarder: longest stall while {HANDED_OVER} connections are handed over", statistics.median(stalls), "ms", all_ms=stalls)


def compare(proxies, load):
    """`load` yields a name, a unit and a value for each figure of one proxy. The ratio is the median of all rounds' own."""
    figures = collections.defaultdict(lambda: {name: [] for name in proxies})
    for turn in range(ROUNDS):
        for name in sorted(proxies, reverse=turn % 2 == 1):
            port, process = proxies[name]
            for what, unit, value in load(port, process.pid):
                figures[what, unit][name].append(value)
    for (what, unit), rounds in figures.items():
        for name, values in rounds.items():
            yield result(f"{name}: {what}", statistics.median(values), unit)
        ratios = [ours / theirs for ours, theirs in zip(*rounds.values(), strict=True)]
        yield result(f"forwarder to HAProxy: {what}", statistics.median(ratios), "")


def throughput(port, _pid, seconds, **_):
    yield "throughput", "MiB/s", wrk(port, seconds, 8, "/large").rate * LARGE_MIB


def requests(port, pid, seconds, **_):
    before_s = processor_s(pid)
    run = wrk(port, seconds, 64)
    yield "requests on 64 connections", "/s", run.rate
    yield "CPU time for a request", "µs", (processor_s(pid) - before_s) / run.requests * 1e6
    yield "requests on 640 connections", "/s", wrk(port, seconds, 640).rate


def new_connections(port, pid, seconds, **_):
    before_s = processor_s(pid)
    run = wrk(port, seconds, 32, *CLOSING)
    yield "new connections", "/s", run.rate
    yield "CPU time for a connection", "µs", (processor_s(pid) - before_s) / run.requests * 1e6
    yield "new connections, 320 at a time", "/s", wrk(port, seconds, 320, *CLOSING).rate


def latency(port, _pid, seconds, server):
    yield "added latency", "µs", wrk(port, seconds, 1).median_us - wrk(server, 1, 1).median_us


def mixed_load(port, _pid, seconds, **_):
    """Small requests, one at a time, while other clients upload as fast as they can. nginx discards the uploads."""
    is_over, sent = threading.Event(), []

    def upload():
        block = bytes(1 << 20)
        with socket.create_connection(("127.0.0.1", port), READY_S_MAX) as connection:
            connection.sendall(b"PUT / HTTP/1.1\r\nHost: bench\r\nContent-Length: %d\r\n\r\n" % (1 << 50))
            while not is_over.is_set():
                connection.sendall(block)
                sent.append(time.monotonic())

    with concurrent.futures.ThreadPoolExecutor(UPLOADS) as pool, used_connection(port) as connection:
        uploads = [pool.submit(upload) for _ in range(UPLOADS)]
        try:
            time.sleep(0.2)
            began = time.monotonic()
            times = round_trips_s(connection, began + seconds)
            ended = time.monotonic()
        finally:
            is_over.set()
        for one in uploads:
            one.result()
    yield f"mean time of a request beside {UPLOADS} uploads", "ms", 1000 * statistics.mean(times)
    yield f"throughput of those {UPLOADS} uploads", "MiB/s", sum(began < at <= ended for at in sent) / (ended - began)


def round_trips_s(connection, until):
    times = []
    while (began := time.monotonic()) < until:
        connection.sendall(REQUEST)
        if not connection.recv(4096):
            raise ConnectionResetError("no answer")
        times.append(time.monotonic() - began)
        time.sleep(0.005)
    return times


def system_calls(port, pid, **_):
    strace = start(["strace", "-f", "-c", "-U", "calls", "-p", pid], stderr=subprocess.PIPE, text=True)
    if "attached" not in (first := strace.stderr.readline()):
        raise ValueError(first)
    run = wrk(port, 1, 32, *CLOSING)
    strace.send_signal(signal.SIGINT)
    calls = int(re.search(r"(\d+) total", strace.communicate(timeout=READY_S_MAX)[1])[1])
    yield "system calls for a connection", "", calls / run.requests


def serve(cluster, port):
    folder = cluster.folder
    (folder / "large").write_bytes(bytes(LARGE_MIB << 20))
    paths = "".join(f"{kind}_temp_path {folder}/tmp; " for kind in ("client_body", "proxy", "fastcgi", "uwsgi", "scgi"))
    (folder / "nginx.conf").write_text(
        f"daemon off; master_process off; pid {folder}/nginx.pid; events {{ worker_connections 12000; }}\n"
        f"http {{ access_log off; sendfile on; keepalive_requests 100000000; {paths}\n"
        f"server {{ listen 127.0.0.1:{port} backlog=4096; location = /large {{ root {folder}; }} location / {{ return 200 ok; }} }} }}"
    )
    cluster.start_logged("nginx", ["nginx", "-e", "stderr", "-c", folder / "nginx.conf"])


def haproxy(cluster, port, server):
    path = cluster.folder / "haproxy.cfg"
    path.write_text(
        f"global\n nbthread {len(os.sched_getaffinity(0))}\n maxconn {IDLE_CONNECTIONS + 500}\n"
        "defaults\n mode tcp\n timeout connect 2s\n timeout client 1h\n timeout server 1h\n"
        f"listen web\n bind 127.0.0.1:{port}\n server one 127.0.0.1:{server}\n"
    )
    return cluster.start_logged("haproxy", ["haproxy", "-f", path])


def used_connection(port):
    connection = socket.create_connection(("127.0.0.1", port), READY_S_MAX)
    try:
        connection.sendall(REQUEST)
        if not connection.recv(4096):
            raise ConnectionResetError("no answer")
    except OSError:
        connection.close()
        raise
    return connection


def answers(port):
    try:
        used_connection(port).close()
    except OSError:
        return False
    return True


def idle_kib(port, pid):
    before = memory_kib(pid, "RssAnon")
    connections = [used_connection(port) for _ in range(IDLE_CONNECTIONS)]
    grown = memory_kib(pid, "RssAnon") - before
    for connection in connections:
        connection.close()
    return grown / IDLE_CONNECTIONS


def stalls_ms(cluster, port, pid):
    """For each upgrade, the slowest round of requests on a sample of the connections, one after the other."""
    connections, stalls = [used_connection(port) for _ in range(HANDED_OVER)], []

    def upgrade():
        nonlocal pid
        time.sleep(0.2)
        pid = json.loads(output([cluster.program, "router", "upgrade", "--pid", pid, "-o", "json"], READY_S_MAX))["pid"]
        time.sleep(0.5)

    try:
        for _ in range(CHANGES):
            upgrading, longest = threading.Thread(target=upgrade), 0
            upgrading.start()
            while upgrading.is_alive():
                began = time.monotonic()
                for connection in connections[::97]:
                    connection.sendall(REQUEST)
                    assert connection.recv(4096)
                longest = max(longest, time.monotonic() - began)
            stalls.append(1000 * longest)
        for connection in connections:
            connection.sendall(REQUEST)
            assert connection.recv(4096)
    finally:
        os.kill(pid, signal.SIGKILL)
    return stalls


def wrk(port, seconds, connections, path="/", *options):
    duration = max(1, round(seconds))
    command = ["wrk", "--latency", "-t1", f"-c{connections}", f"-d{duration}", *options, f"http://127.0.0.1:{port}{path}"]
    text = output(command, duration + READY_S_MAX)
    if "Socket errors" in text or "Non-2xx" in text:
        raise ValueError(text)
    median, unit = re.search(r"50%\s+([\d.]+)(us|ms|s)", text).groups()
    count = int(re.search(r"(\d+) requests in", text)[1])
    rate = float(re.search(r"Requests/sec:\s+([\d.]+)", text)[1])
    return Run(count, rate, float(median) * {"us": 1, "ms": 1e3, "s": 1e6}[unit])


def change_ms(cluster, port):
    """An upper bound of the time from the commit: it includes the start of the command, and the commit itself."""
    services = [cluster.program, "cluster", "services"]
    reach = ["web", "--insecure", "--endpoint", cluster.url(cluster.leader(), "admin")]
    output([*services, "retire", "--yes", *reach], READY_S_MAX)
    wait_until(lambda: not answers(port), "the end of the service")
    began = time.monotonic()
    with open(os.devnull, "w") as nowhere:
        command = start([*services, "unretire", *reach], stdout=nowhere)
    while not answers(port):
        if time.monotonic() > began + READY_S_MAX:
            raise TimeoutError("the service did not return")
        time.sleep(0.001)
    took = time.monotonic() - began
    command.wait(READY_S_MAX)
    return took * 1000
