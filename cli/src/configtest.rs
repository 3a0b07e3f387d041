//! `lictor configtest` and `lictor validate`: validate configuration files. Later releases of Consul use the name
//! `validate`.

use std::path::PathBuf;
use std::process::ExitCode;

use crate::error::{self, CommandError};

/// Validates configuration files without starting an agent
#[derive(Debug, clap::Args)]
#[command(
    disable_help_flag = true,
    long_about = "Validates configuration files in the given order, without starting an agent. The command prints\n\
                  an error if the configuration is invalid, and prints nothing otherwise.\n\n    \
                  $ lictor configtest -config-dir=/etc/lictor"
)]
pub(crate) struct Args {
    /// Configuration file or directory. The file extension selects JSON or HCL. Can be specified multiple times.
    #[arg(long, value_name = "path", visible_alias = "config-dir")]
    config_file: Vec<PathBuf>,
    /// Format of all files, regardless of their extensions: json or hcl.
    #[arg(long, value_name = "format", default_value = "")]
    config_format: String,
    /// Same as -config-file.
    path: Vec<PathBuf>,
}

/// Validates configuration files
#[derive(Debug, clap::Args)]
#[command(
    disable_help_flag = true,
    long_about = "Validates configuration files in the given order, without starting an agent.\n\n    \
                  $ lictor validate /etc/lictor"
)]
pub(crate) struct Validate {
    /// Print nothing if the configuration is valid.
    #[arg(long)]
    quiet: bool,
    /// Has no effect, because an unknown key is always an error.
    #[arg(long = "strict")]
    _strict: bool,
    /// The agent's data directory, if no file names it. The directory is only read, to check an upgrade.
    #[arg(long, value_name = "path")]
    data_dir: Option<String>,
    /// Configuration file or directory. The file extension selects JSON or HCL. Can be specified multiple times.
    #[arg(long, value_name = "path", visible_alias = "config-dir")]
    config_file: Vec<PathBuf>,
    /// Format of all files, regardless of their extensions: json or hcl.
    #[arg(long, value_name = "format", default_value = "")]
    config_format: String,
    /// Same as -config-file.
    path: Vec<PathBuf>,
}

pub(crate) fn run(args: Args) -> ExitCode {
    error::status(check(&[args.config_file, args.path].concat(), &args.config_format, None).map(drop))
}

pub(crate) fn validate(args: Validate) -> ExitCode {
    let checked = check(&[args.config_file, args.path].concat(), &args.config_format, args.data_dir);
    if let (Ok(warnings), false) = (&checked, args.quiet) {
        for warning in warnings {
            say!("==> WARNING: {warning}");
        }
        say!("Configuration is valid!");
    }
    error::status(checked.map(drop))
}

/// Validates the files as the agent does at startup, and returns the warnings.
fn check(paths: &[PathBuf], format: &str, data_dir: Option<String>) -> Result<Vec<String>, CommandError> {
    if paths.is_empty() {
        return Err(CommandError("Must specify config using -config-file or -config-dir".to_owned()));
    }
    lictor_agent::daemon::validate(paths, format, data_dir)
        .map_err(|why| CommandError(format!("Config validation failed: {why}")))
}
