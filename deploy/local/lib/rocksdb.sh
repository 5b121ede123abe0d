#!/usr/bin/env bash
# rocksdb.sh [dev | release | instrumented DIR | guided DIR]: compiles the RocksDB library once per machine, and prints its
# directory. `release` selects the fully optimized library of the production build. The other two are the stages of its
# profile-guided optimization: `instrumented` records a profile in DIR/counts, and `guided` uses the profile in DIR itself.
#
# librocksdb-sys compiles 343 C++ files separately, and spends most of an hour parsing the same headers. This unity build
# compiles 45 files at a time and takes minutes. It uses the sources and flags of the crate's `build.rs`, except as
# noted below. The crate finds the result through ROCKSDB_LIB_DIR.
#
# The library is cached in DIR or outside the checkout, in a directory named after its inputs. The directory appears
# atomically, and an interrupted build resumes.
set -euo pipefail
variant=${1:-dev}

# The crate version from which the flags were taken.
known=0.19.0+11.8.1
files_a_part=45
# The files of features that Caucus does not use, or uses only while it opens a database. They are compiled without
# optimization, in a third of the time.
cold_files=(
    utilities/ tools/ test_util/ trace_replay/trace_
    'options/(cf_options|configurable|customizable|db_options|options_helper|options_parser)'
    'cache/(clock_cache|compressed_secondary|secondary_cache|tiered_secondary|charged_cache)'
    'db/(experimental|repair|forward_iterator|import_column|external_sst|transaction_log|db_info_dumper|multi_scan)'
    'db/db_impl/(compacted|db_impl_(debug|experimental|follower|secondary))'
    'db/compaction/compaction_(picker_fifo|picker_universal|service_job)'
    'db/blob/blob_(file_partition_manager|write_batch_transformer)'
    'env/(env_chroot|env_encryption|file_system_tracer|fs_on_demand|fs_remap|mock_env)'
    'memtable/(hash_|vectorrep|wbwi_)'
    'monitoring/(histogram_windowing|persistent_stats_history)'
    'table/(adaptive/|cuckoo/|plain/|external_table|sst_file_|block_based/multi_scan)'
    'util/(auto_tune_compressor|io_dispatcher|simple_mixed_compressor)'
)
# Each key passes through these files when it is inserted, flushed or compacted. They form one part, because GCC replaces a
# frequent virtual call with inline code only if the target is in the same part.
hot_files=(
    'db/(builder|dbformat|memtable|output_validator|table_properties_collector|write_batch)\\.cc'
    'db/compaction/compaction_(iterator|job|outputs)' 'memory/(concurrent_)?arena' memtable/skiplistrep
    'table/(compaction_)?merging_iterator' 'util/(coding|comparator)\\.cc'
    'table/block_based/(block|block_based_table_builder|block_builder|filter_policy|flush_block_policy|full_filter_block)\\.cc'
)
# -O2 matches RocksDB's makefile; the crate's -O3 takes a sixth longer to compile.
level=-O2
unused_files=(util/build_version.cc)
if [ "$variant" = dev ]; then
    level=-O1 hot_files=()
    # These files run once per file, flush or compaction rather than once per key, or only forward calls.
    cold_files+=(
        'db/(c\\.cc|convenience|db_filesnapshot|error_handler|event_helpers|internal_stats|log_reader|wal_|wide/)'
        'db/(version_(builder|edit|util)|db_impl/db_impl_(compaction_flush|files|open|readonly))'
        'db/compaction/(compaction\\.cc|compaction_picker|sst_partitioner)'
        'env/(env\\.cc|unique_id)' 'file/(delete_scheduler|file_util|filename|sst_file_manager)' logging/ options/
        'monitoring/(histogram|in_memory|statistics)' trace_replay/
        'table/(meta_blocks|table_properties|block_based/(block_based_table_factory|hash_index|partitioned))'
    )
    # Only unused functions of the C API refer to these files, and the linker discards those functions.
    unused_files+=(
        tools/ test_util/transaction_
        'utilities/(agg_merge|backup|blob_db|cache_dump|checkpoint|copy_engine|debug|env_mirror|option_change)'
        'utilities/(fault_injection_(env|secondary)|persistent_cache|secondary_index|simulator_cache|sorted_run)'
        'utilities/transactions/(lock/|optimistic|pessimistic|transaction_|write_)'
    )
fi

say() { echo "RocksDB: $*" >&2; }

# Prints the source directory of a package that cargo has fetched.
source_of() {
    cargo metadata --format-version 1 | tr ',' '\n' \
        | sed -n "s|.*\"manifest_path\":\"\(.*/$1[^/]*\)/Cargo.toml\".*|\1|p" | head -n 1
}

cargo fetch >&2
crate=$(source_of librocksdb-sys)
lz4=$(source_of lz4-sys)
version=$(sed -n 's/^version = "\(.*\)"/\1/p' "$crate/Cargo.toml" | head -n 1)
if [ "$version" != "$known" ]; then
    say "version $version is unknown to deploy/local/lib/rocksdb.sh: compare its flags with $crate/build.rs"
    exit 1
fi

read -ra compiler <<<"${CXX:-c++}"
target=$("${compiler[@]}" -dumpmachine)
case $target in
# RocksDB selects its CRC32C implementation at compile time. Without these instructions it checksums the WAL in software.
x86_64-*) flags=(-m64 -msse4.2 -mpclmul) ;;
aarch64-*) flags=() ;;
*)
    say "no flags are known for $target"
    exit 1
    ;;
esac
# The crate also passes Rust's target CPU to the C++ compiler.
if [[ ${RUSTFLAGS:-} =~ target-cpu=([^ ]+) ]]; then
    case $target in
    x86_64-*) flags+=("-march=${BASH_REMATCH[1]}") ;;
    *) flags+=("-mcpu=${BASH_REMATCH[1]}") ;;
    esac
fi
# -fPIE replaces the crate's -fPIC, which allows symbol interposition, so that GCC inlines only functions declared inline.
# -DNPERF_CONTEXT removes counters that Caucus does not read and that every key comparison would update.
flags+=(
    "$level" -fPIE -ffunction-sections -fdata-sections -std=c++20 -w -include cstdint
    -DNDEBUG=1 -DNPERF_CONTEXT -DLZ4=1 -DHAVE_ALIGNED_NEW -DHAVE_UINT128_EXTENSION
    -DOS_LINUX -DROCKSDB_PLATFORM_POSIX -DROCKSDB_LIB_IO_POSIX -DROCKSDB_SCHED_GETCPU_PRESENT
    -DROCKSDB_AUXV_GETAUXVAL_PRESENT -DROCKSDB_FALLOCATE_PRESENT -DROCKSDB_RANGESYNC_PRESENT
)
built_by=$("${compiler[@]}" -dumpfullversion)
cache=${2:-${XDG_CACHE_HOME:-$HOME/.cache}/caucus}
profile_flags=() runtime=()
# The library includes the compiler's C++ runtime, because a server's libstdc++ can be older than the compiler.
cxx_runtime=$("${compiler[@]}" -print-file-name=libstdc++.a)
[ ! -f "$cxx_runtime" ] || runtime=("$cxx_runtime")
case $variant in
instrumented)
    profile_flags=("-fprofile-generate=$cache/counts")
    runtime+=("$("${compiler[@]}" -print-file-name=libgcov.a)")
    ;;
# Threads update the counters without synchronization. Code that the training did not run is optimized as usual.
guided) profile_flags=("-fprofile-use=$cache" -fprofile-correction -fprofile-partial-training) ;;
esac
inputs=("$built_by" "${runtime[@]}" "${flags[@]}" "${profile_flags[@]}" "${hot_files[@]}" "${cold_files[@]}" "${unused_files[@]}")
name=rocksdb-$version-$target-$(printf '%s\n' "${inputs[@]}" | sha256sum | cut -c1-12)
if [ -e "$cache/$name/librocksdb.a" ]; then
    echo "$cache/$name"
    exit
fi

parts=$cache/$name.parts
mkdir -p "$parts"
parts=$(realpath "$parts")
# A concurrent build waits here, and then finds the finished library.
exec 9>"$parts/lock"
flock 9
if [ -e "$cache/$name/librocksdb.a" ]; then
    echo "$cache/$name"
    exit
fi

any_of() { (IFS='|' && echo "^(${*:-$})"); }
awk -v n=$files_a_part -v dir="$parts" -v hot="$(any_of "${hot_files[@]}")" -v cold="$(any_of "${cold_files[@]}")" \
    -v unused="$(any_of "${unused_files[@]}")" '
    { sub(/[ \t\r]+$/, "") }
    $0 == "" || $0 ~ unused { next }
    { kind = ($0 ~ cold) ? "unoptimized" : ($0 ~ hot) ? "hot" : "optimized"; part = int(count[kind] / n); count[kind]++ }
    { printf "#include \"%s\"\n", $0 > sprintf("%s/%s-%02d.cc", dir, kind, part) }
' "$crate/rocksdb_lib_sources.txt"
printf '#include "%s"\n' "$crate/build_version.cc" >"$parts/version.cc"

# Limit the jobs to the available memory.
jobs=$(nproc)
fit=$(awk '/^MemAvailable/ { print int($2 / 2500000) }' /proc/meminfo)
[ "$fit" -ge "$jobs" ] || jobs=$((fit > 1 ? fit : 1))

# A profile identifies its functions by the names of the source and the output, which are therefore relative.
compile() {
    local options=("${profile_flags[@]}")
    [ "${#options[@]}" -eq 0 ] || options+=("-fprofile-prefix-path=$parts")
    [[ $1 == @(hot|optimized)-* ]] || options=(-O0)
    cd "$parts"
    "${compiler[@]}" "${flags[@]}" "${options[@]}" -I"$crate/rocksdb/include" -I"$crate/rocksdb" \
        -I"$crate/rocksdb/third-party/gtest-1.8.1/fused-src" -I"$lz4/liblz4/lib" -I"$crate" \
        -c "$1.cc" -o "$1.part" && mv "$1.part" "$1.o"
}

total=$(find "$parts" -name '*.cc' | wc -l)
begun=$SECONDS
done_before=$(find "$parts" -name '*.o' | wc -l)
progress() {
    local finished left=''
    finished=$(find "$parts" -name '*.o' | wc -l)
    if [ "$finished" -gt "$done_before" ]; then
        left=$(((SECONDS - begun) * (total - finished) / (finished - done_before) / 60 + 1))
        left=", about $left min left"
    fi
    say "$finished of $total parts compiled$left"
}

say "compiling once for this machine: $total parts, $jobs at a time"
running=0
for part in "$parts"/*.cc; do
    [ ! -e "${part%.cc}.o" ] || continue
    if [ "$running" -ge "$jobs" ]; then
        wait -n
        running=$((running - 1))
        progress
    fi
    compile "$(basename "$part" .cc)" 9>&- &
    running=$((running + 1))
done
while [ "$running" -gt 0 ]; do
    wait -n
    running=$((running - 1))
    progress
done

whole=$parts/whole
rm -rf "$whole"
mkdir "$whole"
# The linker keeps the first copy of each inline function. One object fixes that order, and the optimized parts sort first.
# GNU ld takes 45 s for this step, and Rust's linker takes one.
linker=("${compiler[@]}" -r -nostdlib)
for lld in "$(rustc --print sysroot)"/lib/rustlib/*/bin/rust-lld; do
    [ ! -x "$lld" ] || linker=("$lld" -flavor gnu -r)
done
"${linker[@]}" "$parts"/*.o "${runtime[@]}" -o "$whole/rocksdb.o"
ar crs "$whole/librocksdb.a" "$whole/rocksdb.o"
rm "$whole/rocksdb.o"
mv -T "$whole" "$cache/$name"
rm -rf "$parts"
say "done after $(((SECONDS - begun + 59) / 60)) min"
echo "$cache/$name"
