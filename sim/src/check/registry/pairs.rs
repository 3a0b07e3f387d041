//! Checks two overlapping changes. They must take effect in one of their two orders, both in memory and on the disk.

use lictor_core::api::agent::Request;
use lictor_core::api::{Error, Reply};
use lictor_core::registrations::Registrations;

use super::contents::{Contents, Effect};
use super::{Registry, difference, fits};
use crate::check::CheckOutcome;
use crate::require;
use crate::world::tally::exempts;

/// Two changes that were sent together.
#[derive(Debug)]
pub(super) struct Pair {
    before: Contents,
    requests: [Request; 2],
    /// The replies that have arrived and that tell whether the change has taken effect.
    replies: [Option<Reply>; 2],
    /// The number of calls that have not ended.
    open: usize,
}

/// Applies the `steps` in order. Returns their effects if that explains each reply and the `actual` contents.
fn explain(before: &Contents, steps: [(&Request, &Reply); 2], actual: &Contents) -> Result<Vec<Effect>, String> {
    let mut contents = before.clone();
    let mut effects = Vec::new();
    for (request, reply) in steps {
        let effect = contents.after(request);
        if !fits(reply, effect.as_ref()) {
            return Err(format!("the reply {reply:?} is wrong"));
        }
        if let (Some(effect), Ok(_)) = (effect, reply) {
            contents = effect.contents.clone();
            // A short TTL can expire between the two changes.
            let volatile: Vec<String> = contents.checks.keys().filter(|id| contents.may_change(id)).cloned().collect();
            contents.restored.extend(volatile);
            effects.push(effect);
        }
    }
    difference(actual, &contents, before).map_or(Ok(effects), Err)
}

impl Registry {
    pub(crate) const fn has_open_pair(&self) -> bool {
        self.pair.is_some()
    }

    /// Records that the client sends two changes. Earlier requests must no longer be able to take effect.
    pub(crate) fn send_pair(&mut self, local: &Registrations, requests: [Request; 2]) {
        let before = self.observe(local);
        for [first, second] in [[0, 1], [1, 0]] {
            if let Some(between) = self.expect(&before, &requests[first]) {
                self.expect(&between, &requests[second]);
            }
        }
        self.pair = Some(Pair { before, requests, replies: [None, None], open: 2 });
    }

    /// Records that one of the two changes has got no reply, so that the pair cannot be checked.
    pub(crate) fn abandon_change(&mut self) {
        self.pair.take_if(|pair| {
            pair.open -= 1;
            pair.open == 0
        });
    }

    /// Records the reply to the change at `position`, and checks the pair once both have ended. `local` is `None` if the
    /// agent has stopped since the changes were sent.
    pub(crate) fn check_pair_reply(
        &mut self,
        local: Option<&Registrations>,
        position: usize,
        reply: Reply,
    ) -> CheckOutcome {
        let Some(pair) = &mut self.pair else { return Ok(()) };
        pair.replies[position] =
            Some(reply).filter(|reply| !matches!(reply, Err(Error::DiskFull | Error::ShuttingDown)));
        pair.open -= 1;
        let Some(Pair { before, requests, replies, .. }) = self.pair.take_if(|pair| pair.open == 0) else {
            return Ok(());
        };
        let ([Some(first), Some(second)], Some(local)) = (replies, local) else {
            exempts("registration/overlaps-take-turns", true);
            return Ok(());
        };

        let actual = Contents::new(local.services(), local.checks());
        let [one, other] = [(&requests[0], &first), (&requests[1], &second)];
        let effects =
            explain(&before, [one, other], &actual).or_else(|why| explain(&before, [other, one], &actual).or(Err(why)));
        require!(
            effects.is_ok(),
            "registration/overlaps-take-turns",
            [],
            "replied {first:?} and {second:?} to {requests:?}, which fits neither order: in the first, {}",
            effects.as_ref().err().map_or("", String::as_str)
        );
        effects.iter().flatten().for_each(|effect| self.write(effect, true));
        Ok(())
    }
}
