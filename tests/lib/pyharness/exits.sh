# Fails a script in which a node of `caucus dev` exits unexpectedly.

# stop_dev PID LOG KILLS: stops `caucus dev`. Fails and keeps the log if a node has exited, except for up to KILLS nodes
# that the test has killed.
stop_dev() {
    local status=0 kept=$CARGO_TARGET_DIR/node-logs/dev-$1.log exits kills
    [ -n "$1" ] || return 0
    kill "$1" 2>/dev/null || true
    wait "$1" || status=$?
    exits=$(grep -c '^node [0-9]* ended: ' "$2") || true
    kills=$(grep -c '^node [0-9]* ended: signal 9$' "$2") || true
    if ((status != 0 || exits > kills || kills > $3)); then
        install -D -m 644 "$2" "$kept"
        echo "error: a node exited unexpectedly; log: $kept" >&2
        return 1
    fi
}
