//! Renders the pages for ACL tokens, policies and roles. A token's secret is shown only once, when the token is
//! created. Other pages hide it because the user may be sharing their screen.

mod edit;
mod effective;

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use lictor_core::api::acl::{
    self, ANONYMOUS_ACCESSOR, GLOBAL_MANAGEMENT, GLOBAL_READ_ONLY, Grants, Kind, Link, Policy, Query, Role, RuleSet,
    ServiceIdentity, Token,
};
use maud::{Html, html};
use uuid::Uuid;

use super::forms::hidden;
use super::reader::{Failure, Reader};
use super::search::Search;
use super::urls::{Page, Place, Records};
use super::widgets::{
    Content, Paged, ROWS, Row, clip, confirmed, fact, heading, link, list, load_error, more, name, nothing,
    search_field, table, tags, time,
};
pub(super) use edit::{delete, form_page, save};

/// The maximum number of bytes of ACL rules to display.
const RULES_BYTES: usize = 128 << 10;

/// The maximum number of policies, roles and identities in a table row.
const SHOWN_GRANTS: usize = 8;

/// A token, policy or role as shown in a list.
struct Summary {
    records: Records,
    id: Uuid,
    name: String,
    /// The description of a role. Tokens and policies have theirs in `name` and `notes`.
    description: String,
    /// What a token or role grants, one source of rules each, or the description of a policy.
    notes: Vec<String>,
}

impl Summary {
    fn row(&self, to: Place) -> Row {
        Row { note: self.notes.join(", "), ..Row::new(to, &self.name) }
    }

    fn is_found(&self, search: &Search) -> bool {
        let id = self.id.to_string();
        search.matches_texts(&[&self.name, &self.description, &id].into_iter().chain(&self.notes).collect::<Vec<_>>())
    }

    const fn page(&self) -> Page {
        Page::Access(self.records, Some(self.id))
    }
}

/// Renders the ACL record with the ID `opened`. If `opened` is `None`, renders the list of all records of the kind
/// `records`.
pub(super) async fn page(reader: &Reader<'_>, records: Records, opened: Option<Uuid>) -> Result<Content, Failure> {
    let (place, search) = (reader.place, Search::of(reader.place));
    if !reader.visitor.ui.has_access_control {
        return Ok(disabled());
    }
    let all = reader.records(all_of(records)).await?;
    let tabs = html! {
        nav.tabs aria-label="Access control" {
            @for kind in Records::ALL {
                a href=(place.to(Page::Access(kind, None))) aria-current=[(kind == records).then_some("true")] { (title(kind)) }
            }
        }
    };
    let content = match opened {
        Some(id) => record(reader, &all, id).await?,
        None => {
            let mut found = summaries(&all);
            found.retain(|one| one.is_found(&search));
            listing(place, records, &found)
        }
    };
    Ok(Content { body: html! { (tabs) (content.body) }, ..content })
}

fn listing(place: &Place, records: Records, found: &[Summary]) -> Content {
    let paged = Paged::list(place, found);
    let rows = html! {
        @for one in paged.rows {
            tr data-key=(one.id.to_string()) {
                td.title {
                    (link(&place.to(one.page()), &one.name))
                    @if !one.description.is_empty() { div.soft.whole.description { (name(&one.description)) } }
                }
                td.rest {
                    @for note in one.notes.iter().take(SHOWN_GRANTS) { div { (name(note)) } }
                    (more(one.notes.len(), SHOWN_GRANTS))
                    @if one.notes.is_empty() { span.soft { "no policies, roles or identities" } }
                }
                td.num.optional { code { (one.id.to_string()) } }
            }
        }
    };
    let titles = match records {
        Records::Tokens => ["Description", "Grants", "~Accessor"],
        Records::Policies => ["Name", "Description", "~ID"],
        Records::Roles => ["Name", "Grants", "~ID"],
    };
    let body = html! {
        p.lead { (explanation(records)) }
        div.buttons.tools { a.button.primary href=(place.to(Page::AccessForm(records, None))) { "New " (noun(records)) } }
        (search_field(place, if records == Records::Policies { "Filter by name or ID" } else { "Filter by name, grant or ID" }))
        @if found.is_empty() { (nothing(place, records.name())) } @else { (table(title(records), &titles, &rows)) }
        (paged.links)
    };
    Content::new(title(records), &body)
}

fn disabled() -> Content {
    Content::new("Access control is disabled", &html! { p.lead { "All requests are allowed without a token." } })
}

const fn all_of(records: Records) -> Query {
    match records {
        Records::Tokens => Query::Tokens { policy: None, role: None },
        Records::Policies => Query::Policies,
        Records::Roles => Query::Roles { policy: None },
    }
}

const fn noun(records: Records) -> &'static str {
    match records {
        Records::Tokens => "token",
        Records::Policies => "policy",
        Records::Roles => "role",
    }
}

/// Renders the buttons that edit and delete a record. Built-in records cannot be deleted.
fn buttons(place: &Place, records: Records, id: Uuid) -> Html {
    let effect = match records {
        Records::Tokens => {
            "Every request with this token will be rejected, including yours if you are signed in with it."
        }
        Records::Policies => {
            "All tokens and roles that use this policy will lose the policy's rules, including its deny rules."
        }
        Records::Roles => "All tokens that have this role will lose the role's rules, including its deny rules.",
    };
    html! {
        div.actions {
            a.button href=(place.to(Page::AccessForm(records, Some(id)))) { "Edit" }
            @if ![GLOBAL_MANAGEMENT, GLOBAL_READ_ONLY, ANONYMOUS_ACCESSOR].contains(&id) {
                (confirmed(place, &format!("Delete this {}", noun(records)), effect, &hidden("do", "delete")))
            }
        }
    }
}

/// Returns a token's display name: its name, or its accessor ID if it has no name.
pub(super) fn name_of(token: &Token) -> String {
    if token.name.is_empty() { token.accessor().to_string() } else { token.name.clone() }
}

const fn title(records: Records) -> &'static str {
    match records {
        Records::Tokens => "Tokens",
        Records::Policies => "Policies",
        Records::Roles => "Roles",
    }
}

const fn explanation(records: Records) -> &'static str {
    match records {
        Records::Tokens => {
            "A token grants the permissions of its policies, roles and identities. Its secret is shown only when it is created."
        }
        Records::Policies => "A policy is a named set of rules. It can be attached to any number of tokens and roles.",
        Records::Roles => {
            "A role is a named set of policies and identities. It can be attached to any number of tokens."
        }
    }
}

/// Names each policy, role and identity in `grants`.
fn describe_grants(grants: &Grants) -> Vec<String> {
    let policies = grants.policies.iter().map(|policy| format!("policy {}", policy.name));
    let roles = grants.roles.iter().map(|role| format!("role {}", role.name));
    let services = grants.services.iter().map(|service| format!("service identity {}", describe_service(service)));
    let nodes = grants.nodes.iter().map(|node| format!("node identity {} in {}", node.name, node.datacenter));
    policies.chain(roles).chain(services).chain(nodes).collect()
}

/// Returns a service identity's name, with its datacenters unless it is valid in all.
fn describe_service(ServiceIdentity { name, datacenters }: &ServiceIdentity) -> String {
    if datacenters.is_empty() { name.clone() } else { format!("{name} in {}", datacenters.join(", ")) }
}

/// Returns the summaries of the records, sorted by name.
fn summaries(all: &acl::Records) -> Vec<Summary> {
    let of_token = |token: &Token| {
        let mut notes = token.details.as_ref().map_or_default(|details| describe_grants(&details.grants));
        match token.kind {
            Kind::Management => notes.insert(0, "unrestricted access".to_owned()),
            Kind::Client if !token.rules.trim().is_empty() => notes.push("legacy rules".to_owned()),
            Kind::Client => {}
        }
        Summary {
            records: Records::Tokens,
            id: token.accessor(),
            name: name_of(token),
            description: String::new(),
            notes,
        }
    };
    let of_policy = |policy: &Arc<Policy>| Summary {
        records: Records::Policies,
        id: policy.id,
        name: policy.name.clone(),
        description: String::new(),
        notes: vec![policy.description.clone()],
    };
    let of_role = |role: &Role| Summary {
        records: Records::Roles,
        id: role.id,
        name: role.name.clone(),
        description: role.description.clone(),
        notes: describe_grants(&role.grants),
    };
    let mut summaries: Vec<_> = match all {
        acl::Records::Tokens(tokens) => tokens.iter().map(of_token).collect(),
        acl::Records::Policies(policies) => policies.iter().map(of_policy).collect(),
        acl::Records::Roles(roles) => roles.iter().map(of_role).collect(),
        acl::Records::AuthMethods(_) | acl::Records::BindingRules(_) => Vec::new(),
    };
    summaries.sort_by_cached_key(|summary| summary.name.to_lowercase());
    summaries
}

/// Renders the ACL record with the given `id`, along with the tokens and roles that link to the record.
async fn record(reader: &Reader<'_>, all: &acl::Records, id: Uuid) -> Result<Content, Failure> {
    let place = reader.place;
    let (found, missing, users) = match all {
        acl::Records::Tokens(tokens) => {
            (tokens.iter().find(|one| one.accessor() == id).map(|one| token(place, one)), "token", Vec::new())
        }
        acl::Records::Policies(policies) => {
            let users = vec![Query::Roles { policy: Some(id) }, Query::Tokens { policy: Some(id), role: None }];
            (policies.iter().find(|one| one.id == id).map(|one| policy(place, one)), "policy", users)
        }
        acl::Records::Roles(roles) => {
            let users = vec![Query::Tokens { policy: None, role: Some(id) }];
            (roles.iter().find(|one| one.id == id).map(|one| role(place, one)), "role", users)
        }
        acl::Records::AuthMethods(_) | acl::Records::BindingRules(_) => (None, "record", Vec::new()),
    };
    let Some(mut content) = found else { return Ok(Content::missing(missing)) };
    if let Some((grants, own)) = sources_of(all, id) {
        let effective = effective::render(reader, &grants, own).await;
        content.body = html! { (content.body) (effective.unwrap_or_else(|failure| load_error(&failure))) };
    }
    for query in users {
        let users = summaries(&reader.records(query).await?);
        let Some(first) = users.first() else { continue };
        let rows: Vec<_> = users.iter().take(ROWS).map(|user| user.row(place.to(user.page()))).collect();
        let title = format!("{} that use it", title(first.records));
        content.body = html! { (content.body) (heading(&title, users.len())) (list(&rows)) (more(users.len(), ROWS)) };
    }
    Ok(content)
}

/// Returns the grants of the token or role `id`. For a token, also returns the legacy rules that are stored in the
/// token itself.
fn sources_of(all: &acl::Records, id: Uuid) -> Option<(Grants, Option<RuleSet>)> {
    match all {
        acl::Records::Roles(roles) => Some((roles.iter().find(|role| role.id == id)?.grants.clone(), None)),
        acl::Records::Tokens(tokens) => {
            let token = tokens.iter().find(|token| token.accessor() == id)?;
            let own = match token.kind {
                Kind::Management => RuleSet::for_everything("write"),
                Kind::Client => RuleSet { text: token.rules.clone(), syntax: token.syntax, datacenters: Vec::new() },
            };
            Some((token.details.as_ref().map_or_default(|details| details.grants.clone()), Some(own)))
        }
        _ => None,
    }
}

fn token(place: &Place, token: &Token) -> Content {
    let time_of_day = |since_1970: Duration| SystemTime::UNIX_EPOCH.checked_add(since_1970).map_or_default(time);
    let body = html! {
        dl {
            (fact("Accessor", html! { code { (token.accessor().to_string()) } }))
            @if token.kind == Kind::Management { (fact("Type", "management (unrestricted access)")) }
            @if let Some(details) = &token.details {
                (fact("Valid in", name(details.local_to.as_deref().map_or("all datacenters", |only| {
                    if only.is_empty() { "the datacenter where the token was created" } else { only }
                }))))
                @if !details.created.is_zero() { (fact("Created", time_of_day(details.created))) }
                (fact("Expires", details.expires.map_or_else(|| html! { "never" }, time_of_day)))
                (grants(place, &details.grants))
            }
        }
        (buttons(place, Records::Tokens, token.accessor()))
        (rules(&token.rules))
    };
    Content::new(&name_of(token), &body)
}

fn policy(place: &Place, policy: &Policy) -> Content {
    let datacenters = &policy.rules.datacenters;
    let valid = fact(
        "Valid in",
        if datacenters.is_empty() {
            html! { "all datacenters" }
        } else {
            tags(datacenters)
        },
    );
    Content::new(
        &policy.name,
        &html! {
            (described(policy.id, &policy.description, &valid))
            (buttons(place, Records::Policies, policy.id))
            @if let Some(warning) = lictor_core::acl::Policy::warning(&policy.rules.text, policy.rules.syntax) {
                p.notice.warn { "Warning: " (warning) "." }
            }
            (rules(&policy.rules.text))
        },
    )
}

fn role(place: &Place, role: &Role) -> Content {
    let facts = described(role.id, &role.description, &grants(place, &role.grants));
    Content::new(&role.name, &html! { (facts) (buttons(place, Records::Roles, role.id)) })
}

fn described(id: Uuid, description: &str, facts: &Html) -> Html {
    html! {
        @if !description.is_empty() { p.lead { (name(description)) } }
        dl { (fact("ID", html! { code { (id.to_string()) } })) (facts) }
    }
}

fn grants(place: &Place, grants: &Grants) -> Html {
    let links = |records: Records, links: &[Link]| {
        let all = html! {
            @for (position, one) in links.iter().take(ROWS).enumerate() {
                @if position > 0 { ", " }
                (link(&place.to(Page::Access(records, Some(one.id))), &one.name))
            }
            (more(links.len(), ROWS))
        };
        html! { @if !links.is_empty() { (fact(title(records), all)) } }
    };
    let services: Vec<_> = grants.services.iter().map(describe_service).collect();
    let nodes: Vec<_> = grants.nodes.iter().map(|node| format!("{} in {}", node.name, node.datacenter)).collect();
    html! {
        (links(Records::Policies, &grants.policies))
        (links(Records::Roles, &grants.roles))
        @if !services.is_empty() { (fact("Service identities", tags(&services))) }
        @if !nodes.is_empty() { (fact("Node identities", tags(&nodes))) }
    }
}

fn rules(text: &str) -> Html {
    html! { @if !text.trim().is_empty() { h2 { "Rules" } pre { (clip(text.trim(), RULES_BYTES)) } } }
}
