#!/usr/bin/env bash
# build-shipped.sh [--quick]: builds the program that is shipped, and prints where it is.
#
# The compiler is told which code runs (profile-guided optimization): the program is built to count that, a cluster of it gets
# the load of `tests/bench/compare`, and it is built again for what was counted. `--quick` builds it once, without that.
set -euo pipefail
. "$(dirname "${BASH_SOURCE[0]}")/setup.sh"

say() { echo "shipped: $*" >&2; }
# Named as a target, the machine's own compiles build scripts without these flags.
host=$(rustc -vV | sed -n 's/^host: //p')
read -ra flags <<<"${RUSTFLAGS:-}"
build() {
    # In this form they may have spaces: one is a path.
    local all=("${flags[@]}" "$1") IFS=$'\037'
    CARGO_ENCODED_RUSTFLAGS=${all[*]} cargo build --profile shipped --package caucus --target "$host" "${@:2}" >&2
}

if [ "${1:-}" = --quick ]; then
    cargo build --profile shipped --package caucus >&2
    echo "$CARGO_TARGET_DIR/shipped/caucus"
    exit
fi

# What merges the counts has to be of the compiler's LLVM.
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

say "1 of 3: a program that counts"
counting=$(realpath -m "$CARGO_TARGET_DIR")/counting
# Where the counts go is part of the program.
counts=$counting/counts
build "-Cprofile-generate=$counts" --target-dir "$counting"
program=$counting/$host/shipped/caucus

# The same program needs no second load.
profile=$counting/$(sha256sum "$program" | cut -c1-16).profdata
if [ ! -e "$profile" ]; then
    say "2 of 3: a cluster of it under load"
    rm -rf "$counts" "$counting"/*.profdata
    load=0
    # What it measures says nothing of what is shipped.
    tests/bench/compare --only caucus --parts protocols,scenarios --untuned --rounds 1 --duration 3 --warmup 0 \
        --data-dir "$counting/data" --caucus "$program" >/dev/null || load=$?
    # It ends with 1 if a target isn't reached.
    [ "$load" -le 1 ] || exit "$load"
    "$merge" merge --output "$profile.part" "$counts"
    mv "$profile.part" "$profile"
    rm -rf "$counts"
fi

say "3 of 3: a program for what was counted"
build "-Cprofile-use=$profile"
echo "$CARGO_TARGET_DIR/$host/shipped/caucus"
