//! Holds the prefixes with history, and defers the work of recording changes.
//!
//! Adding a change to the trees of a [`Tracked`] prefix takes almost as long as the write itself, and history is rarely
//! read. [`Prefixes::record`] therefore only appends the change to a list. The state before the listed changes is
//! called the *checkpoint*. When the list is full, a background task applies the list to the checkpoint, which builds
//! the next checkpoint. A read replays any changes that have not been applied yet.
//!
//! Building a checkpoint only fills a cache. The contents of history never depend on whether, when or on which thread a
//! checkpoint was built.

use std::fmt;
use std::panic::UnwindSafe;
use std::sync::{Arc, LazyLock, OnceLock};

use super::age::Ageing;
use super::key_log::Change;
use super::tracked::Tracked;
use super::tree_key::TreeKey;
use crate::api::history::Settings;
use crate::api::kv::Key;
use crate::state::store::size::Count;
use crate::time::Duration;

/// The maximum number of changes that are buffered before the next checkpoint is built. A read must replay the buffered
/// changes, and this limit keeps the replay within a few tens of milliseconds.
const MAX_CHANGES: usize = 16_384;

/// The maximum total size of the changes that are waiting to be added to the key history. Memory use can exceed the
/// per-prefix size limits by at most this amount.
const MAX_BYTES: u64 = 8 << 20;

/// The key prefixes for which history is enabled, sorted bytewise.
///
/// Invariant: at least one of `current` and `deferred` is set.
#[derive(Clone, Debug)]
pub(super) struct Prefixes {
    /// The current state, if it has been built since the last change.
    current: OnceLock<Vec<Tracked>>,
    /// The checkpoint and later changes from which `current` is built on demand. This field is set only if the last
    /// change came from [`record`](Self::record).
    deferred: Option<Deferred>,
    /// The prefixes whose history was discarded because the last command changed too many keys, which happens only
    /// before protocol 15. This report to the agent is not part of the replicated state.
    pub(super) overflowed: Vec<Key>,
}

/// A checkpoint and the changes after it.
#[derive(Clone, Debug)]
struct Deferred {
    /// Each prefix with its retention limits.
    outline: Arc<[(Key, Settings)]>,
    ageing: Option<Ageing>,
    checkpoint: Checkpoint,
    /// Whether the checkpoint is new, meaning that [`Prefixes::take_checkpoint`] has not returned it yet.
    is_new: bool,
    changes: Changes,
    /// An upper bound for the size of the checkpoint.
    checkpoint_bytes: u64,
}

/// A point-in-time copy of the key history for all tracked prefixes. The copy is built lazily on first use, and is
/// shared between clones.
#[derive(Clone)]
pub(crate) struct Checkpoint(Arc<LazyLock<Vec<Tracked>, Build>>);

type Build = Box<dyn FnOnce() -> Vec<Tracked> + Send + UnwindSafe>;

impl Checkpoint {
    fn new(build: impl FnOnce() -> Vec<Tracked> + Send + UnwindSafe + 'static) -> Self {
        Self(Arc::new(LazyLock::new(Box::new(build))))
    }

    /// Builds the checkpoint if it has not been built yet. If another thread is already building it, waits for that
    /// thread.
    pub(crate) fn build(&self) {
        LazyLock::force(&self.0);
    }

    /// Replays `changes` on top of the checkpoint, and returns the resulting state.
    fn replay(&self, changes: &Changes) -> Vec<Tracked> {
        let mut prefixes = self.0.to_vec();
        let newest_first = std::iter::successors(changes.newest.0.as_deref(), |link| link.earlier.0.as_deref());
        let mut by_prefix = vec![Vec::new(); prefixes.len()];
        for recorded in newest_first {
            by_prefix[recorded.position].push((&recorded.key, &recorded.change));
        }
        for (tracked, mut changes) in prefixes.iter_mut().zip(by_prefix).filter(|(_, changes)| !changes.is_empty()) {
            changes.reverse();
            tracked.record_all(&changes);
        }
        prefixes
    }
}

impl fmt::Debug for Checkpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Checkpoint")
    }
}

/// A list of changes with an O(1) clone.
#[derive(Clone, Default)]
struct Changes {
    newest: Link,
    count: usize,
    bytes: u64,
    /// An upper bound for the growth of history by these changes.
    growth: u64,
}

#[derive(Clone, Default)]
struct Link(Option<Arc<Recorded>>);

struct Recorded {
    /// The position of the key's prefix in the list of history-enabled prefixes.
    position: usize,
    key: TreeKey,
    change: Change,
    earlier: Link,
}

impl Changes {
    fn push(&mut self, position: usize, key: &[u8], change: Change) {
        self.count += 1;
        self.growth += change.growth_bound(key);
        self.bytes += change.size() + key.len() as u64;
        let earlier = std::mem::take(&mut self.newest);
        self.newest = Link(Some(Arc::new(Recorded { position, key: TreeKey::new(key), change, earlier })));
    }
}

impl fmt::Debug for Changes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} changes", self.count)
    }
}

/// Frees the list in a loop, because recursion would overflow the stack.
impl Drop for Link {
    fn drop(&mut self) {
        while let Some(mut recorded) = self.0.take().and_then(Arc::into_inner) {
            self.0 = recorded.earlier.0.take();
        }
    }
}

impl Prefixes {
    /// Returns the prefixes for which key history is enabled, with their histories. If [`record`](Self::record) has
    /// deferred any changes since the last call, applies those changes first.
    pub(super) fn get(&self) -> &[Tracked] {
        self.current.get_or_init(|| {
            let deferred = self.deferred.as_ref().expect("a state that is not built is deferred");
            deferred.checkpoint.replay(&deferred.changes)
        })
    }

    /// Returns mutable access to the tracked prefixes. Also drops the checkpoint (an older copy of the history), so
    /// that a purged value cannot survive in it.
    pub(super) fn get_mut(&mut self) -> &mut Vec<Tracked> {
        self.get();
        self.deferred = None;
        self.current.get_mut().expect("`get` has built the state")
    }

    /// Returns whether the next [`get`](Self::get) must replay changes.
    pub(super) fn is_deferred(&self) -> bool {
        self.current.get().is_none()
    }

    pub(super) fn size(&self, count: Count) -> u64 {
        size_of_all(self.get(), count)
    }

    /// Returns an upper bound for the size without replaying the deferred changes.
    pub(super) fn size_bound(&self) -> u64 {
        match &self.deferred {
            Some(deferred) if self.is_deferred() => deferred.checkpoint_bytes + deferred.changes.growth,
            _ => self.size(Count::Counter),
        }
    }

    /// Returns the number of prefixes.
    pub(super) fn count(&self) -> usize {
        self.deferred.as_ref().map_or_else(|| self.get().len(), |deferred| deferred.outline.len())
    }

    /// Returns the prefix at a position.
    pub(super) fn name(&self, position: usize) -> &Key {
        self.deferred.as_ref().map_or_else(|| &self.get()[position].prefix, |deferred| &deferred.outline[position].0)
    }

    /// Returns the size limit of the prefix at a position.
    pub(super) fn max_bytes(&self, position: usize) -> u64 {
        let deferred = self.deferred.as_ref();
        deferred.map_or_else(|| self.get()[position].settings, |deferred| deferred.outline[position].1).max_bytes
    }

    /// Returns the position of the tracked prefix that `name` starts with. `name` can be a key or another prefix.
    pub(super) fn position(&self, name: &[u8]) -> Option<usize> {
        let after = match &self.deferred {
            Some(deferred) => deferred.outline.partition_point(|(prefix, _)| **prefix <= *name),
            None => self.get().partition_point(|tracked| *tracked.prefix <= *name),
        };
        after.checked_sub(1).filter(|position| name.starts_with(self.name(*position)))
    }

    /// Returns when changes may expire, or `None` if none can. The summary is exact after
    /// [`get_mut`](Self::get_mut). After [`record`](Self::record) it is only a lower bound, because the version or size
    /// limit may have discarded the oldest change already.
    pub(super) fn ageing(&self) -> Option<Ageing> {
        match &self.deferred {
            Some(deferred) => deferred.ageing,
            None => self.get().iter().filter_map(Ageing::of).reduce(Ageing::merge),
        }
    }

    /// Records a change to a key. `position` identifies the key's prefix.
    pub(super) fn record(&mut self, position: usize, key: &[u8], change: Change) {
        if !self.is_deferred() {
            self.defer();
        }
        let deferred = self.deferred.as_mut().expect("a state that is not built is deferred");
        let max_age = deferred.outline[position].1.max_age;
        let wall_deadline = change.event.stamp.time.unwrap_or_default().saturating_add(max_age);
        let ageing = Ageing { max_age, deadline: Duration::MAX, wall_deadline };
        deferred.ageing = Some(deferred.ageing.map_or(ageing, |known| known.merge(ageing)));
        deferred.changes.push(position, key, change);
        if deferred.changes.count >= MAX_CHANGES || deferred.changes.bytes >= MAX_BYTES {
            // Build the previous checkpoint, so that unbuilt checkpoints cannot pile up. Normally a background task has
            // already built it.
            deferred.checkpoint.build();
            deferred.checkpoint_bytes = size_of_all(&deferred.checkpoint.0, Count::Counter) + deferred.changes.growth;
            let (previous, changes) = (deferred.checkpoint.clone(), std::mem::take(&mut deferred.changes));
            deferred.checkpoint = Checkpoint::new(move || previous.replay(&changes));
            deferred.is_new = true;
        }
    }

    /// Switches to deferring changes. The current state becomes a checkpoint, and later changes are queued instead of
    /// being applied to it.
    fn defer(&mut self) {
        let ageing = self.ageing();
        let built = self.current.take().expect("the state is built");
        let outline = built.iter().map(|tracked| (tracked.prefix.clone(), tracked.settings)).collect();
        let checkpoint_bytes = size_of_all(&built, Count::Counter);
        let checkpoint = Checkpoint::new(move || built);
        self.deferred = Some(Deferred {
            outline,
            ageing,
            checkpoint,
            is_new: false,
            changes: Changes::default(),
            checkpoint_bytes,
        });
    }

    /// Returns a new checkpoint of key history for a background task to build. Returns `None` if there is no
    /// checkpoint, or if an earlier call has already returned it.
    pub(super) fn take_checkpoint(&mut self) -> Option<Checkpoint> {
        let deferred = self.deferred.as_mut()?;
        std::mem::take(&mut deferred.is_new).then(|| deferred.checkpoint.clone())
    }
}

fn size_of_all(prefixes: &[Tracked], count: Count) -> u64 {
    prefixes.iter().map(|tracked| tracked.size(count)).sum()
}

impl From<Vec<Tracked>> for Prefixes {
    fn from(prefixes: Vec<Tracked>) -> Self {
        Self { current: prefixes.into(), deferred: None, overflowed: Vec::new() }
    }
}

impl Default for Prefixes {
    fn default() -> Self {
        Vec::new().into()
    }
}

impl PartialEq for Prefixes {
    fn eq(&self, other: &Self) -> bool {
        self.get() == other.get()
    }
}

impl Eq for Prefixes {}
