//! An agent's host, and what the faults and the abusers are doing to it.

use std::cell::Cell;
use std::process::ExitCode;
use std::time::Duration;

use clap::Parser;
use lictor_agent::daemon;
use lictor_machine::{Hardware, Host};

use super::calm::Spells;
use crate::layout::CONFIG_DIRECTORY;
use crate::plan::Plan;

/// The longest time that a task waits for a processor.
pub(super) const MAX_STALL: Duration = Duration::from_millis(5);

pub(super) struct Agent {
    pub(super) number: usize,
    pub(super) name: String,
    pub(super) host: Host,
    pub(super) is_server: bool,
    /// The faults that stop the agent, or that keep it down.
    pub(super) outages: Spells,
    /// The graceful restarts, each until the new process is ready.
    pub(super) restarts: Spells,
    pub(super) pauses: Spells,
    pub(super) isolations: Spells,
    pub(super) full_disks: Spells,
    pub(super) short_io: Spells,
    /// The periods after a deletion in which the server's memory may hold the only copy of its data.
    pub(super) deletions: Spells,
    /// Those of the deletions that have taken the whole data directory.
    pub(super) lost_directories: Spells,
    /// The time by which the running process must have noticed the loss of its data directory, once it has passed.
    pub(super) knows_loss_since: Cell<Option<Duration>>,
    /// The abusers that may use up the memory for large responses.
    pub(super) slow_readers: Spells,
    /// The abusers that hold as many busy connections as they can get.
    pub(super) hoarders: Spells,
    /// The periods in which a check is judged beside many that hang.
    pub(super) hanging_checks: Spells,
    /// The time of the last reload that has lowered the connection limit.
    pub(super) limit_lowered_at: Cell<Option<Duration>>,
    /// The time from which the hoarders' connections date.
    pub(super) hoarded_since: Cell<Duration>,
    /// Whether the configuration has `recursors`, which lower the connection limit.
    pub(super) has_recursors: Cell<bool>,
    /// The time at which the last process started.
    pub(super) started_at: Cell<Duration>,
}

#[derive(Parser)]
struct CommandLine {
    #[command(flatten)]
    args: daemon::Args,
}

impl Agent {
    pub(super) fn create(number: usize, plan: &Plan) -> Self {
        let name = format!("n{}", number + 1);
        let hardware = Hardware {
            open_files: plan.driver.open_files,
            memory_mib: plan.driver.memory_mib,
            sync_time: Duration::from_micros(plan.driver.sync_us),
            stall_ppm: plan.driver.stall_ppm,
            max_stall: MAX_STALL,
        };
        Self {
            number,
            host: Host::add(&name, hardware),
            name,
            is_server: number < plan.servers,
            outages: Spells::default(),
            restarts: Spells::default(),
            pauses: Spells::default(),
            isolations: Spells::default(),
            full_disks: Spells::default(),
            short_io: Spells::default(),
            deletions: Spells::default(),
            lost_directories: Spells::default(),
            knows_loss_since: Cell::default(),
            slow_readers: Spells::default(),
            hoarders: Spells::default(),
            hanging_checks: Spells::default(),
            limit_lowered_at: Cell::default(),
            hoarded_since: Cell::default(),
            has_recursors: Cell::default(),
            started_at: Cell::default(),
        }
    }

    /// Runs `lictor agent -config-dir=…` on the host.
    pub(super) fn start(&self) {
        let option = format!("--config-dir={}", self.host.directory().join(CONFIG_DIRECTORY).display());
        self.started_at.set(lictor_machine::time::elapsed());
        self.host.start(move || {
            let code = daemon::run(CommandLine::parse_from(["agent", &option]).args, &[], || {});
            (0..=u8::MAX).find(|status| ExitCode::from(*status) == code).expect("an exit code should be a byte")
        });
        self.host.set_paused(self.pauses.is_active());
    }

    /// Returns whether a reload may have lowered the limit below the hoarders' connections, which never yield while
    /// they are busy.
    pub(super) fn is_overbooked_since(&self, start: Duration) -> bool {
        self.hoarders.has_held_since(start) && self.limit_lowered_at.get() >= Some(self.hoarded_since.get())
    }
}
