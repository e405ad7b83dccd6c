"""Runs the `docker run` lines of docker/README.md. .ci/docker.sh builds the images, and starts this test.

Each host is a container that only holds an address, on a network without a way out. `--network host` leads to it.
"""

import contextlib
import json
import os
import pathlib
import re
import subprocess

import pytest

from support.hosts import sh, until
from support.paths import ROOT

IMAGE = os.environ.get("PILOTHOUSE_IMAGE")
OLDER_IMAGE = os.environ.get("PILOTHOUSE_OLDER_IMAGE")
NAME = f"pilothouse-run-{os.getpid()}"
PAGE = (ROOT / "docker/README.md").read_text()
RECOVERY = (ROOT / "src/guide/recovery.md").read_text()
CONTROLLERS = ["c1", "c2", "c3"]

pytestmark = [pytest.mark.long(part="docker"), pytest.mark.on_host, pytest.mark.alone]


def inspect(name):
    return json.loads(sh(f"docker container inspect {NAME}-{name}"))[0]


def address(host):
    return inspect(f"host-{host}")["NetworkSettings"]["Networks"][NAME]["IPAddress"]


def lines(mark, host):
    """A block of the page, with the names of this run."""
    text = re.search(f"<!-- ci: {mark} -->\n```sh\n(.*?)```", PAGE, re.DOTALL)[1]
    text = text.replace("sudo ", "").replace(" pilothouse ", f" {IMAGE} ")
    text = text.replace(f"--name {mark}", f"--name {NAME}-{host}").replace(f"pilothouse-{mark}:", f"{NAME}-{host}:")
    return text.replace("--network host", f"--network container:{NAME}-host-{host}").replace("10.0.0.1", address(host))


def recovery_lines(mark, host):
    text = re.search(f"<!-- run: {mark} -->\n```sh\n(.*?)```", RECOVERY, re.DOTALL)[1]
    text = text.replace("sudo ", "").replace(" pilothouse ", f" {IMAGE} ").replace("pilothouse-controller:", f"{NAME}-{host}:")
    text = re.sub("(--name|--force) controller", rf"\1 {NAME}-{host}", text)
    return "set -e\n" + text.replace("--network host", f"--network container:{NAME}-host-{host}").replace("10.0.0.9", address(host))


def operate(line):
    return sh(f"HOME=$PWD\n{lines('operator', 'edge')}pilothouse {line}")


def inside(name, line):
    return sh(f"docker exec {NAME}-{name} /pilothouse {line}")


def until_healthy(name):
    until(f"{name} is healthy", lambda: inspect(name)["State"]["Health"]["Status"] == "healthy", 120)


def remove(name):
    sh(f"docker stop {NAME}-{name} && docker rm {NAME}-{name}")


def create_hosts():
    sh(f"docker network create --internal {NAME}")
    for host in [*CONTROLLERS, "edge"]:
        # The image has no `sleep`, but this command waits for its input.
        waiting = "router enroll --token - --home /data"
        sh(f"docker run -di --no-healthcheck --name {NAME}-host-{host} --network {NAME} {IMAGE} {waiting}")


def request():
    process = inspect("host-edge")["State"]["Pid"]
    return sh(f"nsenter --net --target {process} curl --insecure --fail --max-time 5 https://127.0.0.1:9000/livez")


def start_cluster():
    operate("cluster init " + " ".join(map(address, CONTROLLERS)))
    sh(lines("controller", "c1"))
    # Swarm needs a check that passes before the other controllers are there.
    until("the check for Swarm", lambda: inside("c1", "health --alive"))
    assert inspect("c1")["State"]["Health"]["Status"] != "healthy"
    for host in CONTROLLERS[1:]:
        sh(lines("controller", host))
    for host in CONTROLLERS:
        until_healthy(host)
    operate("cluster services set api " + " ".join(f"{address(host)}:7004" for host in CONTROLLERS))
    operate("token create --prefix edge- --uses 300 --out token")
    sh(lines("router", "edge"))
    until_healthy("edge")
    until("a forwarded request", request)


def replace_all_containers():
    before = json.loads(operate("cluster status -o json"))
    sh("truncate --size 0 token *.invitation")
    for host in [*CONTROLLERS, "edge"]:
        remove(host)
    sh(lines("router", "edge"))
    for host in CONTROLLERS:
        sh(lines("controller", host))
    for host in CONTROLLERS:
        until_healthy(host)
        assert address(host) in inside(host, "status")
    until_healthy("edge")
    assert "edge-" in inside("edge", "status")
    until("a forwarded request", request)
    after = json.loads(operate("cluster status -o json"))
    assert after["cluster_id"] == before["cluster_id"] and after["routers"] == 1, after


def restore_in_a_container():
    """The first host restores into its old volume, and the other two join it."""
    before = json.loads(operate("cluster status -o json"))
    operate("snapshot save newest.snapshot")
    for host in CONTROLLERS:
        sh(f"docker stop {NAME}-{host}")
    sh("rm *.invitation")
    operate(f"cluster restore newest.snapshot {address('c1')} --yes")
    sh(recovery_lines("container", "c1"))
    until_healthy("c1")
    for host in CONTROLLERS[1:]:
        operate(f"cluster invite {address(host)} --out {address(host)}.invitation")
        sh(re.sub(r' --volume "\S*snapshot:ro"| --snapshot /snapshot| newest.snapshot', "", recovery_lines("container", host)))
    until("three voters", lambda: json.loads(operate("cluster status -o json"))["failure_tolerance"])
    until("the router follows", lambda: json.loads(operate("routers convergence -o json"))["current"] == 1)
    sh(f"truncate --size 0 *.invitation newest.snapshot && docker restart {NAME}-c1")
    until_healthy("c1")
    after = json.loads(operate("cluster status -o json"))
    assert after["cluster_id"] == before["cluster_id"] and after["epoch"] > before["epoch"], after
    assert request()


def upgrade_containers_with_other_homes():
    """The new container gets no token, so it works only if it finds the directory that the older image has written."""
    operate("token create --prefix old- --uses 9 --out old-token")
    sh("chmod 644 old-token")
    pathlib.Path("passwd").write_text("edge:x:65532:65532::/home/edge:/none\n")
    setups = [
        ("root", "--user 0", "/var/lib/pilothouse", ""),
        ("variable", "--env HOME=/data", "/data", ""),
        ("passwd", "--volume $PWD/passwd:/etc/passwd:ro", "/home/edge", ""),
        ("mounted", "--read-only", "/.local/state", ""),
        ("flag", "", "/data", "--home /data"),
    ]
    for name, options, volume, flags in setups:
        sh(f"install -d -o 65532 volume-{name}")
        run = f"docker run -d --name {NAME}-{name} --network {NAME} --health-interval 2s -v $PWD/volume-{name}:{volume} {options}"
        sh(f"{run} -v $PWD/old-token:/token:ro {OLDER_IMAGE} router run --token-file /token --id old-{name} {flags}")
        until("a saved list", lambda name=name: list(pathlib.Path(f"volume-{name}").rglob("list.current")))
        remove(name)
        sh(f"{run} {IMAGE} router run {flags}")
        until_healthy(name)
        assert f"old-{name}" in inside(name, "status")
        remove(name)


def containers():
    return sh(f"docker ps --all --format '{{{{.Names}}}}' --filter name=^{NAME}-").split()


def clean_up():
    for container in containers():
        sh(f"docker rm --force {container}")
    for host in [*CONTROLLERS, "edge"]:
        sh(f"docker volume rm --force {NAME}-{host}")
    sh(f"docker network rm {NAME}")


def test_lines_of_the_manual_start_restore_and_upgrade_containers():
    assert IMAGE and OLDER_IMAGE, "run this test with `.ci/long docker`"
    with contextlib.ExitStack() as cleanup:
        cleanup.callback(clean_up)
        try:
            for step in create_hosts, start_cluster, replace_all_containers, restore_in_a_container, upgrade_containers_with_other_homes:
                step()
                print(f"ok {step.__name__}", flush=True)
        except BaseException as error:
            if isinstance(error, subprocess.CalledProcessError):
                print(error.stderr)
            for container in containers():
                print(f"--- {container}\n" + sh(f"docker logs --tail 12 {container} 2>&1"))
            raise
