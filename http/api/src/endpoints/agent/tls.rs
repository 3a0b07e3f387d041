//! `/v1/agent/tls`: the results of the agent's TLS handshakes with the members of its datacenter.

use std::time::{Duration, UNIX_EPOCH};

use lictor_core::api::agent::Request;
use lictor_core::api::tls::{Member, Report};

use crate::form::{Form, Parsing, Shape, text};
use crate::types::{AgentTls, TlsStatus};

/// The last time that RFC 3339 can represent.
const LAST_TIME: Duration = Duration::from_secs(253_402_300_799);

pub(crate) fn status(form: Form<'_>) -> Parsing {
    form.check_method()?;
    form.call_here(Request::TlsStatus(text(form.params.first("node").unwrap_or_default())), Shape::Json)
}

pub(crate) fn report(report: &Report) -> TlsStatus {
    let mut json = TlsStatus::default();
    json.node.clone_from(&report.agent);
    json.healthy = report.is_healthy();
    json.filtered = report.is_filtered;
    json.agents = report.members.iter().map(agent).collect();
    json
}

fn agent(member: &Member) -> AgentTls {
    let mut json = AgentTls::default();
    json.node.clone_from(&member.name);
    json.address = member.address.to_string();
    json.server = member.is_server;
    json.healthy = member.is_healthy();
    member.verdict.name().clone_into(&mut json.handshake);
    json.reason.clone_from(&member.reason);
    json.trusted_cas.clone_from(&member.trusted);
    json.old_release = member.is_old;
    json.warnings.clone_from(&member.warnings);

    if let Some(certificate) = &member.certificate {
        json.issuer.clone_from(&certificate.issuer);
        json.root_ca.clone_from(&certificate.authority);
        let expires = UNIX_EPOCH + certificate.expires.min(LAST_TIME);
        json.expires = Some(humantime::format_rfc3339_seconds(expires).to_string());
        json.auto_encrypt = certificate.is_automatic;
    }
    json
}
