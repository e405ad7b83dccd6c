"""What checks cost a controller with many routers, and how fast a verdict reaches the last of them."""

import datetime
import http.server
import pathlib
import re
import statistics
import threading
import time

from clusters import SETTLE_S
from measurements import CHANGES, REST_S_MIN, result
from meters import Client, memory_kib, processor_percent


class Application(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_response(200 if self.server.is_ready else 503)
        self.end_headers()

    def log_message(self, *_):
        pass


def verdicts(cluster, count):
    """Every heartbeat reports a changed count of connections to three addresses. The group `idle` is the control."""
    servers = [http.server.HTTPServer(("127.0.0.1", 0), Application) for _ in range(3)]
    for server in servers:
        server.is_ready = True
        threading.Thread(target=server.serve_forever, daemon=True).start()
    addresses = [f"127.0.0.1:{server.server_port}" for server in servers]
    leader = cluster.launch(["[services]", f"api = {addresses}", "[checks]", 'api.url = "http://{address}"'])
    pid, log = cluster.processes[leader].pid, pathlib.Path(f"{cluster.folder}-{leader}.log")
    time.sleep(REST_S_MIN)
    before_kib = memory_kib(pid)
    client = Client(cluster, "verdicts", cluster.followed(leader), count, cluster.authority, ",".join(addresses), CHANGES)
    heartbeat_s = client.read()["heartbeat_s"]
    time.sleep(3 * heartbeat_s + SETTLE_S)
    at_rest = processor_percent(pid, max(heartbeat_s, REST_S_MIN))
    yield result("with checks and reports: processor time at rest, of one core", at_rest, "%", count, "followers")
    yield result("with checks and reports: memory per follower", (memory_kib(pid) - before_kib) / count, "KiB", count, "followers")
    client.proceed()
    last_ms = []
    for _ in range(CHANGES):
        servers[0].is_ready = not servers[0].is_ready
        arrived_s = client.proceed()
        changed = re.findall(r"(\S+)Z .* a check has a new verdict", log.read_text())[-1]
        last_ms.append(1e3 * (arrived_s - datetime.datetime.fromisoformat(f"{changed}+00:00").timestamp()))
    yield result("verdict until the last follower has it", statistics.median(last_ms), "ms", count, "followers", last_ms=last_ms)
    for server in servers:
        server.shutdown()
