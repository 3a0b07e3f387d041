//! `/v1/acl/*`: tokens, policies and roles. This file contains the legacy routes of Consul 0.7, which identify a token
//! by its secret.

mod body;
pub(crate) mod check;
pub(crate) mod json;
pub(crate) mod login;
pub(crate) mod records;

use std::time::{Duration, SystemTime};

use bytes::Bytes;
use lictor_core::acl::{BadRules, Policy};
use lictor_core::api::Error;
use lictor_core::api::acl::{Kind, NewToken, Replication, Request, Token};
use serde::Serialize;

use crate::form::{ApiCall, Form, Parsed, Parsing, Shape, decoded, required};
use crate::response::Refusal;
use crate::schema::{self, Body};
use crate::types::{AclReplicationJson, LegacyTokenJson};

/// Go's zero time, which Consul shows for an event that has never happened.
const NEVER: &str = "0001-01-01T00:00:00Z";

pub(crate) fn create(form: Form<'_>) -> Parsing {
    let datacenter = datacenter(form)?;
    form.check_method()?;
    set(datacenter, new_token(&form.body()?)?)
}

pub(crate) fn update(form: Form<'_>) -> Parsing {
    let datacenter = datacenter(form)?;
    form.check_method()?;
    let new_token = new_token(&form.body()?)?;
    if new_token.id.is_empty() {
        return Err(Refusal::bad_request("ACL ID must be set").into());
    }
    set(datacenter, new_token)
}

/// Returns a call that writes a token. Rejects a token whose rules would be silently ignored. This check belongs in the
/// HTTP layer, because the servers apply a proposed token as it is.
fn set(datacenter: &str, new_token: NewToken) -> Parsing {
    if Kind::parse(&new_token.kind) == Some(Kind::Client) {
        Policy::check_words(&new_token.rules).map_err(|BadRules(why)| Refusal::bad_request(why))?;
    }
    call(datacenter, Request::Set(new_token), Shape::Json)
}

pub(crate) fn destroy(form: Form<'_>) -> Parsing {
    let datacenter = datacenter(form)?;
    form.check_method()?;
    call(datacenter, Request::Destroy { id: id(form)? }, Shape::Json)
}

/// Parses a request to create a token with the rules of an existing token.
pub(crate) fn clone(form: Form<'_>) -> Parsing {
    let datacenter = datacenter(form)?;
    form.check_method()?;
    call(datacenter, Request::Clone { id: id(form)? }, Shape::Read)
}

pub(crate) fn info(form: Form<'_>) -> Parsing {
    let datacenter = datacenter(form)?;
    call(datacenter, Request::Info { read: form.params.read_options()?, id: id(form)? }, Shape::Read)
}

pub(crate) fn list(form: Form<'_>) -> Parsing {
    call(datacenter(form)?, Request::List { read: form.params.read_options()? }, Shape::Read)
}

/// Parses a request for the replication status. Replication copies tokens from another datacenter.
pub(crate) fn replication(form: Form<'_>) -> Parsing {
    datacenter(form)?;
    form.params.read_options()?;
    form.call(Request::Replication, Shape::Json)
}

/// Returns the datacenter that stores the tokens, or an error if ACLs are disabled. ACL endpoints rely on this error to
/// reject requests while ACLs are disabled.
pub(crate) fn datacenter(form: Form<'_>) -> Result<&str, Refusal> {
    form.acl_datacenter.ok_or_else(|| Refusal::of(&Error::AclDisabled))
}

/// Returns a call addressed to the datacenter that stores the tokens. `?dc` is ignored.
fn call(datacenter: &str, request: Request, shape: Shape) -> Parsing {
    Ok(Parsed::Call(ApiCall::new(request, Some(datacenter.to_owned()), shape)))
}

fn id(form: Form<'_>) -> Result<String, Refusal> {
    required(form.name, "Missing ACL")
}

/// Decodes a new token from a body. An empty body yields the defaults.
fn new_token(body: &Bytes) -> Result<NewToken, Refusal> {
    let default_kind = || Kind::default().to_string();
    if body.is_empty() {
        return Ok(NewToken { kind: default_kind(), ..NewToken::default() });
    }
    decoded(body, |fields: Body<'_, schema::LegacyTokenDefinition>| {
        fields.ignore(&["CreateIndex", "ModifyIndex"]);
        NewToken {
            id: fields.id(),
            name: fields.name(),
            kind: fields.kind().unwrap_or_else(default_kind),
            rules: fields.rules(),
        }
    })
}

impl AclReplicationJson {
    pub(crate) fn new(status: &Replication, now: SystemTime) -> Self {
        let time = |ago: Option<Duration>| {
            let at = ago.and_then(|ago| now.checked_sub(ago));
            at.map_or_else(|| NEVER.to_owned(), |at| humantime::format_rfc3339_seconds(at).to_string())
        };
        Self {
            enabled: status.source.is_some(),
            running: status.source.is_some(),
            source_datacenter: status.source.clone().unwrap_or_default(),
            replication_type: if status.source.is_some() { "tokens" } else { "" },
            // Tokens, policies and roles are replicated together.
            replicated_index: status.index.0,
            replicated_role_index: status.index.0,
            replicated_token_index: status.index.0,
            last_success: time(status.succeeded),
            last_error: time(status.failed),
            last_error_message: status.error.clone(),
        }
    }
}

impl<'t> From<&'t Token> for LegacyTokenJson<'t> {
    fn from(token: &'t Token) -> Self {
        Self {
            id: &token.id,
            name: &token.name,
            kind: token.kind.to_string(),
            rules: &token.rules,
            create_index: token.create_index.0,
            modify_index: token.modify_index.0,
        }
    }
}

/// The ID of a token that was created or updated.
#[derive(Serialize)]
#[serde(rename_all = "UPPERCASE")]
pub(crate) struct TokenIdJson<'t> {
    pub(crate) id: &'t str,
}

#[cfg(test)]
mod tests {
    use lictor_core::id::Index;
    use serde_json::json;

    use super::*;
    use crate::routes::tests::parsed;

    fn set(route: &str, body: &str) -> Result<NewToken, (u16, String)> {
        match parsed(&format!("PUT acl/{route}?dc=elsewhere"), body)? {
            ApiCall {
                request: lictor_core::api::Request::Acl(Request::Set(new_token)),
                datacenter,
                shape: Shape::Json,
                ..
            } => {
                assert_eq!(datacenter.as_deref(), Some("dc1"));
                Ok(new_token)
            }
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn absent_kind_is_client_and_empty_kind_is_passed_on() {
        let kind = |body| set("create", body).unwrap().kind;
        for default_kind in ["", "{}", "null", r#"{"Type": null}"#, r#"{"type": "client"}"#] {
            assert_eq!(kind(default_kind), "client", "{default_kind}");
        }
        assert_eq!((kind(r#"{"Type": ""}"#), kind(r#"{"TYPE": "management"}"#)), ("".into(), "management".into()));
        let all = set("create", r#"{"id": "i", "name": "n", "rules": "r"}"#).unwrap();
        assert_eq!((&*all.id, &*all.name, &*all.rules), ("i", "n", "r"));
    }

    #[test]
    fn update_requires_an_id() {
        for body in ["", "{}", r#"{"ID": ""}"#, r#"{"Name": "x", "Type": "bogus"}"#] {
            assert_eq!(set("update", body), Err((400, "ACL ID must be set".into())), "{body}");
        }
        assert_eq!(set("update", r#"{"ID": "x"}"#).unwrap().id, "x");
        for route in ["create", "update"] {
            let (status, text) = set(route, r#"{"Name": 5}"#).unwrap_err();
            assert!(status == 400 && text.starts_with("Request decode failed: 1 error(s) decoding"), "{text}");
        }
    }

    #[test]
    fn rules_that_would_be_ignored_are_rejected() {
        let body = |kind: &str, rules: &str| json!({ "ID": "a", "Type": kind, "Rules": rules }).to_string();
        for route in ["create", "update"] {
            let (status, text) = set(route, &body("client", "acl = \"write\"")).unwrap_err();
            assert!(status == 400 && text.contains("At 1:1: acl is not allowed"), "{text}");
            assert!(set(route, &body("management", "acl = \"write\"")).is_ok(), "it has all rights");
            assert!(set(route, &body("client", "key {")).is_ok(), "the leader refuses it in Consul's words");
        }
    }

    #[test]
    fn methods_and_ids_are_checked_first() {
        for route in ["create", "update", "destroy/x", "clone/x"] {
            for method in ["GET", "POST", "DELETE"] {
                assert_eq!(parsed(&format!("{method} acl/{route}"), "").unwrap_err().0, 405, "{method} {route}");
            }
        }
        for route in ["destroy/", "clone/", "info/"] {
            assert_eq!(parsed(&format!("PUT acl/{route}"), "").unwrap_err(), (400, "Missing ACL".into()), "{route}");
        }
        for route in ["info/x", "list"] {
            assert_eq!(parsed(&format!("PUT acl/{route}"), "").unwrap().shape, Shape::Read, "{route}");
            assert_eq!(parsed(&format!("GET acl/{route}?stale&consistent"), "").unwrap_err().0, 400, "{route}");
        }
    }

    #[test]
    fn replication_status_uses_wall_clock_times() {
        let now = SystemTime::UNIX_EPOCH + Duration::from_secs(1_480_000_060);
        let shown = |status: &Replication| serde_json::to_value(AclReplicationJson::new(status, now)).unwrap();
        let off = json!({
            "Enabled": false, "Running": false, "SourceDatacenter": "", "ReplicatedIndex": 0, "LastSuccess": NEVER,
            "LastError": NEVER, "ReplicationType": "", "ReplicatedTokenIndex": 0, "ReplicatedRoleIndex": 0
        });
        assert_eq!(shown(&Replication::default()), off);
        let (source, succeeded) = (Some("dc1".to_owned()), Some(Duration::from_secs(60)));
        let status = Replication { source, index: Index(7), succeeded, ..Replication::default() };
        let on = json!({
            "Enabled": true, "Running": true, "SourceDatacenter": "dc1", "ReplicatedIndex": 7,
            "LastSuccess": "2016-11-24T15:06:40Z", "LastError": NEVER, "ReplicationType": "tokens",
            "ReplicatedTokenIndex": 7, "ReplicatedRoleIndex": 7
        });
        assert_eq!(shown(&status), on);
        assert_eq!(shown(&Replication { error: Some("why".to_owned()), ..status })["LastErrorMessage"], "why");
    }
}
