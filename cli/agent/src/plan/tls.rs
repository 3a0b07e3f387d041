//! TLS settings, from the keys of Consul up to 1.11 and from the `tls` object of later releases.

use std::path::PathBuf;

use lictor_http::TlsSettings;
use lictor_runtime::tls::{Files, MinVersion, Policy};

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
    if config.auto_encrypt_tls()? {
        if files.cert_file.is_none() || files.key_file.is_none() {
            return Err(
                "'auto_encrypt.tls' is not supported: create a certificate for each agent with 'lictor tls cert \
                 create', and set cert_file and key_file"
                    .to_owned(),
            );
        }
        warnings.push("auto_encrypt.tls has no effect: the agent uses the certificate in cert_file".to_owned());
    }
    let verify_all = config.verify_incoming()?;
    let verify_rpc = verify_all || config.verify_incoming_rpc()?;
    let verify_https = verify_all || config.verify_incoming_https()?;
    let verify_server_hostname = config.verify_server_hostname()?;
    let policy = Policy {
        verify_incoming: config.rpc_verify_incoming.unwrap_or(verify_rpc),
        verify_outgoing: config.verify_outgoing()? || verify_server_hostname,
        verify_server_hostname,
        server_name: format!("server.{datacenter}.{}", domain.trim_end_matches('.')),
    };
    Ok(Tls { files, https_files, policy, verify_clients: config.https_verify_incoming.unwrap_or(verify_https) })
}

/// Returns the purpose-specific path if it is set, and the default path otherwise.
fn path(own: &Option<String>, of_all: &Option<String>) -> Option<PathBuf> {
    own.as_ref().or(of_all.as_ref()).filter(|text| !text.is_empty()).map(PathBuf::from)
}

impl Tls {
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
    fn https_and_other_agents_may_have_files_of_their_own() {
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
    fn certificates_of_the_servers_making_are_refused_unless_there_is_one() {
        let alone = json!({ "auto_encrypt": { "tls": true } });
        assert!(plan(&alone).unwrap_err().contains("create a certificate for each agent"));
        let with_own = json!({ "auto_encrypt": { "tls": true }, "cert_file": "c", "key_file": "k" });
        assert!(plan(&with_own).is_ok());
    }

    #[test]
    fn verify_incoming_covers_all_ports_unless_one_is_set_apart() {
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
    fn verifying_servers_implies_verifying_all() {
        let policy = plan(&json!({ "verify_server_hostname": true })).unwrap().policy;
        assert!(policy.verify_outgoing && !policy.verify_incoming);
        assert_eq!(policy.server_name, "server.dc1.consul");
    }

    #[test]
    fn old_versions_are_refused() {
        let min = |text: &str| plan(&json!({ "tls_min_version": text })).map(|tls| tls.files.min_version);
        assert_eq!((min("tls12"), min("TLSv1_3")), (Ok(MinVersion::Tls12), Ok(MinVersion::Tls13)));
        assert!(min("tls10").unwrap_err().contains("no longer secure"));
        assert!(min("ssl3").unwrap_err().contains("must be tls12 or tls13"));
    }
}
