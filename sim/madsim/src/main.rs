//! Starts `lictor-madsim`, or says what it needs.

use std::process::ExitCode;

#[cfg(all(madsim, target_os = "linux", target_arch = "x86_64"))]
fn main() -> ExitCode {
    lictor_madsim::main()
}

#[cfg(not(all(madsim, target_os = "linux", target_arch = "x86_64")))]
fn main() -> ExitCode {
    eprintln!(
        "error: lictor-madsim needs x86-64 Linux and a build with `--cfg madsim`. Build it in a checkout without \
         RUSTFLAGS, or install it as docs/guide/installing.md describes"
    );
    ExitCode::from(2)
}
