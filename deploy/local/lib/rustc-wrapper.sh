#!/usr/bin/env bash
# rustc-wrapper.sh RUSTC ARGUMENT...: compiles the workspace's crates with direct calls, and its test binaries with less
# optimization than its libraries.
#
# Cargo gives a crate's tests the settings of its library. Unit tests would therefore repeat the most expensive part of the
# build, and a profile of their own would compile every library again.
level=()
# The model of 100 nodes runs thousands of rounds of the scheduler, so its feature keeps the optimization.
if [[ " $* " == *" --test "* && " $* " != *' feature="full-size-model" '* ]]; then
    case ${CARGO_CRATE_NAME:-} in
    # These tests search large state spaces.
    caucus_model) ;;
    # These property tests take minutes without optimization.
    caucus_state | crash_recovery) level=(-C opt-level=1) ;;
    # These crates use raw pointers, which level 0 checks by default.
    caucus_engine | caucus_sim) level=(-C opt-level=0) ;;
    *)
        level=(-C opt-level=0)
        # Cargo omits this setting of the profile, because it is the default at the profile's level.
        [[ " $* " == *" debug-assertions="* ]] || level+=(-C debug-assertions=off)
        ;;
    esac
fi
# With full RELRO, rustc calls the functions of other crates through the global offset table, which is slow with cold caches.
# The linker's option restores full RELRO for the program.
calls=()
[[ $OSTYPE != linux* ]] || calls=(-C relro-level=partial -C link-arg=-Wl,-z,now)
# Huge pages in rustc's allocator save about a tenth of its CPU time.
[[ $OSTYPE != linux* ]] || export MALLOC_CONF=${MALLOC_CONF-thp:always,metadata_thp:always}
exec "$@" "${level[@]}" "${calls[@]}"
