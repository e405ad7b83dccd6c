#!/usr/bin/env python3
"""Tests the metrics of the demo with promtool, and the shipped rules and Grafana queries with a real Prometheus.

Usage: metrics.py BINARY. Needs `prometheus`, `promtool` and `amtool`. Everything listens on loopback.
"""

import contextlib
import json
import pathlib
import re
import shutil
import ssl
import subprocess
import sys
import tempfile
import urllib.parse
import urllib.request

from support.harness import HERE, free_ports, running, wait_for

SHIPPED = HERE.parent.parent / "docker" / "observability"
MONITOR = SHIPPED.parent / "kubernetes/overlays/monitored/monitoring.yaml"


def get(url, accept="*/*", context=None):
    """The media type and the body; both empty while nothing responds."""
    with contextlib.suppress(OSError):
        with urllib.request.urlopen(urllib.request.Request(url, headers={"accept": accept}), None, 5, context=context) as got:
            return got.headers.get_content_type(), got.read().decode()
    return "", ""


def check_formats(url, context=None):
    kind, classic = get(url, context=context)
    assert kind == "text/plain" and "# TYPE pilothouse_events_total counter" in classic, classic
    subprocess.run(["promtool", "check", "metrics"], input=classic, text=True, check=True)
    kind, text = get(url, "application/openmetrics-text;version=1.0.0;q=0.5,text/plain;q=0.3", context)
    assert kind == "application/openmetrics-text" and text.endswith("# EOF\n"), text
    assert get(url, "application/openmetrics-text;q=0.2, text/plain", context)[0] == "text/plain"
    return classic


def check_queries(folder, controllers, ca):
    config = (SHIPPED / "prometheus.yaml").read_text().replace("/keys/ca-controllers.pem", str(ca))
    config = re.sub(r"controller-(\d):7004", lambda name: controllers[int(name[1]) - 1], config)
    (folder / "prometheus.yaml").write_text(config.replace(": 5s", ": 1s").replace("alertmanager:9093", "127.0.0.1:1"))
    shutil.copy(SHIPPED / "rules.yaml", folder)
    address = f"127.0.0.1:{free_ports(1, first=21_000)[0]}"

    def series(query):
        _, body = get(f"http://{address}/api/v1/query?{urllib.parse.urlencode({'query': query})}")
        return body and json.loads(body)["data"]["result"], body

    panels = json.loads((SHIPPED / "grafana/dashboards/pilothouse.json").read_text())["panels"]
    queries = [target["expr"] for panel in panels for target in panel["targets"]]
    flags = [f"--config.file={folder}/prometheus.yaml", f"--storage.tsdb.path={folder}/series"]
    with running("prometheus", *flags, f"--web.listen-address={address}"):
        for query in ["sum(up) == 3", *queries]:
            wait_for(query, lambda: series(query.replace("$job", "pilothouse").replace("$__rate_interval", "1m")))
    print(f"each of {len(queries)} queries of the dashboard returns a series")


def check_operator(folder, controllers, ca):
    """Scrapes as the Prometheus Operator does for the overlay `monitored`. The control does not honor our labels."""
    honors = "\n      honorLabels: true\n" in MONITOR.read_text()
    job = {
        "scheme": "https",
        "tls_config": {"ca_file": str(ca), "server_name": "localhost"},
        "static_configs": [{"targets": controllers, "labels": {"service": "pilothouse-peers"}}],
    }
    jobs = [job | {"job_name": "overlay", "honor_labels": honors}, job | {"job_name": "control"}]
    (folder / "operator.yaml").write_text(json.dumps({"global": {"scrape_interval": "1s"}, "scrape_configs": jobs}))
    address = f"127.0.0.1:{free_ports(1, first=21_000)[0]}"

    def services(job_name):
        query = urllib.parse.urlencode({"query": f'pilothouse_service_down{{job="{job_name}"}}'})
        _, body = get(f"http://{address}/api/v1/query?{query}")
        return body and {one["metric"]["service"] for one in json.loads(body)["data"]["result"]}, body

    flags = [f"--config.file={folder}/operator.yaml", f"--storage.tsdb.path={folder}/operator-series"]
    with running("prometheus", *flags, f"--web.listen-address={address}"):
        assert wait_for("the control's series", lambda: services("control")) == {"pilothouse-peers"}
        assert wait_for("the overlay's series", lambda: services("overlay")) == {"web"}


def main(binary, folder):
    subprocess.run(["promtool", "test", "rules", SHIPPED / "rules.test.yaml"], check=True)
    subprocess.run(["amtool", "check-config", SHIPPED / "alertmanager.yaml"], check=True, stdout=subprocess.DEVNULL)
    demo = folder / "demo"

    def address(unit):
        with contextlib.suppress(OSError, TypeError):
            return re.search(r'^http = "(.*)"', (demo / unit / "config.toml").read_text(), re.M)[1]

    with running(binary, "demo", "--data-dir", demo):
        router = wait_for("the demo starts", lambda: (address("router-1"), None))
        wait_for("a router is ready", lambda: get(f"http://{router}/readyz"))
        controllers, ca = [address(f"controller-{number}") for number in (1, 2, 3)], next(demo.rglob("ca-controllers.pem"))
        check_queries(folder, controllers, ca)
        check_operator(folder, controllers, ca)
        trust = ssl.create_default_context(cafile=ca)
        texts = [check_formats(f"https://{at}/metrics", trust) for at in controllers]
        exported = set(re.findall(r"^pilothouse_\w+", "".join(texts) + check_formats(f"http://{router}/metrics"), re.M))
    rules = (SHIPPED / "rules.yaml").read_text()
    # This one appears with the first failure.
    unknown = set(re.findall(r"pilothouse_\w+", rules)) - exported - {"pilothouse_alerts_posts_failed_total"}
    assert not unknown, f"rules use metrics that do not exist: {unknown}"
    tested = re.findall(r"alertname: (\w+)", (SHIPPED / "rules.test.yaml").read_text())
    assert set(re.findall(r"alert: (\w+)", rules)) == set(tested), "every rule has a test"


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as temporary:
        main(sys.argv[1], pathlib.Path(temporary))
