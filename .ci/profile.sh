# shellcheck shell=bash
# The build settings of CI. Source this file from the root of the repository.
#
# CI makes one build, in target/debug, for the tests, the seeds and all other checks. It is optimized, but keeps the
# debug assertions and overflow checks of Lictor's own crates. `.ci/rustc` chooses the settings of each crate.

# Even an empty RUSTFLAGS would replace the flags of .cargo/config.toml.
unset RUSTFLAGS RUSTDOCFLAGS
export CARGO_PROFILE_DEV_OPT_LEVEL=2 RUSTC_WRAPPER=$PWD/.ci/rustc

# These take more build time than they are worth here.
export CARGO_INCREMENTAL=0 CARGO_PROFILE_DEV_LTO=off

# Each codegen unit compiles its own copy of the inline functions that it calls.
export CARGO_PROFILE_DEV_CODEGEN_UNITS=4

# Lets the compiler's allocator use huge pages.
export MALLOC_CONF=thp:always,metadata_thp:always
