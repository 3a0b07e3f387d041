//! The keys and values that the coordinator and the agents use for remote execution. The format is compatible with
//! Consul.
//!
//! | key | value |
//! |---|---|
//! | `<prefix>/<session>/job` | the job, as JSON ([`Spec`]) |
//! | `<prefix>/<session>/<node>/ack` | empty; signals that the node has read the job and is about to run it |
//! | `<prefix>/<session>/<node>/out/00000` … | output, up to [`CHUNK_BYTES`] per key, numbered with five hexadecimal digits; an empty value is a heartbeat |
//! | `<prefix>/<session>/<node>/exit` | the exit code, as a decimal number ([`encode_exit`]); details may follow (`report.rs`) |
//!
//! A user event named [`EVENT`] announces the job to the agents. Its payload is JSON (`ExecEvent`). Data written by
//! other agents is untrusted, so the parsers reject anything that does not match this format exactly.

use std::collections::BTreeMap;
use std::fmt;
use std::net::SocketAddr;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

pub use super::announcement::{Announcement, JobKind, named_event, named_prefix};
use crate::api::exec::{Inbox, NAMED_KEY_PREFIX};
use crate::api::kv::Key;
use crate::id::{PeerId, SessionId};
use crate::time::Duration;

/// The name of the user events that announce jobs.
pub const EVENT: &str = "_rexec";

/// The prefix of a job's keys, unless the coordinator specifies another one.
pub const DEFAULT_PREFIX: &str = "_rexec";

/// The maximum number of output bytes in one key.
pub const CHUNK_BYTES: usize = 4096;

/// The exit code for a command that the agent could not start or has lost track of.
pub const NOT_RUN: i32 = 255;

/// The exit code of a command that was killed by a signal.
pub const KILLED: i32 = -1;

/// The exit code for a command that the agent terminated at its timeout. `timeout(1)` uses the same code.
pub const TIMED_OUT: i32 = 124;

/// The exit code for a failed health gate: the command succeeded, but its service did not become healthy.
pub const UNHEALTHY: i32 = 125;

/// Size limits for an event payload, a job and an exit code. The parsers enforce them because the store and the gossip
/// pool may have different limits.
pub(super) const MAX_EVENT_BYTES: usize = 4 << 10;
const MAX_SPEC_BYTES: usize = 1 << 20;
const MAX_EXIT_BYTES: usize = 16;

/// The reason why a value is rejected.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Malformed {
    /// The value exceeds the size limit.
    #[error("its encoded size of {bytes} bytes exceeds the limit")]
    TooLong {
        /// The size of the value in bytes.
        bytes: usize,
    },
    /// The value is not valid JSON or does not have the expected fields.
    #[error("{0}")]
    Json(String),
    /// The session's ID is invalid.
    #[error("invalid session ID '{0}'")]
    Session(String),
    /// The script is not valid base64.
    #[error("the Script field is not valid base64")]
    Script,
    /// The job does not specify a command.
    #[error("the command is missing")]
    NoCommand,
    /// The exit code is not a number or is out of range.
    #[error("the exit code is not a valid number")]
    Number,
    /// The job does not match the event that announced it.
    #[error(
        "the job is not authorized to run, because its definition in the KV store does not match the event that \
         announced it: check who has write access to the job's keys"
    )]
    NotAuthorized,
}

/// The common path of a job's keys. It consists of the prefix and the session ID.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct JobPath {
    /// The key prefix, with redundant slashes removed.
    prefix: String,
    session: SessionId,
}

impl JobPath {
    /// Creates a job's path from `prefix` and the job's session. The prefix may be empty. As in Consul, the prefix is
    /// normalized like Go's `path.Clean`, so trailing slashes are ignored.
    #[must_use]
    pub fn new(prefix: &str, session: SessionId) -> Self {
        Self { prefix: clean(prefix), session }
    }

    /// Returns the session that locks all keys of the job.
    #[must_use]
    pub const fn session(&self) -> SessionId {
        self.session
    }

    pub(super) fn prefix(&self) -> &str {
        &self.prefix
    }

    /// Returns whether the keys are under the prefix reserved for named commands.
    pub(super) fn is_named(&self) -> bool {
        self.root().starts_with(NAMED_KEY_PREFIX)
    }

    /// Returns the common prefix of the job's keys, including a trailing slash.
    #[must_use]
    pub fn root(&self) -> String {
        match self.prefix.as_str() {
            "" => format!("{}/", self.session),
            "/" => format!("/{}/", self.session),
            prefix => format!("{prefix}/{}/", self.session),
        }
    }

    /// Returns the key of the job.
    #[must_use]
    pub fn job(&self) -> Key {
        (self.root() + "job").into()
    }

    /// Returns the key of a node's acknowledgement.
    #[must_use]
    pub fn ack(&self, node: &str) -> Key {
        format!("{}{node}/ack", self.root()).into()
    }

    /// Returns the key of one chunk of a node's output. Chunks are numbered from 0.
    #[must_use]
    pub fn output(&self, node: &str, number: u32) -> Key {
        format!("{}{node}/out/{number:05x}", self.root()).into()
    }

    /// Returns the key of a node's exit code.
    #[must_use]
    pub fn exit(&self, node: &str) -> Key {
        format!("{}{node}/exit", self.root()).into()
    }

    /// Parses a key of this job. Returns `None` for any other key.
    #[must_use]
    pub fn read<'a>(&self, key: &'a [u8]) -> Option<JobKey<'a>> {
        let rest = std::str::from_utf8(key.strip_prefix(self.root().as_bytes())?).ok()?;
        if rest == "job" {
            return Some(JobKey::Job);
        }
        let (before, last) = rest.rsplit_once('/')?;
        let job_key = match last {
            "ack" => JobKey::Ack { node: before },
            "exit" => JobKey::Exit { node: before },
            number => {
                let node = before.strip_suffix("/out")?;
                JobKey::Output { node, number: parse_number(number)? }
            }
        };
        (!job_key.node().is_some_and(str::is_empty)).then_some(job_key)
    }

    /// Returns the payload of the event that announces the job.
    #[must_use]
    pub fn event_payload(&self) -> Bytes {
        let event = ExecEvent { prefix: self.prefix.clone(), session: self.session.to_string() };
        serde_json::to_vec(&event).expect("strings can be encoded as JSON").into()
    }

    /// Parses the payload of an event. Returns the path of the job that it announces.
    ///
    /// # Errors
    /// Fails if the payload is invalid or does not contain a valid session ID.
    pub fn parse_event(payload: &[u8]) -> Result<Self, Malformed> {
        let event: ExecEvent = from_json(payload, MAX_EVENT_BYTES)?;
        Ok(Self::new(&event.prefix, parse_session(event.session)?))
    }
}

impl fmt::Display for JobPath {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.root().trim_end_matches('/'))
    }
}

/// The meaning of one of a job's keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum JobKey<'a> {
    /// The job itself.
    Job,
    /// A node's acknowledgement that it has read the job.
    Ack {
        /// The name of the node.
        node: &'a str,
    },
    /// A chunk of a node's output.
    Output {
        /// The name of the node.
        node: &'a str,
        /// The sequence number of the chunk, starting at 0.
        number: u32,
    },
    /// A node's exit code.
    Exit {
        /// The name of the node.
        node: &'a str,
    },
}

impl<'a> JobKey<'a> {
    /// Returns the name of the node, or `None` for the job's own key.
    #[must_use]
    pub const fn node(&self) -> Option<&'a str> {
        match self {
            Self::Job => None,
            Self::Ack { node } | Self::Output { node, .. } | Self::Exit { node } => Some(node),
        }
    }
}

/// The payload of the event that announces a job.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct ExecEvent {
    #[serde(default)]
    prefix: String,
    session: String,
}

/// The description of a job, which is stored in the job's key. It specifies the command and how to report the output.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Spec {
    /// The command.
    pub order: CommandSpec,
    /// The heartbeat interval (`-wait`). An agent sends a heartbeat when the command has written no output for this
    /// long. Decoded values are clamped to between zero and about 292 years.
    pub wait: Duration,
    /// The inbox to which agents stream the job's output, bypassing the store. The first part of the output still goes
    /// through the store. Consul agents ignore this field.
    pub inbox: Option<Inbox>,
}

/// A command to run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CommandSpec {
    /// A command line for the shell.
    Command(String),
    /// A program and its arguments. The list is never empty.
    Program(Vec<String>),
    /// The contents of an executable file, never empty. A file without a `#!` line is run as a shell script.
    Script(Bytes),
    /// A command that is defined in each agent's configuration.
    Named {
        /// The name of the command.
        name: String,
        /// The values of the command's parameters.
        params: BTreeMap<String, String>,
    },
}

/// The fields of a job that Consul and Lictor 0.2.0 ignore.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Extensions {
    /// Whether the coordinator can parse the extra result details that an agent may write after the exit code.
    pub(super) details: bool,
    /// The maximum time for which the command may run.
    pub(super) timeout: Option<Duration>,
    pub(super) health: Option<HealthGate>,
}

/// A health requirement for a job: a service must become healthy after the command has ended. The node reports success
/// only if the requirement is met.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct HealthGate {
    pub(super) service: String,
    /// How long to wait for the service to become healthy after the command has ended.
    pub(super) limit: Duration,
}

/// The JSON form of a job. Empty fields are omitted.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct SpecJson {
    #[serde(skip_serializing_if = "Option::is_none")]
    command: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    args: Option<Vec<String>>,
    /// The script, encoded in base64.
    #[serde(skip_serializing_if = "Option::is_none")]
    script: Option<String>,
    /// The heartbeat interval in nanoseconds.
    wait: i64,
    /// The job's output inbox, as an [`InboxJson`]. A malformed value is ignored rather than rejected, because Consul
    /// agents ignore this field entirely.
    #[serde(skip_serializing_if = "Option::is_none")]
    inbox: Option<serde_json::Value>,
    /// The name of the command, if the job runs a named command.
    #[serde(skip_serializing_if = "Option::is_none")]
    name: Option<String>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    params: BTreeMap<String, String>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    details: bool,
    /// The command's timeout in nanoseconds.
    #[serde(skip_serializing_if = "Option::is_none")]
    timeout: Option<i64>,
    /// The service of the health gate.
    #[serde(skip_serializing_if = "Option::is_none")]
    wait_healthy: Option<String>,
    /// The health gate's timeout in nanoseconds.
    #[serde(skip_serializing_if = "Option::is_none")]
    health_timeout: Option<i64>,
}

/// The JSON form of an inbox. The IDs are written without dashes so that a search for session or event IDs does not
/// match them.
#[derive(Debug, Serialize, Deserialize)]
struct InboxJson {
    #[serde(rename = "ID", with = "uuid::serde::simple")]
    id: Uuid,
    #[serde(rename = "Peer", with = "uuid::serde::simple")]
    peer: Uuid,
    #[serde(rename = "Address")]
    address: SocketAddr,
}

impl Spec {
    /// Encodes the job as the value of its key.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        self.encode_with(Extensions::default())
    }

    /// Encodes the job and its extensions as the value of the job's key.
    pub(super) fn encode_with(&self, Extensions { details, timeout, health }: Extensions) -> Bytes {
        let nanos = |time: Duration| i64::try_from(time.as_nanos()).unwrap_or(i64::MAX);
        let (wait, timeout) = (nanos(self.wait), timeout.map(nanos));
        let (wait_healthy, health_timeout) = health.map(|gate| (gate.service, nanos(gate.limit))).unzip();
        let inbox = self.inbox.map(|Inbox { id, peer, address }| InboxJson { id, peer: peer.0, address });
        let inbox = inbox.map(|form| serde_json::to_value(form).expect("strings can be encoded as JSON"));
        let mut form = SpecJson { wait, inbox, details, timeout, wait_healthy, health_timeout, ..SpecJson::default() };
        match &self.order {
            CommandSpec::Command(line) => form.command = Some(line.clone()),
            CommandSpec::Program(words) => form.args = Some(words.clone()),
            CommandSpec::Script(bytes) => form.script = Some(BASE64_STANDARD.encode(bytes)),
            CommandSpec::Named { name, params } => (form.name, form.params) = (Some(name.clone()), params.clone()),
        }
        serde_json::to_vec(&form).expect("strings and numbers can be encoded as JSON").into()
    }

    /// Parses the value of a job's key. If the value specifies several kinds of command, the first kind in this list
    /// wins: named command, script, program with arguments, command line.
    ///
    /// # Errors
    /// Fails if the value is invalid or does not specify a command.
    pub fn decode(value: &[u8]) -> Result<Self, Malformed> {
        Self::decode_with_extensions(value).map(|(spec, _)| spec)
    }

    /// Parses the value of a job's key, including the extensions.
    pub(super) fn decode_with_extensions(value: &[u8]) -> Result<(Self, Extensions), Malformed> {
        let form: SpecJson = from_json(value, MAX_SPEC_BYTES)?;
        let time = |nanos: i64| Duration::from_nanos(u64::try_from(nanos).unwrap_or(0));
        let wait = time(form.wait);
        let health =
            form.wait_healthy.map(|service| HealthGate { service, limit: time(form.health_timeout.unwrap_or(0)) });
        let extensions = Extensions { details: form.details, timeout: form.timeout.map(time), health };
        let inbox = form.inbox.and_then(|inbox| serde_json::from_value(inbox).ok());
        let inbox = inbox.map(|InboxJson { id, peer, address }| Inbox { id, peer: PeerId(peer), address });
        let script = form.script.filter(|script| !script.is_empty());
        let program = form.args.filter(|words| words.first().is_some_and(|program| !program.is_empty()));
        let order = match (form.name, script, program, form.command) {
            (Some(name), ..) => CommandSpec::Named { name, params: form.params },
            (None, Some(script), ..) => {
                CommandSpec::Script(BASE64_STANDARD.decode(script).map_err(|_| Malformed::Script)?.into())
            }
            (None, None, Some(words), _) => CommandSpec::Program(words),
            (None, None, None, Some(line)) if !line.is_empty() => CommandSpec::Command(line),
            (None, None, None, _) => return Err(Malformed::NoCommand),
        };
        Ok((Self { order, wait, inbox }, extensions))
    }
}

/// Encodes an exit code as the value of an `exit` key.
#[must_use]
pub fn encode_exit(code: i32) -> Bytes {
    code.to_string().into()
}

/// Parses the value of an `exit` key. Details after the first line are ignored.
///
/// # Errors
/// Fails if the value is not a 32-bit decimal integer.
pub fn decode_exit(value: &[u8]) -> Result<i32, Malformed> {
    let value = value.split(|byte| *byte == b'\n').next().unwrap_or_default();
    if value.len() > MAX_EXIT_BYTES {
        return Err(Malformed::TooLong { bytes: value.len() });
    }
    std::str::from_utf8(value).ok().and_then(|text| text.parse().ok()).ok_or(Malformed::Number)
}

/// Parses a chunk's sequence number, which is lowercase hexadecimal and zero-padded to five digits.
fn parse_number(text: &str) -> Option<u32> {
    let number = u32::from_str_radix(text, 16).ok()?;
    (format!("{number:05x}") == text).then_some(number)
}

/// Parses a session ID. Accepts only the canonical form, which is used in the job's keys.
pub(super) fn parse_session(text: String) -> Result<SessionId, Malformed> {
    let session = SessionId::parse(&text).filter(|id| id.to_string() == text);
    session.ok_or(Malformed::Session(text))
}

pub(super) fn from_json<T: serde::de::DeserializeOwned>(bytes: &[u8], limit: usize) -> Result<T, Malformed> {
    if bytes.len() > limit {
        return Err(Malformed::TooLong { bytes: bytes.len() });
    }
    serde_json::from_slice(bytes).map_err(|error| Malformed::Json(error.to_string()))
}

/// Returns the shortest equivalent path, like Go's `path.Clean`, except that an empty path stays empty.
fn clean(path: &str) -> String {
    let rooted = path.starts_with('/');
    let mut parts: Vec<&str> = Vec::new();
    for part in path.split('/') {
        match part {
            "" | "." => {}
            ".." if parts.last().is_some_and(|last| *last != "..") => drop(parts.pop()),
            ".." if rooted => {}
            part => parts.push(part),
        }
    }
    let joined = parts.join("/");
    if rooted { format!("/{joined}") } else { joined }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const SESSION: &str = "adf4238a-882b-9ddc-4a9d-5b6758e4159e";

    fn path(prefix: &str) -> JobPath {
        JobPath::new(prefix, SessionId::parse(SESSION).unwrap())
    }

    fn text(bytes: &Bytes) -> &str {
        std::str::from_utf8(bytes).unwrap()
    }

    #[test]
    fn keys_match_consul() {
        let path = path("_rexec");
        assert_eq!(text(&path.job()), format!("_rexec/{SESSION}/job"));
        assert_eq!(text(&path.ack("foobar")), format!("_rexec/{SESSION}/foobar/ack"));
        assert_eq!(text(&path.output("foobar", 0)), format!("_rexec/{SESSION}/foobar/out/00000"));
        assert_eq!(text(&path.output("foobar", 0x1f)), format!("_rexec/{SESSION}/foobar/out/0001f"));
        assert_eq!(text(&path.exit("foobar")), format!("_rexec/{SESSION}/foobar/exit"));
        assert_eq!(path.to_string(), format!("_rexec/{SESSION}"));
    }

    #[test]
    fn prefixes_are_cleaned() {
        for (prefix, root) in [
            ("jobs", "jobs/"),
            ("jobs/", "jobs/"),
            ("a//b/./c/", "a/b/c/"),
            ("a/../b", "b/"),
            ("../a", "../a/"),
            ("", ""),
            (".", ""),
            ("/", "/"),
            ("/..", "/"),
            ("/a", "/a/"),
        ] {
            assert_eq!(path(prefix).root(), format!("{root}{SESSION}/"), "{prefix:?}");
        }
    }

    #[test]
    fn only_keys_of_the_job_are_parsed() {
        let path = path("jobs");
        let read = |rest: &str| {
            let key = format!("jobs/{SESSION}/{rest}");
            path.read(key.as_bytes()).map(|job_key| format!("{job_key:?}"))
        };
        assert_eq!(read("job").as_deref(), Some("Job"));
        assert_eq!(read("n/ack").as_deref(), Some(r#"Ack { node: "n" }"#));
        assert_eq!(read("n/exit").as_deref(), Some(r#"Exit { node: "n" }"#));
        assert_eq!(read("n/out/0000a").as_deref(), Some(r#"Output { node: "n", number: 10 }"#));
        assert_eq!(read("n/out/1abcde").as_deref(), Some(r#"Output { node: "n", number: 1752286 }"#));
        assert_eq!(read("a/b/ack").as_deref(), Some(r#"Ack { node: "a/b" }"#), "a node may be called anything");
        for other in
            ["", "ack", "/ack", "n/out", "n/out/", "n/out/0", "n/out/0000A", "n/out/+0001", "n/other", "/out/00000"]
        {
            assert_eq!(read(other), None, "{other}");
        }
        assert_eq!(path.read(b"jobs/other/n/ack"), None);
        assert_eq!(path.read(&[b"jobs/", SESSION.as_bytes(), b"/\xff/ack"].concat()), None);
    }

    #[test]
    fn events_match_consul() {
        let payload = format!(r#"{{"Prefix":"_rexec","Session":"{SESSION}"}}"#);
        assert_eq!(text(&path("_rexec/").event_payload()), payload);
        assert_eq!(JobPath::parse_event(payload.as_bytes()), Ok(path("_rexec")));
        let more = format!(r#"{{"Session":"{SESSION}","Prefix":"a","More":[1]}}"#);
        assert_eq!(JobPath::parse_event(more.as_bytes()), Ok(path("a")));
        for bad in
            ["", "{}", "[]", "null", r#"{"Prefix":"a","Session":"x"}"#, r#"{"Prefix":1,"Session":"x"}"#, "{\"Prefix\":"]
        {
            assert!(JobPath::parse_event(bad.as_bytes()).is_err(), "{bad}");
        }
        let upper = format!(r#"{{"Prefix":"a","Session":"{}"}}"#, SESSION.to_uppercase());
        assert!(JobPath::parse_event(upper.as_bytes()).is_err(), "its keys would have another name");
        let long = format!(r#"{{"Prefix":"{}","Session":"{SESSION}"}}"#, "a".repeat(MAX_EVENT_BYTES));
        assert!(matches!(JobPath::parse_event(long.as_bytes()), Err(Malformed::TooLong { .. })));
    }

    #[test]
    fn jobs_match_consul() {
        let second = Duration::from_secs(1);
        for (order, json) in [
            (CommandSpec::Command("exit 9".to_owned()), r#"{"Command":"exit 9","Wait":1000000000}"#),
            (
                CommandSpec::Program(vec!["echo".to_owned(), "$HOME".to_owned(), "a b".to_owned()]),
                r#"{"Args":["echo","$HOME","a b"],"Wait":1000000000}"#,
            ),
            (
                CommandSpec::Script(Bytes::from_static(b"sleep 0.75; echo script")),
                r#"{"Script":"c2xlZXAgMC43NTsgZWNobyBzY3JpcHQ=","Wait":1000000000}"#,
            ),
        ] {
            let spec = Spec { order, wait: second, inbox: None };
            assert_eq!(text(&spec.encode()), json);
            assert_eq!(Spec::decode(json.as_bytes()), Ok(spec));
        }
        let command = |line: &str, wait| Ok(Spec { order: CommandSpec::Command(line.to_owned()), wait, inbox: None });
        let zero = r#"{"Command":"x","Args":null,"Script":"","Wait":-5,"Other":{}}"#;
        assert_eq!(Spec::decode(zero.as_bytes()), command("x", Duration::ZERO));
        assert_eq!(Spec::decode(br#"{"Command":"x"}"#), command("x", Duration::ZERO));
        let longest = command("x", Duration::from_nanos(i64::MAX as u64));
        assert_eq!(Spec::decode(br#"{"Command":"x","Wait":9223372036854775807}"#), longest);
    }

    #[test]
    fn job_may_specify_an_inbox() {
        let inbox =
            Inbox { id: Uuid::from_u128(1), peer: PeerId::numbered(2), address: "127.0.0.1:8300".parse().unwrap() };
        let spec = Spec { order: CommandSpec::Command("x".to_owned()), wait: Duration::ZERO, inbox: Some(inbox) };
        let json = spec.encode();
        assert_eq!(text(&json), {
            r#"{"Command":"x","Wait":0,"Inbox":{"Address":"127.0.0.1:8300","ID":"00000000000000000000000000000001","Peer":"00000000000000000000000000000002"}}"#
        });
        assert_eq!(Spec::decode(&json), Ok(spec.clone()));
        for other in ["7", "{}", r#"{"ID":"x"}"#, "[]", "null"] {
            let json = format!(r#"{{"Command":"x","Wait":0,"Inbox":{other}}}"#);
            assert_eq!(Spec::decode(json.as_bytes()), Ok(Spec { inbox: None, ..spec.clone() }), "{other}");
        }
    }

    #[test]
    fn invalid_jobs_are_rejected() {
        for bad in [
            "",
            "null",
            "{}",
            r#"{"Command":""}"#,
            r#"{"Args":[]}"#,
            r#"{"Args":["","x"]}"#,
            r#"{"Script":"%"}"#,
            r#"{"Command":7}"#,
            r#"{"Command":"x","Wait":"1s"}"#,
            r#"{"Command":"x","Wait":9223372036854775808}"#,
            r#"{"Command":"x"} more"#,
        ] {
            assert!(Spec::decode(bad.as_bytes()).is_err(), "{bad}");
        }
        assert_eq!(Spec::decode(b"{}"), Err(Malformed::NoCommand));
        let deep = "[".repeat(100_000);
        assert!(Spec::decode(format!(r#"{{"X":{deep}"#).as_bytes()).is_err());
        let long = format!(r#"{{"Command":"{}"}}"#, "a".repeat(MAX_SPEC_BYTES));
        assert!(matches!(Spec::decode(long.as_bytes()), Err(Malformed::TooLong { .. })));
    }

    #[test]
    fn exit_codes_are_decimal_numbers() {
        for code in [0, 9, 255, -1, i32::MAX, i32::MIN] {
            assert_eq!(decode_exit(&encode_exit(code)), Ok(code));
        }
        assert_eq!(encode_exit(KILLED), "-1");
        for bad in ["", "x", "1.0", " 1", "2147483648", "000000000000000001"] {
            assert!(decode_exit(bad.as_bytes()).is_err(), "{bad}");
        }
    }

    proptest! {
        #[test]
        fn keys_and_events_round_trip(prefix in "[a-z/.]{0,12}", node in "[a-z0-9./-]{1,8}", number: u32) {
            let path = path(&prefix);
            let (ack, exit, output) = (path.ack(&node), path.exit(&node), path.output(&node, number));
            prop_assert_eq!(path.read(&ack), Some(JobKey::Ack { node: &node }));
            prop_assert_eq!(path.read(&exit), Some(JobKey::Exit { node: &node }));
            prop_assert_eq!(path.read(&output), Some(JobKey::Output { node: &node, number }));
            let job = path.job();
            prop_assert_eq!(path.read(&job), Some(JobKey::Job));
            prop_assert_eq!(JobPath::parse_event(&path.event_payload()), Ok(path));
        }

        #[test]
        fn arbitrary_bytes_do_not_panic(bytes: Vec<u8>) {
            let _ = (JobPath::parse_event(&bytes), Spec::decode(&bytes), decode_exit(&bytes), path("x").read(&bytes));
        }
    }
}
