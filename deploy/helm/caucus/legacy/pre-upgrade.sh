# The Job before an installation, an upgrade or a rollback. It validates the settings, drains and removes the nodes of the pods
# beyond $REPLICAS, and checks that a rollout can begin. A failure leaves the StatefulSet unchanged. Every step can be repeated.

fail() {
    echo "error: $*" >&2
    exit 1
}

resolves() {
    getent hosts "$1" >/dev/null
}

# nodes_of FIRST [LAST]: prints the IDs of the nodes whose pods have these ordinals. After a lost volume, the two numbers differ.
nodes_of() {
    local id address
    while read -r id address; do
        [[ $address =~ ^$STATEFULSET-([0-9]+)\.$STATEFULSET-nodes[.:] ]] || continue
        if [ "${BASH_REMATCH[1]}" -ge "$1" ] && [ "${BASH_REMATCH[1]}" -le "${2:-${BASH_REMATCH[1]}}" ]; then
            echo "$id"
        fi
    done <<<"$nodes"
}

# change_node ARGUMENT...: runs `caucus node`. A node that has disappeared, such as a replaced one, needs no further change.
change_node() {
    local response
    response=$(caucus node "$@" 2>&1) || [[ $response == *node_not_found* ]] || fail "caucus node $*: ${response#error: }"
}

caucus config check >/dev/null

# The cluster may not exist yet, may be down, or may not use TLS yet. Only a scale-down requires a connection.
if ! nodes=$(list_nodes 2>&1); then
    echo "$nodes"
    [[ ! $nodes =~ not_signed_in|permission_denied ]] ||
        fail "the cluster requires authentication; auth.existingSecret must hold the current password of root"
    resolves kubernetes.default.svc || fail "DNS is unavailable, so the number of pods is unknown"
    if [ "$PREVIOUS_REPLICAS" -gt "$REPLICAS" ] || resolves "$STATEFULSET-$((REPLICAS + 1)).$STATEFULSET-nodes"; then
        fail "a scale-down requires a connection to the cluster; change tls.client and replicaCount in separate upgrades"
    fi
    echo "no running cluster responded; skipping the quorum check"
    exit 0
fi

# All drains start first, so that no replica moves to another departing node.
surplus=$(nodes_of $((REPLICAS + 1)))
for node in $surplus; do
    echo "draining node $node"
    change_node drain "$node"
done
for node in $surplus; do
    change_node drain "$node" --wait
done

# A rollout begins with the highest ordinal, and continues only when that pod is ready again.
if [ "$CHECK_QUORUM" = true ]; then
    for ((ordinal = REPLICAS; ordinal > 0; ordinal--)); do
        first=$(nodes_of "$ordinal" "$ordinal")
        [ -z "$first" ] || break
    done
    for node in $first; do
        caucus node safe-to-stop "$node" --wait --wait-timeout 20 ||
            fail "a restart of $STATEFULSET-$ordinal would cost a quorum; repair the cluster, or set rollout.checkQuorum=false"
    done
fi

for node in $surplus; do
    change_node remove "$node"
    echo "removed node $node"
done
