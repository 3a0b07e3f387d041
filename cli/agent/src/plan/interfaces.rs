//! Lists the addresses of this machine's network interfaces.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};

use lictor_core::gossip::is_private;
use nix::ifaddrs::getifaddrs;
use nix::net::if_::InterfaceFlags;
use nix::sys::socket::SockaddrStorage;

/// An address of one of this machine's network interfaces.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct InterfaceAddress {
    pub(super) interface: String,
    pub(super) address: IpAddr,
    /// The length of the network prefix in bits.
    pub(super) prefix: u8,
    pub(super) is_up: bool,
    /// Whether the default route uses this address.
    pub(super) is_default: bool,
}

/// Returns the addresses of this machine.
pub(super) fn addresses() -> Vec<InterfaceAddress> {
    let default =
        [default_route_address(Ipv4Addr::UNSPECIFIED.into()), default_route_address(Ipv6Addr::UNSPECIFIED.into())];
    let ip = |address: &SockaddrStorage| {
        let v4 = address.as_sockaddr_in().map(|address| IpAddr::from(address.ip()));
        v4.or_else(|| address.as_sockaddr_in6().map(|address| address.ip().into()))
    };
    let found = getifaddrs().into_iter().flatten().filter_map(|found| {
        let address = ip(found.address.as_ref()?)?;
        let prefix = match found.netmask.as_ref().and_then(ip) {
            Some(IpAddr::V4(mask)) => mask.to_bits().count_ones(),
            Some(IpAddr::V6(mask)) => mask.to_bits().count_ones(),
            None => 0,
        };
        Some(InterfaceAddress {
            interface: found.interface_name,
            address,
            prefix: u8::try_from(prefix).unwrap_or_default(),
            is_up: found.flags.contains(InterfaceFlags::IFF_UP),
            is_default: default.contains(&Some(address)),
        })
    });
    found.collect()
}

/// Returns the source address of the default route. This function finds it by connecting a UDP socket to an address
/// from a reserved documentation range. No packet is sent.
pub(super) fn default_route_address(bind: IpAddr) -> Option<IpAddr> {
    let target = if bind.is_ipv4() { "192.0.2.1:9" } else { "[2001:db8::1]:9" };
    let socket = UdpSocket::bind(SocketAddr::new(bind, 0)).ok()?;
    socket.connect(target).ok()?;
    socket.local_addr().ok().map(|address| address.ip()).filter(|ip| !ip.is_unspecified())
}

/// Returns the distinct private addresses of the interfaces that are up, in the address family of `bind`.
pub(super) fn private_addresses(mut all: Vec<InterfaceAddress>, bind: IpAddr) -> Vec<IpAddr> {
    all.retain(|found| found.is_up && is_private(found.address) && found.address.is_ipv4() == bind.is_ipv4());

    // Several machines often share a virtual address on their loopback interfaces, so such an address is the last resort.
    let is_external =
        |found: &InterfaceAddress| !matches!(&*found.interface, "lo" | "lo0") && !found.interface.starts_with("lo:");
    if all.iter().any(is_external) {
        all.retain(is_external);
    }

    let mut private: Vec<_> = all.into_iter().map(|found| found.address).collect();
    private.sort_unstable();
    private.dedup();
    private
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_usable_private_addresses_are_listed() {
        let machine = [
            ("lo", "127.0.0.1"),
            ("lo", "10.9.9.9"),
            ("eth0", "203.0.113.7"),
            ("eth0", "10.0.0.2"),
            ("eth0", "fd00::2"),
            ("eth0", "fe80::2"),
            ("tun0", "10.0.0.2"),
            ("down", "192.168.0.2"),
        ]
        .map(|(interface, address)| InterfaceAddress {
            interface: interface.to_owned(),
            address: address.parse().unwrap(),
            prefix: 24,
            is_up: interface != "down",
            is_default: false,
        });
        let ip = |text: &str| text.parse::<IpAddr>().unwrap();

        assert_eq!(private_addresses(machine.to_vec(), ip("0.0.0.0")), [ip("10.0.0.2")]);
        assert_eq!(private_addresses(machine.to_vec(), ip("::")), [ip("fd00::2")]);
        assert_eq!(private_addresses(machine[..2].to_vec(), ip("0.0.0.0")), [ip("10.9.9.9")]);
    }
}
