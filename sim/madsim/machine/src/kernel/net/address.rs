//! Converts text to socket addresses. Only `localhost` has an address, and any other name ends the run.

use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use crate::kernel::world;

/// A value that names a socket address.
pub trait ToSocketAddrs {
    /// Returns the address.
    ///
    /// # Errors
    /// Fails if the text is not an address.
    fn to_address(&self) -> io::Result<SocketAddr>;

    /// Returns the address as the only item of a list.
    ///
    /// # Errors
    /// Fails if the text is not an address.
    fn to_socket_addrs(&self) -> io::Result<std::iter::Once<SocketAddr>> {
        self.to_address().map(std::iter::once)
    }
}

impl ToSocketAddrs for SocketAddr {
    fn to_address(&self) -> io::Result<SocketAddr> {
        Ok(*self)
    }
}

impl ToSocketAddrs for (IpAddr, u16) {
    fn to_address(&self) -> io::Result<SocketAddr> {
        Ok((*self).into())
    }
}

impl ToSocketAddrs for (Ipv4Addr, u16) {
    fn to_address(&self) -> io::Result<SocketAddr> {
        Ok((*self).into())
    }
}

impl ToSocketAddrs for (&str, u16) {
    fn to_address(&self) -> io::Result<SocketAddr> {
        let (host, port) = *self;
        match host.parse::<IpAddr>() {
            Ok(ip) => Ok((ip, port).into()),
            Err(_) if host == "localhost" => Ok((Ipv4Addr::LOCALHOST, port).into()),
            Err(_) => world::unsimulated("the lookup of a host name"),
        }
    }
}

impl ToSocketAddrs for str {
    fn to_address(&self) -> io::Result<SocketAddr> {
        if let Ok(address) = self.parse() {
            return Ok(address);
        }
        let parts = self.rsplit_once(':').and_then(|(host, port)| Some((host, port.parse::<u16>().ok()?)));
        parts.ok_or(io::ErrorKind::InvalidInput)?.to_address()
    }
}

impl ToSocketAddrs for String {
    fn to_address(&self) -> io::Result<SocketAddr> {
        self.as_str().to_address()
    }
}

impl<T: ToSocketAddrs + ?Sized> ToSocketAddrs for &T {
    fn to_address(&self) -> io::Result<SocketAddr> {
        (**self).to_address()
    }
}
