//! The program under test, and everything that the user has asked to run with it.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs::Permissions;
use std::path::{Path, PathBuf};

use super::judge::Settings;
use super::text::read_file;

#[derive(Clone, Debug)]
pub(super) struct Program {
    pub(super) command: Vec<OsString>,
    /// The shell commands of the roles other than [`Role::Copy`].
    pub(super) scripts: BTreeMap<Role, String>,
    pub(super) templates: Vec<Template>,
    /// The name of each service that the test provides, and its initial number of instances.
    pub(super) services: Vec<(String, usize)>,
    /// The keys that the test changes, with their values.
    pub(super) keys: Vec<(String, Vec<String>)>,
    /// The folder of `--keep-logs`.
    pub(super) logs: Option<PathBuf>,
    pub(super) settings: Settings,
}

/// The purpose of a process. Except for `Copy`, each role is named after its option.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, clap::ValueEnum)]
pub(super) enum Role {
    Copy,
    Ready,
    ActsIf,
    View,
    Workload,
    Setup,
    Check,
}

/// A file that each copy gets in its home folder, with the placeholders filled in.
#[derive(Clone, Debug)]
pub(super) struct Template {
    pub(super) name: OsString,
    pub(super) text: String,
    pub(super) permissions: Permissions,
}

impl Template {
    pub(super) fn load(path: &Path) -> Result<Self, String> {
        let text = read_file(path, "a template")?.replace("\r\n", "\n");
        let metadata = path.metadata().map_err(|why| format!("cannot read {}: {why}", path.display()))?;
        Ok(Self { name: path.file_name().unwrap_or_default().to_owned(), text, permissions: metadata.permissions() })
    }
}
