//! The key editor. It saves with check-and-set, so that it never overwrites a change that the user has not seen.

use std::collections::BTreeSet;
use std::fmt::Write as _;

use lictor_core::api::kv::{Entry, Key};
use lictor_core::id::Index;
use maud::{Markup, html};
use warp::http::StatusCode;

use super::place::{Page, Place};
use super::reader::Failure;
use super::widgets::{count, link};
use lictor_api::text;

/// The maximum number of bytes in the hex dump of a binary value.
const DUMPED_BYTES: usize = 512;

/// The maximum number of lines that are compared and highlighted in a conflict.
const MARKED_LINES: usize = 1000;

/// Contents of the editor.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Edit {
    /// The value, with `\n` line endings.
    pub(super) text: String,
    /// Whether the stored value has `\r\n` line endings. Browsers do not preserve the difference.
    pub(super) is_crlf: bool,
    pub(super) flags: u64,
    /// Modify index of the value that was edited; 0 for a new key.
    pub(super) index: Index,
}

impl Edit {
    /// Returns the editor's contents for an entry, or `None` if a round trip through a browser would change the value.
    fn of(entry: &Entry) -> Option<Self> {
        let value = str::from_utf8(&entry.value).ok()?;
        let text = value.replace("\r\n", "\n");
        let edit = Self { is_crlf: text.len() < value.len(), text, flags: entry.flags, index: entry.modify_index };
        let is_plain = edit.text.chars().all(|c| !c.is_control() || matches!(c, '\n' | '\t'));
        (is_plain && edit.value() == value).then_some(edit)
    }

    /// Returns the value to store.
    pub(super) fn value(&self) -> String {
        if self.is_crlf { self.text.replace('\n', "\r\n") } else { self.text.clone() }
    }
}

/// An edit that was not saved.
pub(super) struct Draft {
    pub(super) key: Key,
    pub(super) edit: Edit,
    /// The reason why saving failed; `None` for a check-and-set conflict.
    pub(super) failure: Option<Failure>,
}

impl Draft {
    pub(super) fn status(&self) -> StatusCode {
        self.failure.as_ref().map_or(StatusCode::CONFLICT, Failure::status)
    }

    /// Renders why the draft was not saved. After a server error the write may still have been applied, so the wording differs.
    fn notice(&self, conflict: &Markup) -> Markup {
        html! {
            p.notice.bad role="alert" {
                @match &self.failure {
                    Some(failure) if failure.status().is_server_error() => { strong { "Saving failed: " } (failure.to_string()) "." },
                    Some(failure) => { strong { "Not saved: " } (failure.to_string()) "." },
                    None => { strong { "Not saved: " } (conflict) },
                }
            }
        }
    }
}

/// Renders the form for a new key, with the name prefilled with `prefix`.
pub(super) fn for_new_key(place: &Place, prefix: &Key, draft: Option<&Draft>) -> Markup {
    let name = html! {
        label for="key" { "Key" }
        input #key type="text" name="key" value=(text(draft.map_or(prefix, |draft| &draft.key))) required
            autocomplete="off" autocapitalize="off" spellcheck="false";
    };
    let Some(draft) = draft else { return form(place, &name, &Edit::default(), "Create", false) };
    let conflict = html! { (link(&place.to(Page::Key(draft.key.clone())), &text(&draft.key))) " already exists." };
    html! { (draft.notice(&conflict)) (form(place, &name, &draft.edit, "Create", true)) }
}

/// Renders the editor for a key. `entry` is `None` if the key does not exist.
pub(super) fn for_key(place: &Place, entry: Option<&Entry>, draft: Option<&Draft>) -> Markup {
    match (entry, draft) {
        (_, Some(draft)) if draft.failure.is_some() => for_draft(place, draft),
        (_, Some(draft)) => conflict(place, entry, draft),
        (None, None) => form(place, &html! {}, &Edit::default(), "Create", false),
        (Some(entry), None) => match Edit::of(entry) {
            Some(edit) => form(place, &html! {}, &edit, "Save", false),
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
pub(super) fn for_draft(place: &Place, draft: &Draft) -> Markup {
    html! { (draft.notice(&html! { "someone else has changed this key." })) (form(place, &html! {}, &draft.edit, "Save", true)) }
}

/// Renders the stored value above the draft. Only this form has the current index, so only it can overwrite that value.
fn conflict(place: &Place, entry: Option<&Entry>, draft: &Draft) -> Markup {
    let (index, flags) = entry.map_or((Index(0), draft.edit.flags), |entry| (entry.modify_index, entry.flags));
    let edit = Edit { text: draft.edit.text.clone(), is_crlf: draft.edit.is_crlf, flags, index };
    let Some(entry) = entry else {
        let notice = draft.notice(&html! { "someone else deleted this key while you were editing it." });
        return html! { (notice) (form(place, &html! {}, &edit, "Create it again", true)) };
    };
    let own_lines: BTreeSet<_> = edit.text.lines().take(MARKED_LINES).collect();
    html! {
        (draft.notice(&html! { "someone else changed this key while you were editing it. Their value was not \
                                overwritten." }))
        h2 { "Their value" }
        @if let Some(theirs) = Edit::of(entry) {
            pre #theirs {
                // Browsers drop one leading newline.
                "\n"
                @for (number, line) in theirs.text.split_inclusive('\n').enumerate() {
                    @if number >= MARKED_LINES || own_lines.contains(line.trim_end_matches('\n')) { (line) } @else { mark { (line) } }
                }
            }
        } @else {
            (dump(&entry.value))
        }
        (form(place, &html! {}, &edit, "Replace their value with mine", true))
    }
}

/// Renders the form. The script does not replace the form if `is_unsaved` is set or the user has typed in the form.
fn form(place: &Place, name: &Markup, edit: &Edit, action: &str, is_unsaved: bool) -> Markup {
    html! {
        form #editor method="post" action=(place) data-unsaved[is_unsaved] {
            input type="hidden" name="index" value=(edit.index.0);
            input type="hidden" name="flags" value=(edit.flags);
            input type="hidden" name="crlf" value=(u8::from(edit.is_crlf));
            (name)
            label for="value" { @if is_unsaved { "Your value" } @else { "Value" } }
            textarea #value name="value" rows=(edit.text.lines().count().clamp(6, 22) + 2) autocomplete="off" spellcheck="false" {
                // Browsers drop one leading newline.
                "\n" (edit.text)
            }
            div #outdated role="alert" {}
            div.buttons {
                button.primary aria-keyshortcuts="Control+Enter" { (action) }
                @if is_unsaved { a href=(place) data-discards { "Discard my changes" } }
            }
        }
    }
}

/// Renders a hex dump of the start of a value.
fn dump(value: &[u8]) -> Markup {
    let mut lines = String::new();
    for line in value[..value.len().min(DUMPED_BYTES)].chunks(16) {
        let hex: Vec<_> = line.iter().map(|byte| format!("{byte:02x}")).collect();
        let plain: String =
            line.iter().map(|byte| if byte.is_ascii_graphic() { char::from(*byte) } else { '.' }).collect();
        let _ = writeln!(lines, "{:47}  {plain}", hex.join(" "));
    }
    html! {
        pre { (lines) }
        @if value.len() > DUMPED_BYTES { p.soft { "and " (count(value.len() - DUMPED_BYTES, "more byte")) } }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_values_that_survive_a_browser_are_edited() {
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
}
