//! `lictor tls ca create`: makes a certificate authority.

use rcgen::{BasicConstraints, IsCa, KeyPair, KeyUsagePurpose};

use super::{files, parameters};
use crate::error::CommandError;
use crate::flags;

/// Creates a certificate authority (CA)
#[derive(Debug, clap::Args)]
#[command(
    disable_help_flag = true,
    long_about = "Creates a certificate authority (CA) that signs the certificates of a cluster. The command writes\n\
                  consul-agent-ca.pem and consul-agent-ca-key.pem to the current directory, and never overwrites an\n\
                  existing file. Keep the CA key secret: anyone who has it can issue server certificates.\n\n    \
                  $ lictor tls ca create"
)]
pub(super) struct Args {
    /// Number of days for which the CA is valid.
    #[arg(long, value_name = "number", default_value = "1825", value_parser = flags::number::<u32>)]
    days: u32,
    /// Domain of the cluster. It is also the prefix of the file names.
    #[arg(long, value_name = "name", default_value = "consul")]
    domain: String,
}

pub(super) fn create(args: &Args) -> Result<(), CommandError> {
    let (certificate, key) = files::authority(&args.domain);
    let (certificate_text, key_text) = make(args.days).map_err(CommandError)?;
    match files::write_new(&certificate, &certificate_text, &key, &key_text).map_err(CommandError)? {
        Some(existing) => Err(CommandError(format!("{existing} already exists."))),
        None => {
            say!("==> Saved {certificate}\n==> Saved {key}");
            Ok(())
        }
    }
}

/// Makes an authority, and returns its certificate and key in PEM format.
pub(super) fn make(days: u32) -> Result<(String, String), String> {
    let failed = |error: rcgen::Error| format!("cannot create the CA: {error}");
    // Two authorities of one name could not be told apart.
    let name = format!("Lictor Agent CA {:016x}", lictor_runtime::random_seed());
    let mut parameters = parameters(name, days)?;
    parameters.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    parameters.key_usages =
        vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign, KeyUsagePurpose::DigitalSignature];
    let key = KeyPair::generate().map_err(failed)?;
    let certificate = parameters.self_signed(&key).map_err(failed)?;
    Ok((certificate.pem(), key.serialize_pem()))
}
