//! The service instances and keys that the test changes, and how to find them in a program's view.

use std::fmt;
use std::net::SocketAddr;

use crate::programs::exchange::{Request, Scope};
use crate::programs::text::quote;

#[derive(Clone, Debug)]
pub(in crate::programs) struct Item {
    /// The name of the service or key.
    pub(in crate::programs) name: String,
    pub(in crate::programs) content: Content,
    /// The committed index just before the last change. A response with a higher index contains that change.
    pub(in crate::programs) index: u64,
}

#[derive(Clone, Debug)]
pub(in crate::programs) enum Content {
    Instance(SocketAddr, Health),
    /// The values that a key cycles through, beginning with the current one.
    Values(Vec<String>),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::programs) enum Health {
    /// The instance has never failed.
    Passing,
    Failing,
    Recovered,
    Removed,
}

impl Item {
    pub(in crate::programs) const fn health(&self) -> Option<Health> {
        if let Content::Instance(_, health) = self.content { Some(health) } else { None }
    }

    /// Returns whether the item is a key or a healthy instance.
    pub(super) const fn is_live(&self) -> bool {
        !matches!(self.health(), Some(Health::Failing | Health::Removed))
    }

    /// Returns the values of a key, beginning with the current one. An instance has none.
    pub(super) fn values(&self) -> &[String] {
        if let Content::Values(values) = &self.content { values } else { &[] }
    }

    pub(super) fn is_read_by(&self, request: &Request) -> bool {
        match (&self.content, &request.scope) {
            (Content::Instance(..), Scope::Service { name, .. }) => name.eq_ignore_ascii_case(&self.name),
            (Content::Instance(..), _) => false,
            (Content::Values(_), Scope::Prefix(prefix)) => self.name.as_bytes().starts_with(prefix),
            (Content::Values(_), _) => request.key.as_ref().is_some_and(|key| *key == self.name),
        }
    }
}

impl fmt::Display for Item {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.content {
            Content::Instance(address, _) => write!(f, "{} at {address}", self.name),
            Content::Values(values) => write!(f, "{} = {}", quote(self.name.as_bytes()), quote(values[0].as_bytes())),
        }
    }
}

/// How an item appears in a view.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Shown {
    Absent,
    Present,
    /// The view has one of the key's other values.
    Outdated,
}

/// Searches a view for each item. Ports identify the instances only if the view has none of their IP addresses,
/// because a port could equal an unrelated number.
pub(super) fn find(view: &str, items: &[Item]) -> Vec<Shown> {
    let has_ip = |item: &Item| matches!(item.content, Content::Instance(at, _) if has_word(view, &at.ip().to_string()));
    let uses_ports = !items.iter().any(has_ip);
    // Keys with the same values change together, so each needs an occurrence of its own.
    let twins = |values: &[String]| items.iter().filter(|item| item.values() == values).count();
    let find = |item: &Item| match &item.content {
        Content::Instance(address, _) if uses_ports && has_word(view, &address.port().to_string()) => Shown::Present,
        Content::Instance(..) if has_ip(item) => Shown::Present,
        Content::Values(values) if occurrences(view, &values[0]) >= twins(values) => Shown::Present,
        Content::Values(values) if values.iter().any(|value| has_word(view, value)) => Shown::Outdated,
        _ => Shown::Absent,
    };
    items.iter().map(find).collect()
}

pub(super) fn has_word(text: &str, word: &str) -> bool {
    occurrences(text, word) > 0
}

/// Counts `word` in `text`, also with JSON's escapes, but not inside a longer word or a dotted number.
fn occurrences(text: &str, word: &str) -> usize {
    fn continues(edge: Option<char>, mut beyond: impl Iterator<Item = char>) -> bool {
        match edge.zip(beyond.next()) {
            Some(('0'..='9', '.')) => beyond.next().is_some_and(|next| next.is_ascii_digit()),
            Some(('0'..='9', next)) => next.is_ascii_digit(),
            Some((edge, next)) => edge.is_alphanumeric() && next.is_alphanumeric(),
            None => false,
        }
    }
    let is_whole = |(at, word): &(usize, &str)| {
        !continues(word.chars().next(), text[..*at].chars().rev())
            && !continues(word.chars().next_back(), text[at + word.len()..].chars())
    };
    let count = |word: &str| text.match_indices(word).filter(is_whole).count();
    let json = serde_json::Value::from(word).to_string();
    count(word).max(count(&json[1..json.len() - 1]))
}

#[cfg(test)]
mod tests {
    use super::has_word;

    #[test]
    fn parts_of_words_and_numbers_do_not_match() {
        for (text, word) in
            [("level=info.", "info"), ("//127.1.1.10:80", "127.1.1.10"), ("wait 5s", "5"), (r#""[\"a\"]""#, r#"["a"]"#)]
        {
            assert!(has_word(text, word), "{text}");
        }
        for (text, word) in [("information", "info"), ("127.1.1.101", "127.1.1.10"), ("127.5.0.1 15", "5")] {
            assert!(!has_word(text, word), "{text}");
        }
    }
}
