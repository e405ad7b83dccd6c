"""What operators do. Each function runs beside the faults of its round, and may return what has to wait for their end."""

import contextlib
import pathlib
import time

from support.datacenter import peer
from support.fronts import report
from support.hosts import until
from support.servers import host, tag_patroni
from support.soaking.world import CHECKS, GRACE_S, LASTING

# One call may need all of this time, because its --timeout applies to each step and leaves out the grace.
REPLACEMENT_S_MAX = 240


def set_service(world, draw):
    for service, checks in CHECKS.items():
        world.insist(f"cluster services set {service} --check {draw.choice(checks)}")
    dropped, *kept = draw.sample(list(world.controllers), 3)
    with world.record.during("withdrawn", dropped):
        world.attempt(world.definition("etcd", kept))
        time.sleep(GRACE_S + 3)
        world.insist(world.definition("etcd", world.controllers))


def member_id(number):
    """The id of the controller on a host; None after its removal."""
    members = until("the members", lambda: report("cluster", "status")["members"])
    return next((member["id"] for member in members if peer(number) in str(member)), None)


def drain(world, draw):
    number = draw.choice(list(world.controllers))
    lines = [f"cluster services drain {host(number)}:{port}" for port in (2379, 5432)]
    line = draw.choice([*lines, f"cluster drain {member_id(number)} --yes"])
    world.note(f"    {line}")
    with world.record.during("withdrawn", number):
        world.attempt(line)
        time.sleep(GRACE_S + 3)
        world.insist(line.replace("drain", "undrain"))


def replace(world, draw):
    old = draw.choice(list(world.controllers))
    new = next(world.new_hosts)
    world.note(f"    host {new} replaces host {old}")
    # Routers could not follow a primary that its service does not list yet.
    world.add_host(old, new, nofailover=True)
    world.watch(new)
    line = f"cluster replace {member_id(old)} --peer https://{peer(new)} --yes --timeout 20"
    deadline = time.monotonic() + REPLACEMENT_S_MAX

    def is_replaced():
        if old in world.record.primaries:
            switchover(world, draw)
        with contextlib.suppress(OSError):
            tag_patroni(old, nofailover=True)
        return world.attempt(line, timeout_s=deadline - time.monotonic()).returncode == 0 or member_id(old) is None

    def switch_off():
        tag_patroni(new)
        # Its control ends first, so a client that is still there has no excuse.
        world.controls.pop(old).set()
        world.remove_host(old, new)

    with world.record.during("withdrawn", old):
        until("the replacement", is_replaced, REPLACEMENT_S_MAX)
    return switch_off


def change_routers(world, routers, command):
    for router in routers:
        with router.lock:
            assert world.attempt(f"router {command} --home {router.name}").returncode == 0
        time.sleep(0.5)


def reload(world, draw):
    pathlib.Path("fleet.toml").write_text(f"labels.rollout = 'r{draw.randrange(10**6)}'")
    change_routers(world, world.routers, "reload")


def upgrade(world, _draw):
    change_routers(world, world.routers[LASTING:], "upgrade")


def rotate(world, draw):
    line = f"pki rotate --timeout 40 --issuer {draw.choice(['controllers', 'routers', 'admins'])}"
    world.note(f"    {line}")
    world.insist(line)


def switchover(world, _draw):
    for primary in world.record.primaries:
        world.patroni.switch_over(primary)
    time.sleep(8)


def rolling_restart(world, _draw):
    for number in list(world.controllers):
        world.insist("check --wait --timeout 30")
        with world.locks[number]:
            world.controllers[number].terminate()
            world.restart_controller(number)


def new_router(world, draw):
    old = draw.choice(world.routers[LASTING:])
    new = world.add_router()

    def retire():
        old.stop()
        world.routers[world.routers.index(old)] = new
        world.insist(f"routers forget {old.name} --yes")

    return retire


OPERATIONS = [set_service, drain, replace, reload, upgrade, rotate, switchover, rolling_restart, new_router]
