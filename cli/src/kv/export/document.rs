//! Collects the JSON of an export, so that nothing is printed before the export is complete.

use std::io::{self, BufWriter, Seek as _, Write};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use tempfile::SpooledTempFile;

use crate::line::printable_json;

/// The size above which a document moves from memory to an unnamed temporary file.
const MEMORY_BYTES: usize = 16 << 20;

/// A tab-indented JSON array of entries.
pub(super) struct Document {
    /// The array without its end.
    text: BufWriter<SpooledTempFile>,
    entries: usize,
    /// The number of keys whose names contain U+FFFD.
    renamed: usize,
    /// The number of keys that have a TTL.
    pub(super) expiring: usize,
}

impl Document {
    pub(super) fn new() -> Self {
        Self { text: BufWriter::new(SpooledTempFile::new(MEMORY_BYTES)), entries: 0, renamed: 0, expiring: 0 }
    }

    pub(super) const fn len(&self) -> usize {
        self.entries
    }

    pub(super) const fn is_empty(&self) -> bool {
        self.entries == 0
    }

    /// Appends an entry. Fails if the temporary file cannot be written.
    pub(super) fn push(&mut self, key: &str, flags: u64, value: &[u8]) -> io::Result<()> {
        let before = if self.is_empty() { '[' } else { ',' };
        self.entries += 1;
        self.renamed += usize::from(key.contains(char::REPLACEMENT_CHARACTER));
        let key = printable_json(&serde_json::Value::from(key).to_string());
        let value = STANDARD.encode(value);
        write!(
            self.text,
            "{before}\n\t{{\n\t\t\"key\": {key},\n\t\t\"flags\": {flags},\n\t\t\"value\": \"{value}\"\n\t}}"
        )
    }

    /// Warns about the data that the export does not preserve.
    pub(super) fn warn_of_losses(&self) {
        let Self { expiring, renamed, .. } = *self;
        if expiring > 0 {
            complain!(
                "Warning: {expiring} of the exported keys have a TTL. An export does not contain TTLs, so an import \
                 makes these keys permanent. `lictor snapshot save` keeps TTLs."
            );
        }
        if renamed > 0 {
            complain!(
                "Warning: {renamed} of the exported keys contain U+FFFD in their names, in place of invalid UTF-8. An \
                 import cannot restore the original names. To preserve them, use `lictor snapshot save`."
            );
        }
    }

    /// Writes the complete array to `out`.
    pub(super) fn print(mut self, out: &mut impl Write) -> io::Result<()> {
        let end: &[u8] = if self.is_empty() { b"[]\n" } else { b"\n]\n" };
        self.text.rewind()?;
        io::copy(self.text.get_mut(), out)?;
        out.write_all(end)?;
        out.flush()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn exported(keys: &[&str], value: &[u8]) -> String {
        let mut document = Document::new();
        for key in keys {
            document.push(key, 7, value).unwrap();
        }
        let mut out = Vec::new();
        document.print(&mut out).unwrap();
        String::from_utf8(out).unwrap()
    }

    #[test]
    fn entries_are_indented_with_tabs() {
        let entry = |key| format!("\t{{\n\t\t\"key\": \"{key}\",\n\t\t\"flags\": 7,\n\t\t\"value\": \"MQ==\"\n\t}}");
        assert_eq!(exported(&["a", "\"\n"], b"1"), format!("[\n{},\n{}\n]\n", entry("a"), entry("\\\"\\n")));
        assert!(exported(&["\u{9b}2J"], b"1").contains(r"\u009b2J"));
        assert_eq!(exported(&[], b""), "[]\n");
    }

    #[test]
    fn document_that_outgrows_the_memory_is_complete() {
        let text = exported(&["a", "b"], &vec![0; MEMORY_BYTES / 2]);
        assert!(text.len() > MEMORY_BYTES && text.starts_with("[\n") && text.ends_with("\t}\n]\n"));
        assert_eq!(text.matches("\"key\"").count(), 2);
    }
}
