"""Controllers and command lines refuse a release from before the previous one, and that release's cluster keeps running."""

import os
import pathlib
import re
import signal
import time

import pytest

from support.builds import NEW, PREVIOUS, RELEASES, Build
from support.harness import controller_keys
from support.hosts import PORTS, start, until
from support.scripted import STEADY
from support.servers import NUMBERS, host

REMEDY = f"works only with 0.{PREVIOUS.minor} or newer"

pytestmark = pytest.mark.previous_release


@pytest.fixture(params=["relabelled", pytest.param("real", marks=pytest.mark.long(part="compat"))])
def old(request):
    """A release that is too old. The previous one with a lower version in its bytes saves the compilation of a second."""
    if request.param == "real":
        return RELEASES[-2]
    version = f"0.{PREVIOUS.minor - 1}.0"
    copy = pathlib.Path("too-old").absolute()
    copy.write_bytes(pathlib.Path(PREVIOUS.binary).read_bytes().replace(PREVIOUS.version.encode(), version.encode()))
    copy.chmod(0o755)
    return Build(str(copy), version, PREVIOUS.level)


def files_in(folder):
    return {path: path.is_file() and path.read_bytes() for path in pathlib.Path(folder).rglob("*")}


def names_the_remedy(text):
    return REMEDY in " ".join(text.split())


class Site:
    """Each controller runs on its own host. `builds` are those of the founders, from id 1 on."""

    def __init__(self, network, builds):
        self.network = network
        self.controllers = {}
        self.invitations = dict(zip(NUMBERS, builds[0].succeed(f"cluster init {' '.join(map(host, NUMBERS))}").split()))
        for number, build in zip(NUMBERS, builds):
            self.start(number, build)

    def start(self, number, build, *flags):
        flags = flags or ("--home", f"c{number}", "--invitation", self.invitations[number])
        command = [build.binary, "controller", "run", *flags, *STEADY]
        self.controllers[number] = self.network.on(number).far(start, f"controller-{number}", *command)

    def stop(self, *numbers):
        for number in numbers:
            self.controllers[number].terminate()
            self.controllers[number].wait(60)

    def log(self, number):
        return pathlib.Path(f"controller-{number}.log").read_text()

    def await_versions(self, *builds):
        def run_them():
            status = NEW.report("cluster status")
            running = [member["version"] for member in status["members"] if member["state"] == "up"]
            return status["leader"] and status["feature_level"] and running == [build.version for build in builds]

        until("the controllers", run_them)

    def restart(self, number, build):
        self.stop(number)
        self.start(number, build)

    def await_refused_start(self, number):
        assert self.controllers[number].wait(60) == 1
        assert names_the_remedy(self.log(number)), self.log(number)

    def start_newcomer(self, build):
        """Starts controller 4 as after a manual setup."""
        build.succeed("pki issue controller 4 --out tls-4")
        keys = controller_keys(4, "join = true", PORTS, host(4))
        pathlib.Path("c4.toml").write_text(f'{keys}data_dir = "c4/data"\ntls.dir = "tls-4"\n')
        self.start(4, build, "--config", "c4.toml")
        until("the newcomer", lambda: "controller started" in self.log(4))

    def has_a_cluster(self, number):
        marker = pathlib.Path(f"c{number}/data/FORMAT")
        return marker.exists() and bool(re.search("^cluster ", marker.read_text(), re.MULTILINE))


def refused(build, line):
    answer = build.run(line)
    assert answer.returncode == 1 and names_the_remedy(answer.stderr), answer


def test_first_start_beside_an_old_member_changes_nothing(network, old):
    site = Site(network, [old] * 3)
    site.await_versions(old, old, old)
    site.stop(3)
    before = files_in("c3")
    assert names_the_remedy(NEW.run("controller check --home c3").stdout)
    site.start(3, NEW)
    site.await_refused_start(3)
    assert files_in("c3") == before
    until("a change in the old cluster", lambda: old.run("routers ban thief").returncode == 0)

    # The remedy: the previous release first.
    site.start(3, PREVIOUS)
    site.await_versions(old, old, PREVIOUS)
    for number in 1, 2:
        site.restart(number, PREVIOUS)
    site.await_versions(PREVIOUS, PREVIOUS, PREVIOUS)
    site.stop(3)
    assert not names_the_remedy(NEW.run("controller check --home c3").stdout)
    site.start(3, NEW)
    site.await_versions(PREVIOUS, PREVIOUS, NEW)

    # After a rollback, the next start is a first one again.
    site.stop(1, 3)
    for number in 1, 3:
        site.start(number, old)
    site.await_versions(old, PREVIOUS, old)
    site.restart(3, NEW)
    assert site.controllers[3].wait(60) == 1


def test_old_member_that_returns_fails_check_and_stops_nothing(network, old):
    site = Site(network, [old] * 3)
    site.await_versions(old, old, old)
    site.stop(1, 2)
    # A frozen process accepts connections, and never responds.
    site.controllers[3].send_signal(signal.SIGSTOP)
    for number in 1, 2:
        site.start(number, NEW)
    site.await_versions(NEW, NEW)
    assert not names_the_remedy(NEW.run("check").stdout)
    site.controllers[3].send_signal(signal.SIGCONT)
    site.await_versions(NEW, NEW, old)
    checked = NEW.run("check")
    assert checked.returncode == 1 and names_the_remedy(checked.stdout), checked
    site.restart(2, NEW)
    site.await_versions(NEW, NEW, old)

    until("an old leader", lambda: NEW.run("cluster transfer --to 3").returncode == 0)
    for line in "routers ban thief", "token create --id edge", "cluster services set api 10.9.2.9:80", "cluster remove 2 --yes":
        refused(NEW, line)
    assert NEW.report("routers list")["routers"] == []
    NEW.succeed("cluster status")
    NEW.succeed("snapshot save backup")
    NEW.succeed("cluster transfer --to 1")
    NEW.succeed("routers ban thief")
    NEW.succeed("cluster transfer --to 3")
    NEW.succeed("cluster remove 3 --yes")
    site.await_versions(NEW, NEW)
    until("a check that passes", lambda: NEW.run("check").returncode == 0)


def founding_waits_until_no_founder_is_too_old(network, old, old_founder):
    builds = [NEW, NEW, NEW]
    builds[old_founder - 1] = old
    site = Site(network, builds)
    new_founders = [number for number in NUMBERS if number != old_founder]
    for number in new_founders:
        until("the refusal", lambda number=number: names_the_remedy(site.log(number)))
    if old_founder == 1:
        until("the refusal of its enlistment", lambda: names_the_remedy(site.log(1)))
    assert not any(map(site.has_a_cluster, new_founders))
    site.restart(old_founder, PREVIOUS)
    builds[old_founder - 1] = PREVIOUS
    site.await_versions(*builds)
    assert all(map(site.has_a_cluster, NUMBERS))
    assert NEW.report("cluster status")["feature_level"] == PREVIOUS.level


def test_new_founder_refuses_an_old_one(network, old):
    founding_waits_until_no_founder_is_too_old(network, old, 3)


def test_new_founders_refuse_the_enlistment_of_an_old_one(network, old):
    founding_waits_until_no_founder_is_too_old(network, old, 1)


def test_founder_that_dies_at_once_leaves_the_level_of_the_previous_release(network):
    site = Site(network, [NEW] * 3)
    deadline = time.monotonic() + 60
    while "founded a cluster" not in site.log(1):
        assert time.monotonic() < deadline
        time.sleep(0.001)
    site.controllers[3].kill()
    site.await_versions(NEW, NEW)
    level = NEW.report("cluster status")["feature_level"]
    assert level >= PREVIOUS.level
    print(f"level {level}")


def test_new_leader_refuses_an_old_newcomer(network, old):
    site = Site(network, [NEW] * 3)
    site.await_versions(NEW, NEW, NEW)
    site.start_newcomer(old)
    refused(NEW, f"cluster add --peer https://{host(4)}:7001")
    assert not site.has_a_cluster(4)


def test_newcomer_refuses_an_old_leader(network, old):
    site = Site(network, [old] * 3)
    site.await_versions(old, old, old)
    site.start_newcomer(NEW)
    refused(old, f"cluster add --peer https://{host(4)}:7001")
    assert not site.has_a_cluster(4)
    site.stop(*NUMBERS)
    for number in NUMBERS:
        site.start(number, PREVIOUS)
    site.await_versions(PREVIOUS, PREVIOUS, PREVIOUS)
    PREVIOUS.succeed(f"cluster add --peer https://{host(4)}:7001")
    assert site.has_a_cluster(4)


def test_invited_controller_refuses_an_old_cluster_and_can_join_later(network, old):
    site = Site(network, [old] * 3)
    site.await_versions(old, old, old)
    site.invitations[4] = "invitation"
    # With other ports than the cluster's, only the addresses in the invitation lead to the old controllers.
    old.succeed(f"cluster invite {host(4)}:7101 --learner --out invitation")
    site.start(4, NEW)
    site.await_refused_start(4)
    assert not os.path.exists("c4/data")
    site.stop(*NUMBERS)
    for number in NUMBERS:
        site.start(number, PREVIOUS)
    site.await_versions(PREVIOUS, PREVIOUS, PREVIOUS)
    site.start(4, NEW)
    site.await_versions(PREVIOUS, PREVIOUS, PREVIOUS, NEW)
