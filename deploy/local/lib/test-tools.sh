# Installs the prerequisites of the tests. Sourced after setup.sh.

# caucus_unpack PROGRAM PACKAGE: puts the programs of a server's Debian package on PATH. An installation would also start the
# server as a system service, so the package is only unpacked into the cache.
caucus_unpack() {
    local prefix=${XDG_CACHE_HOME:-$HOME/.cache}/caucus/$2
    command -v "$1" >/dev/null && return
    [ -e "$prefix" ] || caucus_fetch "$prefix" caucus_fetch_package "$2" || return
    export PATH=$PATH:$prefix/usr/bin
}

# caucus_fetch FOLDER COMMAND...: runs the command in an empty directory, where it creates `files`. That folder then appears
# atomically as FOLDER.
caucus_fetch() (
    echo "installing $1" >&2
    mkdir -p "${1%/*}" && work=$(mktemp -d -p "${1%/*}") || exit
    trap 'rm -rf "$work"' EXIT
    cd "$work" && "${@:2}" || exit
    # A concurrent run may have finished first.
    mv -T files "$1" 2>/dev/null || [ -e "$1" ]
)

# caucus_fetch_package PACKAGE: downloads and unpacks a Debian package.
caucus_fetch_package() {
    if ! apt-get download -qq "$1" 2>/dev/null; then
        # The package lists may be missing or out of date.
        caucus_as_root apt-get update -q >&2 </dev/null
        apt-get download -qq "$1" >&2 || return
    fi
    dpkg-deb --extract ./*.deb files
}

# etcd's Go client and the newest etcd are built from their modules. Debian's Go may be too old for them, but it can fetch
# and verify a newer toolchain, which is published as a Go module. This function puts that toolchain on PATH.
caucus_install_go() {
    local required toolchain
    required=$(sed -n 's/^go //p' tests/suites/clients/go.mod)
    toolchain=${XDG_CACHE_HOME:-$HOME/.cache}/caucus/go-$required
    caucus_has_go "$required" && return
    if [ ! -x "$toolchain/bin/go" ]; then
        command -v go >/dev/null || caucus_install golang-go ca-certificates || return
        caucus_has_go "$required" && return
        caucus_fetch "$toolchain" caucus_fetch_go "$required" || return
    fi
    unset GOROOT
    export PATH=$toolchain/bin:$PATH
    caucus_has_go "$required"
}

# caucus_has_go VERSION: succeeds if the `go` on PATH is at least that version.
caucus_has_go() {
    local found
    found=$(GOTOOLCHAIN=local go env GOVERSION 2>/dev/null) || return
    printf '%s\n' "$1" "${found#go}" | sort --version-sort --check=quiet
}

# caucus_fetch_go VERSION: downloads a toolchain through the configured Go module proxy.
caucus_fetch_go() {
    local module file
    module=golang.org/toolchain@v0.0.1-go$1.$(go env GOHOSTOS)-$(go env GOHOSTARCH)
    GOMODCACHE=$PWD GOFLAGS=-modcacherw GOTOOLCHAIN=local go mod download "$module" >&2 || return
    # A module's archive has no execute bits, and stores nested go.mod files as _go.mod.
    chmod -R +x "$module/bin" "$module/pkg/tool" || return
    find "$module" -name _go.mod | while read -r file; do cp "$file" "${file%_go.mod}go.mod"; done
    mv "$module" files
}

# The tests check that the checkers detect ZooKeeper's known anomalies.
caucus_install_zookeeper() {
    command -v java >/dev/null && [ -e /usr/share/java/zookeeper.jar ] && return
    # The `zookeeper` package would install a Java runtime with desktop dependencies.
    caucus_install libzookeeper-java default-jre-headless
}

# The compatibility tests use the latest ZooKeeper, its clients and Kafka.
caucus_require_java() {
    command -v mvn >/dev/null && command -v javac >/dev/null && return
    echo "Java 25 or Maven is missing; deploy/local/toolchains installs both" >&2
    return 2
}

# Downloads the dependencies of a directory's pom.xml once per machine, and prints their location.
caucus_jars() {
    local made place
    place=${XDG_CACHE_HOME:-$HOME/.cache}/caucus/jars-$(cksum <"$1/pom.xml" | cut -d' ' -f1)
    if [ ! -e "$place/done" ]; then
        mkdir -p "${place%/*}"
        made=$place-$$
        (cd "$1" && mvn -q -B org.apache.maven.plugins:maven-dependency-plugin:3.6.1:copy-dependencies \
            "-DoutputDirectory=$made") >&2 || return
        touch "$made/done"
        # A concurrent run may have finished first.
        mv -T "$made" "$place" 2>/dev/null || rm -rf "$made"
    fi
    echo "$place"
}

# The deployment tests install the Debian package into a temporary root.
caucus_install_packaging() {
    command -v dpkg-shlibdeps >/dev/null && command -v systemd-analyze >/dev/null && [ -x /usr/sbin/logrotate ] && return
    caucus_install dpkg-dev systemd logrotate
}

# The console tests run in a real browser.
caucus_install_browser() {
    command -v npm >/dev/null || return
    command -v chromium >/dev/null || caucus_install chromium
}

# Debian's GCC and Python are too old, so the scripts cannot install them as packages.
caucus_require_toolchains() {
    local python
    python=$(<.python-version)
    [ "$(c++ -dumpversion | cut -d. -f1)" -ge 16 ] 2>/dev/null \
        && python3 -c "import sys; sys.exit(sys.version_info < (${python/./, }))" 2>/dev/null && return
    echo "error: GCC 16 and Python $python are required; deploy/local/toolchains installs them" >&2
    return 2
}

# Installs the prerequisites of the fast tier. A package that only a few tests need belongs to the full tier.
caucus_install_test_tools() {
    local missing=()
    caucus_require_toolchains || return
    # A real etcd and its client are the reference of the compatibility tests.
    command -v etcdctl >/dev/null || caucus_install etcd-client || missing+=(etcdctl)
    caucus_unpack etcd etcd-server || missing+=(etcd)
    # The test of the secure start connects network namespaces.
    command -v ip >/dev/null || caucus_install iproute2 || missing+=(iproute2)
    caucus_report_missing "${missing[@]}"
}

# Installs the small programs that the full tier and the long runs share.
caucus_install_utilities() {
    local packages=()
    # The DNS tests query directly and through a forwarding resolver. The package dnsmasq-base has no service.
    command -v dig >/dev/null || packages+=(bind9-dnsutils)
    PATH=$PATH:/usr/sbin command -v dnsmasq >/dev/null || packages+=(dnsmasq-base)
    command -v openssl >/dev/null || packages+=(openssl)
    # The tests inject fsync failures and clock skew.
    command -v strace >/dev/null || packages+=(strace)
    compgen -G '/usr/lib/*/faketime/libfaketime.so.1' >/dev/null || packages+=(faketime)
    caucus_install "${packages[@]}" || caucus_report_missing "${packages[*]}"
}

# Installs the further prerequisites of the full tier, and exports their locations.
caucus_install_full_tools() {
    local missing=()
    caucus_install_utilities || return
    caucus_unpack promtool prometheus || missing+=(Prometheus)
    /usr/bin/python3 -c 'import etcd3' 2>/dev/null || caucus_install python3-etcd3 || missing+=(python3-etcd3)
    caucus_install_go || missing+=(Go)
    caucus_install_zookeeper || missing+=(ZooKeeper)
    /usr/bin/python3 -c 'import kazoo' 2>/dev/null || caucus_install python3-kazoo || missing+=(kazoo)
    if caucus_require_java && CAUCUS_TEST_ZOOKEEPER=$(caucus_jars tests/suites/clients/java) \
        && CAUCUS_TEST_KAFKA=$(caucus_jars tests/suites/clients/java/kafka); then
        export CAUCUS_TEST_ZOOKEEPER CAUCUS_TEST_KAFKA
    else
        missing+=("the Java clients")
    fi
    caucus_install_browser || missing+=("Chromium or npm")
    caucus_install_packaging || missing+=("dpkg-dev, systemd or logrotate")
    PATH=$PATH:/usr/sbin command -v nginx >/dev/null || caucus_install_service nginx nginx || missing+=(nginx)
    PATH=$PATH:/usr/sbin command -v mkfs.ext4 >/dev/null || caucus_install e2fsprogs || missing+=(e2fsprogs)
    caucus_report_missing "${missing[@]}"
}

# caucus_report_missing TOOL...: a missing tool is an error in strict mode, otherwise a warning.
caucus_report_missing() {
    [ $# -gt 0 ] || return 0
    if [ "${CAUCUS_TEST_STRICT:-}" = 1 ]; then
        printf 'error: cannot install %s, and strict mode does not allow skipped tests\n' "$@" >&2
        return 1
    fi
    printf 'warning: cannot install %s; the tests that need it will be skipped\n' "$@" >&2
}

# Puts cargo-deny on PATH. Compiling it takes many minutes, so a prebuilt binary is preferred.
caucus_install_cargo_deny() {
    local version=0.19.0 prefix
    command -v cargo-deny >/dev/null && return
    prefix=${XDG_CACHE_HOME:-$HOME/.cache}/caucus/cargo-deny-$version
    if [ ! -x "$prefix/bin/cargo-deny" ]; then
        echo "installing cargo-deny $version into $prefix" >&2
        if ! caucus_install_conda "$prefix" "cargo-deny=$version"; then
            cargo install --locked --root "$prefix" --version "$version" cargo-deny >&2 || return
        fi
    fi
    export PATH=$PATH:$prefix/bin
}

# Fails where systemd is not running.
caucus_has_unit() {
    [ "$(systemctl show --property=LoadState --value "$1.service" 2>/dev/null)" = loaded ]
}

# caucus_install_service UNIT PACKAGE: installs a server that does not run from an unpacked package. Debian starts it as a
# service, so this function disables that new service. A package or unit that existed before is never touched.
caucus_install_service() {
    local status=0
    caucus_has_package "$2" && return
    if caucus_has_unit "$1"; then
        echo "not installing $2: the package would take over the existing unit $1.service" >&2
        return 1
    fi
    caucus_install "$2" || status=$?
    if caucus_has_unit "$1"; then
        echo "disabling $1.service, which the package $2 has just added" >&2
        caucus_as_root systemctl disable --now "$1.service" >&2 || true
    fi
    return "$status"
}

# caucus_install_conda PREFIX PACKAGE: installs a package of conda-forge. The function fails without micromamba.
caucus_install_conda() {
    command -v micromamba >/dev/null && micromamba create -q -y -p "$1" -c conda-forge "$2" >&2
}

# Puts actionlint on PATH. An older version may not know the workflows' runners, so the pinned one takes precedence.
caucus_install_actionlint() {
    local version=1.7.12 prefix
    prefix=${XDG_CACHE_HOME:-$HOME/.cache}/caucus/actionlint-$version
    if [ ! -x "$prefix/bin/actionlint" ]; then
        echo "installing actionlint $version into $prefix" >&2
        caucus_install_conda "$prefix" "actionlint=$version" \
            || (caucus_install_go && GOBIN=$prefix/bin go install "github.com/rhysd/actionlint/cmd/actionlint@v$version" >&2) \
            || return
    fi
    export PATH=$prefix/bin:$PATH
}

# Prints the path of an llvm-profdata that matches the compiler's LLVM. A missing one comes from rustup, conda-forge or Debian.
caucus_find_profdata() {
    local llvm prefix programs program
    llvm=$(rustc -vV | sed -n 's/^LLVM version: \([0-9]*\).*/\1/p')
    prefix=${XDG_CACHE_HOME:-$HOME/.cache}/caucus/llvm-$llvm
    programs=("$(dirname "$(rustc --print target-libdir)")/bin/llvm-profdata" "$prefix/bin/llvm-profdata" "llvm-profdata-$llvm")
    if ! command -v "${programs[@]}" >/dev/null; then
        rustup component add llvm-tools >&2 || caucus_install_conda "$prefix" "llvm-tools=$llvm" \
            || caucus_install "llvm-$llvm" || true
    fi
    for program in "${programs[@]}"; do
        command -v "$program" && return
    done
    echo "error: cannot install llvm-profdata of LLVM $llvm: put llvm-profdata-$llvm on PATH, or build with --quick" >&2
    return 2
}
