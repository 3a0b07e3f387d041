//! Renders the effective permissions of a token or a role. Rules from all sources are merged in the same way as on the
//! servers.

use std::collections::BTreeMap;

use lictor_api::text;
use lictor_core::acl::{Access, Policy};
use lictor_core::api::acl::{Grants, Query, Records, RuleSet};
use maud::{Html, html};
use uuid::Uuid;

use crate::ui::forms;
use crate::ui::reader::{Failure, Reader};
use crate::ui::urls::{self, Page, Place};
use crate::ui::widgets::{Paged, link, more, name, table};

/// The maximum number of sources that are shown for one rule.
const SHOWN_SOURCES: usize = 5;

/// A set of rules together with its source, which is a policy, an identity or a token.
struct Source {
    /// The ID of the policy that the rules come from. This is `None` if they come from an identity or are embedded in
    /// the token.
    policy: Option<Uuid>,
    name: String,
    rules: RuleSet,
}

/// The target of a rule. The first field is the resource type. For named resources, the second field holds the name and
/// whether that name is a prefix.
type Scope = (&'static str, Option<(String, bool)>);

/// A merged rule.
struct Rule {
    scope: Scope,
    access: Access,
    /// The sources, such as policies, that define exactly this rule. Each value is an index into the list of sources.
    sources: Vec<usize>,
}

/// Renders the effective permissions of a token or role in the page's datacenter. Merges the rules from `grants` with
/// any rules that are stored directly in the token (`own`).
pub(super) async fn render(reader: &Reader<'_>, grants: &Grants, own: Option<RuleSet>) -> Result<Html, Failure> {
    let place = reader.place;
    let mut sources = sources(reader, grants).await?;
    sources.extend(own.map(|rules| Source { policy: None, name: "the token itself".to_owned(), rules }));
    sources.retain(|Source { rules, .. }| {
        rules.datacenters.is_empty()
            || rules.datacenters.iter().any(|only| only.eq_ignore_ascii_case(&place.datacenter))
    });
    let merging = reader.visitor.memory.convert(move || (merge(&sources), sources));
    let (rules, sources) = merging.await.map_err(|_| reader.note(Failure::unavailable("the agent is busy")))?;
    Ok(html! {
        h2 { "Effective permissions in " (place.datacenter) }
        @match rules {
            Ok(rules) if rules.is_empty() => { p.empty { "No rules apply, so the cluster's default policy decides." } },
            Ok(rules) => (rule_table(place, &rules, &sources)),
            Err(why) => { p.notice.bad { (why) } },
        }
    })
}

async fn sources(reader: &Reader<'_>, grants: &Grants) -> Result<Vec<Source>, Failure> {
    let (Records::Policies(policies), Records::Roles(mut roles)) =
        tokio::try_join!(reader.records(Query::Policies), reader.records(Query::Roles { policy: None }))?
    else {
        return Err(forms::unexpected());
    };
    roles.retain(|role| grants.roles.iter().any(|link| link.id == role.id));
    let all = || [grants].into_iter().chain(roles.iter().map(|role| &role.grants));
    let linked =
        policies.iter().filter(|policy| all().flat_map(|grants| &grants.policies).any(|link| link.id == policy.id));
    let linked = linked.map(|one| Source { policy: Some(one.id), name: one.name.clone(), rules: one.rules.clone() });
    let identities = all().flat_map(|grants| {
        let services = grants.services.iter().map(|service| format!("service identity {}", service.name));
        let names = services.chain(grants.nodes.iter().map(|node| format!("node identity {}", node.name)));
        names.zip(grants.identity_rules()).map(|(name, rules)| Source { policy: None, name, rules })
    });
    Ok(linked.chain(identities).collect())
}

/// Merges the rules of all sources. Fails if the rules of one source cannot be parsed.
fn merge(sources: &[Source]) -> Result<Vec<Rule>, String> {
    let mut merged = Policy::default();
    let mut origins: BTreeMap<(Scope, Access), Vec<usize>> = BTreeMap::new();
    for (position, source) in sources.iter().enumerate() {
        let policy = Policy::parse_as(&source.rules.text, source.rules.syntax)
            .map_err(|why| format!("The rules of {} cannot be parsed, so all access is denied: {why}", source.name))?;
        for rule in rules_of(&policy) {
            origins.entry(rule).or_default().push(position);
        }
        merged.merge(policy);
    }
    let mut rules = rules_of(&merged);
    rules.sort();
    let with_sources = |rule: (Scope, Access)| {
        let sources = origins.remove(&rule).unwrap_or_default();
        Rule { scope: rule.0, access: rule.1, sources }
    };
    Ok(rules.into_iter().map(with_sources).collect())
}

fn rules_of(policy: &Policy) -> Vec<(Scope, Access)> {
    let Policy { keys, services, agents, nodes, sessions, events, queries, commands, keyring, operator, exec, acl } =
        policy;
    let resources = ["key", "service", "agent", "node", "session", "event", "query", "command"];
    let named = resources.into_iter().zip([keys, services, agents, nodes, sessions, events, queries, commands]);
    let named = named.flat_map(|(resource, rules)| {
        rules.rules().map(move |(name, is_prefix, access)| ((resource, Some((text(name), is_prefix))), access))
    });
    let general = ["keyring", "operator", "exec", "acl"].into_iter().zip([keyring, operator, exec, acl]);
    named.chain(general.filter_map(|(resource, access)| Some(((resource, None), (*access)?)))).collect()
}

fn rule_table(place: &Place, rules: &[Rule], sources: &[Source]) -> Html {
    let paged = Paged::detail(place, rules);
    let rows = html! {
        @for rule in paged.rows {
            tr {
                td.num { (rule.scope.0) }
                td {
                    @match &rule.scope.1 {
                        Some((prefix, true)) if !prefix.is_empty() => { "prefix " code { (name(prefix)) } },
                        Some((exact, false)) => { code { (name(exact)) } },
                        _ => "all",
                    }
                }
                td.num { strong { (rule.access.to_string()) } }
                td.rest {
                    @for (position, source) in rule.sources.iter().take(SHOWN_SOURCES).map(|one| &sources[*one]).enumerate() {
                        @if position > 0 { ", " }
                        @match source.policy {
                            Some(id) => (link(&place.to(Page::Access(urls::Records::Policies, Some(id))), &source.name)),
                            None => (name(&source.name)),
                        }
                    }
                    (more(rule.sources.len(), SHOWN_SOURCES))
                }
            }
        }
    };
    html! {
        (table("Effective permissions", &["Resource", "Applies to", "Access", "From"], &rows))
        (paged.links)
        p.hint {
            "A rule for an exact name takes precedence, and then the longest prefix. Where no rule applies, the cluster's "
            "default policy decides. The default policy never grants access to the acl or command resources."
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn deny_rule_wins_and_is_attributed_to_its_source() {
        let source = |access: &str| {
            let rules = RuleSet::new(format!("key_prefix \"a/\" {{ policy = \"{access}\" }}"), Vec::new());
            Source { policy: None, name: access.to_owned(), rules }
        };
        let rules = merge(&["write", "deny", "read"].map(source)).unwrap();
        let found: Vec<_> = rules.into_iter().map(|rule| (rule.scope, rule.access, rule.sources)).collect();
        assert_eq!(found, [(("key", Some(("a/".to_owned(), true))), Access::Deny, vec![1])]);
    }
}
