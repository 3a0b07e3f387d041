//! Renders the effective permissions of a token or a role. Rules from all sources are merged in the same way as on the
//! servers.

use std::collections::BTreeMap;

use lictor_core::acl::{Policy, Rule};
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

/// A rule that remains after merging.
struct Merged {
    rule: Rule,
    /// The sources, such as policies, that define exactly this rule. Each value is an index into the list of sources.
    sources: Vec<usize>,
}

/// Renders the effective permissions of a token or role in the page's datacenter. Merges the rules from `grants` with
/// any rules that are stored directly in the token (`own`).
pub(super) async fn render(reader: &Reader<'_>, grants: &Grants, own: Option<RuleSet>) -> Result<Html, Failure> {
    let place = reader.place;
    let mut sources = sources(reader, grants).await?;
    sources.extend(own.map(|rules| Source { policy: None, name: "the token itself".to_owned(), rules }));
    sources.retain(|source| source.rules.applies_in(&place.datacenter));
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
        let identities = grants.identities().zip(grants.identity_rules());
        identities.map(|(identity, rules)| Source { policy: None, name: identity.to_string(), rules })
    });
    Ok(linked.chain(identities).collect())
}

/// Merges the rules of all sources. Fails if the rules of one source cannot be parsed.
fn merge(sources: &[Source]) -> Result<Vec<Merged>, String> {
    let mut merged = Policy::default();
    let mut origins: BTreeMap<Rule, Vec<usize>> = BTreeMap::new();
    for (position, source) in sources.iter().enumerate() {
        let policy = Policy::parse_as(&source.rules.text, source.rules.syntax)
            .map_err(|why| format!("The rules of {} cannot be parsed, so all access is denied: {why}", source.name))?;
        for rule in policy.each_rule() {
            origins.entry(rule).or_default().push(position);
        }
        merged.merge(policy);
    }
    let mut rules: Vec<_> = merged.each_rule().collect();
    rules.sort();
    Ok(rules.into_iter().map(|rule| Merged { sources: origins.remove(&rule).unwrap_or_default(), rule }).collect())
}

fn rule_table(place: &Place, rules: &[Merged], sources: &[Source]) -> Html {
    let paged = Paged::detail(place, rules);
    let rows = html! {
        @for Merged { rule, sources: origins } in paged.rows {
            tr {
                td.num { (rule.resource.name()) }
                td {
                    @if !rule.resource.has_names() || rule.is_prefix && rule.name.is_empty() {
                        "all"
                    } @else {
                        @if rule.is_prefix { "prefix " } code { (name(&rule.name_text())) }
                    }
                }
                td.num { strong { (rule.access.to_string()) } }
                td.rest {
                    @for (position, source) in origins.iter().take(SHOWN_SOURCES).map(|one| &sources[*one]).enumerate() {
                        @if position > 0 { ", " }
                        @match source.policy {
                            Some(id) => (link(&place.to(Page::Access(urls::Records::Policies, Some(id))), &source.name)),
                            None => (name(&source.name)),
                        }
                    }
                    (more(origins.len(), SHOWN_SOURCES))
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
    use lictor_core::acl::{Access, Resource};

    use super::*;

    #[test]
    fn deny_rule_wins_and_is_attributed_to_its_source() {
        let source = |access: &str| {
            let rules = RuleSet::new(format!("key_prefix \"a/\" {{ policy = \"{access}\" }}"), Vec::new());
            Source { policy: None, name: access.to_owned(), rules }
        };
        let rules = merge(&["write", "deny", "read"].map(source)).unwrap();
        let found: Vec<_> = rules.into_iter().map(|merged| (merged.rule, merged.sources)).collect();
        assert_eq!(found, [(Rule::prefix(Resource::Key, "a/", Access::Deny), vec![1])]);
    }
}
