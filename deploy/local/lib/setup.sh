# Sourced by the build and test scripts. Installs the minimal build prerequisites on Debian, and changes to the repository root.
# The script exports the settings of the development build, or those of the production build after `caucus_profile=release`.
# `caucus_profile=shipped` also leaves the choice of the RocksDB library to the caller.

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

caucus_as_root() {
    if [ "$(id -u)" = 0 ]; then "$@"; else sudo "$@"; fi
}

caucus_has_package() {
    [ "$(dpkg-query --show --showformat='${db:Status-Status}' "$1" 2>/dev/null)" = installed ]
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

mapfile -t caucus_packages < <(caucus_missing_packages)
if [ "${#caucus_packages[@]}" -gt 0 ]; then
    caucus_install "${caucus_packages[@]}" || exit
fi

# The caller may have the settings of another profile, as in deploy/local/shell. Its own library or wrapper stays.
[[ ${ROCKSDB_LIB_DIR:-} != */caucus/rocksdb-* ]] || unset ROCKSDB_LIB_DIR ROCKSDB_STATIC
[[ ${RUSTC_WORKSPACE_WRAPPER:-} != */deploy/local/lib/rustc-wrapper.sh ]] || unset RUSTC_WORKSPACE_WRAPPER
unset AWS_LC_SYS_NO_JITTER_ENTROPY

if [ "${caucus_profile:=dev}" = dev ]; then
    # AWS-LC's additional entropy source measures CPU jitter in each new process.
    export AWS_LC_SYS_NO_JITTER_ENTROPY=1
    export RUSTC_WORKSPACE_WRAPPER=$PWD/deploy/local/lib/rustc-wrapper.sh
fi

# caucus_use_rocksdb VARIANT [DIR]: selects a library of rocksdb.sh, which saves most of an hour, unless one is selected already.
caucus_use_rocksdb() {
    local library
    [ -z "${ROCKSDB_LIB_DIR:-}" ] || return 0
    if library=$(deploy/local/lib/rocksdb.sh "$@"); then
        export ROCKSDB_LIB_DIR=$library ROCKSDB_STATIC=1
    else
        echo "warning: falling back to the RocksDB build of librocksdb-sys, which takes most of an hour on two cores" >&2
        # Hardware CRC32C, as in rocksdb.sh.
        export CXXFLAGS_x86_64_unknown_linux_gnu='-msse4.2 -mpclmul'
    fi
}
[ "$caucus_profile" = shipped ] || caucus_use_rocksdb "$caucus_profile"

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

# The nodes of `deploy/local/run`, the tests, the simulator and the lints share one configuration, so that each library is
# compiled once. These features are the ones that `cargo test` enables.
caucus_options=(--workspace --features caucus-planted/planted,caucus-tests/shared-build)

# caucus_build PROGRAM...: builds development programs into $CARGO_TARGET_DIR/debug.
caucus_build() {
    cargo build "${caucus_options[@]}" "${@/#/--bin=}"
}
