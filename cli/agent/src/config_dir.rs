//! Reads a configuration directory for `lictor init` and `lictor enroll`, which check their settings before they write.

use std::path::Path;

use crate::configtest::Placement;
use crate::plan::Plan;
use crate::settings::{PartialConfig, files};

/// The merged settings of a configuration directory. `Debug` omits them, because they may contain keys and tokens.
#[derive(Clone, Default)]
pub struct ConfigDir(PartialConfig);

impl std::fmt::Debug for ConfigDir {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("ConfigDir")
    }
}

impl ConfigDir {
    /// Reads a directory. A missing one has no settings.
    ///
    /// # Errors
    /// Fails if a file is unreadable or invalid.
    pub fn read(directory: &Path) -> Result<Self, String> {
        if !directory.exists() {
            return Ok(Self::default());
        }
        if !directory.is_dir() {
            return Err(format!("{} is not a directory: choose another -config-dir", directory.display()));
        }
        files::read(&[directory.to_owned()], None).map(|files| Self(files.config))
    }

    /// Reads a directory as if it also contained the HCL file `name` with this text.
    ///
    /// # Errors
    /// Fails like [`read`](Self::read).
    pub fn read_with_draft(directory: &Path, name: &str, text: &str) -> Result<Self, String> {
        files::read_with_draft(directory, name, text).map(|files| Self(files.config))
    }

    /// Returns whether the files set `enrollment.enabled`.
    #[must_use]
    pub fn enables_enrollment(&self) -> bool {
        self.0.enrollment_enabled == Some(true)
    }

    /// Returns the files' `data_dir`.
    #[must_use]
    pub fn data_dir(&self) -> Option<&str> {
        given(self.0.data_dir.as_deref())
    }

    /// Returns the files' `node_name`.
    #[must_use]
    pub fn node_name(&self) -> Option<&str> {
        given(self.0.node_name.as_deref())
    }

    /// Returns the files' `client_addr`, without expanding a template.
    #[must_use]
    pub fn client_addr(&self) -> Option<&str> {
        given(self.0.client_addr.as_deref())
    }

    /// Returns the files' `datacenter`.
    #[must_use]
    pub fn datacenter(&self) -> Option<&str> {
        given(self.0.datacenter.as_deref())
    }

    /// Returns the files' `domain`.
    #[must_use]
    pub fn domain(&self) -> Option<&str> {
        given(self.0.domain.as_deref())
    }

    /// Returns the keys with which the files would found a cluster, or choose its gossip key.
    #[must_use]
    pub fn manual_setup_keys(&self) -> Vec<&'static str> {
        let all = [
            ("bootstrap", self.0.bootstrap == Some(true)),
            ("bootstrap_expect", self.0.bootstrap_expect.is_some_and(|count| count > 0)),
            ("encrypt", given(self.0.encrypt.as_deref()).is_some()),
        ];
        all.into_iter().filter_map(|(key, is_set)| is_set.then_some(key)).collect()
    }

    /// Returns these settings, overridden by those in an HCL text.
    ///
    /// # Errors
    /// Fails if the text is invalid.
    pub fn overlaid(&self, text: &str) -> Result<Self, String> {
        Ok(Self(self.0.clone().overlaid(parse(text)?)))
    }

    /// Returns the keys that an HCL text would set or change.
    ///
    /// # Errors
    /// Fails if the text is invalid.
    pub fn changed_by(&self, text: &str) -> Result<Vec<String>, String> {
        Ok(self.0.changed(&self.overlaid(text)?.0))
    }

    /// Returns the keys to which the files and an HCL text give different values.
    ///
    /// # Errors
    /// Fails if the text is invalid.
    pub fn conflicts_with(&self, text: &str) -> Result<Vec<String>, String> {
        Ok(parse(text)?.overlaid(self.0.clone()).changed(&self.overlaid(text)?.0))
    }

    /// Returns the name and the addresses that the agent would have. Ignores any identity in the data directory, which
    /// the caller is about to replace.
    ///
    /// # Errors
    /// Fails if the agent would not start with these settings.
    pub fn placement(&self) -> Result<Placement, String> {
        // An unreadable directory is reported when the caller writes to it.
        let survey = self.data_dir().and_then(|path| {
            lictor_runtime::survey(path.as_ref(), &self.datacenter().unwrap_or_default().to_lowercase()).ok()
        });
        let plan = Plan::for_directory(self.0.clone(), survey.unwrap_or_default())?;
        if let Some(why) = plan.start_error {
            return Err(why);
        }

        let placement = Placement::new(plan);
        placement.config.check().map_err(|why| why.to_string())?;
        Ok(placement)
    }
}

fn given(value: Option<&str>) -> Option<&str> {
    value.filter(|value| !value.is_empty())
}

fn parse(text: &str) -> Result<PartialConfig, String> {
    files::read_hcl_fragments(&[text.to_owned()]).map(|files| files.config)
}
