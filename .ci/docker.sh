#!/usr/bin/env bash
# docker.sh BINARY: builds an image with a static binary, checks its size, and runs the README's gRPC commands, the demos
# of docker/demos and the end-to-end tests of the part `docker` with it. BINARY is a dynamically linked one, for a faked
# clock. Pulls no image, and removes its own images and Compose projects.
# COMPOSE_COMMAND names the command of Compose. PILOTHOUSE_BUILD=quick tests the image that Compose builds.

source "$(dirname "$0")/stages.sh"

# Largest image size, small enough for edge hosts.
IMAGE_BYTES_MAX=40000000
DEMOS=(three-node own-router empty-list liar partition grow lost-volume disaster rolling-upgrade)

image=pilothouse:dev-ci-$$
older=pilothouse:older-ci-$$
work=$(mktemp -d)
dynamic=$1
export PILOTHOUSE_IMAGE=$image PILOTHOUSE_TARGET=given PILOTHOUSE_PORT=''
export COMPOSE_PROJECT_NAME=pilothouse-ci-$$ FORMER_PROJECT_VOLUME=pilothouse-ci-$$_former
export PYTHON_IMAGE=pilothouse:python-ci-$$ ROUTERS_IMAGE=pilothouse:routers-ci-$$

fail() { echo "==> FAILED: $*" >&2; exit 1; }
read -r -a program <<<"${COMPOSE_COMMAND:?must name the command of Compose}"
docker() { if [[ $1 == compose ]]; then command "${program[@]}" "${@:2}"; else command docker "$@"; fi; }
compose() { docker compose -f docker/compose.yaml "$@"; }
cleanup() {
    set +e
    compose down --volumes
    docker image rm "$ROUTERS_IMAGE" "$PYTHON_IMAGE" "$image" "$older"
    rm -rf "$work"
}
trap 'cleanup >/dev/null 2>&1' EXIT

# Stands in for the image that the demo `own-router` would pull. It has the oldest gRPC that the example allows.
import_python() {
    local root=target/python-image oldest
    if [[ ! -d $root ]]; then
        need mmdebstrap mmdebstrap
        [[ -f /usr/share/keyrings/debian-archive-keyring.gpg ]] || from_distribution "Debian's archive keys" debian-archive-keyring
        rm -rf "$root.new"
        mmdebstrap --quiet --variant=essential --include=python3-pip,libstdc++6 bookworm "$root.new"
        mapfile -t oldest < <(sed 's/>=/==/; s/,.*//' proto/examples/python/requirements.txt)
        python3 -m pip install --quiet --disable-pip-version-check --only-binary :all: --python-version 3.11 \
            --target "$root.new/usr/local/lib/python3.11/dist-packages" "${oldest[@]}" 'setuptools<81'
        rm "$root.new/usr/lib/python3.11/EXTERNALLY-MANAGED"
        mv "$root.new" "$root"
    fi
    tar -C "$root" -c . | docker import - "$PYTHON_IMAGE" >/dev/null
}

need faketime faketime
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
example=$(awk '/^## / { here = /gRPC by hand/ } /^```/ { code = /text$/; next } here && code' docker/README.md)
ln -s "$PWD/proto" "$work/proto"
# The example runs until it is ended, and first installs gRPC.
timeout 300 bash -ec "cd $work; $example" >"$work/example" 2>&1 &
until grep -q 'chose protocol 2' "$work/example" && grep -q 'registered as by-hand' "$work/example"; do
    kill -0 $! || fail "the Python example did not register: $(cat "$work/example")"
    sleep 1
done
kill $!
compose down --volumes

if [[ -z ${PILOTHOUSE_OLDER_IMAGE:-} ]]; then
    docker/older.sh "$older"
    export PILOTHOUSE_OLDER_IMAGE=$older
fi
import_python
for demo in "${DEMOS[@]}"; do
    "docker/demos/$demo"
done
end_to_end docker 60 "$dynamic" --numprocesses 0
