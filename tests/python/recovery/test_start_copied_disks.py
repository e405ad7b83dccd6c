"""Starts copies of the disks of running controllers and routers on other hosts."""

import contextlib
import json
import pathlib
import shlex
import signal
import time

import pytest

from support.fleet_on_hosts import HOST_OF_THE_ROUTERS, Fleet, said
from support.fronts import done, report
from support.hosts import pilothouse, sh, start, until
from support.paths import OLDER
from support.servers import host

COPY = 9


@contextlib.contextmanager
def stalled(*processes):
    for process in processes:
        process.send_signal(signal.SIGSTOP)
    yield
    for process in processes:
        process.send_signal(signal.SIGCONT)


def copy_disk(process, home):
    with stalled(process):
        sh(f"cp -a {home} copy")


def start_copy(network, process, home):
    """Runs the unchanged command on another host, which has the copy in the place of the home."""
    line = f"mount --bind copy {home} && exec {shlex.join(process.args)}"
    return network.on(COPY).far(start, "copy", "unshare", "--mount", "sh", "-c", line)


def roles(fleet):
    """The leader, and then the followers."""
    done("check", "--wait")
    leader = report("cluster", "status")["leader"]
    return leader, *(number for number in fleet.members if number != leader)


def confirms(prefix, number):
    endpoint = f"https://{host(number)}:7003"
    return pilothouse("token", "create", "--prefix", prefix, "--uses", "2", "--endpoint", endpoint, "--timeout", "3").returncode == 0


def await_whole(fleet):
    until("check passes", lambda: pilothouse("check").returncode == 0)
    for number in fleet.members:
        assert fleet.processes[number].poll() is None
        assert "member_went_back" not in fleet.log(number)


@pytest.mark.parametrize(
    "is_edited",
    [
        pytest.param(False, id="unchanged"),
        pytest.param(True, id="edited", marks=pytest.mark.long(part="mistakes")),
    ],
)
def test_copy_forks_no_log(network, is_edited):
    """The copy and the voter that was away both lack a token, and would be a majority."""
    fleet = Fleet(network, [1, 2, 3])
    leader, original, away = roles(fleet)
    fleet.stop(away)
    copy_disk(fleet.processes[original], fleet.home(original))
    if is_edited:
        sh(f"sed -i 's|//{host(original)}:|//{host(COPY)}:|' copy/controller.toml")
    until("the first token", lambda: confirms("before-", leader))
    with stalled(fleet.processes[leader], fleet.processes[original]):
        copy = start_copy(network, fleet.processes[original], fleet.home(original))
        fleet.start(away)
        fleet.await_log(away, f"controller {original} gets no vote.*{host(original)}:7001")
        assert not confirms("during-", COPY)
    until("a token beside the copy", lambda: confirms("after-", away))
    copy.kill()
    for number in fleet.members:
        until("both tokens", lambda number=number: all(prefix in fleet.ask(number, "token", "list").stdout for prefix in ("before-", "after-")))
    await_whole(fleet)


def test_copy_expels_no_original(network):
    fleet = Fleet(network, [1, 2, 3])
    leader, original, other = roles(fleet)
    copy_disk(fleet.processes[original], fleet.home(original))
    copy = start_copy(network, fleet.processes[original], fleet.home(original))
    both = f"the member at {host(original)}:7001, and a copy at {host(COPY)}"
    until("check names both hosts", lambda: both in said("check"))
    assert "stop the controller on the copy's host" in said("check") and pilothouse("check").returncode == 1
    until("the copy knows", lambda: "a copy at the host that reports this" in pathlib.Path("copy.log").read_text())
    with stalled(fleet.processes[leader]):
        until("a token without the leader", lambda: confirms("during-", other))
    assert copy.poll() is None
    copy.kill()
    done("check", "--wait")
    # A restart of the original is a sibling of the copy, and must not be taken for it.
    fleet.stop(original)
    fleet.start(original)
    await_whole(fleet)


@pytest.mark.long(part="mistakes")
def test_edited_copy_does_not_replace_a_stopped_original(network):
    fleet = Fleet(network, [1, 2, 3])
    leader, original, _ = roles(fleet)
    copy_disk(fleet.processes[original], fleet.home(original))
    sh(f"sed -i 's|//{host(original)}:|//{host(COPY)}:|' copy/controller.toml")
    fleet.stop(original)
    copy = start_copy(network, fleet.processes[original], fleet.home(original))
    fleet.await_log(leader, f"controller {original} gets no vote")
    copy.kill()
    fleet.start(original)
    await_whole(fleet)


@pytest.mark.long(part="mistakes")
def test_copy_takes_over_the_name(network):
    fleet = Fleet(network, [1, 2, 3])
    _, original, other = roles(fleet)
    # The file is mounted as /etc/hosts.
    pathlib.Path("hosts").write_text(f"{host(original)} member.test\n")
    sh(f"sed -i 's|//{host(original)}:7001|//member.test:7001|' {fleet.home(original)}/controller.toml")
    done("cluster", "set-address", str(original), "--peer", "https://member.test:7001")
    fleet.stop(original)
    fleet.start(original)
    done("check", "--wait")
    copy_disk(fleet.processes[original], fleet.home(original))
    until("a token that the copy lacks", lambda: confirms("before-", other))
    pathlib.Path("hosts").write_text(f"{host(COPY)} member.test\n")
    copy = start_copy(network, fleet.processes[original], fleet.home(original))
    until("check names the copy", lambda: f"a copy at {host(COPY)}" in said("check"))
    until("the original knows", lambda: "a copy at member.test:7001" in fleet.log(original), 90)
    assert all(member["state"] == "up" for member in report("cluster", "status")["members"])
    pathlib.Path("hosts").write_text(f"{host(original)} member.test\n")
    copy.kill()
    await_whole(fleet)


def router_status(network, number):
    return json.loads(network.on(number).far(sh, "pilothouse status --home edge-2 -o json"))


@pytest.mark.parametrize(
    "binary, copy_runs_s",
    [
        pytest.param("pilothouse", 0, id="brief_copy"),
        # That is longer than the longest pause, and than the wait for a twin that has gone.
        pytest.param("pilothouse", 50, id="lasting_copy", marks=pytest.mark.long(part="mistakes")),
        pytest.param(OLDER, 0, id="previous_release", marks=pytest.mark.long(part="mistakes")),
    ],
)
def test_router_gets_its_id_back(network, binary, copy_runs_s):
    fleet = Fleet(network, [1, 2, 3])
    done("token", "create", "--id", "edge-2", "--out", "token")
    line = f"{binary} router run --token-file token --id edge-2 --home edge-2"
    original = network.on(HOST_OF_THE_ROUTERS).far(start, "edge-2", *line.split())

    def sessions():
        return [one for one in router_status(network, HOST_OF_THE_ROUTERS)["sessions"] if one["state"] != "connecting"]

    until("its sessions", lambda: len(sessions()) == 2 and "edge-2" in done("routers", "list"))
    copy_disk(original, "edge-2")
    copy = start_copy(network, original, "edge-2")
    until("check names the twins", lambda: "two hosts run as router edge-2" in said("check", "--routers"))
    time.sleep(copy_runs_s)
    # A process can take the id back only with a new boot id.
    assert "with a new boot id" not in sh("cat edge-2.log copy.log")
    assert not any("gets its id back" in fleet.log(number) for number in fleet.members)
    # A host that is switched off closes no connection.
    network.on(COPY).far(sh, "ip link set wire down")
    copy.kill()
    gone = time.monotonic()
    until("its id is back", lambda: any("gets its id back" in fleet.log(number) for number in fleet.members), 300)
    until("a session", sessions)
    back_after_s = time.monotonic() - gone
    assert back_after_s < 60 or binary == OLDER
    until("the condition ends", lambda: "two hosts run as" not in said("check", "--routers"))
    done("cluster", "services", "set", "later", f"{host(7)}:80")
    until("the new list", lambda: report("routers", "convergence")["current"] == 1 and sessions())
    assert original.poll() is None
    print(f"back after {back_after_s:.0f} s")


def test_copy_of_a_sole_voter_leaves_the_learner_alone(network):
    fleet = Fleet(network, [1])
    fleet.invite(2)
    fleet.await_member(2)
    copy_disk(fleet.processes[1], fleet.home(1))
    copy = start_copy(network, fleet.processes[1], fleet.home(1))
    log = pathlib.Path("copy.log")
    until("the copy finds its original", lambda: f"original=https://{host(1)}:7001" in log.read_text())
    # The copy does not take over when its original restarts.
    fleet.stop(1)
    time.sleep(3)
    fleet.start(1)
    fleet.await_voters(1)
    done("cluster", "services", "set", "later", f"{host(5)}:80")
    copy.kill()
    until("the learner follows", lambda: [member["lag_entries"] for member in report("cluster", "status")["members"]] == [0, 0])
    assert "member_went_back" not in fleet.log(2)
