//! A reference model of ACL tokens and their permissions at each log index, built from the committed log. The model
//! parses only the rules that [`written`] produces, and shares no code with Lictor's access control.

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::fmt::Write as _;

use lictor_core::api::acl::{ANONYMOUS, Change, Grants, Kind, Link, Token, TokenDetails};
use lictor_core::id::Index;
use lictor_core::store::acl::{Command, Stamp};
use uuid::Uuid;

/// The kind of resource that a rule applies to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Subject {
    Key,
    Event,
}

/// The access level that a rule grants.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Access {
    Deny,
    Read,
    Write,
}

/// An ACL rule that sets the access level of all resources whose names start with `prefix`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Rule {
    pub(crate) subject: Subject,
    pub(crate) prefix: String,
    pub(crate) access: Access,
}

impl Rule {
    fn keywords(&self) -> (&'static str, &'static str) {
        let subject = match self.subject {
            Subject::Key => "key",
            Subject::Event => "event",
        };
        let access = match self.access {
            Access::Deny => "deny",
            Access::Read => "read",
            Access::Write => "write",
        };
        (subject, access)
    }

    fn read(line: &str) -> Option<Self> {
        let mut parts = line.split('"');
        let (subject, prefix, _, access) = (parts.next()?, parts.next()?, parts.next()?, parts.next()?);
        let subject = match subject.trim().trim_end_matches("_prefix") {
            "key" => Subject::Key,
            "event" => Subject::Event,
            _ => return None,
        };
        let access = match access {
            "deny" => Access::Deny,
            "read" => Access::Read,
            "write" => Access::Write,
            _ => return None,
        };
        Some(Self { subject, prefix: prefix.to_owned(), access })
    }
}

/// Formats rules in one of the syntaxes that Lictor accepts. `number` is written in a comment to make each text unique.
pub(crate) fn written(rules: &[Rule], number: u64) -> String {
    let mut text = format!("# {number}\n");
    for rule in rules {
        let (subject, access) = rule.keywords();
        let _ = writeln!(text, "{subject} \"{}\" {{ policy = \"{access}\" }}", rule.prefix);
    }
    text
}

/// Formats rules in the syntax of policies, which uses `key_prefix` and `event_prefix`.
pub(crate) fn written_for_policy(rules: &[Rule], number: u64) -> String {
    written(rules, number).replace("\nkey ", "\nkey_prefix ").replace("\nevent ", "\nevent_prefix ")
}

/// The maximum nesting depth of ACL rules. Each opening bracket adds one level. So does each block label, such as `"a"`
/// in `key "a" {}`.
pub(crate) const MOST_LEVELS: usize = 16;

/// The maximum length of the text of ACL rules, in bytes.
pub(crate) const MOST_BYTES: usize = 64 << 10;

/// Whether the text of ACL rules stays within the limits on nesting depth and length.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Extent {
    /// The text is below both limits.
    Within,
    /// The rule text is exactly at the limit for nesting depth or length, and exceeds neither limit.
    Limit,
    /// The text exceeds a limit.
    Beyond,
    /// The text has an unclosed bracket.
    Unfinished,
}

impl Extent {
    /// Measures the text of ACL rules against the limits on nesting depth and length. The text must have whitespace
    /// around every word and bracket.
    pub(crate) fn of(rules: &str) -> Self {
        let (mut open, mut names, mut levels) = (Vec::new(), 0, 0);
        let words = rules.lines().filter_map(|line| line.split('#').next()).flat_map(str::split_whitespace);
        for word in words {
            match word {
                "{" | "[" => {
                    open.push(names.max(1));
                    levels = levels.max(open.iter().sum());
                }
                "}" | "]" => drop(open.pop()),
                _ => {}
            }
            let is_name = !matches!(word, "{" | "[" | "}" | "]" | "=");
            names = if is_name { names + 1 } else { 0 };
        }
        match (levels.cmp(&MOST_LEVELS), rules.len().cmp(&MOST_BYTES)) {
            (Ordering::Greater, _) | (_, Ordering::Greater) => Self::Beyond,
            _ if !open.is_empty() => Self::Unfinished,
            (Ordering::Equal, _) | (_, Ordering::Equal) => Self::Limit,
            _ => Self::Within,
        }
    }
}

/// The permissions of a token.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Rights<'a> {
    /// The token does not exist.
    Unknown,
    /// The token is a management token, which allows everything.
    Everything,
    /// The rules of a client token, and the default policy for names that match no rule.
    Rules(&'a [Rule], Access),
}

impl Rights<'_> {
    pub(crate) fn are_known(&self) -> bool {
        *self != Self::Unknown
    }

    pub(crate) fn may_manage(&self) -> bool {
        *self == Self::Everything
    }

    pub(crate) fn may_read(&self, subject: Subject, name: &[u8]) -> bool {
        self.access_to(subject, name) >= Access::Read
    }

    pub(crate) fn may_write(&self, subject: Subject, name: &[u8]) -> bool {
        self.access_to(subject, name) == Access::Write
    }

    /// Returns whether the token may write every key with the given prefix.
    pub(crate) fn may_write_below(&self, prefix: &[u8]) -> bool {
        let denies = |rule: &Rule| {
            rule.prefix.as_bytes().starts_with(prefix) && !self.may_write(rule.subject, rule.prefix.as_bytes())
        };
        let within = match self {
            Self::Rules(rules, _) => rules.iter().filter(|rule| rule.subject == Subject::Key).any(denies),
            Self::Unknown | Self::Everything => false,
        };
        self.may_write(Subject::Key, prefix) && !within
    }

    fn access_to(&self, subject: Subject, name: &[u8]) -> Access {
        match self {
            Self::Unknown => Access::Deny,
            Self::Everything => Access::Write,
            Self::Rules(rules, default_policy) => {
                let concerns = |rule: &&Rule| rule.subject == subject && name.starts_with(rule.prefix.as_bytes());
                // If two rules have the same prefix, the later one wins.
                let longest = rules.iter().filter(concerns).max_by_key(|rule| rule.prefix.len());
                longest.map_or(*default_policy, |rule| rule.access)
            }
        }
    }
}

/// A version of a token, valid from `index` onward.
#[derive(Clone, Debug)]
struct Version {
    index: Index,
    /// The token and its parsed rules, or `None` if it was destroyed.
    held: Option<(Token, Vec<Rule>)>,
}

/// The history of all tokens, and the current policies and roles.
#[derive(Debug, Default)]
pub(crate) struct Tokens {
    by_id: BTreeMap<String, Vec<Version>>,
    /// For each token ID, the log indexes of its destroy commands. A command is listed even if the token did not exist.
    destroyed: BTreeMap<String, Vec<Index>>,
    /// The current policies, with their names and rules.
    pub(crate) policies: BTreeMap<Uuid, (String, Vec<Rule>)>,
    /// The current roles, with their names and policies.
    pub(crate) roles: BTreeMap<Uuid, (String, Vec<Link>)>,
}

impl Tokens {
    /// Applies a committed command.
    pub(crate) fn apply(&mut self, index: Index, command: Command) {
        match command {
            Command::Set(token) => {
                let mut details = self.token(&token.id, index).and_then(|before| before.details.clone());
                details.iter_mut().for_each(|details| details.grants = Grants::default());
                self.enter(index, Token { details: token.details.or(details), ..token });
            }
            Command::Change { change, stamp } => drop(self.change(index, *change, stamp)),
            Command::Replicate(_) | Command::Detach | Command::Auth { .. } => {}
            Command::Expire { until } => {
                let expired = self.all(index).filter(|token| token.expires().is_some_and(|time| time <= until));
                for id in expired.map(|token| token.id.clone()).collect::<Vec<_>>() {
                    self.apply(index, Command::Destroy { id });
                }
            }
            Command::Provide(token) => {
                if self.token(&token.id, index).is_none() {
                    self.enter(index, token);
                }
            }
            Command::Clone { source, id } => {
                if let Some(mut token) = self.token(&source, index).cloned() {
                    token
                        .details
                        .iter_mut()
                        .for_each(|it| it.accessor = Uuid::new_v5(&it.accessor, &index.0.to_be_bytes()));
                    self.enter(index, Token { id, ..token });
                }
            }
            Command::Destroy { id } => {
                if self.token(&id, index).is_some() {
                    self.by_id.entry(id.clone()).or_default().push(Version { index, held: None });
                }
                self.destroyed.entry(id).or_default().push(index);
            }
        }
    }

    /// Applies an ACL change. Supports only the changes that the simulator's clients make. Returns `None` if the change
    /// is rejected.
    fn change(&mut self, index: Index, change: Change, stamp: Stamp) -> Option<()> {
        let by_accessor = |accessor| self.all(index).find(|token| token.accessor() == accessor).cloned();
        let stored = |given: &Grants| {
            Some(Grants {
                policies: linked(&self.policies, &given.policies)?,
                roles: linked(&self.roles, &given.roles)?,
                ..given.clone()
            })
        };
        let fresh = |details| Some(Box::new(TokenDetails { accessor: stamp.id, created: stamp.time, ..details }));
        match change {
            Change::Bootstrap { .. } => return None,
            Change::CreateToken(spec) => {
                let expires = spec.ttl.map(|ttl| stamp.time + ttl);
                let accessor = if spec.accessor.is_nil() { stamp.id } else { spec.accessor };
                let id = if spec.secret.is_empty() { stamp.secret.to_string() } else { spec.secret };
                if self.token(&id, index).is_some() {
                    return None;
                }
                let (grants, local_to) = (stored(&spec.grants)?, spec.local_to);
                let details = TokenDetails {
                    accessor,
                    grants,
                    local_to,
                    created: stamp.time,
                    expires,
                    spelling: spec.spelling,
                    ..TokenDetails::default()
                };
                self.enter(
                    index,
                    Token { id, name: spec.description, details: Some(Box::new(details)), ..Token::default() },
                );
            }
            Change::UpdateToken(spec) => {
                let (Token { id, details, .. }, grants) = (by_accessor(spec.accessor)?, stored(&spec.grants)?);
                if details.as_ref().is_some_and(|details| details.local_to.is_some()) != spec.local_to.is_some() {
                    return None;
                }
                let details =
                    Some(Box::new(TokenDetails { accessor: spec.accessor, grants, ..*details.unwrap_or_default() }));
                self.enter(index, Token { id, name: spec.description, details, ..Token::default() });
            }
            Change::CloneToken { accessor, description: name } => {
                let source = by_accessor(accessor)?;
                let details = fresh(*source.details.unwrap_or_default());
                self.enter(index, Token { id: stamp.secret.to_string(), name, details, ..source });
            }
            Change::DeleteToken(accessor) => self.apply(index, Command::Destroy { id: by_accessor(accessor)?.id }),
            Change::SetPolicy(policy) => {
                let rules = policy.rules.text.lines().filter_map(Rule::read).collect();
                set(&mut self.policies, (policy.id, stamp.id), policy.name, rules)?;
            }
            Change::DeletePolicy(id) => drop(self.policies.remove(&id)),
            Change::SetRole(role) => {
                let policies = stored(&role.grants)?.policies;
                set(&mut self.roles, (role.id, stamp.id), role.name, policies)?;
            }
            Change::DeleteRole(id) => drop(self.roles.remove(&id)),
        }
        let outdated = self
            .by_id
            .keys()
            .filter_map(|id| self.held(id, index))
            .filter(|(token, rules)| self.rules_of(token) != *rules);
        outdated
            .map(|(token, _)| token.clone())
            .collect::<Vec<_>>()
            .into_iter()
            .for_each(|token| self.add_version(index, token));
        Some(())
    }

    /// Returns the effective rules of a token, including those of its policies and roles. If two rules have the same
    /// prefix, the later one wins.
    fn rules_of(&self, token: &Token) -> Vec<Rule> {
        let grants = token.details.as_ref().map(|details| details.grants.clone()).unwrap_or_default();
        let of_roles =
            grants.roles.iter().filter_map(|link| self.roles.get(&link.id)).flat_map(|(_, policies)| policies);
        let policies = grants.policies.iter().chain(of_roles).filter_map(|link| self.policies.get(&link.id));
        let mut rules: Vec<Rule> = policies.flat_map(|(_, rules)| rules.clone()).collect();
        rules.sort_by_key(|rule| (rule.access == Access::Deny, rule.access));
        rules.extend(token.rules.lines().filter_map(Rule::read));
        rules
    }

    fn enter(&mut self, index: Index, token: Token) {
        let created = self.token(&token.id, index).map_or(index, |before| before.create_index);
        self.add_version(index, Token { create_index: created, modify_index: index, ..token });
    }

    fn add_version(&mut self, index: Index, token: Token) {
        let rules = self.rules_of(&token);
        self.by_id.entry(token.id.clone()).or_default().push(Version { index, held: Some((token, rules)) });
    }

    fn held(&self, id: &str, at: Index) -> Option<&(Token, Vec<Rule>)> {
        let versions = self.by_id.get(id)?;
        let last = versions.partition_point(|version| version.index <= at).checked_sub(1)?;
        versions[last].held.as_ref()
    }

    /// Returns the version of a token at log index `at`.
    pub(crate) fn token(&self, id: &str, at: Index) -> Option<&Token> {
        self.held(id, at).map(|(token, _)| token)
    }

    /// Returns all tokens that existed at log index `at`, sorted by ID.
    pub(crate) fn all(&self, at: Index) -> impl Iterator<Item = &Token> {
        self.by_id.keys().filter_map(move |id| self.token(id, at))
    }

    /// Returns the permissions that a token had at log index `at`. If `id` is `None`, uses the anonymous token.
    pub(crate) fn rights(&self, id: Option<&str>, at: Index, default_policy: Access) -> Rights<'_> {
        match self.held(id.unwrap_or(ANONYMOUS), at) {
            Some((Token { kind: Kind::Management, .. }, _)) => Rights::Everything,
            Some((_, rules)) => Rights::Rules(rules, default_policy),
            None if id.is_none_or(|id| id == ANONYMOUS) => Rights::Rules(&[], default_policy),
            None => Rights::Unknown,
        }
    }

    /// Returns the indexes in `(low, high]` at which the token changed. If `id` is `None`, includes the changes to all
    /// tokens.
    pub(crate) fn changes(&self, id: Option<&str>, low: Index, high: Index) -> impl Iterator<Item = Index> {
        let concerned = self.by_id.iter().filter(move |(known, _)| id.is_none_or(|id| id == known.as_str()));
        let indexes = concerned.flat_map(|(_, versions)| versions.iter().map(|version| version.index));
        indexes.filter(move |index| low < *index && *index <= high)
    }

    /// Returns the index at which a token first had these rules. If `rules` is `None`, returns the index at which the
    /// token was created.
    pub(crate) fn entered(&self, id: &str, rules: Option<&str>) -> Option<Index> {
        let versions = self.by_id.get(id)?.iter();
        let fits = |version: &&Version| {
            version.held.as_ref().is_some_and(|(token, _)| rules.is_none_or(|rules| token.rules == rules))
        };
        versions.filter(fits).map(|version| version.index).next()
    }

    /// Returns the first index after `low` that holds a destroy command for the token.
    pub(crate) fn destroyed(&self, id: &str, low: Index) -> Option<Index> {
        self.destroyed.get(id)?.iter().copied().find(|index| *index > low)
    }

    /// Returns whether any token ever had these rules.
    pub(crate) fn were_ever(&self, rules: &str) -> bool {
        let held = self.by_id.values().flatten().filter_map(|version| version.held.as_ref());
        held.into_iter().any(|(token, _)| token.rules == rules)
    }
}

/// Converts name-based links to ID-based links, and removes duplicates. Returns `None` if a name does not exist.
fn linked<T>(table: &BTreeMap<Uuid, (String, T)>, links: &[Link]) -> Option<Vec<Link>> {
    let by_id = |link: &Link| table.iter().find(|(_, (name, _))| *name == link.name).map(|(id, _)| Link::from(*id));
    links.iter().enumerate().filter(|(at, link)| !links[..*at].contains(link)).map(|(_, link)| by_id(link)).collect()
}

/// Creates or replaces a policy or role. Returns `None` if the given ID does not exist or the name is already in use.
fn set<T>(
    table: &mut BTreeMap<Uuid, (String, T)>,
    (given, fresh): (Uuid, Uuid),
    name: String,
    content: T,
) -> Option<()> {
    let id = if given.is_nil() { fresh } else { table.get(&given).map(|_| given)? };
    let is_free = table.iter().all(|(other, (taken, _))| *other == id || *taken != name);
    is_free.then(|| drop(table.insert(id, (name, content))))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn extent_counts_brackets_and_names_before_blocks() {
        let names = |count| format!("# {{\n{}{{ }}\n", "x ".repeat(count));
        assert_eq!(Extent::of("key \"a\" { policy = \"read\" }"), Extent::Within);
        assert_eq!(
            [15, 16, 17].map(|count| Extent::of(&names(count))),
            [Extent::Within, Extent::Limit, Extent::Beyond]
        );
        assert_eq!(Extent::of(&format!("x y {{ z = [ {} ] }}", "[ ".repeat(13) + &"] ".repeat(13))), Extent::Limit);
        assert_eq!(Extent::of("key \"\" {"), Extent::Unfinished);
        assert_eq!(Extent::of(&"#".repeat(MOST_BYTES)), Extent::Limit);
    }

    fn rule(prefix: &str, access: Access) -> Rule {
        Rule { subject: Subject::Key, prefix: prefix.to_owned(), access }
    }

    fn set(id: &str, rules: &[Rule]) -> Command {
        let (create_index, modify_index) = (Index(0), Index(0));
        let (id, name, rules) = (id.to_owned(), String::new(), written(rules, 7));
        Command::Set(Token { id, name, kind: Kind::Client, rules, create_index, modify_index, ..Token::default() })
    }

    #[test]
    fn rights_depend_on_the_index() {
        let mut tokens = Tokens::default();
        tokens.apply(Index(3), set("a", &[rule("k", Access::Read), rule("k/x", Access::Write)]));
        tokens.apply(Index(5), Command::Clone { source: "a".to_owned(), id: "b".to_owned() });
        tokens.apply(Index(6), set("a", &[rule("k", Access::Write), rule("k/no", Access::Deny)]));
        tokens.apply(Index(8), Command::Destroy { id: "a".to_owned() });
        let rights = |id, at| tokens.rights(Some(id), Index(at), Access::Deny);
        assert_eq!(rights("a", 2), Rights::Unknown);
        let (reads, writes) = (
            |r: &Rights<'_>, key: &[u8]| r.may_read(Subject::Key, key),
            |r: &Rights<'_>, key: &[u8]| r.may_write(Subject::Key, key),
        );
        for early in [rights("a", 5), rights("b", 9)] {
            assert!(
                reads(&early, b"k/") && !writes(&early, b"k/") && writes(&early, b"k/x") && !reads(&early, b"other")
            );
        }
        let late = rights("a", 7);
        assert!(writes(&late, b"k/x") && !reads(&late, b"k/no/x"));
        assert!(late.may_write_below(b"k/x") && !late.may_write_below(b"k") && !late.may_write_below(b"k/no/x"));
        assert_eq!(rights("a", 8), Rights::Unknown);
        assert!(tokens.rights(None, Index(1), Access::Write).may_write_below(b""));
        assert_eq!(tokens.changes(Some("a"), Index(3), Index(8)).collect::<Vec<_>>(), [Index(6), Index(8)]);
        assert_eq!((tokens.destroyed("a", Index(7)), tokens.destroyed("a", Index(8))), (Some(Index(8)), None));
        assert_eq!(
            tokens.all(Index(7)).map(|token| (token.create_index.0, token.modify_index.0)).collect::<Vec<_>>(),
            [(3, 6), (5, 5)]
        );
    }
}
