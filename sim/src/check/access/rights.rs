//! What a token allows, by the rules of the guide. The parser reads only the rules that the simulator writes: one per line.

use std::fmt;

/// Access that a rule grants, or that an operation needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Level {
    Deny,
    Read,
    Write,
}

/// A rule. Resources without names, such as `operator`, have an empty name.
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

/// Returns a name as rules compare it. Letter case counts only in keys and events.
fn canonical(resource: &str, name: &str) -> String {
    if matches!(resource, "key" | "event") { name.to_owned() } else { name.to_lowercase() }
}

/// The rights of one version of a token, under default deny.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Rights(Kind);

#[derive(Clone, Debug, PartialEq, Eq)]
enum Kind {
    Management,
    /// The down policy `allow`.
    AllButAcl,
    Rules(Vec<Rule>),
}

impl Rights {
    pub(crate) const MANAGEMENT: Self = Self(Kind::Management);
    pub(crate) const ALL_BUT_ACL: Self = Self(Kind::AllButAcl);
    pub(crate) const NONE: Self = Self(Kind::Rules(Vec::new()));

    /// Returns the rights that these rules grant together.
    pub(crate) fn parse(rules: &str) -> Self {
        Self(Kind::Rules(rules.lines().filter_map(Rule::parse).collect()))
    }

    /// Returns the access to an object. An exact name beats all prefixes, and a longer prefix beats a shorter one.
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

    /// Returns whether any object at all may be written.
    pub(crate) fn writes_anything(&self) -> bool {
        match &self.0 {
            Kind::Management | Kind::AllButAcl => true,
            Kind::Rules(rules) => rules.iter().any(|rule| rule.level == Level::Write),
        }
    }

    /// Returns the first need that these rights do not meet.
    pub(crate) fn first_unmet<'a>(&self, needs: &'a [Need]) -> Option<&'a Need> {
        let is_met = |need: &Need| need.any_of.iter().any(|(resource, name)| self.level(resource, name) >= need.level);
        needs.iter().find(|need| !is_met(need))
    }
}

/// The permission that one row or one action needs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Need {
    /// What happened, for the report.
    what: String,
    level: Level,
    /// Resources with their names. Access to one of them is enough.
    any_of: Vec<(&'static str, String)>,
}

impl Need {
    pub(crate) fn read(what: impl Into<String>, resource: &'static str, name: &str) -> Self {
        Self { what: what.into(), level: Level::Read, any_of: vec![(resource, name.to_owned())] }
    }

    pub(crate) fn write(what: impl Into<String>, resource: &'static str, name: &str) -> Self {
        Self { level: Level::Write, ..Self::read(what, resource, name) }
    }

    /// Adds another object whose permission is enough.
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
    fn the_most_specific_rule_decides() {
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
