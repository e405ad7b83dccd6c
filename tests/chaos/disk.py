"""Replays the file system calls that strace recorded, and says what a loss of power may leave after each of them.

Content is durable after an fsync of its file, and a name after one of its directory, if that fsync began after the
change was complete. Of the other content any pages may survive. Names that are not durable survive all or not at all.
"""

import collections
import os
import re

PAGE_BYTES = 4_096
CALLS = "openat,write,pwrite64,lseek,ftruncate,fsync,fdatasync,?rename,?unlink,?mkdir"
STRACE = f"strace -D -f -qq -y -xx -s 99999999 -ttt -T --seccomp-bpf -e signal=none -e trace={CALLS} -o".split()

Call = collections.namedtuple("Call", "name began ended texts numbers flags result")


def calls(trace):
    """The successful calls, in the order of their ends."""
    begun = {}
    for line in trace.read_text().splitlines():
        thread, at, text = line.split(maxsplit=2)
        if text.endswith("<unfinished ...>"):
            begun[thread] = at, text.removesuffix(" <unfinished ...>")
            continue
        if text.startswith("<..."):
            at, text = begun[thread][0], begun[thread][1] + text.partition("resumed>")[2]
        if found := re.fullmatch(r"(\w+)\((.*)\) += (\d+).* <([\d.]+)>", text):
            texts = [bytes.fromhex(one.replace("\\x", "")) for one in re.findall(r'[<"](\\x[^>"]*)', found[2])]
            rest = re.sub(r'<[^>]*>|"[^"]*"', "", found[2])
            numbers = [int(one) for one in re.findall(r"\b\d+\b", rest)]
            yield Call(found[1], float(at), float(at) + float(found[4]), texts, numbers, rest, int(found[3]))


class File:
    def __init__(self):
        # Changes as time, offset and bytes; without bytes, the offset is the new length.
        self.synced, self.unsynced = b"", []

    def write(self, at, offset, data):
        while data:
            room = PAGE_BYTES - offset % PAGE_BYTES
            self.unsynced.append((at, offset, data[:room]))
            offset, data = offset + room, data[room:]

    def sync(self, began):
        self.synced = self.content(lambda at, _: at <= began)
        self.unsynced = [change for change in self.unsynced if change[0] > began]

    def content(self, survives):
        content = bytearray(self.synced)
        for at, offset, data in self.unsynced:
            if survives(at, offset // PAGE_BYTES):
                content.extend(bytes(max(0, offset - len(content))))
                content[offset : offset + len(data) if data else None] = data
        return bytes(content)


class Disk:
    """The files below one directory. A directory is a name without a file."""

    def __init__(self, root):
        self.root, self.names, self.positions = os.fsencode(root), {}, {}
        # The names after each change of them, and the durable names of each directory.
        self.history, self.durable = [(0, {})], {}

    def apply(self, call):
        """Returns whether the call changed anything here."""
        path = call.texts[-1 if call.name == "openat" else 0] if call.texts else b""
        if not path.startswith(self.root) and not (call.name == "fsync" and self.root.startswith(path)):
            return False
        file, numbers = self.names.get(path), call.numbers
        match call.name:
            case "openat":
                self.positions[call.result] = 0
                if file and "O_TRUNC" in call.flags:
                    file.unsynced.append((call.ended, 0, b""))
                elif not file and "O_CREAT" in call.flags:
                    self.names[path] = File()
                else:
                    return False
            case "lseek":
                self.positions[numbers[0]] = call.result
                return False
            case "write" if file:
                file.write(call.ended, self.positions[numbers[0]], call.texts[1][: call.result])
                self.positions[numbers[0]] += call.result
            case "pwrite64" if file:
                file.write(call.ended, numbers[-1], call.texts[1][: call.result])
            case "ftruncate" if file:
                file.unsynced.append((call.ended, numbers[-1], b""))
            case "fsync" | "fdatasync" if file:
                file.sync(call.began)
            case "fsync" | "fdatasync":
                names = [names for at, names in self.history if at <= call.began][-1]
                self.durable[path] = {name: file for name, file in names.items() if os.path.dirname(name) == path}
            case "mkdir":
                self.names[path] = None
            case "rename":
                self.names[call.texts[1]] = self.names.pop(path)
            case "unlink":
                del self.names[path]
        if self.names != self.history[-1][1]:
            self.history.append((call.ended, dict(self.names)))
        return True

    def durable_names(self, directory):
        for name, file in self.durable.get(directory, {}).items():
            yield name, file
            yield from self.durable_names(name)

    def image(self, kind, chance):
        """Names and contents after a loss of power: `synced` keeps the least, `written` all, and `torn` some pages."""

        def content(file):
            # A page has all changes up to the moment at which it was last written back.
            moments = [0, *(at for at, _, _ in file.unsynced)]
            written_back = collections.defaultdict(lambda: chance.choice([0, chance.choice(moments), moments[-1]]))
            return file.content(lambda at, page: kind == "written" or kind == "torn" and at <= written_back[page])

        names = self.durable_names(os.path.dirname(self.root)) if kind == "synced" else self.names.items()
        return tuple(sorted((name, file and content(file)) for name, file in names))
