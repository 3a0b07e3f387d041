//! Formats an answer as tables, with one row per loss.

use super::answer::{Answer, Figure, Reading, Row};
use super::question::plain;
use super::setup::Victim;

/// The width of a number's column, including the space after it.
const CELL: usize = 9;

/// The space between groups of columns.
const GAP: &str = "   ";

/// A title, the headings below it, and one line per row.
struct Column {
    title: String,
    heading: String,
    lines: Vec<String>,
}

/// Returns the table of the writes, and that of the locks and discovery.
pub(super) fn tables(answer: &Answer<'_>) -> String {
    let figure = |figure| figure_column(answer, figure);
    let writes = [Figure::Outage, Figure::LatencyBefore, Figure::LatencyDuring].map(figure);
    let others = [figure(Figure::Takeover), figure(Figure::Removal), lost_locks_column(answer)];
    [writes, others]
        .map(|columns| render(label_columns(answer).into_iter().chain(columns), answer.rows.len()))
        .join("\n")
}

/// Returns the notes that explain the tables.
pub(super) fn notes(answer: &Answer<'_>) -> Vec<&'static str> {
    let mut readings =
        answer.rows.iter().flat_map(|row| Figure::ALL.into_iter().flat_map(|figure| row.readings(figure)));
    let has_no_end = readings.any(|(_, reading)| reading == Reading::NoEnd);
    let notes = [
        (has_no_end, "no end: the wait lasted until the lost machines were back."),
        (answer.percent().is_none(), "A high percentile needs at least 8 seeds."),
    ];
    notes.into_iter().filter_map(|(applies, note)| applies.then_some(note)).collect()
}

fn label_columns(answer: &Answer<'_>) -> Vec<Column> {
    let question = answer.question;
    let column = |heading: &str, label: &dyn Fn(&Row<'_>) -> String| Column {
        title: String::new(),
        heading: heading.to_owned(),
        lines: answer.rows.iter().map(label).collect(),
    };
    let axes = question.axes.iter().enumerate();
    let mut columns: Vec<Column> = axes
        .map(|(at, axis)| column(question.heading(axis), &|row| plain(&question.variants[row.loss.variant].values[at])))
        .collect();
    if question.losses.iter().any(|loss| loss.zone.is_some()) {
        let is_zone = |row: &Row<'_>| row.setup.lose == Victim::Zone;
        let unnamed = |row: &Row<'_>| if is_zone(row) { "leader's" } else { "-" };
        columns.push(column("lost zone", &|row| {
            row.loss.zone.as_ref().map_or(unnamed(row), |zone| &zone.name).to_owned()
        }));
    }
    columns
}

fn cells(texts: impl IntoIterator<Item = String>) -> String {
    let padded: Vec<String> = texts.into_iter().map(|text| format!("{text:<CELL$}")).collect();
    padded.concat().trim_end().to_owned()
}

fn figure_column(answer: &Answer<'_>, figure: Figure) -> Column {
    let line = |row: &Row<'_>| match answer.summary(row, figure) {
        _ if !row.has_figures() => "no answer".to_owned(),
        None => "-".to_owned(),
        Some(summary) if summary.sorted[0] == Reading::NoEnd => Reading::NoEnd.text(),
        Some(summary) => {
            let high = answer.percent().map(|_| summary.high.map_or_else(|| "-".to_owned(), Reading::text));
            cells([Some(summary.median.text()), high, Some(summary.worst.text())].into_iter().flatten())
        }
    };
    let high = answer.percent().map(|percent| format!("p{percent}"));
    Column {
        title: figure.title().to_owned(),
        heading: cells([Some("median".to_owned()), high, Some("worst".to_owned())].into_iter().flatten()),
        lines: answer.rows.iter().map(line).collect(),
    }
}

fn lost_locks_column(answer: &Answer<'_>) -> Column {
    let line = |row: &Row<'_>| if row.has_figures() { row.lost_locks().to_string() } else { "no answer".to_owned() };
    Column {
        title: "locks lost by others".to_owned(),
        heading: "in all runs".to_owned(),
        lines: answer.rows.iter().map(line).collect(),
    }
}

fn render(columns: impl Iterator<Item = Column>, rows: usize) -> String {
    let mut lines = vec![String::new(); rows + 2];
    for column in columns {
        let texts: Vec<String> = [column.title, column.heading].into_iter().chain(column.lines).collect();
        let width = texts.iter().map(|text| text.chars().count()).max().unwrap_or(0);
        for (line, text) in lines.iter_mut().zip(texts) {
            *line = format!("{line}{text:<width$}{GAP}");
        }
    }
    lines.iter().flat_map(|line| [line.trim_end(), "\n"]).collect()
}
