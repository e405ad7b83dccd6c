#!/usr/bin/env bash
# packages.sh BINARY: makes the Debian package of this static binary twice, compares the bytes, and tests it in a
# container with a minimal Debian under systemd: installation, the tour, configuration, start, watchdog, upgrade, removal and
# purge. Needs a Docker daemon and the distribution's archive; leaves nothing behind.

source "$(dirname "$0")/stages.sh"

(($# == 1)) || { echo "usage: .ci/packages.sh BINARY" >&2; exit 2; }
has_containers || { echo "==> FAILED: no Docker daemon responds: testing packages needs one" >&2; exit 1; }
binary=$1
architecture=$(dpkg --print-architecture)

SUITE=bookworm
# Highest exposure level of a unit in `systemd-analyze security`, in tenths.
EXPOSURE_MAX=20
# Longest wait for one condition, in seconds.
WAIT_S=60
# Longest stop, in seconds: a controller takes at most 8 s.
STOP_MAX_S=10

work=$(mktemp -d)
image=pilothouse-packages-$$
container=
cleanup() {
    local status=$?
    trap - EXIT
    [[ -z ${rooting:-} ]] || kill "$rooting" 2>/dev/null || true
    if [[ -n $container ]]; then
        ((status == 0)) || docker exec "$container" journalctl --no-pager --lines 60 >&2 || true
        docker rm --force --volumes "$container" >/dev/null || true
    fi
    docker image rm "$image" >/dev/null 2>&1 || true
    rm -rf "$work"
    exit "$status"
}
trap cleanup EXIT

say() { printf '%5d s  %s\n' "$((SECONDS - BEGAN))" "$*"; }
fail() { printf '==> FAILED: %s\n' "$*" >&2; exit 1; }
inside() { docker exec "$container" "$@"; }
# until_so WHAT COMMAND...: retries the command until it succeeds, up to WAIT_S.
until_so() {
    local what=$1 end=$((SECONDS + WAIT_S))
    shift
    until "$@" >/dev/null 2>&1; do
        ((SECONDS < end)) || fail "not within $WAIT_S s: $what"
        sleep 0.3
    done
}
# "degraded" counts as started: depending on the host, some units of the minimal system fail.
booted() { [[ $(inside systemctl is-system-running) =~ ^(running|degraded)$ ]]; }
property() { inside systemctl show --property "$2" --value "pilothouse-$1"; }
# shellcheck disable=SC2053 # the right side is a pattern
status_is() { [[ $(property "$1" StatusText) == $2 ]]; }
restarted() { [[ $(property "$1" NRestarts) == "$2" && $(property "$1" ActiveState) == active ]]; }
# Lists all files in the container except logs and the files of dpkg and this script.
everything() {
    inside find / -xdev ! -path '/proc/*' ! -path '/sys/*' ! -path '/run/*' ! -path '/tmp/*' ! -path '/root/*' \
        ! -path '/var/log/*' ! -path '/var/lib/dpkg/*' ! -path '/var/tmp/*' ! -path '/etc/*-' | sort
}

# Runs in the background: this waits for the network, while cargo-deb below waits for the compiler.
tools() {
    need mmdebstrap mmdebstrap
    need xz xz-utils
    [[ -f /usr/share/keyrings/debian-archive-keyring.gpg ]] \
        || from_distribution "Debian's archive keys" debian-archive-keyring
    mmdebstrap --quiet --variant=essential --include=systemd,systemd-sysv,dbus,polkitd,haproxy,procps,postgresql,etcd-server,etcd-client \
        --dpkgopt=force-unsafe-io --dpkgopt='path-exclude=/usr/share/locale/*' "$SUITE" "$work/root.tar"
}
tools >"$work/tools.log" 2>&1 &
rooting=$!
need_cargo_deb
wait "$rooting" || { cat "$work/tools.log" >&2; fail "cannot create a root file system to test the package in"; }
say "tools and a minimal $SUITE with systemd"

docker/packages/deb.sh "$binary" "$work/first" >/dev/null
docker/packages/deb.sh "$binary" "$work/again" >/dev/null
cmp "$work"/first/*.deb "$work"/again/*.deb || fail "two packages of the same binary differ"
version=$(sed -n '0,/^version = "\(.*\)"/s//\1/p' Cargo.toml)
mkdir "$work/debs"
mv "$work"/first/*.deb "$work/debs"
# The same package with a later version, to test an upgrade.
dpkg-deb --raw-extract "$work"/again/*.deb "$work/later"
sed -i "s/^Version: .*/Version: $version-2/" "$work/later/DEBIAN/control"
dpkg-deb --root-owner-group -Znone --build "$work/later" "$work/debs" >/dev/null
say "$(cd "$work/debs" && ls -s --block-size=KiB -- *-1_*.deb), reproducible"

docker import "$work/root.tar" "$image" >/dev/null
# systemd needs to create namespaces and mounts to confine a service.
container=$(docker run --detach --network none --cap-add SYS_ADMIN --security-opt seccomp=unconfined \
    --security-opt apparmor=unconfined --cgroupns host --volume /sys/fs/cgroup:/sys/fs/cgroup --tmpfs /run --tmpfs /tmp \
    --env container=docker --volume "$work/debs:/root/debs:ro" "$image" /sbin/init \
    systemd.mask=postgresql.service systemd.mask=etcd.service)
until_so "systemd has started" booted
say "$(inside systemctl --version | sed -n 1p) is the first process of a container"

everything >"$work/before"
inside dpkg --install "/root/debs/pilothouse_${version}-1_$architecture.deb" >"$work/install.log" 2>&1 || { cat "$work/install.log"; exit 1; }
grep -q 'nothing is started yet' "$work/install.log" || fail "the installation does not explain the next steps"
for part in man/man1/pilothouse.1.gz man/man1/pilothouse-cluster-status.1.gz bash-completion/completions/pilothouse \
    zsh/vendor-completions/_pilothouse fish/vendor_completions.d/pilothouse.fish doc/pilothouse/copyright \
    doc/pilothouse/changelog.Debian.gz doc/pilothouse/licences/THIRD-PARTY.txt doc/pilothouse/examples/controller.toml; do
    inside test -s "/usr/share/$part" || fail "the package has no /usr/share/$part"
done
units=(/usr/lib/systemd/system/pilothouse-{controller,router}.service)
inside systemd-analyze verify --man=no "${units[@]}" || fail "systemd rejects the units"
for unit in controller router; do
    [[ $(property $unit UnitFileState) == disabled && $(property $unit ActiveState) == inactive ]] \
        || fail "the installation enabled or started $unit"
    inside systemctl start "pilothouse-$unit" >/dev/null 2>&1 && fail "$unit starts without a configuration"
    inside systemd-analyze security --offline=true --threshold=$EXPOSURE_MAX "/usr/lib/systemd/system/pilothouse-$unit.service" \
        >"$work/security" || { cat "$work/security"; fail "$unit is exposed to more than $EXPOSURE_MAX"; }
    say "$unit: $(tail -n 1 "$work/security" | sed 's/^[^O]*//')"
done
inside setpriv --reuid 65534 --regid 65534 --clear-groups pilothouse demo --tour >"$work/tour.log" 2>&1 \
    || { cat "$work/tour.log"; fail "the tour of the installed binary failed"; }
say "the installed binary plays the tour"

inside bash -e -c '
    pilothouse pki cluster --dir /root/authority --trust-domain example.org --out /root/issued --controllers 1 --routers 1
    cp -r /root/issued/controller-1 /etc/pilothouse/tls/controller
    cp -r /root/issued/router-1 /etc/pilothouse/tls/router
    chown -R pilothouse-controller: /etc/pilothouse/tls/controller
    chown -R pilothouse-router: /etc/pilothouse/tls/router
    cd /usr/share/doc/pilothouse/examples
    sed "s/192.0.2.1:/127.0.0.1:/; /id = [23], name/d" controller.toml >/etc/pilothouse/controller.toml
    sed "s/^id = .*/id = \"router-1\"/; s/^seeds = .*/seeds = [\"https:\/\/127.0.0.1:7002\"]/; s/^#json_file/json_file/" \
        router.toml >/etc/pilothouse/router.toml
    sed -i "s|^#on_change = .*|on_change = \"id -un >/run/pilothouse-router/ran; touch /etc/pilothouse/tls/router/written; touch /etc/not-allowed\"|" /etc/pilothouse/router.toml
    # Shorter than the default, to save time.
    for unit in controller router; do
        mkdir -p /etc/systemd/system/pilothouse-$unit.service.d
        printf "[Service]\nWatchdogSec=4s\nRestartSec=1s\n" >/etc/systemd/system/pilothouse-$unit.service.d/quickly.conf
    done
    systemctl daemon-reload
' >/dev/null 2>"$work/configure.log" || { cat "$work/configure.log"; fail "the configuration failed"; }

for unit in controller router; do
    inside systemctl enable --quiet --now "pilothouse-$unit" || { inside systemctl status --no-pager "pilothouse-$unit"; exit 1; }
    # The command returns once the daemon has notified systemd that it is ready.
    [[ $(property $unit ActiveState) == active && -n $(property $unit StatusText) ]] \
        || fail "$unit did not report that it is ready"
done
until_so "the controller leads" status_is controller 'leader, list 1.1, 1 voter, * session*'
until_so "the router holds the list" status_is router 'list 1.1 from controller 1, 1 session*'
inside systemctl status --no-pager --lines 0 pilothouse-controller pilothouse-router
inside pilothouse cluster status >/dev/null || fail "root cannot use the operators' socket"
inside setpriv --reuid 65534 --regid 65534 --clear-groups pilothouse cluster status >/dev/null 2>&1 \
    && fail "every user can use the operators' socket"
until_so "every user can read the data plane's file" \
    inside setpriv --reuid 65534 --regid 65534 --clear-groups cat /run/pilothouse-router/controllers.json
until_so "the router's command runs as the router" inside grep -qx pilothouse-router /run/pilothouse-router/ran
until_so "the journal shows the command's error" inside bash -c '
    output=$(journalctl -u pilothouse-router)
    [[ $output == *"Read-only file system"* && $output == *"output.on_change does not show"* ]]'
until_so "systemctl status names the failing command" status_is router '*1 session; problem: *on_change*'
[[ $(inside journalctl --priority warning --unit pilothouse-router) == *"output.on_change does not show"* ]] \
    || fail "the journal does not take a warning for one"
[[ $(inside journalctl --priority warning --unit pilothouse-router) != *" INFO "* ]] || fail "the journal takes information for a warning"
until_so "the router can replace its certificate" inside test -e /etc/pilothouse/tls/router/written
say "both daemons run and report their status"

inside systemctl kill --signal STOP --kill-who main pilothouse-controller pilothouse-router
for unit in controller router; do
    until_so "the watchdog restarts the $unit" restarted $unit 1
done
[[ $(inside journalctl -u pilothouse-controller -u pilothouse-router | grep -c 'Watchdog timeout') == 2 ]] \
    || fail "the watchdog did not restart them"
until_so "the router holds the list again" status_is router 'list 1.1 from controller 1, 1 session*'
say "the watchdog restarted both after they were suspended"

pids=$(property controller MainPID)-$(property router MainPID)
inside dpkg --install "/root/debs/pilothouse_${version}-2_$architecture.deb" >"$work/upgrade.log" 2>&1 || { cat "$work/upgrade.log"; exit 1; }
[[ $(property controller MainPID)-$(property router MainPID) == "$pids" ]] || fail "the upgrade restarted a daemon"
grep -q "still runs version ${version}-1" "$work/upgrade.log" \
    || fail "the upgrade does not report which version still runs"
inside systemctl restart pilothouse-controller pilothouse-router
until_so "the router holds the list after the upgrade" status_is router 'list 1.1 from controller 1, 1 session*'
say "an upgrade restarts no daemon, and both work after a restart"

began=$SECONDS
inside systemctl stop pilothouse-controller
((SECONDS - began <= STOP_MAX_S)) || fail "a stop took $((SECONDS - began)) s"
[[ $(property controller Result) == success ]] \
    || fail "the controller did not stop cleanly: $(property controller Result)"
inside systemctl start pilothouse-controller

inside bash -e -c '
    sed -i "s/^#api = \[.*/api = [\"127.0.0.1:9\"]/" /etc/pilothouse/controller.toml
    sed -i "/^on_change/d" /etc/pilothouse/router.toml
    printf "%s\n" "[[output.template]]" "source = \"builtin:haproxy\"" "destination = \"/var/lib/pilothouse/outputs/backends.cfg\"" \
        "reload = \"systemctl reload haproxy\"" >>/etc/pilothouse/router.toml
    mkdir -p /run/systemd/system/haproxy.service.d
    printf "%s\n" "[Service]" "Environment=\"EXTRAOPTS=-f /var/lib/pilothouse/outputs\"" \
        "ExecReload=/usr/bin/test ! -e /run/broken" >/run/systemd/system/haproxy.service.d/test.conf
    touch /run/broken
    systemctl daemon-reload
    systemctl restart haproxy pilothouse-controller pilothouse-router
'
router_shows() { [[ $(inside pilothouse routers show router-1) == *"$1"* ]]; }
until_so "without the rule, the cluster learns that the reload is denied" router_shows "reload: the command ended"
inside cp /usr/share/doc/pilothouse/examples/pilothouse-reload.rules /etc/polkit-1/rules.d/50-pilothouse-reload.rules
until_so "the cluster learns that the reload fails" router_shows "Job for haproxy.service failed"
inside rm /run/broken
inside pilothouse routers convergence --wait 100% --timeout 120 >/dev/null || fail "the router does not apply its template"
[[ $(inside stat --format %a /var/lib/pilothouse/router) == 700 ]] || fail "the router's data is not private"
inside setpriv --reuid pilothouse-router --regid pilothouse-router --clear-groups systemctl stop haproxy 2>/dev/null \
    && fail "the rule allows more than a reload"
inside rm /etc/polkit-1/rules.d/50-pilothouse-reload.rules
say "the confined router reloads HAProxy through polkit, and reports the result"

inside dpkg --remove pilothouse >/dev/null 2>&1
for left in /etc/pilothouse/{controller,router}.toml /var/lib/pilothouse/{controller/FORMAT,router/list.current}; do
    inside test -e "$left" || fail "the removal deleted $left"
done
inside bash -c '! grep -l pilothouse /proc/[0-9]*/comm' >/dev/null 2>&1 || fail "a process still runs after the removal"
say "a removal stops both daemons and keeps configuration and data"

inside dpkg --purge pilothouse >"$work/purge.log" 2>&1
grep -q 'a member never comes back without them' "$work/purge.log" || fail "the purge does not report what it deletes"
inside rm -rf /etc/systemd/system/pilothouse-{controller,router}.service.d
everything >"$work/after"
diff "$work/before" "$work/after" || fail "the purge left files behind"
inside test ! -e /run/pilothouse-router || fail "the purge left /run/pilothouse-router behind"
inside getent passwd pilothouse-controller >/dev/null \
    || fail "the purge deleted the users, so their ids could be reused"
say "a purge leaves only the users"

# The lines of docker/packages/README.md, on one host whose controller is at 127.0.0.1.
inside mkdir /root/readme
inside bash -e -c "
    cd /root/readme
    cp ../debs/*-1_*.deb .
    $(grep '^dpkg --install' docker/packages/README.md | sed "s/_amd64/_$architecture/")
    pilothouse cluster init 127.0.0.1
    $(grep -A 2 '^install -o pilothouse-controller' docker/packages/README.md | sed 's/10\.0\.0\.1/127.0.0.1/')
" >"$work/readme.log" 2>&1 || { cat "$work/readme.log"; fail "the README's controller does not start"; }
until_so "the invited controller leads" status_is controller 'leader, *'
inside bash -e -c "
    cd /root/readme
    pilothouse cluster services set api 127.0.0.1:7004
    pilothouse token create --role router --prefix edge- --uses 300 >token
    rm -r /root/.config/pilothouse
    $(sed -n '/^<!-- ci: router-package -->$/,/^```$/p' docker/packages/README.md | sed '1,2d; $d')
" >"$work/readme.log" 2>&1 || { cat "$work/readme.log"; fail "the README's router does not start"; }
both_work() {
    until_so "the forwarder leads to the controller's HTTP port" inside bash -c '[[ $(pilothouse router list) == *127.0.0.1:7004* ]] && : </dev/tcp/127.0.0.1/6443'
    until_so "root's commands find the controller" inside pilothouse cluster status
    until_so "the router has a session" status_is router '*1 session'
}
at_home() {
    inside test -e /var/lib/pilothouse/controller/data/FORMAT -a -e /var/lib/pilothouse/router/tls/key.pem \
        || fail "a daemon does not live in its own directory"
    [[ -z $(inside find /var/lib/pilothouse/{backups,outputs} -mindepth 1) ]] || fail "a daemon has files in another directory"
}
both_work
at_home
say "the README's lines start both daemons in their own directories"

inside sed -i s/6443/6444/ /etc/pilothouse/fleet.toml
inside systemctl reload pilothouse-router
inside bash -c ': </dev/tcp/127.0.0.1/6444' || fail "a reload does not apply the README's file"
say "systemctl reload applies a changed forwarder"

# From here on, the router has its forwarder as a flag, and includes no file.
inside bash -e -c '
    rm /etc/pilothouse/fleet.toml
    sed -i /^include/d /var/lib/pilothouse/router/router.toml
    sed -i "s/\$/ --forward api=127.0.0.1:6443/" /etc/default/pilothouse-router
    systemctl restart pilothouse-router
'
both_work

# The guide's rollout. Its ssh and scp lead to this host.
rollout=$(awk '/ci: rollout/ { getline; inside = 1; next } /^```/ { inside = 0 } inside' src/guide/changes.md)
roll_out() {
    inside bash -c 'cd /root/readme; echo edge >edges; echo "$1" >fleet.toml
        scp() { cp "$1" "${2#*:}"; }; ssh() { "${@:2}"; }; eval "$0"' "$rollout" "$1"
}
roll_out 'output.forward = [{ service = "api", listen = "16443" }]' || fail "the rollout fails"
roll_out 'output.forward = [{ service = "apii", listen = "16443" }]' && fail "the rollout accepts a mistyped service"
inside bash -c ': </dev/tcp/127.0.0.1/16443' || fail "the forwarder of the rollout does not listen"
roll_out 'output.forwards = []' && fail "the rollout accepts a mistyped key"
inside grep -q forwards /etc/pilothouse/fleet.toml && fail "the rollout installs an invalid file"
roll_out '# no forwarders' >/dev/null
say "the guide's rollout reaches an enrolled router, and stops at a typo"

inside bash -e -c '
    systemctl stop pilothouse-router
    rm /var/lib/pilothouse/router/data/{list.*,lock}
    id=$(sed -n "s/^id = .\(.*\).$/\1/p" /var/lib/pilothouse/router/router.toml)
    pilothouse token create --role router --id "$id" | pilothouse router enroll --again --token -
    ! find /var/lib/pilothouse/router -user root | grep .
' >"$work/again.log" 2>&1 || { cat "$work/again.log"; fail "root's enrollment fails, or takes the router's files"; }
for start in '' exec; do
    inside systemd-run --quiet --unit plain --uid pilothouse-router \
        sh -c "unset SYSTEMD_EXEC_PID; $start pilothouse router run --home /var/lib/pilothouse/router; exit"
    until_so "the router runs in a plain unit" inside pilothouse router reload
    [[ $(inside pilothouse router upgrade 2>&1) == *"lacks Type=notify"* ]] || fail "an upgrade ends a plain unit"
    inside systemctl stop plain
done
inside systemd-run --quiet --unit forking --service-type forking \
    sh -c "runuser -u pilothouse-router -- pilothouse router run --home /var/lib/pilothouse/router &"
until_so "the router runs below a wrapper" inside pilothouse router reload
[[ $(inside pilothouse router upgrade 2>&1) == *"lacks Type=notify"* ]] || fail "an upgrade ends a forking unit"
inside systemctl stop forking
inside systemctl start pilothouse-router
inside systemctl kill --kill-who main pilothouse-router
until_so "the unit restarts a router that has exited with 0" restarted router 1
say "root's enrollment keeps the owner, and no upgrade can end the service"

inside bash -e -c '
    cd /var/lib/pilothouse
    sed -i "s/scram-sha-256/trust/" /etc/postgresql/*/main/pg_hba.conf
    pg_ctlcluster --skip-systemctl-redirect "$(ls /etc/postgresql)" main start
    systemd-run --quiet etcd --data-dir /tmp/etcd
    mkdir -p /run/systemd/system/pilothouse-router.service.d
    printf "[Service]\nWatchdogSec=4s\n" >/run/systemd/system/pilothouse-router.service.d/quickly.conf
    systemctl daemon-reload
    systemctl restart pilothouse-router
    printf "[services]\ndb = [\"127.0.0.1:5432\"]\netcd = [\"127.0.0.1:2379\"]\n" >>controller/controller.toml
    printf "[[output.forward]]\nservice = \"%s\"\nlisten = \"%s\"\n" db 15432 etcd 12379 >>router/router.toml
    systemctl reload pilothouse-controller pilothouse-router
    echo broken >>router/router.toml
    systemctl reload pilothouse-router 2>/dev/null && exit 1
    sed -i "\$d" router/router.toml
    systemctl reload pilothouse-router
' || fail "a reload does not work, or accepts a broken file"
until_so "the journal names file and line" inside bash -c '[[ $(journalctl -u pilothouse-router) == *"router.toml is not TOML"*"at line"* ]]'
until_so "etcd responds through the new forwarder" inside etcdctl --endpoints 127.0.0.1:12379 put first 1
pid=$(property router MainPID)
inside bash -e -c '
    etcdctl --endpoints 127.0.0.1:12379 watch --rev 1 --prefix "" >/tmp/watched &
    watch=$!
    ports() { grep -F " 0100007F:305B 01 " /proc/net/tcp | cut -c 7-19; }
    until grep -q first /tmp/watched; do sleep 0.1; done
    before=$(ports)
    psql -q -v ON_ERROR_STOP=1 "host=127.0.0.1 port=15432 user=postgres" <<END
begin;
create table survived ();
\! dpkg --install /root/debs/*-2_*.deb | sed -n "s/.*pilothouse-router still runs.*until: //p" | sh
\! sleep 10
commit;
END
    etcdctl --endpoints 127.0.0.1:2379 put second 2
    timeout 30 sh -c "until grep -q second /tmp/watched; do sleep 0.1; done"
    [[ -n $before && $(ports) == "$before" ]]
    kill $watch
' >"$work/handover.log" 2>&1 || { cat "$work/handover.log"; fail "a transaction or a watch did not survive the upgrade"; }
[[ $(property router MainPID) != "$pid" ]] && restarted router 0 || fail "systemd does not follow the successor"
both_work
say "a transaction and a watch survive the package's upgrade command, and the successor outlives the watchdog's time"

inside bash -e -c '
    systemctl stop pilothouse-controller pilothouse-router
    cd /var/lib/pilothouse
    for pair in controller:backups router:outputs; do
        mv ${pair%:*}/* ${pair#*:}
        sed -i "s,/${pair%:*}/,/${pair#*:}/," ${pair#*:}/*.toml
    done
    systemctl start pilothouse-controller pilothouse-router
'
both_work
inside bash -e -c '
    systemctl stop pilothouse-controller pilothouse-router
    journalctl --output cat | sed -n "s/.*stop it, and move them: //p" | bash -e
    systemctl start pilothouse-controller pilothouse-router
'
both_work
at_home
say "both open the homes that 0.6 misplaced, and the commands in their warnings move them"
[[ $(inside dpkg --purge pilothouse 2>&1) == *'a member never comes back without them'* ]] \
    || fail "the purge of an invited controller does not report what it deletes"
left=$(inside find /var/lib/pilothouse -type f)
[[ $left == */controller/backups/*.snapshot ]] && ! grep -v '/backups/.*\.snapshot$' <<<"$left" \
    || fail "a purge must leave the backups, and nothing else: $left"
inside rm -r /var/lib/pilothouse
say "a purge keeps the backups of an invited controller"

# recovery_block NAME: prints a marked block of the page on recovery, for a host at 127.0.0.1 and a user who is root.
recovery_block() { sed -n "/^<!-- run: $1 -->$/,/^\`\`\`$/p" src/guide/recovery.md | sed '1,2d; $d; s/10\.0\.0\.9/127.0.0.1/; s/sudo //'; }
inside mkdir /root/recovery
inside bash -e -c "
    cd /root/recovery
    dpkg --install ../debs/*-1_*.deb
    pilothouse cluster init 127.0.0.1
    # With this variable, root's daemons use the directory of an ordinary user.
    export XDG_STATE_HOME=/root/.local/state
    pilothouse controller run --invitation 127.0.0.1.invitation &
    pilothouse check --wait
    pilothouse cluster services set api 127.0.0.1:7004 --check tcp
    pilothouse token create --id edge-1 --out token
    pilothouse router run --token-file token &
    until pilothouse routers list | grep newest; do sleep 0.3; done
    kill \$(jobs -p)
    wait
    unset XDG_STATE_HOME
    $(recovery_block to-systemd)
    $(recovery_block to-systemd | sed 's/controller/router/g')
    pilothouse check --wait
    pilothouse routers convergence --wait 100%
" >"$work/move.log" 2>&1 || { cat "$work/move.log"; fail "a daemon from a shell does not move to systemd"; }
until_so "the moved router has a session" status_is router 'list 1.*, 1 session'
say "both daemons move from a shell to systemd as the page on recovery says"

inside bash -e -c "
    cd /root/recovery
    pilothouse snapshot save newest.snapshot
    systemctl stop pilothouse-controller
    pilothouse cluster restore newest.snapshot 127.0.0.1
    $(recovery_block package | sed 's/controller reset/& --yes/')
    rm /etc/pilothouse/invitation /etc/pilothouse/snapshot
    systemctl restart pilothouse-controller
    pilothouse check --wait
    pilothouse cluster services show | grep api
" >"$work/restore.log" 2>&1 || { cat "$work/restore.log"; fail "the package does not restore a snapshot"; }
until_so "the router follows the restored controller" status_is router 'list ??????????.*, 1 session'
say "the confined controller restores a snapshot after a reset, and its router follows"
