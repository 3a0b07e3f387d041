//! Batches the network coordinates that agents send, so that one log entry carries many of them.

use std::collections::{BTreeMap, VecDeque};

use crate::api::coordinate::NodeCoordinate;
use crate::coordinate::Coordinate;
use crate::state::store::Command;
use crate::time::{Duration, Instant};

/// The interval between two batches.
const PERIOD: Duration = Duration::from_secs(5);

/// The maximum number of coordinates in one command.
const BATCH: usize = 512;

/// The maximum number of pending coordinates. Further coordinates are dropped, which is harmless because agents send
/// them again.
const MAX_PENDING: usize = 16 * BATCH;

/// The pending coordinates. `order` contains each node in `latest` exactly once.
#[derive(Debug, Default)]
pub(super) struct Coordinates {
    latest: BTreeMap<String, Coordinate>,
    /// The nodes in order of arrival.
    order: VecDeque<String>,
    /// The time at which to propose the next batch of coordinates, or `None` if no coordinates are pending.
    due: Option<Instant>,
}

impl Coordinates {
    /// Records an agent's coordinate. Invalid coordinates are ignored.
    pub(super) fn gather(&mut self, now: Instant, update: NodeCoordinate) {
        let NodeCoordinate { node, coordinate } = update;
        if !coordinate.is_valid() {
            return;
        }
        if let Some(earlier) = self.latest.get_mut(&node) {
            *earlier = coordinate;
        } else if self.order.len() < MAX_PENDING {
            self.order.push_back(node.clone());
            self.latest.insert(node, coordinate);
            self.due.get_or_insert(now + PERIOD);
        }
    }

    pub(super) fn poll_timeout(&self) -> Option<Instant> {
        self.due
    }

    pub(super) fn poll_command(&mut self, now: Instant) -> Option<Command> {
        if self.due.is_none_or(|due| now < due) {
            return None;
        }
        let count = self.order.len().min(BATCH);
        let nodes = self.order.drain(..count);
        let update =
            |node| self.latest.remove_entry(&node).map(|(node, coordinate)| NodeCoordinate { node, coordinate });
        let updates: Vec<NodeCoordinate> = nodes.filter_map(update).collect();
        self.due = (!self.order.is_empty()).then_some(now + PERIOD);
        Some(Command::UpdateCoordinates(updates))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn update(node: &str, height: f64) -> NodeCoordinate {
        NodeCoordinate { node: node.to_owned(), coordinate: Coordinate { height, ..Coordinate::default() } }
    }

    #[test]
    fn latest_coordinate_is_proposed_once_per_period() {
        let (start, mut coordinates) = (Instant::from_millis(1000), Coordinates::default());
        assert_eq!(coordinates.poll_timeout(), None);
        coordinates.gather(start, update("b", 1.0));
        coordinates.gather(start + PERIOD / 2, update("a", 2.0));
        coordinates.gather(start + PERIOD / 2, update("b", 3.0));
        coordinates.gather(start, update("nowhere", f64::NAN));
        let due = start + PERIOD;
        assert_eq!(coordinates.poll_timeout(), Some(due));
        assert_eq!(coordinates.poll_command(due - Duration::from_nanos(1)), None);
        let command = Command::UpdateCoordinates(vec![update("b", 3.0), update("a", 2.0)]);
        assert_eq!(coordinates.poll_command(due), Some(command));
        assert_eq!((coordinates.poll_command(due), coordinates.poll_timeout()), (None, None));
    }

    #[test]
    fn many_coordinates_are_batched_and_bounded() {
        let mut coordinates = Coordinates::default();
        for n in 0..MAX_PENDING + 10 {
            coordinates.gather(Instant::ZERO, update(&format!("{n:05}"), 1.0));
        }
        let mut proposed = Vec::new();
        while let Some(due) = coordinates.poll_timeout() {
            let Some(Command::UpdateCoordinates(updates)) = coordinates.poll_command(due) else { panic!("it is due") };
            assert!(updates.len() <= BATCH);
            assert_eq!(coordinates.poll_command(due), None, "one at a time");
            proposed.extend(updates.into_iter().map(|update| update.node));
        }
        assert_eq!(proposed, (0..MAX_PENDING).map(|n| format!("{n:05}")).collect::<Vec<_>>());
    }
}
