#!/usr/bin/env bash
# train.sh BINARY DIR [OPTION]...: runs the training workloads on an instrumented binary, and leaves one raw profile per process
# in DIR/counts, beside RocksDB's combined profile. Further options go to `tests/bench/run compare`.
set -euo pipefail
binary=$(realpath "$1") directory=$(realpath -m "$2")
cd "$(dirname "${BASH_SOURCE[0]}")/../../.."

# The workload `list` and the parts `everyday` and `large` stay out, so that some published figures are independent of the training.
training=(--parts 'protocols,10kb,scenarios,kubernetes' --workloads 'put,get,txn,txn2,lock,batch,publish')
training+=(--kubernetes-nodes 500 --kubernetes-nodes-max 500 --kubernetes-duration 20)

rm -rf "$directory/counts"
status=0
# The results of an instrumented binary are meaningless, so they are discarded.
LLVM_PROFILE_FILE=$directory/counts/%p.profraw tests/bench/run compare "$binary" "${training[@]}" --only caucus --untuned \
    --rounds 1 --duration 3 --warmup 0 --data-dir "$directory/data" "${@:3}" >/dev/null || status=$?
# Exit code 1 only means that a performance target was missed.
[ "$status" -le 1 ] || exit "$status"

# A process creates its file when it starts, and fills it only at a normal exit. llvm-profdata ignores an empty file, and the
# compiler would then treat the code of that workload as cold.
for file in "$directory"/counts/*.profraw; do
    if [ ! -s "$file" ]; then
        echo "error: $file is missing or empty: the binary is not instrumented, or a process did not exit normally;" \
            "a node is killed if it stops slowly, so repeat the build on an idle machine" >&2
        exit 2
    fi
done
