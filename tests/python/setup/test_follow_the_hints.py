"""Makes a newcomer's mistakes, does what each hint says, and succeeds."""

import os
import pathlib
import re
import shlex
import shutil
import subprocess

from support.fronts import done, report
from support.hosts import sh, start, until
from support.paths import BINARY
from support.scripted import STEADY, refused, run, succeed

HOSTS = ["127.0.0.1", "127.0.0.2", "127.0.0.3"]


def logs(name, words):
    until(f"{name} logs {words}", lambda: words in pathlib.Path(f"{name}.log").read_text(), 90)


def controller(host, timing=STEADY):
    return start(host, BINARY, "controller", "run", "--invitation", f"{host}.invitation", "--home", host, *timing)


def router(name, flags="", *before):
    return start(name, *before, BINARY, "router", "run", "--token-file=token", "--home", name, *shlex.split(flags))


def stop(*processes):
    for process in processes:
        process.terminate()
    for process in processes:
        process.wait()


def until_voters(count):
    until(f"{count} voters", lambda: [one["state"] for one in report("cluster", "status")["members"] if one["role"] == "voter"] == ["up"] * count)
    until("a token", lambda: run("token create --prefix edge- --uses 9 --out token").returncode == 0)


def cluster(names=HOSTS):
    done("cluster", "init", *names)
    processes = [controller(host) for host in names]
    until_voters(len(names))
    return processes


def invite(host, timing=STEADY):
    pathlib.Path(f"{host}.invitation").write_text(until("an invitation", lambda: run(f"cluster invite {host}").stdout))
    controller(host, timing)


def recover():
    succeed(f"controller recover --config {HOSTS[0]}/controller.toml --yes")
    controller(HOSTS[0])
    invite("127.0.0.4")
    invite("127.0.0.5")
    until_voters(3)


def test_three_controllers_on_one_machine():
    for guess, meant in {"init": "cluster init", "services": "cluster services", "version": "--version"}.items():
        assert f"pilothouse {meant}" in run(guess).stderr
    hint = run("cluster init localhost localhost localhost").stderr
    printed = succeed(re.search("`pilothouse (.*)`", hint)[1] + " --out 'my cluster'").stderr
    first, second, third = (line.replace("pilothouse", BINARY, 1) for line in re.findall("pilothouse controller run.*", printed))
    subprocess.run(f"{first}\n{second}", shell=True, check=True, stdout=subprocess.DEVNULL)
    logs("my cluster/127.0.0.1", "waiting for controller 3")
    for line in "token create --id edge", "cluster services set api 127.0.0.1:80", "cluster status":
        refused(line, "waiting for controller 3" if line == "cluster status" else "start all controllers")
    subprocess.run(third, shell=True, check=True, stdout=subprocess.DEVNULL)
    until_voters(3)
    assert os.stat("token").st_mode & 0o077 == 0
    refused("cluster services list --endpoint https://127.0.0.1:7001", "7003")
    succeed("cluster services list --endpoint https://127.0.0.1:7003")
    invite("127.0.0.4", timing=[])
    logs("127.0.0.4", "joins by itself")
    until("its addition", lambda: len(report("cluster", "status")["members"]) == 4)


def test_routers_on_one_machine():
    cluster(HOSTS[:1])
    named = ["unshare", "--uts", "sh", "-c", 'hostname box && exec "$@"', "-"]
    router("first", "--forward api=127.0.0.1:9000", *named)
    logs("first", "cluster services set")
    succeed("cluster services set api 127.0.0.1:7004")
    until("the forwarder", lambda: "no such service" not in done("status", "--home=first"))
    assert router("second", "", *named).wait(60) == 1
    logs("second", "an --id of its own")
    unprivileged = ["setpriv", "--bounding-set=-net_bind_service"]
    second = router("second", "--id edge-2 --forward api=127.0.0.1:80", *unprivileged)
    logs("second", "a port from 1024 on")
    stop(second)
    router("second", "--id edge-2 --forward api=127.0.0.1:1024", *unprivileged)
    until("its port", lambda: sh("ss -Hltn sport 1024"))
    assert "free the port" not in sh("cat first.log second.log")


def test_all_hosts_are_renumbered():
    stop(*cluster())
    sh("sed -i -E 's/127.0.0.([123]):/127.0.1.\\1:/g' */controller.toml $(find . -name client.toml)")
    processes = [controller(host) for host in HOSTS]
    logs(HOSTS[0], "controller recover")
    stop(*processes)
    recover()


def test_all_disks_are_restored():
    def until_current():
        until("the router follows", lambda: f"{report('cluster', 'status')['list_version']} (" in run("status --home edge").stdout)

    stop(*cluster())
    for host in HOSTS:
        shutil.copytree(f"{host}/data", f"copy-{host}")
    processes = [controller(host) for host in HOSTS]
    until_voters(3)
    router("edge", "--id edge-1 --sessions 3")
    for port in range(80, 95):
        succeed(f"cluster services set api 127.0.0.1:{port}")
    until_current()
    stop(*processes)
    for host in HOSTS:
        shutil.rmtree(f"{host}/data")
        os.rename(f"copy-{host}", f"{host}/data")
    processes = [controller(host) for host in HOSTS]
    logs(HOSTS[0], "controller recover")
    stop(*processes)
    recover()
    until_current()


def test_ordinary_input():
    with open("/etc/hosts", "a") as file:
        file.write("127.0.0.1 ctl_a\n")
    [process] = cluster(["ctl_a"])
    one, two = "127.0.0.1:1", "127.0.0.2:1"
    succeed(f"cluster services set api {one} {two} --check http://{{address}}/")
    for words in [f"{one},", two], [f"{one} {two}"], [f"\ufeff{one}\r\n{two}\r\n"], ["--check", '{"url": "http://{address}/"}']:
        assert not report("cluster", "services", "set", "api", *words)["changed"], words
    pathlib.Path("bundle").write_text(pathlib.Path("ctl_a/tls/ca-controllers.pem").read_text() * 300)
    causes = {
        f"{one} ''": "an address is empty",
        """--check '{url="http://{address}/" timeout_s=2}'""": "commas",
        "--check api=http://{address}/": "no NAME=",
        "--check http://{address}/,on_failure=reset": "a key is part of its url",
        """--check '{url="https://{address}/", ca="bundle"}'""": "only the servers' root",
    }
    for words, cause in causes.items():
        assert cause in (answer := run(f"cluster services set api {words}")).stderr, answer

    stop(process)
    with open("ctl_a/controller.toml", "a", newline="\r\n") as file:
        file.write('[checks.lines]\ncommand = """\necho $SERVICE_HOST | grep -x 127.0.0.1\n"""\n')
    controller("ctl_a")
    until_voters(1)
    succeed(f"cluster services set lines {one} {two}")
    until("the verdicts", lambda: [at["verdict"] for at in report("cluster", "services")["services"]["lines"]] == ["passing", "failing"])
