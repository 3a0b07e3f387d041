//! A client that reads change streams without blocking. It often resumes from an old position, a future position, or
//! the position of another stream. [`Batches`] checks every reply.

use bytes::Bytes;
use lictor_core::api::changes::{Position, Request, Selection};
use lictor_core::api::{Consistency, Response};
use lictor_core::id::Index;
use lictor_core::rng::Rng;

use super::writes;
use crate::check::CheckOutcome;
use crate::check::changes::{Batches, Resumed, Selectors};
use crate::traffic::workload::client::Step;
use crate::traffic::workload::existing;
use crate::world::kernel::rng::RngExt as _;
use crate::world::kernel::{Answer, OpenCall, World};

#[derive(Debug, Default)]
pub(super) struct Resumer {
    selectors: Selectors,
    position: Option<Position>,
    /// How the client resumes the change stream, for example from its last batch or from an arbitrary index. This
    /// describes the pending read, or the next read if none is pending.
    resumed: Resumed,

    batches: Batches,
}

impl Resumer {
    /// Sometimes replaces the position or the selectors.
    fn jump(&mut self, rng: &mut Rng, world: &World) {
        let state = world.record.model.latest();
        let newest = state.visible_index().0;
        let back = *rng.pick(&[3, 10, 30, newest + 1]);
        let old = Index(newest.saturating_sub(rng.below(back)));
        match (rng.below(24), &self.position) {
            (0, _) => self.position = None,
            (1 | 2, _) => self.position = Some(Position::of_index(old)),
            (3 | 4, Some(position)) => self.position = Some(position.at(old)),
            (5, Some(position)) => {
                let restore = state.restored_at.0;
                let edges = [0, restore.saturating_sub(1), restore, newest + 1, newest + 1_000];
                self.position = Some(position.at(Index(*rng.pick(&edges))));
            }
            (6, Some(position)) => {
                // Pretend that the cursor comes from other selectors, another token or another cluster.
                let mut parts: Vec<String> = position.to_string().split('-').map(str::to_owned).collect();
                if let Some(digest) = parts.get_mut(rng.between(1, 3) as usize) {
                    *digest = format!("{:016x}", rng.u64());
                }
                self.position = Some(parts.join("-").parse().expect("a cursor with another digest should be valid"));
            }
            (7, position) => {
                // An index alone does not tell the server that the selectors have changed.
                self.position = position.clone().filter(|position| position.to_string().contains('-'));
                self.selectors = writes::draw_selectors(rng);
                self.selectors
                    .keys
                    .extend(existing::key(rng, world, &[""]).map(|key| String::from_utf8_lossy(&key).into_owned()));
                self.selectors.services.push(existing::service(rng, world));
                self.resumed = Resumed::WithOtherSelectors;
                return;
            }
            _ => return,
        }
        self.resumed = Resumed::Elsewhere;
    }

    /// Returns the next read.
    pub(super) fn next(&mut self, rng: &mut Rng, world: &World) -> Step {
        if self.selectors == Selectors::default() {
            self.selectors = writes::draw_selectors(rng);
        }
        // Jump only once between two replies, so that the checker knows which state the client holds.
        if self.resumed == Resumed::Unchanged {
            self.jump(rng, world);
        }
        let names = |names: &[String]| names.iter().cloned().map(Bytes::from).collect();
        let Selectors { keys, prefixes, services } = &self.selectors;
        let services: Vec<String> = services.iter().map(|name| name.to_uppercase()).collect();
        let selection = Selection::new(names(keys), names(prefixes), &services).expect("the selectors should be valid");
        let consistency = if rng.one_in(4) { Consistency::Default } else { Consistency::Stale };
        Step::new(Request::new(selection, self.position.clone(), consistency))
    }

    pub(super) fn handle_answer(&mut self, world: &World, call: &OpenCall, answer: &Answer) -> CheckOutcome {
        let Answer::Reply(Ok(Response::Changes(read))) = answer else { return Ok(()) };
        self.batches.check(world, call, (&self.selectors, self.resumed), read)?;
        self.position = Some(read.value.position.clone());
        self.resumed = Resumed::Unchanged;
        Ok(())
    }
}
