//! `lictor tls cert create`: creates a certificate for an agent or a user.

use std::net::{IpAddr, Ipv4Addr};
use std::path::{Path, PathBuf};

use lictor_runtime::tls::rustls::pki_types::CertificateDer;
use lictor_runtime::tls::rustls::server::ParsedCertificate;
use lictor_runtime::tls::{self, Signer};
use rcgen::{CertificateParams, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair, KeyUsagePurpose, SanType};

use super::{dns_name, files, parameters};
use crate::error::CommandError;
use crate::{flags, help};

/// The warning that is printed when a server certificate is created.
const WARNING: &str = "==> WARNING: Server Certificates grants authority to become a\n    server and access all state \
                       in the cluster including root keys\n    and all ACL tokens. Do not distribute them to \
                       production hosts\n    that are not server nodes. Store them as securely as CA keys.";

/// Creates a certificate for an agent or a user
#[derive(Debug, clap::Args)]
#[command(
    disable_help_flag = true,
    long_about = "Creates a certificate that is signed by the CA in the current directory. The certificate and its\n\
                  key are written to new files in the current directory, such as dc1-server-consul-0.pem and\n\
                  dc1-server-consul-0-key.pem. Exactly one of -server, -client and -cli is required.\n\n    \
                  $ lictor tls cert create -server\n    \
                  $ lictor tls cert create -client -dc=east"
)]
pub(super) struct Args {
    /// Create a certificate for a server. The certificate identifies its holder as a server.
    #[arg(long)]
    server: bool,
    /// Create a certificate for a client agent.
    #[arg(long)]
    client: bool,
    /// Create a certificate for the command line and other clients of the HTTPS API.
    #[arg(long)]
    cli: bool,
    /// Datacenter of the agent.
    #[arg(long, value_name = "name", default_value = "dc1")]
    dc: String,
    /// Domain of the cluster.
    #[arg(long, value_name = "name", default_value = "consul")]
    domain: String,
    /// Node name of the server. Adds the DNS name NODE.server.DC.DOMAIN. Requires -server.
    #[arg(long, value_name = "name", default_value = "")]
    node: String,
    /// Additional DNS name that clients use to reach the agent. Can be specified multiple times.
    #[arg(long, value_name = "name")]
    additional_dnsname: Vec<String>,
    /// Additional IP address that clients use to reach the agent. Can be specified multiple times.
    #[arg(long, value_name = "address")]
    additional_ipaddress: Vec<IpAddr>,
    /// Number of days for which the certificate is valid.
    #[arg(long, value_name = "number", default_value = "365", value_parser = flags::number::<u32>)]
    days: u32,
    /// CA certificate file. [default: consul-agent-ca.pem]
    #[arg(long, value_name = "path")]
    ca: Option<PathBuf>,
    /// CA private key file. [default: consul-agent-ca-key.pem]
    #[arg(long, value_name = "path")]
    key: Option<PathBuf>,
}

/// The kind of certificate holder.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Role {
    Server,
    Client,
    Cli,
}

impl Role {
    fn of(args: &Args) -> Option<Self> {
        match (args.server, args.client, args.cli) {
            (true, false, false) => Some(Self::Server),
            (false, true, false) => Some(Self::Client),
            (false, false, true) => Some(Self::Cli),
            _ => None,
        }
    }

    fn name(self) -> &'static str {
        match self {
            Self::Server => "server",
            Self::Client => "client",
            Self::Cli => "cli",
        }
    }
}

pub(super) fn create(args: &Args) -> Result<(), CommandError> {
    let Some(role) = Role::of(args) else {
        return Err(help::after("Please provide either -server, -client, or -cli", &["tls", "cert", "create"]));
    };
    if role != Role::Server && !args.node.is_empty() {
        return Err(CommandError("-node requires -server".to_owned()));
    }
    if role == Role::Server {
        say!("{WARNING}");
    }
    let (ca, ca_key) = files::authority(&args.domain);
    let (ca, ca_key) = (args.ca.clone().unwrap_or(ca.into()), args.key.clone().unwrap_or(ca_key.into()));
    let authorities = tls::certificates(&ca).map_err(|error| CommandError(error.to_string()))?;
    let issuer = issuer(&ca, &authorities[0], &ca_key).map_err(CommandError)?;
    say!("==> Using {} and {}", ca.display(), ca_key.display());
    let (certificate, key) = make(args, role, &issuer, &authorities).map_err(CommandError)?;
    let prefix = format!("{}-{}-{}", args.dc, role.name(), args.domain);
    let (certificate, key) = files::write_numbered(&prefix, &certificate, &key).map_err(CommandError)?;
    say!("==> Saved {certificate}\n==> Saved {key}");
    Ok(())
}

/// Loads the key of the CA whose `certificate` is in the file `ca`. Checks that the key matches the certificate, and that
/// the CA is allowed to sign certificates.
fn issuer(ca: &Path, certificate: &CertificateDer<'_>, key: &Path) -> Result<Issuer<'static, Signer>, String> {
    let private_key = tls::private_key(key).map_err(|error| error.to_string())?;
    let signer = Signer::new(private_key).map_err(|why| format!("{}: {why}", key.display()))?;
    let unusable = |why: String| format!("{}: the CA certificate cannot be used: {why}", ca.display());
    let parsed = ParsedCertificate::try_from(certificate).map_err(|error| unusable(error.to_string()))?;
    if *parsed.subject_public_key_info() != *signer.public_key() {
        return Err(format!("{}: the key does not match the certificate in {}", key.display(), ca.display()));
    }
    let issuer = Issuer::from_ca_cert_der(certificate, signer).map_err(|error| unusable(error.to_string()))?;
    // A certificate that lists no key usages is unrestricted.
    match issuer.key_usages().is_empty() || issuer.key_usages().contains(&KeyUsagePurpose::KeyCertSign) {
        true => Ok(issuer),
        false => Err(format!(
            "{}: this certificate cannot sign other certificates: set -ca to a CA certificate",
            ca.display()
        )),
    }
}

/// Generates a certificate and returns it with its key, both in PEM format. `authorities` holds the certificates of
/// the issuer's file.
fn make(
    args: &Args,
    role: Role,
    issuer: &Issuer<'_, Signer>,
    authorities: &[CertificateDer<'_>],
) -> Result<(String, String), String> {
    let failed = |error: rcgen::Error| format!("cannot create the certificate: {error}");
    let server_name = format!("server.{}.{}", args.dc, args.domain);
    if role != Role::Server && args.additional_dnsname.iter().any(|name| name.eq_ignore_ascii_case(&server_name)) {
        return Err(format!(
            "the DNS name {server_name} is reserved for server certificates: use -server, or remove the name from \
             -additional-dnsname"
        ));
    }
    let own_name = format!("{}.{}.{}", role.name(), args.dc, args.domain);
    let mut parameters = parameters(own_name.clone(), args.days)?;
    let node_name = match &*args.node {
        "" => None,
        node => Some(format!("{}.{server_name}", dns_name("node", node)?)),
    };
    let names = args.additional_dnsname.iter().cloned().chain(node_name).chain([own_name, "localhost".to_owned()]);
    for name in names {
        let parsed = name
            .clone()
            .try_into()
            .map_err(|_| format!("\"{name}\" is not a valid DNS name: use only ASCII characters"))?;
        parameters.subject_alt_names.push(SanType::DnsName(parsed));
    }
    let local = (role != Role::Cli).then_some(IpAddr::V4(Ipv4Addr::LOCALHOST));
    parameters.subject_alt_names.extend(args.additional_ipaddress.iter().copied().chain(local).map(SanType::IpAddress));
    parameters.is_ca = IsCa::ExplicitNoCa;
    parameters.key_usages = vec![KeyUsagePurpose::DigitalSignature, KeyUsagePurpose::KeyEncipherment];
    parameters.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
    if role != Role::Cli {
        // Client agents also act as TLS servers, because servers open connections to them.
        parameters.extended_key_usages.push(ExtendedKeyUsagePurpose::ServerAuth);
    }
    parameters.use_authority_key_identifier_extension = true;
    let key = lictor_runtime::tls::generate_key().map_err(failed)?;
    let certificate = parameters.signed_by(&key, issuer).map_err(failed)?;
    if !tls::satisfies_name_constraints(certificate.der(), authorities) {
        return Err(explain_constraints(&parameters, &key, issuer, authorities));
    }
    Ok((certificate.pem(), key.serialize_pem()))
}

/// Returns the error for a certificate that violates name constraints. The verifier does not say which name is at fault,
/// so this function tries each name alone.
fn explain_constraints(
    parameters: &CertificateParams,
    key: &KeyPair,
    issuer: &Issuer<'_, Signer>,
    authorities: &[CertificateDer<'_>],
) -> String {
    let is_forbidden = |names: Vec<SanType>| {
        let mut trial = parameters.clone();
        trial.subject_alt_names = names;
        trial.signed_by(key, issuer).is_ok_and(|trial| !tls::satisfies_name_constraints(trial.der(), authorities))
    };
    let forbidden = parameters.subject_alt_names.iter().filter(|name| is_forbidden(vec![(*name).clone()]));
    let names: Vec<String> = forbidden
        .filter_map(|name| match name {
            SanType::DnsName(name) => Some(format!("{:?}", name.as_str())),
            SanType::IpAddress(address) => Some(address.to_string()),
            _ => None,
        })
        .collect();
    if names.is_empty() || is_forbidden(Vec::new()) {
        return "Lictor cannot verify the CA's name constraints, so agents would reject the certificate: use a CA that \
                constrains only DNS names and IP addresses"
            .to_owned();
    }
    format!(
        "the CA's name constraints forbid {}, so agents would reject the certificate: request only permitted names, or \
         use another CA",
        names.join(", ")
    )
}
