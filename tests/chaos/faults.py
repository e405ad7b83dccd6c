"""The faults. Each is a generator: it breaks something of its victim, yields while the fault lasts, and repairs it."""

import contextlib
import itertools
import os
import resource
import shutil
import signal
import subprocess
import time

from switch import address
from world import HOSTS, wait_for

FAULTS = {}
# Only ends a stall: split votes repeat by chance, each time with a longer wait.
WRITES_WITHIN_S = 60


def fault(generator):
    FAULTS[generator.__name__] = contextlib.contextmanager(generator)


def others(*hosts):
    return [host for host in HOSTS if host not in hosts]


def between(some, rest):
    return [*itertools.product(some, rest), *itertools.product(rest, some)]


def injected(victim, calls, effect):
    command = f"strace -f -qq -o /dev/null -p {victim.process.pid} -e trace={calls} -e inject={calls}:{effect}"
    with subprocess.Popen(command.split()) as tracer:
        yield
        assert tracer.poll() in (None, 0), "strace could not attach"
        tracer.terminate()


def damage(world, file):
    content = bytearray(file.read_bytes())
    place = world.chance.randrange(len(content.rstrip(b"\0")) or 1)
    if world.chance.random() < 0.5:
        del content[place:]
    else:
        content[place : place + 64] = world.chance.randbytes(64)
    file.write_bytes(content)


@fault
def kill(_, victim):
    victim.kill()
    yield


@fault
def quick_restart(_, victim):
    victim.kill()
    victim.start()
    yield


@fault
def restart_of_all(world, _):
    for controller in world.controllers:
        controller.kill()
    for controller in world.controllers:
        controller.start()
    yield


@fault
def pause(_, victim):
    victim.process.send_signal(signal.SIGSTOP)
    yield
    victim.process.send_signal(signal.SIGCONT)


@fault
def minority_cut_off(world, victim):
    """Routers and clients still reach both sides."""
    minority = [victim.host, world.chance.choice(others(victim.host))]
    with world.switch.impaired(between(minority, others(*minority))):
        yield


@fault
def ring(world, _):
    """Each controller reaches a majority, but no two reach the same."""
    with world.switch.impaired([(a, b) for a in HOSTS for b in HOSTS if (a - b) % 5 in (2, 3)]):
        yield


@fault
def chain(world, _):
    """The leader reaches one controller, which the only possible majority needs. That majority must take over."""
    # It needs all five voters, so the change of the membership has to end first.
    world.changing.wait()
    leader = world.heal()
    _, *far, alone = world.chance.sample(others(leader.host), 4)
    with world.switch.impaired(between([leader.host], far) + between([alone], others(alone))):
        writes_continue(world)
        yield


@fault
def one_way_loss(world, victim):
    way = world.chance.choice([1, -1])
    with world.switch.impaired([(victim.host, other)[::way] for other in [0, *HOSTS]]):
        yield


@fault
def slow_lossy_link(world, victim):
    """A round trip takes 300 ms."""
    with world.switch.impaired(between([victim.host], [0, *HOSTS]), loss=0.05, delay_s=0.15):
        yield


@fault
def full_disk(_, victim):
    with contextlib.suppress(OSError), open(victim.disk / "ballast", "wb") as ballast:
        while True:
            ballast.write(bytes(1 << 20))
    yield
    os.remove(victim.disk / "ballast")


@fault
def read_only_disk(_, victim):
    """A file system with open files cannot be made read-only on request, so its errors are injected."""
    yield from injected(victim, "pwrite64,fsync,fdatasync,?rename,renameat", "error=EROFS")


@fault
def slow_sync(_, victim):
    yield from injected(victim, "fsync,fdatasync", "delay_exit=400000")


def writes_continue(world):
    """Demands a write in the third second of the fault or later."""
    began = time.monotonic()
    wait_for("writes continue", lambda: (world.acknowledged[-1][0] > began + 2, None), within_s=WRITES_WITHIN_S)


@fault
def slow_leader_links(world, _):
    """Its round trips take 2 s, and its connections stay open."""
    leader = world.heal()
    with world.switch.impaired(between([leader.host], others(leader.host)), loss=0, delay_s=1):
        writes_continue(world)
        yield


@fault
def slow_links(world, _):
    """All round trips take 300 ms, and the leader is killed."""
    world.changing.wait()
    leader = world.heal()
    with world.switch.impaired(list(itertools.permutations(HOSTS, 2)), loss=0, delay_s=0.15):
        leader.kill()
        writes_continue(world)
        yield


@fault
def slow_disks(world, _):
    """Every sync takes 600 ms, and the leader is killed."""
    world.changing.wait()
    leader = world.heal()
    with contextlib.ExitStack() as disks:
        for one in world.controllers:
            if one is not leader:
                disks.enter_context(contextlib.contextmanager(injected)(one, "fsync,fdatasync", "delay_exit=600000"))
        time.sleep(1)
        leader.kill()
        writes_continue(world)
        yield


@fault
def no_descriptors(_, victim):
    limits = resource.prlimit(victim.process.pid, resource.RLIMIT_NOFILE)
    resource.prlimit(victim.process.pid, resource.RLIMIT_NOFILE, (3, limits[1]))
    yield
    if victim.runs():
        resource.prlimit(victim.process.pid, resource.RLIMIT_NOFILE, limits)


@fault
def clock_jump(world, victim):
    def move(offset):
        victim.clock.with_suffix(".new").write_text(offset)
        victim.clock.with_suffix(".new").rename(victim.clock)

    move(world.chance.choice(["+400d", "-400d", "+1h", "-1h"]))
    yield
    move("+0")


@fault
def damaged_log(world, victim):
    """The controller repairs itself, or says that it has to be replaced."""
    victim.kill()
    files = [*victim.data.glob("log/db"), *victim.data.glob("log/journal-*"), *victim.data.glob("snapshots/*")]
    damage(world, world.chance.choice(sorted(files)))
    victim.start()
    yield

    def state(status):
        return next(member["state"] for member in status["members"] if member["id"] == victim.id)

    if state(world.until("cluster status", lambda status: status["view"]["current"])) != "up":
        victim.kill()
        shutil.rmtree(victim.data)
        world.until(f"cluster remove {victim.id} --yes --accept-risk strand-routers")
        victim.enter("join = true")
        victim.start()
        victim.id = world.until(f"cluster add --peer http://{address(victim.host)}:7001")["member"]
        world.replaced += 1


@fault
def damaged_lists(world, _):
    for router in world.chance.sample(world.routers, max(1, len(world.routers) // 10)):
        router.kill()
        for name in world.chance.sample(["list.current", "list.previous", "floor", "reserve"], world.chance.randint(1, 4)):
            if (router.data / name).exists():
                damage(world, router.data / name)
        # It may begin with its previous list.
        router.begin_history()
        router.start()
    yield
