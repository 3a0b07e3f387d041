//! Renders a line-by-line diff of two values, for the key editor, the key history and the ACL forms.

use std::time::Duration;

use maud::{Html, html};
use similar::{ChangeTag, TextDiff};

use crate::ui::widgets::{clip, count};

/// The time limit for finding a minimal diff. If the limit is reached, the diff may be longer than necessary.
const TIMEOUT: Duration = Duration::from_millis(50);

/// The number of unchanged lines around each change.
const CONTEXT: usize = 3;

/// The maximum number of lines to display, and the maximum number of bytes per line.
const SHOWN_LINES: usize = 1000;
const LINE_BYTES: usize = 2048;

/// Renders the changes from `old` to `new`. `legend` holds the labels for the two values.
pub(in crate::ui) fn render(old: &[u8], new: &[u8], legend: [&str; 2]) -> Html {
    if old == new {
        return html! { p.empty { "The values are identical." } };
    }
    let (Some(old), Some(new)) = (as_text(old), as_text(new)) else {
        let (old, new) = (count(old.len(), "byte"), count(new.len(), "byte"));
        return html! { p.empty { "Binary values cannot be compared by line. " (legend[0]) ": " (old) ". " (legend[1]) ": " (new) "." } };
    };
    let diff = TextDiff::configure().timeout(TIMEOUT).diff_lines(old, new);
    let groups = diff.grouped_ops(CONTEXT);
    // `None` separates two groups of changes.
    let mut lines = groups
        .iter()
        .flat_map(|group| [None].into_iter().chain(group.iter().flat_map(|op| diff.iter_changes(op)).map(Some)))
        .skip(1);
    let shown: Vec<_> = lines.by_ref().take(SHOWN_LINES).collect();
    let omitted = lines.count();
    let has_other_endings = old.contains("\r\n") != new.contains("\r\n") && old.contains('\n') && new.contains('\n');
    html! {
        p.legend { del { "− " (legend[0]) } " " ins { "+ " (legend[1]) } }
        pre.diff {
            @for line in shown {
                @if let Some(change) = line {
                    @let text = clip(change.value().trim_end_matches(['\r', '\n']), LINE_BYTES);
                    @match change.tag() {
                        ChangeTag::Equal => { span { "  " (text) "\n" } },
                        ChangeTag::Delete => { del { "− " (text) "\n" } },
                        ChangeTag::Insert => { ins { "+ " (text) "\n" } },
                    }
                } @else {
                    span.soft { "  ⋯\n" }
                }
            }
        }
        @if omitted > 0 { p.hint { "and " (count(omitted, "more line")) } }
        @if has_other_endings { p.hint { "The line endings differ: one value has LF, the other CRLF." } }
        @if !old.is_empty() && !new.is_empty() && old.ends_with('\n') != new.ends_with('\n') {
            p.hint { "Only one of the values ends with a line break." }
        }
    }
}

/// Returns a value as text, or `None` if it is not UTF-8 or contains control characters other than tabs and line
/// breaks.
pub(in crate::ui) fn as_text(value: &[u8]) -> Option<&str> {
    str::from_utf8(value).ok().filter(|text| text.chars().all(|c| !c.is_control() || matches!(c, '\n' | '\r' | '\t')))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changed_lines_are_marked_escaped_and_bounded() {
        let html = |old: &str, new: &str| render(old.as_bytes(), new.as_bytes(), ["Old", "New"]).into_string();
        assert!(html("a\nb\n", "a\n<i>\n").contains("<span>  a\n</span><del>− b\n</del><ins>+ &lt;i&gt;\n</ins>"));
        assert!(html("a\n", "a\r\n").contains("line endings differ"));
        assert!(html("a", "\0").contains("Binary values"));
        assert!(html("", &"x\n".repeat(SHOWN_LINES + 7)).contains("and 7 more lines"));
    }
}
