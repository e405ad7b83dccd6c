#!/usr/bin/env bash
# docker.sh DEMOS...: builds an image with a static binary, checks its size, and runs these demos of docker/demos with
# it. Touches only its own image and the demos' projects, and leaves nothing behind.

set -euo pipefail
cd "$(dirname "$0")/.."

# Largest image size, small enough for edge hosts.
IMAGE_BYTES_MAX=30000000

image=pilothouse:dev-ci-$$
trap 'docker image rm "$image" >/dev/null 2>&1 || true' EXIT
docker/build.sh "$image"
bytes=$(docker image inspect --format '{{.Size}}' "$image")
((bytes < IMAGE_BYTES_MAX)) || { echo "==> FAILED: $image has $bytes bytes, the limit is $IMAGE_BYTES_MAX" >&2; exit 1; }
for demo in "$@"; do
    PILOTHOUSE_IMAGE=$image "docker/demos/$demo"
done
