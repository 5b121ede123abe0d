name: CI

on:
  push:
    branches: [main]
  pull_request:
  schedule:
    - cron: "17 3 * * *"
  workflow_dispatch:
  workflow_call:

permissions:
  contents: read

concurrency:
  group: ci-${{ github.workflow }}-${{ github.event_name }}-${{ github.ref }}
  cancel-in-progress: true

jobs:
  gate:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    # The scripts install Debian packages. The disk tests mount file systems and trace processes. The full tier also needs loop
    # devices, which the kernel creates in the host's /dev.
    container:
      image: rust:1.100.1-bookworm
      options: >-
        --init --cap-add SYS_ADMIN --cap-add SYS_PTRACE --security-opt apparmor=unconfined
        ${{ (github.event_name == 'schedule' || github.event_name == 'workflow_dispatch' || github.ref_type == 'tag')
        && '--privileged --volume /dev:/dev' || '' }}
    steps:
      - uses: actions/checkout@v7
      - uses: actions/cache@v6
        with:
          path: |
            ~/.cache/caucus
            /usr/local/cargo/registry
            target
          key: gate-${{ hashFiles('rust-toolchain.toml', 'Cargo.lock', 'deploy/local/lib/*', 'deploy/local/toolchains') }}
          restore-keys: gate-
      - uses: mamba-org/setup-micromamba@v3
        with:
          micromamba-binary-path: /usr/local/bin/micromamba
          init-shell: none
      - run: deploy/local/toolchains >>"$GITHUB_PATH"
      # The checkout belongs to another user, so Git would hide the commit that the seeds are derived from.
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      # The daily run, a manual run and a release tag add the slow suites.
      - run: .ci/run ${{ (github.event_name == 'schedule' || github.event_name == 'workflow_dispatch' || github.ref_type == 'tag') && '--full' || '' }}
