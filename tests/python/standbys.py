"""No output of a router leads a client to a standby, whatever the router and its controllers know.

standbys.py BINARY [WORD…] [--long --older=BINARY]

`STATES` is the oracle. The cases of `--long` need PostgreSQL under Patroni, MariaDB and Prometheus.
"""

import collections
import concurrent.futures
import contextlib
import json
import os
import pathlib
import re
import shutil
import signal
import socket
import ssl
import sys
import threading
import time
import urllib.parse
import urllib.request

import hosts
from cluster import OLDER, Cluster
from fronts import done, report
from hosts import BINARY, PORTS, beside, sh, start, until
from loads import Load, Postgres, plain
from scripted import (
    PORT,
    STEADY,
    Edge,
    Server,
    Site,
    addresses,
    check,
    refused,
    run,
    server_of,
    succeed,
)
from servers import NUMBERS, Patroni, get, host, query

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
SERVICES = {"db": 7100, "ldap": 7101, "web": 7102}
ROLE_CHECK = '--check=db={url="http://{address}/primary", primary=true, timeout_s=3}'
OWN_TEMPLATE = """{% for name, servers in all_servers | items %}{% for one in servers -%}
{{ name }} {{ kinds[name] }} {{ one.ip }} {{ "yes" if one.primary else "no" }}
{% endfor %}{% endfor %}"""
GUIDE = pathlib.Path(__file__).parents[2] / "src/guide"
# What a router of release 0.12 saves when only `ldap` has a primary.
PRIMARIES_OF_0_12 = bytes.fromhex("504c5448524f555400060001000000163bea16650a140a046c646170120c31302e392e322e313a333839")
OWN_HAPROXY_TEMPLATE = """{% for name, servers in services | items %}backend {{ name }}
{% for one in servers %} server s{{ loop.index }} {{ one.address }}
{% endfor %}{% endfor %}"""
OUTPUTS = """
[output]
json_file = "{here}/list.json"
on_change = "cp $CONTROLLER_LIST_FILE {here}/copy.tmp && mv {here}/copy.tmp {here}/copy.json"
[[output.template]]
source = "builtin:haproxy"
destination = "{here}/backends.cfg"
check = "haproxy -c -f {here}/haproxy.cfg -f {here}/backends.cfg"
reload = "echo >> {here}/reloads"
[[output.template]]
source = "builtin:nginx"
destination = "{here}/upstreams.conf"
check = "nginx -t -e stderr -c {here}/nginx.conf"
[[output.template]]
source = "builtin:hosts"
destination = "{here}/names"
[[output.template]]
source = "builtin:prometheus"
destination = "{here}/targets.json"
[[output.template]]
source = "{here}/own.j2"
destination = "{here}/own.txt"
[[output.template]]
source = "{here}/manual.j2"
destination = "{here}/manual.conf"
check = "nginx -t -e stderr -c {here}/manual-nginx.conf"
[[output.template]]
source = "{here}/own-haproxy.j2"
destination = "{here}/own-backends.cfg"
check = "haproxy -c -f {here}/haproxy.cfg -f {here}/own-backends.cfg"
"""
HAPROXY = "defaults\n mode tcp\n timeout connect 2s\n timeout client 1h\n timeout server 1h\n"
HAPROXY += "frontend db\n bind 127.0.0.1:7200\n default_backend db\n"
LDAP_PORT = 389
WAITING_CLIENTS = 200
HTTP = "127.0.0.1:7081"


def ldap(numbers):
    """These servers have a port of their own, because a drain covers every service with that address."""
    return " ".join(f"{host(number)}:{LDAP_PORT}" for number in numbers)


def read(name):
    return pathlib.Path(name).read_text()


def numbers_in(text):
    return {int(number) for number in re.findall(re.escape(host("")) + r"(\d+)", text)}


def usable(kind, servers):
    """`servers` says for each number whether it is the primary. A program that is given all servers chooses by that."""
    return {number for number, is_primary in servers.items() if is_primary or kind == "plain"}


def in_json(view, service):
    servers = {min(numbers_in(one["ip"])): one["primary"] for one in view["services"][service]}
    assert service == "web" or len(servers) == (2 if service == "ldap" else 3), view
    return usable(view["kinds"][service], servers)


def in_targets(service):
    own = [one for one in json.loads(read("targets.json")) if one["labels"]["service"] == service]
    assert len(own) >= 2, own
    servers = {min(numbers_in(one["targets"][0])): one["labels"]["__meta_pilothouse_primary"] == "true" for one in own}
    return usable(own[0]["labels"]["__meta_pilothouse_kind"], servers)


def in_own_template(service):
    own = [line.split() for line in read("own.txt").splitlines() if line.startswith(f"{service} ")]
    assert len(own) >= 2, own
    return usable(own[0][1], {min(numbers_in(ip)): flag == "yes" for _, _, ip, flag in own})


def reached(service, times=6):
    """The servers of clients that overlap, because each may have to wait."""

    def ask(_):
        with contextlib.closing(plain(SERVICES[service], 15)) as connection:
            return server_of(connection)

    with concurrent.futures.ThreadPoolExecutor(times) as pool:
        return set(pool.map(ask, range(times))) - {None}


def in_nginx(file, service):
    return numbers_in(read(file).split(f"upstream {service} ")[1].split("}")[0])


def in_haproxy(file, service):
    return numbers_in(read(file).split(f"backend {service}\n")[1].split("backend ")[0])


def template_of_the_manual():
    """An upstream for each service, with the example of the manual as its body."""
    example = read(GUIDE / "templates.md").partition("## Write your own template")[2].split("```")[1].removeprefix("text")
    assert "services.api" in example, example
    return "".join(f"upstream {name} {{{example.replace('services.api', f'services.{name}')}}}\n" for name in SERVICES)


def jq_of_the_manual(service):
    (line,) = re.findall(r"(?m)^jq .*", read(GUIDE / "agent.md"))
    return line.replace('"db"', f'"{service}"').replace("controllers.json", "list.json")


def in_files(service):
    return {
        "HTTP API": in_json(get(f"http://{HTTP}/api/v1/controllers"), service),
        "JSON file": in_json(json.loads(read("list.json")), service),
        "on_change": in_json(json.loads(read("copy.json")), service),
        "HAProxy": in_haproxy("backends.cfg", service),
        "nginx": in_nginx("upstreams.conf", service),
        "the manual's template": in_nginx("manual.conf", service),
        "own template for HAProxy": in_haproxy("own-backends.cfg", service),
        "hosts": numbers_in(" ".join(line for line in read("names").splitlines() if line.endswith(f" {service}"))),
        "Prometheus": in_targets(service),
        "own template": in_own_template(service),
    }


def expect(**wanted):
    """Waits until the files have these servers, and then tries the forwarders."""

    def files_agree():
        seen.update({service: in_files(service) for service in wanted})
        return all(servers == wanted[service] for service in wanted for servers in seen[service].values())

    seen = {}
    try:
        until(f"all outputs have {wanted}", files_agree)
    finally:
        print(seen)
    assert {service: numbers_in(sh(jq_of_the_manual(service))) for service in wanted} == wanted
    with concurrent.futures.ThreadPoolExecutor() as pool:
        assert dict(zip(wanted, pool.map(reached, wanted))) == wanted
    until("the proxies' checks", lambda: all(one["applied"] and not one["error"] for one in get(f"http://{HTTP}/api/v1/status")["outputs"]))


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


def restore(cluster, *flags):
    """Follows recovery.md on the host of the first controller."""
    for number in cluster.controllers:
        cluster.kill_controller(number)
    cluster.invitations[1] = succeed(f"cluster restore old.snapshot {cluster.peer(1)} --yes").stdout.split()[0]
    succeed("controller reset --home c1 --yes")
    cluster.start_controller(1, "--snapshot", "old.snapshot", *flags)
    until("the restored controller", lambda: report("cluster", "status")["leader"])


def enroll(home, tables, flags=""):
    pathlib.Path("token").write_text(done("token", "create", "--role", "router", "--id", home))
    succeed(f"router enroll --home {home} --token-file token {flags}")
    with open(f"{home}/router.toml", "a") as file:
        file.write(tables)


def forwarder(service, port):
    return f'[[output.forward]]\nservice = "{service}"\nlisten = "127.0.0.1:{port}"\n'


def conditions():
    return {one["code"] for one in get(f"http://{HTTP}/api/v1/conditions")}


class World(Cluster):
    """`db` comes from the controllers' flags, and the other services are stored."""

    def __init__(self, network, numbers=(1,), primaries=(2,), unready=(), ldap_flags="--primary", has_role_check=True):
        self.primaries, self.unready = set(primaries), set(unready)
        for number in NUMBERS:
            for port in PORT, LDAP_PORT:
                network.on(number).far(Server, self, number, (host(number), port))
        self.db_flags = [f"--service=db={host(number)}:{PORT}" for number in NUMBERS]
        super().__init__(network, numbers=numbers, flags=lambda _: [*STEADY, *self.db_flags])
        for number in numbers if has_role_check else ():
            self.restart(number, ROLE_CHECK)
        until("a leader", lambda: run(f"cluster services set web {addresses()} --check tcp").returncode == 0)
        servers = f"{ldap([1])} --backup {ldap([2])}" if ldap_flags else ldap([1, 2])
        succeed(f"cluster services set ldap {servers} {check('ready')} {ldap_flags}")
        if self.primaries and has_role_check:
            until("the primary of db", lambda: any(one["primary"] for one in report("cluster", "services")["services"]["db"]))
            if ldap_flags:
                until_cluster_names("ldap", 1)
        here = os.getcwd()
        pathlib.Path("own.j2").write_text(OWN_TEMPLATE)
        pathlib.Path("haproxy.cfg").write_text(HAPROXY)
        temporaries = "".join(f"{kind}_temp_path {here};" for kind in ("client_body", "proxy", "fastcgi", "uwsgi", "scgi"))
        nginx = f"user root; pid {here}/nginx.pid; events {{}} http {{ access_log off; {temporaries} include {here}/upstreams.conf; }}"
        pathlib.Path("nginx.conf").write_text(nginx)
        pathlib.Path("manual-nginx.conf").write_text(nginx.replace("upstreams.conf", "manual.conf"))
        pathlib.Path("manual.j2").write_text(template_of_the_manual())
        pathlib.Path("own-haproxy.j2").write_text(OWN_HAPROXY_TEMPLATE)
        self.tables = OUTPUTS.format(here=here) + "".join(forwarder(*pair) for pair in SERVICES.items())
        self.home = "edge"
        enroll(self.home, self.tables, f"--http {HTTP}")

    def restart(self, number, *flags):
        self.kill_controller(number)
        self.start_controller(number, *flags)

    def start_router(self):
        self.router = start(self.home, BINARY, "router", "run", "--home", self.home)
        until("the router", lambda: get(f"http://{HTTP}/api/v1/controllers"))

    def stop_router(self):
        self.router.terminate()
        self.router.wait()

    def serve(self):
        self.start_router()
        expect(db={2}, ldap={1})
        return self

    def replace_router(self):
        self.stop_router()
        self.home = "new"
        enroll(self.home, self.tables, f"--http {HTTP}")
        self.start_router()

    def fail_over(self):
        self.primaries, self.unready = {3}, {1}
        expect(db={3}, ldap={2})
        self.unready = set()

    def retire_active_server(self):
        """The operator makes the backup of `ldap` its active server, and drains the former one."""
        succeed(f"cluster services set ldap --backup {ldap([1])}")
        succeed(f"cluster services drain {ldap([1])}")
        expect(ldap={2})

    def copy_controllers(self):
        """Like snapshots of their hosts' disks."""
        time.sleep(2)
        for process in self.controllers.values():
            process.send_signal(signal.SIGSTOP)
        for number, process in self.controllers.items():
            sh(f"cp -a c{number} c{number}.copy")
        for process in self.controllers.values():
            process.send_signal(signal.SIGCONT)

    def roll_controllers_back(self):
        for number in self.controllers:
            self.kill_controller(number)
            sh(f"rm -r c{number} && mv c{number}.copy c{number}")
        for number in self.controllers:
            self.start_controller(number, ROLE_CHECK)

    def set_data_dir(self, path):
        config = pathlib.Path("edge/router.toml")
        config.write_text(re.sub(r"(?m)^data_dir = .*", f'data_dir = "{os.path.abspath(path)}"', config.read_text()))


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


def until_cluster_names(service, number):
    def named():
        return [one["address"] for one in report("cluster", "services")["services"][service] if one["primary"]]

    until(f"the primary of {service}", lambda: numbers_in(str(named())) == {number})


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


def state(name, *cells):
    def case(network):
        globals()[name](network)
        expect(**{service: set(map(int, cell.replace("none", "").split())) for service, cell in zip(SERVICES, cells)})

    return case


def greeting_of(connection):
    try:
        return connection.recv(1)
    except OSError as error:
        return str(error)


def waiting_clients(edge):
    until("the vacancy", lambda: "passing" not in str(get(f"http://{edge.http}/api/v1/controllers")["services"]))
    return [socket.create_connection(("127.0.0.1", edge.port), 30) for _ in range(WAITING_CLIENTS)]


def waiting_clients_reach_a_successor_that_speaks_first(network):
    """The successor has MariaDB's backlog, and needs a millisecond for each client."""
    site = Site(network)
    listeners = {number: network.on(number).far(socket.create_server, (host(number), 25)) for number in (1, 2)}
    listeners[2].listen(80)

    def greet():
        while True:
            with listeners[2].accept()[0] as connection:
                connection.sendall(b"2")
            time.sleep(0.001)

    beside(greet)
    succeed(f"cluster services set mail {host(1)}:25 {host(2)}:25 --primary --check http://{{host}}:{PORT}/primary")
    edge = Edge(0, "mail")
    site.primaries = set()
    waiting = waiting_clients(edge)
    site.primaries = {2}
    greetings = collections.Counter(map(greeting_of, waiting))
    assert greetings == {b"2": WAITING_CLIENTS}, greetings


def start_mariadb(network, number):
    """Its backlog is MariaDB's default, which would grow with `max_connections`."""
    folder = os.path.abspath(f"mariadb-{number}")
    options = ["--no-defaults", f"--datadir={folder}", "--skip-name-resolve", "--innodb-log-file-size=8M"]
    sh(f"mariadb-install-db {' '.join(options)} --user=mysql --skip-test-db")
    options += [f"--socket={folder}/socket", f"--server-id={number}", "--read-only", "--back-log=80", "--max-connections=400"]
    network.on(number).far(start, f"mariadb-{number}", "setpriv", "--reuid=mysql", "--regid=mysql", "--clear-groups", "mariadbd", *options)
    until("MariaDB", lambda: sh(f"mariadb -S {folder}/socket -e 'create user app; select 1'"))


def ask_mariadb(connection):
    """Logs in without a password, and returns the server's id and whether it is read-only."""
    stream = connection.makefile("rb")

    def receive():
        header = stream.read(4)
        return stream.read(int.from_bytes(header[:3], "little"))

    def send(number, packet):
        connection.sendall(len(packet).to_bytes(3, "little") + bytes([number]) + packet)

    try:
        receive()
        send(1, (0x8200).to_bytes(4, "little") + bytes([0, 0, 0, 1, 45]) + bytes(23) + b"app\0\0")
        receive()
        send(0, b"\x03select concat(@@server_id, ' ', @@read_only + 0)")
        row = [receive() for _ in range(5)][3]
        send(0, b"\x01")
    except OSError as error:
        return str(error)
    finally:
        stream.close()
        connection.close()
    return row[1:].decode()


def no_waiting_client_of_mariadb_is_lost(network):
    for number in 1, 2:
        start_mariadb(network, number)

    def set_read_only(number, value):
        sh(f"mariadb -S mariadb-{number}/socket -e 'set global read_only = {value}'")

    set_read_only(1, 0)
    command = "mariadb -h $SERVICE_HOST -u app -Ne 'select @@read_only + 0' | grep -qx 0"
    flags = [*STEADY, f"--service=sql={host(1)}:3306", f"--service=sql={host(2)}:3306"]
    Cluster(network, flags=lambda _: [*flags, f'--check=sql={{command="{command}", primary=true, timeout_s=3}}'])
    edge = Edge(0, "sql")
    until_cluster_names("sql", 1)
    longest_s = 0
    for former, successor in [(1, 2), (2, 1)] * 5:
        time.sleep(4)
        set_read_only(former, 1)
        waiting = waiting_clients(edge)
        began = time.monotonic()
        set_read_only(successor, 0)
        with concurrent.futures.ThreadPoolExecutor(len(waiting)) as pool:
            answers = collections.Counter(pool.map(ask_mariadb, waiting))
        assert answers == {f"{successor} 0": WAITING_CLIENTS}, answers
        longest_s = max(longest_s, time.monotonic() - began)
    return f"all {WAITING_CLIENTS} clients reached the successor in ten switchovers, at most {longest_s:.1f} s after its promotion"


def new_primary_ends_a_wait_and_a_standby_causes_no_reload(network):
    world = World(network).serve()
    view = get(f"http://{HTTP}/api/v1/controllers")
    url = f"http://{HTTP}/api/v1/controllers?after={view['version']}"

    def wait(query=""):
        with urllib.request.urlopen(url + query, timeout=30) as response:
            return json.load(response)

    with concurrent.futures.ThreadPoolExecutor() as pool:
        began = time.monotonic()
        waiting = pool.submit(wait)
        world.primaries = {3}
        assert in_json(waiting.result(), "db") == {3}
        # A request that nothing ends takes 8 s. The second request has missed the change, and says so.
        assert in_json(wait(f"&primaries_tag={view['primaries_tag']}"), "db") == {3}
        assert time.monotonic() - began < 8
    expect(db={3})
    time.sleep(3)
    reloads = read("reloads")
    succeed(f"cluster services set ldap {ldap([1])} --backup {ldap([3])}")
    world.unready = {3}
    until("the new backup", lambda: f"ldap primary {host(3)} no" in read("own.txt"))
    until("its failure", lambda: "failing" in str(get(f"http://{HTTP}/api/v1/controllers")["services"]["ldap"]))
    assert read("reloads") == reloads


def only_the_operator_makes_a_service_plain(network):
    world = World(network).serve()
    world.restart(1, "--check=db=http://{address}/ready")
    until("the alarm", lambda: "check_lost" in run("check").stdout)
    expect(db={2})
    succeed("cluster services set db")
    refused("cluster services unset db", "--no-primary")
    succeed("cluster services set db --no-primary --accept-risk strand-routers")
    succeed("cluster services unset db")
    expect(db=set(NUMBERS))
    world.kill_controller(1)
    world.stop_router()
    world.start_router()
    expect(db=set(NUMBERS))


def lost_check_is_repaired_after_a_switchover(network):
    world = World(network).serve()
    world.restart(1)
    until("the hint", lambda: "services set db --check URL" in run("check -o json").stdout)
    world.primaries = {3}
    refused("cluster services set db --check tcp://{host}:1", "could take the service db down")
    succeed(f"cluster services set db {check('primary')}")
    expect(db={3})


def new_service_takes_the_primary_from_the_check_of_a_file(network):
    world = World(network)
    world.restart(1, ROLE_CHECK, ROLE_CHECK.replace("=db=", "=other="))
    until("a leader", lambda: run("cluster services set web --check tcp").returncode == 0)
    assert "+ primary" in succeed(f"cluster services set other {addresses()}").stdout
    until_cluster_names("other", 2)
    assert "primary" not in succeed(f"cluster services set plain {addresses()}").stdout


def clients_leave_a_backup_on_request(network):
    world = World(network).serve()
    world.fail_over()
    commands = until("the hint", lambda: re.search("`pilothouse (cluster[^`]*) && pilothouse ([^`]*)`", run("check -o json").stdout))
    for command in commands.groups():
        succeed(command)
    expect(ldap={1})


def metrics_name_servers_only_to_known_clients(network):
    world = World(network)
    world.unready = {2}

    def scrape(*certificate):
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
        if certificate:
            context.load_cert_chain(*certificate)
        with urllib.request.urlopen(f"https://{host(1)}:{PORTS['http']}/metrics", timeout=10, context=context) as response:
            return response.read().decode()

    def names(text):
        return collections.Counter(re.findall(r"(?m)^pilothouse_service_\w+", text))

    failing = r'(?m)^pilothouse_service_address_failing\{service="ldap",address="(.*)"\} 1$'
    alias = until("the failing server", lambda: re.findall(failing, scrape()))
    assert re.fullmatch(r"server-[0-9a-f]{8}", *alias)
    assert host("") not in scrape()
    assert report("cluster", "status")["cluster_id"] not in scrape()
    succeed("pki issue viewer prometheus --out viewer")
    known = scrape("viewer/certificate.pem", "viewer/key.pem")
    assert re.findall(failing, known) == [ldap([2])]
    assert names(known) == names(scrape())
    world.restart(1, ROLE_CHECK)
    assert until("the failing server", lambda: re.findall(failing, scrape())) == alias


def shipped_alert_and_panels_work_with_aliases(network):
    world = World(network).serve()
    world.unready = {2}
    shipped = pathlib.Path(__file__).parents[2] / "docker/observability"
    scraped = {"job_name": "pilothouse", "scheme": "https", "tls_config": {"insecure_skip_verify": True}}
    scraped["static_configs"] = [{"targets": [f"{host(1)}:{PORTS['http']}"]}]
    settings = {"global": {"scrape_interval": "1s", "evaluation_interval": "1s"}, "rule_files": [str(shipped / "rules.yaml")]}
    pathlib.Path("prometheus.yaml").write_text(json.dumps(settings | {"scrape_configs": [scraped]}))
    start("prometheus", "prometheus", "--config.file=prometheus.yaml", "--storage.tsdb.path=series", "--web.listen-address=127.0.0.1:9090")

    def series(expression):
        return get("http://127.0.0.1:9090/api/v1/query?" + urllib.parse.urlencode({"query": expression}))["data"]["result"]

    (alert,) = until("the alert", lambda: series('ALERTS{alertname="PilothouseAddressFailing",alertstate="firing"}'), 180)
    assert alert["metric"]["service"] == "ldap" and alert["metric"]["address"].startswith("server-"), alert
    panels = re.findall(r'"expr": (".*?pilothouse_service_address.*?"), "legend', read(shipped / "grafana/dashboards/pilothouse.json"))
    # One panel has a line for each service, and the others for each server.
    assert [len(series(json.loads(panel).replace("$job", "pilothouse"))) for panel in panels] == [3, 8, 8]


def writes(ports):
    """A load whose requests fail on a standby, with an error that says so."""
    return Load(ports, lambda port, timeout_s: Postgres("127.0.0.1", port, timeout_s), lambda client: client.query("insert into t values (1)"), 20, 8)


def start_database(network):
    database = Patroni(network)
    query(host(database.primary()), 5432, "create table t (n int)")
    return database


def start_fronts(binary=BINARY, forwarder_port=7100, proxy_port=7200):
    """One router with a forwarder, and one with HAProxy from the built-in template."""
    here = os.getcwd()
    pathlib.Path("haproxy.cfg").write_text(HAPROXY.replace("7200", str(proxy_port)))
    reload = f"haproxy -D -f {here}/haproxy.cfg -f {here}/backends.cfg -p {here}/pid -sf $(cat {here}/pid 2>/dev/null)"
    enroll("forwarder", forwarder("db", forwarder_port))
    enroll("proxy", f'[[output.template]]\nsource = "builtin:haproxy"\ndestination = "{here}/backends.cfg"\nreload = "{reload}"\n')
    return {home: start(home, binary, "router", "run", "--home", home) for home in ("forwarder", "proxy")}


FRONTS = {"forwarder": 7100, "HAProxy": 7200}
PATRONI_CHECK = '--check=db={url="http://{host}:8008/primary", primary=true}'


def both_write():
    for port in FRONTS.values():
        until(f"a primary behind {port}", lambda port=port: query("127.0.0.1", port, "select pg_is_in_recovery()") == "f")


def no_client_reaches_a_standby_of_postgresql(network):
    database = start_database(network)
    # The first listed server must not be the primary by chance.
    if database.primary() == 1:
        database.switch_over(1)
        database.successor(1)
    flags = [*STEADY, *(f"--service=db={host(number)}:5432" for number in NUMBERS)]
    cluster = Cluster(network, flags=lambda _: flags)
    lines = []

    def restart(numbers, *further):
        for number in numbers:
            cluster.kill_controller(number)
            cluster.start_controller(number, *further)

    @contextlib.contextmanager
    def phase(name):
        load = writes(FRONTS).start()
        yield
        both_write()
        time.sleep(5)
        load.end()
        for (front, kind), requests in load.requests.items():
            errors = collections.Counter(request.error for request in requests)
            assert errors[None] and "read-only" not in str(errors), (name, front, kind, errors)
            lines.append(f"{name}, {front}, {kind} connections: {dict(errors)}")

    restart(NUMBERS, PATRONI_CHECK)
    until_cluster_names("db", database.primary())
    with phase("first start"):
        routers = start_fronts()
    with phase("lost check"):
        restart(NUMBERS)
        until("the alarm", lambda: "check_lost" in run("check").stdout)
    restart(NUMBERS, PATRONI_CHECK)
    until("a snapshot", lambda: run("snapshot save old.snapshot").returncode == 0)
    cluster.kill_controller(3)
    former = database.primary()
    database.switch_over(former)
    until_cluster_names("db", database.successor(former))
    database.primary()
    both_write()
    with phase("all controllers down"):
        for number in 1, 2:
            cluster.kill_controller(number)
        for home, process in routers.items():
            process.terminate()
            process.wait()
            start(home, BINARY, "router", "run", "--home", home)
    with phase("stale controller"):
        cluster.start_controller(3, PATRONI_CHECK)
        for home in routers:
            until("a session", lambda home=home: "active" in run(f"status --home {home} -o json").stdout)
    with phase("restore without the check"):
        restore(cluster)
        until("the refusals", lambda: all("offer_refused" in read(f"{home}.log") for home in routers))
        for number in 2, 3:
            succeed(f"controller reset --home c{number} --yes")
            cluster.add_controller(number)
        for home in routers:
            until("the restored list", lambda home=home: report("status", "--home", home)["held"]["version"]["epoch"] > 1)
    return "\n".join(lines)


@contextlib.contextmanager
def operator_in(folder):
    """Commands use a configuration and a CA of their own meanwhile."""
    before = os.getcwd()
    os.mkdir(folder)
    os.chdir(folder)
    os.environ["HOME"] = os.getcwd()
    yield
    os.chdir(before)
    os.environ["HOME"] = before


def switchover_fails_no_more_requests_than_the_last_release(network):
    """Both releases stand before the same database at the same time."""
    database = start_database(network)
    define = f"cluster services set db {addresses()} --primary --check http://{{host}}:8008/primary"
    with operator_in("older"):
        Cluster(older=NUMBERS, peer=lambda number: f"127.0.0.1:{9000 + 10 * number}")
        succeed(define)
        start_fronts(OLDER, 7300, 7400)
    Cluster()
    succeed(define)
    start_fronts()
    both_write()
    fronts = FRONTS | {"older forwarder": 7300, "older HAProxy": 7400}
    failed = collections.defaultdict(list)
    for _ in range(5):
        former = database.primary()
        load = writes(fronts).start()
        time.sleep(1)
        database.switch_over(former)
        database.successor(former)
        time.sleep(6)
        load.end()
        for front in fronts:
            failed[front].append(load.failed(front, "new") + load.failed(front, "kept"))
    # The phases of two clusters' checks differ by up to an interval, in which 40 requests are due.
    for front in FRONTS:
        assert sum(failed[front]) <= sum(failed[f"older {front}"]) + 40, failed
    return f"failed requests in each switchover, at 40 a second: {dict(failed)}"


if __name__ == "__main__":
    ROWS = [[cell.strip() for cell in row.split("|")] for row in STATES.strip().splitlines()[1:]]
    OTHERS = [
        new_primary_ends_a_wait_and_a_standby_causes_no_reload,
        only_the_operator_makes_a_service_plain,
        waiting_clients_reach_a_successor_that_speaks_first,
        lost_check_is_repaired_after_a_switchover,
        new_service_takes_the_primary_from_the_check_of_a_file,
        clients_leave_a_backup_on_request,
        metrics_name_servers_only_to_known_clients,
    ]
    CASES = {row[0]: state(*row) for row in ROWS} | {case.__name__: case for case in OTHERS}
    hosts.CASES_AT_ONCE = 6
    if "--long" in sys.argv:
        LONG = [
            shipped_alert_and_panels_work_with_aliases,
            no_client_reaches_a_standby_of_postgresql,
            no_waiting_client_of_mariadb_is_lost,
            switchover_fails_no_more_requests_than_the_last_release,
        ]
        CASES = {case.__name__: case for case in LONG}
        hosts.CASES_AT_ONCE = 1
    hosts.enter_case(CASES, hosts.Switch)
    hosts.main(CASES)
