//! Simulates a fault in which all servers lose the tails of their logs at once. Each server tries to rejoin as a new
//! server, but no cluster is left to join. An operator then recovers the cluster from the server with the most
//! up-to-date log.
//!
//! That server loses only its last log write, which contains nothing but the server's term. It must keep all committed
//! entries, because the simulator cannot verify a cluster that has lost acknowledged writes.

use lictor_core::file::FileOp;
use lictor_core::raft::{Configuration, Position, Server};
use lictor_core::recovery::{self, Failure, LogMark};
use lictor_core::state_file;
use lictor_core::time::Duration;
use serde_json::json;

use super::damage::mark_file;
use super::disk::Damage;
use super::host::{recover, server_of};
use super::trace::Mark;
use super::{CheckOutcome, World, log_event, log_fault};
use crate::world::event_log::Kind;
use crate::world::event_log::name;
use crate::{require, violation};

impl World {
    /// Cuts the power of all hosts and destroys the tail of every raft member's log. An operator then recovers the
    /// cluster.
    pub(crate) fn lose_ends(&mut self, damage: &dyn Damage, down: Duration) -> CheckOutcome {
        let Some(members) = self.undisputed_members().filter(|members| members.servers.len() > 1) else {
            self.skip_fault("lost_ends", "it needs several servers that agree on the raft configuration");
            return Ok(());
        };
        log_fault!(self, [], 0, "every server loses the tail of its log");
        self.lose_all_power(down)?;
        let hosts: Vec<usize> = members.servers.keys().map(|id| self.host_of[server_of(*id)]).collect();
        let (longest, last) = self.longest_log(&hosts)?;
        for host in hosts {
            if host != longest {
                let target = &mut self.hosts[host];
                let intact = target.disk.clone();
                damage.inflict(&mut target.disk, &mut target.disk_rng);
                // Undo damage that removes the start of the log, because that is not a lost tail.
                if matches!(recover(&mut target.disk), Err(why) if !why.can_rejoin()) {
                    target.disk = intact;
                }
            }
            let left = self.lose_last_write(host)?;
            require!(
                last.is_up_to_date_with(left),
                "disk/longest-log-survives",
                [Host(host), Disk],
                "the damaged log of {} ends at {left}, which is ahead of the log chosen for recovery (last entry \
                 {last})",
                name(host)
            );
            self.hosts[host].discard_persisted();
            self.stop_for_good(host)?;
            self.stats.damage.rejoined += 1;
            let server = self.new_server(host);
            self.hosts[host].rejoin_as_new_server(server);
        }
        // The hosts start as new servers and wait for a cluster that no longer exists.
        for host in 0..self.hosts.len() {
            self.start_host(host)?;
        }
        for host in 0..self.hosts.len() {
            self.stop_host(host, false)?;
        }
        self.recover_as_only_server(longest, last)
    }

    /// Returns the host with the most up-to-date log, and the last position in that log. An operator would choose this
    /// host for the recovery.
    fn longest_log(&mut self, hosts: &[usize]) -> Result<(usize, Position), String> {
        let mut longest = None;
        for host in hosts {
            let recovered = recover(&mut self.hosts[*host].disk).map_err(|why| {
                violation!("disk/recoverable", [Host(*host), Disk], "{} refuses to start: {why}", name(*host))
            })?;
            let last = recovered.log.last();
            if longest.is_none_or(|(_, other): (usize, Position)| !other.is_up_to_date_with(last)) {
                longest = Some((*host, last));
            }
        }
        longest.ok_or_else(|| violation!("raft/members-known", [], "the raft configuration has no servers"))
    }

    /// Simulates the loss of a host's last log write, and returns the last position in the log.
    ///
    /// The function moves the log mark one write past the end of the log, so that recovery reports a lost tail. If the
    /// tail is already lost, the mark is left unchanged.
    fn lose_last_write(&mut self, host: usize) -> Result<Position, String> {
        let disk = &mut self.hosts[host].disk;
        if let Err(Failure::LogLost { last, .. }) = recover(disk) {
            return Ok(last);
        }
        disk.delete(&mark_file());
        let log = recover(disk)
            .map_err(|why| {
                violation!("disk/recoverable", [Host(host), Disk], "{} refuses to start: {why}", name(host))
            })?
            .log;
        let mut extent = log.end.extent();
        extent.seq = extent.seq.next();
        let bytes = state_file::seal(&LogMark { extent, has_peers: true }).into();
        self.hosts[host].place_file(&FileOp::Write { file: mark_file(), offset: 0, bytes });
        match recover(&mut self.hosts[host].disk) {
            Err(Failure::LogLost { last, .. }) if last == log.last() => Ok(last),
            other => Err(violation!(
                "disk/lost-end-detected",
                [Host(host), Disk],
                "{} lost the last write of its log, but recovery did not report the loss correctly: {other:?}",
                name(host)
            )),
        }
    }

    /// Recovers a single-server cluster from the host's remaining log entries. `last` is the position of the last
    /// remaining entry.
    fn recover_as_only_server(&mut self, host: usize, last: Position) -> CheckOutcome {
        let target = &mut self.hosts[host];
        let (id, address, server) = (target.config.id, target.address(), target.server);
        let list = json!([{ "id": id.0, "address": address }]).to_string().into();
        target.place_file(&FileOp::Write { file: recovery::PEERS.to_owned(), offset: 0, bytes: list });
        let persisted = target.read_persisted().map_err(|why| {
            violation!(
                "disk/lost-end-accepted",
                [Server(server), Disk],
                "{} refuses to start from peers.json: {why}",
                name(server)
            )
        })?;
        let end = persisted.entries.last().map_or(persisted.base, lictor_core::raft::Entry::position);
        require!(
            end == last,
            "disk/lost-end-position",
            [Server(server), Disk],
            "{} should have recovered its log up to {last}, but the log ends at {end}",
            name(server)
        );
        let members = Configuration { servers: [(id, Server { address, voter: true })].into() };
        log_event!(
            self,
            Kind::Members,
            "{host} continues as server {server}, the only server in the cluster (last log entry {last})",
            host = name(host),
            server = name(server)
        );
        self.note(Mark::Replace, host as u64);
        self.record.raft.stopped(server, &persisted)?;
        self.record.raft.force(members);
        Ok(())
    }
}
