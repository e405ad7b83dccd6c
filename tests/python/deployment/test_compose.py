"""Tests docker/compose.yaml as a cluster that people keep. .ci/docker.sh builds the images, and starts these tests.

PILOTHOUSE_IMAGE names the image, PILOTHOUSE_OLDER_IMAGE that of the last release, and COMPOSE_COMMAND the command of
Compose. It needs Docker, openssl and chromedriver. The binary must be dynamically linked, for libfaketime.

Each test works on a copy of the folder `docker`. In that copy, the present and the former name of the project begin with
a prefix, so that no test touches a real cluster.
"""

import contextlib
import glob
import io
import json
import os
import pathlib
import re
import shutil
import subprocess
import tarfile
import tempfile
import time

import pytest

from support.browser import Browser
from support.hosts import until
from support.isolation import has_failed
from support.paths import BINARY, ROOT

PREFIX = f"test-{os.getpid()}-"
PROJECT, FORMER_PROJECT = f"{PREFIX}pilothouse", f"{PREFIX}docker"
IMAGE = os.environ.get("PILOTHOUSE_IMAGE")
COMMAND = os.environ.get("COMPOSE_COMMAND")
RELEASE_0_8, RELEASE_0_12 = "9d42d33", "26705d2b"
CONTROLLERS = ["controller-1", "controller-2", "controller-3"]
ROUTERS = ["router-1", "router-2", "router-3"]
STARTS = 10

pytestmark = [pytest.mark.long(part="docker"), pytest.mark.on_host, pytest.mark.alone]


def attempt(line):
    return subprocess.run(line, shell=True, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=300, check=False)


def sh(line):
    ended = attempt(line)
    if ended.returncode:
        raise OSError(f"{line}: {ended.stdout}{ended.stderr}")
    return ended.stdout


class Clone:
    """Compose names a project after the folder of its file, so that folder has the former name."""

    def __init__(self, parent):
        self.folder = pathlib.Path(parent, FORMER_PROJECT)
        self.project = PROJECT
        self.image = IMAGE
        self.anonymous_volumes = set()
        self.check_out()

    def check_out(self, commit=None):
        shutil.rmtree(self.folder, ignore_errors=True)
        self.folder.mkdir()
        if commit:
            sh(f"git -C {ROOT} archive {commit}:docker | tar -xC {self.folder}")
            return
        text = (ROOT / "docker/compose.yaml").read_text()
        (self.folder / "compose.yaml").write_text(text.replace("_VOLUME:-", f"_VOLUME:-{PREFIX}"))
        settings, count = re.subn(r"(?m)^(\w+=)", rf"\1{PREFIX}", (ROOT / "docker/.env").read_text())
        assert count == 2 and f"={PROJECT}\n" in settings and f"={FORMER_PROJECT}_" in settings
        (self.folder / ".env").write_text(settings)

    def line(self, words):
        return f"PILOTHOUSE_IMAGE={self.image} {COMMAND} -f {self.folder}/compose.yaml {words}"

    def compose(self, words):
        # The scaled routers of 0.12 have such volumes.
        for container in self.containers("router"):
            self.anonymous_volumes.update(mount["Name"] for mount in mounts(container) if mount["Destination"] == "/data")
        return sh(self.line(words))

    def follow_the_manual(self, words):
        """Runs the line of the manual that has these words."""
        (line,) = [line for line in (ROOT / "docker/README.md").read_text().splitlines() if words in line]
        sh(f"cd {self.folder} && {line.replace('docker compose -f docker/compose.yaml', self.line(''))}")

    def up(self, words=""):
        self.compose(f"up --detach --no-build {words}")

    def owned(self, listing, *labels):
        filters = "".join(f" --filter label=com.docker.compose.{label}" for label in (f"project={self.project}", *labels))
        return sh(f"docker {listing} --quiet{filters}").split()

    def containers(self, service):
        return self.owned("ps --all", f"service={service}", "oneoff=False")

    def run(self, service, words):
        return sh(f"docker exec {self.containers(service)[0]} /pilothouse {words}")

    def report(self, words):
        return json.loads(self.run("controller-1", f"{words} --output json"))

    def logs(self, service):
        return sh(f"docker logs {self.containers(service)[0]} 2>&1")

    def dashboard(self):
        return until("the dashboard", lambda: re.findall(r"http://\S+/", self.logs("dashboard")))[-1]

    def routers(self, prefix, state="current"):
        return {router["id"] for router in self.report(f"routers list --prefix {prefix} --state {state}")["routers"]}

    def await_work(self, scaled=0):
        """Waits until every part of the cluster does its job."""
        until("three current routers", lambda: self.routers("router-") == set(ROUTERS))
        until(f"{scaled} scaled routers", lambda: len(self.routers("edge-")) == scaled, 120)
        until("three voters", lambda: self.report("cluster status")["failure_tolerance"] == 1)
        until("a write", lambda: self.run("controller-1", "token create --id written --ttl 1m"))
        until("the forwarder", self.through_router)

    def through_router(self):
        return sh(f"curl --fail --silent --insecure https://$(docker port {self.containers('router-1')[0]} 7000)/livez")

    def tokens(self):
        """The expiry of each token for scaled routers, by its id."""
        until("the end of `token`", lambda: sh(f"docker wait {self.containers('token')[0]}").strip() == "0")
        return {token["id"]: token["expires_ms"] for token in self.report("token list")["tokens"] if token["routers"] == "edge-*"}

    def identities(self):
        """The id of the cluster, and the key that each daemon uses."""
        keys = {}
        for service in CONTROLLERS + ROUTERS:
            (container,) = self.containers(service)
            folder = re.search(r'TLS__DIR=([^"]+)', sh(f"docker inspect {container}"))[1]
            keys[service] = files(container, folder)["key.pem"]
        return self.report("cluster status")["cluster_id"], keys

    def remove(self):
        for self.project in PROJECT, FORMER_PROJECT:
            for container in self.owned("ps --all"):
                sh(f"docker rm --force --volumes {container}")
            for network in self.owned("network ls"):
                sh(f"docker network rm {network}")
        for volume in *sh(f"docker volume ls --quiet --filter name={PREFIX}").split(), *self.anonymous_volumes:
            sh(f"docker volume rm --force {volume}")


@pytest.fixture
def clone(request):
    assert IMAGE and COMMAND, "run this test with `.ci/long docker`"
    for name in "COMPOSE_PROJECT_NAME", "FORMER_PROJECT_VOLUME":
        os.environ.pop(name, None)
    os.environ.update(PILOTHOUSE_PORT="", PILOTHOUSE_GRPC_PORT="")
    made = Clone(os.getcwd())
    yield made
    try:
        if has_failed(request):
            print(attempt(made.line("logs --no-color --tail 12")).stdout)
    finally:
        made.remove()


def mounts(container):
    return [mount for mount in json.loads(sh(f"docker inspect {container}"))[0]["Mounts"] if mount["Type"] == "volume"]


def files(container, folder):
    """The contents of the files below a folder of a container, by their relative paths."""
    packed = subprocess.check_output(["docker", "cp", f"{container}:{folder}", "-"])
    with tarfile.open(fileobj=io.BytesIO(packed)) as archive:
        return {member.name.partition("/")[2]: archive.extractfile(member).read() for member in archive if member.isfile()}


def days_left(certificate):
    text = subprocess.check_output(["openssl", "x509", "-noout", "-enddate"], input=certificate).decode()
    return (time.mktime(time.strptime(text.strip(), "notAfter=%b %d %H:%M:%S %Y GMT")) - time.time()) / 86_400


@contextlib.contextmanager
def image_with_clock():
    """Yields a function that returns an image whose clock has this setting of libfaketime."""
    made = []

    def build(setting):
        with tempfile.TemporaryDirectory() as folder:
            (library,) = glob.glob("/usr/lib/*/faketime/libfaketimeMT.so.1")
            needed = " ".join({library, *re.findall(r"(/\S+) \(0x", sh(f"ldd {BINARY} {library}"))})
            sh(f"cd {folder} && mkdir root && cp --dereference --parents {needed} root && install --strip {BINARY} root/pilothouse")
            variables = f'LD_PRELOAD={library} FAKETIME="{setting}" FAKETIME_DONT_FAKE_MONOTONIC=1'
            pathlib.Path(folder, "Dockerfile").write_text(f"FROM {IMAGE}\nCOPY root /\nENV {variables}\n")
            made.append(f"pilothouse:{PREFIX}clock-{len(made)}")
            sh(f"docker build --quiet --force-rm --tag {made[-1]} {folder}")
        return made[-1]

    try:
        yield build
    finally:
        for image in made:
            attempt(f"docker image rm --force {image}")


def test_starts_without_a_warning(clone):
    for _ in range(STARTS):
        clone.up()
        clone.dashboard()
        assert list(clone.tokens().values()) == [None]
        complaints = re.findall(r"(?i).*\b(?:warn|warning|error)\b.*", clone.compose("logs --no-color"))
        assert not complaints, complaints
        clone.compose("down --volumes --timeout 0")


def test_dashboard_shows_the_service(clone):
    clone.up()
    url = clone.dashboard()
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
    assert clone.compose("port dashboard 7005").strip() == "127.0.0.1:7005"


def test_each_container_has_only_its_own_keys(clone):
    clone.up()
    clone.dashboard()
    clone.compose(re.search("up --detach --scale [^#]*", clone.logs("dashboard"))[0])
    clone.await_work(scaled=20)
    keys = {}
    for service in *CONTROLLERS, *ROUTERS, "dashboard", "token", "router", "pki":
        container = clone.containers(service)[0]
        folders = {"/data", *(mount["Destination"] for mount in mounts(container))}
        contents = [content for folder in folders for content in files(container, folder).values()]
        keys[service] = {content for content in contents if b"PRIVATE KEY" in content}
    # The control: eight identities, and three issuers.
    assert len(keys.pop("pki")) == 11
    # The controllers share the key of the routers' issuer.
    (shared,) = set.intersection(*(keys[controller] for controller in CONTROLLERS))
    for controller in CONTROLLERS:
        keys[controller].remove(shared)
    assert all(len(own) == 1 for own in keys.values()) and len(set.union({shared}, *keys.values())) == len(keys) + 1


def test_backups_outlive_the_data(clone):
    clone.up()
    for controller in CONTROLLERS:
        until("a backup", lambda controller=controller: "saved a snapshot" in clone.logs(controller))
    clone.follow_the_manual(":/backup")
    assert len(list(clone.folder.glob("backup/*.snapshot"))) >= 3
    clone.compose("down")
    sh(f"docker volume rm {' '.join(f'{PROJECT}_{controller}' for controller in CONTROLLERS)}")
    clone.compose("up --no-start --no-build --no-deps controller-1")
    names = [name for name in files(clone.containers("controller-1")[0], "/backup") if name.endswith(".snapshot")]
    assert {re.search(r"controller-\d", name)[0] for name in names} == set(CONTROLLERS), names
    clone.compose(f"run --rm --no-deps -T controller-1 snapshot inspect /backup/{names[0]}")


def test_every_order_of_commands_works(clone):
    # Each command follows each command once, itself included.
    commands = "up up scale up down up delete scale scale down scale delete down down delete delete up"
    known = None
    for command in commands.split():
        if command in ("down", "delete"):
            clone.compose("down" if command == "down" else "down --volumes")
            assert clone.owned("ps --all") == clone.owned("network ls") == []
            if command == "delete":
                assert sh(f"docker volume ls --quiet --filter name={PREFIX}") == ""
                known = None
            continue
        if command == "scale":
            clone.up("--scale router=2 router")
            until("two scaled routers", lambda: len(clone.routers("edge-")) == 2)
        else:
            clone.up()
            clone.await_work()
        now = clone.report("cluster status")["cluster_id"], clone.tokens()
        assert len(now[1]) == 1 and known in (None, now), (known, now)
        known = now
    assert not clone.anonymous_volumes


def test_lost_ca_returns_only_from_its_copy(clone):
    clone.up()
    clone.await_work()
    before = clone.identities()
    clone.follow_the_manual("> authority.tar")
    clone.compose("down")
    sh(f"docker volume rm {PROJECT}_authority")
    assert attempt(clone.line("up --detach --no-build")).returncode
    assert "has no CA, but" in clone.logs("pki")
    assert files(clone.containers("pki")[0], "/authority") == {}

    clone.follow_the_manual("< authority.tar")
    clone.up()
    clone.await_work()
    assert clone.identities() == before and "warning" not in clone.logs("pki")


def test_routers_start_in_a_damaged_cluster(clone):
    for damage in "cluster drain 3 --yes", "cluster remove 3 --yes", None:
        clone.up()
        clone.await_work()
        if damage:
            until(damage, lambda damage=damage: clone.run("controller-1", damage))
        clone.compose("down")
        if not damage:
            sh(f"docker volume rm {PROJECT}_controller-2 {PROJECT}_controller-3")
        clone.up()
        for router in ROUTERS:
            until(router, lambda router=router: re.search(r"list +1\.\d+ ", clone.run(router, "status")))
        until("the dashboard's page", lambda: sh(f"curl --fail --silent {clone.dashboard()}"))
        until("the forwarder", clone.through_router)
        clone.up("--scale router=1 router")
        assert len(clone.tokens()) == 1
        if damage:
            until("a new router", lambda: clone.routers("edge-"))
        clone.compose("down --volumes --timeout 0")


def test_scaled_router_restarts_without_controllers(clone):
    clone.up("--scale router=1")
    clone.await_work(scaled=1)
    (router,) = clone.routers("edge-")
    clone.compose(f"stop {' '.join(CONTROLLERS)}")
    sh(f"docker restart {clone.containers('router')[0]}")
    status = until("its list", lambda: re.search(r"(?s).*list +1\.\d+ .*", clone.run("router", "status")))[0]
    assert router in status


def test_cluster_works_400_days_later(clone):
    clone.up()
    clone.await_work()
    before = clone.identities()
    with image_with_clock() as later:
        # After 60 days the routers renew by themselves. After 400 days their certificates have expired.
        for days in 60, 400:
            clone.compose("down")
            clone.image = later(f"+{days}d")
            clone.up()
            clone.up("--scale router=1 router")
            clone.await_work(scaled=1)
            for router in ROUTERS:
                container = clone.containers(router)[0]
                until("a renewal", lambda own=container, days=days: days_left(files(own, "/keys")["certificate.pem"]) > days + 89)
            assert ("router/router-1 in" in clone.logs("pki")) == (days == 400)
            assert clone.identities() == before
            until("the dashboard's data", lambda: "controller-1" in sh(f"curl --fail --silent {clone.dashboard()}api/v1/cluster"))
        clone.compose("down")


def test_only_scaled_routers_are_forgotten(clone):
    sh(f"sed --in-place s/--forget-after=10m/--forget-after=1m/ {clone.folder}/compose.yaml")
    clone.up()
    clone.up("--scale router=2 router")
    clone.await_work(scaled=2)
    clone.compose("stop router-3")
    clone.up("--scale router=1 router")
    until("a departure", lambda: len(clone.routers("edge-", "departed")) == 1)
    until("the end of its record", lambda: time.sleep(5) or not clone.routers("edge-", "departed"), 5 * 60)
    assert len(clone.routers("edge-")) == 1
    assert clone.routers("router-", "disconnected") == {"router-3"}


def start_former_cluster(clone, commit):
    clone.check_out(commit)
    clone.project = FORMER_PROJECT
    clone.image = os.environ["PILOTHOUSE_OLDER_IMAGE"]
    clone.up()
    until("a write", lambda: clone.run("controller-1", "token create --role router --id from-before"))
    until("the routers", lambda: clone.routers("router-") == set(ROUTERS))
    return clone.identities()


def test_upgrade_never_starts_an_empty_cluster(clone):
    before = start_former_cluster(clone, RELEASE_0_12)
    clone.up("--scale router=2 router")
    clone.await_work(scaled=2)
    clone.check_out()
    clone.image = IMAGE
    clone.project = PROJECT
    for is_running in True, False:
        if not is_running:
            clone.compose(f"-p {FORMER_PROJECT} down")
        assert attempt(clone.line("up --detach --no-build")).returncode
        assert "delete the file docker/.env" in clone.logs("pki")
        assert clone.owned("ps") == []
        clone.compose("down")

    (clone.folder / ".env").unlink()
    clone.project = FORMER_PROJECT
    clone.up()
    clone.await_work()
    assert clone.identities() == before and "from-before" in clone.run("controller-1", "token list")
    for service in *CONTROLLERS, "dashboard", "token":
        assert days_left(files(clone.containers(service)[0], "/keys")["certificate.pem"]) > 3600

    clone.up("--scale router=1 router")
    clone.await_work(scaled=1)
    assert None in clone.tokens().values()


def test_hint_of_the_refusal_deletes_the_former_cluster(clone):
    before = start_former_cluster(clone, RELEASE_0_12)
    clone.check_out()
    clone.image = IMAGE
    clone.project = PROJECT
    assert attempt(clone.line("up --detach --no-build")).returncode
    for words in re.findall("`docker compose -f docker/compose.yaml (.*?)`", clone.logs("pki")):
        clone.compose(words.replace("-p docker", f"-p {FORMER_PROJECT}"))
    left = set(sh(f"docker volume ls --quiet --filter name={FORMER_PROJECT}").split())
    # Compose 1.29 has also created the empty volume of a profile that is gone.
    assert left <= {f"{FORMER_PROJECT}_hostile-target"}, left
    clone.up()
    clone.await_work()
    assert clone.identities()[0] != before[0]


def test_manual_upgrades_one_container_at_a_time(clone):
    before = start_former_cluster(clone, RELEASE_0_12)
    clone.check_out()
    (clone.folder / ".env").unlink()
    page = (ROOT / "docker/README.md").read_text().partition("### Upgrade containers")[2]
    first, each, last = re.findall(r"docker compose -f docker/compose.yaml (.*)", page)[:3]
    clone.image = IMAGE
    clone.compose(first.replace("run ", "run -T "))
    for service in CONTROLLERS + ROUTERS:
        clone.compose(each.replace("controller-2", service))
        until(service, lambda service=service: clone.run(service, "health"))
    clone.await_work()
    sh(f"PILOTHOUSE_NEWER_IMAGE={IMAGE} {clone.line(last.replace('run ', 'run -T '))}")
    assert clone.identities() == before and clone.report("cluster status")["feature_level"] == 11


def test_takes_over_the_volumes_of_0_8(clone):
    before = start_former_cluster(clone, RELEASE_0_8)
    clone.check_out()
    (clone.folder / ".env").unlink()
    clone.image = IMAGE
    clone.up()
    clone.await_work()
    assert clone.identities() == before and "from-before" in clone.run("controller-1", "token list")
