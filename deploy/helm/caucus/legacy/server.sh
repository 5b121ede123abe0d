# The server. A release before 0.4.0 cannot listen on [::] on a kernel without IPv6.
for name in CAUCUS_LISTEN_{CLIENT,PEER,PROBES,DNS}; do
    address=${!name:-}
    [[ $address != '[::]:'* ]] || export "$name=0.0.0.0:${address##*:}"
done
exec caucus "$@"
