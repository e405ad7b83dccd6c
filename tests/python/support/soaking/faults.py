"""What happens to one host or one router. Each function lasts for `seconds`, and then heals its fault."""

import contextlib
import os
import pathlib
import shutil
import signal
import time
import urllib.request

from support import servers
from support.hosts import sh
from support.servers import host

PATRONI_SILENT_S_MAX = 15


def send(pids, number):
    for pid in pids:
        with contextlib.suppress(ProcessLookupError):
            os.kill(pid, number)


def freeze(pids, seconds):
    send(pids, signal.SIGSTOP)
    time.sleep(seconds)
    # Children first: `unshare` stops again for as long as its child is stopped.
    send(sorted(pids, reverse=True), signal.SIGCONT)


def drop(world, number, packets, seconds):
    chains = "".join(f"chain {hook} {{ type filter hook {hook} priority 0; {packets} drop; }}; " for hook in ("input", "output"))
    world.network.on(number).far(sh, f"nft 'table ip fault {{ {chains} }}'")
    time.sleep(seconds)
    world.network.on(number).far(sh, "nft delete table ip fault")


def kill_controller(world, number, seconds):
    world.controllers[number].kill()
    time.sleep(seconds)
    world.restart_controller(number)


def kill_servers(world, number, seconds):
    world.etcds[number].kill()
    world.patroni.nodes[number].kill()
    time.sleep(seconds)
    # A server that dies during its promotion has a timeline with the same number as its successor's, and never follows.
    if world.record.primaries - {number}:
        shutil.rmtree(f"patroni-{number}/data", ignore_errors=True)
    pathlib.Path(f"patroni-{number}/data/postmaster.pid").unlink(missing_ok=True)
    world.etcds[number] = servers.start_etcd(world.network, number, list(world.etcds), "existing")
    world.patroni.nodes[number] = servers.start_patroni(world.network, number)


def restart_hung_patroni(world):
    """Patroni 3.0 can hang for good while it starts PostgreSQL. This does what its watchdog would do."""
    for number in world.controllers:
        if is_patroni_silent(number):
            world.note(f"    Patroni hangs on host {number}")
            kill_servers(world, number, 1)


def is_patroni_silent(number):
    try:
        urllib.request.urlopen(f"http://{host(number)}:8008/health", timeout=PATRONI_SILENT_S_MAX).close()
    except OSError as error:
        return isinstance(getattr(error, "reason", error), TimeoutError)
    return False


def freeze_host(world, number, seconds):
    freeze(list(world.network.on(number).processes()), seconds)


def partition_host(world, number, seconds):
    drop(world, number, f"ip daddr != {host(number)}", seconds)


def partition_controller(world, number, seconds):
    drop(world, number, "tcp dport 7000-7999", seconds)


def blind_controller(world, number, seconds):
    """Its health checks reach no other host. Patroni runs as another user."""
    drop(world, number, f"meta skuid 0 ip daddr != {host(number)} tcp dport {{ 2379, 8008 }}", seconds)


def starve_controller(world, number, seconds):
    for _ in range(int(seconds / 1.3)):
        freeze([world.controllers[number].pid], 1.2)
        time.sleep(0.1)


def unready_replica(world, number, seconds):
    """It fails its health check and goes on serving, as in a graceful shutdown. A primary ignores the tag."""
    with world.record.during("withdrawn", number):
        servers.tag_patroni(number, noloadbalance=True)
        time.sleep(seconds)
        servers.tag_patroni(number)


def kill_router(router, seconds):
    os.kill(router.pid(), signal.SIGKILL)
    time.sleep(seconds)
    router.start()


def freeze_router(router, seconds):
    freeze([router.pid()], seconds)


HOST_FAULTS = [
    kill_controller, kill_servers, freeze_host, partition_host, partition_controller, blind_controller, starve_controller, unready_replica,
]
ROUTER_FAULTS = [kill_router, freeze_router]
