//! A persistent B-tree of key logs, whose branches cache a summary of the logs below them.
//!
//! A read uses the summaries to skip whole branches, which `imbl::OrdMap` cannot do. A write only clears the caches on
//! its path, and the next read fills them again. The caches are not part of the state or of a snapshot.
//!
//! The caches also depend on the key-value table. They stay valid because every change to a key updates that key's log.
//!
//! Empty branches are removed, but sparse branches are not merged. The height is logarithmic in the number of
//! insertions.

use std::cmp::Reverse;
use std::ops::Bound::Excluded;
use std::ops::Range;
use std::sync::{Arc, OnceLock};

use super::key_log::KeyLog;
use super::tree_key::TreeKey;
use crate::api::kv::Key;
use crate::id::Index;
use crate::rules::acl::KeyRange;
use crate::state::store::kv::Table;

/// The maximum number of children of a branch.
const MAX_CHILDREN: usize = 32;

/// The maximum number of versions in a [timeline](Node::timeline). A higher limit leaves fewer timelines to merge for a
/// page, but more versions to sort again after a write.
const MAX_TIMELINE: usize = 4096;

/// An index after all others.
const NEVER: Index = Index(u64::MAX);

/// The logs of one prefix, sorted by key.
#[derive(Clone, Debug, Default)]
pub(super) struct LogTree(Arc<Branch>);

/// A subtree, which contains at least one log.
#[derive(Clone, Debug)]
pub(super) struct Node {
    /// The lowest key in the subtree.
    pub(super) first: TreeKey,
    content: Content,
}

#[derive(Clone, Debug)]
enum Content {
    Log(Arc<KeyLog>),
    Branch(Arc<Branch>),
}

#[derive(Debug, Default)]
struct Branch {
    /// The subtrees in key order. All have the same height.
    children: Vec<Node>,
    caches: Caches,
}

#[derive(Debug, Default)]
struct Caches {
    summary: OnceLock<Summary>,
    lifetime: OnceLock<Range<Index>>,
    timeline: OnceLock<Box<Timeline>>,
}

/// The index and the log of each version, sorted newest first and then by key.
pub(super) type Timeline = [(Index, Arc<KeyLog>)];

/// The totals and extremes of a set of logs.
#[derive(Clone, Copy, Debug)]
pub(super) struct Summary {
    pub(super) keys: usize,
    pub(super) bytes: u64,
    /// The highest [floor](KeyLog::floor).
    pub(super) floor: Index,
    /// The index of the last change or purge.
    pub(super) last_event: Index,
    versions: usize,
    /// The index of the oldest version.
    pub(super) oldest: Index,
    /// The index of the newest version.
    pub(super) newest: Index,
}

impl Summary {
    const EMPTY: Self =
        Self { keys: 0, bytes: 0, floor: Index(0), last_event: Index(0), versions: 0, oldest: NEVER, newest: Index(0) };

    fn of_log(log: &KeyLog, table: &Table) -> Self {
        let base = log.index_of(table, 0);
        Self {
            keys: 1,
            bytes: log.size(),
            floor: log.floor(),
            last_event: log.newest(),
            versions: log.len() + usize::from(base.is_some()),
            oldest: base.or_else(|| log.index_of(table, log.len().min(1))).unwrap_or(NEVER),
            newest: log.index_of(table, log.len()).unwrap_or_default(),
        }
    }

    /// Returns the summary of all logs in `nodes`.
    pub(super) fn of<'a>(nodes: impl IntoIterator<Item = &'a Node>, table: &Table) -> Self {
        nodes.into_iter().map(|node| node.summary(table)).fold(Self::EMPTY, |all, one| Self {
            keys: all.keys + one.keys,
            bytes: all.bytes + one.bytes,
            floor: all.floor.max(one.floor),
            last_event: all.last_event.max(one.last_event),
            versions: all.versions + one.versions,
            oldest: all.oldest.min(one.oldest),
            newest: all.newest.max(one.newest),
        })
    }
}

impl LogTree {
    pub(super) fn get(&self, key: &[u8]) -> Option<&KeyLog> {
        let mut branch = &self.0;
        loop {
            let child = &branch.children[branch.count_up_to(key).checked_sub(1)?];
            match &child.content {
                Content::Log(log) => return (*child.first == *key).then_some(log),
                Content::Branch(below) => branch = below,
            }
        }
    }

    /// Modifies the log of a key, starting from an empty log if the key has none. Removes the log if it ends up empty.
    pub(super) fn update(&mut self, key: &[u8], change: impl FnOnce(&TreeKey, &mut KeyLog)) {
        let root = Arc::make_mut(&mut self.0);
        if let Some(upper) = root.update(key, change) {
            root.children = vec![Node::of_children(std::mem::take(&mut root.children)), upper];
        }
        while let [Node { content: Content::Branch(only), .. }] = &self.0.children[..] {
            self.0 = Arc::clone(only);
        }
    }

    /// Returns the largest subtrees that lie within `range`, in key order.
    pub(super) fn cover(&self, range: &KeyRange) -> Vec<&Node> {
        let mut nodes = Vec::new();
        cover(&self.0.children, range, &mut nodes);
        nodes
    }

    /// Returns the logs in `range`, in key order.
    pub(super) fn range<'a>(&'a self, range: &KeyRange) -> impl Iterator<Item = &'a KeyLog> + use<'a> {
        walk(self.cover(range), |_| true).filter_map(|node| node.log().map(Arc::as_ref))
    }
}

fn cover<'a>(children: &'a [Node], range: &KeyRange, nodes: &mut Vec<&'a Node>) {
    let start = children.partition_point(|child| *child.first <= *range.start).saturating_sub(1);
    let end = children.partition_point(|child| range.ends_after(&child.first));
    for (position, child) in children.iter().enumerate().take(end).skip(start) {
        if *child.first >= *range.start && (position + 1 < end || range.ends_after(child.last())) {
            nodes.push(child);
        } else {
            cover(child.children(), range, nodes);
        }
    }
}

/// Traverses `nodes` in key order. Yields each log, and each branch for which `enters` is false in place of its logs.
pub(super) fn walk(mut nodes: Vec<&Node>, enters: impl Fn(&Node) -> bool) -> impl Iterator<Item = &Node> {
    nodes.reverse();
    std::iter::from_fn(move || {
        loop {
            let node = nodes.pop()?;
            if node.log().is_some() || !enters(node) {
                return Some(node);
            }
            nodes.extend(node.children().iter().rev());
        }
    })
}

/// Two trees are equal if they hold the same logs, regardless of their shapes.
impl PartialEq for LogTree {
    fn eq(&self, other: &Self) -> bool {
        let all = KeyRange::of_prefix(&[]);
        self.range(&all).eq(other.range(&all))
    }
}

impl Eq for LogTree {}

/// Omits the caches, because a branch is cloned only to be modified.
impl Clone for Branch {
    fn clone(&self) -> Self {
        Self { children: self.children.clone(), caches: Caches::default() }
    }
}

impl Branch {
    /// Returns the number of children that start at or before `key`.
    fn count_up_to(&self, key: &[u8]) -> usize {
        self.children.partition_point(|child| *child.first <= *key)
    }

    /// Modifies the log of a key. If the branch overflows, splits off and returns its upper half.
    fn update(&mut self, key: &[u8], change: impl FnOnce(&TreeKey, &mut KeyLog)) -> Option<Node> {
        self.caches = Caches::default();
        let count = self.count_up_to(key);
        let mut position = count.saturating_sub(1);
        if self.children.get(position).is_none_or(|child| child.log().is_some() && *child.first != *key) {
            let content = Content::Log(Arc::new(KeyLog::new(Key::copy_from_slice(key))));
            position = count;
            self.children.insert(position, Node { first: TreeKey::new(key), content });
        }
        let Node { first, content } = &mut self.children[position];
        let (is_empty, upper) = match content {
            Content::Log(log) => {
                change(first, Arc::make_mut(log));
                (log.oldest().is_none(), None)
            }
            Content::Branch(branch) => {
                let upper = Arc::make_mut(branch).update(key, change);
                if let Some(lowest) = branch.children.first() {
                    first.clone_from(&lowest.first);
                }
                (branch.children.is_empty(), upper)
            }
        };
        if is_empty {
            self.children.remove(position);
            self.children.shrink_to(self.children.len().next_power_of_two() * 2);
        } else if let Some(upper) = upper {
            self.children.insert(position + 1, upper);
        }
        (self.children.len() > MAX_CHILDREN).then(|| {
            let upper = self.children.split_off(MAX_CHILDREN / 2);
            self.children.shrink_to_fit();
            Node::of_children(upper)
        })
    }
}

#[cfg(test)]
thread_local! {
    /// The number of nodes that this thread has visited, with which tests measure the cost of a read.
    pub(super) static VISITED: std::cell::Cell<usize> = const { std::cell::Cell::new(0) };
}

impl Node {
    fn of_children(children: Vec<Self>) -> Self {
        let first = children[0].first.clone();
        Self { first, content: Content::Branch(Arc::new(Branch { children, caches: Caches::default() })) }
    }

    /// Returns the node's log, or `None` for a branch.
    pub(super) const fn log(&self) -> Option<&Arc<KeyLog>> {
        match &self.content {
            Content::Log(log) => Some(log),
            Content::Branch(_) => None,
        }
    }

    pub(super) fn children(&self) -> &[Self] {
        let Content::Branch(branch) = &self.content else { return &[] };
        #[cfg(test)]
        VISITED.set(VISITED.get() + branch.children.len());
        &branch.children
    }

    fn first_log(&self) -> &KeyLog {
        match &self.content {
            Content::Log(log) => log,
            Content::Branch(branch) => branch.children[0].first_log(),
        }
    }

    /// Returns the highest key in the subtree.
    pub(super) fn last(&self) -> &[u8] {
        match &self.content {
            Content::Log(_) => &self.first,
            Content::Branch(branch) => branch.children[branch.children.len() - 1].last(),
        }
    }

    pub(super) fn summary(&self, table: &Table) -> Summary {
        match &self.content {
            Content::Log(log) => Summary::of_log(log, table),
            Content::Branch(branch) => *branch.caches.summary.get_or_init(|| Summary::of(self.children(), table)),
        }
    }

    /// Returns the versions of a branch in listing order. Returns `None` for a log, or if there are too many versions.
    pub(super) fn timeline(&self, table: &Table) -> Option<&Timeline> {
        let Content::Branch(branch) = &self.content else { return None };
        let count = self.summary(table).versions;
        let build = || {
            let mut versions = Vec::with_capacity(count);
            for log in walk(vec![self], |_| true).filter_map(Self::log) {
                let indexes = (0..=log.len()).filter_map(|number| log.index_of(table, number));
                versions.extend(indexes.map(|index| (index, Arc::clone(log))));
            }
            // The sort is stable, so versions with the same index stay in key order.
            versions.sort_by_key(|(index, _)| Reverse(*index));
            versions.into_boxed_slice()
        };
        (count <= MAX_TIMELINE).then(|| &**branch.caches.timeline.get_or_init(build))
    }

    /// Returns false only if no key in the subtree has changed after `from` and up to `to`.
    pub(super) fn may_have_changed(&self, table: &Table, from: Index, to: Index) -> bool {
        let Summary { oldest, newest, .. } = self.summary(table);
        if newest <= from || to < oldest {
            return false;
        }
        let has_change = |timeline: &Timeline| {
            timeline.get(timeline.partition_point(|(index, _)| *index > to)).is_some_and(|(index, _)| *index > from)
        };
        newest <= to || from < oldest || self.timeline(table).is_none_or(has_change)
    }

    /// Returns false only if no key from the subtree's first key to its last key existed at `index`. This includes the
    /// keys that have no log.
    pub(super) fn may_have_existed(&self, table: &Table, index: Index) -> bool {
        // The first key usually decides, which saves filling the cache.
        self.first_log().lifetime(table).contains(&index) || self.lifetime(table).contains(&index)
    }

    fn lifetime(&self, table: &Table) -> Range<Index> {
        let Content::Branch(branch) = &self.content else { return self.first_log().lifetime(table) };
        let build = || {
            // A key without a log has existed throughout the retained history.
            let encloses_key =
                |pair: &[Self]| table.rows_between(Excluded(pair[0].last()), Excluded(&pair[1].first)).next().is_some();
            if self.children().windows(2).any(encloses_key) {
                return Index(0)..NEVER;
            }
            let lifetimes = branch.children.iter().map(|child| child.lifetime(table)).filter(|it| !it.is_empty());
            lifetimes.reduce(|all, one| all.start.min(one.start)..all.end.max(one.end)).unwrap_or_default()
        };
        branch.caches.lifetime.get_or_init(build).clone()
    }
}
