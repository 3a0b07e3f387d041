//! `lictor tls`: creates the certificate authority (CA) and the certificates of a cluster, and checks those in use.

mod ca;
mod cert;
mod files;
mod rotate;
mod status;

use std::process::ExitCode;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use clap::Subcommand;
use rcgen::{CertificateParams, DnType};

use crate::error;

/// Creates certificates for HTTPS and for connections between agents
#[derive(Debug, clap::Args)]
#[command(
    disable_help_flag = true,
    disable_help_subcommand = true,
    long_about = "Creates certificates for HTTPS and for connections between agents. First create a certificate\n\
                  authority (CA), and then use the CA to create a certificate for each agent.\n\n    \
                  $ lictor tls ca create\n    \
                  $ lictor tls cert create -server"
)]
pub(crate) struct Args {
    #[command(subcommand)]
    command: Commands,
}

#[derive(Debug, Subcommand)]
enum Commands {
    Ca(Ca),
    Cert(Cert),
    RotateCa(rotate::Args),
    Status(status::Args),
}

/// Creates a certificate authority (CA)
#[derive(Debug, clap::Args)]
#[command(disable_help_flag = true, disable_help_subcommand = true)]
struct Ca {
    #[command(subcommand)]
    command: CaCommands,
}

#[derive(Debug, Subcommand)]
enum CaCommands {
    Create(ca::Args),
}

/// Creates certificates that are signed by a CA
#[derive(Debug, clap::Args)]
#[command(disable_help_flag = true, disable_help_subcommand = true)]
struct Cert {
    #[command(subcommand)]
    command: CertCommands,
}

#[derive(Debug, Subcommand)]
enum CertCommands {
    Create(cert::Args),
}

pub(crate) fn run(args: Args) -> ExitCode {
    error::status(match args.command {
        Commands::Status(args) => return status::run(args),
        Commands::RotateCa(args) => rotate::run(args),
        Commands::Ca(Ca { command: CaCommands::Create(args) }) => ca::create(&args),
        Commands::Cert(Cert { command: CertCommands::Create(args) }) => cert::create(&args),
    })
}

/// The maximum validity period of a certificate, in days.
const MAX_DAYS: u32 = 36_500;

/// How far certificates are backdated. Backdating makes a new certificate valid on machines whose clocks are behind.
const CLOCK_TOLERANCE: Duration = Duration::from_secs(60);

/// Returns the parameters of a certificate for `common_name`. The certificate is valid for `days` days from now.
fn parameters(common_name: String, days: u32) -> Result<CertificateParams, String> {
    if !(1..=MAX_DAYS).contains(&days) {
        return Err(format!("-days must be between 1 and {MAX_DAYS}, not {days}"));
    }
    let since_1970 = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let now = rcgen::date_time_ymd(1970, 1, 1) + Duration::from_secs(since_1970.as_secs());
    let mut parameters = CertificateParams::default();
    parameters.distinguished_name = rcgen::DistinguishedName::new();
    parameters.distinguished_name.push(DnType::CommonName, common_name);
    parameters.not_before = now - CLOCK_TOLERANCE;
    parameters.not_after = now + Duration::from_secs(u64::from(days) * 86_400);
    Ok(parameters)
}

/// Checks that an option's value can be part of a DNS name, and returns the value.
fn dns_name<'n>(option: &str, name: &'n str) -> Result<&'n str, String> {
    match !name.is_empty() && name.chars().all(|c| c.is_ascii_alphanumeric() || matches!(c, '-' | '.' | '_')) {
        true => Ok(name),
        false => Err(format!("-{option} must consist of letters, digits, dots, dashes and underscores, not {name:?}")),
    }
}
