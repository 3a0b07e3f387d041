//! Renders the servers page: the raft and autopilot status, the datacenters, and the members of the gossip pool.

use std::net::SocketAddr;

use lictor_core::api::agent::{Member, MemberStatus};
use lictor_core::api::operator::{Autopilot, Health};
use lictor_core::config::BUILD_TAG;
use lictor_core::duration;
use maud::{Html, html};

use super::actions;
use super::banner::{describe_problem, is_server};
use super::health::Status;
use super::reader::{Failure, Reader};
use super::search::Search;
use super::urls::{Page, Place};
use super::widgets::{
    Content, Paged, ROWS, Row, breakable, heading, link, list, load_error, name, nothing, number, search_field, table,
};

/// Renders the servers page from whichever calls succeed. Operators need this page most when some calls fail.
pub(super) async fn page(reader: &Reader<'_>) -> Content {
    reader.poll();
    let pool = async { if reader.visitor.is_local() { reader.members(false).await } else { Ok(Vec::new()) } };
    let (pool, wan, datacenters) = tokio::join!(pool, reader.members(true), reader.datacenters());
    let servers = servers(reader, pool.as_deref().unwrap_or_default()).await;
    let body = html! {
        (servers)
        @if let Ok(names) = datacenters && names.len() > 1 { (datacenter_list(reader, names, pool.as_deref().unwrap_or_default(), &wan.unwrap_or_default())) }
        @match pool {
            _ if !reader.visitor.is_local() => {
                h2 { "Members" }
                p.empty { "Only the agents of " (reader.place.datacenter) " can list the members of that datacenter's gossip pool." }
            },
            Ok(pool) => (members(reader, pool)),
            Err(failure) => { h2 { "Members" } (load_error(&failure)) },
        }
    };
    Content::new("Servers", &body)
}

async fn servers(reader: &Reader<'_>, pool: &[Member]) -> Html {
    let place = reader.place;
    let has_leader = matches!(reader.leader().await, Ok(Some(_)));
    if has_leader && let (Ok(health), settings) = tokio::join!(reader.server_health(), reader.autopilot()) {
        return html! { (health_table(reader, &health)) @if let Ok(settings) = settings { (autopilot(&settings)) } };
    }
    let servers = match reader.raft_servers().await {
        Ok(servers) => servers,
        Err(Failure::Denied(_)) => {
            return html! {
                p.empty {
                    "To see voters, replication lag and server health, use a token with "
                    code { "operator = \"read\"" } "."
                }
            };
        }
        Err(failure) => return load_error(&failure),
    };
    let rows = html! {
        @for server in servers.iter().take(ROWS) {
            @let id = server.id.0.to_string();
            @let member = pool.iter().filter(|member| member.tags.get("id") == Some(&id)).min_by_key(|member| member.status as u8);
            @let (status, state) = member.map_or((Status::Unchecked, "unknown"), state_of);
            tr {
                td.title { (status.icon()) " " (server_link(place, server.node.as_deref(), server.address)) }
                td { (role(false, server.voter)) }
                td { (state) }
                td.num { (server.address.to_string()) }
            }
        }
    };
    html! {
        p.lead {
            "No leader is responding, so this list comes from another server and may be out of date. "
            "Electing a leader requires a majority of the voters."
        }
        (table("Servers", &["Server", "Role", "Gossip state", "Address"], &rows))
    }
}

fn health_table(reader: &Reader<'_>, health: &Health) -> Html {
    let place = reader.place;
    let newest = health.servers.iter().map(|server| server.last_index.0).max().unwrap_or(0);
    let mut servers: Vec<_> = health.servers.iter().take(ROWS).collect();
    servers.sort_by_key(|server| (server.healthy, &server.node));
    let rows = html! {
        @for server in servers {
            tr data-key=(server.id.0.to_string()) {
                td.title {
                    (if server.healthy { Status::Passing } else { Status::Critical }.icon())
                    " " (server_link(place, server.node.as_deref(), server.address))
                }
                td { @if server.leader { strong { (role(true, true)) } } @else { (role(false, server.voter)) } }
                td { @if server.healthy { "healthy" } @else { span.ailing { (describe_problem(server)) } } }
                td.num.optional {
                    @match usize::try_from(newest - server.last_index.0).unwrap_or(usize::MAX) {
                        // A new leader does not know a server's last index until that server has responded.
                        _ if server.last_index.0 == 0 => "unknown",
                        0 => "none",
                        1 => "1 entry",
                        lag => { (number(lag)) " entries" },
                    }
                }
                td.num.optional { @if server.last_term.0 > 0 { (server.last_term.0) } }
                td.num.optional { (server.address.to_string()) }
                td { (actions::of_server(reader, server)) }
            }
        }
    };
    table("Servers", &["Server", "Role", "Health (autopilot)", "~Lag", "~Term", "~Address", "Action"], &rows)
}

fn server_link(place: &Place, node: Option<&str>, address: SocketAddr) -> Html {
    node.map_or_else(|| html! { (address.ip().to_string()) }, |node| link(&place.node(node), node))
}

const fn role(is_leader: bool, is_voter: bool) -> &'static str {
    match (is_leader, is_voter) {
        (true, _) => "leader",
        (false, true) => "voter",
        (false, false) => "not yet a voter",
    }
}

fn autopilot(settings: &Autopilot) -> Html {
    html! {
        p.soft {
            "A server is healthy if it was in contact with the leader in the last "
            (duration::format(settings.last_contact_threshold)) " (or three heartbeat intervals, if those are longer)"
            " and is at most " (settings.max_trailing_logs)
            " log entries behind. A new server becomes a voter after it has been healthy for "
            (duration::format(settings.server_stabilization_time)) ". "
            @if settings.cleanup_dead_servers {
                "A failed server is removed once another server can replace it."
            } @else {
                "Failed servers are not removed automatically."
            }
        }
    }
}

/// Renders the list of datacenters. Each row shows how many servers are alive, if the agent knows them through gossip.
fn datacenter_list(reader: &Reader<'_>, mut names: Vec<String>, pool: &[Member], wan: &[Member]) -> Html {
    let place = reader.place;
    names.sort();
    let rows = names.iter().take(ROWS).map(|datacenter| {
        // The LAN pool detects a failure much sooner than the WAN pool.
        let known = if *datacenter == place.datacenter && reader.visitor.is_local() { pool } else { wan };
        let is_there =
            |member: &Member| member.tags.get("dc") == Some(datacenter) && member.status != MemberStatus::Left;
        let servers = known.iter().filter(|member| is_server(member) && is_there(member));
        let (all, alive) =
            (servers.clone().count(), servers.filter(|server| server.status == MemberStatus::Alive).count());
        let status = match all {
            0 => Status::Unchecked,
            _ if alive == all => Status::Passing,
            _ if 2 * alive > all => Status::Warning,
            _ => Status::Critical,
        };
        Row {
            is_current: *datacenter == place.datacenter,
            icon: status.icon(),
            figure: if all == 0 { String::new() } else { format!("{alive} of {all} servers alive") },
            ..Row::new(place.in_datacenter(datacenter, Page::Servers), datacenter)
        }
    });
    html! { (heading("Datacenters", names.len())) (list(&rows.collect::<Vec<_>>())) }
}

const fn state_of(member: &Member) -> (Status, &'static str) {
    match member.status {
        MemberStatus::Alive => (Status::Passing, "alive"),
        MemberStatus::Failed => (Status::Critical, "failed"),
        MemberStatus::Leaving => (Status::Warning, "leaving"),
        MemberStatus::Left => (Status::Unchecked, "left"),
        MemberStatus::None => (Status::Unchecked, "unknown"),
    }
}

fn members(reader: &Reader<'_>, mut members: Vec<Member>) -> Html {
    let place = reader.place;
    let search = Search::of(place);
    members.retain(|member| {
        search.matches_texts(&[&member.name, &SocketAddr::new(member.address, member.port).to_string()])
    });
    members.sort_by_key(|member| (member.status == MemberStatus::Left, state_of(member).0, !is_server(member)));
    let paged = Paged::list(place, &members);
    let rows = html! {
        @for member in paged.rows {
            @let (status, state) = state_of(member);
            tr data-key=(name(&member.name)) {
                td.title {
                    (status.icon()) " "
                    // The leader removes a member that has left from the catalog.
                    @if member.status == MemberStatus::Left {
                        span.whole { (breakable(&member.name)) }
                    } @else {
                        (link(&place.node(&member.name), &member.name))
                    }
                }
                td.num.optional { (SocketAddr::new(member.address, member.port).to_string()) }
                td { @if is_server(member) { "server" } @else { "client" } }
                td { (state) }
                td.num.optional { (name(member.tags.get(BUILD_TAG).map_or("", String::as_str))) }
                td { (actions::of_member(reader, member)) }
            }
        }
    };
    html! {
        (heading("Members", members.len()))
        (search_field(place, "Filter by name or address"))
        @if members.is_empty() {
            (nothing(place, "members"))
        } @else {
            (table("Members", &["Member", "~Address", "Type", "State", "~Version", "Action"], &rows))
        }
        (paged.links)
    }
}
