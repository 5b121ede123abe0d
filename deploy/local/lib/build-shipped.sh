#!/usr/bin/env bash
# build-shipped.sh [--quick]: builds the release binary and prints its path.
#
# The build uses profile-guided optimization (PGO): it runs the workload of `tests/bench/run compare` on an instrumented binary,
# then rebuilds with the recorded profile. `--quick` builds once, without PGO.
set -euo pipefail
caucus_profile=release
. "$(dirname "${BASH_SOURCE[0]}")/setup.sh"

# The package keeps the line tables of the workspace's crates in a separate file.
options=(--release --package caucus)
options+=(--config 'profile.release.debug="line-tables-only"' --config 'profile.release.package."*".debug=false')

say() { echo "shipped: $*" >&2; }
# With an explicit --target, cargo does not apply these flags to build scripts.
host=$(rustc -vV | sed -n 's/^host: //p')
read -ra flags <<<"${RUSTFLAGS:-}"
build() {
    # The encoded form allows spaces, which a path may contain.
    local all=("${flags[@]}" "$1") IFS=$'\037'
    CARGO_ENCODED_RUSTFLAGS=${all[*]} cargo build "${options[@]}" --target "$host" "${@:2}" >&2
}

if [ "${1:-}" = --quick ]; then
    cargo build "${options[@]}" >&2
    echo "$CARGO_TARGET_DIR/release/caucus"
    exit
fi

# llvm-profdata must match the compiler's LLVM version.
llvm=$(rustc -vV | sed -n 's/^LLVM version: \([0-9]*\).*/\1/p')
tools=$(rustc --print sysroot)/lib/rustlib/$host/bin
merge=$tools/llvm-profdata
if [ ! -x "$merge" ] && ! merge=$(command -v "llvm-profdata-$llvm"); then
    if ! command -v rustup >/dev/null || ! rustup component add llvm-tools >&2; then
        say "llvm-profdata of LLVM $llvm is missing: install \`llvm-$llvm\`, or build with --quick"
        exit 2
    fi
    merge=$tools/llvm-profdata
fi
command -v python3 >/dev/null || caucus_install python3

say "1 of 3: building an instrumented binary"
counting=$(realpath -m "$CARGO_TARGET_DIR")/counting
# The profile directory is compiled into the binary.
counts=$counting/counts
build "-Cprofile-generate=$counts" --target-dir "$counting"
program=$counting/$host/release/caucus

# An unchanged binary reuses its profile.
profile=$counting/$(sha256sum "$program" | cut -c1-16).profdata
if [ ! -e "$profile" ]; then
    say "2 of 3: recording a profile under load"
    rm -rf "$counts" "$counting"/*.profdata
    load=0
    # The results of an instrumented binary are meaningless, so they are discarded.
    tests/bench/run compare "$program" --only caucus --parts protocols,scenarios --untuned --rounds 1 --duration 3 --warmup 0 \
        --data-dir "$counting/data" >/dev/null || load=$?
    # Exit code 1 only means that a performance target was missed.
    [ "$load" -le 1 ] || exit "$load"
    "$merge" merge --output "$profile.part" "$counts"
    mv "$profile.part" "$profile"
    rm -rf "$counts"
fi

say "3 of 3: building the optimized binary"
build "-Cprofile-use=$profile"
echo "$CARGO_TARGET_DIR/$host/release/caucus"
