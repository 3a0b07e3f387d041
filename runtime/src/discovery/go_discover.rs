//! Extracts the error from the messages of go-discover's program, without the credentials that it may repeat.

use std::cmp::Reverse;

use lictor_core::discovery::CloudEntry;
use lictor_core::log_text::redact;

/// The beginnings of the lines that report progress.
const PROGRESS: [&str; 3] = ["Registered providers:", "[DEBUG]", "[INFO]"];

/// The words that mark an environment variable as a credential, if its name contains one.
const SECRET_NAMES: [&str; 4] = ["KEY", "PASSWORD", "SECRET", "TOKEN"];

/// The length of the shortest part of a secret that is masked on its own.
const MIN_PART_BYTES: usize = 6;

/// Returns the error at the end of the program's standard error. Masks all of the entry's values except the provider,
/// and the credentials in the environment.
pub(super) fn error_message(entry: &CloudEntry, errors: &str) -> String {
    let in_entry = entry.keys().filter(|key| *key != "provider").filter_map(|key| entry.get(key));
    let in_environment: Vec<String> = std::env::vars_os()
        .filter(|(name, _)| SECRET_NAMES.iter().any(|word| name.to_string_lossy().contains(word)))
        .filter_map(|(_, value)| value.into_string().ok())
        .collect();
    let secrets: Vec<&str> = in_entry.chain(in_environment.iter().map(String::as_str)).collect();
    mask(&without_progress(errors), &secrets)
}

/// Returns the lines after the last report of progress, as one line.
fn without_progress(errors: &str) -> String {
    let lines: Vec<&str> = errors.lines().map(str::trim).filter(|line| !line.is_empty()).collect();
    let last_progress = lines.iter().rposition(|line| PROGRESS.iter().any(|start| line.starts_with(start)));
    lines[last_progress.map_or(0, |position| position + 1)..].join(" ")
}

/// Masks each secret, also where quoting or URL encoding has changed its punctuation.
fn mask(text: &str, secrets: &[&str]) -> String {
    let parts = secrets.iter().flat_map(|secret| secret.split(|c: char| !c.is_ascii_alphanumeric()));
    let mut parts: Vec<&str> = parts.filter(|part| part.len() >= MIN_PART_BYTES).collect();
    // A short part must not break up a longer one that contains it.
    parts.sort_by_key(|part| Reverse(part.len()));
    parts.into_iter().fold(redact(text, secrets).into_owned(), |text, part| text.replace(part, "***"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn error_follows_the_last_progress() {
        for (errors, error) in [
            ("Registered providers: [aws]\ndiscover: unknown provider k8s\n", "discover: unknown provider k8s"),
            ("[DEBUG] a\nmore of a\n[INFO] b\ndenied\r\n\n\tstatus 403\n", "denied status 403"),
            ("not found", "not found"),
            ("[DEBUG] a\n", ""),
        ] {
            assert_eq!(without_progress(errors), error);
        }
    }

    #[test]
    fn secrets_are_masked_in_any_spelling() {
        let secrets = ["hunter", "hunter2/hunter3", "pin"];
        let text = r#"ping with pin failed: hunter2/hunter3 ?k=hunter2%2Fhunter3 "hunter2\/hunter3""#;
        assert_eq!(mask(text, &secrets), r#"ping with *** failed: *** ?k=***%2F*** "***\/***""#);
    }
}
