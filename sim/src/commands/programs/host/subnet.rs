//! Reserves loopback addresses, so that programs in parallel runs can listen on the same fixed port.

use std::io;
use std::net::Ipv4Addr;
use std::os::unix::net::UnixDatagram;
use std::sync::atomic::{AtomicU32, Ordering};

/// The number of subnets, from 127.64.0.0/24 to 127.127.255.0/24.
const SUBNETS: u32 = 64 << 8;

/// A /24 network that no other run on this machine uses.
#[derive(Debug)]
pub(in crate::programs) struct Subnet {
    octets: [u8; 2],
    /// An abstract socket named after the subnet. The kernel frees the name even if the simulator is killed.
    _reservation: UnixDatagram,
}

impl Subnet {
    pub(in crate::programs) fn reserve() -> io::Result<Self> {
        // A subnet is not reused at once, because closed connections keep their ports for a minute.
        static NEXT: AtomicU32 = AtomicU32::new(0);
        for _ in 0..SUBNETS {
            let number =
                std::process::id().wrapping_mul(251).wrapping_add(NEXT.fetch_add(1, Ordering::Relaxed)) % SUBNETS;
            match UnixDatagram::bind_addr(&super::platform::abstract_address(&format!("lictor-sim-subnet-{number}"))?) {
                Ok(socket) => {
                    return Ok(Self { octets: [64 + (number >> 8) as u8, number as u8], _reservation: socket });
                }
                Err(error) if error.kind() == io::ErrorKind::AddrInUse => {}
                Err(error) => return Err(error),
            }
        }
        Err(io::Error::other("all loopback subnets are in use"))
    }

    pub(in crate::programs) const fn ip(&self, last_octet: u8) -> Ipv4Addr {
        Ipv4Addr::new(127, self.octets[0], self.octets[1], last_octet)
    }
}
