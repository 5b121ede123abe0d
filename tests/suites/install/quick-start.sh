# Runs the quick start of ./README.md with the installed `caucus`, and checks its effects. `run` starts this script in the new root.
set -euo pipefail
trap '[ $? = 0 ] || { echo "error: the quick start has failed" && tail -n 30 ./*.log; } >&2' EXIT

curl() { command curl --silent --show-error --fail-with-body "$@"; }

await() {
    for _ in {1..120}; do
        "$@" >await.log 2>&1 && return
        sleep 0.5
    done
    echo "error: \`$*\` still fails after a minute" >&2
    return 1
}

# The watch may not be established yet, so each attempt writes again.
watch_reports_a_write() {
    caucus kv put /watched value && grep -q /watched watch.log
}

# The commands are the lines of the section's `sh` blocks, and its inline call of etcdctl.
mapfile -t commands < <(sed -n '/^## Quick start$/,/^## /p' README.md \
    | sed -n -e '/^```sh$/,/^```$/{/^```/!p}' -e 's/.*`\(etcdctl [^`]*\)`.*/\1/p')
for line in "${commands[@]//'target/debug/'/}"; do
    printf '\n$ %s\n' "$line"
    case $line in
    deploy/local/run*)
        caucus dev >dev.log 2>&1 &
        cluster=$!
        await grep -q 'Ctrl-C stops the cluster' dev.log
        ;;
    deploy/local/test*) echo "(omitted: the package has no tests)" ;;
    'caucus init'*)
        echo "(omitted with the following commands, which need three machines; tests/suites/secure_start covers them)"
        break
        ;;
    'curl -N'*) eval "$line" >watch.log 2>&1 & ;;
    *) eval "$line" ;;
    esac
done

await watch_reports_a_write
set -x
[ "$(etcdctl --endpoints 127.0.0.1:7420 get --print-value-only /greeting)" = hello ]
[ "$(etcdctl --endpoints 127.0.0.1:7420 get --print-value-only a)" = b ]
[[ $(caucus node show 4 -o json) == *\"drain* ]]
curl --output console.html localhost:7400 --location --header 'accept: text/html'
grep -qi '<html' console.html
kill "$cluster"
wait "$cluster"
