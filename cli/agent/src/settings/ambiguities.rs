//! Finds the places where Consul and Lictor read the same configuration files differently, for `lictor migrate check`.

use std::fs;
use std::path::{Path, PathBuf};

use serde_json::Value;

use super::files::{self, Format};
use super::hcl;

/// A part of the configuration that Consul reads differently.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Ambiguity {
    /// The file.
    pub name: String,
    /// The difference and its remedy. The text quotes no value.
    pub detail: &'static str,
}

const READ_ONLY_BY_LICTOR: &str = "Lictor reads this file, but Consul skips it without -config-format, because its \
                                   name or the target of the link does not end in .json or .hcl: rename or remove \
                                   the file";

const READ_ONLY_BY_CONSUL: &str =
    "Consul follows this link, but Lictor skips it: give the link the extension of its target";

const REPEATED_KEY: &str =
    "the file repeats a key. Consul uses only the last list or object, and Lictor merges them: write each key once";

const OCTAL: &str = "a number has a leading zero, so Consul reads it as octal and Lictor as decimal: remove the zero";

/// Examines valid configuration files. Fails if a file is unreadable.
pub(crate) fn find(paths: &[PathBuf], format: Option<Format>) -> Result<Vec<Ambiguity>, String> {
    let mut found = Vec::new();
    for path in paths {
        let mut report = |file: &Path, detail| found.push(Ambiguity { name: file.display().to_string(), detail });
        let mut skipped = Vec::new();
        for file in files::list_files(path, format, &mut skipped)? {
            // Consul resolves only the links that it finds in a directory.
            let name = if file == *path { file.clone() } else { target(&file) };
            if format.is_none() && !has_consul_extension(&name) {
                report(&file, READ_ONLY_BY_LICTOR);
            }

            let text = files::read_text(&file)?;
            // The files are valid, so only a file without settings fails to parse.
            let Ok(content) = hcl::parse(&text) else { continue };
            if text.trim_start().starts_with('{') {
                let is_json = format.or(Format::of(&file)) != Some(Format::Hcl);
                if is_json && with_last_keys(&text).is_some_and(|value| value != content.value) {
                    report(&file, REPEATED_KEY);
                }
            } else if has_octal_number(&text) {
                report(&file, OCTAL);
            }
        }
        for file in skipped.iter().filter(|file| has_consul_extension(&target(file))) {
            report(file, READ_ONLY_BY_CONSUL);
        }
    }
    Ok(found)
}

fn target(file: &Path) -> PathBuf {
    fs::canonicalize(file).unwrap_or_else(|_| file.to_owned())
}

fn has_consul_extension(file: &Path) -> bool {
    file.extension().is_some_and(|extension| extension == "json" || extension == "hcl")
}

/// Parses JSON as Consul does, which keeps only the last value of a repeated key.
fn with_last_keys(text: &str) -> Option<Value> {
    let value: Value = serde_json::from_str(text).ok()?;
    hcl::parse_json(&value.to_string()).ok().map(|content| content.value)
}

/// Returns whether HCL assigns a number whose octal and decimal readings differ. Ignores the rest of a line after a
/// quote or a comment sign.
fn has_octal_number(text: &str) -> bool {
    let code = text.lines().filter_map(|line| line.split(['"', '#', '/']).next());
    code.flat_map(|code| code.split('=').skip(1)).any(|value| {
        let digits = value.trim_start().split(|c: char| !c.is_ascii_digit()).next().unwrap_or_default();
        digits.starts_with('0') && digits.trim_start_matches('0').len() > 1
    })
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    fn found_in(directory: &Path, format: Option<Format>) -> Vec<(String, &'static str)> {
        let paths = [directory.to_owned()];
        let found = find(&paths, format).unwrap();
        found.into_iter().map(|it| (it.name.rsplit('/').next().unwrap().to_owned(), it.detail)).collect()
    }

    fn found(texts: &[(&str, &str)]) -> Vec<(String, &'static str)> {
        let directory = tempfile::tempdir().unwrap();
        for (name, text) in texts {
            fs::write(directory.path().join(name), text).unwrap();
        }
        found_in(directory.path(), None)
    }

    #[test]
    fn repeated_json_keys_and_octal_numbers_are_found() {
        for (name, text, expected) in [
            ("a.json", r#"{"retry_join": ["a"], "retry_join": ["b"]}"#, Some(REPEATED_KEY)),
            ("a.json", r#"{"Ports": [{"http": 1}], "server": true, "server": false}"#, None),
            ("a.json", "null", None),
            ("a.hcl", "retry_join = [\"a\"]\nretry_join = [\"b\"]", None),
            ("a.hcl", "ports { dns = 053 }", Some(OCTAL)),
            ("a.hcl", "retry_max = 07 # = 010\nnode_name = \"a=010\"\nports { dns = 0x35, http = 100 }", None),
        ] {
            let expected = Vec::from_iter(expected.map(|detail| (name.to_owned(), detail)));
            assert_eq!(found(&[(name, text)]), expected, "{text}");
        }
    }

    #[test]
    fn files_that_only_one_program_reads_are_found() {
        let directory = tempfile::tempdir().unwrap();
        let path = |name: &str| directory.path().join(name);
        fs::create_dir(path("data")).unwrap();
        for name in ["a.JSON", "data/b", "data/c.json", "data/d.json", "e.txt"] {
            fs::write(path(name), "{}").unwrap();
        }
        for (link, to) in [("b.json", "data/b"), ("c", "data/c.json"), ("d.json", "data/d.json")] {
            symlink(to, path(link)).unwrap();
        }
        let expected = [("a.JSON", READ_ONLY_BY_LICTOR), ("b.json", READ_ONLY_BY_LICTOR), ("c", READ_ONLY_BY_CONSUL)];
        assert_eq!(found_in(directory.path(), None), expected.map(|(name, detail)| (name.to_owned(), detail)));
        assert_eq!(found_in(directory.path(), Some(Format::Json)), []);
    }
}
