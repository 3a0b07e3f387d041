//! Loads the TLS certificates of a running agent, and replaces them on a reload.

use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::UNIX_EPOCH;

use lictor_core::status::Inspection;
use lictor_http::Hooks;
use lictor_http::listener::Handshake;
use lictor_runtime::CheckTls;
use lictor_runtime::enrollment::create_authority;
use lictor_runtime::identity::Identity;
use lictor_runtime::tls::{Acceptor, Authority, Files, Issued, Material, PeerTls, nested_ca_files};
use tracing::warn;

use crate::blocking::unblock;
use crate::plan::Plan;
use crate::plan::tls::Tls;
use crate::running::enrolled::{Enrolled, Loaded};
use crate::running::https;

/// The certificates in use. Clones share the same certificates.
#[derive(Clone)]
pub(crate) struct Certificates {
    /// The TLS state for connections between agents, or `None` if no TLS settings apply to them.
    pub(crate) peers: Option<PeerTls>,
    /// The TLS acceptor for the HTTPS API, or `None` if HTTPS is disabled.
    https: Option<Acceptor>,
    /// The certificate that the servers issue to this agent, or `None` if `auto_encrypt.tls` is not set.
    pub(crate) issued: Option<Arc<Issued>>,
    /// The identity of an enrolled agent, and the files that it completes.
    enrolled: Option<Arc<Enrolled>>,
    /// The certificates of health checks.
    pub(crate) checks: CheckTls,
    /// The validity periods of the loaded files.
    periods: Arc<Mutex<Inspection>>,
    /// The `ca_path` settings whose subdirectories the loaded files exclude.
    flat_ca_paths: Arc<Mutex<Vec<PathBuf>>>,
}

impl Certificates {
    /// Loads the certificates that the plan names, and checks that they satisfy the plan's settings.
    pub(crate) fn load(plan: &Plan) -> Result<Self, String> {
        Self::load_reporting(plan, &mut log_warning)
    }

    /// Loads and checks the certificates like [`load`](Self::load), but passes the warnings to `report`. They
    /// predict wrongly refused peers.
    pub(crate) fn load_reporting(plan: &Plan, report: &mut dyn FnMut(String)) -> Result<Self, String> {
        let Tls { policy, verify_clients, .. } = &plan.tls;
        let issued = plan.tls.requested_names.clone().map(Issued::new);
        let files = Loaded::new(plan, load(&plan.tls, !plan.https.is_empty(), issued.as_ref(), report)?);
        let enrolled = Enrolled::load(plan, &files)?;
        let loaded = files.completed(enrolled.as_deref());
        let Loaded { material, https_material, .. } = &loaded;
        let needs_server_name = plan.core.server && policy.verify_server_hostname == Some(true);
        if needs_server_name && let Some(why) = material.name_warning(&policy.server_name) {
            report(why);
        }

        // The configuration of a machine that has not enrolled yet can still be validated.
        let is_complete = enrolled.is_some() || !plan.tls.is_enrolled;
        let peers = (is_complete && uses_tls(&plan.tls)).then(|| PeerTls::new(policy.clone(), material)).transpose();
        let https = (is_complete && !plan.https.is_empty()).then(|| https_material.server(*verify_clients)).transpose();
        let checks = CheckTls::default();
        checks.replace(plan.checks_use_agent_tls.then_some(material));
        Ok(Self {
            checks,
            peers: peers.map_err(|error| error.to_string())?,
            https: https.map_err(|error| format!("HTTPS: {error}"))?.map(Acceptor::new),
            issued,
            enrolled,
            periods: Arc::new(Mutex::new(periods(&loaded))),
            flat_ca_paths: Arc::new(Mutex::new(flat_ca_paths(&plan.tls))),
        })
    }

    /// Fails if a `ca_path` has lost the certificates at its top level, so that skipped subdirectories would become
    /// trusted. This happens for a moment while a script replaces the files.
    fn check_ca_depth(&self, tls: &Tls) -> Result<(), String> {
        let flat = self.flat_ca_paths.lock().unwrap_or_else(PoisonError::into_inner);
        match lone_ca_paths(tls).find(|ca_path| flat.contains(ca_path) && !nested_ca_files(ca_path).is_empty()) {
            Some(ca_path) => Err(format!(
                "ca_path {} no longer has a certificate at its top level: restore one, or restart the agent to trust \
                 the subdirectories",
                ca_path.display()
            )),
            None => Ok(()),
        }
    }

    /// Fails if a server would lose the name that its datacenter verifies although no setting asks for that.
    fn check_server_name(&self, tls: &Tls, material: &Material) -> Result<(), String> {
        let is_automatic = tls.policy.verify_server_hostname.is_none() && tls.policy.requires_tls();
        let relies_on_name = is_automatic && self.peers.as_ref().is_some_and(PeerTls::relies_on_server_name);
        match material.name_warning(&tls.policy.server_name).filter(|_| relies_on_name) {
            Some(why) => Err(format!("{why}, or set verify_server_hostname to false on all agents first")),
            None => Ok(()),
        }
    }

    /// Returns the current state of the certificates.
    pub(crate) fn inspect(&self) -> Inspection {
        let mut inspection = self.periods.lock().unwrap_or_else(PoisonError::into_inner).clone();
        inspection.time_of_day = UNIX_EPOCH.elapsed().unwrap_or_default();
        if let Some(peers) = &self.peers {
            peers.inspect(&mut inspection);
        }
        if let Some(identity) = self.identity() {
            identity.inspect(&mut inspection);
        }
        inspection
    }

    /// Returns the identity of an enrolled agent.
    pub(crate) fn identity(&self) -> Option<&Arc<Identity>> {
        self.enrolled.as_ref().map(|enrolled| &enrolled.identity)
    }

    /// Lets an enrolled server create the CA for a rotation.
    pub(super) fn with_hooks(&self, hooks: Hooks) -> Hooks {
        let Some(identity) = self.identity().filter(|identity| identity.credentials().is_server) else { return hooks };
        let folder = identity.folder().clone();
        hooks.on_new_authority(move || {
            let folder = folder.clone();
            unblock(move || create_authority(&folder))
        })
    }

    /// Applies an enrolled agent's current credentials to new connections, together with the `reloaded` files if there
    /// are any. Reads no file, so a renewal neither applies nor suffers from a half-edited configuration.
    pub(super) fn install_credentials(&self, reloaded: Option<Loaded>) -> Result<(), String> {
        let Some(enrolled) = &self.enrolled else { return Ok(()) };
        // The lock keeps a reload from replacing renewed credentials with those that it has read before.
        let mut files = enrolled.files.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(reloaded) = reloaded {
            *files = reloaded;
        }
        self.stage(files.clone().completed(Some(enrolled))).map(|apply| apply())
    }

    /// Opens the certificate authority if `auto_encrypt.allow_tls` is set. This may write to the data directory.
    pub(crate) fn open_authority(&self, plan: &Plan) -> Result<(), String> {
        if let Some((peers, lifetime)) = self.peers.as_ref().zip(plan.tls.issued_lifetime) {
            peers.issue_with(Authority::open(plan.data_dir.as_deref(), lifetime).map_err(|error| error.to_string())?);
        }
        Ok(())
    }

    /// Requests a new certificate from the servers, if the agent uses `auto_encrypt.tls`.
    pub(crate) fn renew(&self) {
        if let Some(issued) = &self.issued {
            issued.renew();
        }
    }

    /// Loads and checks the certificates and the `verify_*` settings of a new plan, without changing anything. Returns a
    /// function that applies them to new connections.
    pub(crate) fn prepare(&self, plan: &Plan) -> Result<impl FnOnce() + Send + use<>, String> {
        // A reload must not change `auto_encrypt.tls`. If it disabled the setting, the agent would keep the issued
        // certificate but lose the server verification that the setting implies.
        let is_wanted = plan.tls.requested_names.is_some();
        if is_wanted != self.issued.is_some() {
            let change = if is_wanted { "enabled" } else { "disabled" };
            return Err(format!("auto_encrypt.tls cannot be {change} by a reload: restart the agent"));
        }
        if plan.tls.is_enrolled != self.enrolled.is_some() {
            return Err("enrollment cannot be enabled or disabled by a reload: restart the agent".to_owned());
        }
        // The files may change while they are read, so the check runs before and after.
        self.check_ca_depth(&plan.tls)?;
        let files = Loaded::new(plan, load(&plan.tls, self.https.is_some(), self.issued.as_ref(), &mut log_warning)?);
        self.check_ca_depth(&plan.tls)?;
        let flat = flat_ca_paths(&plan.tls);
        let loaded = files.clone().completed(self.enrolled.as_deref());
        if plan.core.server {
            self.check_server_name(&plan.tls, &loaded.material)?;
        }
        let apply = self.stage(loaded)?;
        let current = self.clone();
        Ok(move || {
            *current.flat_ca_paths.lock().unwrap_or_else(PoisonError::into_inner) = flat;
            if current.enrolled.is_none() {
                apply();
            } else if let Err(why) = current.install_credentials(Some(files)) {
                log_warning(format_args!("cannot apply the reloaded TLS settings: {why}"));
            }
        })
    }

    /// Builds the TLS configurations for `loaded`, and returns a function that applies them to new connections.
    fn stage(&self, loaded: Loaded) -> Result<impl FnOnce() + Send + use<>, String> {
        let Loaded { tls, material, https_material, .. } = &loaded;
        let https = self.https.clone().map(|acceptor| Ok((acceptor, https_material.server(tls.verify_clients)?)));
        let https = https.transpose().map_err(|error: lictor_runtime::tls::Error| format!("HTTPS: {error}"))?;
        let peers = self.peers.as_ref().map(|peers| peers.prepare(&tls.policy, material));
        let replace_peers = peers.transpose().map_err(|error| error.to_string())?;
        let current = self.clone();
        Ok(move || {
            current.checks.replace(loaded.checks_use_agent_tls.then_some(&loaded.material));
            *current.periods.lock().unwrap_or_else(PoisonError::into_inner) = periods(&loaded);
            if let Some(replace) = replace_peers {
                replace();
            }
            if let Some((acceptor, config)) = https {
                acceptor.replace(config);
            }
        })
    }

    /// Returns whether `plan` requires a restart. This is the case if the plan enables TLS between agents and this
    /// agent started without TLS.
    pub(crate) fn needs_restart_for(&self, plan: &Plan) -> bool {
        self.peers.is_none() && uses_tls(&plan.tls)
    }

    /// Returns the TLS handshake handler for the HTTPS listener, or `None` if HTTPS is disabled.
    pub(crate) fn handshake(&self) -> Option<Handshake> {
        self.https.clone().map(https::handshake)
    }
}

fn periods(Loaded { tls, material, https_material, .. }: &Loaded) -> Inspection {
    let mut inspection = Inspection::default();
    inspection.certificate = material.validity();
    inspection.https_certificate = https_material.validity().filter(|https| Some(*https) != inspection.certificate);
    // An enrolled agent's certificate always expires within days. Only an overdue renewal deserves a warning.
    inspection.certificate.take_if(|_| tls.is_enrolled);
    inspection.ca = material.ca_validity().into_iter().chain(https_material.ca_validity()).min();
    inspection
}

/// Returns the `ca_path` settings that have no `ca_file` beside them.
fn lone_ca_paths(tls: &Tls) -> impl Iterator<Item = &PathBuf> {
    [&tls.files, &tls.https_files].into_iter().filter(|files| files.ca_file.is_none()).flat_map(|files| &files.ca_path)
}

fn flat_ca_paths(tls: &Tls) -> Vec<PathBuf> {
    lone_ca_paths(tls).filter(|ca_path| nested_ca_files(ca_path).is_empty()).cloned().collect()
}

fn log_warning(warning: impl std::fmt::Display) {
    warn!("agent: {warning}");
}

/// Returns whether any setting configures TLS between agents.
fn uses_tls(Tls { files, policy, .. }: &Tls) -> bool {
    *files != Files::default() || policy.requires_tls()
}

/// Loads and returns two sets of certificates: one for connections between agents, and one for HTTPS.
fn load(
    tls: &Tls,
    serves_https: bool,
    issued: Option<&Arc<Issued>>,
    report: &mut dyn FnMut(String),
) -> Result<(Material, Material), String> {
    let Tls { files, https_files, suites, https_suites, .. } = tls;
    let material = load_files(files, report)?;
    let is_shared = files == https_files || !serves_https;
    let https_material = if is_shared { material.clone() } else { load_files(https_files, report)? };
    let complete = |material: Material, suites| material.with_cipher_suites(suites).with_issued(issued.cloned());
    let (material, https_material) =
        (complete(material, suites.clone()), complete(https_material, https_suites.clone()));
    let mut skipped: Vec<_> = [&material, &https_material]
        .into_iter()
        .filter_map(Material::ca_path_warning)
        .map(ToString::to_string)
        .collect();
    skipped.dedup();
    skipped.into_iter().for_each(&mut *report);
    if let Some(why) = material.cipher_suite_warning() {
        report(format!("TLS between agents: {why}"));
    }
    if let Some(why) = https_material.cipher_suite_warning().filter(|_| serves_https) {
        report(format!("HTTPS: {why}"));
    }
    Ok((material, https_material))
}

fn load_files(files: &Files, report: &mut dyn FnMut(String)) -> Result<Material, String> {
    let material = Material::load(files).map_err(|error| error.to_string())?;
    if let Some((why, file)) = material.warning().zip(files.cert_file.as_ref()) {
        report(format!("peers and clients will reject the certificate {}: {why}", file.display()));
    }
    Ok(material)
}
