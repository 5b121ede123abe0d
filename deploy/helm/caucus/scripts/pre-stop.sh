# The preStop hook. The node keeps running until every group has a quorum without it, for at most $1 seconds. Kubernetes does not
# check the other pods before a rollout or a deletion stops this one.
wait_seconds=$1
node=$(field node <"$CAUCUS_NODE_DATA_DIR/IDENTITY") || node=

failures=0
while [ -n "$node" ] && [ "$SECONDS" -lt "$wait_seconds" ] && [ "$failures" -lt 10 ]; do
    if verdict=$(caucus node safe-to-stop "$node" --timeout 5 2>&1); then
        verdict=$(caucus node safe-to-stop "$node" --reserve --timeout 5 2>&1) && break
        # A cluster below format level 12 takes no reservations.
        [[ $verdict == *'not safe to stop'* ]] || break
    fi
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
