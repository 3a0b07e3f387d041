//! The sources of an agent's settings, which are read at startup and again on each reload.

use std::path::PathBuf;

use crate::plan::Plan;
use crate::plan::sources::Sources;
use crate::settings::files::{self, Format};
use crate::settings::{PartialConfig, Secrets};

/// The sources of the settings, in order of increasing precedence.
#[derive(Clone, Debug, Default)]
pub(crate) struct Inputs {
    /// Overrides for the built-in defaults.
    pub(crate) defaults: PartialConfig,
    /// Configuration files and directories.
    pub(crate) files: Vec<PathBuf>,
    /// The value of `-config-format`.
    pub(crate) format: String,
    /// The secrets from the environment.
    pub(crate) secrets: Secrets,
    /// The settings from command-line options.
    pub(crate) options: PartialConfig,
    /// HCL fragments.
    pub(crate) hcl: Vec<String>,
}

impl Inputs {
    /// Reads the configuration files, merges them with the other settings, and builds the agent's `Plan`. This call may
    /// block.
    pub(crate) fn plan(&self) -> Result<Plan, String> {
        let format = Format::parse(&self.format)?;
        let sources = Sources::of(&self.files, format).with_secrets(self.secrets.files());
        let mut files = files::read(&self.files, format)?;
        files.config = files.config.overlaid(self.secrets.read(&mut files.warnings)?);
        let fragments = files::read_hcl_fragments(&self.hcl)?;
        let mut config = self.merged(files.config, fragments.config);
        self.secrets.complete_watches(&mut config, &mut files.warnings)?;
        let mut plan = Plan::of(config)?;
        plan.sources = sources.with_certificates(&plan.tls);
        plan.warnings.extend(files.warnings.into_iter().chain(fragments.warnings));
        Ok(plan)
    }

    /// Returns whether `log_json` is set. Ignores any part of the configuration that cannot be read.
    pub(crate) fn wants_json_log(&self) -> bool {
        let files = files::read(&self.files, Format::parse(&self.format).unwrap_or_default()).unwrap_or_default();
        let fragments = files::read_hcl_fragments(&self.hcl).unwrap_or_default();
        self.merged(files.config, fragments.config).log_json == Some(true)
    }

    fn merged(&self, files: PartialConfig, fragments: PartialConfig) -> PartialConfig {
        self.defaults.clone().overlaid(files).overlaid(self.options.clone()).overlaid(fragments)
    }
}
