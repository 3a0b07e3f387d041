//! A user's configuration files, made safe to simulate.
//!
//! The files keep their structure, so the agent's own parser judges them. Only this module reads the originals. It
//! replaces their secrets, paths and addresses, so none of those can reach a run or its report.

mod overrides;
mod rules;

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::Read as _;
use std::path::{Path, PathBuf};

use lictor_core::hcl::{self, Tree};
use lictor_core::text_file;
pub(crate) use overrides::Overrides;
use rules::Action;
use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::layout;

/// The placeholder for a host's directory, in the texts of a [`ConfigFile`].
pub(crate) const HOST_DIRECTORY: &str = "@host-directory@";

/// The maximum size of a file, as in the agent.
const MAX_BYTES: u64 = 64 << 20;

/// The configurations of the servers and of the client agents. A list is empty if the user has given no files.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct UserConfigs {
    pub(crate) servers: Vec<ConfigFile>,
    pub(crate) client_agents: Vec<ConfigFile>,
    pub(crate) features: Features,
    /// The `performance.raft_multiplier` in the servers' files.
    pub(crate) raft_multiplier: Option<u32>,
}

/// One file, converted to JSON.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct ConfigFile {
    /// The name of the original.
    pub(crate) name: String,
    pub(crate) json: String,
}

/// What the files enable that the other agents and the clients must use too.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Features {
    pub(crate) acl: bool,
    pub(crate) gossip_key: bool,
    pub(crate) tls: bool,
    pub(crate) https: bool,
}

/// Rewrites the files of one role.
#[derive(Default)]
struct Rewriter {
    /// The last scalar value of each setting, by its dotted name in lowercase.
    values: BTreeMap<String, Tree>,
    /// The names of the changed settings, by the description of the change.
    changes: BTreeMap<&'static str, BTreeSet<String>>,
}

impl UserConfigs {
    /// Reads files and directories. Also returns lines that list what was replaced or left out, without any value.
    pub(crate) fn load(servers: &[PathBuf], client_agents: &[PathBuf]) -> Result<(Self, Vec<String>), String> {
        let mut configs = Self::default();
        let mut lines = Vec::new();
        let roles = [
            ("--config", servers, &mut configs.servers),
            ("--client-config", client_agents, &mut configs.client_agents),
        ];
        for (option, paths, files) in roles {
            let mut rewriter = Rewriter::default();
            for path in paths {
                for file in list_files(path)? {
                    let name = file.file_name().unwrap_or_default().to_string_lossy().into_owned();
                    let tree = rewriter.rewrite(read(&file)?, "").unwrap_or(Tree::Null);
                    files.push(ConfigFile { name, json: to_json(&tree) });
                }
            }
            files.extend(rewriter.stand_in_for_enrollment());
            rewriter.add_features(&mut configs.features);
            if option == "--config" {
                configs.raft_multiplier = rewriter.raft_multiplier();
            }
            for (change, names) in rewriter.changes {
                lines.push(format!("{option}: {change}: {}", Vec::from_iter(names).join(", ")));
            }
        }
        if configs.features.acl {
            lines.push(
                "note: all agents get the simulation's own tokens, so a pass says nothing about yours".to_owned(),
            );
        }
        if !lines.is_empty() {
            lines.push("note: the settings above are not checked; `lictor validate` checks them".to_owned());
        }
        Ok((configs, lines))
    }

    pub(crate) const fn is_empty(&self) -> bool {
        self.servers.is_empty() && self.client_agents.is_empty()
    }
}

/// Returns the paths for the servers and those for the client agents, if `paths` must configure both.
///
/// Both get all paths, unless some files set `server` to true and others to false. Such a file then goes only to its role.
pub(crate) fn divide_by_role(paths: &[PathBuf]) -> Result<(Vec<PathBuf>, Vec<PathBuf>), String> {
    let mut files = Vec::new();
    for path in paths {
        for file in list_files(path)? {
            let mut rewriter = Rewriter::default();
            rewriter.remember(&read(&file)?, "");
            files.push((file, rewriter.values.get("server").map(is_on)));
        }
    }

    let has_role = |is_server| files.iter().any(|(_, role)| *role == Some(is_server));
    if !has_role(true) || !has_role(false) {
        return Ok((paths.to_vec(), paths.to_vec()));
    }
    let files_for = |is_server: bool| {
        let own = files.iter().filter(|(_, role)| role.is_none_or(|role| role == is_server));
        own.map(|(file, _)| file.clone()).collect()
    };
    Ok((files_for(true), files_for(false)))
}

/// Returns `path`, or the configuration files in that directory, in the order in which the agent reads them.
fn list_files(path: &Path) -> Result<Vec<PathBuf>, String> {
    let unreadable = |why: std::io::Error| format!("cannot read {}: {why}", path.display());
    if !fs::metadata(path).map_err(unreadable)?.is_dir() {
        return Ok(vec![path.to_owned()]);
    }
    let entries = fs::read_dir(path).and_then(Iterator::collect::<Result<Vec<_>, _>>).map_err(unreadable)?;
    let has_content = |file: &PathBuf| fs::metadata(file).is_ok_and(|found| found.is_file() && found.len() > 0);
    let mut files: Vec<PathBuf> =
        entries.iter().map(fs::DirEntry::path).filter(|file| has_format(file)).filter(has_content).collect();
    files.sort();
    if files.is_empty() {
        return Err(format!("{} has no file whose name ends in .json or .hcl", path.display()));
    }
    Ok(files)
}

/// Returns whether an agent would read a file of this name in a configuration directory.
pub(crate) fn has_format(file: &Path) -> bool {
    file.extension()
        .is_some_and(|extension| ["json", "hcl"].iter().any(|format| extension.eq_ignore_ascii_case(format)))
}

/// Parses a file. The parsers' messages can quote a secret, so the error gives only the line.
fn read(file: &Path) -> Result<Tree, String> {
    let name = file.display();
    let mut bytes = Vec::new();
    let size = File::open(file).and_then(|open| open.take(MAX_BYTES + 1).read_to_end(&mut bytes));
    if size.map_err(|why| format!("cannot read {name}: {why}"))? as u64 > MAX_BYTES {
        return Err(format!("{name} is larger than {} MiB, the limit for a configuration file", MAX_BYTES >> 20));
    }
    let text = text_file::decode(&bytes).map_err(|why| format!("cannot read {name}: {why}"))?;
    let text = text_file::str_without_bom(&text);
    let parsed = if text.trim_start().starts_with('{') {
        serde_json::from_str(text).map_err(|error| error.line())
    } else {
        hcl::check_line_ends(text).and_then(|()| hcl::read_config(text)).map_err(|error| error.line)
    };
    parsed.map_err(|line| format!("{name} has a syntax error in line {line}: `lictor validate` gives the details"))
}

/// Formats a tree as JSON. Repeated keys stay, because the agent merges them.
fn to_json(tree: &Tree) -> String {
    let joined = |parts: Vec<String>| parts.join(",");
    match tree {
        Tree::Null => "null".to_owned(),
        Tree::Bool(value) => value.to_string(),
        Tree::Number(number) => number.to_string(),
        Tree::Text(text) => json!(text).to_string(),
        Tree::List(items) => format!("[{}]", joined(items.iter().map(to_json).collect())),
        Tree::Fields(fields) => {
            let fields = fields.iter().map(|(key, value)| format!("{}:{}", json!(key), to_json(value)));
            format!("{{{}}}", joined(fields.collect()))
        }
    }
}

impl Rewriter {
    /// Returns the value that the simulation uses for the setting `name`, or `None` to remove the setting.
    fn rewrite(&mut self, tree: Tree, name: &str) -> Option<Tree> {
        self.remember(&tree, name);
        let label = name.escape_debug().to_string();
        let (change, label, replacement) = match rules::action(name, &tree) {
            Action::Keep => return Some(self.rewrite_children(tree, name)),
            Action::Remove(change) => (change, label, None),
            Action::RemoveCheck(change, field) => (change, format!("each {label} with `{field}`"), None),
            Action::Replace(change, text) => (change, label, Some(Tree::Text(text))),
        };
        self.changes.entry(change).or_default().insert(label);
        replacement
    }

    fn rewrite_children(&mut self, tree: Tree, name: &str) -> Tree {
        match tree {
            Tree::List(items) => Tree::List(items.into_iter().filter_map(|item| self.rewrite(item, name)).collect()),
            Tree::Fields(fields) => {
                let rewrite =
                    |(key, value): (String, Tree)| Some((key.clone(), self.rewrite(value, &below(name, &key))?));
                Tree::Fields(fields.into_iter().filter_map(rewrite).collect())
            }
            scalar => scalar,
        }
    }

    /// Notes the scalar values in a tree, including those that will be removed.
    fn remember(&mut self, tree: &Tree, name: &str) {
        match tree {
            Tree::List(items) => items.iter().for_each(|item| self.remember(item, name)),
            Tree::Fields(fields) => fields.iter().for_each(|(key, value)| self.remember(value, &below(name, key))),
            scalar => drop(self.values.insert(name.to_owned(), scalar.clone())),
        }
    }

    fn is_enrolled(&self) -> bool {
        self.values.get("enrollment.enabled").is_some_and(is_on)
    }

    /// Returns a file with the protection that enrollment implies, if the files enable it. A simulated agent has no
    /// identity in its data directory.
    fn stand_in_for_enrollment(&self) -> Option<ConfigFile> {
        if !self.is_enrolled() {
            return None;
        }
        let path = |path: &str| format!("{HOST_DIRECTORY}/{path}");
        let certificates = json!({
            "ca_file": path(layout::CA_FILE),
            "cert_file": path(layout::CERT_FILE),
            "key_file": path(layout::KEY_FILE),
        });
        let verification = json!({ "verify_incoming": true, "verify_outgoing": true, "verify_server_hostname": true });
        let mut settings = json!({
            "encrypt": layout::GOSSIP_KEY,
            "tls": { "defaults": certificates, "internal_rpc": verification },
        });
        if !["acl.default_policy", "acl_default_policy"].iter().any(|name| self.values.contains_key(*name)) {
            settings["acl"] = json!({ "default_policy": "deny" });
        }
        Some(ConfigFile { name: "enrollment".to_owned(), json: settings.to_string() })
    }

    fn raft_multiplier(&self) -> Option<u32> {
        let multiplier = match self.values.get("performance.raft_multiplier")? {
            Tree::Number(number) => number.as_i64()?.try_into().ok(),
            Tree::Text(text) => text.parse().ok(),
            _ => None,
        };
        multiplier.filter(|multiplier| *multiplier > 0)
    }

    fn add_features(&self, features: &mut Features) {
        let has =
            |matches: &dyn Fn(&str) -> bool| self.values.iter().any(|(name, value)| matches(name) && is_on(value));
        features.acl |= self.is_enrolled() || has(&|name| ["acl.enabled", "acl_datacenter"].contains(&name));
        features.gossip_key |= self.is_enrolled() || has(&|name| name == "encrypt");
        features.https |= has(&|name| name == "ports.https");
        features.tls |= self.is_enrolled();
        features.tls |= has(&|name| {
            let verifies = ["verify_incoming", "verify_incoming_rpc", "verify_outgoing", "verify_server_hostname"];
            !name.starts_with("tls.https.") && verifies.iter().any(|key| name.ends_with(key))
        });
    }
}

/// Returns whether a value enables its feature.
fn is_on(value: &Tree) -> bool {
    match value {
        Tree::Bool(value) => *value,
        Tree::Number(number) => number.as_i64().is_some_and(|number| number > 0),
        Tree::Text(text) => !["", "false", "0", "-1"].contains(&text.as_str()),
        _ => false,
    }
}

/// Returns the name of the field `key` of the setting `name`.
fn below(name: &str, key: &str) -> String {
    let key = key.to_ascii_lowercase();
    if name.is_empty() { key } else { format!("{name}.{key}") }
}
