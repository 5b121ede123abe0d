name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

concurrency:
  group: ci-${{ github.ref }}
  cancel-in-progress: true

jobs:
  gate:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    # The scripts install Debian packages. The disk tests mount file systems and trace processes.
    container:
      image: rust:1.95.0-bookworm
      options: --init --cap-add SYS_ADMIN --cap-add SYS_PTRACE --security-opt apparmor=unconfined
    steps:
      - uses: actions/checkout@v4
      - uses: actions/cache@v4
        with:
          path: |
            ~/.cache/caucus
            /usr/local/cargo/registry
            target
          key: gate-${{ hashFiles('rust-toolchain.toml', 'Cargo.lock', 'deploy/local/lib/*') }}
          restore-keys: gate-
      - run: .ci/run
