# The Job after an installation, an upgrade or a rollback. It creates the user `root` and enables authentication, once.

if [ -z "${CAUCUS_PASSWORD:-}" ]; then
    echo "error: the key 'password' of auth.existingSecret is empty" >&2
    exit 1
fi

# The Job's deadline limits the wait for the cluster.
while true; do
    if status=$(caucus auth status -o json); then
        [ "$(field enabled <<<"$status")" != true ] || break
        caucus user set root --roles root --new-password-from "$password_file" && caucus auth enable && continue
    fi
    sleep 2
done

if [ "$(field user <<<"$status")" != root ]; then
    echo "error: authentication is enabled, but auth.existingSecret does not hold the password of root" >&2
    exit 1
fi
echo "authentication is enabled"
