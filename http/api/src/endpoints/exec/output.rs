//! `/v1/exec/output/<session>`: job output that nodes send directly to this agent instead of through the KV store. The
//! client that coordinates the job reads the output from this endpoint.
//!
//! `PUT` opens an output stream and returns its address, which the client includes in the job. `POST` acknowledges
//! output and blocks until more arrives. `DELETE` closes the stream. All three methods take `?prefix=`, the prefix of
//! the job's keys. The caller needs write access to those keys. Only the token that opened a stream can read it.

use lictor_core::api::exec::{Inbox, Piece, Progress, Request};
use lictor_core::exec::layout::DEFAULT_PREFIX;
use lictor_core::id::SessionId;

use crate::form::{Form, Parsing, Shape, decoded, text};
use crate::response::Refusal;
use crate::schema::{self, Body};
use crate::types::{Base64, ExecChunkJson, ExecInboxJson};

/// Parses a request that opens an output stream.
pub(crate) fn open(form: Form<'_>) -> Parsing {
    let (prefix, session) = job(form)?;
    form.refuse_fields()?;
    form.call_here(Request::Open { prefix, session }, Shape::Json)
}

/// Parses a request that acknowledges output and waits for more.
pub(crate) fn collect(form: Form<'_>) -> Parsing {
    let (prefix, session) = job(form)?;
    let (wait, _) = form.params.waiting()?;
    let progress = decoded(&form.body()?, |fields: Body<'_, schema::OutputProgress>| fields.nodes().read(progress))?
        .into_iter()
        .collect();
    form.call_here(Request::Collect { prefix, session, progress, wait }, Shape::Json)
}

pub(crate) fn close(form: Form<'_>) -> Parsing {
    let (prefix, session) = job(form)?;
    form.check_method()?;
    form.refuse_fields()?;
    form.call_here(Request::Close { prefix, session }, Shape::Json)
}

/// Parses the job's key prefix and session ID.
fn job(form: Form<'_>) -> Result<(String, SessionId), Refusal> {
    let session = SessionId::parse(&text(form.name));
    let session = session.ok_or_else(|| Refusal::bad_request("the path must end with a valid session ID"))?;
    Ok((form.params.first("prefix").map_or_else(|| DEFAULT_PREFIX.to_owned(), text), session))
}

/// Parses a node's name and its progress. The progress states how much of the node's output the client has received.
fn progress(fields: Body<'_, schema::NodeProgress>) -> (String, Progress) {
    let number = |value: u64| u32::try_from(value).unwrap_or(u32::MAX);
    (fields.node(), Progress { taken: number(fields.taken()), have: number(fields.have()) })
}

impl From<Inbox> for ExecInboxJson {
    fn from(Inbox { id, peer, address }: Inbox) -> Self {
        Self { id: id.to_string(), peer: peer.0.to_string(), address: address.to_string() }
    }
}

/// Converts chunks of output to JSON.
pub(crate) fn pieces(pieces: &[Piece]) -> Vec<ExecChunkJson<'_>> {
    let json = pieces.iter().map(|Piece { node, number, output }| ExecChunkJson {
        node,
        number: *number,
        output: Base64(output),
    });
    json.collect()
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use lictor_core::api;
    use std::time::Duration;

    use super::*;
    use crate::routes::tests::parsed;

    const SESSION: &str = "adf4238a-882b-9ddc-4a9d-5b6758e4159e";

    fn read(method: &str, query: &str, body: &str) -> Result<api::Request, String> {
        let call = parsed(&format!("{method} exec/output/{SESSION}?{query}"), body);
        call.map(|call| call.request).map_err(|(_, text)| text)
    }

    #[test]
    fn requests_are_parsed() {
        let session = SessionId::parse(SESSION).unwrap();
        let prefix = || "_rexec".to_owned();
        assert_eq!(read("PUT", "", ""), Ok(Request::Open { prefix: prefix(), session }.into()));
        let closed = Request::Close { prefix: "a/b".to_owned(), session };
        assert_eq!(read("DELETE", "prefix=a%2Fb", ""), Ok(closed.into()));
        let body = r#"{"Nodes": [{"Node": "n", "Taken": 3, "Have": 70}, {"node": "m"}]}"#;
        let progress = [("n".to_owned(), Progress { taken: 3, have: 70 }), ("m".to_owned(), Progress::default())];
        let wait = Some(Duration::from_secs(3));
        let collected = Request::Collect { prefix: prefix(), session, progress: progress.into(), wait };
        assert_eq!(read("POST", "wait=3s", body), Ok(collected.into()));
        assert!(read("POST", "", r#"{"Nodes": 3}"#).is_err());
        assert!(read("POST", "wait=x", "{}").is_err());
        assert!(read("GET", "", "").unwrap_err().contains("not allowed"));
        assert_eq!(parsed("GET exec/output/x", "").unwrap_err().0, 400);
    }

    #[test]
    fn chunks_are_serialized() {
        let piece = Piece { node: "n".to_owned(), number: 7, output: Bytes::from_static(b"hi\n") };
        let json = String::from_utf8(crate::json_writer::to_vec(&pieces(&[piece]), false)).unwrap();
        assert_eq!(json, r#"[{"Node":"n","Number":7,"Output":"aGkK"}]"#);
    }
}
