"""Rounds in which a service is down for certain. Clients must fail, and `check` must say so with its exit code."""

import concurrent.futures
import json
import time

from support.harness import wait_for
from support.hosts import pilothouse
from support.servers import host
from support.soaking.faults import drop, partition_host
from support.soaking.invariants import ALARM_S

OUTAGE_S = ALARM_S + 12


def suffer(world, service, fault, numbers):
    world.note(f"    {service} goes down on the hosts {numbers}")
    began = time.monotonic()
    with world.record.during("outage", service), concurrent.futures.ThreadPoolExecutor() as pool:
        running = [pool.submit(fault, world, number, OUTAGE_S) for number in numbers]
        wait_for(f"check to fail for {service}", lambda: reports_down(service), ALARM_S)
    for step in running:
        step.result()
    assert any(loss.service == service and loss.began > began for loss in world.record.losses), "no client noticed"


def reports_down(service):
    result = pilothouse("check", "-o", "json")
    down = [line["finding"] for line in json.loads(result.stdout)["checks"] if line["check"] == "service_down"]
    return result.returncode == 1 and any(f"service {service} " in finding for finding in down), result


def block_etcd(world, number, seconds):
    drop(world, number, "tcp dport 2379", seconds)


def fault_during_drain(world, draw):
    drained, *others = draw.sample(list(world.controllers), 3)
    with world.record.during("withdrawn", drained):
        world.insist(f"cluster services drain {host(drained)}:2379")
        suffer(world, "etcd", block_etcd, others)
        world.insist(f"cluster services undrain {host(drained)}:2379")


def two_failed_hosts(world, draw):
    primary = world.primary()
    other = draw.choice([number for number in world.controllers if number != primary])
    # Without a majority, the other services leave a dead server late.
    with world.record.during("outage", "etcd"), world.record.during("outage", "db-ro"):
        suffer(world, "db", partition_host, [primary, other])


OUTAGES = [fault_during_drain, two_failed_hosts]
