# The prelude of the hook scripts. They use only bash, coreutils, sed and getent, because the image has no other tools.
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
