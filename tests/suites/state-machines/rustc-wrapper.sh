#!/usr/bin/env bash
# rustc-wrapper.sh RUSTC ARGUMENT...: adds edge counters to the crates of the state machines.
#
# Cargo applies the wrapper only to the workspace's crates, and caches their output separately. All other crates come from
# the development build.
counters=(-C passes=sancov-module -C llvm-args=-sanitizer-coverage-level=3 -C llvm-args=-sanitizer-coverage-inline-8bit-counters)
case ${CARGO_CRATE_NAME:-} in
caucus_accounts | caucus_api | caucus_placement | caucus_ring | caucus_state)
    exec "$@" -C opt-level=1 -C codegen-units=4 "${counters[@]}" ;;
# The cases execute almost nothing of these crates.
caucus_metrics | caucus_peer | caucus_raft) exec "$@" -C opt-level=0 -C debug-assertions=off ;;
apply) exec "$@" -C opt-level=1 -C codegen-units=4 ;;
*) exec "$@" ;;
esac
