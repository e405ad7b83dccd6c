"""Crosses the shapes of a cluster with an operator's mistakes, and then follows the hints until the routers are back."""

import itertools
import pathlib
import re
import shutil
import signal
import time

import pytest

from support.fleet_on_hosts import RECOVERY, ROUTERS, Fleet, commands_in, from_the_manual, said
from support.fronts import check_findings, done, report
from support.hosts import pilothouse, sh, until
from support.paths import OLDER, ROOT
from support.servers import host

CONTROLLERS = (ROOT / "src/guide/controllers.md").read_text()


# The shapes.
def one(network):
    return Fleet(network, [1])


def three(network):
    return Fleet(network, [1, 2, 3])


def grown(network, **options):
    fleet = Fleet(network, [1], **options)
    fleet.invite(2, 3)
    fleet.await_voters(3)
    return fleet


def replaced(network):
    fleet = three(network)
    fleet.replace(3, 4)
    return fleet


# The mistakes. Each gets a host whose controller is stopped.
def wipe_data(fleet, number):
    shutil.rmtree(fleet.home(number) / "data")
    fleet.start(number)


def wipe_home(fleet, number):
    shutil.rmtree(fleet.home(number))
    fleet.start(number)


def other_user(fleet, number):
    fleet.start(number, user="root")


def start_removed(fleet, number):
    fleet.start(number)


def wipe_removed(fleet, number):
    wipe_data(fleet, number)


def init_again(fleet, number):
    addresses = [host(member) for member in fleet.members]
    assert "choose another directory with --home" in said("cluster", "init", *addresses)
    if not pathlib.Path("again").exists():
        done("cluster", "init", *addresses, "--home", "again", "--out", "again")
    fleet.start(number, f"pilothouse controller run --invitation again/{host(number)}.invitation")


# The remedies. Each first finds the hint that leads to it.
def join_again(fleet, victims):
    for number in victims:
        hint = fleet.await_log(number, r"join as a new controller.*?controller run --invitation[^`]*`")
        fleet.stop(number)
        *steps, start = commands_in(hint)
        for step in steps:
            fleet.type_on(number if " reset " in step else None, step)
        fleet.start(number, start)
        fleet.await_member(number)


def start_as_before(fleet, victims):
    assert "another default home" in fleet.log(victims[0]) + said("check")
    fleet.stop(*victims)
    for number in victims:
        fleet.start(number)


def start_the_former(fleet, victims):
    for number in victims:
        fleet.start(number, *commands_in(fleet.log(number)))


def restore(fleet, victims):
    """Whatever runs at the old addresses keeps running, and must not hold the routers back."""
    assert "`pilothouse help recovery`" in fleet.log(victims[0]) + said("check")
    fleet.restore(9)
    fleet.invite(7, 8)
    for router in ROUTERS:
        config = pathlib.Path(router, "router.toml")
        config.write_text(config.read_text().replace("seeds = [", f'seeds = ["https://{host(9)}:7002",'))
        fleet.beside_the_routers(f"pilothouse router reload --home {router}")
    fleet.await_voters(3)


SHAPES = [one, three, grown, replaced]
# The mistake, its hosts, the shapes in which nothing can prevent a second cluster, and the remedy. With `all`, every
# controller stops before the first one starts again. With `in_turn`, they restart one after the other.
TABLE = [
    (wipe_data, "first", [], join_again),
    (wipe_data, "last", [], join_again),
    (wipe_data, "all", [], restore),
    (wipe_home, "first", [], join_again),
    (wipe_home, "in_turn", [], restore),
    (wipe_home, "all", [one, three, grown], restore),
    (other_user, "first", [], start_as_before),
    (other_user, "last", [], start_as_before),
    (other_user, "in_turn", [], start_as_before),
    (other_user, "all", [one, three, grown], start_as_before),
    (start_removed, "first", [], join_again),
    (start_removed, "all", [], join_again),
    (wipe_removed, "first", [], join_again),
    (wipe_removed, "all", [], join_again),
    (init_again, "first", [], start_the_former),
    (init_again, "all", [], start_the_former),
]
# The other rows are long tests.
USUAL_ROWS = ["grown-wipe_data-first", "three-other_user-in_turn", "three-wipe_data-all", "three-wipe_home-all"]


def rows():
    for shape, (mistake, scope, unprotected, remedy) in itertools.product(SHAPES, TABLE):
        if shape is not one or scope == "all":
            name = f"{shape.__name__}-{mistake.__name__}-{scope}"
            marks = [] if name in USUAL_ROWS else [pytest.mark.long(part="mistakes")]
            yield pytest.param(shape, mistake, scope, shape in unprotected, remedy, id=name, marks=marks)


@pytest.mark.parametrize("shape, mistake, scope, founds_again, remedy", list(rows()))
def test_hints_bring_the_routers_back(shape, mistake, scope, founds_again, remedy, network):
    fleet = shape(network)
    fleet.start_routers()
    victims = {"first": fleet.members[:1], "last": fleet.members[-1:]}.get(scope, fleet.members[:])
    if mistake in (start_removed, wipe_removed):
        for number in victims:
            fleet.replace(number, number + 4)
    done("snapshot", "save", "newest.snapshot")
    if scope == "all":
        fleet.stop(*victims)
    for number in victims:
        fleet.stop(number)
        mistake(fleet, number)
        fleet.await_log(number, "^error: |controller started|waiting for the cluster")
    if founds_again:
        assert_the_second_cluster_is_named(fleet, victims[0])
    else:
        assert_no_second_cluster(fleet, victims)
    remedy(fleet, victims)
    fleet.await_routers()


def assert_the_second_cluster_is_named(fleet, number):
    (second,) = until("a second cluster forms", fleet.other_clusters)
    assert second in said("check")
    until("its own check warns", lambda: "routers_foreign" in fleet.ask(number, "check").stdout)
    for router in ROUTERS:
        until("the router names it", lambda router=router: second in said("status", "--home", router))


def assert_no_second_cluster(fleet, victims):
    for number in victims:
        fleet.restart_if_it_failed(number)
    # Founders repeat their attempt at least every five seconds, after a sole founder has listened for four.
    time.sleep(10)
    assert not fleet.other_clusters()


@pytest.mark.long(part="mistakes")
@pytest.mark.parametrize("mistake", ["wipe_data", "wipe_home", "other_user", "reset"])
def test_invitation_of_a_restore_is_used_again(mistake, network):
    """Host 9 has restored a snapshot, and its command still names both files. Its cluster has changed since."""
    fleet = one(network)
    done("snapshot", "save", "newest.snapshot")
    fleet.stop(1)
    fleet.restore(9)
    fleet.invite(7, 8)
    fleet.await_voters(3)
    done("cluster", "services", "set", "later", f"{host(7)}:80")
    epoch = report("cluster", "status")["epoch"]
    line = fleet.lines[9]
    fleet.stop(9)
    if mistake == "reset":
        fleet.type_on(9, "pilothouse controller reset")
    elif mistake != "other_user":
        shutil.rmtree(fleet.home(9) / {"wipe_data": "data", "wipe_home": ""}[mistake])
    fleet.start(9, line, "root" if mistake == "other_user" else "alice")
    fleet.await_log(9, "join as a new controller")

    # A service manager repeats the start, also while the other controllers are down.
    fleet.stop(7, 8, 9)
    fleet.start(9, line, fleet.users[9])
    fleet.await_log(9, "has already restored its snapshot|controller started")
    assert "restored the snapshot" not in fleet.log(9)
    for number in 7, 8:
        fleet.start(number)
    until("a leader", lambda: report("cluster", "status")["leader"])
    join_again(fleet, [9])
    fleet.await_voters(3)
    assert report("cluster", "status")["epoch"] == epoch and "later" in done("cluster", "services", "show")


def test_one_founder_is_missing(network):
    fleet = Fleet(network, [1, 2, 3], started=[1, 2])
    missing = f"waiting for controller 3: https://{host(3)}:7001"
    for number in 1, 2:
        until("status", lambda number=number: missing in " ".join(fleet.ask(number, "status").stdout.split()))
    assert missing in said("cluster", "status") and missing in said("check")

    # The third host now reaches the first, but not the other way round.
    network.on(1).far(sh, f"ip rule add to {host(3)} ipproto tcp dport 7001 prohibit")
    fleet.start(3)
    assert "controller 1 answers, but has not enlisted" in fleet.await_log(3, r"not formed yet[^\n]*")
    assert missing in said("check")
    network.on(1).far(sh, "ip rule delete prohibit")
    fleet.await_voters(3)


@pytest.mark.long(part="mistakes")
def test_firewall_leaves_one_controller(network):
    fleet = three(network)
    fleet.start_routers()
    for number in 1, 3:
        fleet.beside_the_routers(f"ip route add prohibit {host(number)}")
    warning = "been able to use only controller 2 for 60 s"
    until("the warning", lambda: warning in said("check"), 150)
    for command in ["check"], ["check", "--routers"], ["events"]:
        assert warning in said(*command) and pilothouse(*command).returncode == 0
    assert "cannot connect" in said("routers", "show", "edge-2", "--live")
    fleet.beside_the_routers(f"ip route delete prohibit {host(1)}")
    until("its end", lambda: warning not in said("check"))


@pytest.mark.long(part="mistakes")
def test_slow_rolling_restart_raises_no_warning(network):
    fleet = three(network)
    fleet.start_routers()
    # The routers have only one controller for longer than the warning waits.
    done("cluster", "drain", "1", "--yes", "--accept-risk", "strand-routers")
    until("controller 3 leads", lambda: said("cluster", "transfer", "--to", "3") and report("cluster", "status")["leader"] == 3)
    fleet.stop(2)
    time.sleep(70)
    fleet.start(2)
    done("cluster", "undrain", "1")
    for number in fleet.members:
        done("check", "--wait")
        fleet.stop(number)
        assert "routers_dependent" not in fleet.log(number)
        fleet.start(number)
    time.sleep(70)
    assert "routers_dependent" not in done("events", "-o", "json")


@pytest.mark.long(part="mistakes")
def test_routers_cannot_reach_a_new_address(network):
    fleet = one(network)
    fleet.start_routers()
    done("cluster", "set-address", "1", "--router", "https://localhost:7002", "--wait")
    until("the warning", lambda: "depends on the former address" in said("check", "--routers"))
    done("cluster", "set-address", "1", "--router", f"https://{host(1)}:7002", "--wait")
    until("its end", lambda: "address_outdated" not in said("check", "--routers"))


@pytest.mark.long(part="mistakes")
def test_operator_gives_the_cluster_up(network):
    fleet = grown(network)
    fleet.start_routers()
    fleet.stop(1, 2, 3)
    wipe_data(fleet, 1)
    sh(*commands_in(fleet.await_log(1, "give the cluster up.*`rm [^`]*`")))
    fleet.start(1)
    fleet.await_log(1, "pilothouse cluster restore")
    (fleet.cluster,) = until("the new cluster", fleet.other_clusters)
    assert "delete `cluster-id`" in said("check")
    sh("rm .config/pilothouse/cluster-id")
    for router in ROUTERS:
        fleet.stop(router)
        trust = re.search("`(pilothouse router trust --cluster) ID`", RECOVERY)[1]
        sh(f"{trust} {fleet.cluster} --home {router}")
        fleet.start_router(router)
    fleet.await_routers()
    until("the warning ends", lambda: "routers_foreign" not in said("check"), 30)


@pytest.mark.long(part="mistakes")
def test_home_of_the_last_release_gains_the_record(network):
    fleet = grown(network, binary=OLDER)
    # These routers enroll with a token and with controllers of that release.
    fleet.start_routers()
    for binary in "pilothouse", OLDER:
        fleet.stop(1)
        fleet.start(1, f"{binary} controller run")
        until("it serves", lambda: fleet.ask(1, "health").returncode == 0)
        until("the record", (fleet.home(1) / "history.toml").exists)
    assert report("cluster", "status")["cluster_id"] == fleet.cluster
    fleet.stop(1, 2, 3)
    shutil.rmtree(fleet.home(1) / "data")
    fleet.start(1, "pilothouse controller run")
    fleet.await_log(1, "has been a member of a cluster")


def give_address(fleet, number, new):
    fleet.network.on(number).far(sh, f"ip address flush dev wire && ip address add {host(new)}/16 dev wire")
    sh("ip neighbour flush all")
    for other in fleet.network.hosts.values():
        other.far(sh, "ip neighbour flush all")


def edit_address(fleet, number, old, new):
    """Changes `advertise`, and the controller's own entry in `initial_members`. Its name stays."""
    config = fleet.home(number) / "controller.toml"
    config.write_text(config.read_text().replace(f"//{host(old)}:", f"//{host(new)}:"))


def await_clean_check():
    until("check has no finding", lambda: not check_findings(), 90)


def write_on_the_first_alone(fleet):
    """Stalls the followers, and lets a router register. Returns whether that was within the leader's lease."""
    for number in 2, 3:
        fleet.processes[number].send_signal(signal.SIGCONT)
    until("controller 1 leads", lambda: pilothouse("cluster", "transfer", "--to", "1").returncode == 0)
    fleet.stop("edge-2")
    for number in 2, 3:
        fleet.processes[number].send_signal(signal.SIGSTOP)
    fleet.start_router("edge-2")
    time.sleep(4)
    return report("cluster", "status")["members"][0]["lag_entries"] > 0


@pytest.mark.parametrize(
    "is_first_ahead",
    [
        pytest.param(False, id="equal_logs"),
        pytest.param(True, id="beside_the_longest_log"),
    ],
)
def test_two_hosts_swap_their_addresses(network, is_first_ahead):
    fleet = three(network)
    fleet.start_routers()
    # This is a typing error as long as the owner answers there.
    assert "is taken by controller 3" in said("cluster", "set-address", "2", "--peer", f"https://{host(3)}:7001")
    if is_first_ahead:
        # Only controller 1 can then be elected, and it must find the others at addresses that it does not list.
        until("an entry that only controller 1 has", lambda: write_on_the_first_alone(fleet), 120)
        for number in 2, 3:
            fleet.processes[number].kill()
    fleet.stop(2, 3)
    now_at = {2: 3, 3: 2}
    for number, new in now_at.items():
        give_address(fleet, number, new)
    for number in now_at:
        fleet.start(number)
    steps = []

    def follow_the_next_hint():
        text = said("check")
        if command := re.search("`pilothouse (cluster set-address \\d [^`]*)`", text):
            if pilothouse(*command[1].split()).returncode == 0:
                steps.append("command")
        elif edit := re.search(r"edit controller.toml on (\S+): .*? entry of controller (\d)", text):
            number = int(edit[2])
            assert edit[1] == host(now_at[number])
            if number not in steps:
                fleet.stop(number)
                edit_address(fleet, number, number, now_at[number])
                fleet.start(number)
                steps.append(number)
        elif edit := re.search(r"controller (\d) is configured to advertise .*? in its controller.toml", text):
            number = int(edit[1])
            fleet.stop(number)
            edit_address(fleet, number, number, now_at[number])
            fleet.start(number)
            steps.append(number)
        return {2, 3, "command"} <= set(steps)

    until("the hints lead to both files and one command", follow_the_next_hint, 120)
    assert steps[0] != "command" and steps.count("command") == 1, steps
    fleet.await_routers()
    await_clean_check()
    assert [member["peer"] for member in report("cluster", "status")["members"]] == [[f"https://{host(at)}:7001"] for at in (1, 3, 2)]


def test_all_hosts_are_renumbered(network):
    """The four steps of the manual. No command that `check` prints may undo one."""
    fleet = three(network)
    fleet.start_routers()

    def type_step(name, number):
        block = from_the_manual(name, {1: number}, page=CONTROLLERS)
        sh(block.replace("10.0.1.1", host(number + 10)).replace("set-address 1", f"set-address {number}"))

    def await_reminders(offset):
        spare = [f"also lists controller {number} at https://{host(number + offset)}:7001" for number in fleet.members]

        def has_only_reminders():
            findings = check_findings()
            assert not re.search(r"set-address \d", str(findings))
            return len(findings) == len(spare) and all(reminder in str(findings) for reminder in spare)

        until("the reminders", has_only_reminders)
        done("check")

    for number in fleet.members:
        type_step("list-both", number)
    assert "firewall" not in said("check")
    await_reminders(10)
    type_step("await-routers", 1)
    fleet.stop(1, 2, 3)
    client = pathlib.Path(".config/pilothouse/client.toml")
    for number in fleet.members:
        give_address(fleet, number, number + 10)
        edit_address(fleet, number, number, number + 10)
        client.write_text(client.read_text().replace(f"//{host(number)}:", f"//{host(number + 10)}:"))
        fleet.start(number)
    fleet.await_routers()
    await_reminders(0)
    for number in fleet.members:
        type_step("keep-new", number)
    fleet.await_routers()
    await_clean_check()


@pytest.mark.long(part="mistakes")
def test_firewall_blocks_a_second_address(network):
    """Unlike the spare address of a renumbering, this one is in use."""
    fleet = three(network)
    first, second = (f"https://{host(number)}:7002" for number in (2, 12))
    network.on(2).far(sh, f"ip address add {host(12)}/16 dev wire")
    fleet.stop(2)
    config = fleet.home(2) / "controller.toml"
    config.write_text(config.read_text().replace(f'"{first}"', f'"{first}", "{second}"'))
    fleet.start(2)
    done("check", "--wait")
    done("cluster", "set-address", "2", "--router", first, "--router", second)
    await_clean_check()
    network.on(1).far(sh, f"ip route add blackhole {host(12)}")
    assert f"{host(1)} does not reach the router port of controller 2 at {second}" in said("check")


def test_disk_runs_out_of_inodes(network):
    sh("mkdir host-1 && mount -t tmpfs -o size=1g,nr_inodes=2000 none host-1")
    # This file system reports no inodes at all, as btrfs does.
    sh("mkdir host-2 && mount -t tmpfs -o size=1g,nr_inodes=0 none host-2")
    fleet = three(network)
    await_clean_check()
    sh("mkdir host-1/litter && cd host-1/litter && (seq 2000 | xargs touch || true)")
    until("the warning", lambda: re.search(r"disk of controller 1 is filling up: \d+ MiB and only 0 inodes", said("check")))
    assert "controller 2 is filling up" not in said("check")
    assert "only 0 inodes are free" in fleet.ask(1, "check", "--pre").stdout
    fleet.processes[1].kill()
    fleet.processes[1].wait()
    fleet.start(1)
    fleet.await_log(1, "^error: .*has no free inodes")
    shutil.rmtree("host-1/litter")
    fleet.start(1)
    await_clean_check()
