//! `lictor keygen`: generates a gossip encryption key.

use std::process::ExitCode;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

/// Generates a gossip encryption key
#[derive(Debug, clap::Args)]
#[command(
    disable_help_flag = true,
    long_about = "Generates a gossip encryption key for the agent's -encrypt option. The key is 16 random bytes,\n\
                  encoded in base64.\n\n    \
                  $ lictor keygen"
)]
pub(crate) struct Args {
    /// Extra arguments are ignored.
    #[arg(hide = true)]
    _rest: Vec<String>,
}

pub(crate) fn run() -> ExitCode {
    say!("{}", key());
    ExitCode::SUCCESS
}

fn key() -> String {
    STANDARD.encode([lictor_runtime::random_seed(), lictor_runtime::random_seed()].map(u64::to_le_bytes).concat())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_have_16_bytes_and_differ() {
        let keys = [key(), key()];
        assert!(keys.iter().all(|key| STANDARD.decode(key).is_ok_and(|bytes| bytes.len() == 16)), "{keys:?}");
        assert_ne!(keys[0], keys[1]);
    }
}
