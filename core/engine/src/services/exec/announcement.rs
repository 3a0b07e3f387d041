//! The user events that announce jobs.
//!
//! | job | event | payload |
//! |---|---|---|
//! | plain | `_rexec` | `{"Prefix": "_rexec", "Session": "<id>"}` |
//! | extended | `_rexec` | `{"Prefix": "_rexec", "Session": {"ID": "<id>"}}` |
//! | named | `_lictor-run:<command>` | `{"Session": "<id>", "SHA256": "<base64>"}` |
//!
//! An extended job has a timeout or a health gate (a wait for a service to become healthy). Consul agents and older
//! Lictor agents would ignore those fields, so these agents must not run the job. The payload therefore has a shape
//! that they cannot decode. The event keeps the name `_rexec`, so the same ACL rule governs all shell jobs.

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use serde::Deserialize;
use serde_json::json;
use sha2::{Digest as _, Sha256};

use super::layout::{CommandSpec, EVENT, JobPath, MAX_EVENT_BYTES, Malformed, from_json, parse_session};
use crate::api::exec::{NAMED_EVENT_PREFIX, NAMED_KEY_PREFIX, check_call};

/// The content of an event that announces a job.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Announcement {
    /// The location of the job's keys.
    pub path: JobPath,
    /// The kind of the job.
    pub kind: JobKind,
}

/// The kind of a job, which determines the event that announces it.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum JobKind {
    /// A job that Consul agents can also run.
    Plain,
    /// A shell job that has a timeout, or that waits for a service to become healthy after the command.
    Extended,
    /// A job that runs a named command.
    Named {
        /// The name of the command. The servers checked the permission for this command when they authorized the event.
        command: String,
        /// The SHA-256 hash of the job as stored in the key-value store, in base64.
        digest: String,
    },
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct ExtendedJson {
    prefix: String,
    session: SessionJson,
}

#[derive(Deserialize)]
struct SessionJson {
    #[serde(rename = "ID")]
    id: String,
}

#[derive(Deserialize)]
struct NamedJson {
    #[serde(rename = "Session")]
    session: String,
    #[serde(rename = "SHA256")]
    digest: String,
}

/// Returns the key prefix that all jobs of this named command share.
#[must_use]
pub fn named_prefix(command: &str) -> String {
    format!("{NAMED_KEY_PREFIX}{command}")
}

/// Returns the name of the events that announce a named command.
#[must_use]
pub fn named_event(command: &str) -> String {
    format!("{NAMED_EVENT_PREFIX}{command}")
}

fn digest_of(job: &[u8]) -> String {
    BASE64_STANDARD.encode(Sha256::digest(job))
}

impl Announcement {
    /// Creates the announcement of a job that runs a named command. `job` is the value of the job's key.
    #[must_use]
    pub fn named(path: JobPath, command: &str, job: &[u8]) -> Self {
        Self { path, kind: JobKind::Named { command: command.to_owned(), digest: digest_of(job) } }
    }

    /// Returns whether events with this name announce jobs.
    pub(crate) fn is_event(name: &str) -> bool {
        name == EVENT || name.starts_with(NAMED_EVENT_PREFIX)
    }

    /// Returns the name of the event.
    #[must_use]
    pub fn event_name(&self) -> String {
        match &self.kind {
            JobKind::Plain | JobKind::Extended => EVENT.to_owned(),
            JobKind::Named { command, .. } => named_event(command),
        }
    }

    /// Returns the payload of the event.
    #[must_use]
    pub fn payload(&self) -> Bytes {
        let session = self.path.session().to_string();
        let payload = match &self.kind {
            JobKind::Plain => return self.path.event_payload(),
            JobKind::Extended => json!({ "Prefix": self.path.prefix(), "Session": { "ID": session } }),
            JobKind::Named { digest, .. } => json!({ "Session": session, "SHA256": digest }),
        };
        payload.to_string().into()
    }

    /// Parses an event.
    ///
    /// # Errors
    /// Fails if the payload is invalid, or if a `_rexec` event refers to the keys of a named command.
    pub fn parse(name: &str, payload: &[u8]) -> Result<Self, Malformed> {
        if let Some(command) = name.strip_prefix(NAMED_EVENT_PREFIX) {
            check_call(command, &std::collections::BTreeMap::new()).map_err(Malformed::Json)?;
            let NamedJson { session, digest } = from_json(payload, MAX_EVENT_BYTES)?;
            let path = JobPath::new(&named_prefix(command), parse_session(session)?);
            return Ok(Self { path, kind: JobKind::Named { command: command.to_owned(), digest } });
        }
        let announcement = match from_json(payload, MAX_EVENT_BYTES) {
            Ok(ExtendedJson { prefix, session }) => {
                Self { path: JobPath::new(&prefix, parse_session(session.id)?), kind: JobKind::Extended }
            }
            Err(_) => Self { path: JobPath::parse_event(payload)?, kind: JobKind::Plain },
        };
        if announcement.path.is_named() { Err(Malformed::NotAuthorized) } else { Ok(announcement) }
    }
}

impl JobKind {
    /// Checks that a stored job matches the event that announced it. If either refers to a named command, both must
    /// give the same name, and the event must contain the job's hash. `job` is the raw value from the store, and
    /// `command` must be decoded from `job`.
    pub(super) fn verify(&self, job: &[u8], command: &CommandSpec) -> Result<(), Malformed> {
        let is_authorized = match (self, command) {
            (Self::Named { command, digest }, CommandSpec::Named { name, .. }) => {
                command == name && *digest == digest_of(job)
            }
            (Self::Named { .. }, _) | (_, CommandSpec::Named { .. }) => false,
            _ => true,
        };
        if is_authorized { Ok(()) } else { Err(Malformed::NotAuthorized) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::SessionId;

    fn path(prefix: &str) -> JobPath {
        JobPath::new(prefix, SessionId(uuid::Uuid::from_u128(7)))
    }

    #[test]
    fn announcements_round_trip() {
        for announcement in [
            Announcement { path: path("a"), kind: JobKind::Plain },
            Announcement { path: path("a"), kind: JobKind::Extended },
            Announcement::named(path(&named_prefix("restart")), "restart", b"{}"),
        ] {
            assert_eq!(Announcement::parse(&announcement.event_name(), &announcement.payload()), Ok(announcement));
        }
    }

    #[test]
    fn older_agents_cannot_decode_an_extended_job() {
        let payload = Announcement { path: path("_rexec"), kind: JobKind::Extended }.payload();
        assert!(JobPath::parse_event(&payload).is_err());
    }

    #[test]
    fn shell_event_cannot_refer_to_named_keys() {
        for kind in [JobKind::Plain, JobKind::Extended] {
            let payload = Announcement { path: path("x/../_rexec/named/restart"), kind }.payload();
            assert_eq!(Announcement::parse(EVENT, &payload), Err(Malformed::NotAuthorized));
        }
    }

    #[test]
    fn event_authorizes_one_value_of_one_command() {
        let named = |name: &str| CommandSpec::Named { name: name.to_owned(), params: [].into() };
        let kind = Announcement::named(path("p"), "restart", b"job").kind;
        assert_eq!(kind.verify(b"job", &named("restart")), Ok(()));
        assert!(kind.verify(b"altered", &named("restart")).is_err());
        assert!(kind.verify(b"job", &named("reboot")).is_err());
        assert!(kind.verify(b"job", &CommandSpec::Command("reboot".to_owned())).is_err());
        assert!(JobKind::Plain.verify(b"job", &named("restart")).is_err());
    }
}
