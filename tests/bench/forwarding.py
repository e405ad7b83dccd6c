"""The forwarder of the router agent beside HAProxy in TCP mode: wrk as client, nginx as server, the same threads."""

import json
import os
import re
import signal
import socket
import statistics
import threading
import time

from clusters import READY_S_MAX, free_ports, output, start, wait_until
from measurements import result
from meters import memory_kib

PROGRAMS = ("nginx", "haproxy", "wrk")
IDLE_CONNECTIONS = 4000
HANDED_OVER = 8000
LARGE_MIB = 8
CHANGES = 5
ROUNDS = 3
REQUEST = b"GET / HTTP/1.1\r\nHost: bench\r\n\r\n"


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
    measures = [
        ("throughput", "MiB/s", lambda port: wrk(port, seconds, 8, "/large")[0] * LARGE_MIB),
        ("requests on 64 connections", "/s", lambda port: wrk(port, seconds, 64)[0]),
        ("new connections", "/s", lambda port: wrk(port, seconds, 32, "/", "-H", "Connection: close")[0]),
        ("added latency", "µs", lambda port: wrk(port, seconds, 1)[1] - wrk(server, 1, 1)[1]),
    ]
    for what, unit, measure in measures:
        rounds = [[measure(port) for port, _ in proxies.values()] for _ in range(ROUNDS)]
        medians = [statistics.median(values) for values in zip(*rounds, strict=True)]
        for name, median in zip(proxies, medians, strict=True):
            yield result(f"{name}: {what}", median, unit)
        yield result(f"forwarder to HAProxy: {what}", medians[0] / medians[1], "")
    changes = [change_ms(cluster, ours) for _ in range(CHANGES)]
    yield result("forwarder: from the start of a command until a new address answers", statistics.median(changes), "ms")
    stalls = stalls_ms(cluster, ours, proxies["forwarder"][1].pid)
    yield result(f"forwarder: longest stall while {HANDED_OVER} connections are handed over", statistics.median(stalls), "ms", all_ms=stalls)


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
    """Returns requests per second, and the median latency in microseconds."""
    duration = max(1, round(seconds))
    command = ["wrk", "--latency", "-t1", f"-c{connections}", f"-d{duration}", *options, f"http://127.0.0.1:{port}{path}"]
    text = output(command, duration + READY_S_MAX)
    if "Socket errors" in text or "Non-2xx" in text:
        raise ValueError(text)
    median, unit = re.search(r"50%\s+([\d.]+)(us|ms|s)", text).groups()
    return float(re.search(r"Requests/sec:\s+([\d.]+)", text)[1]), float(median) * {"us": 1, "ms": 1e3, "s": 1e6}[unit]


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
