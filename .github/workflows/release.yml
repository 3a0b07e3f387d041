# Builds the files of a release. A tag such as v1.2.3 also creates a draft release, which a maintainer publishes by hand.
# Nothing is pushed to crates.io, PyPI or a container registry.
name: Release

on:
  push:
    tags: ["v[0-9]*"]
  workflow_dispatch:

permissions:
  contents: read

defaults:
  run:
    shell: bash

jobs:
  crates:
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - run: rustup update stable
      - name: Compare the tag with the version
        if: github.ref_type == 'tag'
        run: |
          version=$(cargo metadata --no-deps --format-version 1 | jq -r '.packages[] | select(.name == "lictor").version')
          if [ "$GITHUB_REF_NAME" != "v$version" ]; then
            echo "::error::The tag $GITHUB_REF_NAME does not match the version $version in Cargo.toml"
            exit 1
          fi
      - name: Install both programs from their packages, and run them
        run: .ci/packages crates from-crates verify

  binaries:
    strategy:
      matrix:
        include:
          - { runner: ubuntu-24.04, machine: x86_64 }
          - { runner: ubuntu-24.04-arm, machine: aarch64 }
    runs-on: ${{ matrix.runner }}
    env:
      MACHINE: ${{ matrix.machine }}
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - run: rustup update stable
      - name: Install the tools of the profile-guided build
        run: |
          rustup component add llvm-tools
          sudo apt-get update
          sudo apt-get install -y wrk
      - name: Build the Debian package and the tarball
        run: cli/packaging/build --profile-guided --out dist
      - name: Install the Debian package, and run both programs
        run: |
          sudo apt-get install -y ./dist/*.deb
          lictor dev -- lictor kv put released true
          lictor-sim run --seed 1
      - name: Build and test the wheel, with the programs of the Debian package
        run: |
          LICTOR_PROGRAMS=/usr/bin python3 -m pip wheel --wheel-dir dist ./cli/packaging/wheel
          .ci/packages --programs /usr/bin wheel
      - name: Build and run the image
        run: |
          cli/packaging/build-image --tool docker --binary /usr/bin/lictor
          docker compose -f cli/packaging/container/compose.yaml up --wait
          lictor kv put released true
          docker compose -f cli/packaging/container/compose.yaml down --volumes
          version=$(lictor version -format=json | jq -r .Lictor.Version)
          docker save localhost/lictor:latest | gzip >"dist/lictor-$version-image-$MACHINE.tar.gz"
      - uses: actions/upload-artifact@v6
        with:
          name: ${{ matrix.machine }}
          path: dist/lictor*
          if-no-files-found: error

  draft:
    if: github.ref_type == 'tag'
    needs: [crates, binaries]
    runs-on: ubuntu-24.04
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v7
        with:
          merge-multiple: true
      - name: Create a draft release
        env:
          GH_TOKEN: ${{ github.token }}
          GH_REPO: ${{ github.repository }}
        run: |
          sha256sum lictor* >SHA256SUMS
          gh release create "$GITHUB_REF_NAME" --draft --verify-tag --notes "See CHANGELOG.md." lictor* SHA256SUMS
