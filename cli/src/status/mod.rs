//! `lictor status`: queries an agent and summarizes the health of the cluster on one screen.

mod causes;
mod json;
mod patience;
mod screen;
mod voters;

use std::net::SocketAddr;
use std::process::ExitCode;
use std::time::UNIX_EPOCH;

use hyper::StatusCode;
use lictor_client::endpoints::agent::Pool;
use lictor_client::types::{AgentInfo, ClusterHealth, Member};
use lictor_core::api::operator::Writes;
use lictor_core::identity::NotReady;
use lictor_core::status::{self, Backups, Observations, UNUSED_PREFIX, Warning};
use serde_json::Value;

use self::causes::Catalog;
pub(crate) use self::causes::stored_check;
use self::patience::{PatientClient, is_rate_limited};
use self::voters::Voter;
use crate::client::{AgentOptions, Client, Error, Refusal};
use crate::explain;
use crate::format::Format;

/// The exit status if the cluster's health is unknown. As in Nagios-style checks, 0 means healthy, 1 warning, 2
/// critical and 3 unknown.
const UNKNOWN: u8 = 3;

/// Displays the health of the cluster
#[derive(Debug, clap::Args)]
#[command(
    disable_help_flag = true,
    long_about = "Displays the health of the servers, how many more server failures the cluster can tolerate, and\n\
                  which nodes and services are failing, grouped by cause. Warns about certificates, scheduled\n\
                  snapshots, audit logs, ACL replication and unreachable datacenters.\n\n\
                  The exit status is 0 if the cluster is healthy, 1 if a server is unhealthy or a FAILING or REFUSED\n\
                  line is shown, 2 if writes are failing or there is no leader, and 3 if the agent cannot be queried.\n\n\
                  If ACLs are enabled, the token needs the operator:read, node:read and service:read permissions.\n\
                  If the token also has agent:read, the command reports the datacenter ID, the refused agents, and\n\
                  any of the agent's registrations that the servers have rejected.\n\n    \
                  $ lictor status"
)]
pub(crate) struct Args {
    #[command(flatten)]
    client: AgentOptions,
    #[command(flatten)]
    format: Format,
}

/// The overall state of a cluster.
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

/// The information that an agent reports about its cluster.
#[derive(Debug)]
struct Cluster {
    datacenter: String,
    datacenter_id: Option<String>,
    /// The queried agent's description, which is empty if the token may not read it.
    own: AgentInfo,
    members: Vec<Member>,
    leadership: Leadership,
    /// The health of the catalog, or `None` if no server responds.
    catalog: Option<Catalog>,
    /// The reason and the remedy, if a rate limit kept the catalog from being read.
    catalog_refusal: Option<String>,
    /// The error that the leader reports for ACL replication.
    replication_failure: Option<String>,
    backups: Option<Backups>,
    warnings: Vec<Warning>,
}

#[derive(Debug)]
enum Leadership {
    /// The cluster has a leader. The value is the leader's report on server health.
    Led(ClusterHealth),
    /// The voters have no leader.
    Lost { voters: Vec<Voter> },
    /// The agent cannot reach any server. The string is the reason.
    Unreachable(String),
}

pub(crate) fn run(args: Args) -> ExitCode {
    match Client::of_agent(args.client).and_then(|client| Cluster::fetch(&PatientClient::new(client))) {
        Ok(cluster) => {
            args.format.print(&json::of(&cluster), |_| screen::of(&cluster));
            ExitCode::from(cluster.verdict().exit_status())
        }
        Err(error) => {
            let message = error.message("querying the health of the cluster");
            complain!("{message}");
            if let Error::Status { status, .. } = error
                && let Some(refusal) = Refusal::last().filter(|refusal| refusal.status == status)
                && let Some(remedy) = remedy(status, &refusal.text)
            {
                complain!("{remedy}");
            }
            explain::failure(&message);
            ExitCode::from(UNKNOWN)
        }
    }
}

/// Returns a hint for a rejected request. The hint names the setting or permission at fault, and says how to fix the
/// problem.
fn remedy(status: StatusCode, text: &str) -> Option<&'static str> {
    let says = |words: &str| text.contains(words);
    Some(match status {
        StatusCode::FORBIDDEN if says("blocked by agent configuration") => {
            "The agent's setting http_config.block_endpoints blocks an endpoint that this command needs. Query another \
             agent with -http-addr, or unblock /v1/agent/members, /v1/status, /v1/operator/autopilot/health, \
             /v1/catalog/services and /v1/health/state."
        }
        StatusCode::FORBIDDEN => {
            "The ACL token needs operator = \"read\", and read access to the nodes and services that you want to see."
        }
        StatusCode::TOO_MANY_REQUESTS if says("RPC rate limit exceeded") => {
            "The agent's RPC rate limit was exceeded. Try again later, query a server with -http-addr, or raise \
             limits.rpc_rate on the agent."
        }
        StatusCode::TOO_MANY_REQUESTS if says("rate limit exceeded") => {
            "A server's rate limit for reads was exceeded. Try again later, or raise limits.request_limits.read_rate \
             on the servers."
        }
        _ => return None,
    })
}

impl Cluster {
    fn fetch(client: &PatientClient) -> Result<Self, Error> {
        let members = client.call(|api| api.agent().members(Pool::Lan).all_tags());
        let mut members: Vec<Member> = unless_unavailable("the members", members)?.unwrap_or_default();
        members.sort_by(|a, b| a.name.cmp(&b.name));
        let mut seen = Observations::new(UNIX_EPOCH.elapsed().unwrap_or_default());
        for member in &members {
            seen.add_member(&member.name, member.status_name() == "alive", &member.tags);
        }
        let datacenter =
            members.iter().find_map(|member| member.tags.get("dc")).map_or("Cluster", String::as_str).to_owned();
        let mut leadership = Leadership::fetch(client)?;
        if members.is_empty() && client.must_enroll() {
            leadership = Leadership::Unreachable(NotReady::MustEnroll.to_string());
        }
        // Ignore errors, so that a token without `agent:read` still gets the rest of the output.
        let own = client.call(|api| api.agent().info()).unwrap_or_default();
        let datacenter_id = own.stat("cluster", "datacenter_id").filter(|id| !id.is_empty()).map(str::to_owned);
        seen.add_statistics(&own.member.name, &own.stats);
        let has_tokens = members.iter().any(|member| member.tags.contains_key("acls")) || members.is_empty();
        let replication = match leadership {
            Leadership::Led(_) if has_tokens => client.call(|api| api.acl().replication()).ok(),
            _ => None,
        };
        let replication = replication.unwrap_or_default();
        let replication_failure = replication.last_error_message.filter(|cause| !cause.is_empty());
        if let Some(cause) = &replication_failure {
            seen.add_replication_failure(&replication.source_datacenter, cause);
        }
        if let Leadership::Led(health) = &leadership {
            observe_servers(client, health, &members, &mut seen);
        }
        // The catalog comes last, because the verdict does not depend on it and its reads may exhaust a rate limit.
        let catalog = match &leadership {
            Leadership::Unreachable(_) => Ok(None),
            // A server outside the cluster has no catalog, so the reads would only wait for a leader.
            Leadership::Lost { voters } if voters.is_empty() => Ok(None),
            _ => unless_unavailable("the catalog", Catalog::fetch(client)),
        };
        let (catalog, catalog_refusal) = match &catalog {
            Err(error @ Error::Status { status, text }) if is_rate_limited(error) => {
                (None, Some(remedy(*status, text).unwrap_or(text).to_owned()))
            }
            _ => (catalog?, None),
        };
        Ok(Self {
            datacenter,
            datacenter_id,
            own,
            members,
            leadership,
            catalog,
            catalog_refusal,
            replication_failure,
            backups: seen.backups().cloned(),
            warnings: seen.warnings(),
        })
    }

    fn verdict(&self) -> Verdict {
        let Leadership::Led(health) = &self.leadership else { return Verdict::NoLeader };
        match self.judge(health) {
            status::Verdict { is_healthy: true, .. } => Verdict::Healthy,
            status::Verdict { writes: Writes::Failing, .. } => Verdict::ReadOnly,
            _ => Verdict::Degraded,
        }
    }

    /// Combines the leader's report with the warnings.
    fn judge(&self, health: &ClusterHealth) -> status::Verdict {
        let unhealthy = health.servers.iter().filter(|server| !server.healthy).count();
        let writes = health.writes.unwrap_or(Writes::Working);
        let failure = health.write_failure.as_deref();
        status::Verdict::new(health.servers.len(), unhealthy, writes, health.failure_tolerance, failure, &self.warnings)
    }
}

/// Adds the problems of servers whose tags are outdated, or hidden from the token.
fn observe_servers(client: &PatientClient, health: &ClusterHealth, members: &[Member], seen: &mut Observations) {
    for server in &health.servers {
        let member = |status| members.iter().find(|it| it.name == server.name && it.status_name() == status);
        if let Some(address) = member("failed").filter(|_| server.healthy).and_then(gossip_address) {
            seen.add_server_without_gossip(&server.name, address);
        }

        if server.leader
            && member("alive").is_none()
            && let Ok(report) = client.call(|api| api.query::<Value>("operator/storage").param("prefix", UNUSED_PREFIX))
            && report["Quota"]["Enforced"] == true
            && let Some((stored, quota)) = report["Bytes"].as_u64().zip(report["Quota"]["Bytes"].as_u64())
        {
            seen.add_storage(stored, quota);
        }
    }
}

fn gossip_address(member: &Member) -> Option<SocketAddr> {
    Some(SocketAddr::new(member.addr.parse().ok()?, member.port))
}

impl Leadership {
    fn fetch(client: &PatientClient) -> Result<Self, Error> {
        // Query the leader and the peers first. These requests return immediately, whereas the health request would
        // wait for a leader.
        let leader = client.call(|api| api.operator().leader());
        let known = leader.and_then(|leader| Ok((leader, client.call(|api| api.operator().peers())?)));
        let (leader, peers) = match known {
            Err(error) if is_unavailable(&error) => return Ok(Self::Unreachable(error.text())),
            other => other?,
        };
        if leader.is_some()
            && let Some(health) = unless_unavailable("the servers' health", client.call(|api| api.operator().health()))?
        {
            return Ok(Self::Led(health));
        }
        Ok(Self::Lost { voters: voters::fetch(client, peers) })
    }
}

/// Returns whether the error means that the agent cannot reach the servers.
fn is_unavailable(error: &Error) -> bool {
    matches!(error, Error::Status { status: StatusCode::INTERNAL_SERVER_ERROR, .. })
}

/// Returns `Ok(None)` if the request failed because the servers are unreachable. `lictor status` reports that condition
/// as part of its output, instead of treating it as an error. The agent's reason goes to standard error, unless it is
/// the missing leader, which the verdict names.
fn unless_unavailable<T>(what: &str, asked: Result<T, Error>) -> Result<Option<T>, Error> {
    match asked {
        Err(error) if is_unavailable(&error) => {
            if !error.text().ends_with("No cluster leader") {
                complain!("Warning: cannot read {what}: {error}");
            }
            Ok(None)
        }
        other => other.map(Some),
    }
}
