"""Each command and call that reads or changes the fleet, the services or a snapshot, in fleets of several sizes.

A tenth of the routers have a session, and one of them is a real agent. The others are only registered, with random ids
and labels. All requests go to the leader, in plain text.
"""

import itertools
import json
import os
import random
import socketserver
import statistics
import subprocess
import threading
import time
import uuid

from clusters import READY_S_MAX, output, start, wait_until
from measurements import FILL_S_MAX, result, wait_until_idle
from meters import Client, memory_kib, reset_peak_memory

REPEATS = 3
ADMIN, ROUTER = "/pilothouse.admin.v1.Admin/", "/pilothouse.router.v1.RouterControl/"
SITES = ["fra1", "ams3", "iad2", "sin1", "gru1", "nrt4", "lhr2", "syd1"]
ROLES = ["web", "batch", "cache", "gateway", "build"]
# A row is marked if its time grows this many times as fast as its result, and by more than the noise of a short call.
MARKED_GROWTH = 2
NOISE_MS = 3


def varint(number):
    return bytes([number]) if number < 0x80 else bytes([number & 0x7F | 0x80]) + varint(number >> 7)


def message(*fields):
    """Encodes pairs of a field's number and its value, which is a number, a text or an encoded message."""
    encoded = b""
    for number, value in fields:
        if isinstance(value, int):
            encoded += varint(number << 3) + varint(value)
        else:
            content = value.encode() if isinstance(value, str) else value
            encoded += varint(number << 3 | 2) + varint(len(content)) + content
    return encoded


def random_router(draw, number):
    """An id in one of three usual styles, and up to seven labels."""
    site, ip = draw.choice(SITES), (10, number >> 16, number >> 8 & 255, number & 255)
    styles = [f"edge-{site}-{number}", "ip-{}-{}-{}-{}.internal".format(*ip), str(uuid.UUID(int=draw.getrandbits(128)))]
    labels = {"site": site, "role": ROLES[number % len(ROLES)], "metrics": "{}.{}.{}.{}:9100".format(*ip)}
    for name in draw.sample(["rack", "team", "image", "kernel"], draw.randrange(5)):
        labels[name] = f"{name}-{draw.getrandbits(draw.choice([4, 16, 64])):x}"
    return styles[number % len(styles)], labels


def registration(router, labels, boot):
    pairs = [(7, message((1, name), (2, value))) for name, value in labels.items()]
    return message((1, router), (2, "0.14.0"), (3, boot), (4, 1), (5, 1), (6, 2), *pairs)


def server():
    """The address of a server that accepts connections and closes them."""
    listening = socketserver.TCPServer(("127.0.0.1", 0), socketserver.BaseRequestHandler)
    threading.Thread(target=listening.serve_forever, daemon=True).start()
    return "{}:{}".format(*listening.server_address)


def calls(cluster, count):
    fleet = Calls(cluster, count)
    for rows in fleet.read_routers, fleet.read_cluster, fleet.services, fleet.snapshots, fleet.change_routers:
        yield from rows()


class Calls:
    def __init__(self, cluster, count):
        self.cluster, self.count, self.leader = cluster, count, cluster.launch()
        self.draw = random.Random()
        cluster.start_router()
        stand_ins = max(count // 10 - 1, 1)
        self.client = Client(cluster, "fleet", cluster.addresses(cluster.MEMBERS), 0, stand_ins, "plain")
        self.client.read()
        wait_until(lambda: sum(self.client.proceed()["versions"].values()) == stand_ins, "the sessions")
        routers = dict(random_router(self.draw, number) for number in range(count - stand_ins - 1))
        self.send(ROUTER + "Register", *(registration(*router, self.draw.randbytes(16)) for router in routers.items()))
        self.ids = sorted(routers)
        self.numbers = itertools.count(count)
        wait_until_idle(cluster)

    def new_router(self):
        """Registers a router that a row may remove, and returns its id."""
        router, labels = random_router(self.draw, next(self.numbers))
        self.send(ROUTER + "Register", registration(router, labels, self.draw.randbytes(16)))
        return router

    def send(self, path, *requests):
        file = self.cluster.folder / "requests"
        file.write_bytes(b"".join(varint(len(request)) + request for request in requests))
        address = self.cluster.address(self.leader, "router" if path.startswith(ROUTER) else "admin")
        return Client(self.cluster, "send", address, path, file).read(FILL_S_MAX)

    def admin(self, method, *fields):
        return self.send(ADMIN + method, message(*fields))

    def get(self, path):
        began = time.monotonic()
        size = len(self.cluster.get(self.leader, path))
        return {"ms": (time.monotonic() - began) * 1e3, "bytes": size}

    def reach(self):
        return ["--insecure", "--endpoint", self.cluster.url(self.leader, "admin")]

    def run(self, *arguments, file=None):
        """The result of a command is what it prints, or else the file that it writes or reads."""
        peak, printed = self.cluster.folder / "peak", self.cluster.folder / "printed"
        command = ["time", "--quiet", "--format=%M", f"--output={peak}", self.cluster.program, *arguments]
        # A ban is noted in the operator's directory, which must not be that of the user.
        own = os.environ | {"XDG_CONFIG_HOME": str(self.cluster.folder)}
        with printed.open("w") as out:
            began = time.monotonic()
            process = start(command, stdin=subprocess.DEVNULL, stdout=out, stderr=subprocess.PIPE, text=True, env=own)
            _, errors = process.communicate(timeout=FILL_S_MAX)
            elapsed_ms = (time.monotonic() - began) * 1e3
        # `check` rightly fails for a fleet with so many absent routers.
        if process.returncode and arguments[0] != "check":
            raise ValueError(f"{arguments}: {errors}")
        return {"ms": elapsed_ms, "bytes": (file or printed).stat().st_size, "command_mib": int(peak.read_text()) / 1024}

    def command(self, words, *more, file=None):
        return self.run(*words.split(), *more, *self.reach(), file=file)

    def watch(self):
        """`routers watch` until its first list is complete."""
        began, size = time.monotonic(), 0
        process = start([self.cluster.program, "routers", "watch", "-o", "json", *self.reach()], stdout=subprocess.PIPE)
        while b'"event":"synced"' not in (part := process.stdout.read1(1 << 20)):
            if not part:
                raise ValueError("`routers watch` has ended")
            size += len(part)
        elapsed_ms, peak_kib = (time.monotonic() - began) * 1e3, memory_kib(process.pid, "VmHWM")
        process.kill()
        return {"ms": elapsed_ms, "bytes": size + len(part), "command_mib": peak_kib / 1024}

    def row(self, what, measure, repeats=REPEATS):
        pid = self.cluster.processes[self.leader].pid
        reset_peak_memory(pid)
        before_kib = memory_kib(pid, "VmHWM")
        measured = [measure() for _ in range(repeats)]
        medians = {name: statistics.median(one[name] for one in measured) for name in measured[0]}
        growth_mib = max(memory_kib(pid, "VmHWM") - before_kib, 0) / 1024
        return result(what, medians.pop("ms"), "ms", self.count, "routers", leader_mib=growth_mib, is_call=True, **medians)

    def commands(self, *all_words, repeats=REPEATS):
        for words in all_words:
            yield self.row(f"`{words}`", lambda words=words: self.command(words), repeats)

    def pages(self, *paths):
        for path in paths:
            yield self.row(f"GET /{path}", lambda path=path: self.get(path))

    def read_routers(self):
        middle = self.ids[len(self.ids) // 2]
        lists = ["", "-o json", "-o wide", "--limit 20", "--prefix ip- --limit 20", "--prefix agent", "--summary"]
        lists += ["-l role=web", "-l role=web --limit 20", "-l role!=web --summary", "--state current --limit 20"]
        yield from self.commands(*(f"routers list {flags}".strip() for flags in lists))
        yield self.row("`routers list --after ID --limit 20`", lambda: self.command("routers list --limit 20 --after", middle))
        yield self.row("`routers show ID`", lambda: self.command("routers show", middle))
        yield from self.commands("routers show agent --live", "routers convergence")
        yield self.row("`routers watch`, first list", self.watch)
        yield self.row("ListRouters, 20 rows", lambda: self.admin("ListRouters", (2, 20)))
        yield self.row("ListRouters, 20 rows after an id", lambda: self.admin("ListRouters", (1, middle), (2, 20)))
        yield self.row("ListRouters, one id", lambda: self.admin("ListRouters", (3, middle)))
        by_label = message((1, message((1, "role"), (2, "web"))))
        yield self.row("FindRouters, 20 rows with a label", lambda: self.admin("FindRouters", (1, by_label), (3, 20)))
        by_id = message((2, "agent"))
        yield self.row("FindRouters, a part of one id", lambda: self.admin("FindRouters", (1, by_id)))
        yield self.row("SummarizeRouters", lambda: self.admin("SummarizeRouters"))
        yield self.row("WatchRouters, first list", lambda: self.admin("WatchRouters"))
        holder = json.loads(output([self.cluster.program, "routers", "show", "agent", "-o", "json", *self.reach()], READY_S_MAX))
        yield self.row("DiagnoseRouter", lambda: self.admin("DiagnoseRouter", (1, "agent"), (2, holder["controllers"][0])))
        yield self.row("Watch, first list", lambda: self.send(ROUTER + "Watch", message((2, 1), (3, 2))))
        yield from self.pages("api/v1/fleet", "api/v1/routers?limit=20", "api/v1/routers?id=agent")
        yield from self.pages("api/v1/sd/routers?address_label=metrics")

    def read_cluster(self):
        follower = self.cluster.others(self.leader)[0] + 1
        yield from self.commands("cluster status", "cluster members", "check", "check --routers", "events")
        yield from self.commands("cluster upgrade status", "cluster upgrade plan")
        for verb in "drain", "remove":
            yield self.row(f"`cluster {verb} ID --dry-run`", lambda verb=verb: self.command(f"cluster {verb} {follower} --dry-run"))
        bundles = (self.cluster.folder / f"bundle-{number}.tar" for number in itertools.count())
        yield self.row("`debug bundle`", lambda: self.command("debug bundle", file := next(bundles), file=file))
        for method in "Status", "Inspect", "Events", "Upgrade":
            yield self.row(method, lambda method=method: self.admin(method))
        yield self.row("Drain, dry run", lambda: self.admin("Drain", (1, follower), (3, 1)))
        yield self.row("PlanChange, a removal", lambda: self.admin("PlanChange", (4, follower)))
        yield from self.pages("api/v1/cluster", "api/v1/events", "metrics", "readyz")

    def services(self):
        """Each change can be made only once, so its row has one measurement."""
        first, second = server(), server()

        def change(what, words):
            return self.row(f"`cluster services {what}`", lambda: self.command(f"cluster services {words}"), repeats=1)

        def call(what, method, *fields):
            return self.row(f"{method}, {what}", lambda: self.admin(method, *fields), repeats=1)

        yield change("set NAME ADDRESSES", f"set web {first} {second} --check tcp")
        yield from self.commands("cluster services list", "cluster services show")
        yield change("drain ADDRESS --dry-run", f"drain {first} --dry-run")
        yield call("a drain", "DefineService", (3, first))
        yield change("undrain ADDRESS", f"undrain {first}")
        yield change("retire NAME", "retire web --yes")
        yield change("unretire NAME", "unretire web")
        yield change("remove NAME", "remove web --yes")
        yield call("a new service", "DefineService", (1, message((1, "db"), (2, first))))
        yield call("a retirement", "RetireService", (1, "db"))
        yield change("unset NAME", "unset db")

    def snapshots(self):
        file = self.cluster.folder / "snapshot"
        yield self.row("`snapshot save`", lambda: self.command("snapshot save", file, file=file))
        for verb in "verify", "inspect":
            yield self.row(f"`snapshot {verb}`", lambda verb=verb: self.run("snapshot", verb, file, file=file))
        yield self.row("SaveSnapshot", lambda: self.admin("SaveSnapshot"))
        yield self.row("`controller restore`", lambda: self.restore(file), repeats=1)

    def restore(self, file):
        config = self.cluster.command(self.cluster.LEARNER)[-1]
        return self.run("controller", "restore", "--from", file, "--config", config, "--yes", "--despite-answers", file=file)

    def change_routers(self):
        def register():
            router, labels = random_router(self.draw, next(self.numbers))
            return self.send(ROUTER + "Register", registration(router, labels, self.draw.randbytes(16)))

        def banned():
            router = self.new_router()
            self.admin("ForgetRouter", (1, router), (2, 1))
            return router

        yield self.row("Register", register)
        yield self.row("ForgetRouter", lambda: self.admin("ForgetRouter", (1, self.new_router())))
        yield self.row("ForgetRouters, one id", lambda: self.admin("ForgetRouters", (1, self.new_router())))
        yield self.row("AllowRouter", lambda: self.admin("AllowRouter", (1, banned())))
        yield self.row("ResetTrust", lambda: self.admin("ResetTrust", (1, "agent")))
        for verb in "forget", "ban":
            yield self.row(f"`routers {verb} ID`", lambda verb=verb: self.command(f"routers {verb}", self.new_router()))
        yield self.row("`routers unban ID`", lambda: self.command("routers unban", banned()))
        yield from self.commands("routers trust-reset agent", "routers forget -l role=web --dry-run")
        bulk = [f"routers {verb} -l role={role} --yes -o json" for verb, role in (("forget", "web"), ("ban", "batch"))]
        yield from self.commands(*bulk, repeats=1)
        yield self.row("ListRouters, 20 rows after those bans", lambda: self.admin("ListRouters", (2, 20)))
        yield from self.commands("cluster rebalance", repeats=1)


def grows_faster(sizes):
    """Whether the time for the largest fleet has grown faster than the result, from any smaller fleet."""
    *smaller, largest = sizes
    growth = lambda one, name: max(largest[name], 1) / max(one[name], 1)
    return any(
        largest["value"] > one["value"] + NOISE_MS and growth(one, "value") > MARKED_GROWTH * max(growth(one, "bytes"), 1)
        for one in smaller
    )


def table(results):
    """The medians of all runs. The memory is that for the largest fleet."""
    rows = {}
    for one in results:
        rows.setdefault(one["what"], {}).setdefault(one["count"], []).append(one)
    counts = sorted({one["count"] for one in results})
    names = ["", *(f"ms, {count:,} routers" for count in counts), "result, KiB", "command, MiB", "leader grows, MiB", ""]
    lines = [f"| {' | '.join(names)} |", f"|---|{'--:|' * (len(counts) + 3)}---|"]
    for what, by_count in rows.items():
        # A fleet in which a call has failed lacks all later rows.
        if len(by_count) < len(counts):
            continue
        fields = "value", "bytes", "command_mib", "leader_mib"
        sizes = [{name: statistics.median(one.get(name, 0) for one in runs) for name in fields} for runs in by_count.values()]
        largest = sizes[-1]
        cells = [what, *(f"{size['value']:,.1f}" for size in sizes), f"{largest['bytes'] / 1024:,.1f}"]
        cells += [f"{largest['command_mib']:.0f}" if largest["command_mib"] else "", f"{largest['leader_mib']:.0f}"]
        cells.append("**grows faster than its result**" if grows_faster(sizes) else "")
        lines.append(f"| {' | '.join(cells)} |")
    return "\n".join(lines)
