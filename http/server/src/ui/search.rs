//! Decides which rows match the text of a filter or a search, on every page.
//!
//! Spaces and commas separate terms, and a row must match every term. Case is ignored. A *label* is a tag, or a
//! metadata pair written as `key=value`.
//!
//! - A term that equals a label in the list selects the rows with that label, as the API's filters do. `tag:NAME` is
//!   another spelling of a tag.
//! - Any other term matches a part of a text. In a label, that part must begin a word, and a term with `=` must also end
//!   one. `prod` therefore never matches `preprod`, and `shard=1` never matches `shard=10`.
//! - A term in double quotes may contain spaces. It matches only whole labels, and whole words of other texts.

use std::borrow::Cow;

use lictor_core::api::catalog::Meta;
use lictor_core::case::{same_name, without_case};

use super::urls::Place;

/// The prefix of a term that can match only a tag.
const TAG: &str = "tag:";

/// A part of a row that terms can match.
pub(super) enum Field<'r> {
    /// A text that is searched even for a term that equals a label, such as a service's name.
    Name(&'r str),
    /// Any other text, such as an instance's ID or node.
    Detail(Cow<'r, str>),
    Tag(&'r str),
    /// A metadata key and its value.
    Meta(&'r str, &'r str),
}

impl<'r> Field<'r> {
    pub(super) fn tags(tags: &'r [String]) -> impl Iterator<Item = Self> {
        tags.iter().map(|tag| Self::Tag(tag))
    }

    pub(super) fn metadata(meta: &'r Meta) -> impl Iterator<Item = Self> {
        meta.iter().map(|(key, value)| Self::Meta(key, value))
    }
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Term {
    /// The text without quotes and without case.
    text: String,
    is_quoted: bool,
    /// Whether a row of the filtered list has a label that equals the term.
    is_label: bool,
}

impl Term {
    fn equals_label(&self, field: &Field<'_>) -> bool {
        match field {
            Field::Name(_) | Field::Detail(_) => false,
            Field::Tag(tag) => {
                same_name(&self.text, tag) || self.text.strip_prefix(TAG).is_some_and(|name| same_name(name, tag))
            }
            Field::Meta(key, value) => {
                self.text.split_once('=').is_some_and(|pair| same_name(pair.0, key) && same_name(pair.1, value))
            }
        }
    }

    fn matches(&self, field: &Field<'_>) -> bool {
        let is_pair = self.text.contains('=');
        match field {
            Field::Name(text) => self.is_in(text, self.is_quoted, self.is_quoted),
            _ if self.is_label => self.equals_label(field),
            Field::Detail(text) => self.is_in(text, self.is_quoted, self.is_quoted),
            Field::Meta(_, value) if self.is_quoted => same_name(&self.text, value),
            Field::Tag(_) if self.is_quoted => false,
            Field::Tag(tag) => self.is_in(tag, true, is_pair),
            Field::Meta(key, value) if is_pair => self.is_in(&format!("{key}={value}"), true, true),
            Field::Meta(_, value) => self.is_in(value, true, false),
        }
    }

    /// Returns whether `text` contains the term. The flags forbid a match to begin or end inside a word.
    fn is_in(&self, text: &str, begins_word: bool, ends_word: bool) -> bool {
        let text = without_case(text);
        let splits_word =
            |at: usize| text[..at].ends_with(char::is_alphanumeric) && text[at..].starts_with(char::is_alphanumeric);
        let is_cut =
            |start: usize| begins_word && splits_word(start) || ends_word && splits_word(start + self.text.len());
        text.contains(&self.text) && text.match_indices(&self.text).any(|(start, _)| !is_cut(start))
    }
}

/// The terms of a filter or a search.
#[derive(Clone)]
pub(super) struct Search(Vec<Term>);

impl Search {
    pub(super) fn of(place: &Place) -> Self {
        Self::parse(&place.search)
    }

    pub(super) fn parse(input: &str) -> Self {
        let is_separator = |c: char| c.is_whitespace() || c == ',';
        let input = without_case(input);
        let mut rest = input.trim_start_matches(is_separator);
        let mut terms = Vec::new();
        while !rest.is_empty() {
            let word = rest.split(is_separator).next().unwrap_or(rest);
            // A quote elsewhere is part of a name.
            let start = word.split_once('"').map(|(start, _)| start);
            let start = start.filter(|start| start.is_empty() || *start == TAG || start.ends_with('='));
            let (text, after) = match start {
                Some(start) => {
                    let quoted = &rest[start.len() + 1..];
                    let (quoted, after) = quoted.split_once('"').unwrap_or((quoted, ""));
                    (format!("{start}{quoted}"), after)
                }
                None => (word.to_owned(), &rest[word.len()..]),
            };
            if !text.is_empty() {
                terms.push(Term { text, is_quoted: start.is_some(), is_label: false });
            }
            rest = after.trim_start_matches(is_separator);
        }
        terms.sort();
        terms.dedup();
        Self(terms)
    }

    /// Returns the input that searches for the whole words of `text`.
    pub(super) fn quote(text: &str) -> String {
        format!("\"{}\"", text.replace('"', "\" \""))
    }

    pub(super) const fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns whether a row that consists of one text matches.
    pub(super) fn matches(&self, text: &str) -> bool {
        self.matches_texts(&[text])
    }

    /// Returns whether a row that has several texts and no labels matches.
    pub(super) fn matches_texts(&self, texts: &[impl AsRef<str>]) -> bool {
        self.0.iter().all(|term| texts.iter().any(|text| term.matches(&Field::Name(text.as_ref()))))
    }

    /// Returns the matching rows of a list with labels, and notes which terms are labels. `rows` must be the whole
    /// list, before a filter by state.
    pub(super) fn filter<'r, R: Copy>(
        &mut self,
        rows: impl IntoIterator<Item = R>,
        fields_of: impl Fn(R) -> Vec<Field<'r>>,
    ) -> Vec<R> {
        let mut rows: Vec<R> = rows.into_iter().collect();
        if self.is_empty() {
            return rows;
        }

        for fields in rows.iter().map(|row| fields_of(*row)) {
            for term in self.0.iter_mut().filter(|term| !term.is_label) {
                term.is_label = fields.iter().any(|field| term.equals_label(field));
            }
        }
        rows.retain(|row| {
            let fields = fields_of(*row);
            self.0.iter().all(|term| fields.iter().any(|field| term.matches(field)))
        });
        rows
    }

    /// Returns whether any term matches a field. A row shows such a field, so that the user sees why it is listed.
    pub(super) fn finds(&self, field: &Field<'_>) -> bool {
        self.0.iter().any(|term| term.matches(field))
    }

    /// Returns the metadata pairs that any term matches, as `key=value`.
    pub(super) fn found_metadata<'m>(&self, maps: impl IntoIterator<Item = &'m Meta>) -> Vec<String> {
        let found = maps.into_iter().flatten().filter(|(key, value)| self.finds(&Field::Meta(key, value)));
        found.map(|(key, value)| format!("{key}={value}")).collect()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// The ID, the tag and the version of each row.
    const ROWS: [(&str, &str, &str); 5] = [
        ("web-1", "prod", "1.2.1"),
        ("web-10", "preprod", "1.2.10"),
        ("prod-web", "pre-prod", "1.2.1-rc"),
        ("db", "Blue Team", "2.15.0"),
        ("a\"b", "inactive", "2.150"),
    ];

    fn found(input: &str) -> Vec<&'static str> {
        let fields = |(id, tag, version): (&'static str, _, _)| {
            vec![Field::Detail(id.into()), Field::Tag(tag), Field::Meta("version", version)]
        };
        Search::parse(input).filter(ROWS, fields).into_iter().map(|row| row.0).collect()
    }

    #[test]
    fn labels_match_exactly_and_other_terms_in_part() {
        for (input, expected) in [
            ("PROD", &["web-1"][..]),
            ("tag:prod", &["web-1"]),
            ("tag:pre", &[]),
            ("version=1.2.1", &["web-1"]),
            ("version=2.15", &["db"]),
            ("version=\"2.15\"", &[]),
            ("version", &[]),
            ("active", &[]),
            ("inact", &["a\"b"]),
            ("eb-1", &["web-1", "web-10"]),
            ("\"web-1\"", &["web-1"]),
            ("web, version=1.2 preprod", &["web-10"]),
            ("prod version=1.2.10", &[]),
            ("tag:\"blue team\"", &["db"]),
            ("a\"b", &["a\"b"]),
        ] {
            assert_eq!(found(input), expected, "{input}");
        }
    }

    proptest! {
        #[test]
        fn text_is_found_by_its_quotation(text in "[aÄ1 ,=:\"-]{0,8}") {
            prop_assert!(Search::parse(&Search::quote(&text)).matches(&text));
        }
    }
}
