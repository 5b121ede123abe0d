# The preStop hook. The node keeps running until every group has a quorum without it, for at most $WAIT_SECONDS. Kubernetes does not
# check the other pods before a rollout or a deletion stops this one.
node=$(field node <"$CAUCUS_NODE_DATA_DIR/IDENTITY") || node=

failures=0
while [ -n "$node" ] && [ "$SECONDS" -lt "$WAIT_SECONDS" ] && [ "$failures" -lt 10 ]; do
    verdict=$(caucus node safe-to-stop "$node" --timeout 5 2>&1) && break
    case $verdict in
    # A scale-down has removed the node.
    *node_not_found*) break ;;
    # Unless this is a brief election, the node is isolated or the whole cluster is stopping, and a wait protects nothing.
    *'placement group has no leader'*) failures=$((failures + 1)) ;;
    *'not safe to stop'*) failures=0 ;;
    *) failures=$((failures + 1)) ;;
    esac
    sleep 1
done

# The Services need this time to stop routing to the pod.
sleep 5
