"""Certificates are still replaced after a wrong clock or a `chown`, and their files are read as people save them."""

import pathlib
import re

from support import accidents
from support.fleet_on_hosts import Fleet, commands_in, said
from support.fronts import done, report
from support.hosts import pilothouse, sh, start, until
from support.paths import BINARY
from support.servers import host

AS_NOBODY = "setpriv --reuid=nobody --regid=nogroup --clear-groups"


def test_routers_return_after_the_clock_of_the_controller_is_corrected(network):
    fleet = Fleet(network, [1])
    fleet.start_routers()
    files = [pathlib.Path(name, "tls/certificate.pem") for name in ("edge-1", "edge-2")]
    before = [file.read_text() for file in files]
    fleet.stop(1)
    accidents.start_all(fleet, accidents.with_clock(60))
    until("the routers renew", lambda: all(file.read_text() not in before for file in files), 120)
    fleet.stop(1, "edge-1")
    sh("mkdir enrolled-again && cp -a edge-1/tls enrolled-again")
    accidents.start_all(fleet)
    fleet.start_router("edge-1")
    fleet.await_routers()

    done("token", "create", "--id=edge-1", "--out=again")
    done("router", "enroll", "--token-file=again", "--home=enrolled-again")
    sh("openssl verify -partial_chain -trusted enrolled-again/tls/certificate.pem enrolled-again/tls/certificate.pem")


def test_owner_replaces_files_that_have_another_group(network):
    Fleet(network, [1])
    done("token", "create", "--id=edge-1", "--out=token")
    done("router", "enroll", "--token-file=token", "--home=edge-1")
    sh(f"chmod 711 . && cp {BINARY} program && chown -R nobody edge-1")
    certificate = pathlib.Path("edge-1/tls/certificate.pem")
    before = certificate.read_text()
    start("edge-1", *AS_NOBODY.split(), "./program", "router", "run", "--home=edge-1")
    until("the router says that it renews", lambda: (report("routers", "show", "edge-1")["certificate"] or {})["anchors"] is not None)
    done("pki", "rotate", "--issuer=routers", "--timeout=60")
    assert certificate.read_text() != before and certificate.owner() == "nobody"


def test_hint_of_a_rotation_keeps_the_role_of_a_viewer(network):
    Fleet(network, [1])
    done("pki", "issue", "viewer", "inventory", "--out=old")
    (command,) = [one for one in commands_in(said("pki", "rotate", "--issuer=admins")) if "viewer" in one]
    sh(command.replace("NAME", "inventory").replace("DIR", "new"))
    assert re.findall(r"spiffe://\S+/(\w+)/inventory", done("pki", "show", "new")) == ["viewer"]
    done("pki", "rotate", "--issuer=admins")


def test_pem_files_may_have_a_comment_in_latin_1(network):
    fleet = Fleet(network, [1])
    fleet.stop(1)
    for file in [*pathlib.Path(".config/pilothouse").glob("*/*.pem"), *fleet.home(1).glob("tls/*.pem")]:
        file.write_bytes("Zertifikat für München\n".encode("latin-1") + file.read_bytes())
    accidents.start_all(fleet)
    fleet.invite(2)
    fleet.await_member(2)


def test_check_opens_the_files_of_alerts_and_traces(network):
    fleet = Fleet(network, [1])
    done("token", "create", "--id=edge-1", "--out=token")
    done("router", "enroll", "--token-file=token", "--home=edge-1")
    fleet.stop(1)
    pathlib.Path("secret").write_text("Bearer 123\n")
    ca = ".config/pilothouse/tls/ca-controllers.pem"
    alerts = {"alerts.url": f"https://{host(5)}:9093", "alerts.ca": ca, "alerts.authorization_file": "secret"}
    traces = {"traces.url": f"https://{host(5)}:4318", "traces.ca": ca}
    for role, home, settings in ("router", "edge-1", alerts), ("controller", fleet.home(1), alerts | traces):
        command = [role, "check", f"--home={home}", *(f"--set={key}={value}" for key, value in settings.items())]
        done(*command)
        for key in [key for key in settings if not key.endswith(".url")]:
            answer = pilothouse(*command, f"--set={key}=missing")
            assert answer.returncode == 1 and key in answer.stdout, answer
