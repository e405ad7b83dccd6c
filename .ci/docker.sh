#!/usr/bin/env bash
# docker.sh DEMOS...: builds an image with a static binary, checks its size, and runs the README's gRPC commands,
# its `docker run` lines and these demos of docker/demos with it. Pulls no image, and removes its own images and Compose
# projects.
# PILOTHOUSE_BUILD=quick tests the image that Compose builds.

set -euo pipefail
cd "$(dirname "$0")/.."

# Largest image size, small enough for edge hosts.
IMAGE_BYTES_MAX=40000000

image=pilothouse:dev-ci-$$
older=pilothouse:older-ci-$$
work=$(mktemp -d)
export PILOTHOUSE_IMAGE=$image PILOTHOUSE_TARGET=given COMPOSE_PROJECT_NAME=pilothouse-ci-$$ PILOTHOUSE_PORT=''

fail() { echo "==> FAILED: $*" >&2; exit 1; }
if ! docker compose version >/dev/null 2>&1; then
    docker() { if [[ $1 == compose ]]; then docker-compose "${@:2}"; else command docker "$@"; fi; }
fi
compose() { docker compose -f docker/compose.yaml "$@"; }
trap 'set +e; { compose down --volumes; docker image rm "$image" "$older"; } >/dev/null 2>&1; rm -rf "$work"' EXIT

if ! command -v grpcurl >/dev/null; then
    micromamba create --yes --quiet --prefix "$work/tools" --override-channels --channel conda-forge grpcurl \
        || fail "grpcurl is not on PATH, and micromamba could not install it"
    PATH=$PATH:$work/tools/bin
fi
# Watch ends at its deadline, which grpcurl reports as 68.
grpcurl() { command grpcurl "$@" || (($? == 68)); }

docker/build.sh "$image"
bytes=$(docker image inspect --format '{{.Size}}' "$image")
[[ ${PILOTHOUSE_BUILD:-} == quick ]] || ((bytes < IMAGE_BYTES_MAX)) || fail "$image has $bytes bytes, the limit is $IMAGE_BYTES_MAX"

compose up -d --no-build
end=$((SECONDS + 90))
until compose exec -T controller-1 /pilothouse health; do
    ((SECONDS < end)) || fail "controller-1 is not ready"
    sleep 1
done
commands=$(awk '/^## / { here = /gRPC by hand/ } /^```/ { code = /sh$/; next } here && code' docker/README.md)
# The commands copy a key into the current directory.
ln -s "$PWD/docker" "$work/docker"
(cd "$work" && eval "$commands") | tee "$work/output"
for expected in EFFECT_NEW 'protocol: *1' 'protocol: *2' https://controller-3:7002; do
    grep -q "$expected" "$work/output" || fail "the gRPC commands did not print $expected"
done
compose down --volumes

for demo in "$@"; do
    if [[ $demo == rolling-upgrade && -z ${PILOTHOUSE_OLDER_IMAGE:-} ]]; then
        docker/older.sh "$older"
        export PILOTHOUSE_OLDER_IMAGE=$older
    fi
    "docker/demos/$demo"
done
python3 tests/python/docker_run.py "$image" "${PILOTHOUSE_OLDER_IMAGE:-$image}"
python3 tests/python/compose.py 10
