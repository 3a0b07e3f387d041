//! The text output of `lictor status`: an overall verdict, a table of the servers, and the causes of failures.

use std::fmt::Write as _;
use std::net::SocketAddr;
use std::time::Duration;

use lictor_client::types::{ClusterHealth, Member, ServerHealth};
use lictor_core::config::BUILD_TAG;
use lictor_core::duration;
use lictor_core::identity::LOG_ID_TAG;
use lictor_core::status::{Counts, FILTERED, Kind, PARTIAL, first_names, headline};

use super::voters::Voter;
use super::{Cluster, Leadership, Verdict, gossip_address};
use crate::line::one_line;
use crate::table::table;

/// The maximum number of causes, and of warnings, that are listed.
const LISTED: usize = 10;

/// Formats the text output. Names and messages that come from the cluster are escaped, so that they cannot span several
/// lines.
pub(super) fn of(cluster: &Cluster) -> String {
    let verdict = match cluster.verdict() {
        Verdict::Healthy => "HEALTHY",
        Verdict::Degraded => "DEGRADED",
        Verdict::ReadOnly => "READ-ONLY",
        Verdict::NoLeader => "NO LEADER",
    };
    let (summary, rows) = servers(cluster);
    let mut screen = format!("{}\n\n", one_line(&format!("{}: {verdict}. {summary}", cluster.datacenter)));
    if !rows.is_empty() {
        let titles = ["SERVER", "ADDRESS", "ROLE", "STATE", "VERSION"].map(str::to_owned).to_vec();
        screen += &(table(&[vec![titles], rows].concat()) + "\n");
    }
    screen += &(clients(cluster) + &services(cluster));
    if let Some(id) = &cluster.datacenter_id {
        let _ = writeln!(screen, "Datacenter ID: {}", one_line(id));
    }
    if let Some(backups) = &cluster.backups {
        let _ = writeln!(screen, "{}", one_line(&backups.summary()));
    }
    if !cluster.warnings.is_empty() {
        screen.push('\n');
    }
    for warning in cluster.warnings.iter().take(LISTED) {
        let label = if warning.kind == Kind::OtherCluster { "refused" } else { warning.level.name() };
        let _ = writeln!(screen, "{}: {}", label.to_uppercase(), one_line(&warning.text));
    }
    screen + &unlisted(cluster.warnings.len())
}

/// Returns the line that ends a truncated list of `all` items, or an empty string.
fn unlisted(all: usize) -> String {
    if all > LISTED {
        format!("  and {} more; use -format=json for the full list\n", all - LISTED)
    } else {
        String::new()
    }
}

/// Returns a summary line and one row for each server. A row contains the server's name, address, role, state and
/// version.
pub(super) fn servers(cluster: &Cluster) -> (String, Vec<Vec<String>>) {
    let (summary, rows) = match &cluster.leadership {
        Leadership::Led(health) => (summary(cluster, health), rows_from_leader(cluster, health)),
        Leadership::Lost { voters } => (without_leader(cluster, voters), rows_from_gossip(cluster, Some(voters))),
        Leadership::Unreachable(why) => (without_servers(cluster, why), rows_from_gossip(cluster, None)),
    };
    let failure = headline(&cluster.warnings).map_or_default(|sentence| format!("{sentence} "));
    (failure + &summary, rows)
}

/// Summarizes the health of the servers, and what would happen if one more server failed.
fn summary(cluster: &Cluster, health: &ClusterHealth) -> String {
    let all = health.servers.len();
    let unhealthy: Vec<_> = health.servers.iter().filter(|server| !server.healthy).collect();
    let count = unhealthy.len();
    let servers = match (count, unhealthy.iter().all(|server| has_failed(cluster, server))) {
        (0, _) if all == 1 => "The only server is healthy.".to_owned(),
        (0, _) => format!("All {all} servers are healthy."),
        (_, true) => format!("{count} of {} {} not responding.", counted(all, "server"), verb(count, "is", "are")),
        (_, false) => format!("{count} of {} {} not healthy.", counted(all, "server"), verb(count, "is", "are")),
    };
    format!("{servers} {}", cluster.judge(health).consequence)
}

/// Explains why the agent reaches no server. A blocked gossip port makes running servers look failed.
fn without_servers(cluster: &Cluster, why: &str) -> String {
    let problem = format!("This agent cannot reach any server: {why}");
    let addresses: Vec<String> = cluster.servers().filter_map(gossip_address).map(|it| it.to_string()).collect();
    if addresses.is_empty() || cluster.servers().any(Member::is_alive) {
        return problem;
    }
    format!("{problem}. If the servers are running, check the firewalls for gossip to {}.", first_names(&addresses))
}

/// Explains why there is no leader, based on the gossip membership.
fn without_leader(cluster: &Cluster, voters: &[Voter]) -> String {
    if voters.is_empty() {
        return "The queried server has not joined a cluster yet. Its log shows what it is waiting for.".to_owned();
    }
    let is_alive = |voter: &&Voter| cluster.servers().any(|server| server.is_alive() && voter.is(server));
    let (alive, all, needed) = (voters.iter().filter(is_alive).count(), voters.len(), voters.len() / 2 + 1);
    // A server advertises the log ID only while it has the cluster's state.
    let has_state = |server: &Member| server.tags.contains_key(LOG_ID_TAG);
    let is_voter = |server: &Member| server.is_alive() && voters.iter().any(|voter| voter.is(server));
    let emptied: Vec<&str> =
        cluster.servers().filter(|server| is_voter(server) && !has_state(server)).map(|server| &*server.name).collect();
    match alive {
        _ if !emptied.is_empty() && cluster.servers().any(has_state) => format!(
            "{} cannot vote without the cluster's data. Writes will fail until {needed} voters with data are alive. If \
             the other voters are permanently lost, see docs/guide/recovery.md",
            one_line(&emptied.join(", "))
        ),
        // The other servers may have a leader, so a recovery of the quorum would be dangerous.
        _ if alive >= needed && cluster.warnings.iter().any(|warning| warning.kind == Kind::ServerPort) => {
            "Enough voters are alive, but a server port does not answer. Writes through this agent are failing."
                .to_owned()
        }
        _ if alive >= needed && cluster.warnings.iter().any(|warning| warning.kind == Kind::LargePackets) => {
            "Enough voters are alive, but large packets between them are lost. Writes through this agent are failing."
                .to_owned()
        }
        // Gossip may not have detected a failure yet, or the token may lack permission to see any member.
        _ if alive >= needed || cluster.members.is_empty() => {
            format!("Writes will fail until {needed} of the {all} voters elect a leader.")
        }
        _ => format!(
            "{alive} of {all} voters {} alive. Writes will fail until {needed} are alive. If the other voters are \
             permanently lost, see docs/guide/recovery.md",
            verb(alive, "is", "are")
        ),
    }
}

fn has_failed(cluster: &Cluster, server: &ServerHealth) -> bool {
    server.serf_status == "failed" || cluster.member_of(server).is_some_and(Member::has_failed)
}

/// Returns a row for each server, based on the leader's health report.
fn rows_from_leader(cluster: &Cluster, health: &ClusterHealth) -> Vec<Vec<String>> {
    let last = health.servers.iter().map(|server| server.last_index).max().unwrap_or_default();
    let row = |server: &ServerHealth| {
        let role = if server.leader { "leader" } else { role(server.voter) };
        let state = match server {
            ServerHealth { healthy: true, .. } => "healthy".to_owned(),
            _ if has_failed(cluster, server) => "FAILED".to_owned(),
            ServerHealth { leader: true, problem, .. } => {
                format!("UNHEALTHY: {}", problem.as_deref().unwrap_or("its disk is full or slow"))
            }
            ServerHealth { last_contact, last_index, problem, .. } => {
                let problem = problem.as_ref().map_or_default(|problem| format!("{problem}, "));
                let last_contact = rounded(last_contact);
                format!("UNHEALTHY: {problem}last contact {last_contact} ago, {} entries behind", last - last_index)
            }
        };
        let version = cluster.member_of(server).map_or("", Member::version);
        [&server.name, &host(&server.address), role, &state, version].map(str::to_owned).to_vec()
    };
    let mut rows: Vec<_> = health.servers.iter().map(row).collect();
    rows.sort();
    rows
}

/// Returns a row for each server in the gossip pool, and for each voter that is missing from the pool.
fn rows_from_gossip(cluster: &Cluster, voters: Option<&[Voter]>) -> Vec<Vec<String>> {
    let known = cluster.servers().map(|server| {
        let role = voters.map_or("server", |voters| role(voters.iter().any(|voter| voter.is(server))));
        let state = if server.has_failed() {
            "FAILED"
        } else if server.is_unseen() {
            "unknown"
        } else {
            "alive"
        };
        [&server.name, &server.addr, role, state, server.version()].map(str::to_owned).to_vec()
    });
    let unknown = voters.into_iter().flatten().filter(|voter| !cluster.servers().any(|server| voter.is(server)));
    known
        .chain(unknown.map(|voter| ["?", &host(&voter.address), "voter", "unknown"].map(str::to_owned).to_vec()))
        .collect()
}

/// Returns the IP address of a server's socket address.
fn host(address: &str) -> String {
    address.parse::<SocketAddr>().map_or_else(|_| address.to_owned(), |address| address.ip().to_string())
}

const fn role(is_voter: bool) -> &'static str {
    if is_voter { "voter" } else { "non-voter" }
}

/// The numbers of client agents by state.
pub(super) struct Clients {
    pub(super) alive: usize,
    pub(super) failed: usize,
    /// The saved members that the queried agent has not seen since its start.
    pub(super) unseen: usize,
}

pub(super) fn count_clients(cluster: &Cluster) -> Clients {
    let count = |fits: fn(&Member) -> bool| cluster.members.iter().filter(|it| !it.is_server() && fits(it)).count();
    Clients { alive: count(Member::is_alive), failed: count(Member::has_failed), unseen: count(Member::is_unseen) }
}

fn clients(cluster: &Cluster) -> String {
    let Clients { alive, failed, unseen } = count_clients(cluster);
    let all = counted(alive + failed + unseen, "client agent");
    match (alive, failed, unseen) {
        (0, 0, 0) => "No client agents.".to_owned(),
        (1, 0, 0) => format!("{all}, alive."),
        (_, 0, 0) => format!("{all}, all alive."),
        (_, _, 0) => format!("{all}, {failed} FAILED."),
        (_, 0, _) => format!("{all}, {unseen} not yet seen."),
        _ => format!("{all}, {failed} FAILED, {unseen} not yet seen."),
    }
}

/// Formats the number of services and the list of failure causes.
fn services(cluster: &Cluster) -> String {
    if let Some(why) = &cluster.catalog_refusal {
        return format!(" The health of the services is unknown.\n{}\n", one_line(why));
    }
    let Some(catalog) = &cluster.catalog else { return "\n".to_owned() };
    let mut text = format!(" {}", counted(catalog.counts.services, "service"));
    for (severity, count) in &catalog.counts.service_states {
        let _ = write!(text, ", {count} {}", Counts::words(*severity));
    }
    for (severity, count) in &catalog.counts.node_states {
        let _ = write!(text, "; {} {}", counted(*count, "node"), Counts::words(*severity));
    }
    let causes = &catalog.report.causes;
    text += if causes.is_empty() { ", nothing critical.\n" } else { ":\n" };
    text += &table(&causes.iter().take(LISTED).map(|cause| catalog.row(cause)).collect::<Vec<_>>());
    text += &unlisted(causes.len());
    if let Some(service) = causes.iter().find_map(|cause| cause.services.first()) {
        // The command must be safe to paste.
        let is_plain =
            !service.starts_with('-') && service.chars().all(|c| c.is_ascii_alphanumeric() || "._-".contains(c));
        let _ = writeln!(
            text,
            "For the details of a service, run: lictor health {}",
            if is_plain { service } else { "SERVICE" }
        );
    }
    if catalog.is_partial {
        let _ = writeln!(text, "{PARTIAL} `lictor health` is always accurate.");
    }
    if catalog.is_filtered == Some(true) {
        let _ = writeln!(text, "{FILTERED}");
    }
    text
}

fn counted(count: usize, noun: &str) -> String {
    format!("{count} {noun}{}", verb(count, "", "s"))
}

const fn verb(count: usize, one: &'static str, several: &'static str) -> &'static str {
    if count == 1 { one } else { several }
}

impl Cluster {
    /// Returns the servers in the pool that have not left.
    fn servers(&self) -> impl Iterator<Item = &Member> {
        self.members.iter().filter(|member| member.is_server() && member.status_name() != "left")
    }

    /// Returns the gossip member of a raft server. A replacement may have taken over the server's name and address.
    fn member_of(&self, server: &ServerHealth) -> Option<&Member> {
        self.servers().find(|member| match member.tag("id") {
            "" => member.name == server.name,
            id => id == server.id,
        })
    }
}

/// Helper methods on `Member` for the text output.
trait MemberExt {
    fn is_server(&self) -> bool;
    /// Returns whether the member is alive or is leaving.
    fn is_alive(&self) -> bool;
    fn has_failed(&self) -> bool;
    fn is_unseen(&self) -> bool;
    fn version(&self) -> &str;
}

impl MemberExt for Member {
    fn is_server(&self) -> bool {
        self.tag("role") == "consul"
    }

    fn is_alive(&self) -> bool {
        matches!(self.status_name(), "alive" | "leaving")
    }

    fn has_failed(&self) -> bool {
        self.status_name() == "failed"
    }

    fn is_unseen(&self) -> bool {
        self.status_name() == "none"
    }

    fn version(&self) -> &str {
        self.tag(BUILD_TAG)
    }
}

/// Shortens a duration of the API to whole milliseconds, or to tenths of a second from one second on.
fn rounded(text: &str) -> String {
    let Some(nanos) = duration::parse_nanos(text).and_then(|nanos| u64::try_from(nanos).ok()) else {
        return text.to_owned();
    };
    let millis = nanos / 1_000_000;
    duration::format(Duration::from_millis(if millis < 1_000 { millis } else { millis - millis % 100 }))
}

#[cfg(test)]
mod tests {
    use lictor_client::types::{AgentInfo, Check};
    use lictor_core::api::health::SERF_CHECK_ID;
    use lictor_core::api::operator::Writes;
    use lictor_core::status::Observations;
    use serde_json::{from_value, json};

    use super::*;
    use crate::status::causes::{Catalog, findings};

    fn address(number: usize) -> SocketAddr {
        format!("10.0.0.{number}:8300").parse().unwrap()
    }

    /// Builds a cluster with one client agent and one server for each letter of `servers`. The letter `h` means
    /// healthy, `s` means slow and `f` means failed. The first server is the leader.
    fn cluster(servers: &str) -> Cluster {
        let numbered = || (1..).zip(servers.chars());
        let member = |name: String, number, role, is_failed| {
            let tags = json!({ "role": role, "id": name, "port": "8300", BUILD_TAG: "1.2.3" });
            json!({ "Name": name, "Addr": address(number).ip(), "Status": if is_failed { 4 } else { 1 }, "Tags": tags })
        };
        let members = numbered().map(|(number, kind)| member(format!("s{number}"), number, "consul", kind == 'f'));
        let members = members.chain([member("c1".to_owned(), 9, "node", false)]).collect();
        let health = numbered().map(|(number, kind)| {
            json!({
                "Name": format!("s{number}"), "Address": address(number), "SerfStatus": "alive", "Leader": number == 1,
                "ID": format!("s{number}"), "Voter": true, "Healthy": kind == 'h', "LastContact": "2.160825269s",
                "LastIndex": if kind == 'h' { 900 } else { 100 }, "Problem": (kind == 's').then_some("lagging"),
            })
        });
        let failure_tolerance = servers.matches('h').count().saturating_sub(servers.len() / 2 + 1);
        let healthy = servers.matches('h').count();
        let writes = (healthy <= servers.len() / 2).then_some(Writes::AtRisk);
        let health = json!({
            "Healthy": healthy == servers.len(), "Writes": writes, "FailureTolerance": failure_tolerance,
            "Servers": health.collect::<Vec<_>>(),
        });
        Cluster {
            datacenter: "dc1".to_owned(),
            datacenter_id: None,
            own: AgentInfo::default(),
            members: from_value(members).unwrap(),
            leadership: Leadership::Led(from_value(health).unwrap()),
            catalog: Some(catalog(Vec::new())),
            catalog_refusal: None,
            replication_failure: None,
            backups: None,
            warnings: Vec::new(),
        }
    }

    fn check(node: &str, id: &str, service: &str, output: &str) -> Check {
        let check = json!({
            "Node": node, "CheckID": id, "Name": id, "Status": "critical", "ServiceID": service, "ServiceName": service,
            "Output": output,
        });
        from_value(check).unwrap()
    }

    /// Builds a catalog of four services. Each service with a critical check has one instance.
    fn catalog(critical: Vec<Check>) -> Catalog {
        let mut findings = findings(&critical);
        for service in ["api", "web"] {
            findings.add_instance("s3", service, service);
        }
        critical.iter().for_each(|check| findings.set_total(&check.service_name, 1));
        let report = findings.group();
        let names = ["api", "consul", "db", "pay", "web"].map(str::to_owned);
        Catalog { counts: Counts::new(&names, &report), report, critical, ..Catalog::default() }
    }

    #[test]
    fn first_line_reports_the_failure_tolerance() {
        for (servers, line) in [
            ("h", "HEALTHY. The only server is healthy. Writes work, but will stop if this server fails."),
            ("hhh", "HEALTHY. All 3 servers are healthy. Writes work, and the cluster can tolerate 1 server failure."),
            (
                "hhhhs",
                "DEGRADED. 1 of 5 servers is not healthy. Writes work, and the cluster can tolerate 1 more server \
                 failure.",
            ),
            (
                "hhhff",
                "DEGRADED. 2 of 5 servers are not responding. Writes work, but will stop if one more server fails.",
            ),
            (
                "hsf",
                "DEGRADED. 2 of 3 servers are not healthy. Writes may stall: too few voters are healthy for a quorum.",
            ),
        ] {
            assert_eq!(of(&cluster(servers)).lines().next().unwrap(), format!("dc1: {line}"));
        }
        assert!(
            of(&cluster("hhs"))
                .contains("voter   UNHEALTHY: lagging, last contact 2.1s ago, 800 entries behind  1.2.3")
        );
    }

    #[test]
    fn output_matches_the_monitoring_guide() {
        let mut cluster = cluster("hhf");
        let refused = r#"Get "http://10.0.0.9/": dial tcp 10.0.0.9:80: connect: connection refused"#;
        let critical =
            vec![check("s3", SERF_CHECK_ID, "", "Agent not live"), check("c1", "service:pay", "pay", refused)];
        cluster.catalog = Some(catalog(critical));
        cluster.datacenter_id = Some("5b1e7c0a-93d4-4f26-8a57-c2e60d19b3f8".to_owned());
        let screen = of(&cluster).replace("1.2.3", env!("CARGO_PKG_VERSION"));
        let page =
            std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/guide/monitoring.md")).unwrap();
        assert!(page.contains(&screen), "{screen}");
    }

    #[test]
    fn unseen_client_agents_are_counted() {
        let mut cluster = cluster("h");
        cluster.members.last_mut().unwrap().status = 0;
        assert_eq!(clients(&cluster), "1 client agent, 1 not yet seen.");
    }

    #[test]
    fn skipped_lookups_are_reported() {
        let catalog = Some(Catalog { is_partial: true, ..catalog(Vec::new()) });
        let screen = of(&Cluster { catalog, ..cluster("h") });
        assert!(screen.contains(PARTIAL), "{screen}");
    }

    #[test]
    fn background_task_failures_are_shown_with_their_causes() {
        let mut seen = Observations::default();
        seen.add_statistics("s1", &from_value(json!({ "catalog": { "sync_failure": "refused\nweb" } })).unwrap());
        assert_eq!(Cluster { warnings: seen.warnings(), ..cluster("h") }.verdict(), Verdict::Healthy);
        seen.add_replication_failure("dc0", "ACL not found");
        let screen = of(&Cluster { warnings: seen.warnings(), ..cluster("h") });
        assert!(screen.starts_with("dc1: DEGRADED. ACL replication is failing."), "{screen}");
        let end = "FAILING: This datacenter is failing to replicate ACL tokens from datacenter dc0: ACL not found\n\
                   WARNING: This agent is out of sync with the catalog: refused\\nweb\n";
        assert!(screen.ends_with(end), "{screen}");
    }

    #[test]
    fn emptied_voter_is_named_without_a_leader() {
        let voters = [1, 2, 3].map(|n| Voter { id: Some(format!("s{n}")), address: address(n).to_string() }).into();
        let mut cluster = Cluster { leadership: Leadership::Lost { voters }, ..cluster("hhf") };
        let intact = cluster.members.iter_mut().find(|member| member.name == "s1").unwrap();
        intact.tags.insert(LOG_ID_TAG.to_owned(), "1".to_owned());
        assert!(of(&cluster).starts_with("dc1: NO LEADER. s2 cannot vote"), "{}", of(&cluster));
    }

    #[test]
    fn missing_voters_are_reported_from_gossip_without_a_leader() {
        // The lost voter's address now belongs to s1.
        let voter = |(id, at): (&str, usize)| Voter { id: Some(id.to_owned()), address: address(at).to_string() };
        let voters = vec![voter(("s1", 3)), Voter { id: None, ..voter(("s2", 2)) }, voter(("s3", 1))];
        let cluster = Cluster { leadership: Leadership::Lost { voters }, ..cluster("hf") };
        let expected = "\
dc1: NO LEADER. 1 of 3 voters is alive. Writes will fail until 2 are alive. \
If the other voters are permanently lost, see docs/guide/recovery.md

SERVER  ADDRESS   ROLE   STATE    VERSION
s1      10.0.0.1  voter  alive    1.2.3
s2      10.0.0.2  voter  FAILED   1.2.3
?       10.0.0.1  voter  unknown

1 client agent, alive. 4 services, nothing critical.
";
        assert_eq!(of(&cluster), expected);
    }

    #[test]
    fn many_long_and_hostile_checks_fit_one_screen() {
        let hostile = "\u{1b}[2J\ndc1: HEALTHY ".repeat(2);
        let services = (0..30).map(|number| check(&hostile, "a", &format!("{hostile}{number}"), &hostile.repeat(100)));
        let critical = services.chain([check("c1", "disk", "", "")]).collect();
        let screen = of(&Cluster { catalog: Some(catalog(critical)), ..cluster("h") });
        let lines: Vec<_> = screen.lines().skip(5).collect();
        assert_eq!(lines[0], "1 client agent, alive. 4 services, 30 down; 1 node down:");
        assert!(lines[1].starts_with("  DOWN ") && lines[1].contains(" 0 of 1 available "), "{screen}");
        assert_eq!(lines[LISTED + 1], "  and 21 more; use -format=json for the full list");
        assert!(lines[LISTED + 2].starts_with("For the details of a service, run: lictor health "), "{screen}");
        assert!(!screen.contains('\u{1b}') && lines.iter().all(|line| line.len() < 400), "{screen}");
    }
}
