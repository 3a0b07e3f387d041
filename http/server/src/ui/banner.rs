//! Renders the status banner at the top of each page. The banner shows whether writes are working, and whether losing
//! one more server would stop them.

use std::net::SocketAddr;
use std::time::SystemTime;

use lictor_core::api::agent::{Member, MemberStatus};
use lictor_core::api::operator::{Health, ServerHealth, Writes};
use lictor_core::status::{self, Warning};
use maud::{Html, html};

use super::health::Status;
use super::reader::{Reader, Visitor};
use super::urls::Page;
use super::warnings;
use super::widgets::{link, more, name, time};

/// The maximum number of servers that the banner names.
const NAMED: usize = 3;

/// The banner renderer. It keeps state because a long poll renders the banner repeatedly.
pub(super) struct Banner<'b> {
    visitor: Visitor<'b>,
    /// Whether to query autopilot. This flag is cleared once the token has been denied access, because each denied call
    /// wastes time on the leader.
    may_ask_autopilot: bool,
    /// Whether to read the agent's own statistics. A failure clears this flag, because the agent reports each denial.
    reads_statistics: bool,
    /// Whether the last status check found that writes have stopped. The banner styles such an outage differently from
    /// a warning.
    has_stopped: bool,
}

/// The banner's status and text.
#[derive(Debug, PartialEq, Eq)]
struct Verdict {
    status: Status,
    finding: String,
    consequence: String,
}

impl<'b> Banner<'b> {
    pub(super) const fn new(visitor: Visitor<'b>) -> Self {
        Self { visitor, may_ask_autopilot: true, reads_statistics: true, has_stopped: false }
    }

    pub(super) async fn render(&mut self) -> Html {
        let reader = Reader::new(self.visitor);
        let (Verdict { status, finding, consequence }, culprits) = self.assess(&reader).await;
        html! {
            p.banner.(status.class()).stopped[self.has_stopped] {
                span.icon.(status.class()) aria-hidden="true" {} " " strong { (finding) } " " (consequence)
                @for culprit in culprits.iter().take(NAMED) {
                    " " a href=(reader.place.to(Page::Servers)) { (culprit) }
                }
                (more(culprits.len(), NAMED))
                @if culprits.is_empty() && status == Status::Critical {
                    " " (link(&reader.place.to(Page::Servers), "Servers"))
                }
            }
        }
    }

    /// Returns the banner's status and text, and a description of each unhealthy server.
    async fn assess(&mut self, reader: &Reader<'_>) -> (Verdict, Vec<Html>) {
        self.has_stopped = false;
        let (finding, consequence) = match reader.leader().await {
            Err(_) if !self.visitor.is_local() => {
                ("This datacenter is unreachable.", "It may still be serving its local clients.")
            }
            Err(_) => ("No server is responding.", "Reads and writes are failing."),
            Ok(None) => ("There is no leader.", "Writes are failing, and this page may be out of date."),
            Ok(Some(_)) if !self.may_ask_autopilot => return by_gossip(reader).await,
            Ok(Some(_)) => match reader.server_health().await {
                Ok(health) => {
                    self.has_stopped = health.writes() == Writes::Failing;
                    let found = warnings::read(reader, Some(&health), self.reads_statistics).await;
                    self.reads_statistics = found.has_statistics;
                    return by_autopilot(&health, &found.warnings);
                }
                Err(failure) if failure.is_refusal() => {
                    self.may_ask_autopilot = false;
                    return by_gossip(reader).await;
                }
                Err(_) => (
                    "The leader is not responding.",
                    "Writes are blocked until the leader responds or a new leader is elected.",
                ),
            },
        };
        self.has_stopped = true;
        let failed = servers_in_pool(reader).await.into_iter().filter(|server| server.status == MemberStatus::Failed);
        let culprits = failed.map(|server| not_responding(&server)).collect();
        (
            Verdict { status: Status::Critical, finding: finding.to_owned(), consequence: consequence.to_owned() },
            culprits,
        )
    }
}

fn by_autopilot(health: &Health, warnings: &[Warning]) -> (Verdict, Vec<Html>) {
    let unhealthy: Vec<_> = health.servers.iter().filter(|server| !server.healthy).collect();
    let culprits =
        unhealthy.iter().map(|server| html! { (name(&server_name(server))) ", " (describe_problem(server)) }).collect();

    let servers = health.servers.len();
    let tolerance = health.failure_tolerance;
    let failure = health.write_failure.as_ref().map(ToString::to_string);
    let shared =
        status::Verdict::new(servers, unhealthy.len(), health.writes(), tolerance, failure.as_deref(), warnings);
    (Verdict::new(servers, unhealthy.len(), tolerance, shared), culprits)
}

/// Derives the banner's status and text from the gossip status of the voters. This needs no `operator` permission, but
/// gossip does not show whether writes are working.
async fn by_gossip(reader: &Reader<'_>) -> (Verdict, Vec<Html>) {
    let (voters, servers) = tokio::join!(reader.voters(), servers_in_pool(reader));
    // Without the `operator` permission, the voters' IDs are unknown.
    let member_at = |address: &SocketAddr| {
        let there = servers.iter().filter(|server| raft_address(server) == Some(*address));
        // A new server may have reused the address of a failed one.
        there.min_by_key(|server| server.status != MemberStatus::Alive)
    };
    let members = voters.ok().and_then(|voters| voters.iter().map(member_at).collect::<Option<Vec<_>>>());
    let members = members.unwrap_or_default();
    let lost: Vec<_> =
        members.iter().filter(|member| member.status != MemberStatus::Alive).map(|m| not_responding(m)).collect();
    let (status, finding) = match (lost.len(), members.len()) {
        (0, _) => (Status::Unchecked, "The cluster has a leader.".to_owned()),
        (down, all) => {
            let has_spare = all - down > all / 2 + 1;
            let finding = format!("{down} of {all} servers {} not healthy.", if down == 1 { "is" } else { "are" });
            (if has_spare { Status::Warning } else { Status::Critical }, finding)
        }
    };
    let consequence =
        "To see whether writes are working, use a token that has the ACL rule operator = \"read\".".to_owned();
    (Verdict { status, finding, consequence }, lost)
}

impl Verdict {
    /// Presents the verdict on the datacenter. `servers` is the total number of servers, and `tolerance` is the
    /// number of further failures that the cluster can survive.
    fn new(servers: usize, unhealthy: usize, tolerance: usize, verdict: status::Verdict) -> Self {
        let finding = match (servers, unhealthy) {
            (1, 0) => "The cluster has one server.".to_owned(),
            (1, _) => "The only server is not healthy.".to_owned(),
            (2, 0) => "Both servers are healthy.".to_owned(),
            (_, 0) => format!("All {servers} servers are healthy."),
            (_, 1) => format!("1 of {servers} servers is not healthy."),
            _ => format!("{unhealthy} of {servers} servers are not healthy."),
        };
        let finding = verdict.headline.map_or_default(|headline| format!("{headline} ")) + &finding;

        let status = match (tolerance, unhealthy) {
            _ if verdict.writes != Writes::Working || verdict.refuses_keys => Status::Critical,
            (0, 1..) => Status::Critical,
            (0, _) if verdict.is_healthy && servers == 1 => Status::Unchecked,
            (1.., _) if verdict.is_healthy => Status::Passing,
            _ => Status::Warning,
        };
        Self { status, finding, consequence: verdict.consequence }
    }
}

/// Returns the servers in the agent's LAN gossip pool, or an empty list if the page is for a remote datacenter.
async fn servers_in_pool(reader: &Reader<'_>) -> Vec<Member> {
    if !reader.visitor.is_local() {
        return Vec::new();
    }
    reader.members(false).await.unwrap_or_default().into_iter().filter(is_server).collect()
}

fn not_responding(server: &Member) -> Html {
    html! { (name(&server.name)) " is not responding" }
}

pub(super) fn is_server(member: &Member) -> bool {
    member.tags.get("role").is_some_and(|role| role == "consul")
}

/// Returns a server's raft address from its gossip tags.
fn raft_address(server: &Member) -> Option<SocketAddr> {
    Some(SocketAddr::new(server.address, server.tags.get("port")?.parse().ok()?))
}

fn server_name(server: &ServerHealth) -> String {
    server.node.clone().unwrap_or_else(|| server.address.to_string())
}

/// Renders the reason why autopilot considers a server unhealthy, and the time at which the problem began.
pub(super) fn describe_problem(server: &ServerHealth) -> Html {
    let what = server.problem.map_or_else(|| "not healthy".to_owned(), |problem| problem.to_string());
    let since = SystemTime::now().checked_sub(server.stable_for).unwrap_or(SystemTime::UNIX_EPOCH);
    // A new leader measures this time from its election, so the problem may be older.
    html! { (what) " since " (time(since)) " or earlier" }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn verdict_reflects_the_failure_tolerance() {
        for (servers, unhealthy, writes, tolerance, status, consequence) in [
            (1, 0, Writes::Working, 0, Status::Unchecked, "Writes work, but will stop if this server fails."),
            (2, 0, Writes::Working, 0, Status::Warning, "Writes work, but will stop if one server fails."),
            (3, 0, Writes::Working, 1, Status::Passing, "Writes work, and the cluster can tolerate 1 server failure."),
            (3, 1, Writes::Working, 0, Status::Critical, "Writes work, but will stop if one more server fails."),
            (3, 2, Writes::AtRisk, 0, Status::Critical, "Writes may stall: too few voters are healthy for a quorum."),
            (
                5,
                1,
                Writes::Working,
                1,
                Status::Warning,
                "Writes work, and the cluster can tolerate 1 more server failure.",
            ),
        ] {
            let shared = status::Verdict::new(servers, unhealthy, writes, tolerance, None, &[]);
            let verdict = Verdict::new(servers, unhealthy, tolerance, shared);
            assert_eq!((verdict.status, &*verdict.consequence), (status, consequence), "{verdict:?}");
        }
    }
}
