"""Starts daemons one step beside the README: from the example files, without HOME, and behind a firewall or a proxy."""

import contextlib
import json
import os
import pathlib
import re
import socket
import ssl

from support.cluster import Cluster
from support.fronts import done, report
from support.hosts import beside, sh, start, until
from support.loads import plain
from support.paths import BINARY
from support.scripted import PORT, STEADY, Server, refused, run, server_of, succeed
from support.servers import NUMBERS, host

USER = 64242


class Application:
    primaries = unready = frozenset()


def example(role, **values):
    """The example file, with only its addresses and these keys filled in."""
    text = done(role, "example-config").replace("192.0.2.", "10.9.2.")
    for key, value in values.items():
        text = re.sub(f"(?m)^{key} = .*", f"{key} = {json.dumps(value)}", text)
    return text


def start_from(file, machine):
    machine.far(start, file, BINARY, "controller", "run", "--config", file, *STEADY)


def check_lines(file, machine):
    findings = machine.far(report, "check", "--pre", "--config", file)
    return [line for line in findings["checks"] if line["check"] == "advertise"]


def cluster_of_one():
    site = Cluster(numbers=[1], flags=lambda _: STEADY)
    until("a token", lambda: run("token create --prefix edge- --uses 9 --out token").returncode == 0)
    return site


def test_example_files_form_a_cluster(network):
    succeed("pki cluster --dir ca --trust-domain example.org --out tls")
    os.environ["PILOTHOUSE_CONFIG"] = "client.toml"
    pathlib.Path("client.toml").write_text(f"endpoints = ['https://{host(2)}:7003']\ntls.dir = 'tls/admin'\n")
    for number in NUMBERS:
        name = f"controller-{number}"
        text = example("controller", name=name, id=number, data_dir=name, dir=f"tls/{name}")
        text = text.replace(f'= "{host(1)}:', f'= "{host(number)}:')
        pathlib.Path(f"{name}.toml").write_text(text)
        assert check_lines(f"{name}.toml", network.on(number)) == []
        start_from(f"{name}.toml", network.on(number))
    until("the cluster", lambda: report("cluster", "status")["failure_tolerance"] == 1)

    network.on(1).far(Server, Application, 1, (host(1), PORT))
    until("the service", lambda: run(f"cluster services set api {host(1)}:{PORT}").returncode == 0)
    text = example("router", id="router-1", data_dir="router", dir="tls/router-1")
    assert "\nrenew_certificate = false" not in text
    pathlib.Path("router.toml").write_text(text.replace("#forward", "forward"))
    start("router", BINARY, "router", "run", "--config", "router.toml")
    until("a forwarded request", lambda: server_of(plain(6443, 15)) == 1)
    until("the registration", lambda: report("cluster", "status")["routers"] == 1)

    ports = f"--peer {host(4)}:7001 --router {host(4)}:7002 --admin {host(4)}:7003"
    succeed(f"controller join --id 4 --name four --trust-domain example.org --data-dir four --tls-dir keys {ports}")
    succeed("pki issue --dir ca controller 4 --csr keys/request.pem --out issued")
    sh("cp issued/*.pem keys")
    start_from("controller.toml", network.on(4))
    until("the fourth controller", lambda: run(f"cluster add --peer https://{host(4)}:7001 --wait --if-needed").returncode == 0)
    assert len(report("cluster", "status")["members"]) == 4


def test_a_loopback_address_fails_the_check_but_not_the_start(network):
    succeed("pki cluster --dir ca --trust-domain example.org --out tls")
    text = example("controller", data_dir="data", dir="tls/controller-1")
    pathlib.Path("c.toml").write_text(re.sub("(?m)^peer = .*", "", text))
    (warning,) = check_lines("c.toml", network.on(1))
    assert "listen.peer" in warning["hint"], warning
    pathlib.Path("c.toml").write_text(re.sub("(?m)^admin = .*", "", text))
    checked = network.on(1).far(run, "controller check --config c.toml")
    assert checked.returncode == 1 and "fail  advertise" in checked.stdout and "listen.admin" in checked.stdout, checked
    start_from("c.toml", network.on(1))
    until("the start", lambda: network.on(1).far(run, "health --alive --config c.toml").returncode == 0)
    until("the warning", lambda: "listen.admin" in pathlib.Path("c.toml.log").read_text())


def test_commands_work_although_no_follower_can_forward(network):
    for number in NUMBERS:
        network.on(number).far(sh, "ip rule add ipproto tcp dport 7003 prohibit")
    site = Cluster(network, flags=lambda _: STEADY)
    for leader in NUMBERS:
        site.make_leader(leader)
        for attempt in range(3):
            succeed(f"routers ban edge-{leader}-{attempt}")
    refused(f"routers ban edge --endpoint https://{host(1)}:7003", "leader")
    # The leader hands over in the middle of this change.
    succeed("cluster demote 3 --yes")


def terminate_tls(listener, context):
    while True:
        connection, _ = listener.accept()
        with contextlib.suppress(OSError):
            context.wrap_socket(connection, server_side=True).close()


def test_a_proxy_is_not_taken_for_a_wrong_clock():
    cluster_of_one().kill_controller(1)
    sh("openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=proxy -keyout proxy.key -out proxy.crt")
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain("proxy.crt", "proxy.key")
    beside(terminate_tls, until("the port", lambda: socket.create_server(("127.0.0.1", 8011))), context)
    answer = refused("router enroll --token-file token --id edge-1 --home edge", "proxy or load balancer")
    assert "clock" not in answer.stderr, answer


def test_a_reload_refuses_the_missing_directory_of_the_package():
    sh("mount -t tmpfs none /var/lib")
    cluster_of_one()
    start("router", BINARY, "router", "run", "--token-file=token", "--id=edge-1")
    until("the router", lambda: run("health").returncode == 0)
    output = pathlib.Path("/var/lib/pilothouse/outputs/controllers.json")
    with open("/var/lib/pilothouse/router/router.toml", "a") as file:
        file.write(f"[output]\njson_file = '{output}'\n")
    refused("router reload", "create its directory")
    succeed("health")
    output.parent.mkdir()
    succeed("router reload")
    until("the output", output.exists)


def test_each_user_keeps_the_usual_directory():
    """The image's variable is set throughout, and only a user who has no usable home may notice it."""
    cluster_of_one()
    here = os.getcwd()
    pathlib.Path("passwd").write_text(f"root:x:0:0::/root:/bin/sh\nedge:x:{USER}:{USER}::{here}/listed:/bin/sh\n")
    sh("mount -t tmpfs none /var/lib && mount --bind passwd /etc/passwd")
    # Other users may not be allowed to enter the binary's folder.
    sh(f"touch pilothouse && mount --bind {BINARY} pilothouse && chmod 644 token && mkdir -m 777 listed named unit volume")
    starts = [
        (0, "", "/var/lib/pilothouse/router"),
        (USER, "", "listed/.local/state/pilothouse/router"),
        (USER, f"HOME={here}/named", "named/.local/state/pilothouse/router"),
        (USER, f"STATE_DIRECTORY={here}/unit", "unit"),
        (USER + 1, "", "volume/pilothouse/router"),
    ]
    for number, (user, variable, home) in enumerate(starts):
        program = f"setpriv --reuid {user} --regid {user} --clear-groups env -i FALLBACK_STATE_HOME={here}/volume {variable} ./pilothouse"
        start(f"edge-{number}", *program.split(), "router", "run", "--token-file=token", f"--id=edge-{number}")
        until(f"a list in {home}", pathlib.Path(home, "data/list.current").exists)
        until("the status", lambda program=program, number=number: f"edge-{number}" in sh(f"{program} status"))


def test_the_name_of_a_token_file_is_synced_where_that_is_allowed(network):
    cluster_of_one()
    os.mkdir("plain")
    os.mkdir("drop", 0o300)
    limited = "setpriv --bounding-set=-dac_override,-dac_read_search"
    for folder, is_synced in [("plain", True), ("drop", False)]:
        sh(f"strace -fy -e trace=fsync -o calls {limited} {BINARY} token create --id {folder} --out {folder}/token")
        assert pathlib.Path(folder, "token").read_text()
        assert (f"/{folder}>)" in pathlib.Path("calls").read_text()) == is_synced, folder
