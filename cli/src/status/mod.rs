//! `lictor status`: the health of the cluster on one screen.

mod screen;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::process::ExitCode;

use hyper::StatusCode;
use lictor_core::api::health::SERVER_SERVICE;
use lictor_core::api::operator::Writes;
use serde::Deserialize;
use serde::de::{DeserializeOwned, IgnoredAny};

use crate::client::{AgentOptions, Answer, Client, Error};

/// Exit status if the health is unknown. With the others, it is what monitoring programs expect of a check.
const UNKNOWN: u8 = 3;

/// Most critical nodes that are asked for their services.
const NODES_ASKED: usize = 100;

/// Displays the health of the cluster
#[derive(Debug, clap::Args)]
#[command(
    disable_help_flag = true,
    long_about = "Displays the health of the servers, how many more may fail, and which checks are critical.\n\nThe exit status \
                  follows from the servers alone: 0 if all are healthy, 1 if one is not, 2 if writes fail or there is no leader,\nand 3 if the agent does \
                  not tell. With access control, the token needs read for operator, nodes and services,\nand \
                  for the agent to show what the servers refuse to register for it.\n\n    $ lictor status"
)]
pub(crate) struct Args {
    #[command(flatten)]
    client: AgentOptions,
}

/// State of a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Verdict {
    Healthy,
    Degraded,
    ReadOnly,
    NoLeader,
}

impl Verdict {
    const fn exit_status(self) -> u8 {
        match self {
            Self::Healthy => 0,
            Self::Degraded => 1,
            Self::ReadOnly | Self::NoLeader => 2,
        }
    }
}

/// What an agent tells of its cluster.
#[derive(Debug)]
struct Cluster {
    datacenter: String,
    members: Vec<Member>,
    leadership: Leadership,
    /// `None` if no server answers.
    catalog: Option<Catalog>,
    /// Why the servers refuse what the agent that was asked has registered.
    sync_failure: Option<String>,
    /// `None` without access control, or if no leader answers.
    replication: Option<Replication>,
}

/// The state of token replication.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Replication {
    enabled: bool,
    source_datacenter: String,
    /// The cause of the latest attempt's failure; empty if it succeeded.
    #[serde(default)]
    last_error_message: String,
}

#[derive(Debug)]
enum Leadership {
    /// The leader's view of the servers.
    Led(Health),
    /// The voters have no leader.
    Lost { voters: Vec<SocketAddr> },
    /// The agent reaches no server, for this reason.
    Unreachable(String),
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Health {
    healthy: bool,
    /// `None` while writes work.
    writes: Option<Writes>,
    write_failure: Option<String>,
    failure_tolerance: usize,
    servers: Vec<Server>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Server {
    name: String,
    address: SocketAddr,
    serf_status: String,
    leader: bool,
    voter: bool,
    healthy: bool,
    last_contact: String,
    last_index: u64,
    problem: Option<String>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Member {
    name: String,
    addr: IpAddr,
    status: u8,
    tags: BTreeMap<String, String>,
}

#[derive(Debug)]
struct Catalog {
    /// Number of names of services.
    services: usize,
    critical: Vec<Check>,
}

#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Check {
    node: String,
    #[serde(rename = "CheckID")]
    id: String,
    name: String,
    service_name: String,
    output: String,
    notes: String,
}

pub(crate) fn run(args: Args) -> ExitCode {
    match Client::of_agent(args.client).and_then(|client| Cluster::ask(&client)) {
        Ok(cluster) => {
            show!("{}", screen::of(&cluster));
            ExitCode::from(cluster.verdict().exit_status())
        }
        Err(error) => {
            complain!("{}", error.message("querying the health of the cluster"));
            if matches!(error, Error::Status { status: StatusCode::FORBIDDEN, .. }) {
                complain!(
                    "The token needs operator = \"read\", and read for the nodes and services that are to be shown."
                );
            }
            ExitCode::from(UNKNOWN)
        }
    }
}

impl Cluster {
    fn ask(client: &Client) -> Result<Self, Error> {
        let mut members: Vec<Member> =
            unless_unavailable(get(client, "agent/members", &[("all-tags", "1")]))?.unwrap_or_default();
        members.sort_by(|a, b| a.name.cmp(&b.name));
        let datacenter =
            members.iter().find_map(|member| member.tags.get("dc")).map_or("Cluster", String::as_str).to_owned();
        let leadership = Leadership::ask(client)?;
        let catalog = match leadership {
            Leadership::Unreachable(_) => None,
            _ => unless_unavailable(Catalog::ask(client))?,
        };
        // A token without `agent` read still gets the rest of the screen.
        let own: serde_json::Value = get(client, "agent/self", &[]).unwrap_or_default();
        let sync_failure = own["Stats"]["catalog"]["sync_failure"].as_str().map(str::to_owned);
        let has_tokens = members.iter().any(|member| member.tags.contains_key("acls")) || members.is_empty();
        let replication = match leadership {
            Leadership::Led(_) if has_tokens => get(client, "acl/replication", &[]).ok(),
            _ => None,
        };
        Ok(Self { datacenter, members, leadership, catalog, sync_failure, replication })
    }

    fn verdict(&self) -> Verdict {
        match &self.leadership {
            Leadership::Led(Health { healthy: true, .. }) => Verdict::Healthy,
            Leadership::Led(Health { writes: Some(Writes::Failing), .. }) => Verdict::ReadOnly,
            Leadership::Led(_) => Verdict::Degraded,
            Leadership::Lost { .. } | Leadership::Unreachable(_) => Verdict::NoLeader,
        }
    }
}

impl Leadership {
    fn ask(client: &Client) -> Result<Self, Error> {
        // These are answered at once, whereas the question for the health would wait for a leader.
        let known = get::<String>(client, "status/leader", &[]);
        let (leader, voters) = match known.and_then(|leader| Ok((leader, get(client, "status/peers", &[])?))) {
            Err(error) if is_unavailable(&error) => return Ok(Self::Unreachable(error.text())),
            other => other?,
        };
        if leader.is_empty() {
            return Ok(Self::Lost { voters });
        }
        let mut answer = client.get("operator/autopilot/health", &[])?;
        if answer.status == StatusCode::TOO_MANY_REQUESTS && answer.body.starts_with(b"{") {
            // Its way of saying that a server is not healthy.
            answer.status = StatusCode::OK;
        }
        Ok(unless_unavailable(parsed(answer))?.map_or(Self::Lost { voters }, Self::Led))
    }
}

impl Catalog {
    /// Asks any server, so that there is an answer without a leader, too.
    fn ask(client: &Client) -> Result<Self, Error> {
        let services: BTreeMap<String, IgnoredAny> = get(client, "catalog/services", &[("stale", "")])?;
        let services = services.keys().filter(|name| *name != SERVER_SERVICE).count();
        let mut critical: Vec<Check> = get(client, "health/state/critical", &[("stale", "")])?;
        let mut concerned = Vec::new();
        for check in critical.iter().filter(|check| check.service_name.is_empty()).take(NODES_ASKED) {
            // A name such as `..` is no path. The node is listed all the same.
            concerned.extend(check.of_services(client).unwrap_or_default());
        }
        critical.extend(concerned);
        Ok(Self { services, critical })
    }
}

impl Check {
    /// Returns this check of a node once for each service there: it takes them all out of use.
    fn of_services(&self, client: &Client) -> Result<Vec<Self>, Error> {
        let node: serde_json::Value = get(client, &format!("catalog/node/{}", self.node), &[("stale", "")])?;
        let services = node["Services"].as_object().into_iter().flat_map(serde_json::Map::values);
        let names: BTreeSet<&str> = services.filter_map(|service| service["Service"].as_str()).collect();
        let of_service = |name: &str| Self { id: String::new(), service_name: name.to_owned(), ..self.clone() };
        Ok(names.into_iter().filter(|name| *name != SERVER_SERVICE).map(of_service).collect())
    }
}

fn get<T: DeserializeOwned>(client: &Client, path: &str, query: &[(&str, &str)]) -> Result<T, Error> {
    parsed(client.get(path, query)?)
}

fn parsed<T: DeserializeOwned>(answer: Answer) -> Result<T, Error> {
    serde_json::from_slice(&answer.ok()?).map_err(|error| Error::Unsupported(format!("unreadable answer: {error}")))
}

/// Returns whether the agent says that the servers do not answer it.
fn is_unavailable(error: &Error) -> bool {
    matches!(error, Error::Status { status: StatusCode::INTERNAL_SERVER_ERROR, .. })
}

/// Turns that error into `None`: it is a finding, not a failure of this command.
fn unless_unavailable<T>(asked: Result<T, Error>) -> Result<Option<T>, Error> {
    match asked {
        Err(error) if is_unavailable(&error) => Ok(None),
        other => other.map(Some),
    }
}
