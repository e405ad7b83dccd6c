"""Debian hosts on one bridge. Run this in network and mount namespaces of its own: it changes both.

A host begins as a container with systemd, because an emulated machine takes many seconds for each of Ansible's tasks.
Its files then become the disk of a virtual machine, which has a kernel of its own.

Host N is called hN, and has the address 10.0.0.N. The operator and the applications are on the bridge, at 10.0.0.254.
"""

import os
import pathlib
import signal
import subprocess

from support.harness import wait_for

BRIDGE = "10.0.0.254"
NUMBERS = range(1, 8)
# Some clouds offer a /dev/kvm that works without the processor's help. Debian's kernel stops there before it prints a line.
PROCESSOR_VIRTUALIZES = not {"vmx", "svm"}.isdisjoint(pathlib.Path("/proc/cpuinfo").read_text().split())
HAS_KVM = PROCESSOR_VIRTUALIZES and os.access("/dev/kvm", os.R_OK | os.W_OK)
# The name of the image, and the label of its containers. .ci/hosts.sh removes both.
IMAGE = os.environ.get("HOSTS_IMAGE")
BOOT_TIMEOUT_S = 600
COMMAND_TIMEOUT_S = 300
ETC_HOSTS = "127.0.0.1 localhost\n" + "".join(f"10.0.0.{number} h{number}\n" for number in NUMBERS)

# These take most of an emulated boot, and no daemon of ours needs them.
MASKED = """timers.target getty.target systemd-logind.service systemd-modules-load.service systemd-random-seed.service
    systemd-binfmt.service proc-sys-fs-binfmt_misc.automount ldconfig.service systemd-journal-catalog-update.service
    systemd-pstore.service modprobe@.service kmod-static-nodes.service sys-kernel-debug.mount sys-kernel-tracing.mount
    sys-kernel-config.mount sys-fs-fuse-connections.mount dev-hugepages.mount dev-mqueue.mount e2scrub_reap.service"""

# With the kernel argument `alone`, a host reaches only the bridge.
NETWORK_SCRIPT = f"""#!/bin/sh -e
read -r name </proc/sys/kernel/hostname
if grep -qw alone /proc/cmdline; then peers={BRIDGE}/32; else peers=10.0.0.0/24; fi
ip address add "10.0.0.${{name#h}}" peer "$peers" dev eth0
ip link set eth0 up
"""
NETWORK_UNIT = """[Unit]
ConditionVirtualization=!container
Wants=network.target
Before=network.target network-online.target
[Service]
Type=oneshot
RemainAfterExit=yes
ExecStart=/usr/local/bin/network
[Install]
WantedBy=multi-user.target
"""


def sh(line):
    ended = subprocess.run(["bash", "-o", "pipefail", "-c", line], capture_output=True, text=True, check=False)
    assert ended.returncode == 0, ended
    return ended.stdout


def prepare_network():
    pathlib.Path("hosts").write_text(ETC_HOSTS)
    sh("mount --bind hosts /etc/hosts && ip link set lo up")
    sh(f"ip link add bridge address 52:54:00:00:00:fe up type bridge && ip address add {BRIDGE}/24 dev bridge")
    for number in NUMBERS:
        sh(f"ip tuntap add tap{number} mode tap && ip link set tap{number} master bridge up")
    sh("ssh-keygen -q -t ed25519 -N '' -f key")
    here = os.getcwd()
    # A shared connection saves a key exchange for each command.
    pathlib.Path("ssh").write_text(
        f"User ops\nIdentityFile {here}/key\nStrictHostKeyChecking no\nUserKnownHostsFile /dev/null\nLogLevel ERROR\n"
        f"KexAlgorithms curve25519-sha256\nConnectTimeout 60\nBatchMode yes\n"
        f"ControlMaster auto\nControlPersist 10m\nControlPath {here}/%h.ssh\n"
    )


def make_image(root, files):
    """Makes the image of a freshly installed host. `files` are further texts by their paths."""
    sh(f"cp -a {root} root && chroot root useradd --create-home --shell /bin/bash ops && rm root/etc/resolv.conf")
    files = files | {
        "etc/machine-id": "",
        "etc/apt/sources.list": "",
        "etc/sudoers.d/ops": "ops ALL=(ALL) NOPASSWD: ALL\n",
        "home/ops/.ssh/authorized_keys": pathlib.Path("key.pub").read_text(),
        "usr/local/bin/network": NETWORK_SCRIPT,
        "etc/systemd/system/network.service": NETWORK_UNIT,
    }
    for path, text in files.items():
        pathlib.Path("root", path).parent.mkdir(parents=True, exist_ok=True)
        pathlib.Path("root", path).write_text(text)
    sh("chmod +x root/usr/local/bin/network && systemctl --root root --quiet enable network")
    sh(f"systemctl --root root --quiet mask {' '.join(MASKED.split())}")
    sh(f"tar -C root -c . | docker import - {IMAGE}")


class Host:
    def __init__(self, number):
        self.number = number
        self.name = f"h{number}"
        self.mac = f"52:54:00:00:00:{number:02x}"
        self.container = None
        self.qemu = None

    def install(self):
        """Starts the host as a container, with nothing of an earlier installation."""
        if self.container:
            sh(f"ip link delete veth{self.number} && docker rm --force {self.container}")
            self.disconnect()
        # systemd needs to create namespaces and mounts to confine a service, and each one needs cgroups of its own.
        flags = "--network none --cap-add SYS_ADMIN --cap-add SYS_PTRACE --security-opt seccomp=unconfined --security-opt apparmor=unconfined"
        flags += f" --cgroupns private --tmpfs /run --env container=docker --stop-signal RTMIN+3 --label {IMAGE}"
        flags += "".join(f" --add-host h{number}:10.0.0.{number}" for number in NUMBERS)
        init = "umount -R /sys/fs/cgroup; mount -t cgroup2 none /sys/fs/cgroup && exec /sbin/init"
        self.container = sh(f"docker run --detach --hostname {self.name} {flags} {IMAGE} sh -c '{init}'").strip()
        process = sh(f"docker inspect --format '{{{{.State.Pid}}}}' {self.container}").strip()
        sh(f"ip link add veth{self.number} master bridge up type veth peer name eth0 address {self.mac} netns {process}")
        sh(f"nsenter --target {process} --net sh -c 'ip address add 10.0.0.{self.number}/24 dev eth0 && ip link set eth0 up'")
        self.await_boot()

    def move_to_a_disk(self):
        """Shuts the container down, and writes its files to the disk of a virtual machine."""
        self.disconnect()
        sh(f"docker stop --time 60 {self.container} && mkdir {self.name} && docker export {self.container} | tar -x --numeric-owner -C {self.name}")
        pathlib.Path(self.name, "etc/hosts").write_text(ETC_HOSTS)
        sh(f"rm {self.name}/.dockerenv {self.name}/etc/hostname")
        sh(f"mke2fs -q -t ext4 -E lazy_itable_init=0 -d {self.name} {self.name}.img 3G && rm -r {self.name}")

    def power_on(self, *kernel_arguments):
        arguments = ["root=/dev/vda", "rw", "console=ttyS0", "quiet", "net.ifnames=0", "mitigations=off", "cryptomgr.notests"]
        arguments += ["no_timer_check", "tsc=reliable", f"systemd.hostname={self.name}", *kernel_arguments]
        command = ["qemu-system-x86_64", "-M", "q35", "-smp", "1", "-m", "1024", "-nodefaults", "-display", "none"]
        command += ["-accel", "kvm", "-cpu", "host"] if HAS_KVM else ["-accel", "tcg", "-cpu", "Westmere"]
        command += ["-kernel", next(pathlib.Path("root/boot").glob("vmlinuz-*")), "-initrd", "root/boot/small.img"]
        command += ["-append", " ".join(arguments), "-serial", f"file:{self.name}.console", "-device", "virtio-rng-pci"]
        command += ["-drive", f"file={self.name}.img,format=raw,if=virtio,cache=unsafe"]
        command += ["-netdev", f"tap,id=net,ifname=tap{self.number},script=no,downscript=no"]
        command += ["-device", f"virtio-net-pci,netdev=net,romfile=,mac={self.mac}"]
        # The machine ends with this script, even if the script is killed.
        self.qemu = subprocess.Popen(["setpriv", "--pdeathsig", "KILL", *command])

    def cut_power(self):
        """The host loses its page cache. It keeps all that it has handed to its disk, which has no cache of its own."""
        self.qemu.kill()

    def await_off(self):
        self.qemu.wait()
        self.disconnect()

    def disconnect(self):
        subprocess.run(["ssh", "-F", "ssh", "-O", "exit", self.name], capture_output=True, check=False)

    def suspend(self):
        """The host's clock runs on, as when its hypervisor is overloaded."""
        self.qemu.send_signal(signal.SIGSTOP)

    def resume(self):
        self.qemu.send_signal(signal.SIGCONT)

    def attempt(self, line):
        command = ["ssh", "-F", "ssh", self.name, line]
        return subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=COMMAND_TIMEOUT_S, check=False)

    def run(self, line):
        ended = self.attempt(line)
        assert ended.returncode == 0, ended
        return ended.stdout.strip()

    def await_boot(self, former_boot=None):
        def has_booted():
            ended = self.attempt("cat /proc/sys/kernel/random/boot_id")
            is_former = ended.stdout.strip() == former_boot
            if is_former:
                self.disconnect()
            return ended.returncode == 0 and not is_former, ended.stderr

        wait_for(f"{self.name} boots", has_booted, BOOT_TIMEOUT_S)

    def reboot(self):
        boot = self.run("cat /proc/sys/kernel/random/boot_id")
        self.attempt("sudo systemctl reboot")
        self.disconnect()
        self.await_boot(boot)

    def unit(self, name, key):
        return self.run(f"sudo systemctl show --property {key} --value {name}")
