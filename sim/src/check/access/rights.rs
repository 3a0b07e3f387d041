//! A reference implementation of ACL rule evaluation, as documented in the guide. The parser supports only the format
//! that the simulator writes, with one rule per line.

use std::fmt;

/// The access level that a rule grants or an operation requires.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Level {
    Deny,
    Read,
    Write,
}

/// An ACL rule. For resources without names, such as `operator`, `name` is empty.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Rule {
    resource: String,
    name: String,
    is_prefix: bool,
    level: Level,
}

impl Rule {
    /// Parses `key_prefix "a" { policy = "read" }` or `operator = "read"`.
    fn parse(line: &str) -> Option<Self> {
        let (head, name, level) = match line.split('"').collect::<Vec<_>>()[..] {
            [head, name, _, level, _] => (head, name, level),
            [head, level, _] => (head, "", level),
            _ => return None,
        };
        let word = head.split_whitespace().next()?;
        let level = match level {
            "read" => Level::Read,
            "write" => Level::Write,
            _ => Level::Deny,
        };
        let resource = word.trim_end_matches("_prefix").to_owned();
        Some(Self { is_prefix: resource != word, name: canonical(&resource, name), resource, level })
    }
}

/// Normalizes a name for comparison with rules. Only key and event names are case-sensitive.
fn canonical(resource: &str, name: &str) -> String {
    if matches!(resource, "key" | "event") { name.to_owned() } else { name.to_lowercase() }
}

/// The permissions of one version of a token. The default policy is `deny`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Rights(Kind);

#[derive(Clone, Debug, PartialEq, Eq)]
enum Kind {
    Management,
    /// Permission for everything except ACL management. The down policy `allow` grants this when a token cannot be
    /// resolved.
    AllButAcl,
    Rules(Vec<Rule>),
}

impl Rights {
    pub(crate) const MANAGEMENT: Self = Self(Kind::Management);
    pub(crate) const ALL_BUT_ACL: Self = Self(Kind::AllButAcl);
    pub(crate) const NONE: Self = Self(Kind::Rules(Vec::new()));

    /// Parses rules and returns their combined permissions.
    pub(crate) fn parse(rules: &str) -> Self {
        Self(Kind::Rules(rules.lines().filter_map(Rule::parse).collect()))
    }

    /// Returns the access level for an object. An exact match takes precedence over any prefix match. Among prefix
    /// matches, the longest prefix wins.
    fn level(&self, resource: &str, name: &str) -> Level {
        let rules = match &self.0 {
            Kind::AllButAcl if resource == "acl" => return Level::Deny,
            Kind::Management | Kind::AllButAcl => return Level::Write,
            Kind::Rules(rules) => rules,
        };
        let name = canonical(resource, name);
        let applies = |rule: &&Rule| {
            rule.resource == resource && if rule.is_prefix { name.starts_with(&rule.name) } else { name == rule.name }
        };
        let rank = |rule: &&Rule| (!rule.is_prefix, rule.name.len(), rule.level == Level::Deny, rule.level);
        rules.iter().filter(applies).max_by_key(rank).map_or(Level::Deny, |rule| rule.level)
    }

    /// Returns whether these permissions allow any write.
    pub(crate) fn writes_anything(&self) -> bool {
        match &self.0 {
            Kind::Management | Kind::AllButAcl => true,
            Kind::Rules(rules) => rules.iter().any(|rule| rule.level == Level::Write),
        }
    }

    /// Returns the first of `needs` that these permissions do not satisfy.
    pub(crate) fn first_unmet<'a>(&self, needs: &'a [Need]) -> Option<&'a Need> {
        let is_met = |need: &Need| need.any_of.iter().any(|(resource, name)| self.level(resource, name) >= need.level);
        needs.iter().find(|need| !is_met(need))
    }
}

/// A permission required for one row or action.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Need {
    /// Description of the access, for the failure report.
    what: String,
    level: Level,
    /// Pairs of resource type and name. Access to any one of them is sufficient.
    any_of: Vec<(&'static str, String)>,
}

impl Need {
    pub(crate) fn read(what: impl Into<String>, resource: &'static str, name: &str) -> Self {
        Self { what: what.into(), level: Level::Read, any_of: vec![(resource, name.to_owned())] }
    }

    pub(crate) fn write(what: impl Into<String>, resource: &'static str, name: &str) -> Self {
        Self { level: Level::Write, ..Self::read(what, resource, name) }
    }

    /// Adds an alternative object. Access to that object also satisfies this requirement.
    pub(crate) fn or(mut self, resource: &'static str, name: &str) -> Self {
        self.any_of.push((resource, name.to_owned()));
        self
    }
}

impl fmt::Display for Need {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let objects: Vec<String> = self.any_of.iter().map(|(resource, name)| format!("{resource} {name:?}")).collect();
        let level = if self.level == Level::Write { "write" } else { "read" };
        write!(f, "{}, which requires {level} access to {}", self.what, objects.join(" or "))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn most_specific_rule_takes_precedence() {
        let rights = Rights::parse(
            "key_prefix \"a\" { policy = \"write\" }\nkey_prefix \"a/\" { policy = \"deny\" }\n\
             key \"a/b\" { policy = \"read\" }\nservice \"Web\" { policy = \"write\" }\noperator = \"read\"",
        );
        let levels = ["ab", "a/c", "a/b", "A"].map(|key| rights.level("key", key));
        assert_eq!(levels, [Level::Write, Level::Deny, Level::Read, Level::Deny]);
        assert_eq!(["wEB", "web-1"].map(|name| rights.level("service", name)), [Level::Write, Level::Deny]);
        assert_eq!(rights.level("operator", ""), Level::Read);
        assert_eq!(Rights::ALL_BUT_ACL.level("acl", ""), Level::Deny);
    }
}
