//! Combines the certificates from an agent's files with the credentials that the agent has received by enrollment.

use std::sync::{Arc, Mutex};

use lictor_runtime::identity::Identity;
use lictor_runtime::tls::Material;

use crate::plan::Plan;
use crate::plan::tls::Tls;

/// The TLS settings, and the certificates that were loaded for them.
#[derive(Clone)]
pub(super) struct Loaded {
    pub(super) tls: Tls,
    /// The certificates for connections between agents.
    pub(super) material: Material,
    pub(super) https_material: Material,
    pub(super) checks_use_agent_tls: bool,
}

impl Loaded {
    pub(super) fn new(plan: &Plan, (material, https_material): (Material, Material)) -> Self {
        Self { tls: plan.tls.clone(), material, https_material, checks_use_agent_tls: plan.checks_use_agent_tls }
    }

    /// Adds the current certificate and CAs of an enrolled agent. Separate CAs for HTTPS clients stay the only ones.
    pub(super) fn completed(self, enrolled: Option<&Enrolled>) -> Self {
        let Some(Enrolled { identity, .. }) = enrolled else { return self };
        let Tls { files, https_files, .. } = &self.tls;
        let has_no_cas = https_files.ca_file.is_none() && https_files.ca_path.is_none();
        let shares_cas = https_files.ca_file == files.ca_file && https_files.ca_path == files.ca_path;
        Self {
            material: identity.complete(self.material, true),
            https_material: identity.complete(self.https_material, has_no_cas || shares_cas),
            ..self
        }
    }
}

/// The sources of an enrolled agent's certificates.
pub(super) struct Enrolled {
    pub(super) identity: Arc<Identity>,
    /// The certificates from files, as of the start or the last reload.
    pub(super) files: Mutex<Loaded>,
}

impl Enrolled {
    /// Loads the agent's identity. Returns `None` if the plan has found none.
    pub(super) fn load(plan: &Plan, files: &Loaded) -> Result<Option<Arc<Self>>, String> {
        let Some(enrollment) = plan.enrollment.as_ref().filter(|found| found.credentials.is_some()) else {
            return Ok(None);
        };
        let identity = Identity::load(&enrollment.folder).map_err(|error| error.to_string())?;
        let identity = identity.ok_or("the identity was deleted during the start: enroll again")?;
        Ok(Some(Arc::new(Self { identity, files: Mutex::new(files.clone()) })))
    }
}
