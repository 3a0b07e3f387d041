//! The state after every entry of a log.

use std::sync::Arc;

use lictor_core::id::Index;
use lictor_core::store::history::Stamp;
use lictor_core::store::{Command, Store};

use crate::state::{Effect, State};

/// A log entry and its expected result.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct Step {
    /// The state after the entry.
    pub state: Arc<State>,
    /// The entry's command without its stamp, or `None` if the entry is internal to raft.
    pub command: Option<Command>,
    /// The command's time and author, if the leader recorded them for key history.
    pub stamp: Stamp,
    /// The command's reply and changes.
    pub effect: Effect,
}

/// The state after every entry of a log. Methods take log indexes, and clamp them to the known range.
#[derive(Debug)]
pub struct Timeline {
    /// The initial state, followed by one step per entry.
    steps: Vec<Step>,
    restores: Vec<Index>,
}

impl Default for Timeline {
    fn default() -> Self {
        Self::starting_from(State::default())
    }
}

impl Timeline {
    /// Creates a timeline whose first entry follows `state.applied`.
    pub fn starting_from(state: State) -> Self {
        Self { steps: vec![Step { state: Arc::new(state), ..Step::default() }], restores: Vec::new() }
    }

    /// Applies the next entry. `command` is `None` for an entry that is internal to raft.
    pub fn append(&mut self, command: Option<Command>) {
        let mut state = State::clone(self.latest());
        let mut effect = Effect::default();
        match &command {
            Some(command) => effect = state.apply_with(command, &|image| self.origin_of(image)),
            None => state.applied = state.applied.next(),
        }
        self.restores.extend(effect.is_restore.then_some(state.applied));
        let stamp = if let Some(Command::Stamped(stamped)) = &command { stamped.stamp } else { Stamp::default() };
        let command = command.map(|command| command.unstamped().upgraded());
        self.steps.push(Step { state: Arc::new(state), command, stamp, effect });
    }

    /// Appends an entry without a command that replaces the state, as the first entry after a bootstrap does.
    pub fn append_restored(&mut self, state: State) {
        let effect = Effect { keys: state.keys.keys().cloned().collect(), is_restore: true, ..Effect::default() };
        self.restores.push(state.applied);
        self.steps.push(Step { state: Arc::new(state), effect, ..Step::default() });
    }

    /// Returns the state from which an image was saved. If that state is unknown, loads the image's rows.
    fn origin_of(&self, image: &Store) -> State {
        let origin = self.at(image.index());
        let loaded = State::of(image);
        if origin.compare(image).is_err() {
            return loaded;
        }
        // A secondary datacenter leaves the replicated ACL records out of its images.
        let mut origin = State::clone(origin);
        origin.acl = loaded.acl;
        origin
    }

    fn position(&self, index: Index) -> usize {
        (index.0.saturating_sub(self.steps[0].state.applied.0) as usize).min(self.steps.len() - 1)
    }

    /// Returns the index of the last entry.
    pub fn applied(&self) -> Index {
        self.latest().applied
    }

    /// Returns the state after the last entry.
    pub fn latest(&self) -> &Arc<State> {
        &self.steps[self.steps.len() - 1].state
    }

    /// Returns the state after an entry.
    pub fn at(&self, index: Index) -> &Arc<State> {
        &self.step(index).state
    }

    /// Returns an entry.
    pub fn step(&self, index: Index) -> &Step {
        &self.steps[self.position(index)]
    }

    /// Returns the entries in `(after, until]`.
    pub fn steps(&self, after: Index, until: Index) -> &[Step] {
        self.steps.get(self.position(after) + 1..=self.position(until)).unwrap_or_default()
    }

    /// Returns the states at the indexes `low..=high`.
    pub fn states(&self, low: Index, high: Index) -> impl DoubleEndedIterator<Item = &Arc<State>> + Clone {
        self.steps.get(self.position(low)..=self.position(high)).unwrap_or_default().iter().map(|step| &step.state)
    }

    /// Returns the indexes of the entries that completed a restore.
    pub fn restores(&self) -> &[Index] {
        &self.restores
    }

    /// Returns whether a restore completed in `(after, until]`.
    pub fn restored_in(&self, after: Index, until: Index) -> bool {
        self.restores.iter().any(|index| after < *index && *index <= until)
    }

    /// Returns the index under which clients see an entry.
    pub fn visible(&self, index: Index) -> Index {
        self.at(index).index()
    }

    /// Returns the last entry that clients see at or before the index `visible`.
    pub fn log_index(&self, visible: Index) -> Index {
        self.steps[self.steps.partition_point(|step| step.state.index() <= visible).saturating_sub(1)].state.applied
    }
}
