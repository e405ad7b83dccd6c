"""Whatever happens while a planned change waits, its exit code 0 means that the next step is safe."""

import json
import signal
import time

from support.fronts import done, report
from support.hosts import sh, until
from support.maintenance import DRAIN, REPLACE, UNDRAIN, Command, connection_to, stored, with_api
from support.scripted import PORT, Edge, Site, addresses, refused, succeed
from support.servers import NUMBERS, host


def test_router_changes_its_controller(network):
    site, edge = with_api(network, "--set=sessions=1")
    (own,) = report("routers", "show", edge.home)["controllers"]
    site.make_leader(own % 3 + 1)
    site.controllers[own].send_signal(signal.SIGSTOP)
    succeed(f"{DRAIN} --wait --endpoint https://{host(own % 3 + 1)}:7003")
    assert edge.spread() == {2, 3}


def test_router_is_switched_off(network):
    _, edge = with_api(network)
    leaving = Edge(2, "api")
    until("its registration", lambda: edge.status()["registered"])
    edge.process.kill()
    waiting = Command("drain", f"{DRAIN} --wait -o json").says("1 router (edge-1)")
    until("the other router to follow", lambda: addresses([1]) not in (shown := succeed("routers show edge-2").stdout) and addresses([2]) in shown)
    leaving.process.kill()
    waiting.ends(0, "not waiting for 1 router (edge-1)")
    assert json.loads(succeed(f"{DRAIN} -o json").stdout)["away"] == {"count": 1, "examples": ["edge-1"]}


def test_template_gets_its_grace(network):
    with_api(network, '--set=output.template=[{source="builtin:haproxy", destination="haproxy.cfg"}]')
    began = time.monotonic()
    assert "cannot report theirs (edge-1)" in succeed(f"{DRAIN} --wait").stdout
    assert time.monotonic() - began >= 30


def test_router_reaches_only_one_server(network):
    _, edge = with_api(network)
    network.on(20).far(lambda: Edge(2, "api").until_only(*NUMBERS))
    for number in 2, 3:
        sh(f"ip rule add to {host(number)} ipproto tcp dport {PORT} prohibit")
    edge.until_only(1)
    until("its report", lambda: [row["routers_down"] for row in report("cluster", "services")["services"]["api"]] == [0, 1, 1])
    for line in DRAIN, f"cluster services set api {addresses([2, 3])}", "cluster drain 1 --yes":
        refused(line, addresses([1]))
    succeed(f"cluster services drain {addresses([2])}")
    assert edge.spread() == {1}


def test_no_controller_can_run_the_check(network):
    site = Site(network, numbers=[1])
    site.kill_controller(1)
    site.start_controller(1, '--check=api={command="./missing $SERVICE_HOST"}')
    succeed("check --wait")
    succeed(f"cluster services set api {addresses([1, 2])}")
    refused(DRAIN, "the last of its servers")
    site.start_server(2)
    succeed(DRAIN)


def test_things_change_during_a_drain(network):
    site, edge = with_api(network)
    kept = connection_to(edge, 1)
    waiting = Command("interrupted", f"{DRAIN} --wait").says("+ drain")
    waiting.process.send_signal(signal.SIGINT)
    waiting.ends(1, "stays in effect")

    waiting = Command("undrained", f"{DRAIN} --wait").says("1 connection still open")
    succeed(UNDRAIN)
    waiting.ends(1, "another command has undrained")

    kept.close()
    kept = connection_to(edge, 1)
    waiting = Command("outage", f"{DRAIN} --wait").says("+ drain")
    site.servers[2].stop()
    site.servers[3].stop()
    kept.close()
    waiting.ends(1, UNDRAIN)
    assert "warning: it is not safe" in succeed(f"{DRAIN} --accept-risk strand-routers").stderr


def test_new_server_dies_during_the_grace(network):
    site, edge = with_api(network)
    kept = connection_to(edge, 1)
    site.start_server(4)
    site.add_controller(4)
    replacing = Command("replace", REPLACE).says("+ drain")
    site.servers[4].stop()
    kept.close()
    replacing.says(f"{addresses([4])} of the service api accepts no connections")
    assert addresses([1]) in stored()["api"]
    site.start_server(4)
    replacing.ends(0)


def test_two_replacements_share_a_newcomer(network):
    site, edge = with_api(network)
    kept = [connection_to(edge, number) for number in (1, 2)]
    site.start_server(4)
    site.add_controller(4)
    both = [Command(f"replace-{number}", REPLACE.replace(" 1 ", f" {number} ")).says("+ drain") for number in (1, 2)]
    both[1].process.send_signal(signal.SIGSTOP)
    kept[0].close()
    both[0].ends(0)
    both[1].process.send_signal(signal.SIGCONT)
    kept[1].close()
    both[1].ends(1, "another change has taken a voter")
    assert addresses([2]) in stored()["api"]
    until("the tolerance", lambda: report("cluster", "status")["failure_tolerance"] == 1)


def test_dead_learner_blocks_no_other_change(network):
    site, _ = with_api(network)
    succeed(DRAIN)
    site.add_controller(4, done("cluster", "invite", host(4), "--learner"))
    until("the learner", lambda: report("cluster", "status")["members"][3]["state"] == "up")
    site.kill_controller(4)
    until("its silence", lambda: report("cluster", "status")["members"][3]["last_contact_ms"] > 4000)
    promoting = Command("promote", "cluster promote 4 --wait").says("to catch up")
    succeed(UNDRAIN)
    assert promoting.process.poll() is None
    site.kill_controller(1)
    site.kill_controller(2)
    assert addresses() in succeed("cluster services show").stdout


def test_trial_repeats_a_lost_check(network):
    server = Site(network, numbers=[1]).servers[1]
    server.ignores_next_request = True
    tried = succeed(f"cluster services set api {addresses([1])} --check http://{{address}}/ready --dry-run")
    assert not server.ignores_next_request
    assert f"{addresses([1])}  passes" in tried.stdout, tried
