//! Reads and renders the overview's warnings about certificates, backups, audit logs and other datacenters.

use std::time::UNIX_EPOCH;

use lictor_api::Process as _;
use lictor_core::api::agent::MemberStatus;
use lictor_core::api::operator::Health;
use lictor_core::api::{ReadOptions, Response, acl, agent, kv};
use lictor_core::status::{Level, Observations, UNUSED_PREFIX, Warning};
use maud::{Html, html};

use super::health::Status;
use super::reader::Reader;
use super::widgets::clip;

/// The display limit for a warning's text, in bytes.
const TEXT_BYTES: usize = 1 << 10;

/// The result of [`read`].
pub(super) struct Findings {
    pub(super) warnings: Vec<Warning>,
    /// Whether the datacenter's members could be listed.
    pub(super) has_members: bool,
    /// Whether the agent's own statistics could be read.
    pub(super) has_statistics: bool,
}

/// Returns the warnings that the token may see. No blocking query covers this data, so an open page shows changes at its
/// next long poll. `health` is the leader's report, if known.
pub(super) async fn read(reader: &Reader<'_>, health: Option<&Health>, reads_statistics: bool) -> Findings {
    // These calls may be denied or blocked, which must not make the page count as failed.
    let optional = Reader::new(reader.visitor);
    let ui = reader.visitor.ui;
    let mut seen = Observations::new(UNIX_EPOCH.elapsed().unwrap_or_default());
    let mut members = None;
    let mut has_statistics = false;
    if reader.visitor.is_local() {
        members = optional.members(false).await.ok();
        for member in members.iter().flatten() {
            seen.add_member(&member.name, member.status == MemberStatus::Alive, &member.tags);
        }
        if reads_statistics
            && let Ok(Response::AgentInfo(mut own)) = optional.read_optional(agent::Request::AgentInfo.into()).await
        {
            has_statistics = true;
            for (name, section) in ui.hooks.statistics() {
                own.stats.insert(name, serde_json::from_value(section).unwrap_or_default());
            }
            seen.add_statistics(&own.member.name, &own.stats);
        }
    }
    if ui.acl_datacenter.as_ref().is_some_and(|primary| *primary != reader.place.datacenter)
        && let Ok(Response::TokenReplication(status)) = optional.read_optional(acl::Request::Replication.into()).await
        && let Some(cause) = &status.error
    {
        seen.add_replication_failure(status.source.as_deref().unwrap_or_default(), cause);
    }
    // The leader's tags may be outdated, hidden from the token, or in another datacenter.
    if let Some(leader) = health.and_then(|health| health.servers.iter().find(|server| server.leader)) {
        let member = members.iter().flatten().find(|member| leader.node.as_ref() == Some(&member.name));
        if member.is_none_or(|member| member.status != MemberStatus::Alive) {
            observe_storage(&optional, &mut seen).await;
        }
    }
    Findings { warnings: seen.warnings(), has_members: members.is_some(), has_statistics }
}

/// Asks the leader whether the stored data has reached its quota.
async fn observe_storage(reader: &Reader<'_>, seen: &mut Observations) {
    let page = Box::new(kv::PageRequest::sizes(UNUSED_PREFIX.into(), 1));
    let request = kv::Request::Page { page, read: ReadOptions::default() };
    if let Ok(Response::KvPage(read)) = reader.read_optional(request.into()).await
        && let kv::PageItems::Sizes(report) = &read.value.items
        && let Some((tables, quota)) = report.tables.zip(report.quota.filter(|quota| quota.is_enforced))
    {
        seen.add_storage(tables.charged(), quota.bytes);
    }
}

/// Renders a warning as an item of a list of causes.
pub(super) fn row(warning: &Warning) -> Html {
    let (status, word) =
        if warning.level == Level::Failing { (Status::Critical, "Failing") } else { (Status::Warning, "Warning") };
    let text = clip(&warning.text, TEXT_BYTES);
    html! {
        li.(status.class()) {
            span.badge.(status.class()) { span.icon.(status.class()) aria-hidden="true" {} " " span.word { (word) } }
            div.subject { strong { (warning.kind.subject()) } }
            div.why {
                p {
                    @for (position, part) in text.split('`').enumerate() {
                        @if position % 2 == 1 { code { (part) } } @else { (part) }
                    }
                }
            }
        }
    }
}
