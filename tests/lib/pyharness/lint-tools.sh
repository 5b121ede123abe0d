# Installs the Python tools of tests/tools/lint and tests/suites/helm/lint outside the checkout. Both scripts source this file.
tools=${XDG_CACHE_HOME:-$HOME/.cache}/caucus/python-lint

# install_tools SUBJECT PACKAGE...: installs packages into `$tools`. Without venv, it reports that SUBJECT is skipped, and exits.
install_tools() {
    local subject=$1 missing
    shift
    if ! "$tools/bin/pip" --version >/dev/null 2>&1; then
        # Debian ships both modules in a separate package, python3-venv.
        if ! missing=$(python3 -c 'import ensurepip, venv' 2>&1); then
            echo "SKIPPED: $subject are not checked: ${missing##*$'\n'}"
            exit 0
        fi
        python3 -m venv --clear "$tools"
    fi
    # This is a no-op without network access if these versions are already installed.
    "$tools/bin/pip" install --quiet --disable-pip-version-check "$@"
}
