//! The agent settings of a plan, which override the user's files.

use std::collections::BTreeMap;

use lictor_core::hcl::Tree;
use serde::Serialize;
use serde_json::{Value, json};

use super::Rewriter;

/// The maximum length of a setting's name, which also bounds its nesting.
const MAX_NAME_BYTES: usize = 128;

/// Values by their dotted names, such as `gossip_lan.probe_interval`. None is a secret, a path or an address of the
/// simulation. The agents judge everything else.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub(crate) struct Overrides(BTreeMap<String, Value>);

impl Overrides {
    /// Adds a setting. Fails if the simulation would replace it or leave it out, as it does in a user's file.
    pub(crate) fn insert(&mut self, name: &str, value: Value) -> Result<(), String> {
        let is_word =
            |part: &str| !part.is_empty() && part.chars().all(|c| c.is_ascii_alphanumeric() || "_-".contains(c));
        if name.len() > MAX_NAME_BYTES || !name.split('.').all(is_word) {
            let name: String = name.escape_debug().take(40).collect();
            return Err(format!("`{name}` is not the name of a setting, such as performance.raft_multiplier"));
        }

        let tree: Tree = serde_json::from_value(nested(name, value.clone())).map_err(|why| why.to_string())?;
        let mut rewriter = Rewriter::default();
        rewriter.rewrite(tree, "");
        if let Some(change) = rewriter.changes.keys().next() {
            return Err(format!("`{name}` cannot be simulated: such settings are {change}"));
        }
        self.0.insert(name.to_ascii_lowercase(), value);
        Ok(())
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn names(&self) -> impl Iterator<Item = &str> {
        self.0.keys().map(String::as_str)
    }

    /// Returns one configuration object per setting.
    pub(crate) fn objects(&self) -> impl Iterator<Item = Value> {
        self.0.iter().map(|(name, value)| nested(name, value.clone()))
    }

    /// Returns `performance.raft_multiplier`, if it is set.
    pub(crate) fn raft_multiplier(&self) -> Option<u32> {
        let mut rewriter = Rewriter::default();
        for tree in self.objects().filter_map(|object| serde_json::from_value(object).ok()) {
            rewriter.remember(&tree, "");
        }
        rewriter.raft_multiplier()
    }

    /// Returns `acl.enabled`, if it is set. The simulated clients need tokens with it.
    pub(crate) fn has_acl(&self) -> Option<bool> {
        self.objects().find_map(|object| object.pointer("/acl/enabled")?.as_bool())
    }
}

fn nested(name: &str, value: Value) -> Value {
    name.rsplit('.').fold(value, |value, key| json!({ key: value }))
}
