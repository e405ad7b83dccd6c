#!/usr/bin/env python3
"""compose.py STARTS: starts docker/compose.yaml afresh that often, and then does what its last lines suggest.

PILOTHOUSE_IMAGE names the image. With PILOTHOUSE_OLDER_IMAGE, it also takes over a cluster of the Compose file of 0.8.
It needs Docker, Compose and chromedriver.
"""

import contextlib
import json
import os
import re
import shutil
import subprocess
import sys
import tempfile
import time

from dashboard import Browser
from hosts import sh, until

PROJECT = f"pilothouse-compose-{os.getpid()}"
PROGRAM = "docker-compose" if shutil.which("docker-compose") else "docker compose"
COMPOSE = f"{PROGRAM} -p {PROJECT} -f docker/compose.yaml"
RELEASE_0_8 = "9d42d33"


def inside(service, line):
    return sh(f"{COMPOSE} exec -T {service} /pilothouse {line}")


@contextlib.contextmanager
def cluster():
    """Yields the address of the dashboard."""
    try:
        sh(f"{COMPOSE} up --detach --no-build")
        yield until("the dashboard", lambda: re.findall(r"http://\S+/", sh(f"{COMPOSE} logs dashboard")))[-1]
    finally:
        sh(f"{COMPOSE} --profile fleet down --volumes --timeout 0")


def starts_quietly():
    began = time.monotonic()
    with cluster():
        print(f"ready after {time.monotonic() - began:.0f} s", flush=True)
        complaints = re.findall(r"(?i).*\b(?:warn|warning|error)\b.*", sh(f"{COMPOSE} logs --no-color"))
        assert not complaints, complaints


def use_dashboard(url):
    with subprocess.Popen(["chromedriver", "--port=9516"], stdout=subprocess.DEVNULL) as driver:
        try:
            with contextlib.closing(Browser(9516)) as browser:
                browser.post("/url", url=url)
                browser.shows("#summaries", "web works on 3 servers")
        finally:
            driver.terminate()
    assert json.loads(sh(f"curl -s {url}api/v1/session"))["token"] is None
    for request in f"-H 'Host: other.example:7005' {url}", "http://127.0.0.1:7005/wrong/":
        assert sh(f"curl -so /dev/null -w '%{{http_code}}' {request}") == "403"
    assert sh(f"{COMPOSE} port dashboard 7005").strip() == "127.0.0.1:7005"


def add_fleet():
    sh(COMPOSE + re.search(" up --detach --scale.*", sh(f"{COMPOSE} logs --no-color dashboard"))[0])
    until("20 more routers", lambda: inside("controller-1", "routers list").count("\nedge-") == 20)
    for service in "router", "router-1":
        until("its status", lambda service=service: re.search("registered +yes", inside(service, "status")))
        inside(service, "health")
    assert "/tls" not in sh(f"docker inspect --format '{{{{.Mounts}}}}' $({COMPOSE} ps -q router)")


def routers_start_after(damage):
    """Damages the cluster, and expects that `down` and `up` bring back each router with its list, and the dashboard."""
    with cluster():
        until("a write", lambda: inside("controller-1", "token create --role router --id before"))
        damage()
        sh(f"{COMPOSE} down")
        if damage is lose_majority:
            sh(f"docker volume rm {PROJECT}_controller-2 {PROJECT}_controller-3")
        sh(f"{COMPOSE} up --detach --no-build")
        for router in "router-1", "router-2", "router-3":
            until(router, lambda router=router: re.search(r"list +1\.\d+ ", inside(router, "status")))
        url = until("the dashboard", lambda: re.findall(r"http://\S+/", sh(f"{COMPOSE} logs dashboard")))[-1]
        until("its page", lambda: sh(f"curl --fail --silent {url}"))
        until("the forwarder", lambda: sh(f"curl --fail --silent --insecure https://$({COMPOSE} port router-1 7000)/livez"))
        if damage is not lose_majority:
            sh(f"{COMPOSE} up --detach --scale router=1 router")
            until("a new router", lambda: "\nedge-" in inside("controller-1", "routers list"))
    print(f"routers start after {damage.__name__}", flush=True)


def drain_one():
    until("the drain", lambda: inside("controller-1", "cluster drain 3 --yes"))


def remove_one():
    until("the removal", lambda: inside("controller-1", "cluster remove 3 --yes"))


def lose_majority():
    """Their volumes can only be deleted after `down`."""
    sh(f"{COMPOSE} kill controller-2 controller-3")


def takes_over(older_image):
    with tempfile.TemporaryDirectory() as folder:
        sh(f"git archive {RELEASE_0_8} docker | tar -xC {folder}")
        older = f"cd {folder} && PILOTHOUSE_IMAGE={older_image} {COMPOSE}"
        try:
            sh(f"{older} up --detach --no-build")
            until("a write", lambda: inside("controller-1", "token create --role router --id from-before"))
        finally:
            sh(f"{older} down")
    with cluster():
        assert "from-before" in inside("controller-1", "token list")


if __name__ == "__main__":
    for _ in range(int(sys.argv[1])):
        starts_quietly()
    with cluster() as address:
        use_dashboard(address)
        add_fleet()
    for harm in drain_one, remove_one, lose_majority:
        routers_start_after(harm)
    if image := os.environ.get("PILOTHOUSE_OLDER_IMAGE"):
        takes_over(image)
    print("ok")
