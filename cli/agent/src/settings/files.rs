//! Reads and merges JSON and HCL configuration files. The files in a directory are read in order of their names.

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use lictor_core::text_file;

use crate::settings::definitions;
use crate::settings::file::set_twice;
use crate::settings::hcl::{self, Content};
use crate::settings::spellings::Spellings;
use crate::settings::{MAX_LISTED_KEYS, ParsedFile, PartialConfig, reason_ignored};
use crate::support::go::file_reason;

/// The maximum size of a configuration file in bytes. This is enough for 100,000 services.
const MAX_FILE_BYTES: u64 = 64 << 20;

/// Merged content of all configuration files.
#[derive(Debug, Default)]
pub(crate) struct Files {
    pub(crate) config: PartialConfig,
    /// Warnings about ignored keys, skipped files and other problems that are not errors.
    pub(crate) warnings: Vec<String>,
    spellings: Spellings,
}

/// The format of a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Format {
    Json,
    Hcl,
}

impl Format {
    /// Parses the value of `-config-format`. Returns `None` if the value is empty.
    pub(crate) fn parse(name: &str) -> Result<Option<Self>, String> {
        match name {
            "" => Ok(None),
            "json" => Ok(Some(Self::Json)),
            "hcl" => Ok(Some(Self::Hcl)),
            other => Err(format!("-config-format must be 'json' or 'hcl', not '{other}'")),
        }
    }

    /// Returns the format that a file's extension indicates.
    pub(super) fn of(file: &Path) -> Option<Self> {
        match &*file.extension()?.to_str()?.to_ascii_lowercase() {
            "json" => Some(Self::Json),
            "hcl" => Some(Self::Hcl),
            _ => None,
        }
    }
}

impl Files {
    /// Merges the settings of a configuration file. They override the settings of earlier files.
    fn add(&mut self, name: &str, parsed: ParsedFile) {
        self.spellings.add(name, &parsed.values);
        self.config = std::mem::take(&mut self.config).overlaid(parsed.config);
        // If several keys are ignored for the same reason, report them in a single warning.
        let mut reasons: Vec<(&str, Vec<String>)> = Vec::new();
        for key in parsed.without_effect {
            let Some(why) = reason_ignored(&key) else { continue };
            match reasons.iter_mut().find(|(other, _)| *other == why) {
                Some((_, keys)) => keys.push(key),
                None => reasons.push((why, vec![key])),
            }
        }
        let warnings = reasons.into_iter().map(|(why, keys)| (why, keys.join(", ")));
        self.warnings
            .extend(warnings.map(|(why, keys)| format!("{name}: ignoring {keys} (no effect in this release): {why}")));
        self.warnings.extend(parsed.remarks.into_iter().map(|remark| format!("{name}: {remark}")));
    }
}

/// Reads the given files, and the `.json` and `.hcl` files of the given directories. Later files take precedence. If
/// `format` is set, it applies to all files regardless of their names. Fails if two keys of one setting disagree.
pub(crate) fn read(paths: &[PathBuf], format: Option<Format>) -> Result<Files, String> {
    let mut files = Files::default();
    let mut skipped = Vec::new();
    let mut listed = Vec::new();
    for path in paths {
        listed.extend(list_files(path, format, &mut skipped)?);
    }
    for file in without_repeats(listed) {
        let parsed = read_file(&file, format)?;
        files.add(&file.display().to_string(), parsed);
    }
    files.spellings.check(&files.config)?;

    // Certificates often share the directory, and nobody expects them to be read as settings.
    let in_use = tls_files(&files.config);
    skipped.retain(|file| !fs::canonicalize(file).is_ok_and(|file| in_use.contains(&file)));
    files.warnings.splice(0..0, skipped.iter().map(|file| skip_warning(file)));
    Ok(files)
}

/// Reads a directory like [`read`], as if it also contained the HCL file `name` with this text. The directory need not
/// exist.
pub(crate) fn read_with_draft(directory: &Path, name: &str, text: &str) -> Result<Files, String> {
    let draft = directory.join(name);
    let mut listed = if directory.exists() { list_files(directory, None, &mut Vec::new())? } else { Vec::new() };
    listed.push(draft.clone());
    listed.sort();

    let mut files = Files::default();
    for file in listed {
        let name = file.display().to_string();
        let parsed = if file == draft { parse(&name, text, Format::Hcl)? } else { read_file(&file, None)? };
        files.add(&name, parsed);
    }
    files.spellings.check(&files.config)?;
    Ok(files)
}

/// Keeps only the last mention of each file. A file that two options name would otherwise repeat the IDs of its services.
fn without_repeats(mut files: Vec<PathBuf>) -> Vec<PathBuf> {
    let mut seen = BTreeSet::new();
    files.reverse();
    files.retain(|file| seen.insert(fs::canonicalize(file).unwrap_or_else(|_| file.clone())));
    files.reverse();
    files
}

/// Returns the canonical paths of the existing certificate and key files that the settings name.
fn tls_files(config: &PartialConfig) -> Vec<PathBuf> {
    let settings = [
        [&config.ca_file, &config.cert_file, &config.key_file],
        [&config.https_ca_file, &config.https_cert_file, &config.https_key_file],
        [&config.rpc_ca_file, &config.rpc_cert_file, &config.rpc_key_file],
    ];
    settings.into_iter().flatten().flatten().filter_map(|path| fs::canonicalize(path).ok()).collect()
}

/// Returns the warning about a file that [`list_files`] has skipped.
pub(super) fn skip_warning(file: &Path) -> String {
    format!("{}: skipping this file, because its name does not end in .json or .hcl", file.display())
}

/// Parses the HCL fragments of `-hcl` options.
pub(crate) fn read_hcl_fragments(pieces: &[String]) -> Result<Files, String> {
    let mut files = Files::default();
    for piece in pieces {
        let parsed = parse("-hcl", piece, Format::Hcl)?;
        files.add("-hcl", parsed);
    }
    files.spellings.check(&files.config)?;
    Ok(files)
}

/// Returns `path` if it is a file, or the configuration files in `path` if it is a directory.
///
/// Empty files in a directory are skipped silently, as in Consul. Files with other extensions are added to
/// `skipped`. An inaccessible file is an error, because it may be a broken link to the file that holds the tokens.
pub(crate) fn list_files(
    path: &Path,
    format: Option<Format>,
    skipped: &mut Vec<PathBuf>,
) -> Result<Vec<PathBuf>, String> {
    let unreadable = |path: &Path, error| format!("Error reading '{}': {}", path.display(), reason(path, &error));
    let at_path = |error| unreadable(path, error);
    if !fs::metadata(path).map_err(at_path)?.is_dir() {
        return Ok(vec![path.to_owned()]);
    }
    let entries = fs::read_dir(path).map_err(at_path)?.collect::<Result<Vec<_>, _>>().map_err(at_path)?;
    let mut listed: Vec<_> = entries.into_iter().map(|entry| entry.path()).collect();
    listed.sort();
    let mut files = Vec::new();
    for file in listed {
        let is_read = format.or(Format::of(&file)).is_some();
        match (fs::metadata(&file), fs::symlink_metadata(&file)) {
            (Ok(there), _) if !there.is_file() || there.len() == 0 => {}
            (Ok(_), _) if is_read => files.push(file),
            // Ignore the lock files and temporary files of editors.
            (Err(_), Ok(link)) if link.is_symlink() && is_lock(&file) => {}
            (_, Err(gone)) if gone.kind() == io::ErrorKind::NotFound => {}
            (Err(error), link) if is_read => {
                let what = if link.is_ok_and(|link| link.is_symlink()) { " (the path is a symbolic link)" } else { "" };
                return Err(unreadable(&file, error) + what);
            }
            _ => skipped.push(file),
        }
    }
    Ok(files)
}

/// Returns whether a link has the name of an editor's lock file, such as `.#agent.json`.
fn is_lock(link: &Path) -> bool {
    link.file_name().is_some_and(|name| name.as_encoded_bytes().starts_with(b".#"))
}

fn read_file(file: &Path, format: Option<Format>) -> Result<ParsedFile, String> {
    parse(&file.display().to_string(), &read_text(file)?, format.or(Format::of(file)).unwrap_or(Format::Json))
}

/// Reads and decodes the text of a file. An error names the file.
pub(super) fn read_text(file: &Path) -> Result<String, String> {
    let name = file.display();
    let text = super::pipes::read(file, MAX_FILE_BYTES)
        .map_err(|error| format!("Error reading '{name}': {}", reason(file, &error)))?;
    text_file::decode(&text).map_err(|why| format!("Error decoding '{name}': {why}"))
}

/// Parses the text of a file, which may be empty. An error names the file.
pub(super) fn parse(name: &str, text: &str, format: Format) -> Result<ParsedFile, String> {
    if matches!(text.trim(), "" | "null") {
        return Ok(ParsedFile::default());
    }
    let failed = |why: String| format!("Error decoding '{name}': {why}");
    let Content { value, remarks, overwritten_guard } = match format {
        Format::Hcl => hcl::parse(text).map_err(failed)?,
        Format::Json => hcl::parse_json(text).map_err(|error| match error.is_eof() {
            true => failed("unexpected EOF".to_owned()),
            false if !text.trim_start().starts_with('{') => {
                failed(format!("{error} (if the file is HCL, give it the extension .hcl or use -config-format=hcl)"))
            }
            false => failed(error.to_string()),
        })?,
    };
    if let Some(key) = overwritten_guard {
        return Err(failed(set_twice(&key)));
    }
    let object = value.as_object().ok_or_else(|| failed("the file must contain a JSON object".to_owned()))?;
    let mut parsed = ParsedFile::of(object).map_err(failed)?;
    parsed.remarks.splice(0..0, remarks);
    match parsed.unknown.is_empty() {
        true => Ok(parsed),
        false => Err(failed(format!("Config has invalid keys: {}", unknown_keys(&parsed.unknown)))),
    }
}

/// Formats the first few unknown keys for an error message, and suggests similar known keys. If the keys are the fields
/// of a service or check, the message instead says that the definition must be wrapped in a `service` or `check`
/// object. Users often make this mistake by pasting the body of an API request into a file.
fn unknown_keys(unknown: &[(String, Option<&str>)]) -> String {
    let definition_kind = definitions::definition_kind(&unknown.iter().map(|(key, _)| &**key).collect::<Vec<_>>());
    let name = |(key, suggestion): &(String, Option<&str>)| match suggestion {
        Some(suggestion) if definition_kind.is_none() => format!("{key} (did you mean {suggestion}?)"),
        _ => key.clone(),
    };
    let named = unknown.iter().take(MAX_LISTED_KEYS).map(name).collect::<Vec<_>>().join(", ");
    let others = match unknown.len().saturating_sub(MAX_LISTED_KEYS) {
        0 => String::new(),
        others => format!(" and {others} more"),
    };
    let place = definition_kind.map(|definition_kind| {
        format!(" (a {definition_kind} definition must be wrapped in \"{definition_kind}\": {{ … }})")
    });
    named + &others + &place.unwrap_or_default()
}

fn reason(path: &Path, error: &io::Error) -> String {
    format!("open {}: {}", path.display(), file_reason(error))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn later_files_of_a_directory_take_precedence() {
        let directory = tempfile::tempdir().unwrap();
        let write = |name: &str, text: &str| fs::write(directory.path().join(name), text).unwrap();
        write("b.json", "\u{feff}{\"Node_Name\": \"b\", \"ui_dir\": \"u\", \"segment\": \"x\"}");
        write("a.hcl", "node_name = \"a\"\ndatacenter = \"dc9\"");
        write("c.txt", "not read");
        write("d.json", "");
        write("e.HCL", "domain = \"e\"");
        let files = read(&[directory.path().to_owned()], None).unwrap();
        assert_eq!(files.config.node_name.as_deref(), Some("b"));
        assert_eq!((files.config.datacenter.as_deref(), files.config.domain.as_deref()), (Some("dc9"), Some("e")));
        let [skipped, explained, warning] = &files.warnings[..] else { panic!("{:?}", files.warnings) };
        assert!(
            skipped.ends_with("c.txt: skipping this file, because its name does not end in .json or .hcl"),
            "{skipped}"
        );
        assert!(explained.contains("ignoring segment (no effect in this release): Lictor has no"), "{explained}");
        assert!(
            warning.ends_with("b.json: ignoring ui_dir (no effect in this release): the web UI is built in"),
            "{warning}"
        );
    }

    #[test]
    fn configured_certificates_are_skipped_without_a_warning() {
        let directory = tempfile::tempdir().unwrap();
        let path = |name: &str| directory.path().join(name);
        for name in ["ca.pem", "https.key", "unused.pem"] {
            fs::write(path(name), "not read").unwrap();
        }
        let settings =
            serde_json::json!({ "ca_file": path("ca.pem"), "tls": { "https": { "key_file": path("./https.key") } } });
        fs::write(path("tls.json"), settings.to_string()).unwrap();
        let files = read(&[directory.path().to_owned()], None).unwrap();
        assert_eq!(files.warnings, [skip_warning(&path("unused.pem"))]);
    }

    #[test]
    fn broken_symlinks_are_errors() {
        let directory = tempfile::tempdir().unwrap();
        let link = |name: &str, to: &str| std::os::unix::fs::symlink(to, directory.path().join(name)).unwrap();
        fs::write(directory.path().join("..data"), "{\"node_name\": \"a\"}").unwrap();
        link("a.json", "..data");
        link(".#a.json", "somebody@host.1:2");
        link("notes", "nowhere");
        let files = read(&[directory.path().to_owned()], None).unwrap();
        assert_eq!((files.config.node_name.as_deref(), files.warnings.len()), (Some("a"), 2));
        link("secrets.hcl", "/run/secrets/nosuch.hcl");
        let error = read(&[directory.path().to_owned()], None).unwrap_err();
        assert!(error.ends_with("secrets.hcl: no such file or directory (the path is a symbolic link)"), "{error}");
    }

    #[test]
    fn unwrapped_service_and_check_definitions_are_detected() {
        let error = |text| parse("F", text, Format::Json).unwrap_err();
        let service = error(r#"{"Name": "shop", "port": 80, "checks": [{"args": ["a"], "interval": "1s"}]}"#);
        assert!(
            service.ends_with("keys: name, port (a service definition must be wrapped in \"service\": { … })"),
            "{service}"
        );
        assert!(error(r#"{"name": "shop", "ttl": "1s"}"#).contains("a check definition must be wrapped in"));
        assert!(!error(r#"{"prot": 1, "name": "x"}"#).contains("must be wrapped in"), "a misspelt key is neither");
        for empty in ["", " \n", "null\n"] {
            assert_eq!(parse("F", empty, Format::Json), Ok(ParsedFile::default()));
        }
    }

    #[test]
    fn errors_name_the_file() {
        let error = |text: &str| {
            let file = tempfile::NamedTempFile::new().unwrap();
            fs::write(file.path(), text).unwrap();
            let error = read(&[file.path().to_owned()], None).unwrap_err();
            error.replace(&file.path().display().to_string(), "F")
        };
        assert_eq!(error("{"), "Error decoding 'F': unexpected EOF");
        assert_eq!(error("[]"), "Error decoding 'F': the file must contain a JSON object");
        assert_eq!(
            error(r#"{"server": "yes"}"#),
            "Error decoding 'F': 1 error(s) decoding:\n\n* 'server' expected type 'bool', got unconvertible type 'string'"
        );
        assert_eq!(
            error(r#"{"node_name": 5}"#),
            "Error decoding 'F': 1 error(s) decoding:\n\n* 'node_name' expected type 'string', got unconvertible type \
             'float64'"
        );
        assert!(
            error(r#"{"retry_max": [1]}"#)
                .ends_with("'retry_max' expected type 'int', got unconvertible type '[]interface {}'")
        );
        assert_eq!(
            error(r#"{"servre": true, "nosuch_option": 1}"#),
            "Error decoding 'F': Config has invalid keys: nosuch_option, servre (did you mean server?)"
        );
        let count = lictor_test_require::sweep(100, 50_000);
        let many: Vec<String> = (0..count).map(|number| format!("\"unknown_{number:05}\": 1")).collect();
        let many = error(&format!("{{{}}}", many.join(", ")));
        assert!(many.ends_with(&format!("unknown_00018, unknown_00019 and {} more", count - 20)), "{many}");
        assert!(error("{\"node_name\": \"a\"").ends_with("unexpected EOF"));
        assert!(error("{,}").starts_with("Error decoding 'F': key must be a string at line 1"));
        assert_eq!(
            read(&["nosuch.json".into()], None).unwrap_err(),
            "Error reading 'nosuch.json': open nosuch.json: no such file or directory"
        );
        assert_eq!(
            read(&["/dev/zero".into()], None).unwrap_err(),
            "Error reading '/dev/zero': open /dev/zero: the input exceeds the size limit of 65536 KiB"
        );
    }
}
