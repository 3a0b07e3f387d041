//! `lictor operator top`: adds up the load tables of all servers, and prints the heaviest callers.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;
use hyper::Method;
use lictor_client::types::{RaftConfiguration, RaftServer};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::client::{self, Client, Options};
use crate::error::CommandError;
use crate::format::Format;
use crate::table::table;

/// How long the command waits for each server.
const TIMEOUT: Duration = Duration::from_secs(5);

/// Lists the callers that cause the most load
#[derive(Debug, clap::Args)]
#[command(
    disable_help_flag = true,
    long_about = "Lists the callers that have caused the most load on the servers in the last 30 to 60 seconds, by\n\
                  agent, token accessor and endpoint. The command needs operator:read, node:read to show agents, and\n\
                  acl:read to show accessors. It also works without a leader.\n\n    \
                  $ lictor operator top"
)]
pub(crate) struct Args {
    #[command(flatten)]
    client: Options,
    #[command(flatten)]
    format: Format,
    /// Maximum number of callers to list, or 0 for all. [default: 20]
    #[arg(long, value_name = "count", default_value_t = 20)]
    limit: usize,
}

/// The response of one server.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Report {
    seconds: f64,
    callers: Vec<Counts>,
    others: Counts,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Counts {
    #[serde(flatten)]
    caller: Caller,
    requests: f64,
    rows: f64,
    bytes: f64,
    weight: f64,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct Caller {
    agent: String,
    #[serde(rename = "AccessorID")]
    accessor: String,
    endpoint: String,
}

/// A caller's load on all servers. It consists of rates, because each server reports a period of a different length.
#[derive(Debug, Default, Serialize)]
#[serde(rename_all = "PascalCase")]
struct Rates {
    #[serde(flatten)]
    caller: Caller,
    requests_per_second: f64,
    rows_per_second: f64,
    bytes_per_second: f64,
    /// The fraction of the whole load.
    share: f64,
}

pub(super) fn run(args: Args) -> Result<(), CommandError> {
    let failed = |why: String| CommandError(format!("Error getting the load of the servers: {why}"));
    let client = Client::new(args.client).map_err(|error| failed(error.to_string()))?;
    let runtime = client::runtime().map_err(|error| failed(error.to_string()))?;
    let peers: RaftConfiguration =
        runtime.block_on(get(&client, "operator/raft/configuration", ("stale", ""))).map_err(failed)?;
    let ask = async |server: &RaftServer| {
        let answer = tokio::time::timeout(TIMEOUT, get(&client, "operator/top", ("id", &server.id))).await;
        let report = answer.unwrap_or_else(|_| Err(format!("no answer within {} s", TIMEOUT.as_secs())));
        report.inspect_err(|why| complain!("Warning: the load of server {} is missing: {why}", server.node)).ok()
    };
    let reports: Vec<Report> =
        runtime.block_on(join_all(peers.servers.iter().map(ask))).into_iter().flatten().collect();
    if reports.is_empty() {
        return Err(failed("no server has reported its load".to_owned()));
    }
    let mut callers = rank(reports);
    if args.limit > 0 {
        callers.truncate(args.limit);
    }
    args.format.print(&callers[..], format_callers);
    Ok(())
}

async fn get<T: DeserializeOwned>(client: &Client, path: &str, parameter: (&str, &str)) -> Result<T, String> {
    let answer = client.ask(&Method::GET, path, &[parameter], "").await;
    let body = answer.and_then(client::Answer::ok).map_err(|error| error.to_string())?;
    serde_json::from_slice(&body).map_err(|error| format!("invalid response from /v1/{path}: {error}"))
}

/// Adds up the reports, and returns the callers, heaviest first.
fn rank(reports: Vec<Report>) -> Vec<Rates> {
    let mut callers: BTreeMap<Caller, Rates> = BTreeMap::new();
    let mut total = f64::MIN_POSITIVE;
    for report in reports {
        let seconds = report.seconds.max(1.0);
        total += report.others.weight / seconds;
        for counts in report.callers {
            let rates = callers.entry(counts.caller).or_default();
            rates.requests_per_second += counts.requests / seconds;
            rates.rows_per_second += counts.rows / seconds;
            rates.bytes_per_second += counts.bytes / seconds;
            rates.share += counts.weight / seconds;
            total += counts.weight / seconds;
        }
    }
    let mut ranked: Vec<_> =
        callers.into_iter().map(|(caller, it)| Rates { caller, share: it.share / total, ..it }).collect();
    ranked.sort_by(|one, other| other.share.total_cmp(&one.share));
    ranked
}

fn format_callers(callers: &[Rates]) -> String {
    let title = ["Agent", "Accessor", "Endpoint", "Requests/s", "Rows/s", "kB/s", "Share"].map(str::to_owned).to_vec();
    let or_dash = |text: String| if text.is_empty() { "-".to_owned() } else { text };
    let row = |rates: &Rates| {
        let Caller { agent, accessor, endpoint } = rates.caller.clone();
        vec![
            or_dash(agent),
            or_dash(accessor),
            endpoint,
            format!("{:.2}", rates.requests_per_second),
            format!("{:.1}", rates.rows_per_second),
            format!("{:.1}", rates.bytes_per_second / 1e3),
            format!("{:.0}%", rates.share * 100.0),
        ]
    };
    table(&[title].into_iter().chain(callers.iter().map(row)).collect::<Vec<_>>())
}
