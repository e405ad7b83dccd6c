#!/usr/bin/env python3
"""policy.py: tests the admission policy on a real API server without kubelets. It needs etcd, kube-apiserver and kubectl."""

import json
import os
import pathlib
import subprocess
import sys
import tempfile
import time

sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[1] / "python"))
from support.harness import free_ports, running, wait_for

MANIFESTS = pathlib.Path(__file__).resolve().parents[2] / "docker" / "kubernetes"
ETCD, ETCD_PEER, API = free_ports(3, 21_000)
LABELS = "app.kubernetes.io/name=pilothouse,app.kubernetes.io/component=controller,apps.kubernetes.io/pod-index=0"
# An API server reads its policies once a second.
RELOAD_S = 3


def kubectl(*arguments, check=True):
    access = ["--server", f"https://127.0.0.1:{API}", "--token", "secret", "--insecure-skip-tls-verify", "--cache-dir", "cache"]
    done = subprocess.run(["kubectl", *access, *arguments], capture_output=True, text=True, timeout=60, check=False)
    assert not check or done.returncode == 0, done.stderr
    return done


def set_status(what, **status):
    kubectl("-n", "pilothouse", "patch", what, "--subresource", "status", "--type", "merge", "-p", json.dumps({"status": status}))


def expect(what, is_allowed):
    def deletion():
        done = kubectl("-n", "pilothouse", "delete", "pod", "pilothouse-0", "--dry-run=server", check=False)
        return done.returncode == 0 if is_allowed else "another controller is down" in done.stderr, done.stderr

    wait_for(what, deletion)
    print(what)


def reinstall():
    kubectl("delete", "-f", MANIFESTS / "base" / "majority.yaml")
    kubectl("-n", "pilothouse", "delete", "statefulset", "pilothouse")
    time.sleep(RELOAD_S)
    kubectl("apply", "-k", MANIFESTS / "base")
    set_status("statefulset/pilothouse", replicas=3, readyReplicas=2, availableReplicas=2)
    time.sleep(RELOAD_S)


def test():
    wait_for("the API server", lambda: (kubectl("get", "--raw", "/readyz", check=False).returncode == 0, None), 90)
    kubectl("apply", "-f", MANIFESTS / "keep-policy.yaml")
    kubectl("apply", "-k", MANIFESTS / "overlays" / "service", "--validate=strict")
    kubectl("label", "namespace", "pilothouse", "pod-security.kubernetes.io/enforce-")
    kubectl("-n", "pilothouse", "run", "pilothouse-0", "--image", "none", "--labels", LABELS)
    set_status("pod/pilothouse-0", phase="Running", conditions=[{"type": "Ready", "status": "True"}])
    set_status("statefulset/pilothouse", replicas=3, readyReplicas=2, availableReplicas=2)
    expect("a ready controller stays while another is down", is_allowed=False)
    set_status("statefulset/pilothouse", readyReplicas=3, availableReplicas=3)
    expect("it may go once all are up", is_allowed=True)
    reinstall()
    expect("the policy holds after a reinstallation", is_allowed=False)
    set_status("pod/pilothouse-0", phase="Failed")
    expect("a failed pod may go", is_allowed=True)


with tempfile.TemporaryDirectory() as folder:
    os.chdir(folder)
    pathlib.Path("tokens").write_text("secret,admin,admin,system:masters\n")
    subprocess.run(["openssl", "genrsa", "-out", "key"], check=True, capture_output=True)
    etcd = f"etcd --listen-client-urls http://127.0.0.1:{ETCD} --advertise-client-urls http://127.0.0.1:{ETCD}"
    etcd += f" --listen-peer-urls http://127.0.0.1:{ETCD_PEER}"
    api = f"kube-apiserver --etcd-servers http://127.0.0.1:{ETCD} --bind-address 127.0.0.1 --secure-port {API} --cert-dir ."
    api += " --token-auth-file tokens --service-account-key-file key --service-account-signing-key-file key"
    api += " --service-account-issuer test --disable-admission-plugins ServiceAccount"
    api += " --advertise-address 127.0.0.1 --endpoint-reconciler-type none"
    with running(*etcd.split()), running(*api.split()) as server:
        try:
            test()
        finally:
            server.kill()
