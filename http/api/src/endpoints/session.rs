//! `/v1/session/*`: sessions, which hold locks.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use lictor_core::api::Error;
use lictor_core::api::health::SERF_CHECK_ID;
use lictor_core::api::session::{CheckLists, DEFAULT_LOCK_DELAY, NewSession, Request, Session, Ttl};
use lictor_core::duration;
use lictor_core::id::SessionId;

use crate::form::{Form, Parsing, Shape, decoded, required};
use crate::response::Refusal;
use crate::schema::{self, Body};
use crate::types::{CreatedSessionJson, SessionCheckJson, SessionJson, Text};

/// The threshold that determines the unit of a lock delay. Values below it are seconds, and all other values are
/// nanoseconds. As in Consul, this rule applies to both numbers and strings.
const SECONDS_BELOW: u64 = 1000;

/// Parses a request for a new session.
pub(crate) fn create(form: Form<'_>) -> Parsing {
    form.check_method()?;
    form.call(Request::Create(new_session(&form.body()?)?), Shape::Json)
}

pub(crate) fn destroy(form: Form<'_>) -> Parsing {
    form.check_method()?;
    form.call(Request::Destroy { id: id(form)? }, Shape::Json)
}

pub(crate) fn renew(form: Form<'_>) -> Parsing {
    form.check_method()?;
    form.call(Request::Renew { id: id(form)? }, Shape::Json)
}

pub(crate) fn info(form: Form<'_>) -> Parsing {
    form.call(Request::Info { read: form.params.read_options()?, id: id(form)? }, Shape::Read)
}

pub(crate) fn of_node(form: Form<'_>) -> Parsing {
    let read = form.params.read_options()?;
    form.call(Request::Node { node: required(form.name, "Missing node name")?, read }, Shape::Read)
}

pub(crate) fn list(form: Form<'_>) -> Parsing {
    form.call(Request::List { read: form.params.read_options()? }, Shape::Read)
}

fn id(form: Form<'_>) -> Result<String, Refusal> {
    required(form.name, "Missing session")
}

/// Decodes a new session from a request body. An empty body yields the defaults.
fn new_session(body: &Bytes) -> Result<NewSession, Refusal> {
    if body.is_empty() {
        return Ok(NewSession::default());
    }
    let (new_session, ttl) = decoded(body, |fields: Body<'_, schema::NewSession>| {
        fields.ignore(&["ID", "Datacenter", "CreateIndex", "ModifyIndex"]);
        let (checks, check_lists) = checks(fields);
        let new_session = NewSession {
            name: fields.name(),
            node: fields.node(),
            checks,
            check_lists,
            lock_delay: lock_delay(fields),
            behavior: fields.behavior(),
            ttl: Ttl::default(),
        };
        (new_session, fields.ttl())
    })?;
    Ok(NewSession { ttl: self::ttl(ttl)?, ..new_session })
}

/// Parses the checks that a session depends on. Returns two values:
///
/// - All check IDs, or `None` to use the default check.
/// - Separate lists of node checks and service checks, as in later Consul releases, or `None` if one list is enough.
fn checks(fields: Body<'_, schema::NewSession>) -> (Option<Vec<String>>, Option<CheckLists>) {
    let (mut older, node) = (fields.checks(), fields.node_checks());
    let service = fields.service_checks().read(|check| check.id());
    if service.is_empty() && (older.is_none() || node.is_none()) {
        return (older.or(node), None);
    }
    let node = node.or_else(|| older.take()).unwrap_or_else(|| vec![SERF_CHECK_ID.to_owned()]);
    (Some([older.unwrap_or_default(), node.clone(), service.clone()].concat()), Some(CheckLists { node, service }))
}

fn lock_delay(fields: Body<'_, schema::NewSession>) -> Duration {
    let Some(nanos) = fields.lock_delay() else { return DEFAULT_LOCK_DELAY };
    // A negative delay counts as zero.
    let nanos = u64::try_from(nanos).unwrap_or(0);
    if nanos < SECONDS_BELOW { Duration::from_secs(nanos) } else { Duration::from_nanos(nanos) }
}

fn ttl(text: String) -> Result<Ttl, Refusal> {
    if text.is_empty() {
        return Ok(Ttl::default());
    }
    match duration::parse_nanos(&text) {
        Some(nanos) => Ok(Ttl { text, nanos }),
        None => Err(Refusal::of(&Error::BadSessionTtl { why: duration::why_not(&text), text })),
    }
}

/// Returns the response body for a newly created session.
pub(crate) fn created(id: SessionId) -> CreatedSessionJson {
    CreatedSessionJson { id: Text(id) }
}

/// Converts sessions to JSON.
pub(crate) fn sessions(sessions: &[Arc<Session>]) -> Vec<SessionJson<'_>> {
    sessions.iter().map(|session| SessionJson::from(&**session)).collect()
}

impl<'s> From<&'s Session> for SessionJson<'s> {
    fn from(session: &'s Session) -> Self {
        let lists = session.check_lists.as_ref();
        let of_services = lists.map(|lists| &lists.service).filter(|ids| !ids.is_empty());
        Self {
            node_checks: lists.map_or(&session.checks, |lists| &lists.node),
            service_checks: of_services.map(|ids| ids.iter().map(|id| SessionCheckJson { id }).collect()),
            id: Text(session.id),
            name: &session.name,
            node: &session.node,
            checks: &session.checks,
            lock_delay: u64::try_from(session.lock_delay.as_nanos()).unwrap_or(u64::MAX),
            behavior: Text(session.behavior),
            ttl: &session.ttl.text,
            create_index: session.create_index.0,
            // A session is never modified.
            modify_index: session.create_index.0,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(body: &'static str) -> NewSession {
        new_session(&Bytes::from_static(body.as_bytes())).unwrap()
    }

    fn refused(body: &'static str) -> (u16, String) {
        let refusal = new_session(&Bytes::from_static(body.as_bytes())).unwrap_err();
        (refusal.status.as_u16(), refusal.text.into_owned())
    }

    #[test]
    fn absent_settings_have_defaults() {
        for body in ["", "{}", "null", r#"{"Node": null, "Checks": null, "LockDelay": null, "TTL": "", "ID": "x"}"#] {
            assert_eq!(read(body), NewSession::default(), "{body}");
        }
    }

    #[test]
    fn node_and_service_checks_can_be_listed_separately() {
        for (body, expected) in [
            (r#"{"NodeChecks": ["a"]}"#, &["a"][..]),
            (r#"{"Checks": ["a"], "NodeChecks": ["b"]}"#, &["a", "b"]),
            (r#"{"ServiceChecks": [{"ID": "s", "Namespace": ""}]}"#, &["serfHealth", "s"]),
            (r#"{"NodeChecks": [], "ServiceChecks": [{"ID": "s"}]}"#, &["s"]),
        ] {
            let checks = expected.iter().map(|id| (*id).to_owned()).collect();
            assert_eq!(read(body).checks, Some(checks), "{body}");
        }
        assert_eq!(read(r#"{"NodeChecks": null, "ServiceChecks": null}"#).checks, None);
    }

    #[test]
    fn all_settings_are_decoded() {
        let expected = NewSession {
            name: "lock".into(),
            node: Some("foobar".into()),
            checks: Some(vec!["a".into(), String::new()]),
            lock_delay: Duration::from_secs(5),
            behavior: "delete".into(),
            ttl: Ttl { text: "1m30s".into(), nanos: 90_000_000_000 },
            check_lists: None,
        };
        assert_eq!(
            read(
                r#"{"LockDelay": "5s", "Name": "lock", "node": "foobar", "checks": ["a", null], "Behavior": "delete",
                    "TTL": "1m30s"}"#
            ),
            expected
        );
        let nothing = read(r#"{"Node": "", "Checks": [], "TTL": "0"}"#);
        assert_eq!((nothing.node.as_deref(), nothing.checks), (Some(""), Some(vec![])));
        assert_eq!(nothing.ttl, Ttl { text: "0".into(), nanos: 0 });
    }

    #[test]
    fn small_lock_delays_are_seconds() {
        for (written, delay) in [
            ("0", Duration::ZERO),
            ("1", Duration::from_secs(1)),
            ("1.5", Duration::from_secs(1)),
            ("999", Duration::from_secs(999)),
            ("1000", Duration::from_micros(1)),
            ("1.5e+10", Duration::from_secs(15)),
            ("-1", Duration::ZERO),
            (r#""0s""#, Duration::ZERO),
            (r#""20ns""#, Duration::from_secs(20)),
            (r#""2ms""#, Duration::from_millis(2)),
            (r#""-5s""#, Duration::ZERO),
        ] {
            let body = Bytes::from(format!(r#"{{"lockdelay": {written}}}"#));
            assert_eq!(new_session(&body).unwrap().lock_delay, delay, "{written}");
        }
    }

    #[test]
    fn errors_have_consuls_wording() {
        let decoding = |why: &str| (400, format!("Request decode failed: {why}"));
        assert_eq!(refused("{"), decoding("unexpected EOF"));
        assert_eq!(refused("[]"), decoding("'' expected a map, got 'slice'"));
        let several = "2 error(s) decoding:\n\n* 'Checks[0]' expected type 'types.CheckID', got unconvertible type 'float64'\n\
                       * 'LockDelay' expected type 'time.Duration', got unconvertible type 'bool'";
        assert_eq!(refused(r#"{"LockDelay": true, "Checks": [5]}"#), decoding(several));
        assert_eq!(refused(r#"{"LockDelay": "5", "Name": 1}"#), decoding("time: missing unit in duration \"5\""));
        assert_eq!(
            refused(r#"{"TTL": "10"}"#),
            (500, "Session TTL '10' invalid: time: missing unit in duration \"10\"".into())
        );
        assert_eq!(
            refused(r#"{"TTL": 15}"#),
            decoding("1 error(s) decoding:\n\n* 'TTL' expected type 'string', got unconvertible type 'float64'")
        );
    }
}
