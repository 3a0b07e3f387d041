//! Converts the servers' answers to credentials, and stores them.

use std::time::Duration;

use lictor_core::api::enrollment::{Fingerprint, MAX_REPORTED, Report, Role};
use lictor_core::enrollment::Issuance;
use lictor_core::gossip::Key;
use tokio::task::spawn_blocking;

use crate::identity::{CaKey, Credentials, Error, Folder};

/// How long a server keeps the key of a CA that it has never trusted. A rotation stores its key before it begins.
const UNUSED_KEY_KEPT_FOR: Duration = Duration::from_mins(10);

/// Runs a file operation on a blocking thread.
pub(super) async fn on_disk<T: Send + 'static>(
    folder: &Folder,
    operation: impl FnOnce(&Folder) -> Result<T, Error> + Send + 'static,
) -> Result<T, String> {
    let folder = folder.clone();
    let ended = spawn_blocking(move || operation(&folder)).await;
    ended.map_err(|error| format!("a file operation was interrupted: {error}"))?.map_err(|error| error.to_string())
}

/// Returns the credentials in a server's answer.
pub(super) fn credentials(issuance: &Issuance) -> Result<Credentials, String> {
    let keys = |list: &[Vec<u8>]| {
        let keys: Result<Vec<Key>, _> = list.iter().map(|bytes| Key::new(bytes)).collect();
        keys.map_err(|error| format!("the server has sent an invalid gossip key: {error}"))
    };
    if issuance.lan_keys.is_empty() {
        return Err("the server has sent no gossip key: check its keyring with `lictor keyring -list`".to_owned());
    }
    Ok(Credentials {
        name: issuance.name.clone(),
        is_server: issuance.role == Role::Server,
        exec: issuance.exec,
        datacenter: issuance.datacenter.clone(),
        primary_datacenter: issuance.primary_datacenter.clone(),
        domain: issuance.domain.clone(),
        chain: issuance.chain.clone(),
        authorities: issuance.authorities.clone(),
        generation: issuance.generation,
        agent_token: issuance.agent_token.clone(),
        dns_token: issuance.dns_token.clone(),
        lan_keys: keys(&issuance.lan_keys)?,
        wan_keys: keys(&issuance.wan_keys)?,
        servers: issuance.servers.clone(),
        gossip_addresses: issuance.gossip_addresses.clone(),
    })
}

/// Stores those `keys` that belong to a trusted CA, and deletes the keys of the CAs that are gone. `credentials` must
/// come from a leader. `former` are the CAs that the machine has trusted so far.
pub(super) fn store_ca_keys(
    folder: &Folder,
    credentials: &Credentials,
    keys: &[CaKey],
    former: &[Vec<u8>],
) -> Result<(), Error> {
    let is_trusted = |ca: &CaKey| credentials.authorities.contains(&ca.certificate);
    for ca in folder.ca_keys()?.iter().filter(|ca| !is_trusted(ca)) {
        if former.contains(&ca.certificate) || folder.ca_key_age(&ca.certificate) >= UNUSED_KEY_KEPT_FOR {
            folder.delete_ca_key(&ca.certificate)?;
        }
    }
    keys.iter().filter(|ca| is_trusted(ca)).try_for_each(|ca| folder.save_ca_key(ca))
}

/// Moves the keys of all CAs but `trusted` aside. After an enrollment, such a key may be another cluster's last copy.
pub(super) fn set_other_ca_keys_aside(folder: &Folder, trusted: &[Vec<u8>]) -> Result<(), Error> {
    let keys = folder.ca_keys()?;
    keys.iter().filter(|ca| !trusted.contains(&ca.certificate)).try_for_each(|ca| folder.set_ca_key_aside(ca))
}

/// Describes stored credentials and the keys in their folder.
pub(super) fn report(credentials: &Credentials, keys: &[CaKey]) -> Report {
    let trusted = fingerprints(credentials);
    let held: Vec<Fingerprint> = keys.iter().map(|ca| Fingerprint::from_der(&ca.certificate)).collect();
    Report {
        issuer: trusted.first().copied().unwrap_or_default(),
        keys: trusted.iter().copied().filter(|fingerprint| held.contains(fingerprint)).collect(),
        trusted,
    }
}

/// Returns the fingerprints of the trusted CAs, with the signing one first.
pub(super) fn fingerprints(credentials: &Credentials) -> Vec<Fingerprint> {
    credentials.authorities.iter().take(MAX_REPORTED).map(|der| Fingerprint::from_der(der)).collect()
}

pub(super) const fn role(is_server: bool) -> Role {
    if is_server { Role::Server } else { Role::Client }
}
