//! Random policies, and the permissions that they grant.

pub(super) use lictor_core::acl::Access as Level;
use lictor_core::acl::Enforced;
use lictor_core::rng::Rng;
use lictor_model::acl::{self, GENERAL, Rule};

use super::Settings;
use crate::world::kernel::rng::RngExt as _;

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
/// The permissions of a token with one policy.
#[derive(Debug)]
pub(super) struct Rights {
    pub(super) settings: Settings,
    pub(super) model: acl::Rights,
}

impl Rights {
    pub(super) fn draw(rng: &mut Rng, settings: Settings) -> Self {
        use Level::{Deny, List, Read, Write};
        let named = NAMED.iter().flat_map(|(kind, prefixes)| prefixes.iter().map(move |prefix| (*kind, *prefix)));
        let mut rules = Vec::new();
        for (kind, prefix) in named.chain(GENERAL.map(|kind| (kind, ""))) {
            let level = *rng.pick(&[Deny, Read, if kind == "key" { List } else { Read }, Write, Write]);
            rules.extend((!rng.one_in(3)).then(|| Rule::new(kind, prefix, level).for_prefix(true)));
        }
        let enforced = Enforced { version_8: settings.version_8, key_list: settings.key_list };
        Self {
            settings,
            model: acl::Rights::new(rules, if settings.denies { Deny } else { Write }).enforcing(enforced),
        }
    }

    /// Returns the text of the policy.
    pub(super) fn text(&self) -> String {
        self.model.rules.iter().map(Rule::to_string).collect()
    }

    pub(super) fn reads(&self, kind: &str, name: &str) -> bool {
        self.model.allows(kind, name, Level::Read)
    }

    pub(super) fn writes(&self, kind: &str, name: &str) -> bool {
        self.model.allows(kind, name, Level::Write)
    }
}
