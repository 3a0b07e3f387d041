//! Renders the controls of the lists of services, instances and nodes: the state filter and the sortable column headers.

use maud::{Html, html};

use super::health::Status;
use super::urls::Place;
use super::widgets::{column_header, number, scrolling_table, search_field};

/// The filters for `?state=`. Each entry holds the parameter value, the label, and the status to select. The last
/// filter also includes items that have no checks.
const STATES: [(&str, &str, Status); 4] = [
    ("down", "Down", Status::Critical),
    ("degraded", "Degraded", Status::Warning),
    ("maintenance", "Maintenance", Status::Maintenance),
    ("ok", "Not failing", Status::Passing),
];

/// A column's title and its `?sort=` value. The value is empty if the list cannot be sorted by that column.
pub(super) type Column = (&'static str, &'static str);

/// Returns the sort column, and whether the order is descending. By default, the list is sorted by state, worst first.
pub(super) fn order(place: &Place) -> (&str, bool) {
    match place.sort.strip_prefix('-') {
        Some(column) => (column, true),
        None if place.sort.is_empty() => ("state", false),
        None => (&place.sort, false),
    }
}

/// Filters and orders `rows` according to the URL in `place`. Returns the controls to show above the list.
///
/// This function can sort only by state. For any other column, the caller must pass `rows` in ascending order.
pub(super) fn select<T>(place: &Place, label: &str, rows: &mut Vec<(Status, T)>) -> Html {
    let chosen = STATES.iter().find(|(value, ..)| *value == place.state);
    let link = |value: &str, label: &str, count: usize| {
        let is_current = chosen.map_or("", |(value, ..)| *value) == value;
        let to = Place { state: value.to_owned(), list_page: 0, detail_page: 0, ..place.clone() };
        html! { a href=(to) aria-current=[is_current.then_some("true")] { (label) " " span.num { (number(count)) } } }
    };
    let controls = html! {
        div.controls {
            (search_field(place, label))
            nav.chips aria-label="Filter by state" {
                (link("", "All", rows.len()))
                @for (value, label, status) in STATES { (link(value, label, rows.iter().filter(|row| row.0 == status).count())) }
            }
        }
    };
    rows.retain(|(status, _)| chosen.is_none_or(|(.., wanted)| status == wanted));
    let (column, is_descending) = order(place);
    if column == "state" {
        rows.sort_by_key(|(status, _)| *status);
    }
    if is_descending {
        rows.reverse();
    }
    controls
}

/// Renders a sortable table. Each column header is a link that sorts the table by that column.
pub(super) fn sortable(place: &Place, label: &str, columns: &[Column], rows: &Html) -> Html {
    let (sorted_by, is_descending) = order(place);
    let headers = html! {
        @for &(title, value) in columns {
            @let is_sorted = value == sorted_by;
            @let sort = if is_sorted && !is_descending { format!("-{value}") } else { value.to_owned() };
            @let direction = is_sorted.then_some(if is_descending { "descending" } else { "ascending" });
            @if value.is_empty() {
                (column_header(title))
            } @else {
                th.optional[title.starts_with('~')] scope="col" aria-sort=[direction] {
                    a href=(Place { sort, list_page: 0, ..place.clone() }) { (title.trim_start_matches('~')) }
                }
            }
        }
    };
    scrolling_table(label, &headers, rows)
}
