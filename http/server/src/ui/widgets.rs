//! Renders the components that pages share. User-supplied text and lists are truncated here, so that the size of a page
//! is bounded.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

use maud::{Html, ToHtml, html};
use warp::http::StatusCode;

use super::clock::Moment;
use super::reader::Failure;
use super::search::{Field, Search};
use super::urls::Place;

/// The number of rows on one page of a list.
pub(super) const ROWS: usize = 50;

/// The maximum number of bytes of a name to display.
const NAME_BYTES: usize = 512;

/// The length in bytes above which a name gets `<wbr>` line break hints. Names up to this length fit in any column.
const UNBROKEN_BYTES: usize = 16;

/// The maximum number of tags or metadata pairs to display.
const MAX_TAGS: usize = 32;

/// The maximum number of tags in a table row.
const ROW_TAGS: usize = 4;

/// The length in bytes above which a tag counts as configuration rather than a label, like Traefik's routing rules.
const LABEL_BYTES: usize = 40;

/// The main part of a page, or one of its panes.
pub(super) struct Content {
    pub(super) title: String,
    pub(super) status: StatusCode,
    pub(super) body: Html,
}

impl Content {
    /// Creates content with `title` as both its heading and its page title.
    pub(super) fn new(title: &str, body: &Html) -> Self {
        let body = html! { h1 tabindex="-1" { (breakable(title)) } (body) };
        Self { title: name(title).into_owned(), status: StatusCode::OK, body }
    }

    /// Returns the 404 content for a `thing` that was not found.
    pub(super) fn missing(thing: &str) -> Self {
        let body = html! { p.soft { "It does not exist, or your token is not allowed to read it." } };
        Self { status: StatusCode::NOT_FOUND, ..Self::new(&format!("No such {thing}"), &body) }
    }

    /// Returns the page content to show when a read has failed: the error, and advice for the user.
    pub(super) fn failed(failure: &Failure) -> Self {
        let (title, advice) = match failure {
            Failure::UnknownToken => ("Your token was rejected", "The token may have expired or been deleted."),
            Failure::Denied(_) => ("Permission denied", "Sign in with a token that is allowed to read this page."),
            Failure::Other(..) => ("Request failed", "This page retries automatically."),
        };
        Self { status: failure.status(), ..Self::new(title, &html! { (load_error(failure)) p.soft { (advice) } }) }
    }
}

/// Renders a notice that explains why a read failed.
pub(super) fn load_error(failure: &Failure) -> Html {
    html! { p.notice.warn { "Cannot load this data: " (failure.to_string()) "." } }
}

/// Renders the search field that filters a page's list.
pub(super) fn search_field(place: &Place, label: &str) -> Html {
    let (path, query_name) = place.path();
    html! {
        form.filter #filter role="search" aria-label=(label) action=(path) {
            @if let Some(name) = query_name { input type="hidden" name="name" value=(String::from_utf8_lossy(name)); }
            @for (name, value) in [("state", &place.state), ("sort", &place.sort)] {
                @if !value.is_empty() { input type="hidden" name=(name) value=(value); }
            }
            input type="search" name="q" value=(place.search) placeholder=(label) aria-label=(label) autocomplete="off";
        }
    }
}

/// Renders the message for an empty list. `things` is the plural noun for the list's items.
pub(super) fn nothing(place: &Place, things: &str) -> Html {
    html! {
        p.empty {
            "No " (things) @if place.search.is_empty() { " to show." } @else { " match “" (place.search) "”." }
        }
    }
}

/// Renders the message for a list that is empty after its filter by state or subject. `hidden` is the number of rows
/// that only this filter has removed, and `thing` is the singular noun for a row.
pub(super) fn nothing_chosen(place: &Place, thing: &str, hidden: usize) -> Html {
    let all = Place { state: String::new(), list_page: 0, detail_page: 0, ..place.clone() };
    html! {
        @if hidden == 0 {
            (nothing(place, &format!("{thing}s")))
        } @else {
            p.empty {
                "The selected filter hides " (count(hidden, thing))
                @if !place.search.is_empty() { " matching “" (place.search) "”" } ". "
                a href=(all) { "Show all" }
            }
        }
    }
}

/// One page of rows, and the pagination links.
pub(super) struct Paged<'r, T> {
    pub(super) rows: &'r [T],
    /// The position of the first row in the whole list.
    pub(super) start: usize,
    pub(super) links: Html,
}

impl<'r, T> Paged<'r, T> {
    /// Returns the page of `rows` that is selected by `place.list_page`.
    pub(super) fn list(place: &Place, rows: &'r [T]) -> Self {
        Self::new(rows, place.list_page, "Pages of the list", &|list_page| Place { list_page, ..place.clone() })
    }

    /// Returns the page of `rows` that is selected by `place.detail_page`.
    pub(super) fn detail(place: &Place, rows: &'r [T]) -> Self {
        Self::new(rows, place.detail_page, "Pages", &|detail_page| Place { detail_page, ..place.clone() })
    }

    fn new(rows: &'r [T], page: usize, label: &str, place_of: &dyn Fn(usize) -> Place) -> Self {
        let last = rows.len().saturating_sub(1) / ROWS;
        // The list may have shrunk since the link was made.
        let page = page.min(last);
        let (start, end) = (page * ROWS, rows.len().min((page + 1) * ROWS));
        let links = html! {
            @if last > 0 {
                nav.pager aria-label=(label) {
                    span.num { (number(start + 1)) "–" (number(end)) " of " (number(rows.len())) }
                    @if page > 0 { a rel="prev" href=(place_of(page - 1)) { "Previous" } }
                    @if page < last { a rel="next" href=(place_of(page + 1)) { "Next" } }
                }
            }
        };
        Self { rows: &rows[start..end], start, links }
    }
}

/// A row of a list, rendered as a link.
pub(super) struct Row {
    pub(super) to: Place,
    pub(super) is_current: bool,
    pub(super) icon: Html,
    pub(super) name: String,
    /// A short text shown at the end of the row, such as a count.
    pub(super) figure: String,
    /// Whether `figure` is highlighted.
    pub(super) is_alarming: bool,
    /// The text for a second line, or an empty string for none.
    pub(super) note: String,
}

impl Row {
    pub(super) fn new(to: Place, text: &str) -> Self {
        let (figure, note) = Default::default();
        Self { to, is_current: false, is_alarming: false, icon: html! {}, name: name(text).into_owned(), figure, note }
    }
}

impl ToHtml for Row {
    fn append_html_to(&self, output: &mut maud::Output) {
        let url = self.to.to_string();
        output.push(html! {
            li data-key=(url) {
                a href=(url) aria-current=[self.is_current.then_some("true")] {
                    (self.icon) span.name { (breakable(&self.name)) } " " span.num.alarm[self.is_alarming] { (self.figure) }
                    @if !self.note.is_empty() { " " small { (name(&self.note)) } }
                }
            }
        });
    }
}

/// Renders a list, or nothing if there are no rows.
pub(super) fn list(rows: &[Row]) -> Html {
    html! { @if !rows.is_empty() { ul.list { @for row in rows { (row) } } } }
}

/// Renders a heading with an item count.
pub(super) fn heading(title: &str, count: usize) -> Html {
    html! { h2 { (title) " " span.num { (number(count)) } } }
}

/// Renders a table. To hide a column on narrow screens, start its title with `~` and give its cells the class
/// `optional`. A cell of the class `title` holds the row's name. It does not wrap on wide screens, and has its own line
/// on narrow ones, like a cell of the class `rest`.
pub(super) fn table(label: &str, titles: &[&str], rows: &Html) -> Html {
    scrolling_table(label, &html! { @for title in titles { (column_header(title)) } }, rows)
}

/// Renders the header of a column for [`table`].
pub(super) fn column_header(title: &str) -> Html {
    html! { th.optional[title.starts_with('~')] scope="col" { (title.trim_start_matches('~')) } }
}

/// Renders a table that scrolls horizontally if it does not fit.
pub(super) fn scrolling_table(label: &str, headers: &Html, rows: &Html) -> Html {
    html! { div.table role="group" aria-label=(label) tabindex="0" { table { thead { tr { (headers) } } tbody { (rows) } } } }
}

/// Renders a term and its value for a `dl` element.
pub(super) fn fact(term: &str, value: impl ToHtml) -> Html {
    html! { dt { (name(term)) } dd { (value) } }
}

/// Renders up to `MAX_TAGS` metadata pairs for a `dl` element, skipping empty values.
pub(super) fn metadata(meta: &BTreeMap<String, String>) -> Html {
    html! { @for (key, value) in meta.iter().filter(|(_, value)| !value.is_empty()).take(MAX_TAGS) { (fact(key, name(value))) } }
}

/// Renders up to `MAX_TAGS` tags.
pub(super) fn tags<T: AsRef<str>>(tags: &[T]) -> Html {
    html! {
        @for tag in tags.iter().take(MAX_TAGS) { " " span.tag { (clip(tag.as_ref(), 128)) } }
        (more(tags.len(), MAX_TAGS))
    }
}

/// Renders the few tags that fit into a table row: those that match `search`, and then the short ones.
pub(super) fn row_tags<T: AsRef<str>>(tags: &[T], search: &Search) -> Html {
    let all = || tags.iter().map(T::as_ref);
    let is_found = |tag: &&str| search.finds(&Field::Tag(tag));
    let labels = all().filter(|tag| tag.len() <= LABEL_BYTES && !is_found(tag));
    let mut shown: Vec<_> = all().filter(is_found).chain(labels).take(ROW_TAGS).collect();
    if shown.is_empty() {
        shown.extend(all().next());
    }
    html! { (self::tags(&shown)) (more(tags.len(), shown.len())) }
}

/// Renders the tags that all instances of a service have. Long tags are collapsed, so that the instances stay in view.
pub(super) fn shared_tags(tags: &[&str]) -> Html {
    let all = html! {
        p.tags { @for tag in tags.iter().take(MAX_TAGS) { span.tag { (name(tag)) } " " } (more(tags.len(), MAX_TAGS)) }
    };
    html! {
        @if tags.iter().any(|tag| tag.len() > LABEL_BYTES) {
            details.shared { summary { (count(tags.len(), "tag")) " on every instance" } (all) }
        } @else if !tags.is_empty() {
            div.shared { (all) }
        }
    }
}

/// Renders the number of omitted items, if there are any.
pub(super) fn more(total: usize, shown: usize) -> Html {
    html! { @if total > shown { " " span.soft { "and " (number(total - shown)) " more" } } }
}

/// Renders a link with a user-supplied label, which is truncated if necessary.
pub(super) fn link(to: &Place, text: &str) -> Html {
    html! { a href=(to) { (breakable(text)) } }
}

/// Renders a name with a line break hint after each separator, so that the name does not wrap in the middle of a word.
pub(super) fn breakable(text: &str) -> Html {
    let text = name(text);
    let separator = if text.contains('/') { '/' } else { '.' };
    html! { @if text.len() <= UNBROKEN_BYTES { (text) } @else { @for part in text.split_inclusive([separator, '_']) { (part) wbr; } } }
}

/// Renders a button that asks for confirmation before it submits a form.
pub(super) fn confirmed(place: &Place, action: &str, consequence: &str, fields: &Html) -> Html {
    html! {
        details.confirm name="confirm" {
            summary { (action) "…" }
            form method="post" action=(place) { (fields) p { (consequence) } button.primary { (action) } }
        }
    }
}

/// Renders a time in UTC. In the browser, the page's JavaScript converts it to the user's time zone.
pub(super) fn time(time: SystemTime) -> Html {
    // The formatter supports only the years 1970 to 9999.
    let last = SystemTime::UNIX_EPOCH + Duration::from_secs(253_402_300_799);
    let text = humantime::format_rfc3339_seconds(time.clamp(SystemTime::UNIX_EPOCH, last)).to_string();
    html! { time datetime=(text) { (text.replace('T', " ").replace('Z', " UTC")) } }
}

/// Renders a time that is given as the duration since the Unix epoch.
pub(super) fn epoch_time(since_epoch: Duration) -> Html {
    SystemTime::UNIX_EPOCH.checked_add(since_epoch).map_or_default(time)
}

/// Renders the time of a change, or a dash if the exact time is unknown.
pub(super) fn moment(moment: Option<Moment>) -> Html {
    html! {
        @match moment {
            Some(Moment::At(at)) => (time(at)),
            Some(Moment::Before(_)) | None => span title="The time of this change is not known" { "–" },
        }
    }
}

/// Formats a number with commas as thousands separators.
pub(super) fn number(number: usize) -> String {
    match number {
        ..1000 => number.to_string(),
        _ => format!("{},{:03}", self::number(number / 1000), number % 1000),
    }
}

/// Formats a count and a noun, appending "s" to the noun unless the count is 1.
pub(super) fn count(count: usize, thing: &str) -> String {
    format!("{} {thing}{}", number(count), if count == 1 { "" } else { "s" })
}

/// Truncates a name to `NAME_BYTES`.
pub(super) fn name(text: &str) -> Cow<'_, str> {
    clip(text, NAME_BYTES)
}

/// Truncates `text` to at most `bytes` bytes, and appends an ellipsis if anything was removed.
pub(super) fn clip(text: &str, bytes: usize) -> Cow<'_, str> {
    if text.len() <= bytes { text.into() } else { format!("{}…", &text[..text.floor_char_boundary(bytes)]).into() }
}

#[cfg(test)]
mod tests {
    use super::super::urls::Page;
    use super::*;

    #[test]
    fn page_number_past_the_end_selects_the_last_page() {
        let rows: Vec<_> = (0..=2 * ROWS).collect();
        let place = |list_page| Place { list_page, ..Place::new(&lictor_api::UiPath::default(), "dc1", Page::Servers) };
        assert_eq!(Paged::list(&place(1), &rows).rows, &rows[ROWS..2 * ROWS]);
        let last = Paged::list(&place(usize::MAX), &rows);
        assert_eq!(last.rows, [2 * ROWS]);
        let links = last.links.into_string();
        assert!(links.contains("servers?page=2") && !links.contains("Next"), "{links}");
        assert_eq!(Paged::list(&place(3), &rows[..0]).links.into_string(), "");
    }

    #[test]
    fn row_shows_matching_and_short_tags() {
        let rule = "traefik.http.routers.shop.rule=Host(`shop.example.com`)";
        let shown = |tags: &[&str], search: &str| row_tags(tags, &Search::parse(search)).into_string();
        let unfiltered = shown(&[rule, "prod"], "");
        assert!(unfiltered.contains("prod") && !unfiltered.contains(rule) && unfiltered.contains("and 1 more"));
        assert!(shown(&["a", "b", "c", "d", rule], "host(").contains(rule));
        assert!(shown(&[rule], "").contains(rule));
    }

    #[test]
    fn clip_respects_character_boundaries_and_numbers_are_grouped() {
        assert_eq!((&*clip("aéb", 2), &*clip("aéb", 4)), ("a…", "aéb"));
        assert_eq!([0, 999, 1000, 12_003_040].map(number), ["0", "999", "1,000", "12,003,040"]);
    }
}
