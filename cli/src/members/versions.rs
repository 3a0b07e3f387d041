//! `lictor members -versions`: shows each member's build and the protocol versions that it supports.

use lictor_client::types::Member;
use lictor_core::config::{BUILD_TAG, GOSSIP_TAG, PROTOCOL_TAG};
use lictor_core::protocol::Protocol;

/// The column titles of the table.
pub(super) const TITLES: &[&str] = &["Node", "Version", "Protocol", "Gossip"];

/// The build, protocol version and gossip version to assume for a member that has no version tags.
const EARLIEST: (&str, u16, u16) = ("0.1.0 or earlier", 7, 2);

/// Returns a member's build, its newest supported protocol version and its gossip version.
fn versions(member: &Member) -> (&str, u16, u16) {
    let number = |name, default| member.tag(name).parse().unwrap_or(default);
    let build = match member.tag(BUILD_TAG) {
        "" => EARLIEST.0,
        build => build,
    };
    (build, number(PROTOCOL_TAG, EARLIEST.1), number(GOSSIP_TAG, EARLIEST.2))
}

/// Returns the table row for a member.
pub(super) fn row(member: &Member) -> Vec<String> {
    let (build, protocol, gossip) = versions(member);
    vec![member.name.clone(), build.to_owned(), protocol.to_string(), gossip.to_string()]
}

/// Explains why the cluster has not yet switched to the highest protocol version that any member supports. The switch
/// happens once all servers support that version. `in_force` is the active version. Returns `None` if no member
/// supports a higher one, with or without its `max_protocol`.
pub(super) fn held_back(members: &[Member], in_force: u16) -> Option<String> {
    let newest =
        members.iter().filter(|member| member.status_name() != "left").map(|member| versions(member).1).max()?;
    if newest <= in_force {
        let is_this_release =
            |member: &Member| member.tag(BUILD_TAG).split(' ').next() == Some(env!("CARGO_PKG_VERSION"));
        let is_limited = in_force < Protocol::NEWEST.0 && members.iter().any(is_this_release);
        return is_limited
            .then(|| format!("The active protocol version is {in_force}. The setting max_protocol keeps it."));
    }
    let servers = members.iter().filter(|member| member.tag("role") == "consul" && member.status_name() != "left");
    let reasons = servers.filter_map(|server| match versions(server).1 {
        protocol if protocol < newest => {
            Some(format!("server {} supports only versions up to {protocol}", server.name))
        }
        _ if server.status_name() == "failed" => Some(format!("server {} is not responding", server.name)),
        _ => None,
    });
    let reasons: Vec<_> = reasons.collect();
    let reasons = if reasons.is_empty() {
        "all servers already support it, so it will become active shortly".to_owned()
    } else {
        reasons.join(", ")
    };
    Some(format!(
        "The active protocol version is {in_force}. Version {newest} becomes active once all servers support it. \
         Currently, {reasons}."
    ))
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    fn member(name: &str, status: u64, role: &str, protocol: Option<&str>) -> Member {
        let mut tags = json!({ "role": role });
        if let Some(protocol) = protocol {
            tags[BUILD_TAG] = "0.2.0 (1234567)".into();
            tags[PROTOCOL_TAG] = protocol.into();
            tags[GOSSIP_TAG] = "3".into();
        }
        from_value(json!({ "Name": name, "Addr": "10.0.0.1", "Port": 8301, "Status": status, "Tags": tags })).unwrap()
    }

    #[test]
    fn member_without_version_tags_gets_the_earliest_versions() {
        let (old, new) = (member("a", 1, "consul", None), member("b", 1, "node", Some("8")));
        assert_eq!(row(&old), ["a", "0.1.0 or earlier", "7", "2"]);
        assert_eq!(row(&new), ["b", "0.2.0 (1234567)", "8", "3"]);
    }

    #[test]
    fn servers_that_block_a_protocol_upgrade_are_named() {
        let (new, old) = (member("s1", 1, "consul", Some("8")), member("s2", 1, "consul", None));
        let (failed, left) = (member("s3", 4, "consul", Some("8")), member("s4", 3, "consul", None));
        let client = member("c1", 1, "node", None);
        let why = |reasons| {
            Some(format!(
                "The active protocol version is 7. Version 8 becomes active once all servers support it. \
                 Currently, {reasons}."
            ))
        };
        let all = [new.clone(), old, failed, left.clone(), client.clone()];
        assert_eq!(held_back(&all, 7), why("server s2 supports only versions up to 7, server s3 is not responding"));
        let upgraded = [new, left, client];
        assert_eq!(held_back(&upgraded, 7), why("all servers already support it, so it will become active shortly"));
        assert_eq!(held_back(&upgraded, 8), None);
        assert_eq!(held_back(&[], 7), None);
    }

    #[test]
    fn postponed_activation_is_shown_although_no_member_offers_the_new_version() {
        let mut limited = member("s1", 1, "consul", Some("14"));
        limited.tags.insert(BUILD_TAG.to_owned(), concat!(env!("CARGO_PKG_VERSION"), " (1234567)").to_owned());
        let members = [limited];
        assert!(held_back(&members, 14).unwrap().starts_with("The active protocol version is 14."));
        assert_eq!(held_back(&members, Protocol::NEWEST.0), None);
    }
}
