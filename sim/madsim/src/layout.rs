//! The addresses, files and secrets of the simulated cluster. The secrets protect nothing real.

use std::net::{Ipv4Addr, SocketAddrV4};

/// The address of the simulated application. Its host is the first that a run adds.
pub(crate) const APPLICATION: SocketAddrV4 = SocketAddrV4::new(Ipv4Addr::new(10, 0, 0, 1), 80);

pub(crate) const HTTP_PORT: u16 = 8500;
pub(crate) const HTTPS_PORT: u16 = 8501;
pub(crate) const DNS_PORT: u16 = 8600;

pub(crate) const GOSSIP_KEY: &str = "c2ltdWxhdGVkIGdvc3NpcCBrZXksIDMyIGJ5dGVzISE=";

/// The token of the operator and the agents, and the narrow token of the clients.
pub(crate) const MANAGEMENT_TOKEN: &str = "00000000-0000-4000-8000-00000000aaaa";
pub(crate) const CLIENT_TOKEN: &str = "00000000-0000-4000-8000-00000000cccc";

// The following paths are relative to a host's directory.
pub(crate) const CONFIG_DIRECTORY: &str = "etc";
/// The file with a plan's `settings`, whose name sorts last.
pub(crate) const SETTINGS_FILE: &str = "etc/the-plan.json";
pub(crate) const DATA_DIRECTORY: &str = "data";
pub(crate) const BACKUP_DIRECTORY: &str = "backups";
pub(crate) const LOG_DIRECTORY: &str = "log";
pub(crate) const LOG_FILE: &str = "log/lictor.log";
pub(crate) const PID_FILE: &str = "lictor.pid";
pub(crate) const CA_DIRECTORY: &str = "ca";
pub(crate) const CA_FILE: &str = "ca/ca.pem";
pub(crate) const CERT_FILE: &str = "cert.pem";
pub(crate) const KEY_FILE: &str = "key.pem";
