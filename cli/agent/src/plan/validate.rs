//! Validates names, IDs and keys. Errors use Consul's wording where Consul has the same check.

use std::collections::BTreeMap;

use lictor_core::gossip::Key;
use lictor_core::id::PeerId;
use lictor_core::keyring::parse_key;
use lictor_core::protocol::Protocol;
use uuid::Uuid;

use crate::settings::PROTOCOLS;

/// Validates a datacenter name and returns it in lowercase, as Consul does.
pub(crate) fn datacenter(name: &str) -> Result<String, String> {
    let name = name.to_lowercase();
    match name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_' || c == '-') {
        true => Ok(name),
        false => Err("Datacenter must be alpha-numeric with underscores and hypens only".to_owned()),
    }
}

pub(crate) fn node_id(text: &str) -> Result<PeerId, String> {
    let id = Uuid::try_parse(text).ok().filter(|_| text.len() == 36);
    id.map(PeerId).ok_or_else(|| format!("the node ID must be a UUID, not \"{text}\""))
}

/// Validates the ID of a datacenter.
pub(crate) fn datacenter_id(text: &str) -> Result<Uuid, String> {
    let id = Uuid::try_parse(text).ok().filter(|id| text.len() == 36 && !id.is_nil());
    id.ok_or_else(|| format!("the datacenter ID must be a UUID, not \"{text}\""))
}

/// Checks that the protocol version is supported, if a version is set.
pub(crate) fn protocol(version: Option<i64>, server: bool) -> Result<(), String> {
    let Some(version) = version.filter(|version| !PROTOCOLS.contains(version)) else { return Ok(()) };
    let role = if server { "server" } else { "client" };
    let how = if version < *PROTOCOLS.start() { "low" } else { "high" };
    let (least, most) = (PROTOCOLS.start(), PROTOCOLS.end());
    Err(format!(
        "Failed to start Lictor {role}: Protocol version '{version}' too {how}. Must be in range: [{least}, {most}]"
    ))
}

/// Returns the newest protocol that the agent uses. `limit` may name the version of a later release.
///
/// Raising a limit below the floor silently would destroy the rollback that the operator wants to keep.
pub(crate) fn max_protocol(limit: u16) -> Result<Protocol, String> {
    let floor = Protocol::FLOOR;
    if Protocol(limit) < floor {
        return Err(format!(
            "max_protocol is {limit}, but this release needs protocol {floor} or later. Set max_protocol to {floor} to \
             keep a rollback to 0.7.0 possible, or remove it. To keep a rollback to an earlier release, stay on 0.7.0"
        ));
    }
    Ok(Protocol(limit).min(Protocol::NEWEST))
}

/// Parses a gossip encryption key. An empty string means no key.
pub(crate) fn encryption_key(text: Option<&str>) -> Result<Option<Key>, String> {
    let key = text.filter(|text| !text.is_empty()).map(parse_key).transpose();
    key.map_err(|error| format!("Invalid encryption key: {error}"))
}

/// Validates node metadata against Consul's limits.
pub(crate) fn node_meta(meta: &BTreeMap<String, String>) -> Result<(), String> {
    if meta.len() > 64 {
        return Err(format!("node_meta has {} entries, but at most 64 are allowed", meta.len()));
    }
    for (key, value) in meta {
        let fit = key.chars().all(|c| c.is_ascii_alphanumeric() || c == '_' || c == '-');
        if key.is_empty() || key.len() > 128 || !fit {
            return Err(format!(
                "node_meta: the key \"{key}\" must consist of 1 to 128 letters, digits, hyphens or underscores"
            ));
        }
        if key.starts_with("consul-") {
            return Err(format!("node_meta: the key \"{key}\" has the reserved prefix \"consul-\""));
        }
        if value.len() > 512 {
            return Err(format!("node_meta: the value of \"{key}\" is longer than 512 bytes"));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn encryption_key_is_optional() {
        assert_eq!((encryption_key(None), encryption_key(Some(""))), (Ok(None), Ok(None)));
        assert!(encryption_key(Some("pUqJrVyVRj5jsiYEkM/tFQ==")).unwrap().is_some());
        let why = encryption_key(Some("bad")).unwrap_err();
        assert_eq!(why, "Invalid encryption key: illegal base64 data at input byte 0");
    }

    #[test]
    fn max_protocol_below_the_floor_is_refused_with_the_remedy() {
        assert_eq!([14, 15, 99].map(max_protocol), [Ok(Protocol::V14), Ok(Protocol::V15), Ok(Protocol::NEWEST)]);
        assert!(max_protocol(13).unwrap_err().contains("Set max_protocol to 14"));
    }

    #[test]
    fn protocol_version_must_be_in_range() {
        assert_eq!([None, Some(2), Some(3)].map(|version| protocol(version, true)), [Ok(()), Ok(()), Ok(())]);
        assert_eq!(
            protocol(Some(1), false).unwrap_err(),
            "Failed to start Lictor client: Protocol version '1' too low. Must be in range: [2, 3]"
        );
        assert!(protocol(Some(99), true).unwrap_err().contains("server: Protocol version '99' too high"));
    }
}
