//! `lictor acl token read -expanded`: a token together with the sources of its permissions.

use std::collections::BTreeSet;

use lictor_client::endpoints::acl::{Link, Record};
use serde_json::Value;

use super::api::{Api, Kind};
use super::{Outcome, print};
use crate::error::CommandError;
use crate::line::one_line;

/// The agent's settings that affect a token: the label, the key in Consul's JSON, and the path in `/v1/agent/self`.
const AGENT_SETTINGS: [(&str, &str, &str); 3] = [
    ("Resolved By Agent", "ResolvedByAgent", "/Config/NodeName"),
    ("Default Policy", "AgentACLDefaultPolicy", "/DebugConfig/ACLDefaultPolicy"),
    ("Down Policy", "AgentACLDownPolicy", "/DebugConfig/ACLDownPolicy"),
];

/// Reads and formats a token with its roles and all their policies. Omits the agent's settings if the caller may not
/// read them.
pub(super) fn read(api: &Api, id: &str) -> Outcome {
    let token = api.fetch(id)?;
    let roles = fetch_linked(api, Kind::Role, token.roles.iter())?;
    let policies = fetch_linked(api, Kind::Policy, [&token].into_iter().chain(&roles).flat_map(|it| &it.policies))?;

    let mut json = token.as_received().clone();
    json["ExpandedPolicies"] = policies.iter().map(|policy| policy.as_received().clone()).collect();
    json["ExpandedRoles"] = roles.iter().map(|role| role.as_received().clone()).collect();
    let agent = api.agent_info();
    let mut settings = Vec::new();
    for (label, key, path) in AGENT_SETTINGS {
        if let Some(value) = agent.pointer(path).and_then(Value::as_str) {
            json[key] = value.into();
            settings.push(format!("{label}: {}", one_line(value)));
        }
    }

    Ok(api.render(&json, |_, has_meta| {
        let section = |title: &str, kind: Kind, record: &Record| {
            format!("{title} Name: {}\n{}", print::text(record.name.as_ref()), print::record(kind, record, has_meta))
        };
        let mut sections = vec![print::record(Kind::Token, &token, has_meta)];
        sections.extend(roles.iter().map(|role| section("Role", Kind::Role, role)));
        sections.extend(policies.iter().map(|policy| section("Policy", Kind::Policy, policy)));
        sections.push(settings.join("\n"));
        sections.iter().map(|section| section.trim_end()).collect::<Vec<_>>().join("\n\n")
    }))
}

/// Reads each linked record once.
fn fetch_linked<'a>(api: &Api, kind: Kind, links: impl Iterator<Item = &'a Link>) -> Result<Vec<Record>, CommandError> {
    let mut seen = BTreeSet::new();
    let ids = links.map(|link| link.id.as_str()).filter(|id| seen.insert(*id));
    ids.map(|id| api.call(&format!("Error reading {} {id:?}", kind.name()), |acl| acl.get(kind, id))).collect()
}
