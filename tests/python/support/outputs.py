"""A router with every kind of output, and the servers to which each output leads a client."""

import concurrent.futures
import contextlib
import json
import os
import pathlib
import re
import signal
import socket
import time

from support.cluster import Cluster
from support.fronts import done, report
from support.hosts import sh, start, until
from support.loads import plain
from support.paths import BINARY, ROOT
from support.scripted import PORT, STEADY, Server, addresses, check, run, server_of, succeed
from support.servers import NUMBERS, get, host

SERVICES = {"db": 7100, "ldap": 7101, "web": 7102}
ROLE_CHECK = '--check=db={url="http://{address}/primary", primary=true, timeout_s=3}'
OWN_TEMPLATE = """{% for name, servers in all_servers | items %}{% for one in servers -%}
{{ name }} {{ kinds[name] }} {{ one.ip }} {{ "yes" if one.primary else "no" }}
{% endfor %}{% endfor %}"""
GUIDE = ROOT / "src/guide"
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


def until_cluster_names(service, number):
    def named():
        return [one["address"] for one in report("cluster", "services")["services"][service] if one["primary"]]

    until(f"the primary of {service}", lambda: numbers_in(str(named())) == {number})


def waiting_clients(edge):
    until("the vacancy", lambda: "passing" not in str(get(f"http://{edge.http}/api/v1/controllers")["services"]))
    return [socket.create_connection(("127.0.0.1", edge.port), 30) for _ in range(WAITING_CLIENTS)]
