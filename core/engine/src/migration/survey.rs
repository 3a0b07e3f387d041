//! Reads the facts from a data directory that decide whether an agent may start, and with which address. A survey reads
//! only a few small files and changes nothing, so it also works beside a running agent.

use std::fmt::Display;
use std::net::IpAddr;

use super::{Listing, OLD_MARKER, Refusal, WAN_LOG, read, records};
use crate::agent::{saved_members, saved_remote_servers};
use crate::disk::state_file::{self, IMPORTED};
use crate::peers::keyring;
use crate::recovery::{Files, LogMark};
use crate::trust::Stored;

/// The file with the IP address that the agent has advertised last, as text. Releases before 0.8.0 do not write it.
pub const ADDRESS_FILE: &str = "advertised-address";

/// The last user of a data directory.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum LastUser {
    /// No Lictor agent has stored anything. The directory may hold Consul's files.
    #[default]
    Nobody,
    /// An agent of a release before 0.8.0.
    EarlierRelease,
    /// An agent of this release.
    ThisRelease,
}

/// The facts about a data directory. The default is an empty directory.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Survey {
    /// The last user.
    pub last_user: LastUser,
    /// The address that the agent has advertised last, if the directory records it.
    pub address: Option<IpAddr>,
    /// The keyrings and the servers.
    pub stored: Stored,
    /// The addresses of the saved members of the LAN pool.
    pub members: Vec<IpAddr>,
    /// The addresses of the live servers among those members.
    pub servers: Vec<IpAddr>,
    /// The addresses of the saved servers of other datacenters.
    pub remote_servers: Vec<IpAddr>,
}

impl Survey {
    /// Surveys the directory of an agent in `datacenter`. `files` must list it as for a [`Takeover`](super::Takeover). A
    /// damaged file counts as missing, and is reported when the agent starts.
    ///
    /// # Errors
    /// Fails if the directory or one of the files cannot be read.
    pub fn new<F: Files<Error: Display>>(files: &mut F, datacenter: &str) -> Result<Self, Refusal> {
        let listing = Listing::of(files).map_err(|error| Refusal::Listing(error.to_string()))?;
        let mut content = |name: &str| if listing.has(name) { read(files, name) } else { Ok(Vec::new()) };
        let mut survey = Self::default();
        [survey.stored.has_lan_keyring, survey.stored.has_wan_keyring] =
            keyring::files(listing.has(IMPORTED)).map(|file| listing.has(file));

        if listing.awaits_import() {
            let remote = records::remote_servers(&content(WAN_LOG)?, false, datacenter);
            survey.stored.has_remote_servers = !remote.is_empty();
            return Ok(survey);
        }

        // An agent whose directory is emptied while it runs still writes state files as it stops, but not its ID.
        let has_id = listing.has("node-id") || listing.has("lictor-node-id");
        let has_run = !listing.is_unused() || listing.has(OLD_MARKER);
        if has_run && listing.has(ADDRESS_FILE) {
            survey.last_user = LastUser::ThisRelease;
            survey.address = String::from_utf8_lossy(&content(ADDRESS_FILE)?).trim().parse().ok();
        } else if has_run && has_id {
            survey.last_user = LastUser::EarlierRelease;
        }

        for (address, is_live_server) in saved_members(&content("agent/members")?) {
            survey.members.push(address.ip());
            survey.servers.extend(is_live_server.then_some(address.ip()));
        }
        survey.remote_servers = saved_remote_servers(&content("agent/wan")?).iter().map(|at| at.ip()).collect();
        survey.stored.has_remote_servers = !survey.remote_servers.is_empty();
        survey.stored.has_log = listing.has_log();
        // Anyone can appear in gossip, so the member list only stands in for a missing log mark.
        let mark = state_file::open::<LogMark>(&content("agent/log")?);
        survey.stored.has_servers = mark.map_or(!survey.servers.is_empty(), |mark| mark.has_peers);
        Ok(survey)
    }
}
