"""Planned changes under traffic: they say what they do, do no harm, and finish."""

import hashlib
import json
import pathlib
import re
import signal
import ssl
import subprocess
import threading

import pytest

from support.fronts import done, report
from support.hosts import sh, start, until
from support.maintenance import MANUAL, REPLACE, stored
from support.paths import BINARY
from support.scripted import PORT, Edge, Server, Site, addresses, check, clients, refused, run, succeed
from support.servers import NUMBERS, host


def test_rolling_restart_as_printed(cluster):
    succeed(f"cluster services set api {addresses()} {check('ready')}")
    edge = Edge(1, "api")
    edge.until_only(1, 2, 3)
    loop = re.search(r"^for host.*?^done", MANUAL.read_text(), re.DOTALL | re.MULTILINE)[0]
    loop = loop.replace("10.0.0.", host("")).replace("6443", str(PORT))
    commands = f'pilothouse() {{ "{BINARY}" "$@" >&2; }}; ssh() {{ echo "$1"; read; }}; '
    with clients([edge], "/slow") as reached:
        shell = subprocess.Popen(["bash", "-c", commands + loop], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
        for number in NUMBERS:
            assert shell.stdout.readline().strip() == host(number)
            cluster.servers[number].stop()
            # As with systemd, the restart returns before the server listens.
            threading.Timer(2, cluster.start_server, [number]).start()
            print(file=shell.stdin, flush=True)
        assert shell.wait(60) == 0
    assert set(reached) == set(NUMBERS), reached
    edge.until_only(1, 2, 3)


def test_drains_follow_a_fresh_trial(cluster):
    succeed(f"cluster services set api {addresses()} {check('ready', 10)}")
    succeed(f"cluster services drain {addresses([3])}")
    until("verdicts", lambda: cluster.verdicts("api") == ["passing"] * 3)
    cluster.unready = {2, 3}
    for line in f"cluster services drain {addresses([1])}", "cluster drain 1 --yes":
        refused(line, "the last of its servers")
    refused(f"cluster services undrain {addresses([3])} --wait --timeout 2", "nothing was changed")


def test_removed_host_stays_drained(network):
    Site(network)
    succeed(f"cluster services set api {addresses()} {check('ready')}")
    edge = Edge(1, "api")
    succeed("cluster drain 3 --yes")
    with clients([edge]) as reached:
        succeed("cluster remove 3 --yes")
        until("the list without it", lambda: len(edge.status()["sessions"]) == 2)
    assert set(reached) | edge.spread() == {1, 2}, reached
    succeed(f"cluster services undrain {addresses([3])}")
    edge.until_only(1, 2, 3)


def test_equal_writer_takes_over(cluster):
    succeed(f"cluster services set db {addresses()} {check('primary')} --primary")
    edge = Edge(1, "db")
    refused(f"cluster services drain {addresses([1])}", "switch over first")
    cluster.primaries = {1, 2}
    succeed(f"cluster services drain {addresses([1])}")
    edge.until_only(2)


def test_dead_primary_stays_until_it_has_a_successor(cluster):
    succeed(f"cluster services set db {addresses()} {check('primary')} --primary")
    cluster.servers[1].stop()
    until("the outage", lambda: cluster.verdicts("db") == ["failing"] * 3)
    line = f"cluster services set db {addresses([2, 3])}"
    refused(line, "switch over first")
    cluster.primaries = {2}
    succeed(line)


def test_readers_fall_back_to_the_primary(network):
    Site(network)
    succeed(f"cluster services set db {addresses([1, 2])} {check('primary')} --primary")
    succeed(f"cluster services set db-ro {addresses([1, 2])} {check('replica')}")
    edge = Edge(1, "db-ro", further=["--forward=db=127.0.0.1:7200"])
    edge.until_only(2)
    succeed(f"cluster services drain {addresses([2])}")
    edge.until_only(1)
    shown = done("status", "--home", edge.home)
    assert "fallback" in shown and "no working server" not in shown, shown


@pytest.mark.alone
def test_ten_services_are_replaced(cluster, network):
    succeed(f"cluster services set db {addresses()} {check('primary')} --primary")
    succeed(f"cluster services set db-ro {addresses()} {check('replica')}")
    # Nothing listens on the last port.
    for port in range(8001, 8009):
        for number in [*NUMBERS, 4] if port < 8008 else []:
            network.on(number).far(Server, cluster, number, (host(number), port))
        succeed(f"cluster services set web-{port} {addresses().replace(str(PORT), str(port))}")
    succeed(f"cluster services drain {host(1)}:8002")
    refused(f"cluster services set more {addresses()}", "33 addresses")
    readers, writers, others = Edge(1, "db-ro"), Edge(2, "db"), Edge(3, "web-8001")
    with clients([readers, others]) as reached:
        cluster.add_controller(4)
        first = start("replace", BINARY, *REPLACE.split())
        log = pathlib.Path("replace.log")
        until("the wait for a server", lambda: f"because {host(4)}:{PORT}" in log.read_text())
        cluster.start_server(4)
        until("the wait for a switchover", lambda: "switch over first" in log.read_text())
        first.send_signal(signal.SIGINT)
        assert first.wait(30) != 0
        assert re.search("done: .*left: .*the same line", log.read_text(), re.DOTALL), log.read_text()
        cluster.primaries = {4}
        succeed(REPLACE)
    assert None not in reached, reached
    writers.until_only(4)
    readers.until_only(2, 3)
    others.until_only(2, 3, 4)
    assert [[at.split(":")[0] for at in service] for service in stored().values()] == [[host(2), host(3), host(4)]] * 10
    assert "nothing is left to do" in succeed(REPLACE).stderr


def test_replacement_without_room_is_refused_first(cluster):
    for number in range(10):
        succeed(f"cluster services set web-{number} {addresses()}")
    cluster.start_server(4)
    cluster.add_controller(4)
    before = stored()
    hint = refused(REPLACE, "40 addresses").stderr
    assert stored() == before
    for line in re.findall("pilothouse (cluster services set .*)", hint):
        succeed(line)
    succeed(REPLACE)


def test_replacement_asks_about_lost_settings_first(cluster):
    succeed(f"cluster services set api {addresses()}")
    cluster.start_server(4)
    cluster.add_controller(4)
    until("the new member", lambda: len(report("cluster", "status")["members"]) == 4)

    def copy_backups_on(number):
        cluster.kill_controller(number)
        cluster.start_controller(number, "--set=backup.after_save=sync")
        succeed("check --wait")

    copy_backups_on(1)
    before, unconfirmed = stored(), REPLACE.removesuffix(" --yes")
    answer = run(unconfirmed)
    assert answer.returncode == 2 and "copy the table [backup]" in answer.stderr, answer
    assert stored() == before
    assert report("cluster", "status")["failure_tolerance"] == 1
    assert "copy the table [backup]" in succeed(f"{unconfirmed} --dry-run").stderr
    copy_backups_on(4)
    assert "copy the table" not in succeed(unconfirmed).stderr


def test_dry_run_of_a_replacement_foresees_the_tolerance(cluster):
    cluster.add_controller(4)
    until("the new member", lambda: len(report("cluster", "status")["members"]) == 4)

    def foresees(figures):
        shown = succeed(f"{REPLACE} --dry-run").stdout
        assert f"failure tolerance: {figures} afterwards" in shown, shown

    foresees("1 now, 1")
    succeed("cluster drain 2 --yes")
    foresees("0 now, 0")
    succeed("cluster undrain 2")
    succeed("cluster drain 1 --yes")
    foresees("0 now, 1")
    succeed("cluster undrain 1")
    cluster.kill_controller(1)
    until("the loss", lambda: "down" in [member["state"] for member in report("cluster", "status")["members"]])
    foresees("0 now, 1")
    succeed(REPLACE)
    assert report("cluster", "status")["failure_tolerance"] == 1


def test_changes_show_their_difference(network):
    Site(network)
    table = '{url="http://{address}/ready", liveness_url="http://{address}/live?key=secret"}'
    succeed(f"cluster services set api {addresses()} --check '{table}'")
    line = f"cluster services set api {addresses([1, 2])} --check http://{{address}}/ready"
    planned = succeed(f"{line} --dry-run").stdout
    differences = json.loads(succeed(f"{line} -o json").stdout)["differences"]
    until("the audit entry", lambda: "- server" in sh("grep -h audit controller-*.log"))
    for text in planned, str(differences), sh("grep -h audit controller-*.log"):
        assert f"- server {addresses([3])}" in text and "- check.liveness_url" in text and "secret" not in text, text

    ca = next(pathlib.Path().rglob("ca-controllers.pem"))
    fingerprint = hashlib.sha256(ssl.PEM_cert_to_DER_cert(ca.read_text())).hexdigest()
    table = f'{{url="https://{{address}}/", ca="{ca}"}}'
    assert fingerprint in succeed(f"cluster services set tls [::1]:9 --check '{table}'").stdout
    shown = done("cluster", "services", "show")
    for line in shown.splitlines():
        again = subprocess.check_output(["bash", "-O", "failglob", "-c", line.replace("pilothouse", str(BINARY), 1) + " -o json"])
        assert not json.loads(again)["changed"], line


def test_unset_reaches_a_controller_that_is_down(cluster):
    cluster.kill_controller(2)
    cluster.start_controller(2, "--service", f"api={addresses([2])}")
    edge = Edge(1, "api")
    edge.until_only(2)
    succeed(f"cluster services set api {addresses()}")
    edge.until_only(1, 2, 3)
    cluster.kill_controller(3)
    succeed("cluster services unset api")
    edge.until_only(2)
