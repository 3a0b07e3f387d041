//! Validates addresses and ports, and chooses defaults.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::PathBuf;

use lictor_core::discovery::{command_of, is_cloud_entry};
use lictor_core::gossip::is_private;
use lictor_core::migration::survey::{LastUser, Survey};
use lictor_http::listener::SocketPermissions;
use nix::unistd::{Group, User};

use super::auto_join::check_cloud_entry;
use super::interfaces::{self, InterfaceAddress, default_route_address, private_addresses};
use crate::settings::{AddressTemplate, PartialConfig};

/// An address on which the HTTP API is served.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Address {
    Tcp(SocketAddr),
    /// Path of a unix socket.
    Unix(PathBuf),
}

impl Address {
    /// Returns the socket address, unless this is a unix socket.
    pub(crate) fn tcp(&self) -> Option<SocketAddr> {
        match self {
            Self::Tcp(address) => Some(*address),
            Self::Unix(_) => None,
        }
    }

    /// Returns the port, unless this is a unix socket.
    pub(crate) fn port(&self) -> Option<u16> {
        self.tcp().map(|address| address.port())
    }
}

impl fmt::Display for Address {
    /// Formats the address without its port.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Tcp(address) => address.ip().fmt(f),
            Self::Unix(path) => write!(f, "unix://{}", path.display()),
        }
    }
}

/// The addresses for agent-to-agent traffic, both bound and advertised.
#[derive(Clone, Debug)]
pub(crate) struct PeerAddresses {
    pub(crate) bind: IpAddr,
    pub(crate) gossip_bind: SocketAddr,
    pub(crate) advertise: IpAddr,
    /// The advertised gossip address. The port is filled in after binding.
    pub(super) gossip: SocketAddr,
    /// The address to advertise to other datacenters, or `None` to use `advertise`.
    pub(crate) advertise_wan: Option<IpAddr>,
    pub(super) advertised: AdvertisedAddresses,
}

/// The advertised address for each protocol. The advertised ports may differ from the bound ports.
#[derive(Clone, Debug)]
pub(super) struct AdvertisedAddresses {
    pub(super) rpc: Option<SocketAddr>,
    pub(super) lan: Option<SocketAddr>,
    pub(super) wan: Option<SocketAddr>,
}

impl PeerAddresses {
    pub(crate) fn of(config: &PartialConfig, directory: &Survey) -> Result<Self, String> {
        let bind = ip("bind address", config.bind_addr.as_deref())?;
        let own = ip("advertise address", config.advertise_addr.as_deref())?;
        let bind = bind.unwrap_or(match own {
            _ if config.dev == Some(true) => Ipv4Addr::LOCALHOST.into(),
            Some(IpAddr::V6(_)) => Ipv6Addr::UNSPECIFIED.into(),
            _ => Ipv4Addr::UNSPECIFIED.into(),
        });
        let advertise = advertised(own, bind, directory)?;
        let gossip_ip = ip("serf_lan bind address", config.serf_lan_bind.as_deref())?;
        let gossip_port = config.serf_lan_port()? as u16;
        // If gossip is bound to a specific address, advertise that address unless `advertise_addr` is set.
        let gossip = gossip_ip.filter(|ip| own.is_none() && !ip.is_unspecified()).unwrap_or(advertise);
        Ok(Self {
            bind,
            gossip_bind: SocketAddr::new(gossip_ip.unwrap_or(bind), gossip_port),
            advertise,
            gossip: SocketAddr::new(gossip, gossip_port),
            advertise_wan: ip("WAN advertise address", config.advertise_addr_wan.as_deref())?,
            advertised: AdvertisedAddresses {
                rpc: socket_address("rpc", config.advertise_rpc.as_deref())?,
                lan: socket_address("serf_lan", config.advertise_serf_lan.as_deref())?,
                wan: socket_address("serf_wan", config.advertise_serf_wan.as_deref())?,
            },
        })
    }
}

/// Parses an IP address. An empty string counts as absent.
pub(crate) fn ip(what: &str, text: Option<&str>) -> Result<Option<IpAddr>, String> {
    let Some(text) = text.filter(|text| !text.is_empty()) else { return Ok(None) };
    parse_ip(text).map(Some).ok_or_else(|| format!("the {what} must be an IP address, not \"{text}\""))
}

/// Parses an IP address. An IPv6 address may be in brackets: `[::]`.
pub(crate) fn parse_ip(text: &str) -> Option<IpAddr> {
    match text.strip_prefix('[').and_then(|text| text.strip_suffix(']')) {
        Some(inner) => inner.parse::<Ipv6Addr>().ok().map(IpAddr::V6),
        None => text.parse().ok(),
    }
}

/// Parses an advertised address with its port.
fn socket_address(purpose: &str, text: Option<&str>) -> Result<Option<SocketAddr>, String> {
    let Some(text) = text.filter(|text| !text.is_empty()) else { return Ok(None) };
    let address = text.parse().ok().filter(|address: &SocketAddr| !address.ip().is_unspecified() && address.port() > 0);
    address
        .map(Some)
        .ok_or_else(|| format!("advertise_addrs.{purpose} must be an IP address with a port, not \"{text}\""))
}

/// Returns the address to advertise. This is `advertise` if it is set, and otherwise `bind`. If `bind` is a wildcard
/// address, selects one of this machine's addresses.
fn advertised(advertise: Option<IpAddr>, bind: IpAddr, directory: &Survey) -> Result<IpAddr, String> {
    let chosen = match advertise {
        Some(address) => address,
        None if !bind.is_unspecified() => bind,
        None => select(interfaces::addresses(), default_route_address(bind), bind, directory)?,
    };
    match chosen.is_unspecified() {
        true => Err(format!(
            "cannot advertise the address {chosen}, because it is a wildcard: set -advertise to an address that other \
             agents can reach"
        )),
        false => Ok(chosen),
    }
}

/// Selects one of this machine's addresses, in the family of `bind`. `routed` is the source address of the default route.
///
/// An agent keeps its address while the machine has it. A new agent prefers a private address.
fn select(
    machine: Vec<InterfaceAddress>,
    routed: Option<IpAddr>,
    bind: IpAddr,
    directory: &Survey,
) -> Result<IpAddr, String> {
    let last = directory.address.filter(|last| last.is_ipv4() == bind.is_ipv4() && !last.is_loopback());
    if let Some(last) = last.filter(|last| machine.iter().any(|found| found.is_up && found.address == *last)) {
        return Ok(last);
    }

    // Earlier releases always followed the default route, and the peers of a public agent may not reach a private address.
    let follows_route = directory.last_user == LastUser::EarlierRelease || last.is_some_and(|last| !is_private(last));
    let private = private_addresses(machine, bind);
    match (routed, private.as_slice()) {
        (Some(routed), _) if follows_route || is_private(routed) => Ok(routed),
        (_, &[only]) => Ok(only),
        // The private interface may come up late, and the agent would keep a public address for good.
        (_, []) if let Some(last) = last.filter(|last| is_private(*last)) => Err(format!(
            "this machine has neither the agent's previous address {last} nor another private one: restore the address, \
             or set -advertise or -bind"
        )),
        (Some(routed), []) => Ok(routed),
        (None, []) => Err("cannot determine the address to advertise: set -advertise or -bind".to_owned()),
        _ => Err(format!(
            "cannot determine the address to advertise, because this machine has several private addresses and the \
             default route uses none of them: set -advertise or -bind to {}",
            private.iter().map(IpAddr::to_string).collect::<Vec<_>>().join(" or ")
        )),
    }
}

/// Parses the space-separated addresses for HTTP or HTTPS. Returns an empty list if the port is disabled.
pub(crate) fn api_addresses(addresses: &str, port: i32) -> Result<Vec<Address>, String> {
    let Ok(port) = u16::try_from(port) else { return Ok(Vec::new()) };
    let one = |text: &str| match (parse_ip(text), text.strip_prefix("unix://")) {
        (Some(ip), _) => Ok(Address::Tcp(SocketAddr::new(ip, port))),
        (_, Some(path)) if !path.is_empty() => Ok(Address::Unix(path.into())),
        _ => Err(format!("client_addr and addresses.* must contain IP addresses or unix:///path, not \"{text}\"")),
    };
    let found = addresses.split_whitespace().map(one).collect::<Result<Vec<_>, _>>()?;
    if found.is_empty() {
        Err("client_addr or an addresses.* setting is empty: set it to an IP address, or remove it".to_owned())
    } else {
        Ok(found)
    }
}

/// Parses the owner and mode of unix sockets. Users and groups are given by name or ID.
pub(super) fn socket_permissions(config: &PartialConfig) -> Result<SocketPermissions, String> {
    let given = |text: &Option<String>| text.clone().filter(|text| !text.is_empty());
    let user = given(&config.socket_user).map(|user| {
        let named = || User::from_name(&user).ok().flatten().map(|found| found.uid.as_raw());
        user.parse().ok().or_else(named).ok_or_else(|| format!("unix_sockets.user: the user \"{user}\" does not exist"))
    });
    let group = given(&config.socket_group).map(|group| {
        let named = || Group::from_name(&group).ok().flatten().map(|found| found.gid.as_raw());
        group
            .parse()
            .ok()
            .or_else(named)
            .ok_or_else(|| format!("unix_sockets.group: the group \"{group}\" does not exist"))
    });
    let mode = given(&config.socket_mode).map(|mode| {
        let bits = u32::from_str_radix(&mode, 8).ok().filter(|bits| *bits <= 0o7777);
        bits.ok_or_else(|| format!("unix_sockets.mode must be an octal number such as 0660, not \"{mode}\""))
    });
    Ok(SocketPermissions { user: user.transpose()?, group: group.transpose()?, mode: mode.transpose()? })
}

/// Validates the addresses of `start_join` or `start_join_wan`. Each entry is an IP address or a host name. The agent
/// resolves host names.
pub(crate) fn joinable(addresses: &Option<Vec<AddressTemplate>>) -> Result<Vec<String>, String> {
    if addresses.iter().flatten().any(|address| is_cloud_entry(address)) {
        return Err("provider= entries are not allowed in start_join or -join: move the entry to retry_join or \
                    retry_join_wan"
            .to_owned());
    }
    let addresses = retry_joinable(addresses)?;
    if addresses.iter().any(|address| command_of(address).is_some()) {
        return Err(
            "exec= entries are not allowed in start_join or -join: move the entry to retry_join or retry_join_wan"
                .to_owned(),
        );
    }
    Ok(addresses)
}

/// Validates the entries of `retry_join` or `retry_join_wan`: addresses, discovery commands and cloud entries.
pub(crate) fn retry_joinable(entries: &Option<Vec<AddressTemplate>>) -> Result<Vec<String>, String> {
    let check = |entry: &AddressTemplate| match command_of(entry) {
        Some("") => {
            Err("the join entry \"exec=\" has no command: add a command that prints the addresses to join".to_owned())
        }
        None if is_cloud_entry(entry) => check_cloud_entry(entry).map(|()| entry.to_string()),
        _ => Ok(entry.to_string()),
    };
    entries.iter().flatten().map(check).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const PUBLIC: &str = "203.0.113.7";
    const FIRST: &str = "10.0.0.1";
    const SECOND: &str = "172.17.0.1";

    /// Selects among `machine`, whose first address is that of the default route if `has_route` is set.
    fn selected(machine: &[&str], has_route: bool, directory: &Survey) -> Result<String, String> {
        let interface = |address: &&str| InterfaceAddress {
            interface: "eth0".to_owned(),
            address: address.parse().unwrap(),
            prefix: 24,
            is_up: true,
            is_default: false,
        };
        let machine: Vec<_> = machine.iter().map(interface).collect();
        let routed = has_route.then(|| machine[0].address);
        select(machine, routed, Ipv4Addr::UNSPECIFIED.into(), directory).map(|address| address.to_string())
    }

    #[test]
    fn new_agent_prefers_a_private_address() {
        let new = |machine: &[&str], has_route| selected(machine, has_route, &Survey::default());
        assert_eq!(new(&[SECOND, FIRST], true).unwrap(), SECOND);
        assert_eq!(new(&[PUBLIC, FIRST], true).unwrap(), FIRST);
        assert_eq!(new(&[PUBLIC], true).unwrap(), PUBLIC);
        assert_eq!(new(&[FIRST], false).unwrap(), FIRST);
        assert!(new(&[PUBLIC, FIRST, SECOND], true).unwrap_err().contains("10.0.0.1 or 172.17.0.1"));
        assert!(new(&[], false).is_err());
    }

    #[test]
    fn existing_directory_keeps_its_address() {
        let earlier = Survey { last_user: LastUser::EarlierRelease, ..Survey::default() };
        assert_eq!(selected(&[PUBLIC, FIRST], true, &earlier).unwrap(), PUBLIC);
        for (last, expected) in
            [(PUBLIC, PUBLIC), (FIRST, FIRST), ("203.0.113.8", PUBLIC), ("10.0.0.2", FIRST), ("127.0.0.1", FIRST)]
        {
            let directory =
                Survey { last_user: LastUser::ThisRelease, address: last.parse().ok(), ..Survey::default() };
            assert_eq!(selected(&[PUBLIC, FIRST, "127.0.0.1"], true, &directory).unwrap(), expected, "{last}");
        }
        let private = Survey { last_user: LastUser::ThisRelease, address: FIRST.parse().ok(), ..Survey::default() };
        assert!(selected(&[PUBLIC], true, &private).unwrap_err().contains("previous address 10.0.0.1"));
    }

    #[test]
    fn http_accepts_several_addresses_or_none() {
        let http = |addr: &str, port| api_addresses(addr, port).unwrap();
        let tcp = |text: &str| Address::Tcp(text.parse().unwrap());
        assert_eq!(http("127.0.0.1 ::1", 80), [tcp("127.0.0.1:80"), tcp("[::1]:80")]);
        assert_eq!(http("[::]", 80), [tcp("[::]:80")]);
        assert!(api_addresses("[127.0.0.1]", 80).is_err());
        assert_eq!(
            http("127.0.0.1 unix:///run/l.sock", 80),
            [tcp("127.0.0.1:80"), Address::Unix("/run/l.sock".into())]
        );
        assert_eq!(http("127.0.0.1", -1), []);
        assert!(api_addresses("unix://", 80).unwrap_err().contains("unix:///path"));
    }

    #[test]
    fn socket_owner_is_parsed_from_name_or_id() {
        let permissions = |user: &str, group: &str, mode: &str| {
            let [user, group, mode] = [user, group, mode].map(|text| Some(text.to_owned()));
            let config =
                PartialConfig { socket_user: user, socket_group: group, socket_mode: mode, ..Default::default() };
            socket_permissions(&config)
        };
        let given = permissions("root", "7", "0660").unwrap();
        assert_eq!(given, SocketPermissions { user: Some(0), group: Some(7), mode: Some(0o660) });
        assert_eq!(permissions("", "", ""), Ok(SocketPermissions::default()));
        assert!(permissions("no such user", "", "").unwrap_err().contains("does not exist"));
        assert!(permissions("", "", "rw").unwrap_err().contains("an octal number"));
    }

    #[test]
    fn start_join_refuses_cloud_providers() {
        assert!(
            joinable(&Some(vec!["provider=aws tag_key=x".into()]))
                .unwrap_err()
                .contains("move the entry to retry_join")
        );
        assert_eq!(joinable(&Some(vec!["a".into(), "10.0.0.1:9".into()])).unwrap(), ["a", "10.0.0.1:9"]);
    }

    #[test]
    fn default_bind_address_has_the_advertised_family() {
        for (advertise, bind) in [("2001:db8::1", "::"), ("192.0.2.1", "0.0.0.0")] {
            let config = PartialConfig { advertise_addr: Some(advertise.into()), ..PartialConfig::default() };
            assert_eq!(PeerAddresses::of(&config, &Survey::default()).unwrap().bind.to_string(), bind);
        }
    }
}
