#!/usr/bin/env bash
# build-shipped.sh [--quick]: builds the release binary and prints its path.
#
# The build uses profile-guided optimization (PGO): it runs the workloads of train.sh on an instrumented binary,
# then rebuilds the Rust code and RocksDB with the recorded profiles. `--quick` builds once, without PGO.
set -euo pipefail
caucus_profile=shipped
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
    caucus_use_rocksdb release
    cargo build "${options[@]}" >&2
    echo "$CARGO_TARGET_DIR/release/caucus"
    exit
fi

. deploy/local/lib/test-tools.sh
merge=$(caucus_find_profdata)
caucus_require_toolchains

say "1 of 3: building an instrumented binary"
counting=$(realpath -m "$CARGO_TARGET_DIR")/counting
# The profile directory is compiled into the binary.
counts=$counting/counts
(
    caucus_use_rocksdb instrumented "$counting"
    build "-Cprofile-generate=$counts" --target-dir "$counting"
)
program=$counting/$host/release/caucus

# The profiles are reused until the binary or the training changes. Their directory appears atomically.
profiles=$counting/profiles-$(cat "$program" deploy/local/lib/train.sh | sha256sum | cut -c1-16)
if [ ! -e "$profiles" ]; then
    say "2 of 3: recording the profiles under load"
    rm -rf "$counting"/profiles-*
    deploy/local/lib/train.sh "$program" "$counting"
    "$merge" merge --output "$counts/rust.profdata" "$counts"/*.profraw
    rm "$counts"/*.profraw
    mv "$counts" "$profiles"
fi

say "3 of 3: building the optimized binary"
[[ ${ROCKSDB_LIB_DIR:-} || -s $profiles/hot-00.gcda ]] || say "warning: RocksDB has recorded no profile, so the binary is slower"
caucus_use_rocksdb guided "$profiles"
build "-Cprofile-use=$profiles/rust.profdata"
echo "$CARGO_TARGET_DIR/$host/release/caucus"
