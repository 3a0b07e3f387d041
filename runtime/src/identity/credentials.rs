//! The credentials of an enrolled machine, and their format in `credentials.json`.

use std::fmt;
use std::net::SocketAddr;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use lictor_core::gossip::{Key, Keyring};
use lictor_core::keyring::{format_key, parse_key};
use lictor_core::recovery::Recovered;
use lictor_core::renewal::Update;
use serde_json::{Value, json};

use crate::clock::time_of_day;

/// The version of the file's format.
const VERSION: u64 = 1;

/// Everything that the cluster has given to a machine, except the keys of CAs.
#[derive(Clone, PartialEq, Eq)]
pub struct Credentials {
    /// The node name.
    pub name: String,
    /// Whether the machine is a server.
    pub is_server: bool,
    /// Whether the machine runs named commands.
    pub exec: bool,
    /// The machine's datacenter.
    pub datacenter: String,
    /// The datacenter that stores the ACL tokens.
    pub primary_datacenter: String,
    /// The DNS domain.
    pub domain: String,
    /// The machine's certificate followed by its issuers, in DER format.
    pub chain: Vec<Vec<u8>>,
    /// The certificates of the trusted CAs in DER format, with the signing one first.
    pub authorities: Vec<Vec<u8>>,
    /// The generation of `authorities`.
    pub generation: u64,
    /// The secret of the agent token.
    pub agent_token: String,
    /// The secret of the token for DNS queries.
    pub dns_token: String,
    /// The keys of the LAN pool, with the primary key first. The agent's own keyring file takes precedence.
    pub lan_keys: Vec<Key>,
    /// The keys of the WAN pool. The list is empty on a client agent.
    pub wan_keys: Vec<Key>,
    /// The addresses of the servers' server ports. The first server has passed on the leader's last grant.
    pub servers: Vec<SocketAddr>,
    /// The addresses of the servers' LAN gossip ports.
    pub gossip_addresses: Vec<SocketAddr>,
}

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Credentials")
            .field("name", &self.name)
            .field("generation", &self.generation)
            .finish_non_exhaustive()
    }
}

impl Credentials {
    /// Returns the time until the certificate expires, or zero if it is not valid.
    #[must_use]
    pub fn time_left(&self) -> Duration {
        let now = i64::try_from(time_of_day().unwrap_or_default().as_secs()).unwrap_or(i64::MAX);
        let seconds = self.chain.first().and_then(|der| {
            let (_, certificate) = x509_parser::parse_x509_certificate(der).ok()?;
            let validity = Some(certificate.validity()).filter(|validity| validity.not_before.timestamp() <= now)?;
            u64::try_from(validity.not_after.timestamp() - now).ok()
        });
        Duration::from_secs(seconds.unwrap_or(0))
    }

    /// Returns the engine's share of the credentials.
    pub(crate) fn update(&self, replaces_keyrings: bool) -> Update {
        let keyring = |keys: &[Key]| Keyring::new(keys.iter().cloned()).ok().filter(|_| replaces_keyrings);
        Update {
            agent_token: self.agent_token.clone(),
            dns_token: self.dns_token.clone(),
            lan: keyring(&self.lan_keys),
            wan: keyring(&self.wan_keys).or_else(|| keyring(&self.lan_keys)),
        }
    }

    /// Returns the engine's share at the start. A stored keyring stays, because `lictor keyring` may have changed it.
    pub(crate) fn first_update(&self, recovered: &Recovered) -> Update {
        let [has_lan, has_wan] = recovered.has_keyrings();
        let update = self.update(true);
        Update { lan: update.lan.filter(|_| !has_lan), wan: update.wan.filter(|_| !has_wan), ..update }
    }

    pub(super) fn encode(&self) -> String {
        let certificates = |list: &[Vec<u8>]| list.iter().map(|der| STANDARD.encode(der)).collect::<Vec<_>>();
        let keys = |list: &[Key]| list.iter().map(format_key).collect::<Vec<_>>();
        let addresses = |list: &[SocketAddr]| list.iter().map(ToString::to_string).collect::<Vec<_>>();
        let object = json!({
            "version": VERSION,
            "name": self.name,
            "server": self.is_server,
            "exec": self.exec,
            "datacenter": self.datacenter,
            "primary_datacenter": self.primary_datacenter,
            "domain": self.domain,
            "chain": certificates(&self.chain),
            "authorities": certificates(&self.authorities),
            "generation": self.generation,
            "agent_token": self.agent_token,
            "dns_token": self.dns_token,
            "lan_keys": keys(&self.lan_keys),
            "wan_keys": keys(&self.wan_keys),
            "servers": addresses(&self.servers),
            "gossip_addresses": addresses(&self.gossip_addresses),
        });
        format!("{object:#}\n")
    }

    /// Parses the file. The error never quotes it.
    pub(super) fn decode(bytes: &[u8]) -> Result<Self, String> {
        let fields = Fields(serde_json::from_slice(bytes).map_err(|_| "the file is not valid JSON")?);
        let version = fields.get("version", Value::as_u64)?;
        if version != VERSION {
            return Err(format!("the file has format version {version}, but this release reads version {VERSION}"));
        }

        let text = |key| fields.get(key, |value| value.as_str().map(str::to_owned));
        let certificates = |key| fields.list(key, 1, |text| STANDARD.decode(text).ok());
        let addresses = |key| fields.list(key, 0, |text| text.parse().ok());
        Ok(Self {
            name: text("name")?,
            is_server: fields.get("server", Value::as_bool)?,
            exec: fields.get("exec", Value::as_bool)?,
            datacenter: text("datacenter")?,
            primary_datacenter: text("primary_datacenter")?,
            domain: text("domain")?,
            chain: certificates("chain")?,
            authorities: certificates("authorities")?,
            generation: fields.get("generation", Value::as_u64)?,
            agent_token: text("agent_token")?,
            dns_token: text("dns_token")?,
            lan_keys: fields.list("lan_keys", 1, |text| parse_key(text).ok())?,
            wan_keys: fields.list("wan_keys", 0, |text| parse_key(text).ok())?,
            servers: addresses("servers")?,
            gossip_addresses: addresses("gossip_addresses")?,
        })
    }
}

/// The JSON object in the file.
struct Fields(Value);

impl Fields {
    fn get<T>(&self, key: &str, parse: impl FnOnce(&Value) -> Option<T>) -> Result<T, String> {
        self.0.get(key).and_then(parse).ok_or_else(|| format!("the field {key:?} is missing or invalid"))
    }

    /// Parses a list of at least `least` strings.
    fn list<T>(&self, key: &str, least: usize, parse: impl Fn(&str) -> Option<T>) -> Result<Vec<T>, String> {
        self.get(key, |value| {
            let items = value.as_array().filter(|items| items.len() >= least)?;
            items.iter().map(|item| parse(item.as_str()?)).collect()
        })
    }
}
