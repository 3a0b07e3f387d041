//! Coverage marks for branches that simulations should reach. If no simulation seed reaches a branch, the simulator's
//! checkers never test that branch.
//!
//! Put [`reached!`](crate::reached) in a rarely taken branch, with a sentence that describes the branch:
//!
//! ```
//! # let is_cut_off = true;
//! if is_cut_off {
//!     lictor_base::reached!("a follower truncates entries of a former leader");
//! }
//! assert!(lictor_base::reach::marks()["a follower truncates entries of a former leader"]);
//! ```
//!
//! A mark costs two memory loads and does not affect the engine's behavior. The simulator [observes](observe) marks, so
//! that it can inject a fault at the moment when an agent takes the branch.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};

#[doc(hidden)]
pub use linkme;

/// Whether any thread has called [`observe`]. Until then, marks skip the thread-local list.
static IS_OBSERVED: AtomicBool = AtomicBool::new(false);

thread_local! {
    /// The marks that this thread has reached during the current call of [`observe`].
    static OBSERVED: RefCell<Option<Vec<&'static str>>> = const { RefCell::new(None) };
}

/// A marked branch.
#[doc(hidden)]
#[derive(Debug)]
pub struct Mark {
    name: &'static str,
    reached: AtomicBool,
}

impl Mark {
    #[must_use]
    pub const fn new(name: &'static str) -> Self {
        Self { name, reached: AtomicBool::new(false) }
    }

    #[inline]
    pub fn reach(&self) {
        // Load before storing, so that threads do not contend for the cache line once the flag is set.
        if !self.reached.load(Ordering::Relaxed) {
            self.reached.store(true, Ordering::Relaxed);
        }
        if IS_OBSERVED.load(Ordering::Relaxed) {
            self.report();
        }
    }

    #[cold]
    fn report(&self) {
        OBSERVED.with_borrow_mut(|observed| observed.iter_mut().for_each(|names| names.push(self.name)));
    }
}

/// All coverage marks (uses of `reached!`) in the program, collected by the linker.
#[doc(hidden)]
#[linkme::distributed_slice]
pub static MARKS: [Mark];

/// Marks a branch that simulations should reach. See [`reach`](crate::reach).
#[macro_export]
macro_rules! reached {
    ($name:expr) => {{
        #[$crate::reach::linkme::distributed_slice($crate::reach::MARKS)]
        #[linkme(crate = $crate::reach::linkme)]
        static MARK: $crate::reach::Mark = $crate::reach::Mark::new($name);
        MARK.reach();
    }};
}

/// Maps the name of each coverage mark to whether this process has reached the mark. A name that several marks share
/// maps to `true` if any of them was reached.
#[must_use]
pub fn marks() -> BTreeMap<&'static str, bool> {
    let mut marks = BTreeMap::new();
    for mark in MARKS {
        *marks.entry(mark.name).or_default() |= mark.reached.load(Ordering::Relaxed);
    }
    marks
}

/// Runs `work`, and also returns the names of the marks that it reached on this thread, in order.
///
/// ```
/// let visit = || lictor_base::reached!("an example visits a mark");
/// visit();
/// let (_, marks) = lictor_base::reach::observe(|| [visit(), visit()]);
/// assert_eq!(marks, ["an example visits a mark"; 2]);
/// ```
pub fn observe<T>(work: impl FnOnce() -> T) -> (T, Vec<&'static str>) {
    if !IS_OBSERVED.load(Ordering::Relaxed) {
        IS_OBSERVED.store(true, Ordering::Relaxed);
    }
    let outer = OBSERVED.replace(Some(Vec::new()));
    let result = work();
    (result, OBSERVED.replace(outer).unwrap_or_default())
}
