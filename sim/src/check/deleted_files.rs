//! Checks how a running server responds when another program deletes its files.
//!
//! | rule | guarantee |
//! |---|---|
//! | `disk/deleted-files-rewritten` | In the end, a restart would find the server's vote and log without the deleted files. |
//! | `disk/no-promise-without-files` | A server that knows of a loss does not lead, vote or acknowledge entries. |
//! | `disk/no-false-loss` | A server reports only files that were deleted. |

use lictor_core::file::Integrity;
use lictor_core::io::{FilesEvent, Notice};
use lictor_core::raft::{Message, MessageKind};
use lictor_core::rpc::{Body, Envelope};

use super::{CheckOutcome, Checker};
use crate::require;
use crate::world::event_log::name;
use crate::world::kernel::World;
use crate::world::kernel::disk::Disk;
use crate::world::kernel::host::recover;

/// The checker of deleted files.
#[derive(Debug)]
pub(crate) struct DeletedFiles;

impl Checker for DeletedFiles {
    fn handle_message(&mut self, world: &mut World, server: usize, envelope: &Envelope) -> CheckOutcome {
        let Body::Raft(Message { kind, .. }) = &envelope.body else { return Ok(()) };
        let is_harmless = matches!(kind, MessageKind::HeartbeatReply { .. } | MessageKind::TimeoutNow);
        let is_suspended = || world.agent(world.host_of[server]).is_some_and(|it| it.integrity() != Integrity::Intact);
        require!(
            is_harmless || !is_suspended(),
            "disk/no-promise-without-files",
            [Server(server), Disk],
            "{} knows that it has lost files, but sent {kind:?}",
            name(server)
        );
        Ok(())
    }

    fn handle_notice(&mut self, world: &mut World, host: usize, notice: &Notice) -> CheckOutcome {
        let Notice::Files(FilesEvent::Lost { files }) = notice else { return Ok(()) };
        require!(
            files.iter().all(|file| world.hosts[host].deleted.all.contains(file)),
            "disk/no-false-loss",
            [Host(host), Disk],
            "{} reports the loss of {files:?}, but not all of them were deleted",
            name(host)
        );
        Ok(())
    }

    fn check_convergence(&mut self, world: &mut World) -> CheckOutcome {
        for (number, host) in world.hosts.iter().enumerate().filter(|(_, host)| !host.deleted.hidden.is_empty()) {
            let state = |mut disk: Disk| recover(&mut disk).ok().map(|found| (found.log.hard_state, found.log.last()));
            let mut rest = host.disk.clone();
            host.deleted.hidden.iter().for_each(|file| rest.delete(file));
            require!(
                state(rest) == state(host.disk.clone()),
                "disk/deleted-files-rewritten",
                [Host(number), Disk],
                "a restart of {} would not find its state, because it still relies on the deleted files {:?}",
                name(number),
                host.deleted.hidden
            );
        }
        Ok(())
    }
}
