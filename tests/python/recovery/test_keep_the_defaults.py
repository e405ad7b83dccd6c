"""An operator who keeps every default loses no backup, leaks no secret, and is not rolled back by a repeated start."""

import itertools
import json
import os
import pathlib
import pty
import re
import shutil
import subprocess

from support.fleet_on_hosts import Fleet, from_the_manual, said
from support.fronts import done, report
from support.hosts import pilothouse, sh, start, until
from support.paths import BINARY, ROOT
from support.servers import host

OWN = pathlib.Path(".config/pilothouse")
CLIENT = OWN / "client.toml"


def refused(code, reason, *arguments):
    answer = pilothouse(*arguments)
    assert answer.returncode == code and reason in " ".join(answer.stderr.split()), answer


def define(port):
    done("cluster", "services", "set", "web", f"{host(5)}:{port}", "--accept-risk", "strand-routers")


def has_server(port):
    return f"{host(5)}:{port}" in said("cluster", "services", "show")


def router_has_server(name, port):
    return f"{host(5)}:{port}" in pathlib.Path(f"{name}.json").read_text()


def start_router(name, *flags):
    done("token", "create", "--id", name, "--out", f"{name}.token")
    output = f"--set=output.json_file={os.path.abspath(name)}.json"
    process = start(name, BINARY, "router", "run", f"--token-file={name}.token", f"--home={name}", output, *flags)
    until(f"{name} has a list", pathlib.Path(f"{name}.json").exists)
    return process


def connected():
    return {router["id"] for router in report("routers", "list")["routers"] if router["controllers"]}


def backups(fleet, number):
    return sorted((fleet.home(number) / "backups").glob("*.snapshot"))


def await_backup_with(fleet, number, text):
    until(f"a backup with {text}", lambda: text.encode() in backups(fleet, number)[-1].read_bytes())


def test_restores_a_backup_that_nobody_configured(network):
    fleet = Fleet(network, [1, 2, 3])
    start_router("edge-1")
    define(81)
    await_backup_with(fleet, 2, f"{host(5)}:81")
    assert "backup" not in done("check", "--wait")
    fleet.stop(1, 2, 3)
    for number in 1, 2, 3:
        shutil.rmtree(fleet.home(number) / "data")
    saved = backups(fleet, 2)
    assert saved[-1].stat().st_mode & 0o777 == 0o600

    found = fleet.type_on(2, from_the_manual("find").replace("/var/lib", str(fleet.state(2))))
    shutil.copy(found.splitlines()[-1].split(": ")[0], "newest.snapshot")
    fleet.restore(2)
    assert has_server(81) and report("cluster", "status")["cluster_id"] == fleet.cluster
    for number in 1, 3:
        fleet.type_on(None, from_the_manual("grow", {7: number}).replace(f"pilothouse cluster invite {host(8)}", "true"))
        fleet.start_with(number, from_the_manual("follower", {7: number}))
    fleet.await_voters(3)
    define(82)
    until("the router follows", lambda: router_has_server("edge-1", 82))
    await_backup_with(fleet, 2, f"{host(5)}:82")
    assert set(saved) < set(backups(fleet, 2)), "the reset and the restored controller keep the earlier backups"


def test_backs_up_a_ban_but_not_a_restart_or_a_full_disk(network):
    fleet = Fleet(network, [1])
    done("routers", "ban", "thief")
    await_backup_with(fleet, 1, "thief")
    saved = backups(fleet, 1)
    fleet.stop(1)
    fleet.start(1)
    done("check", "--wait")
    done("routers", "ban", "second")
    await_backup_with(fleet, 1, "second")
    assert len(backups(fleet, 1)) == len(saved) + 1

    fleet.stop(1)
    fleet.start(1, "pilothouse controller run --set backup.dir=")
    done("check", "--wait")
    fleet.stop(1)
    home = fleet.home(1)
    sh(f"mv {home} moved && mkdir {home} && mount -t tmpfs -o size=170m tmpfs {home} && cp -a moved/. {home} && rm {home}/backups/*")
    fleet.start(1, "pilothouse controller run")
    fleet.await_log(1, "to leave room for the log")
    assert "backup_failed" in said("check") and not backups(fleet, 1)
    done("routers", "unban", "thief")


def test_refused_restore_stays_refused(network):
    fleet = Fleet(network, [1])
    done("snapshot", "save", "newest.snapshot")
    fleet.stop(1)
    settings = CLIENT.read_text()
    fleet.type_on(None, from_the_manual("prepare"))
    CLIENT.write_text(settings)
    fleet.start(1)
    fleet.await_voters(1)
    fleet.start_with(9, from_the_manual("restore"))
    fleet.await_log(9, "still runs.*now used up")
    fleet.stop(1)
    fleet.restart_if_it_failed(9)
    fleet.await_log(9, "was refused here")
    assert fleet.processes[9].wait(30) == 1 and not (fleet.home(9) / "data/FORMAT").exists()
    # A new invitation is the operator's decision.
    fleet.restore(9)


def restore_and_lose_the_home(network, *others):
    """Returns once host 9 has restored one invitation twice, and the first cluster has moved the service in between."""
    fleet = Fleet(network, [1])
    define(81)
    start_router("edge-1", f"--seed=https://{host(9)}:7002", f"--seed=https://{host(1)}:7002")
    done("snapshot", "save", "newest.snapshot")
    fleet.stop(1)
    fleet.restore(9)
    fleet.invite(*others)
    fleet.await_voters(1 + len(others))
    epoch = report("cluster", "status")["epoch"]
    define(82)
    until("the router follows", lambda: router_has_server("edge-1", 82), 90)
    fleet.stop(9, *others)
    shutil.rmtree(fleet.home(9))
    fleet.start(9, fleet.lines[9])
    until("the second restore", lambda: has_server(81))
    assert report("cluster", "status")["epoch"] == epoch
    return fleet


def test_second_use_of_an_invitation_rolls_no_router_back(network):
    fleet = restore_and_lose_the_home(network)
    until("check names it", lambda: "these routers follow a second cluster" in said("check"), 90)
    # Not even a longer history outranks the first use.
    for port in 83, 84, 85, 86, 81:
        define(port)
    until("the router refuses it", lambda: "a second cluster from a restore" in said("check"))
    assert router_has_server("edge-1", 82)
    # The manual's way out.
    done("snapshot", "save", "newest.snapshot")
    fleet.stop(9)
    fleet.restore(9)
    until("the router follows the new restore", lambda: router_has_server("edge-1", 81), 90)


def test_check_names_the_second_cluster_from_either_side(network):
    fleet = restore_and_lose_the_home(network, 7, 8)
    fleet.start(7)
    fleet.start(8)
    first, second = ([f"--endpoint=https://{host(number)}:7003" for number in order] for order in ((7, 8), (9, 7, 8)))
    until("the first cluster names it", lambda: "a second time, from another restore" in said("check", *first), 90)
    until("the second cluster names it", lambda: re.search("belongs to a second cluster|a second time", said("check", *second)))
    assert pilothouse("check").returncode == 1 and router_has_server("edge-1", 82)


def as_operator(name, *arguments):
    return pilothouse(*arguments, f"--endpoint=https://{host(1)}:7003", f"--config={name}/client.toml")


def test_restore_keeps_the_later_bans(network):
    fleet = Fleet(network, [1])
    operators = "eve", "lifted", "dropped", "added", "kept"
    for name in operators:
        done("pki", "operator", name, "--out", name)
    routers = {name: start_router(name) for name in ("edge-kept", "edge-stolen", "edge-back")}
    done("snapshot", "save", "newest.snapshot")
    for line in "ban eve", "ban lifted", "unban lifted", "ban dropped":
        done("admins", *line.split())
    done("routers", "ban", "--prefix", "edge-s", "--yes")
    done("routers", "ban", "edge-back")
    routers["edge-back"].kill()
    done("token", "create", "--id", "edge-back", "--out", "again")
    done("router", "enroll", "--again", "--token-file=again", "--home=edge-back")
    refused(2, "confirm with --yes", "admins", "ban", "admin")
    done("admins", "ban", "admin", "--yes")
    fleet.stop(1)

    restore = "cluster", "restore", "newest.snapshot", host(1), "--unban=admin/dropped", "--ban=admin/added"
    refused(2, "is your own name", *restore)
    refused(2, "no ban of admin/typo", *restore, "--unban=admin/typo")
    refused(2, "would lock you out", *restore, "--ban=admin/admin")
    refused(2, "both --ban and --unban", *restore, "--ban=admin/dropped")
    shown = re.findall(r"^  ((?:admin|router)/[\w-]+)", pilothouse(*restore, "--yes").stderr, re.MULTILINE)
    assert shown == ["admin/eve", "router/edge-back", "router/edge-stolen", "admin/added"]
    fleet.start_with(1, from_the_manual("restore", {9: 1}))
    fleet.await_voters(1)
    assert [name for name in operators if "banned" in as_operator(name, "cluster", "status").stderr] == ["eve", "added"]
    start("edge-back", BINARY, "router", "run", "--home=edge-back")
    until("the routers return", lambda: connected() == {"edge-kept", "edge-back"}, 90)
    assert [router["id"] for router in report("routers", "list")["routers"] if router["banned"]] == ["edge-stolen"]

    done("admins", "ban", "kept")
    done("snapshot", "save", "later.snapshot")
    fleet.stop(1)
    assert "  admin/added" in pilothouse("cluster", "restore", "newest.snapshot", host(1), "--yes").stderr
    refused(1, "the snapshot bans admin/kept", "cluster", "restore", "later.snapshot", host(1), "--config=kept/client.toml")


def test_ban_succeeds_without_its_note(network):
    Fleet(network, [1])
    (OWN / "restore-notes.jsonl").mkdir()
    answer = pilothouse("routers", "ban", "thief")
    assert answer.returncode == 0 and "cannot be noted" in answer.stderr, answer


def test_save_keeps_what_it_finds(network):
    fleet = Fleet(network, [1])
    target = pathlib.Path("daily.snapshot")

    def kept_by_a_save():
        before = set(pathlib.Path().glob("daily.snapshot.*"))
        done("snapshot", "save", target)
        done("snapshot", "verify", target)
        return [file.read_bytes() for file in set(pathlib.Path().glob("daily.snapshot.*")) - before]

    target.touch()
    assert kept_by_a_save() == []
    done("routers", "ban", "thief")
    assert kept_by_a_save() == []
    damaged = target.read_bytes().replace(b"\n", b"\r\n")
    target.write_bytes(damaged)
    assert kept_by_a_save() == [damaged]

    key = OWN / "tls/key.pem"
    secret = key.read_bytes()
    refused(1, "is no snapshot", "snapshot", "save", key)
    refused(1, "is no token", "token", "create", "--id=a", "--out", key)
    assert key.read_bytes() == secret and not report("token", "list")["tokens"]
    for form in "table", "json", "table":
        done("token", "create", "--id=a", "--out=token", "-o", form)

    _keyboard, terminal = pty.openpty()
    for name in "-", os.ttyname(terminal):
        answer = subprocess.run([BINARY, "snapshot", "save", name], stdout=terminal, stderr=subprocess.PIPE, text=True, check=False)
        assert answer.returncode == 2 and "leave out -t" in answer.stderr, answer
    piped = "umask 022; pilothouse snapshot save - | cat > piped; pilothouse snapshot save - > 1; pilothouse token create --id=b > 2"
    subprocess.run(["bash", "-ec", piped], stderr=terminal, check=True)
    done("snapshot", "verify", "piped", "1")
    assert sh("stat -c %a piped 1 2").split() == ["644", "600", "600"]

    only_backup = target.read_bytes()
    fleet.stop(1)
    shutil.rmtree(OWN)
    done("cluster", "init", host(2))
    fleet.start(2)
    fleet.await_voters(1)
    assert kept_by_a_save() == [only_backup]


def test_removal_asks_and_keeps_what_only_that_controller_has(network):
    fleet = Fleet(network, [1, 2, 3])
    fleet.invite(4, 5)
    fleet.await_voters(5)
    fleet.stop(5)
    fleet.start(5, "pilothouse controller run --set backup.after_save=sync")
    done("check", "--wait")
    done("cluster", "transfer", "--to", "5")
    done("routers", "ban", "thief")
    refused(2, "confirm with --yes", "cluster", "demote", "4")
    refused(2, "copy the table [backup]", "cluster", "remove", "5")
    fleet.await_voters(5)
    done("cluster", "remove", "5", "--yes", "--accept-risk", "strand-routers")
    (saved,) = OWN.glob("audit.controller-5-*")
    assert any("thief" in entry["message"] for entry in json.loads(saved.read_text())["events"])
    # Three voters tolerate as much as four.
    done("cluster", "remove", "4", "--accept-risk", "strand-routers")
    fleet.await_voters(3)


def test_drop_old_keeps_an_added_ca():
    done("pki", "init", "--dir=ca", "--trust-domain=example.org")
    sh("openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=company -keyout key -out company.pem")
    sh("cat company.pem >> ca/ca-admins.pem")
    assert "drop-old" not in said("pki", "issue", "--dir=ca", "admin", "bob", "--out=bob")
    old = pathlib.Path("ca/issuer-admins.pem").read_text()
    done("pki", "renew", "--dir=ca", "--issuer=admins")
    assert "drop-old" in said("pki", "renew", "--dir=ca", "--in=bob")
    done("pki", "renew", "--dir=ca", "--issuer=admins", "--drop-old")
    trusted = pathlib.Path("ca/ca-admins.pem").read_text()
    assert trusted == sh("cat company.pem ca/issuer-admins.pem") and old not in trusted


def test_hand_written_router_renews_only_its_own_files(network):
    Fleet(network, [1])
    for name in "plain", "linked", "read-only", "off":
        done("pki", "issue", "router", name, "--out", name)
        setting = "renew_certificate = false" * (name == "off")
        pathlib.Path(f"{name}.toml").write_text(f'id = "{name}"\ndata_dir = "{name}.data"\nseeds = ["https://{host(1)}:7002"]\ntls.dir = "{name}"\n{setting}')
    sh("mv linked/certificate.pem managed.pem && ln -s ../managed.pem linked/certificate.pem && chmod 444 read-only/certificate.pem")
    files = {name: pathlib.Path(name, "certificate.pem") for name in ("plain", "linked", "read-only", "off")}
    before = {name: file.read_text() for name, file in files.items()}
    for name in files:
        start(name, BINARY, "router", "run", f"--config={name}.toml")
    until("the routers connect", lambda: connected() == set(files))
    # A new issuer makes the routers renew at once. The command ends when those that renew have done so.
    done("pki", "rotate", "--issuer=routers", "--accept-risk=strand-routers")
    until("the renewal", lambda: files["plain"].read_text() != before["plain"])
    assert [name for name, file in files.items() if file.read_text() != before[name]] == ["plain"]


def test_on_change_pauses_between_its_runs(network):
    Fleet(network, [1])
    start_router("edge-1", "--set=output.on_change=echo $(date +%s.%N) $CONTROLLER_LIST_VERSION >> runs")
    for port in 81, 82, 83:
        define(port)
    until("the last list", lambda: sh("cat runs").split()[-1] == report("cluster", "status")["list_version"])
    times = [float(line.split()[0]) for line in sh("cat runs").splitlines()]
    assert len(times) > 1 and all(later - earlier >= 2 for earlier, later in itertools.pairwise(times)), times


def test_container_needs_a_volume(network):
    done("cluster", "init", host(1))
    os.makedirs("image/data")
    for name in "usr", "lib", "lib64", "proc", "dev":
        if os.path.exists(f"/{name}"):
            sh(f"mkdir image/{name} && mount --rbind /{name} image/{name}")
    sh(f"cp {host(1)}.invitation image/invitation && touch image/pilothouse && mount --bind {BINARY} image/pilothouse")
    line = "env FALLBACK_STATE_HOME=/data XDG_STATE_HOME=/data chroot image /pilothouse controller run --invitation /invitation"

    def outcome(name, *flags):
        process = network.on(1).far(start, name, *line.split(), *flags)
        found = until("its outcome", lambda: re.search("--volume pilothouse-controller:/data`|founded a cluster", sh(f"cat {name}.log")))
        process.kill()
        process.wait()
        return found[0].split()[0]

    assert outcome("bare") == "--volume" and not os.listdir("image/data")
    assert outcome("named", "--home=/data/mine") == "founded"
    sh("mount -t tmpfs tmpfs image/data")
    assert outcome("in-memory") == "--volume"
    sh("mkdir volume && mount --bind volume image/data")
    assert outcome("mounted") == "founded"


def test_purge_keeps_only_the_backups():
    kept = ["backups/a.snapshot", "backups/production/d.snapshot", "controller/backups/b.snapshot"]
    gone = ["controller/tls/key.pem", "controller/data/snapshots/c.snapshot", "backups/controller.toml", "backups/tls/key.pem"]
    gone += ["backups/data/snapshots/e.snapshot", "backups/data/log/db"]
    for name in kept + gone:
        sh(f"install -D /dev/null root/var/lib/pilothouse/{name}")
    script = re.sub("(/etc|/var/lib|/run)/", r"root\1/", (ROOT / "docker/packages/debian/postrm").read_text())
    pathlib.Path("postrm").write_text(script)
    assert sh("sh postrm purge").count("keeps the backups in") == 2
    assert sorted(sh("find root/var/lib/pilothouse -type f -printf '%P '").split()) == kept
    sh("find root -type f -delete && sh postrm purge")
    assert not os.path.exists("root/var/lib/pilothouse")


def test_every_command_reads_utf_16(network):
    def widen(*files):
        for file in files:
            file.write_bytes(file.read_text().replace("\n", "\r\n").encode("utf-16"))

    fleet = Fleet(network, [1])
    router = start_router("edge-1")
    CLIENT.write_text('# endpoints = ["https://old:7003"]\n' + CLIENT.read_text())
    widen(CLIENT, OWN / "cluster-id", *OWN.glob("*/*.pem"), pathlib.Path("edge-1/router.toml"))
    fleet.invite(2)
    fleet.await_member(2)
    assert CLIENT.read_text().startswith(f'# endpoints = ["https://old:7003"]\nendpoints = [\n    "https://{host(2)}:7003",')
    done("snapshot", "save", "newest.snapshot")
    router.kill()
    router.wait()
    done("router", "reset", "--home=edge-1", "--yes")
    fleet.stop(1, 2)
    widen(CLIENT, *fleet.home(1).glob("*.toml"), *fleet.home(1).glob("tls/*.pem"))
    fleet.start(1)
    fleet.await_voters(1)
    fleet.stop(1)
    fleet.restore(1)
