//! `lictor man`: generates manual pages.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use crate::error::{self, CommandError};

/// Generates manual pages
#[derive(Debug, clap::Args)]
#[command(
    disable_help_flag = true,
    long_about = "Writes a manual page for each command (lictor.1, lictor-kv-put.1 and so on) to a directory. The\n\
                  directory is created if it does not exist.\n\n    \
                  $ lictor man /usr/local/share/man/man1\n    \
                  $ man lictor-exec"
)]
pub(crate) struct Args {
    /// Output directory.
    directory: Option<PathBuf>,
}

pub(crate) fn run(args: Args) -> ExitCode {
    let Some(directory) = args.directory else {
        return error::status(Err(CommandError("Missing DIRECTORY argument: lictor man DIRECTORY".to_owned())));
    };
    error::status(write(&directory))
}

fn write(directory: &Path) -> Result<(), CommandError> {
    let failed = |error: std::io::Error| {
        CommandError(format!("Cannot write the manual pages to {}: {error}", directory.display()))
    };
    fs::create_dir_all(directory).map_err(failed)?;
    clap_mangen::generate_to(crate::definition(), directory).map_err(failed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_command_has_a_page() {
        let directory = tempfile::tempdir().unwrap();
        let pages = directory.path().join("man/man1");
        write(&pages).unwrap();
        for name in ["lictor", "lictor-agent", "lictor-exec", "lictor-catalog-nodes", "lictor-kv-put"] {
            let page = fs::read_to_string(pages.join(format!("{name}.1"))).unwrap();
            assert!(page.contains(".SH NAME"), "{name}: {page}");
        }
        assert!(fs::read_to_string(pages.join("lictor-exec.1")).unwrap().contains("canary"));
        let file = directory.path().join("file");
        fs::write(&file, "").unwrap();
        assert!(write(&file).is_err());
    }
}
