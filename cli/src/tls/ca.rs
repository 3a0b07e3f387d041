//! `lictor tls ca create`: creates a certificate authority (CA).

use lictor_runtime::tls::{authority_name, sign_authority};
use rcgen::{GeneralSubtree, NameConstraints, SanType};

use super::{dns_name, files, parameters};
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
    /// Additional domain that -name-constraint permits. Can be specified multiple times.
    #[arg(long, value_name = "domain")]
    additional_name_constraint: Vec<String>,
    /// ID of the cluster. The certificate contains it in the URI spiffe://ID.DOMAIN.
    #[arg(long, value_name = "id", default_value = "")]
    cluster_id: String,
    /// Common name of the CA. [default: "Lictor Agent CA", followed by a random number]
    #[arg(long, value_name = "name", default_value = "")]
    common_name: String,
    /// Limit the CA to these DNS names: the cluster's domain, localhost, and the domains given with
    /// -additional-name-constraint.
    #[arg(long)]
    name_constraint: bool,
    /// Number of days for which the CA is valid.
    #[arg(long, value_name = "number", default_value = "1825", value_parser = flags::number::<u32>)]
    days: u32,
    /// Domain of the cluster. It is also the prefix of the file names.
    #[arg(long, value_name = "name", default_value = "consul")]
    domain: String,
}

pub(super) fn create(args: &Args) -> Result<(), CommandError> {
    let (certificate, key) = files::authority(&args.domain);
    let (certificate_text, key_text) = make(args).map_err(CommandError)?;
    match files::write_new(&certificate, &certificate_text, &key, &key_text).map_err(CommandError)? {
        Some(existing) => Err(CommandError(format!("{existing} already exists."))),
        None => {
            say!("==> Saved {certificate}\n==> Saved {key}");
            Ok(())
        }
    }
}

/// Generates a CA and returns its certificate and key in PEM format.
fn make(args: &Args) -> Result<(String, String), String> {
    let failed = |error: rcgen::Error| format!("cannot create the CA: {error}");
    let name = match &*args.common_name {
        "" => authority_name(),
        name => name.to_owned(),
    };
    let mut parameters = parameters(name, args.days)?;
    parameters.name_constraints = name_constraints(args)?;
    if !args.cluster_id.is_empty() {
        let uri = format!("spiffe://{}.{}", dns_name("cluster-id", &args.cluster_id)?, args.domain);
        parameters.subject_alt_names.push(SanType::URI(uri.try_into().map_err(failed)?));
    }
    let (certificate, key) = sign_authority(parameters).map_err(failed)?;
    Ok((certificate.pem(), key.serialize_pem()))
}

fn name_constraints(args: &Args) -> Result<Option<NameConstraints>, String> {
    if !args.name_constraint {
        return match args.additional_name_constraint.is_empty() {
            true => Ok(None),
            false => Err("-additional-name-constraint requires -name-constraint".to_owned()),
        };
    }
    let mut domains = vec![dns_name("domain", &args.domain)?, "localhost"];
    for domain in &args.additional_name_constraint {
        domains.push(dns_name("additional-name-constraint", domain)?);
    }
    let permitted_subtrees = domains.into_iter().map(|domain| GeneralSubtree::DnsName(domain.to_owned())).collect();
    Ok(Some(NameConstraints { permitted_subtrees, excluded_subtrees: Vec::new() }))
}
