//! Starts `lictor-sim-tools`. The commands are in a library, so that tests/features can depend on this crate.

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> std::process::ExitCode {
    lictor_sim_tools::main()
}
