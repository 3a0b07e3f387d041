//! Renders the key editor. The editor saves with check-and-set, so it never overwrites a change that the user has not
//! seen.

pub(super) mod diff;

use std::fmt::Write as _;

use lictor_api::text;
use lictor_core::api::kv::{Entry, Key};
use lictor_core::id::Index;
use lictor_core::text_file::str_without_bom;
use maud::{Html, html};
use serde::de::IgnoredAny;
use warp::http::StatusCode;

use super::forms::{self, Form, hidden};
use super::reader::Failure;
use super::urls::{Page, Place};
use super::widgets::{count, link};
use crate::response::Refusal;

/// The maximum number of bytes in the hex dump of a binary value.
const DUMPED_BYTES: usize = 512;

/// The contents of the editor.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Edit {
    /// The value, with `\n` line endings.
    pub(super) text: String,
    /// Whether the stored value has `\r\n` line endings. This must be recorded because browsers normalize line endings.
    is_crlf: bool,
    /// Whether the stored value is a JSON object or array.
    was_json: bool,
    pub(super) flags: u64,
    /// The modify index of the value being edited, or 0 for a new key.
    pub(super) index: Index,
}

impl Edit {
    /// Returns the editor's contents for an entry. Returns `None` if a browser could not display and submit the value
    /// without altering it.
    fn of(entry: &Entry) -> Option<Self> {
        let value = diff::as_text(&entry.value)?;
        let text = value.replace("\r\n", "\n");
        let was_json = str_without_bom(value).trim_start().starts_with(['{', '[']) && check_json(value).is_ok();
        let is_crlf = text.len() < value.len();
        let edit = Self { is_crlf, was_json, text, flags: entry.flags, index: entry.modify_index };
        (!edit.text.contains('\r') && edit.value() == value).then_some(edit)
    }

    pub(super) fn submitted(form: &Form<'_>) -> Result<Self, Refusal> {
        Ok(Self {
            text: form.text("value")?,
            is_crlf: form.number("crlf")? != 0,
            was_json: form.has("json"),
            flags: form.number("flags")?,
            index: Index(form.number("index")?),
        })
    }

    /// Returns the value to store.
    pub(super) fn value(&self) -> String {
        if self.is_crlf { self.text.replace('\n', "\r\n") } else { self.text.clone() }
    }

    /// Returns whether the value is expected to be JSON. JSON is expected if the key ends in `.json`, if the stored
    /// value is JSON, or if a new value starts with `{`. The name of a YAML file takes precedence.
    fn expects_json(&self, key: &[u8]) -> bool {
        !is_yaml(key)
            && (self.was_json
                || key.to_ascii_lowercase().ends_with(b".json")
                || self.index == Index(0) && self.text.trim_start().starts_with('{'))
    }

    /// Returns the syntax error, including its line and column, if the value is expected to be JSON or YAML.
    pub(super) fn syntax_error(&self, key: &[u8]) -> Option<String> {
        if is_yaml(key) {
            // The parser only produces events, so it neither recurses nor expands aliases.
            let error = saphyr_parser::Parser::new_from_str(str_without_bom(&self.text)).find_map(Result::err)?;
            let at = error.marker();
            let place = if at.line() > self.text.lines().count() {
                "the end".to_owned()
            } else {
                format!("line {} column {}", at.line(), at.col() + 1)
            };
            return Some(format!("not valid YAML: {} at {place}", error.info()));
        }
        self.expects_json(key)
            .then(|| check_json(&self.text).err())
            .flatten()
            .map(|error| format!("not valid JSON: {error}"))
    }
}

fn is_yaml(key: &[u8]) -> bool {
    let key = key.to_ascii_lowercase();
    key.ends_with(b".yml") || key.ends_with(b".yaml")
}

fn check_json(text: &str) -> serde_json::Result<IgnoredAny> {
    serde_json::from_str(str_without_bom(text))
}

/// The reason why an edit was not saved.
pub(super) enum Hold {
    /// The user asked to see the changes first.
    Review,
    /// The edit looks like a mistake, such as invalid JSON, but the user may insist. Contains the reason.
    Doubtful(String),
    /// The check-and-set failed.
    Conflict,
    Failed(Failure),
}

/// An edit that was not saved.
pub(super) struct Draft {
    pub(super) key: Key,
    pub(super) edit: Edit,
    pub(super) hold: Hold,
}

impl Draft {
    pub(super) fn status(&self) -> StatusCode {
        match &self.hold {
            Hold::Review => StatusCode::OK,
            Hold::Doubtful(_) => StatusCode::UNPROCESSABLE_ENTITY,
            Hold::Conflict => StatusCode::CONFLICT,
            Hold::Failed(failure) => failure.status(),
        }
    }

    /// Renders a notice that explains why the draft was not saved. `conflict` is the explanation to show if a
    /// check-and-set failed.
    fn notice(&self, conflict: &Html) -> Html {
        match &self.hold {
            Hold::Review => html! {},
            Hold::Doubtful(why) => forms::unsaved(&forms::invalid(why)),
            Hold::Conflict => html! { p.notice.bad role="alert" { strong { "Not saved: " } (conflict) } },
            Hold::Failed(failure) => forms::unsaved(failure),
        }
    }
}

/// Renders the form for a new key, whose name is prefilled with `prefix`.
pub(super) fn for_new_key(place: &Place, prefix: &Key, draft: Option<&Draft>) -> Html {
    let key = draft.map_or(prefix, |draft| &draft.key);
    let name = forms::text_field("key", "Key", &text(key), "Slashes separate folders.");
    let empty = Edit::default();
    let conflict = html! { (link(&place.to(Page::Key(key.clone())), &text(key))) " already exists." };
    let notice = forms::outcome(&draft.map_or_default(|draft| draft.notice(&conflict)));
    let editor = Editor { place, key, edit: draft.map_or(&empty, |draft| &draft.edit), draft };
    editor.render(&html! { (notice) (name) }, "Create")
}

/// Renders the editor for a key. `entry` is `None` if the key does not exist.
pub(super) fn for_key(place: &Place, key: &Key, entry: Option<&Entry>, draft: Option<&Draft>) -> Html {
    let fresh = |edit: &Edit, action| Editor { place, key, edit, draft: None }.render(&html! {}, action);
    match (entry, draft) {
        (_, Some(draft)) => match draft.hold {
            Hold::Conflict => conflict(place, entry, draft),
            Hold::Review if entry.map_or(Index(0), |entry| entry.modify_index) != draft.edit.index => {
                conflict(place, entry, draft)
            }
            Hold::Review => {
                let stored = entry.map_or(&[][..], |entry| &entry.value[..]);
                let changes = diff::render(stored, draft.edit.value().as_bytes(), ["Stored value", "Your value"]);
                with_outcome(place, draft, &html! { h2 { "Changes that are not saved yet" } (changes) })
            }
            Hold::Doubtful(_) | Hold::Failed(_) => for_draft(place, draft),
        },
        (None, None) => fresh(&Edit::default(), "Create"),
        (Some(entry), None) => match Edit::of(entry) {
            Some(edit) => fresh(&edit, "Save"),
            None => html! {
                p.soft {
                    "This value is not plain text, and editing it in a browser would corrupt it. Use "
                    code { "lictor kv put" } " to change it."
                }
                (dump(&entry.value))
            },
        },
    }
}

/// Renders the editor with the submitted contents.
pub(super) fn for_draft(place: &Place, draft: &Draft) -> Html {
    with_outcome(place, draft, &draft.notice(&html! { "someone else has changed this key." }))
}

fn with_outcome(place: &Place, draft: &Draft, outcome: &Html) -> Html {
    Editor { place, key: &draft.key, edit: &draft.edit, draft: Some(draft) }.render(&forms::outcome(outcome), "Save")
}

/// Renders an edit conflict: a diff between the stored value and the user's draft, followed by the editor form. The
/// form carries the key's current modify index, so that saving again can succeed. No other page updates a draft's
/// index, so the user always sees the stored value before overwriting it.
fn conflict(place: &Place, entry: Option<&Entry>, draft: &Draft) -> Html {
    let (index, flags) = entry.map_or((Index(0), draft.edit.flags), |entry| (entry.modify_index, entry.flags));
    let edit = Edit { flags, index, ..draft.edit.clone() };
    let editor = Editor { place, key: &draft.key, edit: &edit, draft: Some(draft) };
    let Some(entry) = entry else {
        let notice = forms::unsaved(&forms::conflict("someone else deleted this key while you were editing it"));
        return editor.render(&forms::outcome(&notice), "Create it again");
    };
    let why = "someone else changed this key while you were editing it. Their value was not overwritten";
    let outcome = html! {
        (forms::unsaved(&forms::conflict(why)))
        div #theirs { (diff::render(&entry.value, edit.value().as_bytes(), ["Their value", "Your value"])) }
    };
    editor.render(&forms::outcome(&outcome), "Replace their value with mine")
}

/// The editor form for one key.
struct Editor<'e> {
    place: &'e Place,
    key: &'e Key,
    edit: &'e Edit,
    draft: Option<&'e Draft>,
}

impl Editor<'_> {
    /// Renders the form. `above` is the markup shown above the value, and `action` is the label of the main button.
    fn render(&self, above: &Html, action: &str) -> Html {
        let Self { place, key, edit, draft } = *self;
        let label = if draft.is_some() { "Your value" } else { "Value" };
        let fields = html! {
            (hidden("index", edit.index.0)) (hidden("flags", edit.flags)) (hidden("crlf", u8::from(edit.is_crlf)))
            @if edit.was_json { (hidden("json", 1)) }
            (above)
            div.code data-json[edit.expects_json(key)] {
                (forms::text_area("value", label, &edit.text, edit.text.lines().count().clamp(6, 22) + 2, ""))
                pre #colours aria-hidden="true" {}
            }
            p.hint #syntax role="status" {}
            (forms::outdated("key"))
            div.buttons {
                button.primary aria-keyshortcuts="Control+Enter" { (action) }
                @if draft.is_some_and(|draft| matches!(draft.hold, Hold::Doubtful(_))) {
                    button name="do" value="force" data-confirms { "Save anyway" }
                }
                @if edit.index != Index(0) { button name="do" value="review" { "Show changes" } }
                @if draft.is_some() { a href=(place) data-discards { "Discard my changes" } }
            }
        };
        forms::draft_form(place, draft.is_some(), &fields)
    }
}

/// Renders a hex dump of the start of a value.
pub(super) fn dump(value: &[u8]) -> Html {
    let mut lines = String::new();
    for line in value[..value.len().min(DUMPED_BYTES)].chunks(16) {
        let hex: Vec<_> = line.iter().map(|byte| format!("{byte:02x}")).collect();
        let plain: String =
            line.iter().map(|byte| if byte.is_ascii_graphic() { char::from(*byte) } else { '.' }).collect();
        let _ = writeln!(lines, "{:47}  {plain}", hex.join(" "));
    }
    html! {
        pre.hex tabindex="0" { (lines) }
        @if value.len() > DUMPED_BYTES { p.soft { "and " (count(value.len() - DUMPED_BYTES, "more byte")) } }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_values_that_survive_a_browser_round_trip_are_editable() {
        let edit = |value: &'static [u8]| {
            let (create_index, modify_index, key, value) = (Index(1), Index(2), Key::new(), value.into());
            Edit::of(&Entry { key, value, flags: 0, create_index, modify_index, lock_index: 0, session: None })
        };
        for value in ["", "\na\n\tb\n", "a\r\nb\r\n", "é"] {
            assert_eq!(edit(value.as_bytes()).map(|edit| edit.value()).as_deref(), Some(value));
        }
        for value in [&b"a\r\nb\n"[..], b"a\rb", b"a\0", b"\xff"] {
            assert_eq!(edit(value), None, "{value:?}");
        }
    }

    #[test]
    fn json_is_validated_only_if_expected() {
        let error = |key: &str, text: &str, was_json, index| {
            Edit { text: text.to_owned(), was_json, index: Index(index), ..Edit::default() }
                .syntax_error(key.as_bytes())
        };
        assert!(error("a.JSON", "{\n1", false, 5).is_some_and(|why| why.contains("line 2")));
        assert!(error("a", "[1", true, 5).is_some() && error("a", "{1", false, 0).is_some());
        assert_eq!(error("a", "[section]", false, 0).or(error("a", "{{ template }}", false, 5)), None);
        assert_eq!(error("a.json", "\u{feff}{}\n", true, 5), None);
    }

    #[test]
    fn yaml_is_validated_by_the_name_of_the_key() {
        let error =
            |key: &str, text: &str| Edit { text: text.to_owned(), ..Edit::default() }.syntax_error(key.as_bytes());
        for text in ["port: [80", "a: 1\n b: 2", "a: *missing", "a: 1\n---\nb: \"", &"[".repeat(100_000)] {
            assert!(error("application.yml", text).is_some_and(|why| why.starts_with("not valid YAML")), "{text:.20}");
            assert_eq!(error("notes", text), None);
        }
        for text in ["", "# none", "{a: 1}", "\u{feff}---\na: &x !Ref b\nc: *x\n---\nd: ${E:1}", &"- ".repeat(100)] {
            assert_eq!(error("a.YAML", text), None, "{text}");
        }
    }
}
