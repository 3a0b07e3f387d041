//! Limits how many expensive DNS queries run concurrently. Waiting clients get worker slots in round-robin order. Even
//! a client that sends many queries can therefore delay another client by only one query.

use std::collections::{BTreeMap, VecDeque};
use std::net::IpAddr;
use std::ops::Bound::{Excluded, Unbounded};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tokio::sync::oneshot;

/// A pool of worker slots, with a queue of waiting queries for each client.
#[derive(Clone, Debug)]
pub(super) struct Slots(Arc<Mutex<Queue>>);

#[derive(Debug)]
struct Queue {
    /// The number of free slots. No query waits while a slot is free.
    free: usize,
    /// The maximum number of waiting queries. A single client may use up to three quarters of this limit.
    limit: usize,
    waiting: BTreeMap<IpAddr, VecDeque<oneshot::Sender<Slot>>>,
    /// The client whose query was dequeued most recently.
    last: Option<IpAddr>,
}

/// A worker slot. Dropping the slot passes it to the next waiting query.
#[derive(Debug)]
pub(super) struct Slot(Slots);

impl Slots {
    /// Creates a pool of worker slots. `free` is the number of slots, and `limit` is the maximum number of queries that
    /// may wait for a slot.
    pub(super) fn new(free: usize, limit: usize) -> Self {
        Self(Arc::new(Mutex::new(Queue { free, limit, waiting: BTreeMap::new(), last: None })))
    }

    /// Waits for a slot. Returns `None` immediately if too many queries are already waiting, in total or from `client`.
    pub(super) async fn wait(&self, client: IpAddr) -> Option<Slot> {
        let (sender, slot) = oneshot::channel();
        {
            let mut queue = self.lock();
            if queue.free > 0 {
                queue.free -= 1;
                return Some(Slot(self.clone()));
            }
            if !queue.has_capacity(client) {
                return None;
            }
            queue.waiting.entry(client).or_default().push_back(sender);
        }
        slot.await.ok()
    }

    fn lock(&self) -> MutexGuard<'_, Queue> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Queue {
    /// Returns whether another query from `client` may wait. If the queue is full, cancelled queries are removed first.
    fn has_capacity(&mut self, client: IpAddr) -> bool {
        let is_free = |queue: &Self| {
            let own = queue.waiting.get(&client).map_or(0, VecDeque::len);
            let all: usize = queue.waiting.values().map(VecDeque::len).sum();
            all < queue.limit && own < queue.limit - queue.limit / 4
        };
        is_free(self) || {
            self.waiting.values_mut().for_each(|questions| questions.retain(|question| !question.is_closed()));
            self.waiting.retain(|_, questions| !questions.is_empty());
            is_free(self)
        }
    }

    /// Chooses the waiting query that gets a released slot. Clients take turns, and each client's oldest query goes
    /// first. If no query is waiting, marks the slot as free and returns `None`.
    fn next(&mut self) -> Option<oneshot::Sender<Slot>> {
        let behind = self.last.map_or(Unbounded, Excluded);
        let next = self.waiting.range((behind, Unbounded)).next().or_else(|| self.waiting.first_key_value());
        let Some(client) = next.map(|(client, _)| *client) else {
            self.free += 1;
            return None;
        };
        self.last = Some(client);
        let questions = self.waiting.get_mut(&client)?;
        let next = questions.pop_front();
        if questions.is_empty() {
            self.waiting.remove(&client);
        }
        next
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        let next = self.0.lock().next();
        if let Some(next) = next {
            // If the query was cancelled, the send fails and the slot is dropped. Dropping the slot passes it to the
            // next query.
            drop(next.send(Self(self.0.clone())));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::pin::Pin;
    use std::task::{Context, Poll, Waker};

    use super::*;

    type Waiting = Pin<Box<dyn Future<Output = Option<Slot>>>>;

    /// Starts a query from `10.0.0.<last>` and asserts that it has to wait.
    fn begin(slots: &Slots, last: u8) -> Waiting {
        let slots = slots.clone();
        let mut waiting: Waiting = Box::pin(async move { slots.wait([10, 0, 0, last].into()).await });
        assert!(poll(&mut waiting).is_pending());
        waiting
    }

    fn poll(waiting: &mut Waiting) -> Poll<Option<Slot>> {
        waiting.as_mut().poll(&mut Context::from_waker(Waker::noop()))
    }

    /// Requests a slot for `10.0.0.<last>` and asserts that the request completes without waiting.
    fn take(slots: &Slots, last: u8) -> Option<Slot> {
        let slots = slots.clone();
        let mut waiting: Waiting = Box::pin(async move { slots.wait([10, 0, 0, last].into()).await });
        match poll(&mut waiting) {
            Poll::Ready(slot) => slot,
            Poll::Pending => panic!("it waits"),
        }
    }

    #[test]
    fn waiting_clients_are_served_round_robin() {
        let slots = Slots::new(1, 100);
        let mut slot = take(&slots, 1);
        let mut waiting: Vec<(u8, Waiting)> =
            [1, 1, 1, 1, 3, 3, 2].into_iter().map(|client| (client, begin(&slots, client))).collect();
        let mut order = Vec::new();
        while !waiting.is_empty() {
            drop(slot.take());
            let next = waiting.iter_mut().enumerate().find_map(|(place, (_, waiting))| match poll(waiting) {
                Poll::Ready(next) => Some((place, next)),
                Poll::Pending => None,
            });
            let (place, next) = next.expect("somebody has the turn");
            slot = next;
            order.push(waiting.remove(place).0);
        }
        assert_eq!(order, [1, 2, 3, 1, 3, 1, 1]);
    }

    #[test]
    fn queries_over_the_limit_are_rejected_immediately() {
        let slots = Slots::new(1, 8);
        let slot = take(&slots, 1);
        let mut waiting: Vec<Waiting> = (0..6).map(|_| begin(&slots, 1)).collect();
        assert!(take(&slots, 1).is_none(), "one client leaves a quarter to others");
        let others = [begin(&slots, 2), begin(&slots, 3)];
        assert!(take(&slots, 4).is_none(), "all places are taken");
        drop(others);
        waiting.push(begin(&slots, 4));
        drop(slot);
        assert!(waiting.iter_mut().any(|waiting| poll(waiting).is_ready()));
    }

    #[test]
    fn slot_of_a_cancelled_query_is_passed_on() {
        let slots = Slots::new(2, 8);
        let held = [take(&slots, 1), take(&slots, 1)];
        let (given_up, mut waiting) = (begin(&slots, 2), begin(&slots, 3));
        drop(given_up);
        drop(held);
        let slot = poll(&mut waiting);
        assert!(matches!(slot, Poll::Ready(Some(_))));
        drop(slot);
        drop([take(&slots, 4), take(&slots, 5)]);
        assert_eq!(slots.lock().free, 2, "none is lost");
    }
}
