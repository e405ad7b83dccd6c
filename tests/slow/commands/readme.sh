#!/usr/bin/env bash
# Runs the README's lines, which are the arguments. This shell is the operator's host; all processes end with it.

init=$1 controller=$2 status=$3 service=$4 token=$5 router=$6
export PATH=$PWD:$PATH HOME=$PWD/home
unset XDG_CONFIG_HOME XDG_STATE_HOME STATE_DIRECTORY
ip link set lo up
ip link add hub type bridge
ip address add 10.0.0.254/24 dev hub
ip link set hub up

declare -A hosts
on() { nsenter --target "${hosts[$1]}" --net --mount --uts --wd="$PWD" env HOME=/var/lib bash -ec "$2"; }
for n in 1 2 3 4 9; do
    unshare --net --mount --uts sleep infinity &
    hosts[$n]=$!
    until [[ $(<"/proc/$!/comm") == sleep ]]; do sleep 0.05; done
    ip link add "to-$n" master hub up type veth peer name eth0 netns "$!"
    on $n "mount -t tmpfs none /var/lib; echo host-$n >/proc/sys/kernel/hostname || hostname host-$n
        ip link set lo up; ip address add 10.0.0.$n/24 dev eth0; ip link set eth0 up"
done
start() {
    on "$1" "perl -MIO::Socket -e '\$s = IO::Socket::INET->new(LocalPort => 8080, Listen => 9);
        \$SIG{PIPE} = q(IGNORE); while (\$c = \$s->accept) { print \$c qq(HTTP/1.0 200 host $1\n\n); 1 while <\$c> =~ /\S/; close \$c }'" &
    on "$1" "$TIMING ${controller//10.0.0.1/10.0.0.$1}" 2>"$1.log" &
}
answer() { on 9 'read -rt 5 line </dev/tcp/127.0.0.1/9000; echo "$line"'; }

eval "$init"
for n in 3 1 2; do start $n; done
# A busy machine may take longer than a command waits for the first election.
until grep -q "founded a cluster" 1.log; do sleep 0.1; done
until eval "$status" | grep '^failure tolerance  1'; do sleep 0.2; done
eval "$service"
eval "$token"
on 9 "$router" 2>9.log &
until answer | grep host; do sleep 0.2; done
on 9 'pilothouse health --alive; pilothouse status' | grep edge-host-9
on 2 'pilothouse status' | grep 10.0.0.2

pilothouse cluster invite 10.0.0.4 --out 10.0.0.4.invitation
[[ $(stat --format %a 10.0.0.4.invitation) == 600 ]]
start 4
until pilothouse cluster members | grep 10.0.0.4; do sleep 0.2; done
until pilothouse cluster services | grep -c passing | grep -x 3; do sleep 0.2; done
eval "${service/10.0.0.1/10.0.0.4}"
until answer | grep 'host 4'; do sleep 0.2; done
pilothouse dashboard >address &
until grep http://127.0.0.1 address; do sleep 0.1; done
[[ -z $(grep -l 'phi1_\|pht1_\|PRIVATE KEY' ./*.log) ]]
