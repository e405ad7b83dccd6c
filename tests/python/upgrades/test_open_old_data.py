"""Each release writes every kind of record that it knows. This build opens all of it, and serves that release's router."""

import os
import pathlib
import signal

import pytest

from support.builds import NEW, PREVIOUS, RELEASES
from support.harness import controller_keys, founder
from support.hosts import PORTS, start, until
from support.servers import get

# The last one is removed, so that the cluster has a used id.
FOUNDERS = (1, 2, 3, 4)
MEMBERS = FOUNDERS[:-1]
SNAPSHOT_EVERY = 100
ROUTER_API = "127.0.0.1:7080"
# The stored values in each report. An older release prints only some of them.
STATUS = "cluster_id epoch voters feature_level next_id list_version"
MEMBER = "id name role peer router admin zone drained services"
ROUTER = "id banned registered labels version registered_ms zone certificate"
AUDIT_ENTRY = "at_ms code message"


def ports(number):
    return {name: 8000 + 10 * number + place for place, name in enumerate(PORTS)}


def write_secret(file, text):
    pathlib.Path(file).write_text(text)
    os.chmod(file, 0o600)


def only(keys, report):
    return {key: report[key] for key in keys.split() if report.get(key) is not None}


def assert_contains(found, written, path="contents"):
    """A newer build may print more keys than an older one."""
    if not isinstance(written, dict):
        assert found == written, f"{path}: {found} instead of {written}"
        return
    for key, value in written.items():
        assert key in found, f"{path}.{key} is lost"
        assert_contains(found[key], value, f"{path}.{key}")


class Site:
    """A cluster and a router of one release on loopback, set up as the manual of that release says."""

    def __init__(self, old, snapshot_every):
        self.old = old
        self.has_tls = old.level > 1
        self.has_homes = old.minor >= 6
        self.scheme = "https" if self.has_tls else "http"
        self.snapshot_every = snapshot_every
        self.controllers = {}
        self.spellings = ["127.0.0.1", "localhost"]
        self.ca = "" if self.has_homes else "--dir ca"
        if self.has_homes:
            peers = " ".join(f"127.0.0.1:{ports(number)['peer']}" for number in FOUNDERS)
            self.invitations = dict(zip(FOUNDERS, old.succeed(f"cluster init {peers}").split()))
        else:
            self.write_files()
        for number in FOUNDERS:
            self.start_controller(old, number)
        self.await_members(old, FOUNDERS)

    def address(self, number, port):
        return f"{self.scheme}://127.0.0.1:{ports(number)[port]}"

    def write_files(self):
        os.environ["PILOTHOUSE_ENDPOINT"] = ",".join(self.address(number, "admin") for number in MEMBERS)
        if self.has_tls:
            self.old.succeed("pki init --dir ca --trust-domain example.org")
            self.old.succeed("pki issue --dir ca admin alice --out alice")
            pathlib.Path("client.toml").write_text(f'[tls]\ndir = "{os.path.abspath("alice")}"\n')
            os.environ["PILOTHOUSE_CONFIG"] = os.path.abspath("client.toml")
        for number in FOUNDERS:
            keys = controller_keys(number, founder(number, [self.address(other, "peer") for other in FOUNDERS]), ports(number))
            keys += f'data_dir = "c{number}/data"\nraft.snapshot_every_entries = {self.snapshot_every}\n'
            keys += f'zone = "zone-{number}"\n' if self.old.minor >= 5 else ""
            if self.has_tls:
                self.old.succeed(f"pki issue --dir ca controller {number} --with-router-issuer --out tls-{number}")
                keys += f'tls.dir = "tls-{number}"\n'
            pathlib.Path(f"c{number}.toml").write_text(keys)

    def start_controller(self, build, number):
        flags = ["--config", f"c{number}.toml"]
        if self.has_homes:
            flags = ["--home", f"c{number}", "--invitation", self.invitations[number], f"--set=zone=zone-{number}"]
            flags += [f"--service=files=127.0.0.1:{9000 + number}", f"--set=raft.snapshot_every_entries={self.snapshot_every}"]
        self.controllers[number] = start(f"controller-{number}", build.binary, "controller", "run", *flags)

    def await_members(self, build, numbers):
        def are_up():
            status = build.report("cluster status")
            up = [member["id"] for member in status["members"] if member["state"] == "up" and member["version"] == build.version]
            return status["leader"] and status["feature_level"] and up == list(numbers)

        until(f"the controllers of {build.version}", are_up)

    def stop_controllers(self, stop):
        for process in self.controllers.values():
            process.send_signal(stop)
        for process in self.controllers.values():
            process.wait(60)

    def create_token(self, file, flags):
        # A token needs the announcements of all members.
        token = until("a token", lambda: self.old.run(f"token create --role router {flags}").stdout)
        write_secret(file, token)

    def enroll(self, build, name, token, flags=""):
        build.succeed(f"router enroll --token-file {token} --data-dir {name}/data --config-out {name}.toml {flags}")

    def start_router(self, build):
        flags = ["--http", ROUTER_API, "--config", "edge.toml"]
        self.router = start("router", build.binary, "router", "run", *flags)
        self.await_router(build)

    def await_router(self, cli):
        def is_served():
            status = get(f"http://{ROUTER_API}/api/v1/status")
            current = cli.report("cluster status")["list_version"]
            return status["registered"] and status["sessions"] and status["held"] and status["held"]["version_text"] == current

        until("the router holds the cluster's list", is_served)

    def write_records(self):
        old = self.old
        if old.level >= 3:
            old.succeed("cluster upgrade finalize --wait")
        if self.has_tls:
            self.create_token("token", "--id edge")
            self.enroll(old, "edge", "token")
        else:
            seeds = [self.address(number, "router") for number in MEMBERS]
            pathlib.Path("edge.toml").write_text(f'id = "edge"\ndata_dir = "edge/data"\nseeds = {seeds}\n')
        with open("edge.toml", "a") as file:
            file.write('\n[labels]\nrack = "a7"\n')
        until("a removal", lambda: old.run(f"cluster remove 4 {'--yes' if old.minor >= 5 else ''}").returncode == 0)
        self.controllers.pop(4).kill()
        self.start_router(old)
        if old.level >= 2:
            self.ban("thief")
            self.create_token("unused", "--id later")
        if old.level >= 5:
            old.succeed(f"pki issue {self.ca} admin mallory --out mallory")
            old.succeed("admins ban mallory")
        if old.level >= 6:
            self.create_token("shared", "--prefix rack- --uses 2")
            self.enroll(old, "rack-1", "shared", "--id rack-1")
            old.run("routers forget rack-1")
            until("a drain", lambda: old.run("cluster drain 3 --yes --accept-risk strand-routers").returncode == 0)
        if old.level >= 7:
            write_secret("invitation", old.succeed(f"cluster invite 127.0.0.1:{ports(5)['peer']} --learner"))
            self.invitations[5] = "invitation"
        if old.level >= 8:
            self.write_services()

    def write_services(self):
        risk = "--accept-risk strand-routers"
        self.old.succeed(f"cluster services set api 127.0.0.1:9101 127.0.0.1:9102 --check 'http://{{address}}/ready' {risk}")
        self.old.succeed(f"cluster services drain 127.0.0.1:9102 {risk}")
        self.old.succeed(f"cluster services set former 127.0.0.1:9103 {risk}")
        self.old.succeed("cluster services retire former --yes")
        if self.old.level >= 9:
            self.old.succeed(f"cluster services set db 127.0.0.1:9104 --backup 127.0.0.1:9105 --check tcp --primary {risk}")

    def change_the_list(self, build):
        """Spells the router address of controller 1 in its other way."""
        self.spellings.reverse()
        command = "set-address" if build.minor >= 4 else "readdress"
        build.succeed(f"cluster {command} 1 --router {self.scheme}://{self.spellings[0]}:{ports(1)['router']}")

    def write_until_all_have_a_snapshot(self):
        folders = [pathlib.Path(f"c{number}/data/snapshots") for number in MEMBERS]
        assert not any(any(folder.iterdir()) for folder in folders), "a snapshot lacks the last records"

        def write_an_entry():
            if self.has_tls:
                self.ban("filler")
                self.old.succeed(f"routers {'unban' if self.old.minor >= 4 else 'allow'} filler")
            else:
                self.change_the_list(self.old)
            return all(any(folder.glob("*.snapshot")) for folder in folders)

        until("Raft's snapshots", write_an_entry, 180)

    def ban(self, router):
        self.old.succeed(f"routers ban {router}" if self.old.minor >= 4 else f"routers forget {router} --ban")

    def contents(self, build):
        """All that the reports of the old release show of the stored data."""
        status = build.report("cluster status")
        found = only(STATUS, status)
        found["members"] = {member["id"]: only(MEMBER, member) for member in status["members"]}
        found["routers"] = {router["id"]: only(ROUTER, router) for router in build.report("routers list")["routers"]}
        if self.old.level >= 6:
            found["tokens"] = {token["id"]: token for token in build.report("token list")["tokens"]}
        if self.old.level >= 8:
            services = build.report("cluster services")
            found["definitions"] = {stored["name"]: stored for stored in services["definitions"]}
            found["retired"] = services["retired"]
        return found

    def audit_trail(self, build):
        events = build.report("events --audit")["events"] if self.old.minor >= 4 else []
        return {tuple(only(AUDIT_ENTRY, event).values()) for event in events}


def assert_has_every_record(written, level):
    """A comparison of two empty reports would prove nothing."""
    assert written["feature_level"] == level
    assert written["routers"]["edge"]["labels"] == {"rack": "a7"}
    assert level < 2 or written["routers"]["thief"]["banned"]
    assert level < 6 or written["members"][3]["drained"] and written["members"][3]["zone"] == "zone-3"
    assert level < 6 or len(written["tokens"]) >= 2
    assert level < 7 or written["members"][1]["services"]
    assert level < 8 or "api" in written["definitions"] and written["retired"] == ["former"]
    assert level < 9 or written["definitions"]["db"]["backups"]


def use_the_old_credentials(site):
    old = site.old
    if old.level >= 2:
        site.enroll(NEW, "later", "unused")
        NEW.succeed(f"pki issue {site.ca} admin bob --out bob")
        NEW.succeed("cluster status --tls-dir bob")
    if old.level >= 5:
        assert "banned" in NEW.run("cluster status --tls-dir mallory").stderr
    if old.level >= 6:
        site.enroll(NEW, "rack-2", "shared", "--id rack-2")
    if old.level >= 7:
        site.start_controller(NEW, 5)
        site.await_members(NEW, (*MEMBERS, 5))
        # Once it is up, it announces its services and its zone. Each of them makes a new list.
        until("the settings of controller 5", lambda: site.contents(NEW)["members"][5].keys() >= {"services", "zone"})


def restore(site, written):
    site.stop_controllers(signal.SIGKILL)
    NEW.succeed(f"pki issue {site.ca} controller 50 --out tls-50")
    keys = controller_keys(50, "join = true", ports(1))
    pathlib.Path("c50.toml").write_text(f'{keys}data_dir = "c50"\ntls.dir = "tls-50"\n')
    NEW.succeed("controller restore --from backup --config c50.toml --yes")
    start("controller-50", NEW.binary, "controller", "run", "--config", "c50.toml")
    site.await_members(NEW, [50])
    assert_contains(site.contents(NEW), only("cluster_id feature_level routers definitions retired", written))


def each_release():
    for release in RELEASES:
        mark = pytest.mark.previous_release if release == PREVIOUS else pytest.mark.long(part="compat")
        yield pytest.param(release, id=release.name, marks=mark)


@pytest.mark.parametrize("stop", [signal.SIGTERM, signal.SIGKILL], ids=["after_a_stop", "after_a_kill"])
@pytest.mark.parametrize("old", list(each_release()))
def test_data_opens(old, stop):
    # Before a kill, the records stay in the log. Before an orderly stop, they go into Raft's snapshots.
    site = Site(old, SNAPSHOT_EVERY if stop == signal.SIGTERM else 20_000)
    site.write_records()
    if stop == signal.SIGTERM:
        site.write_until_all_have_a_snapshot()
    site.await_router(old)
    if old.level >= 7:
        until("the notes on its certificate", lambda: site.contents(old)["routers"]["edge"]["certificate"])
    written = site.contents(old)
    assert_has_every_record(written, old.level)
    audited = site.audit_trail(old)
    if old.minor >= 4:
        old.succeed("snapshot save backup")
    site.stop_controllers(stop)

    if not site.has_tls:
        os.environ["PILOTHOUSE_INSECURE"] = "yes"
        for file in ["edge.toml", *(f"c{number}.toml" for number in MEMBERS)]:
            pathlib.Path(file).write_text("tls.insecure = true\n" + pathlib.Path(file).read_text())
    for number in MEMBERS:
        site.start_controller(NEW, number)
    site.await_members(NEW, MEMBERS)
    found = site.contents(NEW)
    assert_contains(found, written)
    assert found["routers"].keys() == written["routers"].keys()
    assert found["next_id"] > FOUNDERS[-1]
    # A kill may lose the entries of the last seconds.
    assert stop == signal.SIGKILL or site.audit_trail(NEW) >= audited

    NEW.succeed("cluster upgrade finalize --wait")
    assert_contains(site.contents(NEW), only("cluster_id members routers tokens definitions retired", written))
    site.change_the_list(NEW)
    site.await_router(NEW)
    assert site.router.poll() is None, "the old router has ended"
    use_the_old_credentials(site)

    site.await_router(NEW)
    held = get(f"http://{ROUTER_API}/api/v1/status")["held"]["version_text"]
    site.router.send_signal(stop)
    site.router.wait(60)
    site.stop_controllers(signal.SIGKILL)
    # No controller runs, so the new router has only the files of the old one.
    router = start("router", NEW.binary, "router", "run", "--http", ROUTER_API, "--config", "edge.toml")
    assert until("the saved list", lambda: get(f"http://{ROUTER_API}/api/v1/status")["held"])["version_text"] == held
    router.kill()
    if old.minor >= 4:
        restore(site, written)
    print(f"{', '.join(written)}; {len(audited)} audit entries")
