# The tests that belong to neither tier of the gate. tests/long/weekly defines the jobs, and also runs them locally.
name: Weekly

on:
  schedule:
    - cron: "43 5 * * 6"
  workflow_dispatch:

permissions:
  contents: read

concurrency: weekly-${{ github.ref }}

jobs:
  list:
    runs-on: ubuntu-24.04
    timeout-minutes: 5
    outputs:
      jobs: ${{ steps.list.outputs.jobs }}
    steps:
      - uses: actions/checkout@v7
      - id: list
        run: echo "jobs=$(tests/long/weekly --list | jq -Rnc '[inputs]')" >>"$GITHUB_OUTPUT"

  test:
    needs: list
    name: ${{ matrix.job }}
    strategy:
      fail-fast: false
      matrix:
        job: ${{ fromJSON(needs.list.outputs.jobs) }}
    runs-on: ubuntu-24.04
    timeout-minutes: 300
    # The tests mount file systems, trace processes and create network namespaces. Only `full-disk` needs loop devices, which
    # the kernel creates in the host's /dev.
    container:
      image: rust:1.100.1-bookworm
      options: >-
        --init --cap-add SYS_ADMIN --cap-add SYS_PTRACE --cap-add NET_ADMIN --security-opt apparmor=unconfined
        ${{ matrix.job == 'full-disk' && '--privileged --volume /dev:/dev' || '' }}
    steps:
      # The upgrade and Helm tests take earlier releases from the history.
      - uses: actions/checkout@v7
        with:
          fetch-depth: 0
      # The jobs only read the gate's cache, because caches of their own would evict it.
      - uses: actions/cache/restore@v6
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
      # The checkout belongs to another user, so Git would refuse to read it.
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: tests/tools/strict tests/long/weekly "$JOB"
        env:
          JOB: ${{ matrix.job }}
      - if: failure()
        run: tar -czf logs.tar.gz --ignore-failed-read target/applications target/node-logs target/sim* target/tmp /tmp/*-caucus-pauses
      - if: failure()
        uses: actions/upload-artifact@v7
        with:
          name: logs-${{ matrix.job }}
          path: logs.tar.gz
          retention-days: 14
