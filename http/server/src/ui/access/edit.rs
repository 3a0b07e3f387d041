//! Renders and handles the forms that create, edit and delete tokens, policies and roles.
//!
//! The API has no check-and-set for these records. Before saving, this module therefore reads the record from the
//! leader. The save is rejected if the record's modify index has changed since the form was rendered.

use std::collections::BTreeMap;

use lictor_core::acl::{self as rules, Syntax};
use lictor_core::api::acl::{
    self, Change, Grants, Kind, Link, NodeIdentity, Policy, Query, Role, RuleSet, ServiceIdentity, Token, TokenSpec,
};
use lictor_core::api::{ReadOptions, Response};
use lictor_core::duration;
use maud::{Html, html};
use uuid::Uuid;

use super::{all_of, noun, summaries};
use crate::response::Refusal;
use crate::ui::editor::diff;
use crate::ui::forms::{self, Form, Submitted, conflict, hidden, invalid, text_area, text_field};
use crate::ui::reader::{Failure, Reader, Visitor};
use crate::ui::urls::{Page, Place, Records};
use crate::ui::widgets::{Content, fact, load_error, name};

/// The maximum number of policies or roles that a form offers as choices. Policies and roles that are already linked do
/// not count towards the limit.
const CHOICES: usize = 1000;

/// The contents of an ACL form. Each kind of record uses a subset of the fields.
#[derive(Default)]
struct Fields {
    /// The modify index of the record being edited, or 0 for a new record.
    seen: u64,
    name: String,
    description: String,
    rules: String,
    datacenters: String,
    policies: Vec<Link>,
    roles: Vec<Link>,
    services: String,
    nodes: String,
    ttl: String,
    /// The datacenter of a local token; see [`TokenSpec::local_to`].
    local_to: Option<String>,
}

impl Fields {
    /// Builds the form fields from the first of `records`. Fails if `records` is empty, or if the form cannot represent
    /// the record.
    fn of(records: &acl::Records) -> Result<Self, Failure> {
        let fields = match records {
            acl::Records::Tokens(tokens) if tokens.first().is_some_and(has_own_rules) => {
                return Err(conflict(
                    "this legacy token has embedded rules, and saving it here would remove them: use /v1/acl/update \
                     instead",
                ));
            }
            acl::Records::Tokens(tokens) => tokens.first().map(|token| {
                let details = token.details.clone().unwrap_or_default();
                let (seen, description) = (token.modify_index.0, token.name.clone());
                Self { seen, description, local_to: details.local_to, ..Self::of_grants(&details.grants) }
            }),
            acl::Records::Policies(policies) => policies.first().map(|policy| Self {
                seen: policy.modify_index.0,
                name: policy.name.clone(),
                description: policy.description.clone(),
                rules: policy.rules.text.clone(),
                datacenters: policy.rules.datacenters.join(", "),
                ..Self::default()
            }),
            acl::Records::Roles(roles) => roles.first().map(|role| {
                let (seen, name, description) = (role.modify_index.0, role.name.clone(), role.description.clone());
                Self { seen, name, description, ..Self::of_grants(&role.grants) }
            }),
            acl::Records::AuthMethods(_) | acl::Records::BindingRules(_) => None,
        };
        fields.ok_or_else(|| conflict("the record does not exist; someone may have deleted it"))
    }

    fn of_grants(grants: &Grants) -> Self {
        let service = |one: &ServiceIdentity| match &*one.datacenters {
            [] => format!("{}\n", one.name),
            only => format!("{}:{}\n", one.name, only.join(",")),
        };
        let node = |one: &NodeIdentity| format!("{}:{}\n", one.name, one.datacenter);
        let (services, nodes) =
            (grants.services.iter().map(service).collect(), grants.nodes.iter().map(node).collect());
        Self { policies: grants.policies.clone(), roles: grants.roles.clone(), services, nodes, ..Self::default() }
    }

    fn submitted(visitor: Visitor<'_>, form: &Form<'_>) -> Result<Self, Refusal> {
        let links = |field: &str| -> Result<Vec<Link>, Refusal> {
            form.all(field)
                .map(|id| Uuid::try_parse_ascii(id).map(Link::from).map_err(|_| forms::malformed()))
                .collect()
        };
        let datacenter = if visitor.is_local() { String::new() } else { visitor.place.datacenter.clone() };
        Ok(Self {
            seen: form.number("seen")?,
            name: form.optional("title")?,
            description: form.optional("description")?,
            rules: form.optional("rules")?,
            datacenters: form.optional("datacenters")?,
            policies: links("policy")?,
            roles: links("role")?,
            services: form.optional("services")?,
            nodes: form.optional("nodes")?,
            ttl: form.optional("ttl")?,
            local_to: form.has("local").then_some(datacenter),
        })
    }

    fn grants(&self) -> Result<Grants, Failure> {
        let service = |line: &str| {
            let (name, datacenters) = line.split_once(':').unwrap_or((line, ""));
            ServiceIdentity { name: name.trim().to_owned(), datacenters: words(datacenters) }
        };
        let node = |line: &str| match line.rsplit_once(':') {
            Some((name, dc)) => Ok(NodeIdentity { name: name.trim().to_owned(), datacenter: dc.trim().to_owned() }),
            None => {
                Err(invalid(format!("the node identity {:?} has no datacenter: write NAME:DATACENTER", name(line))))
            }
        };
        Ok(Grants {
            policies: self.policies.clone(),
            roles: self.roles.clone(),
            services: lines(&self.services).map(service).collect(),
            nodes: lines(&self.nodes).map(node).collect::<Result<_, _>>()?,
        })
    }

    /// Builds the change that saves this form. If `stored` is `None`, the change creates a record. Otherwise the change
    /// replaces the record `id`, and `stored` holds that record's current fields.
    fn change(&self, records: Records, id: Uuid, stored: Option<&Self>) -> Result<Change, Failure> {
        let name = self.name.trim().to_owned();
        let description = with_endings_of(stored.map_or("", |stored| &stored.description), &self.description);
        Ok(match records {
            Records::Policies => {
                let text = with_endings_of(stored.map_or("", |stored| &stored.rules), &self.rules);
                let syntax = Syntax::for_policy(&text);
                check_rules(&text, syntax)?;
                let rules = RuleSet { text, syntax, datacenters: words(&self.datacenters) };
                Change::SetPolicy(Policy { id, name, description, rules, ..Policy::default() })
            }
            Records::Roles => {
                Change::SetRole(Role { id, name, description, grants: self.grants()?, ..Role::default() })
            }
            Records::Tokens => {
                let local_to = stored.unwrap_or(self).local_to.clone();
                let token =
                    TokenSpec { accessor: id, description, grants: self.grants()?, local_to, ..TokenSpec::default() };
                match stored {
                    Some(_) => Change::UpdateToken(token),
                    None => Change::CreateToken(TokenSpec { ttl: lifetime(self.ttl.trim())?, ..token }),
                }
            }
        })
    }

    /// Formats the fields as text, so that two versions can be diffed. `names` maps the IDs of policies and roles to
    /// their names.
    fn outline(&self, names: &BTreeMap<Uuid, String>) -> String {
        let links = self.policies.iter().chain(&self.roles);
        let mut links: Vec<_> = links.map(|link| format!("linked: {}", label(link, names))).collect();
        links.sort();
        let texts = [
            &self.name,
            &self.description,
            &self.datacenters,
            &links.join("\n"),
            &self.services,
            &self.nodes,
            &self.rules,
        ];
        texts.iter().flat_map(|text| text.lines()).flat_map(|line| [line, "\n"]).collect()
    }
}

/// Validates a policy's rules. If an access level is invalid, extends Consul's error text with advice on how to fix the
/// rule.
fn check_rules(text: &str, syntax: Syntax) -> Result<(), Failure> {
    rules::Policy::check_words_as(text, syntax).map_err(|why| invalid(why.to_string()))?;
    match rules::Policy::parse_as(text, syntax).map_err(|why| why.to_string()) {
        Err(why) if why.starts_with("Invalid ") && why.contains(" policy: ") => Err(invalid(format!(
            "a rule has an invalid access level: use \"read\", \"write\" or \"deny\" (a key prefix rule also accepts \
             \"list\"). Details: {why}"
        ))),
        // The API answers with status 500, as Consul's does.
        Err(why) => Err(invalid(why)),
        Ok(_) => Ok(()),
    }
}

fn has_own_rules(token: &Token) -> bool {
    let has_policies = token.details.as_ref().is_some_and(|details| !details.grants.policies.is_empty());
    !token.rules.is_empty() || token.kind == Kind::Management && !has_policies
}

fn lines(text: &str) -> impl Iterator<Item = &str> {
    text.lines().map(str::trim).filter(|line| !line.is_empty())
}

fn words(text: &str) -> Vec<String> {
    text.split([',', ' ']).filter(|word| !word.is_empty()).map(str::to_owned).collect()
}

/// Converts the user's input (`typed`) to the line endings of the previously saved text (`stored`).
fn with_endings_of(stored: &str, typed: &str) -> String {
    if stored.replace("\r\n", "\n") == typed {
        stored.to_owned()
    } else if stored.contains("\r\n") {
        typed.replace('\n', "\r\n")
    } else {
        typed.to_owned()
    }
}

fn lifetime(text: &str) -> Result<Option<std::time::Duration>, Failure> {
    let why = || invalid(format!("the lifetime {:?} is not a duration: write, for example, 30m or 24h", name(text)));
    if text.is_empty() { Ok(None) } else { duration::parse_positive(text).flatten().map(Some).ok_or_else(why) }
}

fn label(link: &Link, names: &BTreeMap<Uuid, String>) -> String {
    names.get(&link.id).cloned().unwrap_or_else(|| link.id.to_string())
}

fn one(records: Records, id: Uuid) -> Query {
    match records {
        Records::Tokens => Query::Token(id),
        Records::Policies => Query::Policy(id.into()),
        Records::Roles => Query::Role(id.into()),
    }
}

/// Sends a request to the datacenter that stores the records, as the API does. Policies and roles are stored in the
/// primary datacenter.
async fn send(visitor: Visitor<'_>, records: Records, request: acl::Request) -> Result<Response, Failure> {
    let primary = visitor.ui.acl_datacenter.as_deref().ok_or_else(|| conflict("access control is disabled"))?;
    let datacenter = if records == Records::Tokens { &visitor.place.datacenter } else { primary };
    let place = visitor.place.in_datacenter(datacenter, Page::Unknown);
    Visitor { place: &place, ..visitor }.send(request.into()).await
}

/// Sends a request and returns the ACL records from its response.
async fn ask(visitor: Visitor<'_>, records: Records, request: acl::Request) -> Result<acl::Records, Failure> {
    match send(visitor, records, request).await? {
        Response::AclRecords(read) => Ok(read.value),
        _ => Err(forms::unexpected()),
    }
}

async fn stored(visitor: Visitor<'_>, records: Records, id: Uuid) -> Result<Fields, Failure> {
    let request = acl::Request::Query { query: one(records, id), read: ReadOptions::default() };
    Fields::of(&ask(visitor, records, request).await?)
}

/// Renders the form for editing the record `id`, or for creating a record if `id` is `None`.
pub(in crate::ui) async fn form_page(
    reader: &Reader<'_>,
    records: Records,
    id: Option<Uuid>,
) -> Result<Content, Failure> {
    if !reader.visitor.ui.has_access_control {
        return Ok(super::disabled());
    }
    let fields = match id {
        Some(id) => stored(reader.visitor, records, id).await?,
        None => Fields::default(),
    };
    Ok(form(reader, records, id, &fields, None).await)
}

/// Renders an ACL form. After a failed save, `problem` holds the failure. If the failure was a conflict, `problem` also
/// holds the stored record.
async fn form(
    reader: &Reader<'_>,
    records: Records,
    id: Option<Uuid>,
    fields: &Fields,
    problem: Option<(&Failure, Option<&Fields>)>,
) -> Content {
    let (place, mut names) = (reader.place, BTreeMap::new());
    let mut links = Vec::new();
    if records != Records::Policies {
        links.push(choices(reader, Records::Policies, &fields.policies, &mut names).await);
    }
    if records == Records::Tokens {
        links.push(choices(reader, Records::Roles, &fields.roles, &mut names).await);
    }
    let theirs = problem.and_then(|(_, theirs)| theirs);
    let outcome = html! {
        @if let Some((failure, _)) = problem { (forms::unsaved(failure)) }
        @if let Some(theirs) = theirs {
            (diff::render(theirs.outline(&names).as_bytes(), fields.outline(&names).as_bytes(), ["Their version", "Your version"]))
        }
    };
    let inputs = html! {
        (forms::outcome(&outcome))
        (hidden("seen", theirs.unwrap_or(fields).seen))
        @if records != Records::Tokens { (text_field("title", "Name", &fields.name, "Letters, digits, - and _.")) }
        div.prose { (text_area("description", "Description", &fields.description, 2, "")) }
        @if records == Records::Policies {
            (text_area("rules", "Rules", &fields.rules, 12, "HCL or JSON, such as: key_prefix \"app/\" { policy = \"read\" }"))
            (text_field("datacenters", "Datacenters (optional)", &fields.datacenters, "Separated by commas. If empty, the policy applies in all datacenters."))
        } @else {
            @for group in &links { (group) }
            (text_area("services", "Service identities (optional)", &fields.services, 2, "One per line: NAME, or NAME:DATACENTER,DATACENTER."))
            (text_area("nodes", "Node identities (optional)", &fields.nodes, 2, "One per line: NAME:DATACENTER."))
        }
        @if records == Records::Tokens && id.is_none() {
            (text_field("ttl", "Lifetime (optional)", &fields.ttl, "For example 30m or 24h. If empty, the token never expires."))
            label.choice {
                input type="checkbox" name="local" value="1" checked[fields.local_to.is_some()];
                "Valid only in " (place.datacenter)
            }
        }
        (forms::outdated(noun(records)))
        div.buttons {
            button.primary {
                @if theirs.is_some() { "Replace their version with mine" } @else if id.is_some() { "Save" } @else { "Create" }
            }
            a href=(place.to(Page::Access(records, id))) data-discards { "Cancel" }
        }
    };
    let body = html! { div.record { (forms::draft_form(place, problem.is_some(), &inputs)) } };
    let content = Content::new(&format!("{} {}", if id.is_some() { "Edit" } else { "New" }, noun(records)), &body);
    Content { status: problem.map_or(content.status, |(failure, _)| failure.status()), ..content }
}

/// Renders a checkbox for each policy or role, and adds their names to `names`. The records in `linked` always get a
/// checked box, even if the user cannot read them.
async fn choices(reader: &Reader<'_>, records: Records, linked: &[Link], names: &mut BTreeMap<Uuid, String>) -> Html {
    let all = reader.records(all_of(records)).await.map(|all| summaries(&all));
    let known = all.as_deref().unwrap_or_default();
    names.extend(known.iter().map(|one| (one.id, one.name.clone())));
    let others = known.iter().filter(|one| linked.iter().all(|link| link.id != one.id));
    let others = others.take(CHOICES).map(|one| (Link::from(one.id), false));
    let boxes: Vec<_> = linked.iter().map(|link| (link.clone(), true)).chain(others).collect();
    html! {
        fieldset {
            legend { (super::title(records)) }
            @if let Err(failure) = &all { (load_error(failure)) } @else if boxes.is_empty() { p.hint { "There are none yet." } }
            div.choices {
                @for (link, is_linked) in &boxes {
                    label.choice data-key=(link.id.to_string()) {
                        input type="checkbox" name=(noun(records)) value=(link.id.to_string()) checked[*is_linked];
                        (name(&label(link, names)))
                    }
                }
            }
            @if known.len() > boxes.len() { p.hint { "This list is incomplete. To attach an item that is not listed, use lictor acl." } }
        }
    }
}

/// Creates a record, or replaces the record `id`. On failure, shows the form again with the submitted contents.
pub(in crate::ui) async fn save(
    visitor: Visitor<'_>,
    records: Records,
    id: Option<Uuid>,
    submitted: &Form<'_>,
) -> Result<Submitted, Refusal> {
    let (place, fields) = (visitor.place, Fields::submitted(visitor, submitted)?);
    let before = match id {
        Some(id) => stored(visitor, records, id).await.map(Some),
        None => Ok(None),
    };
    let theirs = before.as_ref().ok().and_then(Option::as_ref).filter(|stored| stored.seen != fields.seen);
    let change = match &before {
        Err(failure) => Err(failure.clone()),
        Ok(_) if theirs.is_some() => {
            Err(conflict(format!("someone else changed this {} while you were editing it", noun(records))))
        }
        Ok(before) => fields.change(records, id.unwrap_or_default(), before.as_ref()),
    };
    let written = async { ask(visitor, records, acl::Request::Change(Box::new(change?))).await };
    Ok(match written.await {
        Ok(acl::Records::Tokens(tokens)) if id.is_none() && !tokens.is_empty() => {
            Submitted::Shown(secret(place, &tokens[0]))
        }
        Ok(written) => {
            forms::done(&place.to(Page::Access(records, summaries(&written).first().map(|one| one.id))), "stored")
        }
        Err(failure) => {
            Submitted::Shown(form(&Reader::new(visitor), records, id, &fields, Some((&failure, theirs))).await)
        }
    })
}

/// Renders the secret of a new token. The content is marked as a draft, so that a live update does not replace it.
fn secret(place: &Place, token: &Token) -> Content {
    let body = html! {
        p.notice.good { "Copy the secret now. The web UI will not show it again." }
        dl {
            (fact("Secret", html! { code #new-secret { (token.id) } }))
            (fact("Accessor", html! { code { (token.accessor().to_string()) } }))
        }
        div.buttons {
            a.button href=(place.to(Page::Access(Records::Tokens, Some(token.accessor())))) data-discards { "I have copied the secret" }
        }
    };
    Content::new("The token was created", &forms::draft_form(place, true, &body))
}

/// Deletes a record.
pub(in crate::ui) async fn delete(visitor: Visitor<'_>, records: Records, id: Uuid) -> Submitted {
    let change = match records {
        Records::Tokens => Change::DeleteToken(id),
        Records::Policies => Change::DeletePolicy(id),
        Records::Roles => Change::DeleteRole(id),
    };
    match send(visitor, records, acl::Request::Change(Box::new(change))).await {
        Ok(_) => forms::done(&visitor.place.to(Page::Access(records, None)), &format!("no_{}", noun(records))),
        Err(failure) => forms::failed(&format!("Deleting the {}", noun(records)), &failure),
    }
}
