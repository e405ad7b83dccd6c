"""Templates with real nginx and HAProxy, names that fail, mounts and other users."""

import http.client
import os
import pathlib
import signal
import subprocess

import pytest

from support import hosts
from support.hosts import ONE, TWO, Nameserver, Network, beside, sh, start, status, until
from support.paths import BINARY

NGINX = "nginx -e stderr -p . -c nginx.conf"
HAPROXY = "haproxy -f haproxy.cfg -f backends.cfg"
TO_NGINX = f"""[[output.template]]
source = "builtin:nginx"
destination = "upstreams.conf"
check = "{NGINX} -t"
reload = "{NGINX} -s reload"
"""
TO_HAPROXY = f"""[[output.template]]
source = "builtin:haproxy"
destination = "backends.cfg"
check = "{HAPROXY} -c"
reload = "kill -USR2 $(cat haproxy.pid)"
"""


@pytest.fixture(autouse=True)
def network():
    """All servers share one far host."""
    return Network()


def web(network, address):
    def answer(connection):
        with connection:
            if connection.recv(999):
                connection.sendall(f"HTTP/1.0 200 OK\r\n\r\n{address}".encode())

    def serve(listener):
        while True:
            beside(answer, listener.accept()[0])

    beside(serve, network.listen(address, 80))


def get(port):
    connection = http.client.HTTPConnection("127.0.0.1", port, timeout=5)
    connection.request("GET", "/")
    return connection.getresponse().read().decode()


def configure_proxies():
    paths = "".join(f"{kind}_temp_path tmp; " for kind in ("client_body", "proxy", "fastcgi", "uwsgi", "scgi"))
    server = "include upstreams.conf; server { listen 127.0.0.1:81; location / { proxy_pass http://api; } }"
    pathlib.Path("nginx.conf").write_text(f"daemon off; pid nginx.pid; events {{}} http {{ access_log off; {paths} {server} }}")
    pathlib.Path("haproxy.cfg").write_text(
        "defaults\n mode http\n timeout connect 2s\n timeout client 9s\n timeout server 9s\n"
        "frontend edge\n bind 127.0.0.1:82\n default_backend api\n"
    )


def test_proxies_follow_names_that_fail_and_move(network):
    web(network, ONE)
    web(network, TWO)
    configure_proxies()
    nameserver = Nameserver({})
    hosts.controller({"api": ["one.test:80"], "unused": ["gone.test:80"]})
    router = hosts.router(TO_NGINX + TO_HAPROXY)
    start("nginx", *NGINX.split())
    start("haproxy", *HAPROXY.split(), "-W", "-p", "haproxy.pid")
    until("both run without an address", lambda: "502" in get(81) and "503" in get(82))
    assert "cannot resolve" in str(status()["conditions"])
    for address in ONE, TWO:
        nameserver.names["one"] = address
        until(address, lambda address=address: get(81) == get(82) == address)
    nameserver.names.clear()
    pathlib.Path("upstreams.conf").unlink()
    until("the last address", lambda: TWO in pathlib.Path("upstreams.conf").read_text())
    assert router.poll() is None and get(81) == get(82) == TWO


def test_stopped_nginx_gets_a_file_with_which_it_starts(network):
    web(network, ONE)
    configure_proxies()
    Nameserver({})
    pathlib.Path("upstreams.conf").write_text("upstream api { server gone.test:80; }")
    assert start("nginx", *NGINX.split()).wait() != 0
    hosts.controller({"api": [f"{ONE}:80"]})
    hosts.router(TO_NGINX)
    assert "reload" in status()["outputs"][0]["error"]
    nginx = start("nginx", *NGINX.split())
    until("nginx serves", lambda: get(81) == ONE)
    until("the list is applied", lambda: status()["outputs"][0]["applied"])
    nginx.send_signal(signal.SIGTERM)


def test_stop_takes_an_unchecked_file_back():
    pathlib.Path("out").write_text("good")
    hosts.controller({"api": [f"{ONE}:80"]})
    table = '[[output.template]]\nsource = "builtin:hosts"\ndestination = "out"\ncheck = "touch began; sleep 99"'
    router = hosts.start_router(table)
    until("the check", lambda: os.path.exists("began"))
    router.terminate()
    router.wait()
    assert pathlib.Path("out").read_text() == "good"


def test_check_finds_what_cannot_be_replaced():
    sh("touch mounted other && mount --bind other mounted")
    hosts.controller({"api": [f"{ONE}:80"]})
    hosts.router('output.json_file = "missing/list.json"\n[[output.template]]\nsource = "builtin:hosts"\ndestination = "mounted"')
    checked = hosts.pilothouse("router", "check", "--config", "r.toml")
    assert checked.returncode == 1
    for remedy in "mount its directory", "create its directory":
        assert remedy in " ".join(checked.stdout.split()) and remedy in str(status()["outputs"]), checked


def test_readers_keep_their_access():
    """The router can keep neither the owner nor the group."""

    def reads(user, group):
        command = ["setpriv", f"--reuid={user}", f"--regid={group}", "--clear-groups", "grep", "-q", ONE, "r/out"]
        return subprocess.run(command, capture_output=True, check=False).returncode == 0

    assert os.path.exists("/proc/self/uid_map") and "4294967295" in sh("cat /proc/self/uid_map"), "this test needs root"
    sh(f"install -d -o 500 r && install -m 640 -o 501 -g 502 /dev/null r/out && cp {BINARY} pilothouse")
    sh("setfacl -m user:500:r,user:503:r r/out")
    hosts.controller({"api": [f"{ONE}:80"]})
    table = '[[output.template]]\nsource = "builtin:hosts"\ndestination = "r/out"'
    hosts.router(table, "setpriv", "--reuid=500", "--regid=500", "--clear-groups", binary="./pilothouse")
    for damage in "echo changed >r/out", "rm r/out", "true":
        until("the file", lambda: reads(500, 500))
        assert [reads(*reader) for reader in ((501, 9), (9, 502), (503, 9), (9, 9))] == [True, True, True, False]
        sh(damage)
