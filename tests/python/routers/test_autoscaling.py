"""Hosts come and go with the token of their launch template, which never ends and outlasts a restore.

The leader searches for silent routers every 40 s. So a test that claims that a router stays also has a *witness*: a
router that has fallen silent later, and that the leader forgets.
"""

import json
import os
import pathlib
import re
import socket
import time

import pytest

from support.cluster import on_loopback
from support.enrolling import Site, await_leader, create, enroll, enrollment, routers, start_router, stop, warnings
from support.fronts import report
from support.hosts import EDGE, beside, sh, start, until
from support.paths import BINARY
from support.scripted import refused, run, succeed
from support.servers import host

MINUTE_MS = 60_000
RULE = "--ttl never --forget-after 1m"
# A minute of silence, two searches, and a reserve for a busy machine.
FORGOTTEN_WITHIN_S = 200


def tokens():
    return {token["id"]: token for token in report("token", "list")["tokens"]}


def row_of(token):
    return re.search(f"^{token} .*", succeed("token list").stdout, re.MULTILINE)[0]


def enroll_without_registering(name, file="token"):
    """The host gets its certificate from the token's address, and then looks for the cluster at a dead seed."""
    process = start(name, BINARY, "router", "run", "--token-file", file, "--id", name, "--home", name, "--seed=https://127.0.0.1:9")
    until(f"{name} has enrolled", pathlib.Path(name, "router.toml").exists)
    stop(process)
    assert name not in routers()


def await_forgotten(*names):
    def are_gone():
        time.sleep(2)
        return not set(names) & set(routers())

    until(f"{names} are forgotten", are_gone, FORGOTTEN_WITHIN_S)


def fails_without_a_new_token(flags, *words):
    before = set(tokens())
    answer = run(f"token create {flags}")
    assert answer.returncode in (1, 2) and not answer.stdout and all(word in answer.stderr for word in words), answer
    assert set(tokens()) == before


def test_only_a_prefix_token_can_last():
    Site()
    fails_without_a_new_token("--id auto-1 --ttl never", "--prefix")
    fails_without_a_new_token("--prefix auto- --uses 2 --ttl 365d", "30")
    fails_without_a_new_token("--prefix auto- --uses 2 --forget-after 6h", "never")
    fails_without_a_new_token("--prefix auto- --uses 2 --ttl 2d --forget-after 6h", "never")
    for too_short in "0s", "59s":
        fails_without_a_new_token(f"--prefix auto- --uses 2 --ttl never --forget-after {too_short}", "1")

    before_ms = time.time() * 1000
    default = create("default", "--prefix edge- --uses 2")
    lasting = create("lasting", "--prefix fixed- --uses 2 --ttl never")
    ruling = create("ruling", "--prefix auto- --uses 2 --ttl never --forget-after 6h")
    listed = tokens()
    assert before_ms + 59 * MINUTE_MS < listed[default]["expires_ms"] < time.time() * 1000 + 61 * MINUTE_MS, listed
    assert [listed[token]["expires_ms"] for token in (lasting, ruling)] == [None, None], listed
    assert [listed[token]["forget_after_ms"] for token in (default, lasting, ruling)] == [None, None, 360 * MINUTE_MS], listed
    assert ["never" in row_of(token) for token in (default, lasting, ruling)] == [False, True, True]


def test_uses_limit_the_routers_that_exist():
    Site()
    create("earlier", "--id auto-earlier")
    enroll("auto-earlier", "earlier")
    token = create("token", "--prefix auto- --uses 2 --ttl never")
    assert tokens()[token]["used"] == 0
    enroll("auto-1")
    enroll("auto-2")
    refused(enrollment("auto-3", "token"), "token_exhausted")

    succeed("routers forget auto-earlier")
    refused(enrollment("auto-3", "token"), "token_exhausted")
    succeed("routers forget auto-1")
    enroll("auto-3")
    refused(enrollment("auto-4", "token"), "token_exhausted")
    succeed("routers ban auto-2")
    assert tokens()[token]["used"] == 1

    # A permanent host takes no place, although its id has the prefix.
    create("later", "--id auto-later")
    enroll("auto-later", "later")
    assert tokens()[token]["used"] == 1
    enroll("auto-4")
    assert set(report("token", "revoke", token)["users"]) == {"auto-3", "auto-4"}

    create("brief", "--prefix edge- --uses 1")
    enroll("edge-1", "brief")
    succeed("routers forget edge-1")
    refused(enrollment("edge-2", "brief"), "token_exhausted")


def test_forgets_only_the_silent_routers_of_the_token():
    Site()
    create("earlier", "--prefix auto- --uses 2")
    enroll("auto-earlier", "earlier")
    enroll_without_registering("auto-slow", "earlier")
    token = create("token", f"--prefix auto- --uses 3 {RULE}")
    stop(start_router("auto-slow", file="earlier"))
    create("lasting", "--prefix fixed- --uses 1 --ttl never")
    enroll("fixed-1", "lasting")
    create("patient", "--prefix patient- --uses 1 --ttl never --forget-after 6h")
    enroll("patient-1", "patient")
    revoked = create("revoked", f"--prefix revoked- --uses 1 {RULE}")
    enroll("revoked-1", "revoked")
    assert "revoked-1" in routers("--state departed")
    succeed(f"token revoke {revoked}")

    start_router("auto-running")
    registered_ms = routers()["auto-running"]["registered_ms"]
    enroll_without_registering("auto-unborn")
    create("later", "--id auto-later")
    enroll("auto-later", "later")
    leaving = start_router("auto-left")
    left_at = time.monotonic()
    stop(leaving)
    refused(enrollment("auto-new", "token"), "token_exhausted")

    spared = {"auto-earlier", "auto-later", "auto-slow", "fixed-1", "revoked-1"}
    until("the departures", lambda: set(routers("--state departed")) == {"auto-left", "patient-1"})
    assert set(routers("--state disconnected")) == spared
    states = {group["name"]: group["count"] for group in report("routers", "list", "--summary")["by_state"]}
    assert (states["departed"], states["disconnected"]) == (2, 5), states
    rules = {name: router["forget_after_ms"] for name, router in routers().items()}
    assert (rules["auto-left"], rules["patient-1"]) == (MINUTE_MS, 360 * MINUTE_MS), rules
    assert not any(rules[name] for name in spared), rules

    await_forgotten("auto-left")
    # The last heartbeat can be a few seconds older than the stop.
    assert time.monotonic() - left_at > 50
    until("the place of the host that never registered", lambda: tokens()[token]["used"] == 1, FORGOTTEN_WITHIN_S)
    assert set(routers()) == {*spared, "patient-1", "auto-running"}
    assert routers()["auto-running"]["registered_ms"] == registered_ms
    for number in 1, 2:
        enroll(f"auto-new-{number}")
    refused(enrollment("auto-new-3", "token"), "token_exhausted")


def test_check_warns_of_no_departed_router():
    Site()
    token = create("token", "--prefix auto- --uses 2 --ttl never --forget-after 6h")
    enroll("auto-1")
    until("the departure", lambda: "auto-1" in routers("--state departed"))
    assert not warnings()
    create("other", "--id edge-1")
    enroll("edge-1", "other")
    warning = until("the warning", lambda: warnings()["sessions"])
    assert "edge-1" in warning and "auto-1" not in warning, warning
    succeed(f"token revoke {token}")
    assert "auto-1" in warnings()["sessions"]


def test_a_rotation_ends_the_token():
    site = Site()
    old = create("token", "--prefix auto- --uses 5 --ttl never")
    succeed("pki rotate --days 400")
    assert not tokens()[old]["ended_by_rotation"] and "rotation" not in row_of(old)
    enroll("auto-1")

    succeed("pki rotate --issuer controllers --accept-risk strand-routers")
    new = create("new", "--prefix next- --uses 5 --ttl never")
    assert [tokens()[token]["ended_by_rotation"] for token in (old, new)] == [True, False]
    assert "ended by a rotation" in row_of(old) and "rotation" not in row_of(new)
    assert run(f"{enrollment('auto-2', 'token')} --timeout 5").returncode == 1

    site.recover()
    fails_without_a_new_token("--from token", "rotat")
    succeed("token create --from new")
    enroll("next-1", "new")


def assert_is_stored_again(file, token, flags=""):
    answer = succeed(f"token create --from {file} {flags}")
    assert "pht1_" not in answer.stdout + answer.stderr, answer
    return tokens()[token]


def test_the_token_and_its_rule_return_after_a_restore():
    site = Site()
    create("earlier", "--prefix auto- --uses 2")
    enroll("auto-earlier", "earlier")
    enroll_without_registering("auto-slow", "earlier")
    token = create("token", f"--prefix auto- --uses 3 {RULE}")
    stop(start_router("auto-slow", file="earlier"))
    enroll("auto-left")
    start_router("auto-running")
    succeed("snapshot save newest.snapshot")
    before = tokens()[token]

    site.restore("newest.snapshot")
    assert not tokens() and not routers("--state departed")
    refused(enrollment("auto-new", "token"), "token_refused")
    assert assert_is_stored_again("token", token) == before, (tokens(), before)
    assert set(tokens()) == {token}
    refused(enrollment("auto-left", "token", "impostor"), "token_id_taken")
    enroll("auto-new")
    refused(enrollment("auto-surplus", "token"), "token_exhausted")

    await_forgotten("auto-left", "auto-new")
    assert set(routers()) == {"auto-earlier", "auto-slow", "auto-running"}
    enroll("auto-surplus")


def test_a_token_returns_that_is_newer_than_the_snapshot():
    site = Site()
    create("earlier", "--id auto-earlier")
    enroll("auto-earlier", "earlier")
    succeed("snapshot save older.snapshot")
    token = create("token", "--prefix auto- --uses 2 --ttl never --forget-after 6h")
    start_router("auto-running")

    site.restore("older.snapshot")
    until("the router registers again", lambda: routers()["auto-running"]["registered"], 120)
    refused(enrollment("auto-1", "token"), "token_refused")
    stored = assert_is_stored_again("token", token, "-o json")
    assert [stored[key] for key in ("used", "uses", "expires_ms", "forget_after_ms")] == [1, 2, None, 360 * MINUTE_MS], stored
    enroll("auto-1")
    refused(enrollment("auto-2", "token"), "token_exhausted")
    until("the departure", lambda: set(routers("--state departed")) == {"auto-1"})
    assert "auto-earlier" in routers("--state disconnected")


def test_flags_override_the_token_after_a_recovery():
    site = Site()
    lasting = create("token", "--prefix auto- --uses 1 --ttl never --forget-after 6h")
    brief = create("brief", "--prefix edge- --uses 5")
    enroll("auto-1")
    site.recover()
    assert not tokens()

    stored = assert_is_stored_again("token", lasting, "--uses 2 --forget-after 2h")
    assert [stored[key] for key in ("used", "uses", "expires_ms", "forget_after_ms")] == [1, 2, None, 120 * MINUTE_MS], stored
    enroll("auto-2")
    fails_without_a_new_token("--from brief", "--uses")
    stored = assert_is_stored_again("brief", brief, "--uses 1")
    assert stored["uses"] == 1 and stored["expires_ms"] < time.time() * 1000 + 61 * MINUTE_MS, stored
    enroll("edge-1", "brief")


def start_other_cluster(address):
    """Starts a cluster with another CA, and returns the beginning of its operator's commands."""
    operator = f"env XDG_CONFIG_HOME={os.path.abspath('other-operator')} {BINARY}"
    invitation = sh(f"{operator} cluster init {address}").strip()
    start("other", BINARY, "controller", "run", "--home", "other", "--invitation", invitation)
    sh(f"{operator} check --wait")
    return operator


def test_only_a_lost_prefix_token_of_this_cluster_returns():
    site = Site()
    other = start_other_cluster(on_loopback(2))
    sh(f"{other} token create --prefix auto- --uses 2 --ttl never --out foreign")
    create("single", "--id edge-1")
    token = create("token", "--prefix auto- --uses 2 --ttl never")
    pathlib.Path("garbage").write_text("no token\n")
    site.recover()

    fails_without_a_new_token("--from foreign", "cluster")
    fails_without_a_new_token("--from single", "prefix")
    fails_without_a_new_token("--from single --uses 2", "prefix")
    fails_without_a_new_token("--from garbage", "token")
    fails_without_a_new_token("--from absent", "absent")
    assert_is_stored_again("token", token)
    fails_without_a_new_token("--from token --uses 9")
    assert tokens()[token]["uses"] == 2
    succeed(f"token revoke {token}")
    fails_without_a_new_token("--from token", "new token")
    refused(enrollment("auto-1", "token"), "token_expired")


def test_revoked_token_does_not_return():
    site = Site()
    known = create("known", "--prefix auto- --uses 2 --ttl never")
    noted = create("noted", "--prefix edge- --uses 2 --ttl never")
    succeed(f"token revoke {known}")
    os.remove(".config/pilothouse/restore-notes.jsonl")
    create("next", "--id web-1")
    fails_without_a_new_token("--from known", "revoked")
    succeed("snapshot save older.snapshot")
    succeed(f"token revoke {noted}")

    site.restore("older.snapshot")
    fails_without_a_new_token("--from known", "revoked")
    fails_without_a_new_token("--from noted", noted)
    refused(enrollment("auto-1", "known"), "token_expired")


@pytest.mark.long(part="registry")
def test_routers_get_time_to_return_after_an_outage_of_the_controllers(network):
    Site(network, numbers=(1, 2, 3))
    create("token", f"--prefix auto- --uses 2 {RULE}")
    network.on(9).far(start, "auto-1", BINARY, "router", "run", "--token-file=token", "--id=auto-1", "--home=auto-1")
    until("the session", lambda: routers()["auto-1"]["controllers"])
    sh("for host in 1 2 3 9; do ip link set port$host nomaster; done")
    time.sleep(90)
    sh("for host in 1 2 3; do ip link set port$host master switch; done")
    await_leader()
    time.sleep(30)
    assert "auto-1" in routers()
    # The router's own absence counts from the end of the outage.
    await_forgotten("auto-1")


def relay(port, target):
    """Passes TCP through, as a load balancer does. Returns its URL, and the list of the connections that it accepts."""
    listener = socket.create_server((EDGE, port))
    accepted = []

    def copy(source, sink):
        while data := source.recv(65536):
            sink.sendall(data)
        sink.shutdown(socket.SHUT_WR)

    def serve():
        while True:
            client, _ = listener.accept()
            accepted.append(client)
            server = socket.create_connection(target)
            beside(copy, client, server)
            beside(copy, server, client)

    beside(serve)
    return f"https://{EDGE}:{port}", accepted


def test_enrolls_through_a_seed_of_its_own_cluster(network):
    Site(network)
    other = start_other_cluster(on_loopback(2))
    token = create("token", "--prefix auto- --uses 5")
    own_seed, _ = relay(9001, (host(1), 7002))
    foreign_seed, foreign_connections = relay(9002, ("127.0.0.1", 8021))
    # The packets from the routers' host to the token's address vanish.
    network.on(2).far(sh, f"ip neighbour replace {host(1)} lladdr 02:00:00:00:00:99 dev wire")

    def launch(name, *seeds):
        flags = [f"--seed={seed}" for seed in seeds]
        network.on(2).far(start, name, BINARY, "router", "run", "--token-file=token", "--id", name, "--home", name, *flags)

    launch("auto-seedless")
    launch("auto-misled", foreign_seed)
    until("the foreign seed is dialled", lambda: foreign_connections)
    launch("auto-seeded", own_seed)
    launch("auto-both", foreign_seed, own_seed)
    until("the sessions", lambda: set(routers("--state current")) == {"auto-seeded", "auto-both"}, 120)
    assert tokens()[token]["used"] == 2
    assert not any(pathlib.Path(name, "tls/certificate.pem").exists() for name in ("auto-seedless", "auto-misled"))

    def refusals():
        return pathlib.Path("other.log").read_text().count("token_unknown")

    # The other cluster logs each secret that it gets and does not know.
    assert not refusals() and not json.loads(sh(f"{other} routers list -o json"))["routers"]
    lost = json.loads(sh(f"{other} token create --id edge-1 -o json"))
    sh(f"{other} token revoke {lost['token_id']} && {other} token create --id edge-2")
    refused(f"router enroll --token {lost['token']} --home edge-1", "token_refused")
    until("the other cluster logs the refusal", refusals)


@pytest.mark.long(part="registry")
def test_forgets_nothing_while_a_member_is_down():
    site = Site(numbers=(1, 2, 3))
    token = create("token", f"--prefix auto- --uses 2 {RULE}")
    enroll("auto-left")
    enroll_without_registering("auto-unborn")
    leader = report("cluster", "status")["leader"]
    site.kill_controller(leader)
    await_leader()
    time.sleep(150)
    assert set(routers()) == {"auto-left"} and tokens()[token]["used"] == 2
    assert not routers("--silent-for 1m")

    site.start_controller(leader)
    await_forgotten("auto-left")
    until("both places", lambda: tokens()[token]["used"] == 0, FORGOTTEN_WITHIN_S)


@pytest.mark.long(part="registry")
def test_departed_routers_are_not_lost():
    Site()
    create("token", "--prefix auto- --uses 1 --ttl never --forget-after 6h")
    enroll("auto-1")
    create("other", "--id edge-1")
    enroll("edge-1", "other")

    def lost():
        time.sleep(2)
        return [check["finding"] for check in report("check")["checks"] if check["check"] == "routers_lost"]

    [finding] = until("routers_lost", lost, 300)
    assert "edge-1" in finding and "auto-1" not in finding, finding
    succeed("routers forget edge-1")
    until("the end of routers_lost", lambda: not lost(), 120)
    assert set(routers("--state departed")) == {"auto-1"}


def test_compose_keeps_its_token_while_it_works():
    def provide():
        succeed("token create --standing --prefix edge- --uses 9 --forget-after 10m --out token --timeout 5")
        return pathlib.Path("token").read_text()

    site = Site()
    first = provide()
    assert provide() == first
    [token] = report("token", "list")["tokens"]
    assert token["expires_ms"] is None, token
    succeed(f"token revoke {token['id']}")
    second = provide()
    assert second != first
    site.kill_controller(1)
    assert provide() == second
