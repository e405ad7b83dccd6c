"""No output of a router leads a client to a standby, whatever the router and its controllers know.

standbys.py BINARY [WORD…] [--long --older=BINARY]

`STATES` is the oracle. The cases of `--long` need PostgreSQL under Patroni, and Prometheus.
"""

import collections
import concurrent.futures
import contextlib
import json
import os
import pathlib
import re
import shutil
import ssl
import sys
import threading
import time
import urllib.parse
import urllib.request

import hosts
from cluster import OLDER, Cluster
from fronts import done, report
from hosts import BINARY, PORTS, start, until
from loads import Load, Postgres, plain
from scripted import (
    PORT,
    STEADY,
    Server,
    addresses,
    check,
    refused,
    run,
    server_of,
    succeed,
)
from servers import NUMBERS, Patroni, get, host, query

# The only server that clients may reach in each state. `db` checks roles, and server 2 is its primary at first. In `ldap`
# both servers pass, and server 2 is the backup. The plain service `web` must have all three servers in every state.
STATES = """
    state                             | db   | ldap
    first_start                       | 2    | 1
    enrolled_and_controllers_down     | 2    | 1
    damaged_file_and_controllers_down | none | none
    kind_changed_after_the_last_list  | none | none
    controllers_down                  | 2    | 1
    restart_and_controllers_down      | 3    | 2
    disk_not_mounted                  | none | none
    older_folder_below_the_disk       | none | none
    kind_changed_on_the_missing_disk  | none | none
    no_server_has_ever_passed         | none | none
    no_server_passes_any_more         | 2    | 1
    all_servers_pass_from_the_start   | 1    | 1
    active_server_returns             | 3    | 2
    check_lost_in_a_restart           | 2    | 1
    check_lost_in_a_restore           | none | 1
    outdated_controller_starts_alone  | 3    | 2
    older_snapshot_is_refused         | 3    | 2
    older_snapshot_is_accepted        | 2    | 2
    snapshot_predates_the_primary     | 2    | 1
    older_data_of_the_only_controller | 2    | 2
"""
SERVICES = {"db": 7100, "ldap": 7101, "web": 7102}
ROLE_CHECK = '--check=db={url="http://{address}/primary", primary=true, timeout_s=3}'
OWN_TEMPLATE = """{% for name, servers in services | items %}{% for one in servers -%}
{{ name }} {{ kinds[name] }} {{ one.ip }} {{ "yes" if one.primary else "no" }}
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
"""
HAPROXY = "defaults\n mode tcp\n timeout connect 2s\n timeout client 1h\n timeout server 1h\n"
HAPROXY += "frontend db\n bind 127.0.0.1:7200\n default_backend db\n"
LDAP_PORT = 389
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
    assert len(servers) == (2 if service == "ldap" else 3), view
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


def in_files(service):
    return {
        "HTTP API": in_json(get(f"http://{HTTP}/api/v1/controllers"), service),
        "JSON file": in_json(json.loads(read("list.json")), service),
        "on_change": in_json(json.loads(read("copy.json")), service),
        "HAProxy": numbers_in(read("backends.cfg").split(f"backend {service}\n")[1].split("backend ")[0]),
        "nginx": numbers_in(read("upstreams.conf").split(f"upstream {service} ")[1].split("}")[0]),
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

    def __init__(self, network, numbers=(1,), primaries=(2,), unready=(), ldap_flags="--primary"):
        self.primaries, self.unready = set(primaries), set(unready)
        for number in NUMBERS:
            for port in PORT, LDAP_PORT:
                network.on(number).far(Server, self, number, (host(number), port))
        self.db_flags = [f"--service=db={host(number)}:{PORT}" for number in NUMBERS]
        super().__init__(network, numbers=numbers, flags=lambda _: [*STEADY, *self.db_flags])
        for number in numbers:
            self.restart(number, ROLE_CHECK)
        until("a leader", lambda: run(f"cluster services set web {addresses()} --check tcp").returncode == 0)
        servers = f"{ldap([1])} --backup {ldap([2])}" if ldap_flags else ldap([1, 2])
        succeed(f"cluster services set ldap {servers} {check('ready')} {ldap_flags}")
        if self.primaries:
            until("the primary of db", lambda: any(one["primary"] for one in report("cluster", "services")["services"]["db"]))
            if ldap_flags:
                until_cluster_names("ldap", 1)
        here = os.getcwd()
        pathlib.Path("own.j2").write_text(OWN_TEMPLATE)
        pathlib.Path("haproxy.cfg").write_text(HAPROXY)
        temporaries = "".join(f"{kind}_temp_path {here};" for kind in ("client_body", "proxy", "fastcgi", "uwsgi", "scgi"))
        nginx = f"user root; pid {here}/nginx.pid; events {{}} http {{ access_log off; {temporaries} include {here}/upstreams.conf; }}"
        pathlib.Path("nginx.conf").write_text(nginx)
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
        until("the condition", lambda: "primary_forgotten" in conditions())
        succeed(f"cluster services set ldap --backup {ldap([2])} --primary")
        until("its end", lambda: "primary_forgotten" not in conditions())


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


def state(name, db, ldap):
    def case(network):
        globals()[name](network)
        cells = {"db": db, "ldap": ldap}
        expect(web=set(NUMBERS), **{service: set() if cell == "none" else {int(cell)} for service, cell in cells.items()})

    return case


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
            switchover_fails_no_more_requests_than_the_last_release,
        ]
        CASES = {case.__name__: case for case in LONG}
        hosts.CASES_AT_ONCE = 1
    hosts.enter_case(CASES, hosts.Switch)
    hosts.main(CASES)
