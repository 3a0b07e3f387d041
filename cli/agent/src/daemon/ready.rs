//! Writes the agent's addresses to the `-ready-file` once the agent can serve writes, and to the address file at once.

use std::future::pending;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use lictor_runtime::Handle;
use serde_json::{Value, json};
use tokio::time::{sleep, timeout};
use tracing::warn;

use crate::blocking::{self, unblock};
use crate::plan::Address;
use crate::registered::is_registered;
use crate::running::Running;
use crate::support::ready_file::{ADDRESS_FILE, ReadyFile, address_file};

/// The interval between readiness checks before `WARN_AFTER` has elapsed.
const FAST_POLL: Duration = Duration::from_millis(10);
/// How long the agent waits for readiness before it logs why it is not ready.
const WARN_AFTER: Duration = Duration::from_secs(30);
/// The interval between readiness checks after `WARN_AFTER` has passed.
const SLOW_POLL: Duration = Duration::from_millis(500);

/// Returns a future that writes the ready file once the agent is ready. The future completes only if the write fails,
/// and yields the error.
pub(super) fn publish(file: Option<ReadyFile>, running: &Running) -> impl Future<Output = String> + use<> {
    let task = file.map(|file| (file, content(running), running.handle()));
    async move {
        let Some((file, content, agent)) = task else { return pending().await };
        if timeout(WARN_AFTER, registered(&agent, FAST_POLL)).await.is_err() {
            warn!(
                "agent: cannot write the ready file yet, because the cluster has no leader or this node is not in the \
                 catalog. Run 'lictor status' to see whether there is a leader. If there is one, check that the \
                 agent's ACL token is allowed to register the node"
            );
            registered(&agent, SLOW_POLL).await;
        }
        match unblock(move || file.write(content)).await {
            Ok(()) => pending().await,
            Err(why) => why,
        }
    }
}

/// Writes the address file in the background, if the environment names one. The result holds the file once it is written.
pub(super) fn publish_addresses(running: &Running) -> Arc<OnceLock<ReadyFile>> {
    let written = Arc::new(OnceLock::new());
    let Some(path) = address_file() else { return written };

    let slot = Arc::clone(&written);
    let content = content(running);
    tokio::spawn(unblock(move || {
        match ReadyFile::prepare(path.clone()).and_then(|file| file.write(content).map(|()| file)) {
            Ok(file) => drop(slot.set(file)),
            // A container with a read-only root must still start.
            Err(_) => warn!(
                "agent: 'lictor ready' may not find this agent, because {} is not writable or is in use: change \
                 {ADDRESS_FILE}, or set it to an empty value",
                path.display()
            ),
        }
    }));
    written
}

/// Removes the ready file, if one is configured. Gives up after a timeout if the disk hangs.
pub(super) fn withdraw(file: Option<&ReadyFile>) {
    if let Some(file) = file.cloned() {
        blocking::run_with_timeout(move || file.remove());
    }
}

async fn registered(agent: &Handle, interval: Duration) {
    while !is_registered(agent).await {
        sleep(interval).await;
    }
}

fn content(running: &Running) -> Value {
    let view = running.handle().view();
    let first = |addresses: &[Address]| match addresses.iter().find_map(Address::tcp) {
        Some(address) => Some(connectable(address)),
        None => addresses.first().map(Address::to_string),
    };
    json!({
        "node": view.config().settings.node_name,
        "http": first(&running.addresses.http),
        "https": first(&running.addresses.https),
        "dns": running.dns_addresses.first().copied().map(connectable),
        "gossip": view.config().gossip.address.to_string(),
    })
}

/// Formats a listener's address so that a local client can connect to it. A wildcard address is replaced with the
/// loopback address.
pub(super) fn connectable(mut address: SocketAddr) -> String {
    if address.ip().is_unspecified() {
        address.set_ip(if address.is_ipv4() { Ipv4Addr::LOCALHOST.into() } else { Ipv6Addr::LOCALHOST.into() });
    }
    address.to_string()
}
