//! A client that reads change streams without blocking. It often resumes from an old position, a future position, or
//! the position of another stream. [`Batches`] checks every reply.

use bytes::Bytes;
use lictor_core::api::changes::{Position, Request, Selection};
use lictor_core::api::{Consistency, Response};
use lictor_core::id::Index;
use lictor_core::rng::Rng;
use lictor_core::time::Duration;

use super::{TIMEOUT, writes};
use crate::check::CheckOutcome;
use crate::check::changes::{Batches, Resumed, Selectors, Versions};
use crate::kernel::rng::RngExt as _;
use crate::kernel::{Answer, Ask, OpenCall, World};
use crate::violation;

#[derive(Debug)]
pub(super) struct Resumer {
    rng: Rng,
    client: usize,
    host: usize,
    selectors: Selectors,
    position: Option<Position>,
    /// How the client resumes the change stream, for example from its last batch or from an arbitrary index. This
    /// describes the pending read, or the next read if none is pending.
    resumed: Resumed,
    is_waiting: bool,
    batches: Batches,
}

impl Resumer {
    pub(super) fn new(mut rng: Rng, client: usize) -> Self {
        let (selectors, batches) = (writes::draw_selectors(&mut rng), Batches::default());
        Self {
            rng,
            client,
            host: 0,
            selectors,
            position: None,
            resumed: Resumed::Unchanged,
            is_waiting: false,
            batches,
        }
    }

    /// Sometimes replaces the position or the selectors.
    fn jump(&mut self, versions: &Versions) -> CheckOutcome {
        let newest = versions.latest().visible_index().0;
        let back = *self.rng.pick(&[3, 10, 30, newest + 1]);
        let old = Index(newest.saturating_sub(self.rng.below(back)));
        match (self.rng.below(24), &self.position) {
            (0, _) => self.position = None,
            (1 | 2, _) => self.position = Some(Position::of_index(old)),
            (3 | 4, Some(position)) => self.position = Some(position.at(old)),
            (5, Some(position)) => {
                let restore = versions.latest().restored_at().0;
                let edges = [0, restore.saturating_sub(1), restore, newest + 1, newest + 1_000];
                self.position = Some(position.at(Index(*self.rng.pick(&edges))));
            }
            (6, Some(position)) => {
                // Pretend that the cursor comes from other selectors, another token or another cluster.
                let mut parts: Vec<String> = position.to_string().split('-').map(str::to_owned).collect();
                if let Some(digest) = parts.get_mut(self.rng.between(1, 3) as usize) {
                    *digest = format!("{:016x}", self.rng.u64());
                }
                let cursor = parts.join("-");
                let malformed = |_| violation!("changes/cursor-syntax", [], "the cursor {cursor:?} was rejected");
                self.position = Some(cursor.parse().map_err(malformed)?);
            }
            (7, position) => {
                // An index alone does not tell the server that the selectors have changed.
                self.position = position.clone().filter(|position| position.to_string().contains('-'));
                self.selectors = writes::draw_selectors(&mut self.rng);
                self.resumed = Resumed::WithOtherSelectors;
                return Ok(());
            }
            _ => return Ok(()),
        }
        self.resumed = Resumed::Elsewhere;
        Ok(())
    }

    /// Sends the next read unless one is pending. Returns the time until the next read.
    pub(super) fn advance(&mut self, world: &mut World, versions: &Versions) -> Result<Duration, String> {
        if !self.is_waiting {
            // Jump only once between two replies, so that the checker knows which state the client holds.
            if self.resumed == Resumed::Unchanged {
                self.jump(versions)?;
            }
            if self.rng.one_in(6) {
                self.host = self.rng.below(world.host_count() as u64) as usize;
            }
            let names = |names: &[String]| names.iter().cloned().map(Bytes::from).collect();
            let Selectors { keys, prefixes, services } = &self.selectors;
            let services: Vec<String> = services.iter().map(|name| name.to_uppercase()).collect();
            let selection = Selection::new(names(keys), names(prefixes), &services)
                .map_err(|why| violation!("changes/selector-limits", [], "{:?} was rejected: {why}", self.selectors))?;
            let consistency = if self.rng.one_in(4) { Consistency::Default } else { Consistency::Stale };
            let ask = Ask::new(Request::new(selection, self.position.clone(), consistency));
            self.is_waiting = world.ask(self.host, ask.by(self.client).within(TIMEOUT)).is_some();
        }
        Ok(Duration::from_millis(*self.rng.pick(&[30, 100, 100, 400])))
    }

    pub(super) fn handle_answer(
        &mut self,
        world: &World,
        versions: &Versions,
        call: &OpenCall,
        answer: &Answer,
    ) -> CheckOutcome {
        self.is_waiting = false;
        let Answer::Reply(Ok(Response::Changes(read))) = answer else { return Ok(()) };
        self.batches.check(world, versions, call, (&self.selectors, self.resumed), read)?;
        (self.position, self.resumed) = (Some(read.value.position.clone()), Resumed::Unchanged);
        Ok(())
    }
}
