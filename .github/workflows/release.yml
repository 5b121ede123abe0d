# deploy/local/README.md describes the procedure. A manual run on a branch builds all files, and publishes nothing.
name: Release

on:
  push:
    tags: ["v*"]
  workflow_dispatch:

permissions:
  contents: read

concurrency: release-${{ github.ref }}

jobs:
  portable:
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@v7
      - uses: actions/setup-python@v7
      - run: deploy/local/release check "$TAG"
        env:
          TAG: ${{ github.ref_type == 'tag' && github.ref_name || '' }}
      - run: deploy/local/release chart target/dist
      - run: deploy/local/release wheel target/dist
      - uses: actions/upload-artifact@v7
        with:
          name: portable
          path: target/dist

  gate:
    needs: portable
    uses: ./.github/workflows/ci.yml

  binaries:
    needs: portable
    strategy:
      fail-fast: false
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 300
    # The image determines the oldest C library that the binary supports. The installation test creates namespaces.
    container:
      image: rust:1.100.1-bookworm
      options: --init --cap-add SYS_ADMIN --cap-add NET_ADMIN --security-opt apparmor=unconfined
    steps:
      - uses: actions/checkout@v7
      - uses: mamba-org/setup-micromamba@v3
        with:
          micromamba-binary-path: /usr/local/bin/micromamba
          init-shell: none
      - run: deploy/local/toolchains >>"$GITHUB_PATH"
      # The checkout belongs to another user, so Git would hide the commit that the binary reports.
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: deploy/local/release binaries target/dist
      - run: apt-get update && apt-get install -y --no-install-recommends mmdebstrap iproute2
      - run: tests/suites/install/run target/dist/*.deb
      - uses: actions/upload-artifact@v7
        with:
          name: binaries-${{ matrix.runner }}
          path: target/dist

  image:
    needs: binaries
    strategy:
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@v7
      - uses: actions/download-artifact@v8
        with:
          name: binaries-${{ matrix.runner }}
          path: target/dist
      - run: deploy/local/release image target/dist
      - uses: actions/upload-artifact@v7
        with:
          name: image-${{ matrix.runner }}
          path: target/dist/*.image.tar.gz

  publish:
    needs: [gate, image]
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    permissions:
      contents: write
    steps:
      - uses: actions/checkout@v7
      - uses: actions/download-artifact@v8
        with:
          path: target/dist
          merge-multiple: true
      - run: deploy/local/release checksums target/dist
      - if: github.ref_type == 'tag'
        run: deploy/local/release publish target/dist
        env:
          GH_TOKEN: ${{ github.token }}
