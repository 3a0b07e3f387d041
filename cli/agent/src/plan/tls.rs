//! The TLS settings. They come from the top-level keys that Consul used up to 1.11, and from the `tls` object of later
//! releases.

use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use lictor_api::TlsSettings;
use lictor_core::auto_encrypt::Names;
use lictor_core::trust::Enforcement;
use lictor_runtime::tls::{CipherSuites, Files, MinVersion, Policy, adds_to_ca_file};

use crate::settings::PartialConfig;

/// The validated TLS settings.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Tls {
    /// Files for connections between agents.
    pub(crate) files: Files,
    /// Files for the HTTPS API.
    pub(crate) https_files: Files,
    /// Requirements for connections between agents.
    pub(crate) policy: Policy,
    /// Whether clients of the HTTPS API need a certificate.
    pub(crate) verify_clients: bool,
    /// Cipher suites for connections between agents.
    pub(crate) suites: CipherSuites,
    /// Cipher suites for the HTTPS API.
    pub(crate) https_suites: CipherSuites,
    /// The additional names that a client agent requests for its certificate. This is `None` unless the servers issue
    /// the agent's certificate.
    pub(crate) requested_names: Option<Names>,
    /// The lifetime of the certificates that this server issues, or `None` if it does not issue certificates.
    pub(crate) issued_lifetime: Option<Duration>,
    /// Whether the certificate and further CAs come from enrollment.
    pub(crate) is_enrolled: bool,
}

/// Validates the TLS settings of an agent in the given datacenter and domain.
pub(crate) fn plan(
    config: &PartialConfig,
    datacenter: &str,
    domain: &str,
    warnings: &mut Vec<String>,
) -> Result<Tls, String> {
    let min = config.tls_min_version()?;
    let files = Files {
        ca_file: path(&config.rpc_ca_file, &config.ca_file),
        ca_path: path(&config.rpc_ca_path, &config.ca_path),
        cert_file: path(&config.rpc_cert_file, &config.cert_file),
        key_file: path(&config.rpc_key_file, &config.key_file),
        min_version: min_version(config.rpc_min_version.as_ref().unwrap_or(&min))?,
    };
    let https_files = Files {
        ca_file: path(&config.https_ca_file, &config.ca_file),
        ca_path: path(&config.https_ca_path, &config.ca_path),
        cert_file: path(&config.https_cert_file, &config.cert_file),
        key_file: path(&config.https_key_file, &config.key_file),
        min_version: min_version(config.https_min_version.as_ref().unwrap_or(&min))?,
    };
    let requested_names = requested_names(config, &files, domain, warnings)?;
    let verify_all = config.verify_incoming()?;
    let verify_rpc = verify_all || config.verify_incoming_rpc()?;
    let verify_https = verify_all || config.verify_incoming_https()?;
    let verify_server_hostname = if requested_names.is_some() { Some(true) } else { config.verify_server_hostname };
    let policy = Policy {
        verify_incoming: config.rpc_verify_incoming.unwrap_or(verify_rpc),
        verify_outgoing: config.verify_outgoing()? || verify_server_hostname == Some(true),
        verify_server_hostname,
        server_name: format!("server.{datacenter}.{}", domain.trim_end_matches('.')),
    };
    let suites = cipher_suites("tls_cipher_suites", &config.tls_cipher_suites, warnings)?.unwrap_or_default();
    let rpc_suites = cipher_suites("tls.internal_rpc.tls_cipher_suites", &config.rpc_cipher_suites, warnings)?;
    let https_suites = cipher_suites("tls.https.tls_cipher_suites", &config.https_cipher_suites, warnings)?;
    Ok(Tls {
        files,
        https_files,
        verify_clients: config.https_verify_incoming.unwrap_or(verify_https),
        suites: rpc_suites.unwrap_or_else(|| suites.clone()),
        https_suites: https_suites.unwrap_or(suites),
        requested_names,
        issued_lifetime: issued_lifetime(config, &policy, warnings)?,
        policy,
        is_enrolled: config.enrollment_enabled == Some(true),
    })
}

fn is_server(config: &PartialConfig) -> bool {
    config.server == Some(true) || config.dev == Some(true)
}

/// Validates a client agent's `auto_encrypt` settings, and returns the names to request in its certificate.
fn requested_names(
    config: &PartialConfig,
    files: &Files,
    domain: &str,
    warnings: &mut Vec<String>,
) -> Result<Option<Names>, String> {
    let dns = config.auto_encrypt_dns_san.as_deref().unwrap_or_default();
    let ips = config.auto_encrypt_ip_san.as_deref().unwrap_or_default();
    if !config.auto_encrypt_tls()? {
        if !dns.is_empty() || !ips.is_empty() {
            warnings.push(
                "auto_encrypt.dns_san and auto_encrypt.ip_san have no effect without auto_encrypt.tls".to_owned(),
            );
        }
        return Ok(None);
    }
    if files.cert_file.is_some() {
        warnings.push("auto_encrypt.tls has no effect: the agent uses the certificate in cert_file".to_owned());
        return Ok(None);
    }
    if is_server(config) {
        return Err("auto_encrypt.tls is only for client agents: on a server, set cert_file, key_file and \
             auto_encrypt.allow_tls instead"
            .to_owned());
    }
    if files.ca_file.is_none() && files.ca_path.is_none() {
        return Err("auto_encrypt.tls is enabled, so ca_file or ca_path must be set: the agent needs a CA \
                    certificate to verify the servers"
            .to_owned());
    }
    let ip = |text: &str| text.parse().map_err(|_| format!("{text:?} in auto_encrypt.ip_san is not an IP address"));
    // A template may expand to several addresses.
    let ips: Vec<IpAddr> = ips.iter().flat_map(|text| text.split_whitespace()).map(ip).collect::<Result<_, _>>()?;
    Names::new(dns, &ips, domain).map(Some)
}

/// Validates a server's `auto_encrypt` settings, and returns the lifetime of the certificates that it issues.
fn issued_lifetime(
    config: &PartialConfig,
    policy: &Policy,
    warnings: &mut Vec<String>,
) -> Result<Option<Duration>, String> {
    let lifetime = config.auto_encrypt_cert_ttl()?;
    if !config.auto_encrypt_allow_tls()? {
        return Ok(None);
    }
    if !is_server(config) {
        return Err(
            "auto_encrypt.allow_tls is only for servers: on a client agent, set auto_encrypt.tls instead".to_owned()
        );
    }
    if policy.verify_server_hostname == Some(false) {
        // The issuer checks the current policy for each request, so a reload can enable it.
        warnings.push(
            "auto_encrypt.allow_tls is enabled, but this server issues no certificates while verify_server_hostname is \
             false: otherwise any client agent with an issued certificate could act as a server"
                .to_owned(),
        );
    }
    Ok(Some(lifetime))
}

/// Parses the list of cipher suites in the setting `key`, if it is set.
fn cipher_suites(key: &str, list: &Option<String>, warnings: &mut Vec<String>) -> Result<Option<CipherSuites>, String> {
    let Some(list) = list.as_deref().filter(|list| !list.is_empty()) else { return Ok(None) };
    let (suites, obsolete) = CipherSuites::parse(list).map_err(|why| format!("{key}: {why}"))?;
    if !obsolete.is_empty() {
        warnings.push(format!(
            "{key}: ignoring obsolete cipher suites that Lictor does not support: {}",
            obsolete.join(", ")
        ));
    }
    Ok(Some(suites))
}

/// Chooses the path of a TLS file or directory. `own` is the setting for one protocol, such as HTTPS. It overrides
/// `of_all`, the setting for all protocols.
fn path(own: &Option<String>, of_all: &Option<String>) -> Option<PathBuf> {
    own.as_ref().or(of_all.as_ref()).filter(|text| !text.is_empty()).map(PathBuf::from)
}

impl Tls {
    /// Returns whether the agent has a certificate for its peers, and requires one of them.
    pub(crate) const fn enforcement(&self) -> Enforcement {
        let has_ca = self.files.ca_file.is_some() || self.files.ca_path.is_some();
        let has_certificate = self.files.cert_file.is_some() || self.requested_names.is_some();
        Enforcement::new(self.is_enrolled || (has_ca && has_certificate), self.policy.verify_incoming)
    }

    /// Returns a `ca_path` that is ignored beside `ca_file`, although it holds a CA that `ca_file` lacks. Releases up to
    /// 0.7.0 trusted that CA. Reads the files.
    pub(crate) fn ignored_ca_path(&self) -> Option<&Path> {
        [&self.files, &self.https_files].into_iter().find_map(|files| {
            let (ca_file, ca_path) = files.ca_file.as_deref().zip(files.ca_path.as_deref())?;
            adds_to_ca_file(ca_path, ca_file).then_some(ca_path)
        })
    }

    /// Returns the settings that `/v1/agent/self` shows.
    pub(crate) fn shown(&self) -> TlsSettings {
        let text = |path: &Option<PathBuf>| path.as_ref().map_or_else(String::new, |path| path.display().to_string());
        TlsSettings {
            verify_incoming: self.policy.verify_incoming,
            verify_outgoing: self.policy.verify_outgoing,
            ca_file: text(&self.files.ca_file),
            cert_file: text(&self.files.cert_file),
            key_file: text(&self.files.key_file),
        }
    }
}

/// Parses a TLS version in either of Consul's spellings.
fn min_version(text: &str) -> Result<MinVersion, String> {
    match text {
        "tls12" | "TLSv1_2" | "TLS_AUTO" => Ok(MinVersion::Tls12),
        "tls13" | "TLSv1_3" => Ok(MinVersion::Tls13),
        "tls10" | "tls11" | "TLSv1_0" | "TLSv1_1" => {
            Err(format!("tls_min_version {text} is no longer secure: use tls12 or tls13"))
        }
        _ => Err(format!("tls_min_version must be tls12 or tls13, not \"{text}\"")),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::settings::ParsedFile;

    fn plan(object: &Value) -> Result<Tls, String> {
        let parsed = ParsedFile::of(object.as_object().unwrap())?;
        super::plan(&parsed.config, "dc1", "consul.", &mut Vec::new())
    }

    #[test]
    fn https_and_rpc_can_use_separate_files() {
        let tls = plan(&json!({ "ca_file": "ca", "cert_file": "c", "key_file": "k", "tls": {
            "https": { "cert_file": "web", "key_file": "web.key", "ca_file": "" },
            "internal_rpc": { "ca_path": "agents", "tls_min_version": "TLSv1_3" }
        } }))
        .unwrap();
        let path = |text: &str| Some(PathBuf::from(text));
        let https = Files { cert_file: path("web"), key_file: path("web.key"), ..Files::default() };
        assert_eq!(tls.https_files, https);
        assert_eq!(
            (tls.files.ca_file, tls.files.ca_path, tls.files.cert_file),
            (path("ca"), path("agents"), path("c"))
        );
        assert_eq!(tls.files.min_version, MinVersion::Tls13);
    }

    #[test]
    fn auto_encrypt_verifies_servers_and_is_overridden_by_cert_file() {
        let automatic = plan(&json!({ "auto_encrypt": { "tls": true }, "ca_file": "ca" })).unwrap();
        assert!(automatic.requested_names.is_some() && automatic.policy.verify_server_hostname == Some(true));
        let with_own = json!({ "auto_encrypt": { "tls": true }, "cert_file": "c", "key_file": "k" });
        assert_eq!(plan(&with_own).unwrap().requested_names, None);
    }

    #[test]
    fn verify_incoming_covers_all_ports_unless_overridden() {
        let verified = |object: Value| {
            let tls = plan(&object).unwrap();
            (tls.policy.verify_incoming, tls.verify_clients)
        };
        assert_eq!(verified(json!({})), (false, false));
        assert_eq!(verified(json!({ "verify_incoming": true })), (true, true));
        assert_eq!(verified(json!({ "verify_incoming_rpc": true })), (true, false));
        assert_eq!(verified(json!({ "verify_incoming_https": true })), (false, true));
        let apart =
            json!({ "tls": { "defaults": { "verify_incoming": true }, "https": { "verify_incoming": false } } });
        assert_eq!(verified(apart), (true, false));
    }

    #[test]
    fn verify_server_hostname_implies_verify_outgoing() {
        let policy = plan(&json!({ "verify_server_hostname": true })).unwrap().policy;
        assert!(policy.verify_outgoing && !policy.verify_incoming);
        assert_eq!(policy.server_name, "server.dc1.consul");

        for (settings, expected) in [(json!({}), None), (json!({ "verify_server_hostname": false }), Some(false))] {
            let policy = plan(&settings).unwrap().policy;
            assert_eq!((policy.verify_server_hostname, policy.requires_tls()), (expected, false));
        }
    }

    #[test]
    fn old_versions_are_refused() {
        let min = |text: &str| plan(&json!({ "tls_min_version": text })).map(|tls| tls.files.min_version);
        assert_eq!((min("tls12"), min("TLSv1_3")), (Ok(MinVersion::Tls12), Ok(MinVersion::Tls13)));
        assert!(min("tls10").unwrap_err().contains("no longer secure"));
        assert!(min("ssl3").unwrap_err().contains("must be tls12 or tls13"));
    }
}
