//! `/v1/operator/keyring`: the gossip encryption keys.

use bytes::Bytes;
use http::{Method, StatusCode};
use lictor_core::api::keyring::{Request, Ring};
use lictor_core::api::{Error, Response};

use crate::form::{Form, Parsing, Shape, decoded};
use crate::go_json::go_boolean;
use crate::response::{self, Refusal};
use crate::schema::{self, Body};
use crate::types::KeyringJson;

/// The error message for a keyring change if contact with the server was lost. The change may or may not have been
/// applied.
const OUTCOME_UNKNOWN: &str = "rpc error: lost contact with the server; the keyring change may or may not have taken \
                               place: repeat the command";

/// Parses a keyring request. As in Consul, the request applies to all datacenters, regardless of `?dc`.
pub(crate) fn parse(form: Form<'_>) -> Parsing {
    form.check_method()?;
    let request = request(form.method, &form.body()?)?;
    let is_local_only = is_local_only(form)?;
    let shape = match request {
        Request::List if is_local_only => LOCAL_LIST,
        _ if is_local_only => {
            let why = "local-only can only be set for list requests: a keyring change applies to all datacenters";
            return Err(Refusal::bad_request(why).into());
        }
        Request::List => Shape::Own(|reply, _| Some(refusal(true, reply.as_ref().err()?).into_response())),
        _ => Shape::Own(|reply, _| match reply {
            Ok(Response::Keyrings(rings)) if results(rings).is_err() => None,
            Ok(_) => Some(response::empty()),
            Err(error) => Some(refusal(false, error).into_response()),
        }),
    };
    form.call_here(request, shape)
}

fn is_local_only(form: Form<'_>) -> Result<bool, Refusal> {
    let Some(value) = form.params.text("local-only") else { return Ok(false) };
    go_boolean(&value)
        .ok_or_else(|| Refusal::bad_request(format!("Invalid local-only value {value:?}: use true or false")))
}

/// The list of this datacenter's LAN pool. The failures of other pools do not fail it.
const LOCAL_LIST: Shape = Shape::Own(|reply, target| match reply {
    Ok(Response::Keyrings(rings)) => {
        let is_local = |ring: &&Ring| !ring.wan && ring.datacenter == target.datacenter;
        let local: Vec<Ring> = rings.iter().filter(is_local).cloned().collect();
        Some(results(&local).map_or_else(Refusal::into_response, |rings| response::json(&rings, target)))
    }
    Ok(_) => None,
    Err(error) => Some(refusal(true, error).into_response()),
});

/// Returns the keyring request that corresponds to an HTTP method. The caller must already have validated the method.
/// Every method except GET takes a key in the body.
fn request(method: &Method, body: &Bytes) -> Result<Request, Refusal> {
    if *method == Method::GET {
        return Ok(Request::List);
    }
    let key = decoded(body, |fields: Body<'_, schema::GossipKey>| fields.key())?;
    Ok(match *method {
        Method::POST => Request::Install(key),
        Method::PUT => Request::Use(key),
        _ => Request::Remove(key),
    })
}

/// Converts an error to a `Refusal`. Permission errors use Consul's message and status.
fn refusal(request_reads: bool, error: &Error) -> Refusal {
    let denied = if request_reads { "Reading keyring denied by ACLs" } else { "Modifying keyring denied due to ACLs" };
    let text = match error {
        Error::PermissionDenied => denied.to_owned(),
        Error::Lacks { token, rule } => format!("{denied}: {token} lacks {rule}"),
        // The generic message mentions the leader, but any server can run a keyring change.
        Error::LeaderUnreachable if !request_reads => OUTCOME_UNKNOWN.to_owned(),
        error => return Refusal::of(error),
    };
    Refusal::new(StatusCode::INTERNAL_SERVER_ERROR, text)
}

impl<'r> From<&'r Ring> for KeyringJson<'r> {
    fn from(ring: &'r Ring) -> Self {
        let Ring { wan, datacenter, keys, nodes, errors, .. } = ring;
        Self { wan: *wan, datacenter, messages: errors, keys, nodes: *nodes }
    }
}

/// Returns the response body, or an error that lists the failures of each pool and node. Listing the keys succeeds even
/// if some nodes did not respond, because operators still need to see the keys of the other nodes.
pub(crate) fn results(rings: &[Ring]) -> Result<Vec<KeyringJson<'_>>, Refusal> {
    let mut errors = Vec::new();
    for ring in rings {
        let is_list = ring.refused.is_none() && !ring.keys.is_empty();
        if let Some(error) = ring.error().filter(|_| !is_list) {
            let name = if ring.wan { "WAN".to_owned() } else { format!("{} (LAN)", ring.datacenter) };
            errors.push(format!("{name} error: {error}"));
            errors.extend(ring.errors.iter().map(|(node, error)| format!("{node}: {error}")));
        }
    }
    if errors.is_empty() {
        return Ok(rings.iter().map(KeyringJson::from).collect());
    }
    let text = format!("{} error(s) occurred:\n\n* {}", errors.len(), errors.join("\n* "));
    Err(Refusal::new(StatusCode::INTERNAL_SERVER_ERROR, text))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn method_selects_the_operation_and_body_holds_the_key() {
        let key = "3lg9DxVfKNzI8O+IQ5Ek+Q==";
        let body = format!(r#"{{"Key": "{key}"}}"#);
        let read = |method| request(&method, &body.clone().into()).map_err(|refusal| refusal.text.into_owned());
        assert_eq!(read(Method::GET), Ok(Request::List));
        assert_eq!(read(Method::POST), Ok(Request::Install(key.to_owned())));
        assert_eq!(read(Method::PUT), Ok(Request::Use(key.to_owned())));
        assert_eq!(read(Method::DELETE), Ok(Request::Remove(key.to_owned())));
        assert_eq!(
            request(&Method::PUT, &"{}".into()).map_err(|refusal| refusal.status),
            Ok(Request::Use(String::new()))
        );
        for wrong in ["", "x", "{", r#"{"Key": 7}"#] {
            let refusal = request(&Method::PUT, &wrong.into()).unwrap_err();
            assert!(refusal.status == 400 && refusal.text.starts_with("Request decode failed: "), "{wrong}");
        }
    }

    #[test]
    fn change_without_a_result_is_reported_as_unknown() {
        let refusal = refusal(false, &Error::LeaderUnreachable);
        assert_eq!((refusal.status.as_u16(), &*refusal.text), (500, OUTCOME_UNKNOWN));
    }

    #[test]
    fn results_match_consuls_format() {
        let keys = BTreeMap::from([("a==".to_owned(), 2)]);
        let lan = Ring { datacenter: "dc1".to_owned(), keys, nodes: 3, ..Ring::default() };
        let json = serde_json::to_string(&results(std::slice::from_ref(&lan)).ok().unwrap()).unwrap();
        assert_eq!(json, r#"[{"WAN":false,"Datacenter":"dc1","Keys":{"a==":2},"NumNodes":3}]"#);
        let errors = BTreeMap::from([("web".to_owned(), "no".to_owned())]);
        let listed = [Ring { errors: errors.clone(), ..lan.clone() }];
        let json = serde_json::to_string(&results(&listed).ok().unwrap()).unwrap();
        assert_eq!(json, r#"[{"WAN":false,"Datacenter":"dc1","Messages":{"web":"no"},"Keys":{"a==":2},"NumNodes":3}]"#);
        let refusal = results(&[Ring { errors, keys: BTreeMap::new(), ..lan.clone() }]).err().unwrap();
        assert_eq!(refusal.text, "2 error(s) occurred:\n\n* dc1 (LAN) error: 1/3 nodes reported failure\n* web: no");
        let refusal = results(&[Ring { wan: true, refused: Some("bad".to_owned()), ..lan }]).err().unwrap();
        assert_eq!((refusal.status.as_u16(), &*refusal.text), (500, "1 error(s) occurred:\n\n* WAN error: bad"));
    }
}
