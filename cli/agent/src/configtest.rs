//! Validates configuration files without starting an agent.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use lictor_core::check_run::CheckSettings;
use lictor_core::config::Config;
use lictor_core::migration::survey::Survey;
use lictor_runtime::CheckTls;
use lictor_runtime::dns::Soa;

use crate::plan::enrollment::Enrollment;
use crate::plan::{Address, Plan};
use crate::running::Certificates;
use crate::settings::files::{self, Format};
use crate::settings::{Ambiguity, find_ambiguities};
use crate::settings::{PartialConfig, Secrets};

/// Validates configuration files and directories as the agent does at startup, and returns the warnings. `format` is
/// the value of `-config-format`. `data_dir` overrides the files' data directory, which is only read.
///
/// # Errors
///
/// Returns a message for the user if a file is unreadable or the configuration is invalid.
pub fn validate(paths: &[PathBuf], format: &str, data_dir: Option<String>) -> Result<Vec<String>, String> {
    load_with(paths, format, data_dir).map(|loaded| loaded.warnings)
}

/// Returns the engine's configuration, without the node ID and the ports that an agent determines at startup.
///
/// # Errors
///
/// Fails like [`validate`].
pub fn engine_config(paths: &[PathBuf], format: &str) -> Result<Config, String> {
    load(paths, format).map(|loaded| loaded.plan.core)
}

/// Returns those warnings of [`validate`] that predict failed TLS connections, or other trusted CAs than Consul's.
///
/// # Errors
///
/// Fails like [`validate`].
pub fn certificate_faults(paths: &[PathBuf], format: &str) -> Result<Vec<String>, String> {
    load(paths, format).map(|loaded| loaded.certificate_faults)
}

/// Returns the settings and the certificates with which an agent would run its checks.
///
/// # Errors
///
/// Fails like [`validate`].
pub fn check_options(paths: &[PathBuf], format: &str) -> Result<(CheckSettings, CheckTls), String> {
    let Loaded { plan, .. } = load(paths, format)?;
    Ok((plan.checks, Certificates::load_reporting(&plan, &mut drop)?.checks))
}

/// The name and the addresses that an agent would have on this machine.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Placement {
    /// The engine's configuration, with the advertised addresses and ports.
    pub config: Config,
    /// The TCP listeners for HTTP.
    pub http: Vec<SocketAddr>,
    /// The TCP listeners for HTTPS.
    pub https: Vec<SocketAddr>,
    /// The listeners for DNS.
    pub dns: Vec<SocketAddr>,
}

impl Placement {
    pub(crate) fn new(plan: Plan) -> Self {
        Self {
            config: plan.planned_config(),
            http: plan.http.iter().filter_map(Address::tcp).collect(),
            https: plan.https.iter().filter_map(Address::tcp).collect(),
            dns: plan.dns.addresses,
        }
    }
}

/// Returns the name and the addresses that an agent would have on this machine.
///
/// # Errors
///
/// Fails like [`validate`]. If the agent cannot start on this machine, fails with the warning that `validate` returns.
pub fn placement(paths: &[PathBuf], format: &str) -> Result<Placement, String> {
    let Loaded { plan, cannot_start, .. } = load(paths, format)?;
    if let Some(why) = cannot_start {
        return Err(why);
    }
    Ok(Placement::new(plan))
}

/// Lictor's reading of the settings that can mean something else to Consul.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Interpretation {
    /// The engine's configuration.
    pub config: Config,
    /// The first key of each setting that the files contain.
    pub given_keys: Vec<&'static str>,
    /// The addresses that the agent joins without retries, in its own datacenter.
    pub start_join: Vec<String>,
    /// The addresses that the agent joins without retries, in other datacenters.
    pub start_join_wan: Vec<String>,
    /// The timers of the SOA record.
    pub soa: Soa,
    /// Whether HTTPS clients need a certificate.
    pub verifies_https: bool,
    /// Whether other agents need a certificate.
    pub verifies_rpc: bool,
    /// The keys and files that Consul reads differently.
    pub ambiguities: Vec<Ambiguity>,
}

/// Returns Lictor's reading of the settings that can mean something else to Consul.
///
/// # Errors
///
/// Fails like [`validate`].
pub fn interpretation(paths: &[PathBuf], format: &str) -> Result<Interpretation, String> {
    let plan = load(paths, format)?.plan;
    Ok(Interpretation {
        given_keys: plan.given.0.given_keys(),
        start_join: plan.start_join,
        start_join_wan: plan.wan.map_or_default(|wan| wan.start_join),
        soa: plan.dns.soa,
        verifies_https: plan.tls.verify_clients,
        verifies_rpc: plan.tls.policy.verify_incoming,
        ambiguities: find_ambiguities(paths, Format::parse(format)?)?,
        config: plan.core,
    })
}

/// A valid configuration.
struct Loaded {
    plan: Plan,
    /// The warning that this machine has no address to advertise. `plan` then has a placeholder.
    cannot_start: Option<String>,
    warnings: Vec<String>,
    certificate_faults: Vec<String>,
}

fn load(paths: &[PathBuf], format: &str) -> Result<Loaded, String> {
    load_with(paths, format, None)
}

fn load_with(paths: &[PathBuf], format: &str, data_dir: Option<String>) -> Result<Loaded, String> {
    let mut files = files::read(paths, Format::parse(format)?)?;
    let mut config = files.config.overlaid(Secrets::from_environment().read(&mut files.warnings)?);
    config.data_dir = data_dir.or(config.data_dir);
    // The agent may get its data directory on the command line, or resolve a relative path in another working directory.
    let has_directory = config.data_dir.as_ref().map(Path::new).is_some_and(|path| path.is_absolute() || path.exists());
    config.data_dir.get_or_insert_with(|| ".".to_owned());
    let plan_for = |config: PartialConfig| {
        if has_directory {
            return Plan::of(config);
        }
        let is_detected = config.advertise_addr.is_none();
        let plan = Plan::for_directory(config, Survey::default())?;
        // The agent may not be new, so an address that this machine happens to have is no reason to refuse the files.
        if is_detected && plan.peer_addresses.bind.is_unspecified() {
            plan.check_advertised(&mut Vec::new())?;
        }
        Ok(plan)
    };
    let mut cannot_start = None;
    let mut plan = plan_for(config.clone()).or_else(|why| {
        // Files are often validated on a different machine, such as a build container without a network.
        config.advertise_addr.get_or_insert_with(|| "127.0.0.1".into());
        cannot_start = Some(format!("an agent with this configuration cannot start on this machine: {why}"));
        plan_for(config)
    })?;
    plan.warnings.extend(cannot_start.clone());
    if !Secrets::from_environment().has_join_token() {
        plan.warnings.extend(plan.enrollment.as_ref().and_then(Enrollment::obstacle));
    }
    if let Some(why) = plan.start_error {
        return Err(why);
    }

    let mut certificate_faults = Vec::new();
    let certificates = Certificates::load_reporting(&plan, &mut |warning| certificate_faults.push(warning))?;
    let inspection = certificates.inspect();
    let mut warnings = [files.warnings, plan.warnings.clone(), certificate_faults.clone()].concat();
    let settings = &plan.core.settings;
    let is_alone = (settings.bootstrap || settings.bootstrap_expect == 1) && plan.core.gossip.retry_join.is_empty();
    let conditions = inspection.conditions().into_iter().chain(inspection.own_lockout(plan.core.server && !is_alone));
    let is_enrolled = plan.tls.is_enrolled;
    warnings
        .extend(conditions.map(|condition| condition.describe_for("this agent", is_enrolled, inspection.time_of_day)));
    Ok(Loaded { plan, cannot_start, warnings, certificate_faults })
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn files_are_validated_as_at_startup() {
        let validated = |text: &str| {
            let file = tempfile::NamedTempFile::new().unwrap();
            fs::write(file.path(), text).unwrap();
            validate(&[file.path().to_owned()], "", None)
        };
        assert_eq!(validated(r#"{"node_name": "a", "bind_addr": "127.0.0.1"}"#), Ok(vec![]));
        let warnings =
            validated(r#"{"server": true, "Bootstrap": true, "bootstrap_expect": 1, "bind_addr": "127.0.0.1"}"#);
        assert!(warnings.unwrap().iter().any(|warning| warning.contains("the same as Bootstrap mode")));
        for (text, why) in [
            (r#"{"datacenter": "Old Town"}"#, "Datacenter must be alpha-numeric"),
            (r#"{"acl_default_policy": "maybe"}"#, "Unsupported default ACL policy: maybe"),
            (r#"{"log_level": "loud"}"#, "Invalid log level"),
            (r#"{"retry_join": ["provider=aws tag_key=a"]}"#, "cannot join"),
            (r#"{"retry_join": ["provder=aws secret_access_key=hunter2"]}"#, "name is missing"),
            (r#"{"retry_join": ["provider=aws secret_access_key=hunter2", {}]}"#, "must be a list"),
            (r#"{"services": [{"id": "mail-1"}]}"#, "Failed to register service 'mail-1': Service name missing"),
        ] {
            let error = validated(text).unwrap_err();
            assert!(error.contains(why) && !error.contains("hunter2"), "{text}: {error}");
        }
    }
}
