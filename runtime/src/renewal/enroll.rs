//! Trades a join token for an identity in a data directory.

use std::fs;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use lictor_core::enrollment::{Issuance, JoinToken};
use lictor_core::recovery::bootstrap;
use lictor_core::renewal::{CLUSTER_FILE, Evidence, Objection, Reenrollment, keyring_files};
use lictor_core::wal;

use super::round::Round;
use super::storage::{self, on_disk, role};
use crate::enrollment::{Application, Purpose, Target, exchange};
use crate::identity::{Credentials, Error, Folder, Identity, delete};
use crate::takeover::listing;

/// A machine that asks for an identity.
#[derive(Clone, Debug)]
pub struct Applicant<'a> {
    /// The node name.
    pub name: &'a str,
    /// Whether the machine must become a server, or `None` to take the join token's role.
    pub wants_server: Option<bool>,
    /// The IP addresses for the certificate.
    pub addresses: Vec<IpAddr>,
}

/// The reason why a machine has no new identity.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{why}")]
#[non_exhaustive]
pub struct EnrollError {
    /// Whether repeating the attempt is useless.
    pub is_final: bool,
    /// Whether a live member has the name. A restarted machine can get the name once its predecessor has failed.
    pub is_name_live: bool,
    why: String,
}

impl From<String> for EnrollError {
    fn from(why: String) -> Self {
        Self { is_final: true, is_name_live: false, why }
    }
}

/// Enrolls a machine whose agent is not running. Asks each of the join token's servers once. The caller must hold the
/// lock of the data directory.
///
/// The key is stored first, so that a repeat after a crash or a lost answer costs no use of the join token. New
/// credentials replace the keyrings and a client agent's binding to its cluster. The keys of other CAs are
/// moved aside. All other data stays.
///
/// # Errors
/// Fails if no server grants the request, or if a file cannot be written. A new key is removed again, unless the cluster
/// may have recorded it.
pub async fn enroll(folder: &Folder, token: &JoinToken, applicant: &Applicant<'_>) -> Result<Credentials, EnrollError> {
    let (key, created) = on_disk(folder, |folder| {
        let key_file = folder.key_file();
        let missing = key_file.ancestors().take_while(|path| !path.as_os_str().is_empty() && !path.exists());
        let created: Vec<PathBuf> = missing.map(PathBuf::from).collect();
        Ok((folder.open_key()?, created))
    })
    .await?;

    let issuance = match exchange(&Target::from_join_token(token), &application(&key, token, applicant)).await {
        Ok(issuance) => issuance,
        Err(error) => {
            if !error.may_be_recorded() {
                on_disk(folder, move |_| remove_created(&created)).await?;
            }
            let is_name_live = error.is_name_live();
            let hint =
                if error.is_unreachable() { ". If the servers have changed, create a new join token" } else { "" };
            return Err(EnrollError { is_final: error.is_final(), is_name_live, why: format!("{error}{hint}") });
        }
    };

    let credentials = storage::credentials(&issuance)?;
    let Issuance { ca_keys, .. } = issuance;
    let stored = on_disk(folder, move |folder| {
        storage::set_other_ca_keys_aside(folder, &credentials.authorities)?;
        storage::store_ca_keys(folder, &credentials, &ca_keys, &[])?;
        let listing = listing(folder.data_dir()).map_err(|error| Error::Incomplete(error.to_string()))?;
        // After a crash, the old credentials are still refused, so these deletions are repeated.
        for name in keyring_files(listing.is_shared()).iter().chain(&[CLUSTER_FILE]) {
            delete(&folder.data_dir().join(name))?;
        }
        folder.save(&credentials).map(|()| credentials)
    });
    Ok(stored.await?)
}

/// The reason why an identity seems to need replacing.
#[derive(Clone, Debug)]
pub struct Refusal {
    /// The servers' answers.
    pub why: String,
    /// The reason why the agent must nevertheless not use its join token.
    pub objection: Option<Objection>,
}

/// Returns whether a data directory has a raft log, or the state from which a server begins one.
#[must_use]
pub fn has_log(data_dir: &Path) -> bool {
    let has_segments = fs::read_dir(data_dir.join(wal::DIRECTORY)).is_ok_and(|mut entries| entries.next().is_some());
    has_segments || data_dir.join(bootstrap::FILE).exists()
}

/// Checks that an agent may replace its `credentials` by itself.
pub(super) fn check_reenrollment(
    credentials: &Credentials,
    token: &JoinToken,
    evidence: Evidence,
    has_log: bool,
    since_last: Option<Duration>,
) -> Result<(), Objection> {
    let trusts_pin = storage::fingerprints(credentials).contains(&token.pin);
    Reenrollment { evidence, trusts_pin, has_log, time_left: credentials.time_left(), since_last }.check()
}

/// Asks whether the cluster still knows a machine whose agent is not running. Returns the reason if it does not. Also
/// asks the join token's servers, because the stored ones may be gone.
pub async fn refusal(identity: &Identity, token: &JoinToken) -> Option<Refusal> {
    let credentials = identity.credentials();
    let keys = on_disk(identity.folder(), Folder::ca_keys).await.ok()?;
    let has_log = on_disk(identity.folder(), |folder| Ok(has_log(folder.data_dir()))).await.ok()?;
    let others: Vec<String> = credentials.servers.iter().map(ToString::to_string).collect();
    let round = Round {
        identity,
        report: storage::report(&credentials, &keys),
        suggested: token.servers.iter().filter(|server| !others.contains(server)).cloned().collect(),
        others,
        own: Vec::new(),
        source: None,
        agent: None,
        is_cut_off: false,
        addresses: &[],
    };
    let failure = round.ask().await.err()?;
    let objection = check_reenrollment(&credentials, token, failure.evidence?, has_log, None).err();
    Some(Refusal { why: failure.why, objection })
}

pub(super) fn application<'a>(
    key: &'a rcgen::KeyPair,
    token: &'a JoinToken,
    applicant: &Applicant<'a>,
) -> Application<'a> {
    Application {
        name: applicant.name,
        key,
        addresses: applicant.addresses.clone(),
        purpose: Purpose::Enroll { token, role: applicant.wants_server.map_or(token.role, role) },
    }
}

/// Removes a new key, which comes first in `created`, and then the folders that were made for it.
fn remove_created(created: &[PathBuf]) -> Result<(), Error> {
    let Some((key_file, folders)) = created.split_first() else { return Ok(()) };
    delete(key_file)?;
    for folder in folders {
        // A folder that has gained other files stays.
        let _ = fs::remove_dir(folder);
    }
    Ok(())
}
