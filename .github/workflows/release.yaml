name: release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  gate:
    uses: ./.github/workflows/gate.yaml

  long:
    uses: ./.github/workflows/long.yaml
    with:
      parts: release

  build:
    strategy:
      matrix:
        include:
          - { arch: amd64, runner: ubuntu-24.04 }
          - { arch: arm64, runner: ubuntu-24.04-arm }
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 90
    env:
      PILOTHOUSE_IMAGE: pilothouse:${{ matrix.arch }}
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - run: rustup toolchain install 1.95 --profile minimal && rustup default 1.95
      - name: Build the static binary
        run: |
          binary=$(docker/packages/binary.sh)
          [[ $("$binary" --version) == "pilothouse ${GITHUB_REF_NAME#v}" ]] || { echo "the tag is not the version"; exit 1; }
          echo "BINARY=$binary" >>"$GITHUB_ENV"
      - name: Run the tour
        run: |
          "$BINARY" demo --tour
      - name: Build the archive, the package and the image
        run: |
          cargo install --locked --no-default-features "cargo-deb@$(sed -n 's/^CARGO_DEB=//p' .ci/stages.sh)"
          docker/packages/archive.sh target/packages
          docker/packages/deb.sh "$BINARY" target/packages
          rm target/packages/SHA256SUMS
          docker/build.sh "$PILOTHOUSE_IMAGE"
          docker save --output target/packages/${{ matrix.arch }}.image "$PILOTHOUSE_IMAGE"
      - name: Test the image
        run: docker/demos/three-node
      - uses: actions/upload-artifact@v7
        with:
          name: ${{ matrix.arch }}
          path: target/packages

  publish:
    needs: [gate, long, build]
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    permissions:
      contents: write
      packages: write
    env:
      GH_TOKEN: ${{ github.token }}
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v8
        with:
          path: packages
          merge-multiple: true
      - name: Publish both architectures
        working-directory: packages
        run: |
          image=ghcr.io/${GITHUB_REPOSITORY,,}:${GITHUB_REF_NAME#v}
          docker login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$GH_TOKEN"
          for arch in amd64 arm64; do
            docker load --input "$arch.image"
            docker tag "pilothouse:$arch" "$image-$arch"
            docker push "$image-$arch"
          done
          docker buildx imagetools create --tag "$image" "$image-amd64" "$image-arm64"
          sha256sum -- *.tar.gz *.deb >SHA256SUMS
          gh release create "$GITHUB_REF_NAME" --draft --notes-file ../src/guide/upgrades.md ./*.tar.gz ./*.deb SHA256SUMS
