//! The stand-in for nix.

pub use nix::{cmsg_space, getsockopt_impl};

pub mod ifaddrs {
    use std::net::{Ipv4Addr, SocketAddrV4};

    pub use nix::ifaddrs::InterfaceAddress;
    use nix::net::if_::InterfaceFlags;

    pub fn getifaddrs() -> nix::Result<impl Iterator<Item = InterfaceAddress>> {
        let own = crate::kernel::world::with(|world| world.own_host().ip());
        let interfaces = [("lo", Ipv4Addr::LOCALHOST, [255, 0, 0, 0]), ("eth0", own, [255, 255, 255, 0])];
        Ok(interfaces.into_iter().map(|(name, ip, mask)| InterfaceAddress {
            interface_name: name.to_owned(),
            flags: InterfaceFlags::IFF_UP,
            address: Some(SocketAddrV4::new(ip, 0).into()),
            netmask: Some(SocketAddrV4::new(mask.into(), 0).into()),
            broadcast: None,
            destination: None,
        }))
    }
}

pub mod libc {
    pub use nix::libc::{IPPROTO_TCP, Ioctl, TCP_INFO, TIOCOUTQ, in_pktinfo, in6_pktinfo};
    // Only for the code that `getsockopt_impl!` generates, which the stand-in for `getsockopt` never calls.
    pub use nix::libc::{c_int, c_void, getsockopt};

    /// Stores the number of bytes that a connection's peer has not acknowledged. Any other request ends the run.
    ///
    /// # Safety
    /// `bytes` must be valid for a write.
    #[expect(unsafe_code, reason = "the original returns its result through a pointer")]
    pub unsafe fn ioctl(socket: c_int, request: Ioctl, bytes: *mut c_int) -> c_int {
        if request != TIOCOUTQ {
            crate::kernel::world::unsimulated("libc::ioctl");
        }
        let queued = crate::kernel::net::tcp::queued_bytes(socket).try_into().expect("a send buffer should be small");
        // SAFETY: the caller guarantees that the pointer is valid.
        unsafe { bytes.write(queued) };
        0
    }

    /// # Safety
    /// This function is safe, but has the signature of the original.
    #[expect(unsafe_code, reason = "the original is unsafe")]
    pub unsafe fn kill(_: i32, _: i32) -> i32 {
        crate::kernel::world::unsimulated("libc::kill")
    }
}

pub mod net {
    pub mod if_ {
        pub use nix::net::if_::InterfaceFlags;
    }
}

pub mod sys {
    pub mod socket {
        use std::io::{IoSlice, IoSliceMut};
        use std::net::SocketAddr;
        use std::os::fd::RawFd;

        use nix::Result;
        use nix::errno::Errno;
        pub use nix::sys::socket::{
            ControlMessage, ControlMessageOwned, GetSockOpt, MsgFlags, SockaddrStorage, sockopt,
        };

        use crate::kernel::net::{TcpStream, udp};

        pub struct RecvMsg<S> {
            pub bytes: usize,
            pub address: Option<S>,
        }

        impl<S> RecvMsg<S> {
            /// Returns no message. A host has one address, so a response always has the right source.
            pub const fn cmsgs(&self) -> Result<std::iter::Empty<ControlMessageOwned>> {
                Ok(std::iter::empty())
            }
        }

        pub const fn setsockopt<S, O: Copy, V>(_: &S, _: O, _: &V) -> Result<()> {
            Ok(())
        }

        /// Returns the first five fields of `TCP_INFO`, which is the only option that the agent reads.
        pub fn getsockopt<O: GetSockOpt<Val = [u8; 5]>>(stream: &TcpStream, _: O) -> Result<O::Val> {
            Ok(stream.0.tcp_counters())
        }

        pub fn recvmsg<S: From<SocketAddr>>(
            socket: RawFd,
            [buffer]: &mut [IoSliceMut<'_>; 1],
            _: Option<&mut [u8]>,
            _: MsgFlags,
        ) -> Result<RecvMsg<S>> {
            let (bytes, from) = udp::try_receive(socket, buffer).map_err(|_| Errno::EAGAIN)?;
            Ok(RecvMsg { bytes, address: Some(from.into()) })
        }

        pub fn sendmsg(
            socket: RawFd,
            [bytes]: &[IoSlice<'_>; 1],
            _: &[ControlMessage<'_>],
            _: MsgFlags,
            to: Option<&SockaddrStorage>,
        ) -> Result<usize> {
            let to = to.and_then(SockaddrStorage::as_sockaddr_in).ok_or(Errno::EDESTADDRREQ)?;
            let sent = udp::send_to(socket, bytes, SocketAddr::from(*to));
            sent.map_err(|error| error.raw_os_error().map_or(Errno::EIO, Errno::from_raw))
        }
    }
}

pub mod unistd {
    use nix::Result;
    use nix::unistd::{Gid, Uid};

    use crate::kernel::world::unsimulated;

    pub struct User {
        pub uid: Uid,
    }

    impl User {
        pub fn from_name(_: &str) -> Result<Option<Self>> {
            unsimulated("nix::unistd::User::from_name")
        }
    }

    pub struct Group {
        pub gid: Gid,
    }

    impl Group {
        pub fn from_name(_: &str) -> Result<Option<Self>> {
            unsimulated("nix::unistd::Group::from_name")
        }
    }
}
