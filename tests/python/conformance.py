#!/usr/bin/env python3
"""Tests the example router with `pilothouse conformance router`, over TLS, over plain text, and in protocol 1.

Usage: conformance.py BINARY. Run with a Python that has the packages of requirements.txt. Exits with 0 if the router
passes every case that applies, and none is skipped.
"""

import pathlib
import shlex
import subprocess
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor

from support.harness import HERE, PROTO, free_ports

RUN_S_MAX = 170
POLL_INTERVAL_S = 0.1


def issue(binary, authority):
    """Creates a CA. Returns the certificate directories of a controller and a router."""
    pki = [binary, "pki"]
    subprocess.run([*pki, "init", "--dir", authority, "--trust-domain", "python.example"], check=True)
    controller, router = authority / "issued" / "controller-1", authority / "issued" / "router-python"
    subprocess.run([*pki, "issue", "controller", "1", "--dir", authority, "--dns", "localhost"], check=True)
    subprocess.run([*pki, "issue", "router", "python", "--dir", authority], check=True)
    return controller, router


def run_suite(binary, folder, port, suite_options, router_options):
    """Runs all cases, and restarts the router when the suite asks. Returns the suite's exit code and output."""
    folder.mkdir()
    restart = folder / "restart"
    output = folder / "output"
    run = [binary, "conformance", "router", f"--listen=127.0.0.1:{port}", "--strict", *suite_options]
    run.append(f"--restart-command=touch {shlex.quote(str(restart))}")
    command = [sys.executable, HERE / "router.py", f"--proto={PROTO}", "--id=python", f"--data-dir={folder}", *router_options]
    with open(output, "wb") as log:
        suite = subprocess.Popen(run, stdout=log, stderr=log)
    router = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.DEVNULL)
    ends = time.monotonic() + RUN_S_MAX
    try:
        while suite.poll() is None and time.monotonic() < ends:
            if restart.exists():
                restart.unlink()
                router.kill()
                router.wait()
                router = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.DEVNULL)
            time.sleep(POLL_INTERVAL_S)
    finally:
        for process in (router, suite):
            process.kill()
            process.wait()
    return suite.returncode, output.read_text()


def main():
    binary = str(pathlib.Path(sys.argv[1]).resolve())
    with tempfile.TemporaryDirectory() as folder, ThreadPoolExecutor() as pool:
        authority = pathlib.Path(folder) / "authority"
        controller, identity = issue(binary, authority)
        files = {"ca": "ca-controllers.pem", "certificate": "certificate.pem", "key": "key.pem"}
        tls = [f"--{option}={identity / name}" for option, name in files.items()]
        modes = [
            ("TLS", "https", [f"--tls-dir={controller}", f"--authority={authority}"], tls),
            ("plain text", "http", ["--insecure"], []),
            ("protocol 1", "http", ["--insecure"], ["--protocol=1"]),
        ]
        runs = {}
        for port, (name, scheme, suite_options, router_options) in zip(free_ports(len(modes)), modes):
            options = [f"--seed={scheme}://127.0.0.1:{port}", *router_options]
            runs[name] = pool.submit(run_suite, binary, pathlib.Path(folder) / name, port, suite_options, options)
        codes = []
        for name, run in runs.items():
            code, output = run.result()
            print(f"--- {name}: exit code {code}\n{output}", flush=True)
            codes.append(code)
        return 1 if any(codes) else 0


if __name__ == "__main__":
    sys.exit(main())
