#!/usr/bin/env bash
# A Kubernetes cluster with three kubelets, in namespaces of its own. Needs root, Debian, cgroup v1 and micromamba.
#
#   cluster.sh DIR up             starts it; writes DIR/kubeconfig and DIR/log/
#   cluster.sh DIR load TAR       imports an archive of `docker save` into every node
#   cluster.sh DIR node N CMD...  runs a command in the network namespace of node N (1 to 3)
#   cluster.sh DIR down           ends it and deletes its data; keeps the logs
#
# Downloads go to $KUBERNETES_TOOLS (default: kubernetes/ in Cargo's target directory); kubectl is in bin/ there.
# Node N is named nodeN, has the address 10.200.N.2 and pods in 10.244.N.0/24, and holds the image busybox:local.
# Its /run, /var/lib and /var/log are its own (the last two are in DIR/state/nodeN); any other hostPath is the caller's.
set -euo pipefail

fail() { echo "cluster.sh: $*" >&2; exit 1; }
(($# >= 2)) || fail "usage: cluster.sh DIR up | load TAR | node N CMD... | down"

SELF=$(realpath "$0")
DIR=$(realpath -m "$1")
STATE=$DIR/state
TOOLS=$(realpath -m "${KUBERNETES_TOOLS:-${CARGO_TARGET_DIR:-${SELF%/*}/../../target}/kubernetes}")
PATH=$TOOLS/bin:$PATH:/usr/sbin
NODES=(1 2 3)
CONTROL=10.200.0.1

k() { kubectl --kubeconfig "$DIR/kubeconfig" --cache-dir "$STATE/cache" --request-timeout 10s "$@"; }

# await SECONDS WHAT COMMAND...: repeats the command until it succeeds.
await() {
    local deadline=$((SECONDS + $1)) what=$2 output
    shift 2
    until output=$("$@" 2>&1); do
        ((SECONDS < deadline)) || fail "timed out waiting for $what; see $DIR/log"$'\n'"$output"
        sleep 0.3
    done
}

install_tools() {
    local one missing=()
    for one in containerd runc iptables socat openssl ip:iproute2; do
        command -v "${one%:*}" >/dev/null || missing+=("${one#*:}")
    done
    if ((${#missing[@]})); then
        apt-get update -qq
        DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends --no-upgrade "${missing[@]}"
    fi
    [[ ! -e $TOOLS/busybox.tar ]] || return 0
    command -v micromamba >/dev/null || fail "micromamba is missing"
    # From 1.35 on, the kubelet refuses cgroup v1 by default.
    micromamba create -q -y -p "$TOOLS" --override-channels -c conda-forge \
        kubernetes-{server,node,client}=1.34 coredns etcd
    apt-get update -qq
    (cd "$TOOLS" && apt-get download -qq -o APT::Sandbox::User=root busybox-static containernetworking-plugins)
    for one in "$TOOLS"/*.deb; do dpkg -x "$one" "$TOOLS/debian"; done
    build_busybox
}

# The image also serves as the pods' sandbox, in place of `pause`.
build_busybox() (
    mkdir -p "$TOOLS"/image/root/bin && cd "$TOOLS/image"
    cp "$(find "$TOOLS/debian" -path '*/bin/busybox' -type f)" root/bin/
    root/bin/busybox --install root/bin
    tar -cf layer.tar -C root .
    echo "{\"os\": \"linux\", \"architecture\": \"$(dpkg --print-architecture)\",
        \"config\": {\"Cmd\": [\"/bin/sleep\", \"inf\"]},
        \"rootfs\": {\"type\": \"layers\", \"diff_ids\": [\"sha256:$(sha256sum layer.tar | cut -c-64)\"]}}" >config.json
    echo '[{"Config": "config.json", "RepoTags": ["busybox:local"], "Layers": ["layer.tar"]}]' >manifest.json
    tar -cf ../busybox.tar manifest.json config.json layer.tar
)

hierarchies() { grep -v '^0:' /proc/self/cgroup; }

# The cgroups lie below the caller's, so its limits hold. They are also how `down` finds every process.
make_cgroups() {
    local one own path
    hierarchies | while IFS=: read -r _ one own; do
        own=/sys/fs/cgroup/${one#name=}${own%/}/kubernetes-$$
        echo "$own" >>"$STATE/cgroups"
        for path in "$own" "$own/control" "${NODES[@]/#/$own/node}"; do
            mkdir -p "$path"
            [[ $one != cpuset ]] || { cat "$path/../cpuset.cpus" >"$path/cpuset.cpus"
                cat "$path/../cpuset.mems" >"$path/cpuset.mems"; }
        done
    done
}

# spawn HOST NAME COMMAND...: starts a daemon in the host's cgroups.
spawn() {
    (
        while read -r path; do echo "$BASHPID" >"$path/$1/cgroup.procs"; done <"$STATE/cgroups"
        exec setsid --fork env -i PATH="$PATH" KUBERNETES_TOOLS="$TOOLS" "${@:3}"
    ) </dev/null >"$DIR/log/$1-$2.log" 2>&1 || fail "cannot start $2; see $DIR/log"
}

pid() { cat "$STATE/$1/pid" 2>/dev/null || fail "$1 is not running in $DIR"; }
daemon() { spawn "$1" "$2" nsenter --all --target "$(pid "$1")" "${@:2}"; }
net() { local target; target=$(pid "$1") && nsenter --net --target "$target" "${@:2}"; }
ctr_on() { ctr --address "/proc/$(pid "$1")/root/run/containerd/containerd.sock" --namespace k8s.io "${@:2}"; }

start_host() {
    mkdir -p "$STATE/$1"/{lib,log}
    spawn "$1" init unshare --fork --pid --mount --net --uts --ipc --cgroup "$SELF" "$DIR" init "$1"
    await 10 "the namespaces of $1" test -s "$STATE/$1/pid"
}

# Process 1 of a host. Its mounts and links end with it.
init() {
    local outer one
    (($$ == 1)) || fail "init is internal"
    read -r outer _ </proc/self/stat
    mount -t proc proc /proc
    echo "$1" >/proc/sys/kernel/hostname
    echo 1 >/proc/sys/net/ipv4/ip_forward
    mount -t tmpfs tmpfs /run
    # The kubelet insists on setting these tunables of the whole machine, so it gets copies.
    for one in vm/{overcommit_memory,panic_on_oom} kernel/{panic,panic_on_oops,keys/root_max{keys,bytes}}; do
        cat "/proc/sys/$one" >"/run/${one##*/}"
        mount --bind "/run/${one##*/}" "/proc/sys/$one"
    done
    mount -t sysfs -o ro sysfs /sys
    mount -t tmpfs tmpfs /sys/fs/cgroup
    for one in $(hierarchies | cut -d: -f2); do
        mount --mkdir -t cgroup -o "$one" cgroup "/sys/fs/cgroup/${one#name=}"
    done
    for one in lib log; do mount --bind "$STATE/$1/$one" "/var/$one"; done
    mount --make-rshared /
    ip link set lo up
    echo "$outer" >"$STATE/$1/pid"
    sleep infinity & wait # Unlike sleep, bash reaps orphans.
}

# kubeconfig ADDRESS FILE: every component is the administrator.
kubeconfig() {
    install -m 600 /dev/stdin "$2" <<END
current-context: test
contexts: [{name: test, context: {cluster: test, user: admin}}]
clusters: [{name: test, cluster: {server: "https://$1", certificate-authority: "$STATE/api.crt"}}]
users: [{name: admin, user: {token: "$(cut -d, -f1 "$STATE/tokens")"}}]
END
}

start_api() {
    start_host control
    net control ip address add "$CONTROL/32" dev lo
    echo "$(openssl rand -hex 16),admin,admin,system:masters" >"$STATE/tokens"
    openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=kubernetes -keyout "$STATE/api.key" -out "$STATE/api.crt" \
        -addext "subjectAltName=IP:127.0.0.1,IP:$CONTROL,IP:10.96.0.1,DNS:kubernetes.default.svc" 2>/dev/null
    kubeconfig "$CONTROL:6443" "$STATE/kubeconfig"
    daemon control etcd --data-dir /run/etcd
    # Estimating the cost of lists takes progress notifications, which conda-forge's etcd 3.4 lacks.
    daemon control kube-apiserver --etcd-servers http://127.0.0.1:2379 --advertise-address "$CONTROL" \
        --tls-cert-file "$STATE/api.crt" --tls-private-key-file "$STATE/api.key" --token-auth-file "$STATE/tokens" \
        --service-account-{,signing-}key-file="$STATE/api.key" --service-account-issuer https://kubernetes.default.svc \
        --authorization-mode RBAC --service-cluster-ip-range 10.96.0.0/16 --allow-privileged \
        --kubelet-preferred-address-types InternalIP --feature-gates SizeBasedListCostEstimate=false
    # A relay from a free port on loopback, so that the caller's network needs no link or route.
    spawn control relay socat -d -d TCP-LISTEN:0,bind=127.0.0.1,fork,nodelay \
        "EXEC:nsenter --net --target $(pid control) socat - TCP\\:$CONTROL\\:6443\\,nodelay,nofork"
    await 10 "the relay" grep 'listening on' "$DIR/log/control-relay.log"
    kubeconfig "$(grep -o -m 1 '127.0.0.1:[0-9]*' "$DIR/log/control-relay.log")" "$DIR/kubeconfig"
    await 90 "the API server" k get --raw /readyz
}

start_controllers() {
    local common=(--kubeconfig "$STATE/kubeconfig" --leader-elect=false --secure-port 0)
    daemon control kube-controller-manager "${common[@]}" --root-ca-file "$STATE/api.crt" \
        --service-account-private-key-file "$STATE/api.key" --flex-volume-plugin-dir /run/flex
    daemon control kube-scheduler "${common[@]}"
    printf '%s\n' '. {' errors "bind $CONTROL" 'kubernetes cluster.local in-addr.arpa {' \
        "kubeconfig $STATE/kubeconfig test" '}' '}' >"$STATE/Corefile"
    daemon control coredns -conf "$STATE/Corefile"
}

# The control host routes between the nodes.
connect_node() {
    printf '%s\n' "link add node$1 up type veth peer name eth0 netns $(pid "node$1")" \
        "address add 10.200.$1.1/24 dev node$1" "route add 10.244.$1.0/24 via 10.200.$1.2" | net control ip -batch -
    printf '%s\n' "link set eth0 up" "address add 10.200.$1.2/24 dev eth0" "route add default via 10.200.$1.1" \
        | net "node$1" ip -batch -
}

configure_node() {
    mkdir "$STATE/node$1/cni"
    cat >"$STATE/node$1/cni/pods.conflist" <<END
{"cniVersion": "1.0.0", "name": "pods", "plugins": [
  {"type": "ptp", "ipam": {"type": "host-local", "subnet": "10.244.$1.0/24", "routes": [{"dst": "0.0.0.0/0"}]}},
  {"type": "portmap", "capabilities": {"portMappings": true}}]}
END
    cat >"$STATE/node$1/containerd.toml" <<END
version = 2
disabled_plugins = ["io.containerd.internal.v1.opt"]
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "busybox:local"
restrict_oom_score_adj = true # Lowering a score takes CAP_SYS_RESOURCE.
containerd.snapshotter = "native" # Works on any file system.
cni = {bin_dir = "$TOOLS/debian/usr/lib/cni", conf_dir = "$STATE/node$1/cni"}
END
    cat >"$STATE/node$1/kubelet.yaml" <<END
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
authentication: {anonymous: {enabled: true}, webhook: {enabled: false}}
authorization: {mode: AlwaysAllow}
clusterDNS: [$CONTROL]
clusterDomain: cluster.local
resolvConf: ""
oomScoreAdj: 0
failSwapOn: false
evictionHard: {memory.available: 100Mi} # A nearly full disk must not evict pods or delete images.
imageGCHighThresholdPercent: 100
volumePluginDir: /run/flex
END
}

start_node() {
    local node=node$1
    start_host "$node"
    connect_node "$1"
    configure_node "$1"
    daemon "$node" containerd --config "$STATE/$node/containerd.toml"
    await 30 "containerd on $node" ctr_on "$node" version
    import "$node" "$TOOLS/busybox.tar"
    daemon "$node" kubelet --kubeconfig "$STATE/kubeconfig" --config "$STATE/$node/kubelet.yaml" --node-ip "10.200.$1.2"
    # The zeros leave the OOM score and the machine's conntrack settings alone.
    daemon "$node" kube-proxy --kubeconfig "$STATE/kubeconfig" --cluster-cidr 10.244.0.0/16 --oom-score-adj 0 \
        --conntrack-{max-per-core,tcp-timeout-established,tcp-timeout-close-wait}=0
}

# Nothing recycles a volume: each serves one claim.
storage() {
    local n volume
    echo '---
{apiVersion: storage.k8s.io/v1, kind: StorageClass, provisioner: kubernetes.io/no-provisioner,
  metadata: {name: local, annotations: {storageclass.kubernetes.io/is-default-class: "true"}},
  volumeBindingMode: WaitForFirstConsumer}'
    for n in "${NODES[@]}"; do
        for volume in "node$n-"{1..8}; do
            mkdir -p "$STATE/node$n/lib/volumes/$volume"
            echo "---
{apiVersion: v1, kind: PersistentVolume, metadata: {name: $volume}, spec: {storageClassName: local,
  capacity: {storage: 1Ti}, accessModes: [ReadWriteOnce], local: {path: /var/lib/volumes/$volume},
  nodeAffinity: {required: {nodeSelectorTerms: [{matchExpressions: [
    {key: kubernetes.io/hostname, operator: In, values: [node$n]}]}]}}}}"
        done
    done
}

import() { ctr_on "$1" images import --snapshotter native "$2" >/dev/null; }
schedulable() { [[ $(k get nodes -o jsonpath='{.items[*].spec.taints}') != *key* ]]; }

up() {
    local n
    ((EUID == 0)) || fail "needs root"
    [[ $(hierarchies) == *:memory:* ]] || fail "needs cgroup v1"
    [[ ! -e $STATE ]] || fail "$STATE exists; run down first"
    [[ $DIR$TOOLS != *[[:space:]]* ]] || fail "paths must not contain spaces"
    for n in "$SELF" "$DIR" "$TOOLS"; do
        [[ ! $n =~ ^/(run|var/lib|var/log)/ ]] || fail "the nodes cannot see $n"
    done
    install_tools
    mkdir -p "$DIR/log" && mkdir -m 700 "$STATE"
    trap down EXIT
    make_cgroups
    start_api
    start_controllers
    for n in "${NODES[@]}"; do start_node "$n"; done
    storage | k create -f - >/dev/null
    await 60 "the nodes" k wait --for condition=Ready --timeout 5s "${NODES[@]/#/node/node}"
    await 30 "the nodes to lose their taints" schedulable
    await 30 "the default service account" k get serviceaccount default
    await 30 "DNS" net node1 "$TOOLS/image/root/bin/nslookup" kubernetes.default.svc.cluster.local "$CONTROL"
    trap - EXIT
}

# A cgroup can be removed only once its processes are gone.
remove_cgroup() {
    [[ -d $1 ]] || return 0
    grep -rh --include cgroup.procs . "$1" | xargs -r kill -KILL
    find "$1" -depth -type d -delete
}

down() {
    local path
    [[ -e $STATE/cgroups ]] || return 0
    while read -r path; do await 30 "the end of $path" remove_cgroup "$path"; done <"$STATE/cgroups"
    rm -rf --one-file-system "$STATE" "$DIR/kubeconfig"
}

case $2:$# in
    up:2 | down:2) "$2" ;;
    load:3) for n in "${NODES[@]}"; do pid "node$n" >/dev/null && import "node$n" "$3" || exit 1; done ;;
    node:*) (($# > 3)) || fail "usage: cluster.sh DIR node N CMD..."
        target=$(pid "node$3")
        exec nsenter --net --target "$target" "${@:4}" ;;
    init:3) init "$3" ;;
    *) fail "usage: cluster.sh DIR up | load TAR | node N CMD... | down" ;;
esac
