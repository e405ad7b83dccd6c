# shellcheck shell=bash
# Shared by the demos: a temporary Compose project, messages and waiting. Source this file; do not run it.
#
# PILOTHOUSE_IMAGE names the image. Without it, the demo uses pilothouse:dev, and builds it if it is missing.
# COMPOSE_COMMAND names the command of Compose; the default is `docker compose`, or else `docker-compose`.
# macOS has bash 3.2 and BSD tools, so the demos avoid associative arrays and GNU flags.

set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."

NAME=$(basename "$0")
PROJECT=pilothouse-demo-$NAME-$$
# Longest wait for one condition, in seconds: enough for an election, a start and a health check on a busy machine.
WAIT_S=90
BEGAN=$SECONDS
SCRATCH=$(mktemp -d)

if [[ -n ${COMPOSE_COMMAND:-} ]]; then
    read -r -a COMPOSE <<<"$COMPOSE_COMMAND"
elif docker compose version >/dev/null 2>&1; then
    COMPOSE=(docker compose)
elif command -v docker-compose >/dev/null; then
    COMPOSE=(docker-compose)
else
    echo "error: neither docker compose nor docker-compose is installed" >&2
    exit 2
fi
docker info >/dev/null 2>&1 || { echo "error: no Docker daemon responds" >&2; exit 2; }
COMPOSE+=(--file docker/compose.yaml --project-name "$PROJECT")
# with FILE: adds this Compose file to all later commands.
with() { COMPOSE+=(--file "docker/demos/$1"); }
[[ $NAME == three-node ]] || with no-service.yaml
# Any free port, so that demos can run beside each other.
export PILOTHOUSE_PORT='' PILOTHOUSE_GRPC_PORT=''
# A demo must not look at a volume of your own cluster, or delete it.
export FORMER_PROJECT_VOLUME=${PROJECT}_former

compose() { "${COMPOSE[@]}" "$@"; }

# say WORDS: prints a message with the elapsed time.
say() { printf '%5d s  %s\n' "$((SECONDS - BEGAN))" "$*"; }

# fail WORDS: ends the demo with an error.
fail() {
    printf 'error: %s\n' "$*" >&2
    exit 1
}

# quietly COMMAND...: hides the command's output. If the command fails, ends the demo with that output.
quietly() {
    local output
    output=$("$@" 2>&1 </dev/null) || fail "$*"$'\n'"$output"
}

has_image() { docker image inspect "$1" >/dev/null 2>&1; }

# until_so WHAT COMMAND...: retries the command until it succeeds, up to WAIT_S.
until_so() {
    local what=$1 end=$((SECONDS + WAIT_S))
    shift
    until "$@" >/dev/null 2>"$SCRATCH/why"; do
        ((SECONDS < end)) || fail "not within $WAIT_S s: $what"$'\n'"$(cat "$SCRATCH/why")"
        sleep 0.5
    done
}

# container SERVICE: prints the id of its container, running or stopped. Container names and the output of `ps` differ
# between versions of Compose.
container() {
    docker ps -aq --filter "label=com.docker.compose.project=$PROJECT" --filter "label=com.docker.compose.service=$1" \
        --filter label=com.docker.compose.oneoff=False
}

# in_container SERVICE ARGUMENTS...: runs the binary in the service's container.
in_container() { docker exec "$(container "$1")" /pilothouse "${@:2}" </dev/null; }

# Number of the running controller that commands are sent to.
asked=1

# start SERVICES...: starts services without their dependencies.
start() { quietly compose up -d --no-build --no-deps "$@"; }

# certificates: creates the CA, and the certificates for the services of compose.yaml.
certificates() { quietly compose run --rm --no-deps -T pki; }

# certificate SERVICE ROLE ID [FLAGS...]: issues a certificate into the folder /data/keys of this service.
certificate() {
    quietly compose run --rm --no-deps -T --volume "${PROJECT}_authority:/authority" "$1" \
        pki issue --dir /authority --out /data/keys "${@:2}"
}

# controller_certificate NUMBER: issues the certificate of a controller of grow.yaml.
controller_certificate() { certificate "controller-$1" controller "$1" --dns "controller-$1" --with-router-issuer; }

status() { in_container "controller-$asked" cluster status; }
field() { status | sed -n "s/^$1  *//p"; }
list() { field 'list version'; }
leader() { field leader | sed -n 's/^\([0-9][0-9]*\).*/\1/p'; }
# led_by_another ID: succeeds if a controller other than ID leads.
led_by_another() { local now; now=$(leader) && [[ -n $now && $now != "$1" ]]; }
# up COUNT: succeeds if there is a leader and exactly COUNT voters are up.
up() { [[ -n $(leader) && $(status | awk '$3 == "voter" && $5 == "up" { n++ } END { print n + 0 }') == "$1" ]]; }
# current COUNT: succeeds if exactly COUNT routers hold the committed list.
current() {
    local list
    list=$(list)
    [[ $(in_container "controller-$asked" routers list | awk -v list="$list" '/^router-/ && $4 "" == list ""' | wc -l) -eq "$1" ]]
}
# ready SERVICE: succeeds if the service reports that it is ready.
ready() { in_container "$1" health; }
# healthy SERVICE: succeeds if Docker reports the container as healthy.
healthy() { [[ $(docker inspect --format '{{.State.Health.Status}}' "$(container "$1")") == healthy ]]; }
# cluster ARGUMENTS...: runs `pilothouse cluster` and prints the first line of its output.
cluster() {
    local output
    output=$(in_container "controller-$asked" cluster "$@" 2>"$SCRATCH/why") || fail "cluster $*: $(cat "$SCRATCH/why")"
    say "    $(head -n 1 <<<"$output")"
}
# joins NUMBER: starts this controller of grow.yaml and adds it, first as a learner, then as a voter.
joins() {
    controller_certificate "$1"
    start "controller-$1"
    until_so "controller-$1 is added" \
        in_container "controller-$asked" cluster add --peer "https://controller-$1.cluster:7001" --wait
    cluster promote "$1" --wait
}
running() { [[ $(docker inspect --format '{{.State.Running}}' "$(container "$1")") == true ]]; }
# gone SERVICE: deletes its container and keeps its volume.
gone() { docker rm --force "$(container "$1")" >/dev/null; }
# lost SERVICES...: deletes their containers and volumes.
lost() {
    local service
    for service in "$@"; do
        gone "$service"
        docker volume rm "${PROJECT}_$service" >/dev/null
    done
}
# held ROUTER: prints the version of the list on its disk.
held() { in_container "$1" router list | sed -n 's/^list  *//p'; }
# write CONTROLLER [SECONDS]: sends this controller a request that succeeds only once it is committed. Prints its error.
write() {
    local output
    output=$(in_container "$1" token create --role router --id demo --ttl 1m --timeout "${2:-20}" 2>&1 >/dev/null) \
        || { echo "$output" >&2; return 1; }
}

cleanup() {
    local status=$?
    trap - EXIT INT TERM
    # Interrupted runs need no logs.
    if ((status != 0 && status != 130 && status != 143)); then
        compose logs --no-color --tail 15 >&2 2>&1 || true
    fi
    # This file ends the background loops, which start containers that Compose does not know.
    touch "$SCRATCH/end"
    wait
    docker ps -aq --filter "label=pilothouse.demo=$PROJECT" | xargs docker rm --force >/dev/null 2>&1 || true
    # One at a time: Docker can miscount the endpoints of containers that stop together, and then keeps their network.
    docker ps -aq --filter "label=com.docker.compose.project=$PROJECT" | xargs -n 1 docker rm --force >/dev/null 2>&1 || true
    compose down --volumes --remove-orphans >"$SCRATCH/down" 2>&1 || cat "$SCRATCH/down" >&2
    rm -rf "$SCRATCH"
    local left
    left=$(docker ps -aq --filter "label=com.docker.compose.project=$PROJECT"
        docker ps -aq --filter "label=pilothouse.demo=$PROJECT"
        docker volume ls -q --filter "label=com.docker.compose.project=$PROJECT"
        docker network ls -q --filter "label=com.docker.compose.project=$PROJECT")
    if [[ -n $left ]]; then
        echo "error: left behind: $left" >&2
        status=1
    fi
    ((status == 0)) && say "$NAME: all checks passed; nothing is left behind"
    exit "$status"
}
trap cleanup EXIT
trap 'exit 130' INT
trap 'exit 143' TERM

if [[ -n ${PILOTHOUSE_IMAGE:-} ]]; then
    has_image "$PILOTHOUSE_IMAGE" || quietly docker pull "$PILOTHOUSE_IMAGE"
elif has_image pilothouse:dev; then
    say "using the existing image pilothouse:dev"
else
    say "compiling the image pilothouse:dev, which takes minutes; later demos reuse it"
    compose build pki || fail "cannot build pilothouse:dev"
fi
export PILOTHOUSE_IMAGE=${PILOTHOUSE_IMAGE:-pilothouse:dev}
