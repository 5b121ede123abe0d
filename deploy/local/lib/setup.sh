# Sourced by the build and test scripts. Installs the minimal build prerequisites on Debian, and changes to the repository root.

cd "$(dirname "${BASH_SOURCE[0]}")/../../.."

if ! command -v cargo >/dev/null && [ -r "${CARGO_HOME:-$HOME/.cargo}/env" ]; then
    . "${CARGO_HOME:-$HOME/.cargo}/env"
fi
if ! command -v cargo >/dev/null; then
    echo "cargo is missing: install Rust from https://rustup.rs" >&2
    exit 2
fi

# rustup selects the toolchain in rust-toolchain.toml, but may be configured not to install it. Without rustup, cargo only
# checks `rust-version`.
if command -v rustup >/dev/null && ! cargo --version >/dev/null 2>&1; then
    caucus_toolchain=$(sed -n 's/^channel = "\(.*\)"/\1/p' rust-toolchain.toml)
    echo "installing Rust $caucus_toolchain" >&2
    if ! rustup toolchain install --profile minimal --no-self-update "$caucus_toolchain" >&2; then
        RUSTUP_TOOLCHAIN=$(rustup default | cut -d' ' -f1)
        export RUSTUP_TOOLCHAIN
        echo "warning: cannot install Rust $caucus_toolchain; using the default toolchain $RUSTUP_TOOLCHAIN" >&2
    fi
fi

caucus_missing_packages() {
    # RocksDB is written in C++, and its bindings are generated with libclang.
    command -v c++ >/dev/null || echo g++
    # libclang-cpp.so, which other packages install, is a different library.
    if ! ldconfig -p 2>/dev/null | grep -Eq 'libclang(-[0-9.]+)?\.so' \
        && ! compgen -G '/usr/lib/llvm-*/lib/libclang.so*' >/dev/null \
        && ! compgen -G '/usr/lib/llvm-*/lib/libclang-[0-9]*.so*' >/dev/null; then
        echo libclang-dev
    fi
    command -v curl >/dev/null || echo curl
}

# A real etcd is the reference of the compatibility tests.
caucus_install_etcd() {
    local clients=()
    command -v etcdctl >/dev/null || clients+=(etcd-client)
    /usr/bin/python3 -c 'import etcd3' 2>/dev/null || clients+=(python3-etcd3)
    caucus_install "${clients[@]}" || return
    command -v etcd >/dev/null || caucus_install_service etcd etcd-server
}

# etcd's Go client and the newest etcd are built from their modules. Debian's Go may be too old for them, but it can fetch
# and verify a newer toolchain, which is published as a Go module. This function puts that toolchain on PATH.
caucus_install_go() {
    local required toolchain
    required=$(sed -n 's/^go //p' tests/clients/go.mod)
    toolchain=${XDG_CACHE_HOME:-$HOME/.cache}/caucus/go-$required
    caucus_has_go "$required" && return
    if [ ! -x "$toolchain/bin/go" ]; then
        command -v go >/dev/null || caucus_install golang-go ca-certificates || return
        caucus_has_go "$required" && return
        caucus_fetch_go "$required" "$toolchain" || return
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

# caucus_fetch_go VERSION FOLDER: downloads a toolchain through the configured Go module proxy. The folder appears atomically.
caucus_fetch_go() (
    echo "installing Go $1 into $2" >&2
    mkdir -p "${2%/*}" && work=$(mktemp -d -p "${2%/*}") || exit
    trap 'rm -rf "$work"' EXIT
    module=golang.org/toolchain@v0.0.1-go$1.$(go env GOHOSTOS)-$(go env GOHOSTARCH)
    cd "$work" && GOMODCACHE=$work GOFLAGS=-modcacherw GOTOOLCHAIN=local go mod download "$module" >&2 || exit
    # A module's archive has no execute bits, and stores nested go.mod files as _go.mod.
    chmod -R +x "$module/bin" "$module/pkg/tool" || exit
    find "$module" -name _go.mod | while read -r file; do cp "$file" "${file%_go.mod}go.mod"; done
    # A concurrent run may have finished first.
    mv -T "$module" "$2" 2>/dev/null || [ -x "$2/bin/go" ]
)

# The Python linters and schemathesis are installed into virtual environments.
caucus_install_venv() {
    python3 -c 'import ensurepip, venv' 2>/dev/null || caucus_install python3-venv
}

# The tests check that the checkers detect ZooKeeper's known anomalies.
caucus_install_zookeeper() {
    command -v java >/dev/null && [ -e /usr/share/java/zookeeper.jar ] && return
    # The `zookeeper` package would install a Java runtime with desktop dependencies.
    caucus_install libzookeeper-java default-jre-headless
}

# The compatibility tests use the latest ZooKeeper, its clients and Kafka.
caucus_install_java() {
    /usr/bin/python3 -c 'import kazoo' 2>/dev/null || caucus_install python3-kazoo || true
    command -v mvn >/dev/null && command -v javac >/dev/null && return
    caucus_install maven default-jdk-headless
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

# The tests inject fsync failures and clock skew.
caucus_install_faults() {
    command -v strace >/dev/null && compgen -G '/usr/lib/*/faketime/libfaketime.so.1' >/dev/null \
        && return
    caucus_install strace faketime
}

# The monitoring tests scrape a cluster with a real Prometheus.
caucus_install_prometheus() {
    command -v prometheus >/dev/null || caucus_install_service prometheus prometheus || return
    command -v promtool >/dev/null
}

# The DNS tests query with dig, directly and through a forwarding resolver. The package dnsmasq-base starts no service.
caucus_install_dns() {
    command -v dig >/dev/null && PATH=$PATH:/usr/sbin command -v dnsmasq >/dev/null && return
    caucus_install bind9-dnsutils dnsmasq-base
}

# The deployment tests install the Debian package into a temporary root.
caucus_install_packaging() {
    command -v dpkg-shlibdeps >/dev/null && command -v systemd-analyze >/dev/null && return
    caucus_install dpkg-dev systemd
}

# The console tests run in a real browser.
caucus_install_browser() {
    command -v npm >/dev/null && command -v chromium >/dev/null && return
    # A Node.js installation other than Debian's includes npm.
    if command -v npm >/dev/null; then caucus_install chromium; else caucus_install chromium nodejs npm; fi
}

# Installs all prerequisites of the tests, and exports their locations. A failure is an error in strict mode, otherwise a warning.
caucus_install_test_tools() {
    local missing=()
    caucus_install_etcd || missing+=(etcd)
    caucus_install_go || missing+=(Go)
    caucus_install_venv || missing+=(python3-venv)
    caucus_install_zookeeper || missing+=(ZooKeeper)
    if caucus_install_java && CAUCUS_TEST_ZOOKEEPER=$(caucus_jars tests/clients/java) \
        && CAUCUS_TEST_KAFKA=$(caucus_jars tests/clients/java/kafka); then
        export CAUCUS_TEST_ZOOKEEPER CAUCUS_TEST_KAFKA
    else
        missing+=("the Java clients")
    fi
    caucus_install_prometheus || missing+=(Prometheus)
    caucus_install_dns || missing+=("dig or dnsmasq")
    caucus_install_browser || missing+=("Chromium or npm")
    caucus_install_packaging || missing+=("dpkg-dev or systemd")
    caucus_install_faults || missing+=("strace or faketime")
    [ "${#missing[@]}" -gt 0 ] || return 0
    if [ "${CAUCUS_TEST_STRICT:-}" = 1 ]; then
        printf 'error: cannot install %s, and strict mode does not allow skipped tests\n' "${missing[@]}" >&2
        return 1
    fi
    printf 'warning: cannot install %s; the tests that need it will be skipped\n' "${missing[@]}" >&2
}

# Puts cargo-deny on PATH. Compiling it takes many minutes, so a prebuilt binary is preferred.
caucus_install_cargo_deny() {
    local version=0.19.0 prefix
    command -v cargo-deny >/dev/null && return
    prefix=${XDG_CACHE_HOME:-$HOME/.cache}/caucus/cargo-deny-$version
    if [ ! -x "$prefix/bin/cargo-deny" ]; then
        echo "installing cargo-deny $version into $prefix" >&2
        if ! command -v micromamba >/dev/null \
            || ! micromamba create -q -y -p "$prefix" -c conda-forge "cargo-deny=$version" >&2; then
            cargo install --locked --root "$prefix" --version "$version" cargo-deny >&2 || return
        fi
    fi
    export PATH=$PATH:$prefix/bin
}

caucus_as_root() {
    if [ "$(id -u)" = 0 ]; then "$@"; else sudo "$@"; fi
}

caucus_has_package() {
    [ "$(dpkg-query --show --showformat='${db:Status-Status}' "$1" 2>/dev/null)" = installed ]
}

# Fails where systemd is not running.
caucus_has_unit() {
    [ "$(systemctl show --property=LoadState --value "$1.service" 2>/dev/null)" = loaded ]
}

# caucus_install PACKAGE...: prints the missing packages, then installs them. An installed package is not passed to apt-get,
# because an upgrade would restart its service.
caucus_install() {
    local package packages=() apt=(caucus_as_root env DEBIAN_FRONTEND=noninteractive apt-get)
    for package in "$@"; do
        caucus_has_package "$package" || packages+=("$package")
    done
    [ "${#packages[@]}" -gt 0 ] || return 0
    if ! command -v apt-get >/dev/null || { [ "$(id -u)" != 0 ] && ! command -v sudo >/dev/null; }; then
        echo "cannot install ${packages[*]}: installation requires apt-get, and root or sudo" >&2
        return 2
    fi
    echo "installing Debian packages and their dependencies: ${packages[*]}" >&2
    # One unreachable source fails the update, but the installation may not need that source.
    "${apt[@]}" update -q >&2 </dev/null || true
    "${apt[@]}" install -q -y --no-install-recommends "${packages[@]}" >&2 </dev/null
}

# caucus_install_service UNIT PACKAGE: installs a server for the tests, which start it themselves. Debian also starts it as a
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

mapfile -t caucus_packages < <(caucus_missing_packages)
if [ "${#caucus_packages[@]}" -gt 0 ]; then
    caucus_install "${caucus_packages[@]}" || exit
fi

# The prebuilt RocksDB library saves most of an hour. The configuration file lets plain cargo commands use it too.
caucus_config=.cargo/config.toml
caucus_mark='# Written by deploy/local/lib/setup.sh, so that cargo by itself takes the same RocksDB.'
# Existing checkouts have a marker with this script's former path.
caucus_old_mark=${caucus_mark/lib\/setup.sh/.setup}
if [ -z "${ROCKSDB_LIB_DIR:-}" ]; then
    if caucus_rocksdb=$(deploy/local/lib/rocksdb.sh "${caucus_profile:-}"); then
        export ROCKSDB_LIB_DIR=$caucus_rocksdb ROCKSDB_STATIC=1
        if [ ! -e $caucus_config ] || grep -qxF -e "$caucus_mark" -e "$caucus_old_mark" $caucus_config; then
            mkdir -p .cargo
            printf '%s\n[env]\nROCKSDB_LIB_DIR = "%s"\nROCKSDB_STATIC = "1"\n' \
                "$caucus_mark" "$ROCKSDB_LIB_DIR" >$caucus_config
        fi
    else
        echo "warning: falling back to the RocksDB build of librocksdb-sys, which takes most of an hour on two cores" >&2
        # Hardware CRC32C, as in rocksdb.sh.
        export CXXFLAGS_x86_64_unknown_linux_gnu='-msse4.2 -mpclmul'
    fi
fi

# Cargo's configuration may select another target directory. The scripts rely on this variable.
if [ -z "${CARGO_TARGET_DIR:-}" ]; then
    CARGO_TARGET_DIR=$(cargo metadata --no-deps --format-version 1 | sed 's/.*"target_directory":"\([^"]*\)".*/\1/')
    export CARGO_TARGET_DIR
fi

# These variables are part of cargo's fingerprint. All scripts must set them alike, or the C code is recompiled.
if command -v ccache >/dev/null; then
    export CC="ccache cc" CXX="ccache c++"
fi

# Property tests draw the same cases in every run, unless the caller selects another seed.
export PROPTEST_RNG_SEED=${PROPTEST_RNG_SEED:-1}

# Cargo options for all binaries under test, including `caucus` and the simulator: they enable debug assertions in the crates
# that contain one. A tidy test checks this list.
caucus_assertions=()
for caucus_crate in caucus-{etcd,placement,router,shard,state}; do
    caucus_assertions+=(--config "profile.release.package.$caucus_crate.debug-assertions=true")
done

# Cargo options for the programs that the tests start. The largest crates are only lightly optimized, which shortens their
# build, because the simulator uses none of them and nodes under test mostly wait.
caucus_programs=("${caucus_assertions[@]}")
for caucus_crate in caucus-{bench,etcd-server,http,server,zookeeper-server}; do
    caucus_programs+=(--config "profile.release.package.$caucus_crate.opt-level=1")
done

# Builds the optimized programs that the tests start.
caucus_build_binaries() {
    cargo build --release --workspace --bins "${caucus_programs[@]}"
}

# Cargo options for the test binaries and `caucus-planted`. Unoptimized code compiles in half the time, and is fast enough
# because unit tests are short and nodes under test mostly wait.
caucus_quick=(--features caucus/planted "${caucus_assertions[@]}")
for caucus_crate in caucus caucus-sim $(sed -n 's/^\(caucus-[a-z-]*\) = { path = .*/\1/p' Cargo.toml); do
    case $caucus_crate in
    # These crates are CPU-bound in tests, or their optimized build can be reused.
    caucus-history | caucus-metrics | caucus-power | caucus-ring) ;;
    # The property tests of these crates take minutes without optimization.
    caucus-engine | caucus-placement | caucus-state) caucus_quick+=(--config "profile.release.package.$caucus_crate.opt-level=1") ;;
    *) caucus_quick+=(--config "profile.release.package.$caucus_crate.opt-level=0") ;;
    esac
done
