//! `lictor operator storage`: prints the size of the stored data by table and by key prefix.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use hyper::Method;
use lictor_core::api::storage::ByteSize;
use serde::{Deserialize, Serialize};

use crate::client::{self, Client, Options};
use crate::error::CommandError;
use crate::format::Format;
use crate::table::table;

/// Deleting keys moves their values into the history, where the table of prefixes no longer shows them.
const HISTORY_HINT: &str = "The prefixes omit history, which keeps deleted values. `lictor kv history -list` shows its size by prefix,\n\
                            and `lictor kv history -purge -recurse PREFIX` discards it.";

/// Shows which tables and key prefixes hold the stored data
#[derive(Debug, clap::Args)]
#[command(
    disable_help_flag = true,
    long_about = "Shows the estimated memory of the stored data, its quota, and the largest folders and keys below a\n\
                  prefix. The tables and the quota need operator:read. Only keys that the token may read are counted.\n\n    \
                  $ lictor operator storage\n    \
                  $ lictor operator storage app/"
)]
pub(crate) struct Args {
    #[command(flatten)]
    client: Options,
    #[command(flatten)]
    format: Format,
    /// Maximum number of folders and keys to list, up to 100. [default: 20]
    #[arg(long, value_name = "count", default_value_t = 20)]
    limit: u32,
    /// Key prefix to break down. [default: all keys]
    prefix: Option<String>,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Report {
    bytes: Option<u64>,
    quota: Option<Quota>,
    tables: Option<BTreeMap<String, u64>>,
    prefixes: Vec<Part>,
    others: Part,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Quota {
    bytes: u64,
    hard_limit: u64,
    enforced: bool,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Part {
    prefix: String,
    keys: u64,
    bytes: u64,
}

pub(super) fn run(args: Args) -> Result<(), CommandError> {
    let failed = |why: String| CommandError(format!("Error getting the size of the stored data: {why}"));
    let client = Client::new(args.client).map_err(|error| failed(error.to_string()))?;
    let runtime = client::runtime().map_err(|error| failed(error.to_string()))?;

    let limit = args.limit.to_string();
    let parameters = [("prefix", args.prefix.as_deref().unwrap_or_default()), ("limit", limit.as_str())];
    let answer = runtime.block_on(client.ask(&Method::GET, "operator/storage", &parameters, ""));
    let body = answer.and_then(client::Answer::ok).map_err(|error| failed(error.to_string()))?;
    let report: Report = serde_json::from_slice(&body).map_err(|error| failed(format!("invalid response: {error}")))?;

    args.format.print(&report, format_report);
    Ok(())
}

fn format_report(report: &Report) -> String {
    let mut sections = vec![summary(report)];

    if let Some(tables) = &report.tables {
        let mut tables: Vec<_> = tables.iter().filter(|(_, bytes)| **bytes > 0).collect();
        tables.sort_by_key(|(_, bytes)| Reverse(**bytes));
        let mut rows = vec![vec!["Table".to_owned(), "Size".to_owned()]];
        rows.extend(tables.into_iter().map(|(name, bytes)| vec![name.clone(), ByteSize(*bytes).to_string()]));
        sections.push(table(&rows));
    }

    let row = |name: &str, part: &Part| vec![name.to_owned(), part.keys.to_string(), ByteSize(part.bytes).to_string()];
    let mut rows = vec![["Prefix", "Keys", "Size"].map(str::to_owned).to_vec()];
    rows.extend(report.prefixes.iter().map(|part| row(&part.prefix, part)));
    rows.extend((report.others.keys > 0).then(|| row("(others)", &report.others)));
    sections.push(table(&rows));

    let history_bytes = report.tables.as_ref().and_then(|tables| tables.get("history"));
    if history_bytes.is_some_and(|bytes| *bytes > 0) {
        sections.push(HISTORY_HINT.to_owned());
    }

    sections.iter().map(|section| section.trim_end()).collect::<Vec<_>>().join("\n\n") + "\n"
}

fn summary(report: &Report) -> String {
    let Some(bytes) = report.bytes else {
        return "The tables and the quota are hidden, because the token lacks operator:read.".to_owned();
    };
    let Some(quota) = &report.quota else { return format!("Stored: {}, without a quota", ByteSize(bytes)) };

    let percent = bytes.saturating_mul(100) / quota.bytes.max(1);
    let remark = if quota.enforced { "" } else { ", which is not enforced yet" };
    format!("Stored: {}, {percent}% of the quota of {}{remark}", ByteSize(bytes), ByteSize(quota.bytes))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn output_with_history(bytes: u64) -> String {
        format_report(&Report {
            bytes: Some(bytes),
            quota: None,
            tables: Some(BTreeMap::from([("history".to_owned(), bytes)])),
            prefixes: Vec::new(),
            others: Part { prefix: String::new(), keys: 0, bytes: 0 },
        })
    }

    #[test]
    fn output_ends_with_a_newline() {
        let output = output_with_history(0);
        assert!(output.ends_with("\n\nPrefix  Keys  Size\n"), "{output}");
    }

    #[test]
    fn history_comes_with_a_hint_to_purge_it() {
        let output = output_with_history(42 << 20);
        assert!(output.contains("history  42.0 MiB"), "{output}");
        assert!(output.ends_with("`lictor kv history -purge -recurse PREFIX` discards it.\n"), "{output}");
    }
}
