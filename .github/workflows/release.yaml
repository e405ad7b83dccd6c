name: release

on:
  push:
    tags: ["v*"]

permissions:
  contents: write
  packages: write

jobs:
  release:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    env:
      GH_TOKEN: ${{ github.token }}
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - run: rustup toolchain install 1.95 --profile minimal && rustup default 1.95
      - name: Build the static binary
        run: |
          binary=$(docker/packages/binary.sh)
          [[ $("$binary" --version) == "pilothouse ${GITHUB_REF_NAME#v}" ]] || { echo "the tag is not the version"; exit 1; }
          echo "BINARY=$binary" >>"$GITHUB_ENV"
          echo "IMAGE=ghcr.io/${GITHUB_REPOSITORY,,}:${GITHUB_REF_NAME#v}" >>"$GITHUB_ENV"
      - name: Build the archive, the package and the image
        run: |
          cargo install --locked --no-default-features "cargo-deb@$(sed -n 's/^CARGO_DEB=//p' .ci/packages.sh)"
          docker/packages/archive.sh target/packages
          docker/packages/deb.sh "$BINARY" target/packages
          (cd target/packages && sha256sum -- *.tar.gz *.deb >SHA256SUMS)
          docker/build.sh "$IMAGE"
      - name: Test the image
        run: PILOTHOUSE_IMAGE=$IMAGE docker/demos/three-node
      - name: Publish them
        run: |
          docker login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$GH_TOKEN"
          docker push "$IMAGE"
          gh release create "$GITHUB_REF_NAME" --draft --notes-file src/guide/release.md target/packages/*
