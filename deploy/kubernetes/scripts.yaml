# Generated from deploy/helm/caucus by deploy/helm/generate. Do not edit.
apiVersion: v1
kind: ConfigMap
metadata:
  name: caucus-scripts
  labels:
    app.kubernetes.io/name: "caucus"
    app.kubernetes.io/part-of: caucus
data:
  prepare-volume.sh: |
    # The prelude of the other scripts. They use only bash, coreutils, sed and getent, because the image has no other tools.
    set -euo pipefail
    # The kubelet keeps this file current, so a new password requires no restart.
    password_file=/run/caucus/auth/password
    if [ -r "$password_file" ]; then
        CAUCUS_PASSWORD=$(<"$password_file")
        export CAUCUS_USER=root CAUCUS_PASSWORD
    fi
    # field NAME: prints a top-level field of the indented JSON on standard input, and nothing if the field is null.
    field() {
        sed -n -E "/: null,?\$/d; s/^  \"$1\": \"?([^\",]*)\"?,?\$/\1/p"
    }
    # Prints the ID and the peer address of each node, one node per line.
    list_nodes() {
        local nodes line id='' address=''
        nodes=$(caucus node list -o json) || return
        while IFS= read -r line; do
            if [[ $line =~ ^\ {4}\"node\":\ ([0-9]+) ]]; then
                id=${BASH_REMATCH[1]}
            elif [[ $line =~ ^\ {4}\"peer_address\":\ \"([^\"]*) ]]; then
                address=${BASH_REMATCH[1]}
            elif [[ $line == '  }'* ]]; then
                echo "$id $address"
            fi
        done <<<"$nodes"
    }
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
  pre-stop.sh: |
    # The prelude of the other scripts. They use only bash, coreutils, sed and getent, because the image has no other tools.
    set -euo pipefail
    # The kubelet keeps this file current, so a new password requires no restart.
    password_file=/run/caucus/auth/password
    if [ -r "$password_file" ]; then
        CAUCUS_PASSWORD=$(<"$password_file")
        export CAUCUS_USER=root CAUCUS_PASSWORD
    fi
    # field NAME: prints a top-level field of the indented JSON on standard input, and nothing if the field is null.
    field() {
        sed -n -E "/: null,?\$/d; s/^  \"$1\": \"?([^\",]*)\"?,?\$/\1/p"
    }
    # Prints the ID and the peer address of each node, one node per line.
    list_nodes() {
        local nodes line id='' address=''
        nodes=$(caucus node list -o json) || return
        while IFS= read -r line; do
            if [[ $line =~ ^\ {4}\"node\":\ ([0-9]+) ]]; then
                id=${BASH_REMATCH[1]}
            elif [[ $line =~ ^\ {4}\"peer_address\":\ \"([^\"]*) ]]; then
                address=${BASH_REMATCH[1]}
            elif [[ $line == '  }'* ]]; then
                echo "$id $address"
            fi
        done <<<"$nodes"
    }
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
