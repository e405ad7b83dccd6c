# The Pilothouse image: one static binary on an empty base. It runs as its own user and supports a read-only root.
#
# There is one target for each source of the binary:
#
#   built   compiles it in BUILD_IMAGE, any image with a Rust toolchain and a C linker; the default, pulls that image
#   given   copies it from docker/bin, where docker/build.sh puts a static binary of this host; pulls nothing
#
# Without BuildKit, Docker builds every stage above its target. So `given` comes before the stage that pulls, and must
# succeed without docker/bin.
ARG BUILD_IMAGE=rust:1.95-bookworm

# The mount points of the key volumes of compose.yaml. Without a shell, only WORKDIR can create a folder.
FROM scratch AS keys
WORKDIR /tls/admin
WORKDIR /tls/viewer
WORKDIR /tls/controller-1
WORKDIR /tls/controller-2
WORKDIR /tls/controller-3
WORKDIR /tls/router-1
WORKDIR /tls/router-2
WORKDIR /tls/router-3

FROM scratch AS base
COPY --from=keys --chown=65532:65532 /tls /tls
ARG VERSION=unknown
ARG REVISION=unknown
LABEL org.opencontainers.image.title="pilothouse" \
      org.opencontainers.image.description="A Raft-backed controller cluster whose routers can never be stranded by a bad controller list" \
      org.opencontainers.image.licenses="Apache-2.0" \
      org.opencontainers.image.version="${VERSION}" \
      org.opencontainers.image.revision="${REVISION}"
# A numeric id, since there is no /etc/passwd. Distributions do not assign this one.
USER 65532:65532
# This user has no home, so a daemon keeps its files below /data/pilothouse. A container that runs as root, or has a
# writable home, keeps its usual directory.
ENV FALLBACK_STATE_HOME=/data
ENTRYPOINT ["/pilothouse"]
CMD ["--help"]
# `health` finds the daemon's address in its configuration, which it looks for as the daemon does.
HEALTHCHECK --interval=10s --timeout=6s --start-period=20s --retries=3 CMD ["/pilothouse", "health"]

FROM base AS given
# A pattern may match nothing if another source exists. `root` has the mount points, which give a new volume its owner.
COPY --chown=65532:65532 LICENSE docker/bi[n]/root /
COPY LICENSE docker/bi[n]/pilothouse /

FROM ${BUILD_IMAGE} AS build
WORKDIR /source
# Only what cargo reads, so that other edits compile nothing.
COPY docker/packages/binary.sh docker/packages/flags.sh docker/packages/
COPY Cargo.toml Cargo.lock ./
COPY tests/features tests/features
COPY tests/support/Cargo.toml tests/support/
COPY src src
# In the repository this folder is a symbolic link, which a clone on Windows lacks. So .dockerignore leaves it out.
COPY proto/*.proto src/proto/schemas/
# Compose passes `quick`.
ARG PILOTHOUSE_BUILD=optimized
RUN binary="$(docker/packages/binary.sh)" \
    && install -D --strip "$binary" /out/pilothouse \
    && mkdir -p /out/root/authority /out/root/backup /out/root/data /out/root/tls /out/root/run/pilothouse

FROM base AS built
COPY LICENSE /
COPY --from=build --chown=65532:65532 /out/root/ /
COPY --from=build /out/pilothouse /pilothouse
