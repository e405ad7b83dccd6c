"""No output of a router leads a client to a standby, whatever the router and its controllers know. `STATES` is the oracle."""

import contextlib
import os
import pathlib
import re
import shutil
import signal
import socket
import threading
import time

import pytest

from support.fronts import report
from support.hosts import sh, start, until
from support.loads import plain
from support.outputs import (
    HAPROXY,
    HTTP,
    OWN_TEMPLATE,
    ROLE_CHECK,
    SERVICES,
    World,
    enroll,
    expect,
    forwarder,
    in_files,
    ldap,
    reached,
    read,
    restore,
    until_cluster_names,
)
from support.paths import BINARY
from support.scripted import addresses, check, refused, run, server_of, succeed
from support.servers import NUMBERS, get, host

# The only servers that clients may reach in each state. `db` checks roles, and server 2 is its primary at first. In `ldap`
# both servers pass, and server 2 is the backup. `web` is plain.
STATES = """
    state                               | db    | ldap | web
    controllers_and_most_routers_return | 3     | 1    | 1 2 3
    first_start                         | 2     | 1    | 1 2 3
    enrolled_and_controllers_down       | 2     | 1    | 1 2 3
    damaged_file_and_controllers_down   | none  | none | 1 2 3
    kind_changed_after_the_last_list    | none  | none | 1 2 3
    controllers_down                    | 2     | 1    | 1 2 3
    restart_and_controllers_down        | 3     | 2    | 1 2 3
    disk_not_mounted                    | none  | none | 1 2 3
    older_folder_below_the_disk         | none  | none | 1 2 3
    older_folder_after_an_upgrade       | none  | none | 1 2 3
    read_only_home_without_its_disk     | none  | none | 1 2 3
    home_was_read_only_during_the_move  | none  | none | 1 2 3
    current_data_is_read_only           | 3     | 2    | 1 2 3
    kind_changed_on_the_missing_disk    | none  | none | 1 2 3
    no_server_has_ever_passed           | none  | none | 1 2 3
    no_server_passes_any_more           | 2     | 1    | 1 2 3
    all_servers_pass_from_the_start     | 1     | 1    | 1 2 3
    active_server_returns               | 3     | 2    | 1 2 3
    drained_server_outlasts_its_backup  | 2     | 2    | 1 2 3
    drained_standby_is_promoted         | 3     | 1    | 1 2
    drained_host_in_a_recovery          | 2     | 1    | 1 2
    haproxy_keeps_a_state_file          | 2     | 1    | 1 2 3
    file_gives_a_stored_service_a_role  | 2     | 1    | 1 2 3
    check_lost_in_a_restart             | 2     | 1    | 1 2 3
    check_lost_in_a_restore             | 2     | 1    | 1 2 3
    outdated_controller_starts_alone    | 3     | 2    | 1 2 3
    older_snapshot_is_refused           | 3     | 2    | 1 2 3
    older_snapshot_is_accepted          | 2     | 2    | 1 2 3
    snapshot_predates_the_primary       | 2     | 1    | 1 2 3
    older_data_of_the_only_controller   | 2     | 2    | 1 2 3
    controllers_are_rolled_back         | 3     | 2    | 1 2 3
    rollback_predates_the_primary       | 2     | 1    | 1 2 3
    router_missed_the_end_of_a_primary  | 2     | 1 2  | 1 2 3
    snapshot_has_the_end_of_a_primary   | 2     | 1 2  | 1 2 3
    older_release_has_ended_a_primary   | 1 2 3 | 1    | 1 2 3
"""
# What a router of release 0.12 saves when only `ldap` has a primary.
PRIMARIES_OF_0_12 = bytes.fromhex("504c5448524f555400060001000000163bea16650a140a046c646170120c31302e392e322e313a333839")


@contextlib.contextmanager
def never(service, *numbers):
    """Fails if a client reaches one of these servers meanwhile."""
    seen, is_over = set(), threading.Event()

    def ask():
        while not is_over.wait(0.002):
            seen.update(reached(service, 1))

    asking = threading.Thread(target=ask, daemon=True)
    asking.start()
    yield
    is_over.set()
    asking.join()
    assert seen and not seen & set(numbers), seen


def conditions():
    return {one["code"] for one in get(f"http://{HTTP}/api/v1/conditions")}


def first_start(network):
    world = World(network)
    with never("db", 1, 3):
        world.serve()


def enrolled_and_controllers_down(network):
    world = World(network)
    world.kill_controller(1)
    world.start_router()


def damaged_file_and_controllers_down(network):
    world = World(network)
    world.kill_controller(1)
    pathlib.Path("edge/data/primaries").write_text("damaged")
    world.start_router()
    until("the condition", lambda: "no_primary" in conditions())
    assert "knows no primary of db, ldap" in run("status --home edge -o json").stdout


def kind_changed_after_the_last_list(network):
    world = World(network, ldap_flags="")
    world.start_router()
    expect(ldap={1, 2})
    held = get(f"http://{HTTP}/api/v1/controllers")["version"]
    succeed(f"cluster services set ldap --backup {ldap([2])} --primary")
    expect(ldap={1})
    assert get(f"http://{HTTP}/api/v1/controllers")["version"] == held
    world.kill_controller(1)
    world.stop_router()
    os.remove("edge/data/primaries")
    world.start_router()


def controllers_down(network):
    World(network).serve().kill_controller(1)
    time.sleep(6)


def restart_and_controllers_down(network):
    world = World(network).serve()
    world.fail_over()
    world.kill_controller(1)
    world.stop_router()
    world.start_router()


def lose_disk(world):
    """The router learns of a failover, and then finds the folder `below` in place of its data."""
    world.fail_over()
    world.kill_controller(1)
    world.stop_router()
    os.rename("disk", "unmounted")
    os.rename("below", "disk")
    world.start_router()


def disk_not_mounted(network):
    world = World(network)
    os.mkdir("disk")
    os.mkdir("below")
    world.set_data_dir("disk")
    lose_disk(world.serve())
    assert os.listdir("disk") == []
    assert "home_differs" in conditions()


def older_folder_below_the_disk(network):
    world = World(network)
    for folder in "disk", "below":
        shutil.copytree("edge/data", folder)
    world.set_data_dir("disk")
    lose_disk(world.serve())


def older_folder_after_an_upgrade(network):
    world = World(network)
    for folder in "disk", "below":
        shutil.copytree("edge/data", folder)
    world.set_data_dir("disk")
    world.serve()
    # The running router now looks like one of a release that counts no starts.
    sh("rm edge/router-starts disk/starts")
    successor = report("router", "upgrade", "--home", "edge")["pid"]

    def stop_successor():
        os.kill(successor, signal.SIGTERM)
        os.waitpid(successor, 0)

    world.router.wait()
    world.stop_router = stop_successor
    lose_disk(world)


def make_read_only(folder):
    sh(f"mount --bind {folder} {folder} && mount -o remount,bind,ro {folder}")


def read_only_home_without_its_disk(network):
    world = World(network)
    os.mkdir("disk")
    os.mkdir("below")
    world.set_data_dir("disk")
    world.serve()
    make_read_only("edge")
    lose_disk(world)


def home_was_read_only_during_the_move(network):
    world = World(network)
    os.mkdir("disk")
    os.mkdir("below")
    world.set_data_dir("disk")
    make_read_only("edge")
    lose_disk(world.serve())


def current_data_is_read_only(network):
    world = World(network).serve()
    world.fail_over()
    world.kill_controller(1)
    world.stop_router()
    make_read_only("edge")
    world.start_router()


def kind_changed_on_the_missing_disk(network):
    world = World(network, ldap_flags="")
    os.mkdir("disk")
    os.mkdir("below")
    world.set_data_dir("disk")
    world.start_router()
    # A reload replaces the agent, which has to know the home too.
    pathlib.Path("own.j2").write_text(OWN_TEMPLATE + "\n")
    succeed("router reload --home edge")
    succeed(f"cluster services set ldap --backup {ldap([2])} --primary")
    succeed("cluster services set web --primary --accept-risk strand-routers")
    expect(ldap={1}, web={1})
    # The home must also forget a primary.
    succeed("cluster services set web --no-primary --accept-risk strand-routers")
    expect(web=set(NUMBERS))
    lose_disk(world)


def no_server_has_ever_passed(network):
    World(network, primaries=(), unready=(1, 2)).start_router()
    until("the condition", lambda: "no_primary" in conditions())
    answer = run("check")
    assert answer.returncode == 1 and "no primary" in answer.stdout, answer
    until("the router's report", lambda: "no_primary" in run("routers show edge -o json").stdout)


def no_server_passes_any_more(network):
    world = World(network).serve()
    world.primaries, world.unready = set(), {1, 2}
    until("the outage", lambda: run("check").stdout.count("has no primary") == 2)


def all_servers_pass_from_the_start(network):
    World(network, primaries=NUMBERS).start_router()


def active_server_returns(network):
    World(network).serve().fail_over()
    with never("ldap", 1):
        time.sleep(35)


def drained_server_outlasts_its_backup(network):
    world = World(network).serve()
    succeed(f"cluster services drain {ldap([1])}")
    expect(ldap={2})
    with never("ldap", 1):
        world.unready = {2}
        until("the outage", lambda: "service_down" in run("check -o json").stdout)
        time.sleep(6)


def drained_standby_is_promoted(network):
    world = World(network).serve()
    succeed("cluster services set db")
    succeed(f"cluster services drain {addresses([3])}")
    world.primaries = {3}


def drained_host_in_a_recovery(network):
    world = World(network, NUMBERS).serve()
    succeed("cluster drain 3 --yes")
    for number in NUMBERS:
        world.kill_controller(number)
    with never("web", 3):
        notes = succeed("controller recover --home c1 --yes").stderr
        world.start_controller(1, ROLE_CHECK)
        until("the recovered controller", lambda: report("cluster", "status")["leader"])
        world.add_controller(4)
        until("a second voter", lambda: run(f"cluster promote {host(4)} --wait --if-needed").returncode == 0)
        expect(web={1, 2})
    assert f"cluster services undrain {addresses([3])}" in notes, notes


def haproxy_keeps_a_state_file(network):
    world = World(network, primaries=())
    main = "global\n stats socket unix@admin.sock level admin\n server-state-file state\n"
    pathlib.Path("stateful.cfg").write_text(main + HAPROXY.replace("defaults\n", "defaults\n load-server-state-from-file global\n"))
    pathlib.Path("state").write_text("1\n")
    world.start_router()
    expect(db=set())
    proxy = start("haproxy", "haproxy", "-f", "stateful.cfg", "-f", "backends.cfg")

    def save_state():
        with socket.socket(socket.AF_UNIX) as admin:
            admin.connect("admin.sock")
            admin.sendall(b"show servers state db\n")
            return pathlib.Path("state").write_text(admin.makefile().read())

    until("HAProxy", save_state)
    world.primaries = {2}
    expect(db={2})
    proxy.kill()
    proxy.wait()
    start("haproxy", "haproxy", "-f", "stateful.cfg", "-f", "backends.cfg")
    until("the primary behind HAProxy", lambda: server_of(plain(7200, 5)) == 2, 20)


def file_gives_a_stored_service_a_role(network):
    world = World(network, has_role_check=False)
    succeed("cluster services set db")
    world.start_router()
    expect(db=set(NUMBERS))
    world.restart(1, ROLE_CHECK)
    expect(db={2})
    refused("cluster services set db --no-primary --accept-risk strand-routers", "controller 1")
    until("the definition", lambda: re.search(r"set db .* --primary", run("cluster services show").stdout))
    with never("db", 1, 3):
        world.restart(1)
        until("the alarm", lambda: "check_lost" in run("check").stdout)
    world.replace_router()


def check_lost_in_a_restart(network):
    world = World(network).serve()
    with never("db", 1, 3):
        world.restart(1)
        until("the alarm", lambda: "check_lost" in run("check").stdout)
        assert run("check").returncode == 1
        world.replace_router()


def check_lost_in_a_restore(network):
    world = World(network).serve()
    succeed("snapshot save old.snapshot")
    with never("db", 1, 3):
        restore(world)
        until("the alarm", lambda: "check_lost" in run("check").stdout)
        until("the restored list", lambda: get(f"http://{HTTP}/api/v1/controllers")["version"].split(".")[0] != "1")
        expect(db={2})
    world.replace_router()


def has_session():
    return any(one["state"] == "active" for one in get(f"http://{HTTP}/api/v1/status")["sessions"])


def outdated_controller_starts_alone(network):
    world = World(network, NUMBERS).serve()
    world.kill_controller(3)
    until("a leader", lambda: run("cluster services set web --check tcp").returncode == 0)
    world.retire_active_server()
    for number in 1, 2:
        world.kill_controller(number)
    until("the end of the sessions", lambda: not has_session())
    with never("ldap", 1):
        world.start_controller(3, ROLE_CHECK)
        until("a session", has_session)
        # It still follows a real switchover.
        world.primaries = {3}
        expect(db={3})


def older_snapshot_is_refused(network):
    world = World(network, NUMBERS).serve()
    succeed("snapshot save old.snapshot")
    world.retire_active_server()
    with never("ldap", 1):
        restore(world, ROLE_CHECK)
        until("the refusal", lambda: "offer_refused" in read("edge.log") and has_session())
        world.primaries = {3}
        expect(db={3})


def older_snapshot_is_accepted(network):
    world = World(network).serve()
    succeed("snapshot save old.snapshot")
    world.retire_active_server()
    with never("ldap", 1):
        restore(world, ROLE_CHECK)
        until("the restored list", lambda: get(f"http://{HTTP}/api/v1/controllers")["version"].split(".")[0] != "1")
        until_cluster_names("ldap", 2)
    world.replace_router()


def snapshot_predates_the_primary(network):
    world = World(network, ldap_flags="")
    succeed("snapshot save old.snapshot")
    succeed(f"cluster services set ldap --backup {ldap([2])} --primary")
    world.serve()
    with never("ldap", 2):
        restore(world, ROLE_CHECK)
        until_cluster_names("ldap", 1)
    world.replace_router()
    with never("ldap", 2):
        # The check of the plain service must not choose a successor.
        world.unready = {1}
        until("the alarm", lambda: "check_lost" in run("check").stdout)
        time.sleep(6)
        world.unready = set()
        assert "several servers" in succeed(f"cluster services set ldap {check('ready')} --dry-run").stderr
        succeed(f"cluster services set ldap --backup {ldap([2])} {check('ready')}")
        until("its end", lambda: "check_lost" not in run("check").stdout)


def older_data_of_the_only_controller(network):
    world = World(network).serve()
    world.kill_controller(1)
    shutil.copytree("c1/data", "below", ignore=shutil.ignore_patterns("*.sock"))
    world.start_controller(1, ROLE_CHECK)
    until("a leader", lambda: run("cluster services set web --check tcp").returncode == 0)
    world.retire_active_server()
    world.kill_controller(1)
    os.rename("c1/data", "unmounted")
    os.rename("below", "c1/data")
    with never("ldap", 1):
        # A service manager repeats a refused start.
        for _ in range(2):
            world.start_controller(1, ROLE_CHECK)
            assert world.controllers[1].wait(60) == 1
        way_out = re.findall(r"`pilothouse\s+(controller\s+recover[^`]*)`", read("controller-1.log"))[-1]
        succeed(f"{way_out} --yes")
        world.start_controller(1, ROLE_CHECK)
        until("the recovered list", lambda: get(f"http://{HTTP}/api/v1/controllers")["version"].split(".")[0] != "1")
        until_cluster_names("ldap", 2)


def controllers_are_rolled_back(network):
    world = World(network, NUMBERS).serve()
    world.copy_controllers()
    world.fail_over()
    with never("ldap", 1):
        world.roll_controllers_back()
        until_cluster_names("ldap", 2)
        time.sleep(6)
    world.replace_router()


def rollback_predates_the_primary(network):
    world = World(network, ldap_flags="")
    world.start_router()
    expect(ldap={1, 2})
    world.copy_controllers()
    succeed(f"cluster services set ldap --backup {ldap([2])} --primary")
    expect(ldap={1})
    with never("ldap", 2):
        world.roll_controllers_back()
        until_cluster_names("ldap", 1)
    world.replace_router()


def controllers_and_most_routers_return(network):
    """Two routers return with the controllers to the time before a failover. The third must not decide for them."""
    world = World(network).serve()
    others = {"second": 7110, "third": 7111}
    for home, port in others.items():
        enroll(home, forwarder("ldap", port))
        router = start(home, BINARY, "router", "run", "--home", home)
        until(home, lambda port=port, home=home: server_of(plain(port, 15)) == 1 and report("routers", "show", home)["registered"])
        router.terminate()
        router.wait()
    world.copy_controllers()
    world.fail_over()
    world.roll_controllers_back()
    until("the alarm", lambda: "primary_forgotten" in conditions())
    expect(ldap={2})
    until_cluster_names("ldap", 1)
    for home in others:
        start(home, BINARY, "router", "run", "--home", home)
    for port in others.values():
        assert until("a client", lambda port=port: server_of(plain(port, 15))) == 1
    until("the end of the poll", lambda: in_files("ldap")["JSON file"] == {1}, 120)
    until("the end of the alarm", lambda: "primary_forgotten" not in conditions())


def end_primary_behind_the_router(world):
    world.serve().stop_router()
    succeed("cluster services set ldap --no-primary --accept-risk strand-routers")
    time.sleep(2)


def router_missed_the_end_of_a_primary(network):
    world = World(network)
    end_primary_behind_the_router(world)
    world.restart(1, ROLE_CHECK)
    world.start_router()


def snapshot_has_the_end_of_a_primary(network):
    world = World(network)
    end_primary_behind_the_router(world)
    succeed("snapshot save old.snapshot")
    restore(world, ROLE_CHECK)
    world.start_router()
    until("the alarm", lambda: "primary_forgotten" in conditions())
    world.replace_router()


def older_release_has_ended_a_primary(network):
    """Leaves the files as release 0.12 does after an operator has deleted the check of `db`."""
    world = World(network).serve()
    world.stop_router()
    world.kill_controller(1)
    os.remove("c1/data/PRIMARIES")
    pathlib.Path("edge/data/primaries").write_bytes(PRIMARIES_OF_0_12)
    world.start_controller(1)
    world.start_router()
    expect(db=set(NUMBERS))
    assert b"db" not in pathlib.Path("edge/router-primaries").read_bytes()
    world.stop_router()
    world.start_router()


def rows():
    for line in STATES.strip().splitlines()[1:]:
        name, *cells = (cell.strip() for cell in line.split("|"))
        servers = {service: set(map(int, cell.replace("none", "").split())) for service, cell in zip(SERVICES, cells)}
        marks = [pytest.mark.gate] if name == "restart_and_controllers_down" else []
        yield pytest.param(globals()[name], servers, id=name, marks=marks)


@pytest.mark.parametrize("reach_state, servers", list(rows()))
def test_outputs_lead_only_to_the_primary(network, reach_state, servers):
    reach_state(network)
    expect(**servers)
