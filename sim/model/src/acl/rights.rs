//! ACL rules, and the decisions that `docs/guide/acl.md` derives from them.
//!
//! The parser reads only the format that [`Rule`] prints, with one rule per line.

use std::fmt;

use lictor_core::acl::Access::{self, Deny, List, Read, Write};
use lictor_core::acl::Enforced;
use lictor_core::api::acl::{ANONYMOUS, GLOBAL_MANAGEMENT, Grants, Kind, Syntax, Token};

use super::Tables;

/// The resources whose rules have a name or a prefix.
pub const NAMED: [&str; 8] = ["key", "event", "command", "service", "node", "agent", "session", "query"];

/// The resources whose rules have no name.
pub const GENERAL: [&str; 4] = ["acl", "exec", "keyring", "operator"];

/// The maximum nesting depth of a rule text. Each opening bracket adds one level. So does each block label, such as
/// `"a"` in `key "a" {}`.
pub const MOST_LEVELS: usize = 16;

/// The maximum length of a rule text, in bytes.
pub const MOST_BYTES: usize = 64 << 10;

const LEVELS: [(Access, &str); 4] = [(Deny, "deny"), (Read, "read"), (List, "list"), (Write, "write")];

/// One ACL rule.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Rule {
    /// One of [`NAMED`] or [`GENERAL`].
    pub resource: &'static str,
    /// The name or prefix, which is empty for a [`GENERAL`] resource.
    pub name: String,
    /// Whether the rule covers all names that start with `name`.
    pub is_prefix: bool,
    /// The granted level.
    pub level: Access,
}

impl Rule {
    /// Creates a rule. `keyword` is a resource, optionally followed by `_prefix`.
    #[must_use]
    pub fn new(keyword: &'static str, name: &str, level: Access) -> Self {
        let resource = keyword.trim_end_matches("_prefix");
        Self { resource, name: name.to_owned(), is_prefix: resource != keyword, level }
    }

    /// Sets whether the rule covers a prefix.
    #[must_use]
    pub fn for_prefix(self, is_prefix: bool) -> Self {
        Self { is_prefix, ..self }
    }

    /// Returns the rules of a text that take effect in this syntax, or `None` if a level is invalid.
    #[must_use]
    pub fn parse(text: &str, syntax: Syntax) -> Option<Vec<Self>> {
        let is_policy = matches!(syntax, Syntax::POLICY | Syntax::POLICY_LAST_WINS);
        let mut rules: Vec<Self> = Vec::new();
        for line in text.lines() {
            let (head, name, level) = match line.split('"').collect::<Vec<_>>()[..] {
                [head, name, _, level, _] => (head, name, level),
                [head, level, _] => (head, "", level),
                _ => continue,
            };
            let keyword = head.trim_matches([' ', '=']);
            let known = NAMED.into_iter().chain(GENERAL).find(|known| *known == keyword.trim_end_matches("_prefix"));
            let Some(resource) = known else { continue };
            let is_prefix = resource != keyword;
            let is_ignored = match resource {
                "acl" => !is_policy,
                "command" => syntax != Syntax::POLICY_LAST_WINS,
                _ => syntax == Syntax::CONSUL_TOKEN && (is_prefix || resource == "exec"),
            };
            if is_ignored {
                continue;
            }
            if !is_policy || syntax == Syntax::POLICY_LAST_WINS && GENERAL.contains(&resource) {
                rules.retain(|rule| (rule.resource, &*rule.name, rule.is_prefix) != (resource, name, is_prefix));
            }
            let (level, _) = LEVELS.into_iter().find(|(_, word)| *word == level)?;
            rules.push(Self::new(resource, name, level).for_prefix(is_prefix));
        }
        if !is_policy && !rules.iter().any(|rule| rule.is_prefix) {
            rules.iter_mut().for_each(|rule| rule.is_prefix = true);
        }
        Some(rules)
    }

    fn covers(&self, resource: &str, name: &str) -> bool {
        let compared = if self.is_prefix { name.get(..self.name.len()) } else { Some(name) };
        let ignores_case = !matches!(resource, "key" | "event" | "command");
        self.resource == resource
            && compared.is_some_and(|part| part == self.name || ignores_case && part.eq_ignore_ascii_case(&self.name))
    }
}

/// Formats the rule as one line of HCL, with its line break.
impl fmt::Display for Rule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { resource, name, is_prefix, level } = self;
        if GENERAL.contains(resource) {
            return writeln!(f, "{resource} = \"{level}\"");
        }
        writeln!(f, "{resource}{} \"{name}\" {{ policy = \"{level}\" }}", if *is_prefix { "_prefix" } else { "" })
    }
}

/// The permissions of a caller.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Rights {
    /// The rules from all sources.
    pub rules: Vec<Rule>,
    /// The level that applies if no rule matches.
    pub default: Access,
    /// The agent's settings for the checks that Consul 0.7 lacks.
    pub enforced: Enforced,
}

impl Rights {
    /// Combines rules with a default policy. All rules are enforced.
    #[must_use]
    pub const fn new(rules: Vec<Rule>, default: Access) -> Self {
        Self { rules, default, enforced: Enforced { version_8: true, key_list: true } }
    }

    /// Sets which rules are enforced.
    #[must_use]
    pub fn enforcing(self, enforced: Enforced) -> Self {
        Self { enforced, ..self }
    }

    /// Returns the level of the most specific rule. Among equally specific rules, `deny` wins, then the highest level.
    #[must_use]
    pub fn level(&self, resource: &str, name: &str) -> Access {
        let matching = self.rules.iter().filter(|rule| rule.covers(resource, name));
        let is_exact = |rule: &Rule| !rule.is_prefix && NAMED.contains(&resource);
        let best = matching.max_by_key(|rule| (rule.name.len(), is_exact(rule), rule.level == Deny, rule.level));
        match (best, resource) {
            (Some(rule), _) => rule.level,
            (None, "command") if self.level("acl", "") == Write => Write,
            (None, "acl" | "command") => Deny,
            (None, _) => self.default,
        }
    }

    /// Returns whether the caller may access an object at this level.
    #[must_use]
    pub fn allows(&self, resource: &str, name: &str, level: Access) -> bool {
        let is_granted = self.level(resource, name) >= level;
        match resource {
            "node" | "session" | "agent" => is_granted || !self.enforced.version_8,
            "service" if name.is_empty() && level == Read => true,
            "service" => is_granted || !self.enforced.version_8 && name.eq_ignore_ascii_case("consul"),
            "event" if level == Write => {
                name.strip_prefix("_lictor-run:").map_or(is_granted, |command| self.allows("command", command, Write))
            }
            "key" if level == List && !self.enforced.key_list => true,
            "key" => match self.allows_job_key(name, level) {
                Some(is_allowed) if level == Write && name.ends_with("/job") => is_allowed,
                is_allowed => is_granted || is_allowed == Some(true),
            },
            _ => is_granted,
        }
    }

    /// Returns whether a `command` rule grants access to a key, or `None` if the key belongs to no named command.
    fn allows_job_key(&self, key: &str, level: Access) -> Option<bool> {
        let (command, _) = key.strip_prefix("_rexec/named/")?.split_once('/')?;
        Some(self.allows("command", command, if level == List { Read } else { level }))
    }

    /// Returns whether the rules grant this level for every possible name that starts with `prefix`.
    #[must_use]
    pub fn allows_all(&self, resource: &str, prefix: &str, level: Access) -> bool {
        // The level can change only at the name of a rule, and directly after it.
        let edges = self.rules.iter().map(|rule| &*rule.name).filter(|name| name.starts_with(prefix));
        let is_granted =
            |name: &str| self.level(resource, name).min(self.level(resource, &format!("{name}\0"))) >= level;
        edges.chain([prefix]).all(is_granted) || resource == "key" && self.allows_job_key(prefix, level) == Some(true)
    }

    /// Returns whether the rules or the default policy allow any write.
    #[must_use]
    pub fn writes_anything(&self) -> bool {
        self.default == Write || self.rules.iter().any(|rule| rule.level == Write)
    }
}

/// Returns the rules of a management token.
fn everything() -> impl Iterator<Item = Rule> {
    let resources = NAMED.into_iter().chain(GENERAL).filter(|resource| *resource != "command");
    resources.map(|resource| Rule::new(resource, "", Write).for_prefix(true))
}

impl Tables {
    /// Returns the permissions of a token in a datacenter, or `None` if the token is unknown there. An empty secret
    /// selects the anonymous token. Expiry depends on a clock, and is left to the caller.
    #[must_use]
    pub fn rights(&self, secret: &str, datacenter: &str, default: Access) -> Option<Rights> {
        let secret = if secret.is_empty() { ANONYMOUS } else { secret };
        let Some(token) = self.token(secret) else {
            return (secret == ANONYMOUS).then(|| Rights::new(Vec::new(), default));
        };
        let home = token.details.as_ref().and_then(|details| details.local_to.as_deref());
        if home.is_some_and(|home| !home.is_empty() && home != datacenter) {
            return None;
        }
        // A token with unparsable rules allows nothing.
        let rights = self.rules_of(token, datacenter).map(|rules| Rights::new(rules, default));
        Some(rights.unwrap_or(Rights::new(Vec::new(), Deny)))
    }

    /// Returns the grants of a token and of its roles.
    pub fn grants_of<'a>(&'a self, token: &'a Token) -> impl Iterator<Item = &'a Grants> {
        let own = token.details.iter().map(|details| &details.grants);
        let roles = own.clone().flat_map(|grants| &grants.roles).filter_map(|link| self.roles.get(&link.id));
        own.chain(roles.map(|role| &role.grants))
    }

    fn rules_of(&self, token: &Token, datacenter: &str) -> Option<Vec<Rule>> {
        let applies = |only: &[String]| only.is_empty() || only.iter().any(|name| name == datacenter);
        let mut rules = match token.kind {
            Kind::Management => everything().collect(),
            Kind::Client => Rule::parse(&token.rules, token.syntax)?,
        };
        for grants in self.grants_of(token) {
            for policy in grants.policies.iter().filter_map(|link| self.policies.get(&link.id)) {
                if policy.id == GLOBAL_MANAGEMENT {
                    rules.extend(everything());
                } else if applies(&policy.rules.datacenters) {
                    rules.extend(Rule::parse(&policy.rules.text, policy.rules.syntax)?);
                }
            }
            for service in grants.services.iter().filter(|service| applies(&service.datacenters)) {
                let proxy = format!("{}-sidecar-proxy", service.name);
                rules.extend([&service.name, &proxy].map(|name| Rule::new("service", name, Write)));
                rules.extend(["service_prefix", "node_prefix"].map(|keyword| Rule::new(keyword, "", Read)));
            }
            for node in grants.nodes.iter().filter(|node| node.datacenter == datacenter) {
                rules.extend([Rule::new("node", &node.name, Write), Rule::new("service_prefix", "", Read)]);
            }
        }
        Some(rules)
    }
}
