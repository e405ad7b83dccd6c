"""A forwarded connection in the faults of a network, beside a direct one. The servers have host names in half of the tests."""

import collections
import contextlib
import pathlib
import signal
import socket
import time

import pytest

from support import hosts
from support.hosts import EDGE, ONE, TWO, Nameserver, Network, beside, sh, status, until

PORT, TCP_REPAIR = 5432, 19
FORWARDER = ("127.0.0.1", PORT)
# The default of lost_after_s, and what a busy machine may add.
LOST_AFTER_S, SLACK_S = 30, 10


@pytest.fixture(autouse=True)
def network():
    """Its wire can delay and drop packets."""
    return Network()


class Server:
    """Accepts connections, and answers the first byte of each with its address. The test does the rest."""

    def __init__(self, network, address, backlog=128):
        self.address, self.listener, self.accepted = address, network.listen(address, PORT, backlog), []
        self.is_accepting = True
        beside(self.serve)

    def serve(self):
        while self.is_accepting:
            self.accepted.append(self.listener.accept()[0])
            beside(self.greet, self.accepted[-1])

    def greet(self, connection):
        connection.recv(1)
        connection.sendall(self.address.encode())

    def pair(self, via=FORWARDER):
        """Both ends of a connection to this server, whose client has keepalive."""
        for _ in range(9):
            client, answer = ask(via)
            if answer == self.address:
                return client, self.accepted[-1]
        raise AssertionError(f"{via} does not lead to {self.address}")

    def pairs(self):
        return {"direct": self.pair((self.address, PORT)), "forwarded": self.pair()}


def ask(via=FORWARDER):
    client = socket.create_connection(via, 30)
    client.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    for option, value in (socket.TCP_KEEPIDLE, 8), (socket.TCP_KEEPINTVL, 2), (socket.TCP_KEEPCNT, 10):
        client.setsockopt(socket.IPPROTO_TCP, option, value)
    client.sendall(b"?")
    return client, client.recv(99).decode()


def outcome(connection, within_s=60):
    """How the next read ends: with bytes, an `end`, a `reset`, or not at all."""
    connection.settimeout(within_s)
    try:
        return connection.recv(99) or "end"
    except OSError as error:
        return "reset" if error.errno else "hangs"


def answer():
    try:
        return ask()[1]
    except OSError:
        return None


def forward(addresses, keys="", *before):
    hosts.controller({"db": [f"{address}:{PORT}" for address in addresses]})
    return hosts.router(f'[[output.forward]]\nservice = "db"\nlisten = "{PORT}"\n{keys}', *before)


def serve(network, by_name, keys="", count=2):
    """Returns the first server, and the router."""
    Nameserver({"one": ONE, "two": TWO})
    servers = [Server(network, address) for address in (ONE, TWO)]
    return servers[0], forward((["one.test", "two.test"] if by_name else [ONE, TWO])[:count], keys)


def assert_works(pairs):
    for name, (client, server) in pairs.items():
        for sender, receiver in (client, server), (server, client):
            sender.sendall(b"!")
            assert outcome(receiver) == b"!", name


def healths():
    return [address["health"] for address in status()["outputs"][0]["addresses"]]


def has_blamed_an_address():
    """The status shows a health up to a second late, and a probe may have changed it again."""
    return "cannot connect to an address" in pathlib.Path("router.log").read_text()


def test_every_cut_is_a_reset(network):
    server, router = serve(network, False, "grace_s = 0")
    tables = pathlib.Path("r.toml").read_text().split("insecure = true")[1]
    for how in signal.SIGTERM, signal.SIGKILL, "retire":
        ends = server.pair()
        if how == "retire":
            hosts.operate("cluster services retire db --yes")
        else:
            router.send_signal(how)
            router.wait()
            router = hosts.router(tables)
        assert [outcome(end) for end in ends] == ["reset", "reset"], how


def reboot(network, server):
    for connection in server.accepted:
        # In this mode, closing sends nothing.
        connection.setsockopt(socket.IPPROTO_TCP, TCP_REPAIR, 1)
        connection.close()


def vanish(network, server):
    network.lost.add(server.address)


def renumber(network, server):
    sh(f"ip address del {EDGE}/16 dev wire && ip address add 10.9.1.3/16 dev wire")


@pytest.mark.parametrize(
    "fault, by_name",
    [
        pytest.param(reboot, False, id="reboot"),
        pytest.param(vanish, True, id="lost_host"),
        pytest.param(renumber, False, id="new_edge_address"),
    ],
)
def test_idle_client_is_reset(fault, by_name, network):
    server, _ = serve(network, by_name)
    pairs = server.pairs()
    # A delayed acknowledgement would find the fault.
    time.sleep(1)
    fault(network, server)
    began = time.monotonic()
    assert outcome(pairs["forwarded"][0], LOST_AFTER_S + SLACK_S) == "reset"
    took_s = time.monotonic() - began
    assert outcome(pairs["direct"][0]) == "reset"
    print(f"{took_s:.1f} s")


@pytest.mark.parametrize(
    "fault, by_name, count",
    [
        pytest.param(reboot, True, 2, id="reboot"),
        pytest.param(vanish, False, 2, id="lost_host"),
        pytest.param(vanish, True, 2, id="lost_host_with_a_name"),
        pytest.param(vanish, False, 1, id="lost_only_host"),
        pytest.param(renumber, True, 2, id="new_edge_address"),
    ],
)
def test_sending_client_is_reset(fault, by_name, count, network):
    """With a second address, the limit is out of reach: only the probes can end the connection."""
    server, _ = serve(network, by_name, "lost_after_s = 3600" if count > 1 else "", count)
    client, _ = server.pair()
    fault(network, server)
    client.sendall(b"!")
    began = time.monotonic()
    assert outcome(client, LOST_AFTER_S + SLACK_S) == "reset"
    print(f"{time.monotonic() - began:.1f} s")


@pytest.mark.parametrize(
    "is_link, by_name",
    [
        pytest.param(True, False, id="of_the_link"),
        pytest.param(False, True, id="behind_the_link"),
    ],
)
def test_outlasts_an_outage(is_link, by_name, network):
    server, _ = serve(network, by_name)
    idle, sending = server.pairs(), server.pairs()
    # The worst moment: just before a keepalive.
    time.sleep(7)
    network.lost = {EDGE}
    if is_link:
        sh("ip link set wire down")
    for client, _ in sending.values():
        client.sendall(b"!")
    time.sleep(15)
    network.lost = set()
    sh("ip link set wire up")
    for name, (_, end) in sending.items():
        assert outcome(end) == b"!", name
    assert_works(idle)
    assert_works(sending)


def test_outlasts_a_full_queue(network):
    server, _ = Server(network, ONE, backlog=0), Server(network, TWO)
    forward([ONE, TWO])
    pairs = server.pairs()
    server.is_accepting = False
    waiting = [socket.socket() for _ in range(4)]
    for one in waiting:
        one.setblocking(False)
        one.connect_ex((ONE, PORT))
        time.sleep(0.2)
    assert [answer() for _ in range(4)] == [TWO] * 4
    time.sleep(LOST_AFTER_S + 5)
    assert healths() == ["down", "up"]
    assert_works(pairs)


def fill(connection):
    """Sends until the peer's buffers are full, and returns the bytes sent."""
    connection.settimeout(2)
    sent = 0
    with contextlib.suppress(TimeoutError):
        while True:
            sent += connection.send(bytes(65536))
    return sent


def fail_check(network):
    """Returns connections to a server that then fails its check. A command never declares a server dead."""
    server, _ = Server(network, ONE), Server(network, TWO)
    check = f'[checks.db]\ncommand = "test ! -e {pathlib.Path.cwd()}/$SERVICE_HOST"\ntimeout_s = 10\n'
    hosts.controller({"db": [f"{ONE}:{PORT}", f"{TWO}:{PORT}"]}, check)
    hosts.router(f'[[output.forward]]\nservice = "db"\nlisten = "{PORT}"\ngrace_s = 600')
    until("both pass", lambda: verdicts() == ["passing", "passing"])
    sending, other = server.pairs(), server.pair()
    pathlib.Path(ONE).touch()
    until("one fails", lambda: verdicts() == ["failing", "passing"])
    return sending, other


def verdicts():
    return [address.get("verdict") for address in status()["outputs"][0]["addresses"]]


def send_during_fault(network, pairs):
    """Ends the fault before probes alone would call the host lost."""
    for client, _ in pairs.values():
        client.sendall(bytes(999))
    time.sleep(7)
    network.lost = set()
    network.packet_bytes_max = 2048


def test_leaves_a_failing_server_whose_host_is_off(network):
    sending, idle = fail_check(network)
    network.lost = {ONE}
    send_during_fault(network, sending)
    assert outcome(sending["forwarded"][0]) == "reset"
    assert outcome(sending["direct"][1]) == bytes(99)
    assert_works({"idle": idle})


def drop_data(network):
    network.packet_bytes_max = 500


def drop_all(network):
    network.lost = {EDGE}


@pytest.mark.parametrize("fault", [pytest.param(drop_data, id="lossy_link"), pytest.param(drop_all, id="outage_of_the_link")])
def test_failing_server_outlasts(fault, network):
    network.delay_s = 0.2
    sending, (writer, slow_reader) = fail_check(network)
    unread = fill(writer)
    fault(network)
    send_during_fault(network, sending)
    for name, (_, end) in sending.items():
        assert outcome(end) == bytes(99), name
    network.delay_s = 0
    slow_reader.settimeout(180)
    assert len(slow_reader.makefile("rb").read(unread)) == unread


@pytest.mark.parametrize("silence_s", [45, pytest.param(3300, marks=pytest.mark.long(part="silence"))])
def test_outlasts_silence_behind_a_nat(network, silence_s):
    network.forgets_after_s = 30
    server, _ = serve(network, True, count=1)
    idle = server.pairs()
    seen = len(server.accepted)
    time.sleep(silence_s)
    assert_works(idle)
    assert len(server.accepted) == seen, "the server saw a probe"


@pytest.mark.parametrize("unread_s", [35, pytest.param(600, marks=pytest.mark.long(part="silence"))])
def test_outlasts_peers_that_do_not_read(network, unread_s):
    server, _ = serve(network, False, "lost_after_s = 10")
    (client, reader), (late, writer), (last, closer) = server.pair(), server.pair(), server.pair()
    seen = len(server.accepted)
    unread = {reader: fill(client), late: fill(writer), last: fill(closer)}
    closer.close()
    time.sleep(unread_s)
    for connection, count in unread.items():
        connection.settimeout(180)
        assert len(connection.makefile("rb").read(count)) == count
    assert outcome(last) == "end"
    assert_works({"upload": (client, reader), "download": (late, writer)})
    assert len(server.accepted) == seen, "the server saw a probe"


def test_connects_over_a_slow_link(network):
    server, _ = serve(network, True)
    network.delay_s = 1.5
    assert_works(server.pairs())


@pytest.mark.long(part="applications")
@pytest.mark.alone
def test_greets_waiting_clients_over_a_long_link(network):
    """All handshakes would be under way at once. The server has MariaDB's backlog, and needs a millisecond for each."""
    listener = network.listen(ONE, PORT, 80)

    def greet():
        while True:
            with listener.accept()[0] as connection:
                connection.sendall(b"hello")
            time.sleep(0.001)

    beside(greet)
    hosts.controller({"db": [f"{ONE}:{PORT}"]}, f'[checks.db]\ncommand = "test -e {pathlib.Path.cwd()}/up"\nprimary = true\ntimeout_s = 10\n')
    hosts.router(f'[[output.forward]]\nservice = "db"\nlisten = "{PORT}"')
    network.delay_s = 0.01
    clients = [socket.create_connection(FORWARDER, 30) for _ in range(200)]
    pathlib.Path("up").touch()
    outcomes = collections.Counter(map(outcome, clients))
    assert outcomes == {b"hello": 200}, outcomes


def test_server_does_not_see_the_probe_that_brings_it_back(network):
    Server(network, TWO)
    forward([ONE, TWO])
    assert healths() == ["unknown", "unknown"]
    assert [answer(), answer()] == [TWO, TWO]
    until("the failure", lambda: healths() == ["down", "up"])
    server = Server(network, ONE)
    until("the probe", lambda: healths() == ["up", "up"])
    assert has_blamed_an_address()
    assert not server.accepted


def test_does_not_connect_for_clients_that_have_left(network):
    server, _ = serve(network, False, count=1)
    vanish(network, server)
    for _ in range(9):
        socket.create_connection(FORWARDER).close()
    time.sleep(2)
    # The server may have seen a health check while all tests started at once. No client has reached it so far.
    seen = len(server.accepted)
    network.lost.clear()
    time.sleep(4)
    assert answer() == ONE and len(server.accepted) == seen + 1


def test_follows_a_name_that_moves(network):
    old, _ = Server(network, ONE), Server(network, TWO)
    nameserver = Nameserver({"one": ONE}, ttl_s=10)
    controller = hosts.controller({"db": [f"one.test:{PORT}"]})
    hosts.router(f'[[output.forward]]\nservice = "db"\nlisten = "{PORT}"\nlost_after_s = 3600')
    # A controller looks the name up too, but only the router's questions are to be counted.
    controller.kill()
    controller.wait()
    kept, doomed = old.pair(), old.pair()
    began, asked = time.monotonic(), nameserver.questions
    assert {answer() for _ in range(20)} == {ONE}
    # A look-up is two questions. Time causes look-ups, at most one a second, and clients cause none.
    assert nameserver.questions - asked <= 2 * (2 + int(time.monotonic() - began))
    nameserver.names["one"] = TWO
    until("the new address", lambda: answer() == TWO)
    assert_works({"kept": kept})
    vanish(network, old)
    doomed[0].sendall(b"!")
    assert outcome(doomed[0]) == "reset"


def test_dials_neither_itself_nor_too_few(network):
    sh("echo 1 >/proc/sys/net/ipv4/ip_nonlocal_bind")
    Nameserver({"alias": "127.0.0.1"})
    server = Server(network, ONE)
    hosts.controller({"db": [f"alias.test:{PORT}", f"{ONE}:{PORT}"], "other": [f"{TWO}:80"]})
    hosts.router(f'output.forward = [{{ service = "db", listen = "{PORT}" }}, {{ service = "other", listen = "0.0.0.0:80" }}]')
    seen = len(server.accepted)
    assert [answer() for _ in range(4)] == [ONE] * 4 and len(server.accepted) == seen + 4
    until("the failure", lambda: healths() == ["down", "up"])
    assert status()["outputs"][1]["error"] is None, "the other host is not this one"


@pytest.mark.parametrize("by_name", [pytest.param(False, id="address"), pytest.param(True, id="name")])
def test_leaves_the_port_to_the_application(by_name, network):
    Nameserver({"edge": EDGE})
    Server(network, ONE)
    forward(["edge.test" if by_name else EDGE, ONE])

    def error():
        return status()["outputs"][0]["error"] or ""

    for _ in range(2):
        until("the reason", lambda: "left to the application" in error())
        with socket.create_server(("0.0.0.0", PORT)):
            until("the conflict", lambda: "cannot listen" in error())
    with socket.create_server((EDGE, PORT)):
        until("a port for both", lambda: not error())
    time.sleep(3)
    assert answer() == ONE, "the application binds only its own address"


def test_names_what_it_lacks(network):
    Server(network, ONE)
    router = forward([ONE], "", "prlimit", "--nofile=256")
    clients = [ask() for _ in range(8)]

    def refuses(reason):
        until(reason, lambda: answer() is None and f"lack of {reason}" in str(status()["conditions"]))

    # The commands need ports too, but to other addresses.
    sh("echo 40000 40019 >/proc/sys/net/ipv4/ip_local_port_range")
    with contextlib.suppress(OSError):
        for port in range(20000, 20030):
            clients.append(socket.create_connection(FORWARDER, source_address=("127.0.0.1", port)))
    until("no ports", lambda: 'reason="ports"' in metrics())
    sh("echo 32768 60999 >/proc/sys/net/ipv4/ip_local_port_range")
    assert "lack of ports" in str(status()["conditions"])
    until("the end", lambda: "lack of" not in str(status()["conditions"]))
    assert healths() == ["up"] and not has_blamed_an_address()
    with contextlib.suppress(OSError):
        while True:
            clients.append(ask())
    refuses("places")
    assert router.poll() is None


def metrics():
    with socket.create_connection(("127.0.0.1", 7080), 30) as connection:
        connection.sendall(b"GET /metrics HTTP/1.0\r\nHost: localhost\r\n\r\n")
        return connection.makefile().read()


# It needs a quiet machine, because a stall of the router or of the wire brings the paced handshakes together again.
