//! The guests and invariants of one run.

use std::collections::BTreeSet;
use std::sync::Arc;

use lictor_client::Client;
use lictor_core::config::Config;
use lictor_core::time::Duration;

use crate::traffic::guest::{Change, Exit, Guest, Invariant, Program, When};
use crate::world::kernel::workload::Workload;
use crate::world::kernel::{CheckOutcome, World};

/// The maximum number of guests in a run.
const MAX_GUESTS: usize = 256;

/// Describes the guests of a run and the invariants that must hold.
///
/// [`Test`](super::Test) calls the setup function with a new `Sim` for every run. Any state that the function creates
/// therefore belongs to a single run.
#[derive(Debug, Default)]
pub struct Sim {
    pub(super) programs: Vec<Program>,
    pub(super) invariants: Vec<Invariant>,
    /// The keys that guest programs must write at least once. An invariant on a key would hold trivially if the key
    /// were never written.
    pub(super) expected_keys: BTreeSet<String>,
    /// Whether some invariant requires the guest programs to make progress after all faults have ended.
    pub(super) needs_progress: bool,
}

impl Sim {
    /// Adds `copies` guests, named `name-1`, `name-2`, and so on. Each guest runs `main` with a client that is
    /// connected to the guest's agent.
    ///
    /// `main` is called again whenever a guest restarts.
    ///
    /// # Panics
    /// Panics if `name` is already in use, or if the run would have more than 256 guests.
    pub fn guests<F>(&mut self, name: &str, copies: usize, main: impl Fn(Client) -> F + Send + Sync + 'static)
    where
        F: Future<Output: Exit> + Send + 'static,
    {
        self.guests_with(name, copies, move |guest| main(guest.client()));
    }

    /// Like [`guests`](Self::guests), but passes a [`Guest`] to `main`. The `Guest` provides the guest's name and log.
    /// On madsim, it also provides the guest's addresses.
    ///
    /// # Panics
    /// Panics if `name` is already in use, or if the run would have more than 256 guests.
    pub fn guests_with<F>(&mut self, name: &str, copies: usize, main: impl Fn(Guest) -> F + Send + Sync + 'static)
    where
        F: Future<Output: Exit> + Send + 'static,
    {
        assert!(copies <= MAX_GUESTS - self.programs.len(), "a test can have at most {MAX_GUESTS} guests");
        let main = Arc::new(main);
        for copy in 0..copies {
            let (name, main) = (format!("{name}-{}", copy + 1), Arc::clone(&main));
            assert!(self.programs.iter().all(|other| other.name != name), "two guests are named `{name}`");
            self.programs.push(Program::new(name, copy, move |guest| main(guest)));
        }
    }

    /// Allows a guest to keep returning errors after the faults have ended. Otherwise, its third such error fails the
    /// run. `name` is that of one guest, such as `worker-1`, or that of all copies, such as `worker`.
    ///
    /// # Panics
    /// Panics if no guest with this name has been added.
    pub fn may_keep_failing(&mut self, name: &str) {
        let is_named = |guest: &str| guest == name || guest.rsplit_once('-').is_some_and(|(base, _)| base == name);
        assert!(
            self.programs.iter().any(|program| is_named(&program.name)),
            "no guest is named `{name}`: add the guest first, or use one of {:?}",
            self.programs
        );
        for program in self.programs.iter_mut().filter(|program| is_named(&program.name)) {
            program.may_keep_failing = true;
        }
    }

    /// Requires that `key` holds a decimal integer, and that no write decreases the value.
    pub fn never_decreases(&mut self, key: &str) {
        self.expect(key, Invariant::monotonic(key, false));
    }

    /// Requires that `key` holds a decimal integer, and that every write increases the value.
    pub fn always_increases(&mut self, key: &str) {
        self.expect(key, Invariant::monotonic(key, true));
    }

    /// Requires that `key` changes only under a lock. A guest may change `key` only while one of the guest's sessions
    /// has locked the key `lock`.
    ///
    /// This does not apply to semaphores: the holder of a slot does not lock a shared key.
    pub fn written_under_lock(&mut self, key: &str, lock: &str) {
        self.expect(key, Invariant::needs_lock(key, lock));
    }

    /// Requires that a guest changes `key` after all faults have ended. This extends the default
    /// [recovery phase](super::Test::recovery_phase) to 90 seconds.
    pub fn keeps_changing(&mut self, key: &str) {
        self.needs_progress = true;
        self.invariants.push(Invariant::keeps_changing(key));
    }

    /// Calls `check` after each committed change of `key`, with all changes so far. The newest change is last. An error
    /// fails the run.
    pub fn check_history(&mut self, key: &str, check: impl FnMut(&[Change]) -> Result<(), String> + Send + 'static) {
        self.add_check(key, When::EveryChange, check);
    }

    /// Calls `check` at the end of the run, with all committed changes of `key`. An error fails the run.
    pub fn check_at_end(&mut self, key: &str, check: impl FnMut(&[Change]) -> Result<(), String> + Send + 'static) {
        self.add_check(key, When::End, check);
    }

    fn add_check(
        &mut self,
        key: &str,
        when: When,
        mut check: impl FnMut(&[Change]) -> Result<(), String> + Send + 'static,
    ) {
        let name = format!("check-{}", self.invariants.len() + 1);
        self.invariants.push(Invariant::new(&name, key, when, move |changes, _| check(changes)));
    }

    fn expect(&mut self, key: &str, invariant: Invariant) {
        self.expected_keys.insert(key.to_owned());
        self.invariants.push(invariant);
    }
}

/// A workload that configures the cluster and its checkers so that guest programs can use the whole API.
#[derive(Debug)]
pub(super) struct OpenCluster;

impl Workload for OpenCluster {
    fn name(&self) -> &'static str {
        "test"
    }

    /// Enables anti-entropy in the agent's configuration, so that services reach the catalog. Enabling it in the plan
    /// instead would also turn on a checker that rejects unexpected catalog entries.
    fn configure(&self, _: usize, config: &mut Config) {
        if config.local.sync_interval.is_zero() {
            config.local.sync_interval = Duration::from_secs(60);
        }
    }

    fn begin(&mut self, world: &mut World) -> CheckOutcome {
        world.record.model.has_repeated_values = true;
        Ok(())
    }
}
