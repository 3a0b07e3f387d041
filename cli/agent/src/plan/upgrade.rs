//! The settings whose meaning differs from that in earlier releases. An upgrade must not open or lock out a cluster
//! silently, so a data directory of such a release does not start until each of these settings is explicit.

use std::net::{IpAddr, SocketAddr};

use lictor_core::migration::survey::LastUser;
use lictor_core::trust::{Pool, Rejection};

use super::Plan;
use super::addresses::parse_ip;

/// The cases. Each returns the change and its remedy if it affects the agent.
const CASES: [fn(&Plan) -> Option<String>; 5] =
    [implicit_acl_enforcement, ignored_ca_path, zero_ports, empty_client_addr, refused_peer];

/// Fails if the agent would behave differently than it did with the same settings and an earlier release.
pub(super) fn check(plan: &Plan) -> Result<(), String> {
    if plan.directory.last_user != LastUser::EarlierRelease {
        return Ok(());
    }
    let changes: Vec<String> = CASES.iter().filter_map(|case| case(plan)).collect();
    if changes.is_empty() {
        return Ok(());
    }
    Err(format!(
        "the data directory is from an earlier release, and these settings must be made explicit before the upgrade (see \
         CHANGELOG.md): {}",
        changes.join("; ")
    ))
}

fn implicit_acl_enforcement(plan: &Plan) -> Option<String> {
    plan.given.0.enforces_version_8_by_new_default().then(|| {
        "acl_enforce_version_8 now defaults to true, so agents, nodes and sessions would need tokens: set it to true once \
         they have them, or to false to keep those operations open"
            .to_owned()
    })
}

fn ignored_ca_path(plan: &Plan) -> Option<String> {
    let path = plan.tls.ignored_ca_path()?.display();
    Some(format!(
        "ca_path {path} is now ignored beside ca_file, but holds another CA: append the CAs that you need to ca_file, and \
         remove ca_path"
    ))
}

fn zero_ports(plan: &Plan) -> Option<String> {
    let mut keys = plan.given.0.zero_ports();
    keys.retain(|key| plan.core.server || *key != "ports.serf_wan");
    let keys = (!keys.is_empty()).then(|| keys.join(" and "))?;
    Some(format!("a port of 0 now turns the listener off: set {keys} to the intended port, or to -1"))
}

fn empty_client_addr(plan: &Plan) -> Option<String> {
    plan.given.0.has_empty_client_addr().then(|| {
        "an empty client_addr now opens no listener: set it to \"127.0.0.1\", and turn unwanted ports off with -1"
            .to_owned()
    })
}

/// Finds a known peer that the agent would ignore. The operator may use a list to exclude a peer, unless the peer is a live
/// server of this datacenter.
fn refused_peer(plan: &Plan) -> Option<String> {
    let directory = &plan.directory;
    let trust = plan.trust();
    let lan_joins = addresses(&plan.core.gossip.retry_join).chain(addresses(&plan.start_join));
    let lan = directory.members.iter().copied().chain(lan_joins).map(|ip| (Pool::Lan, ip));
    let wan = plan.wan.iter().flat_map(|wan| {
        let joins = addresses(&wan.pool.retry.join).chain(addresses(&wan.start_join));
        directory.remote_servers.iter().copied().chain(joins).map(|ip| (Pool::Wan, ip))
    });

    lan.chain(wan).find_map(|(pool, ip)| {
        let why = trust.check_address(pool, ip).err()?;
        let is_server = pool == Pool::Lan && directory.servers.contains(&ip);
        (why != Rejection::Unlisted(pool) || is_server)
            .then(|| format!("the peer at {ip} would now be refused, because {why}"))
    })
}

/// Returns the IP addresses in a join list. Host names and discovery entries are skipped.
fn addresses(entries: &[String]) -> impl Iterator<Item = IpAddr> {
    entries.iter().filter_map(|entry| parse_ip(entry).or_else(|| entry.parse().ok().map(|at: SocketAddr| at.ip())))
}
