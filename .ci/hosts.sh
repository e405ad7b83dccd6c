#!/usr/bin/env bash
# hosts.sh BINARY hosts|playbook: makes the Debian package of this static binary, builds a Debian for some hosts, and runs
# the end-to-end test of this part on them. Needs root, a Docker daemon and the distribution's archive. The hosts have no
# route to any other host.

source "$(dirname "$0")/stages.sh"

(($# == 2)) || { echo "usage: .ci/hosts.sh BINARY hosts|playbook" >&2; exit 2; }
binary=$1
# It is kept, because it takes minutes to build. Delete it after a change of PACKAGES.
ROOT=$PWD/target/hosts/root
PACKAGES=systemd,systemd-sysv,sudo,openssh-server,iproute2,python3,python3-apt,xz-utils,kmod,tiny-initramfs,linux-image-cloud-amd64
ANSIBLE=$PWD/target/hosts/ansible

need mmdebstrap mmdebstrap
[[ $2 != hosts ]] || need qemu-system-x86_64 qemu-system-x86
need mke2fs e2fsprogs
need ssh openssh-client
need ip iproute2
need xz xz-utils
[[ -f /usr/share/keyrings/debian-archive-keyring.gpg ]] || from_distribution "Debian's archive keys" debian-archive-keyring
need_cargo_deb

[[ -x $ANSIBLE/bin/pip ]] || python3 -m venv "$ANSIBLE"
"$ANSIBLE/bin/pip" install --quiet --disable-pip-version-check ansible-core==2.19.15 ansible-lint==26.11.0
export PATH=$ANSIBLE/bin:$PATH LC_ALL=C.UTF-8

work=$(mktemp -d)
export HOSTS_IMAGE=pilothouse-hosts-$$
cleanup() {
    docker ps --all --quiet --filter "label=$HOSTS_IMAGE" | xargs --no-run-if-empty docker rm --force >/dev/null
    docker image rm "$HOSTS_IMAGE" >/dev/null 2>&1 || true
    rm -rf "$work"
}
trap cleanup EXIT
# The linter writes a cache beside the playbook.
cp -r docker/packages/ansible "$work"
(cd "$work/ansible" && ansible-lint --offline --strict --profile production site.yml 2>&1 | cat)

if [[ ! -d $ROOT ]]; then
    rm -rf "$ROOT.new"
    # shellcheck disable=SC2016 # mmdebstrap gives its hook the new root as $1
    mmdebstrap --quiet --variant=apt --include="$PACKAGES" --dpkgopt='path-exclude=/usr/share/locale/*' \
        --customize-hook='chroot "$1" mktirfs -o /boot/small.img -m no -M no \
            --include-modules=virtio_pci,virtio_blk,virtio_net,ext4 "$(ls "$1/usr/lib/modules")"' bookworm "$ROOT.new"
    mv "$ROOT.new" "$ROOT"
fi

made=$PWD/target/hosts/packages
mkdir -p "$made"
mv "$(docker/packages/deb.sh "$binary" "$work")" "$made/1.deb"
# Two upgrades need the same package with later versions. An emulated machine would take long to decompress them.
dpkg-deb --raw-extract "$made/1.deb" "$work/later"
for revision in 2 3; do
    sed -i "s/^\(Version: .*\)-.*/\1-$revision/" "$work/later/DEBIAN/control"
    dpkg-deb --root-owner-group -Znone --build "$work/later" "$made/$revision.deb" >/dev/null
done
# It installs its tools while it still has a network.
.ci/pytest --version
PILOTHOUSE=$binary TMPDIR=$work setpriv --pdeathsig KILL unshare --net --mount \
    .ci/pytest -m "long(part='$2')" --numprocesses 0 --capture no
