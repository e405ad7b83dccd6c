"""Hosts in network namespaces, joined by a switch that delays and drops their packets.

The switch is a process that forwards between TUN devices, so the kernel needs neither netem nor a firewall, and TCP
meets real loss. Host 0 is the namespace of the caller.
"""

import contextlib
import fcntl
import heapq
import multiprocessing
import os
import random
import select
import struct
import subprocess
import time

TUNSETIFF, IFF_TUN_WITHOUT_HEADER = 0x400454CA, 0x1001
# Offset of the last byte of the destination in an IPv4 packet.
DESTINATION = 19


def address(host):
    return f"10.77.0.{host + 1}"


def on(host):
    """The beginning of a command that runs on this host."""
    return ["nsenter", f"--net=/run/netns/host-{host}"] if host else []


class Switch:
    def __init__(self, hosts):
        subprocess.run("mount -t tmpfs tmpfs /run".split(), check=True)
        devices = [self.attach(host) for host in range(hosts + 1)]
        rules, self.rules = multiprocessing.Pipe(duplex=False)
        multiprocessing.get_context("fork").Process(target=forward, args=(devices, rules), daemon=True).start()

    @staticmethod
    def attach(host):
        device, name = os.open("/dev/net/tun", os.O_RDWR), f"host-{host}"
        fcntl.ioctl(device, TUNSETIFF, struct.pack("16sH22x", name.encode(), IFF_TUN_WITHOUT_HEADER))
        if host:
            subprocess.run(f"ip netns add {name} && ip link set {name} netns {name}", shell=True, check=True)
        setup = f"ip link set lo up && ip address add {address(host)}/24 dev {name} && ip link set {name} up"
        subprocess.run([*on(host), "sh", "-c", setup], check=True)
        return device

    @contextlib.contextmanager
    def impaired(self, links, loss=1.0, delay_s=0.0):
        """Impairs these links, each a pair of sender and receiver."""
        self.rules.send({link: (loss, delay_s) for link in links})
        yield
        self.rules.send({})


def forward(devices, rules):
    links, delayed = {}, []
    while True:
        wait_s = max(0, delayed[0][0] - time.monotonic()) if delayed else None
        for ready in select.select([*devices, rules], [], [], wait_s)[0]:
            if ready is rules:
                links = rules.recv()
                continue
            packet = os.read(ready, 65_536)
            receiver = packet[DESTINATION] - 1
            loss, delay_s = links.get((devices.index(ready), receiver), (0, 0))
            if packet[0] >> 4 == 4 and 0 <= receiver < len(devices) and random.random() >= loss:
                heapq.heappush(delayed, (time.monotonic() + delay_s, receiver, packet))
        while delayed and delayed[0][0] <= time.monotonic():
            _, receiver, packet = heapq.heappop(delayed)
            os.write(devices[receiver], packet)
