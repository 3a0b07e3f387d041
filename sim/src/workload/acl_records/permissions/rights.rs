//! Random policies, and the permissions that they grant.

use std::fmt::Write as _;

use lictor_core::rng::Rng;

use super::Settings;
use crate::kernel::rng::RngExt as _;

/// An access level. Each level includes the earlier ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Level {
    Deny,
    Read,
    List,
    Write,
}

impl Level {
    pub(super) const fn word(self) -> &'static str {
        match self {
            Self::Deny => "deny",
            Self::Read => "read",
            Self::List => "list",
            Self::Write => "write",
        }
    }
}

/// The ACL resource kinds whose rules match by name. Each kind is paired with the name prefixes to use in generated
/// rules.
const NAMED: [(&str, &[&str]); 7] = [
    ("node", &["", "x1", "x2"]),
    ("service", &["", "web", "db"]),
    ("session", &["", "x1", "x2"]),
    ("query", &["", "q1", "q2"]),
    ("key", &["", "p/", "p/a", "p/b/", "p/b/2"]),
    ("agent", &[""]),
    ("event", &[""]),
];
const GENERAL: [&str; 4] = ["acl", "exec", "keyring", "operator"];

/// The permissions of a token with one policy.
#[derive(Debug)]
pub(super) struct Rights {
    pub(super) settings: Settings,
    /// The policy's rules, as `(resource kind, name prefix, access level)`.
    rules: Vec<(&'static str, &'static str, Level)>,
}

impl Rights {
    pub(super) fn draw(rng: &mut Rng, settings: Settings) -> Self {
        use Level::{Deny, List, Read, Write};
        let named = NAMED.iter().flat_map(|(kind, prefixes)| prefixes.iter().map(move |prefix| (*kind, *prefix)));
        let mut rules = Vec::new();
        for (kind, prefix) in named.chain(GENERAL.map(|kind| (kind, ""))) {
            let level = *rng.pick(&[Deny, Read, if kind == "key" { List } else { Read }, Write, Write]);
            rules.extend((!rng.one_in(3)).then_some((kind, prefix, level)));
        }
        Self { settings, rules }
    }

    /// Returns the text of the policy.
    pub(super) fn text(&self) -> String {
        let mut text = String::new();
        for (kind, prefix, level) in &self.rules {
            let _ = if GENERAL.contains(kind) {
                writeln!(text, "{kind} = {:?}", level.word())
            } else {
                writeln!(text, "{kind}_prefix {prefix:?} {{ policy = {:?} }}", level.word())
            };
        }
        text
    }

    /// Returns the access level that the ACL rules grant for a resource. Ignores whether the agents enforce rules of
    /// this `kind`.
    pub(super) fn granted(&self, kind: &str, name: &str) -> Level {
        let matching = self.rules.iter().filter(|rule| rule.0 == kind && name.to_lowercase().starts_with(rule.1));
        let default = if self.settings.denies || kind == "acl" { Level::Deny } else { Level::Write };
        matching.max_by_key(|rule| rule.1.len()).map_or(default, |rule| rule.2)
    }

    pub(super) fn has(&self, kind: &str, name: &str, level: Level) -> bool {
        let is_ignored = !self.settings.version_8 && ["node", "session", "agent"].contains(&kind)
            || level == Level::List && !self.settings.key_list;
        is_ignored || self.granted(kind, name) >= level
    }

    pub(super) fn reads(&self, kind: &str, name: &str) -> bool {
        kind == "service" && name.is_empty() || self.has(kind, name, Level::Read)
    }

    pub(super) fn writes(&self, kind: &str, name: &str) -> bool {
        self.has(kind, name, Level::Write)
    }

    /// Returns whether the rules grant at least access `level` to every name that starts with `prefix`.
    pub(super) fn has_below(&self, kind: &str, prefix: &str, level: Level) -> bool {
        let mut within = self.rules.iter().filter(|rule| rule.0 == kind && rule.1.starts_with(prefix));
        self.has(kind, prefix, level) && within.all(|rule| rule.2 >= level)
    }
}
