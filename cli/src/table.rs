//! Formats text tables for command output. Each column is as wide as its widest cell, and columns are two spaces apart.
//! Cells are escaped, so each row takes exactly one line.

use crate::line::one_line;

/// Formats rows of cells.
pub(crate) fn table(rows: &[Vec<String>]) -> String {
    let rows: Vec<Vec<_>> = rows.iter().map(|row| row.iter().map(|cell| one_line(cell)).collect()).collect();
    let columns = rows.iter().map(Vec::len).max().unwrap_or(0);
    let width = |column: usize| rows.iter().filter_map(|row| row.get(column)).map(|cell| cell.chars().count()).max();
    let widths: Vec<usize> = (0..columns).map(|column| width(column).unwrap_or(0)).collect();
    let mut text = String::new();
    for row in &rows {
        let cells = row.iter().zip(&widths).map(|(cell, width)| format!("{cell:<width$}"));
        text.push_str(cells.collect::<Vec<_>>().join("  ").trim_end());
        text.push('\n');
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn columns_are_as_wide_as_their_widest_cell() {
        let rows = [["Node", "ID", "Voter"], ["a", "\u{e9}-1234", "true"]];
        let rows = rows.map(|row| row.map(str::to_owned).to_vec());
        assert_eq!(table(&rows), "Node  ID      Voter\na     \u{e9}-1234  true\n");
        assert_eq!(table(&[vec!["a\nb".to_owned(), "c".to_owned()]]), "a\\nb  c\n");
        assert_eq!(table(&[]), "");
    }
}
