# Installs the Python tools of tests/tools/lint and tests/suites/helm/lint outside the checkout. Both scripts source this file.
tools=${XDG_CACHE_HOME:-$HOME/.cache}/caucus/python-lint-$(python3 -V | cut -d' ' -f2)

# install_tools PACKAGE...: installs packages into `$tools`.
install_tools() {
    "$tools/bin/pip" --version >/dev/null 2>&1 || python3 -m venv --clear "$tools"
    # This is a no-op without network access if these versions are already installed.
    "$tools/bin/pip" install --quiet --disable-pip-version-check "$@"
}
