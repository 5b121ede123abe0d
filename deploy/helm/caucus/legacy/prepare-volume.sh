# The init container. A scale-down leaves the volume of a removed node behind, and the cluster refuses that node. This script
# moves such data aside, so that the pod joins as a new node. In any doubt, the data stays in place.
data=$CAUCUS_NODE_DATA_DIR

# A scale-down never removes the initial pods.
[ "$POD_INDEX" -gt "$INITIAL_PODS" ] && [ -r "$data/IDENTITY" ] || exit 0
node=$(field node <"$data/IDENTITY")
cluster_id=$(field cluster_id <"$data/IDENTITY")
[ -n "$node" ] && [ -n "$cluster_id" ] || exit 0

# The wait is limited, because the cluster may need this node for its quorum. A second observation rules out a stale map.
observations=0
while [ "$SECONDS" -lt 20 ]; do
    if cluster=$(caucus cluster -o json --timeout 3) && [ "$(field status <<<"$cluster")" != unavailable ]; then
        [ "$(field cluster_id <<<"$cluster")" = "$cluster_id" ] || exit 0
        response=$(caucus node show "$node" --timeout 3 2>&1) && exit 0
        [[ $response != *node_not_found* ]] || observations=$((observations + 1))
    fi
    if [ "$observations" = 2 ]; then
        rm -rf "$data.removed"
        mv "$data" "$data.removed"
        echo "node $node was removed from the cluster; its data is now in $data.removed, and this pod joins as a new node"
        exit 0
    fi
    sleep 2
done
echo "the cluster did not respond; starting node $node with its existing data"
