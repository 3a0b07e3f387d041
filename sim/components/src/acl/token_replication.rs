//! Checks the requests, writes, events and status of token replication. The test answers in place of the primary
//! datacenter, `dc2`.

use std::collections::BTreeSet;
use std::sync::Arc;

use lictor_core::api::acl::{self, AgentToken, Cursor, Page, Replication, Token};
use lictor_core::api::{Error, Read, ReadOptions, Reply, Request, Response, agent};
use lictor_core::id::Index;
use lictor_core::io::{Input, Notice, ServerEvent};
use lictor_core::rng::Rng;
use lictor_core::rpc::{Body, Envelope, Forward, ForwardOutcome};
use lictor_core::store::Store;
use lictor_core::time::{Duration, Instant};

use super::tokens::set;
use crate::harness::cluster::{Cluster, Shape, millis};
use crate::harness::{CheckOutcome, RngExt as _};

const RULE: &str = "tokens/replication";
const SECONDARY: usize = 0;
const PRIMARY: usize = 1;
const STEP: Duration = millis(1);
const PAUSE: Duration = millis(100);
const MINUTE: Duration = millis(60_000);
const MAX_PAGE_BYTES: usize = 4 << 20;
/// Part of the error for a final page that leaves the cursor at the start.
const STILL_DIFFERS: &str = "still differ";

fn is_replication(forward: &Forward) -> bool {
    matches!(forward.call.request, Request::Acl(acl::Request::Changes { .. }))
}

/// The secondary datacenter's leader, and the state that it should report.
struct Replica {
    cluster: Cluster,
    /// A real message from the primary, which serves as the template for replies.
    template: Envelope,
    index: Index,
    succeeded: Option<Instant>,
    failed: Option<Instant>,
    /// The number of consecutive failures.
    failures: u64,
    /// The causes that must not be logged again before `period_ends`.
    logged: BTreeSet<&'static str>,
    period_ends: Instant,
    is_outage_logged: bool,
}

impl Replica {
    fn start(rng: &mut Rng) -> Result<Self, String> {
        let mut cluster = Cluster::start(rng, Shape::LONE.with_remote(), |config| {
            (config.acl.datacenter, config.acl.master_token) = (Some("dc2".to_owned()), Some("root".to_owned()));
            config.acl.enforced.version_8 = true;
        })?;
        cluster.drops = Some(|body| matches!(body, Body::Forward(forward) if is_replication(forward)));
        cluster
            .must(SECONDARY, agent::Request::SetToken { which: AgentToken::Replication, secret: "root".to_owned() })?;
        let lookup = cluster.sent.iter().find(|sent| sent.from == PRIMARY);
        let template = lookup.expect("the primary should have resolved the token").envelope.clone();
        cluster.notices.clear();
        Ok(Self {
            cluster,
            template,
            index: Index(0),
            succeeded: None,
            failed: None,
            failures: 0,
            logged: BTreeSet::new(),
            period_ends: Instant::ZERO,
            is_outage_logged: false,
        })
    }

    fn store(&self) -> &Store {
        self.cluster.agents[SECONDARY].store()
    }

    fn cursor(&self) -> Cursor {
        self.store().replica_cursor().cloned().unwrap_or_default()
    }

    /// Checks that the leader sends one request, after exactly `delay`. The request must block at `index`.
    fn expect_request(&mut self, delay: Duration, index: Index) -> CheckOutcome {
        self.cluster.run(delay);
        let mut requests = Vec::new();
        for (sent, forward) in self.cluster.forwards() {
            let Request::Acl(acl::Request::Changes { cursor, read }) = &forward.call.request else { continue };
            // Forwarding adds up to two seconds of jitter to the wait time.
            let waits = read.wait.is_some_and(|wait| (30..32).contains(&wait.as_secs()));
            requests.push((sent.at, Cursor::clone(cursor), read.index, waits || read.index == Index(0)));
        }
        let expected = (self.cluster.now, self.cursor(), index, true);
        same!(RULE, requests, [expected], "the requests within {delay:?}");
        Ok(())
    }

    /// Answers the pending request.
    fn answer(&mut self, reply: Reply) {
        let pending = self.cluster.forwards().find(|(_, forward)| is_replication(forward));
        let (_, &Forward { id, origin, .. }) = pending.expect("a request should be pending");
        let body = Body::ForwardReply { id, origin, outcome: ForwardOutcome::Reply(reply) };
        self.cluster.sent.clear();
        self.cluster.feed(SECONDARY, Input::Packet(Envelope { body, ..self.template.clone() }.into()));
    }

    /// Checks the status, whose error must contain `cause`. Returns that error and the new replication events.
    fn check_status(&mut self, cause: Option<&str>) -> Result<(String, Vec<ServerEvent>), String> {
        let Response::TokenReplication(status) = self.cluster.must(SECONDARY, acl::Request::Replication)? else {
            return Err(violation!(RULE, "the leader did not report the status of replication"));
        };
        let error = cause.map(|cause| status.error.clone().filter(|text| text.contains(cause)).unwrap_or_default());
        let [succeeded, failed] = [self.succeeded, self.failed].map(|at| at.map(|at| self.cluster.now.since(at)));
        let expected = Replication { source: Some("dc2".to_owned()), index: self.index, succeeded, failed, error };
        same!(RULE, status, expected, "the status, with the cause {cause:?}");
        let events = self.cluster.notices.drain(..).filter_map(|(.., notice)| match notice {
            Notice::Servers(event) => Some(event),
            _ => None,
        });
        Ok((status.error.unwrap_or_default(), events.collect()))
    }

    /// Checks that replication has just caught up with `index`.
    fn expect_success(&mut self, index: Index) -> CheckOutcome {
        (self.index, self.succeeded, self.failures) = (index, Some(self.cluster.now), 0);
        let event = ServerEvent::ReplicationResumed { primary: "dc2".to_owned() };
        let expected = Vec::from_iter(std::mem::take(&mut self.is_outage_logged).then_some(event));
        same!(RULE, self.check_status(None)?.1, expected, "the events after a success");
        Ok(())
    }

    /// Checks that replication has just failed, and that it retries after the usual backoff.
    fn expect_failure(&mut self, cause: &'static str) -> CheckOutcome {
        (self.failed, self.failures) = (Some(self.cluster.now), self.failures + 1);
        if self.cluster.now >= self.period_ends {
            (self.logged, self.period_ends) = (BTreeSet::new(), self.cluster.now + MINUTE);
        }
        let is_repeated = !self.logged.insert(cause);
        self.is_outage_logged |= !is_repeated;
        let (reason, events) = self.check_status(Some(cause))?;
        let event = ServerEvent::ReplicationFailed { primary: "dc2".to_owned(), reason, is_repeated };
        same!(RULE, events, [event], "the events after a failure");
        self.expect_request(millis(1_000 * self.failures.min(5)), Index(0))
    }

    /// Returns the real primary's next page.
    fn fetch_page(&mut self) -> Result<Read<Box<Page>>, String> {
        let request = acl::Request::Changes { cursor: Box::new(self.cursor()), read: ReadOptions::default() };
        match self.cluster.must(PRIMARY, request)? {
            Response::AclChanges(page) => Ok(page),
            _ => Err(violation!(RULE, "the primary did not return a page")),
        }
    }

    /// Delivers a valid page. The leader must write the page only if it moves the cursor.
    fn deliver(&mut self, page: Read<Box<Page>>) -> CheckOutcome {
        let (to, is_last) = (page.value.to.clone(), page.value.digest.is_some());
        let (from, index) = (self.cursor(), self.store().index());
        self.answer(Ok(Response::AclChanges(page)));
        if to != from {
            self.cluster.run(STEP);
        }
        same!(RULE, (&self.cursor(), self.store().index() > index), (&to, to != from), "the effect of a page");
        if is_last {
            self.expect_success(to.tokens)?;
            return self.expect_request(PAUSE, to.tokens);
        }
        self.failures = 0;
        same!(RULE, self.check_status(None)?.1, Vec::<ServerEvent>::new(), "the events after a partial page");
        self.expect_request(STEP, Index(0))
    }
}

/// Adds a token that brings a page to `size` bytes.
fn pad(page: &mut Page, size: usize) {
    const SAMPLE: usize = 3 << 20;
    let filler = |length| vec![Arc::new(Token { name: "x".repeat(length), ..Token::default() })];
    page.tokens = filler(SAMPLE);
    page.tokens = filler(SAMPLE + size - lictor_core::wire::size(&*page));
}

/// Answers with errors, and with valid, partial, inconsistent and oversized pages.
pub(super) fn pages(rng: &mut Rng) -> CheckOutcome {
    let mut replica = Replica::start(rng)?;
    replica.expect_request(STEP, Index(0))?;
    for number in 0..16 {
        let choice = rng.below(10);
        if choice < 5 {
            replica.cluster.must(PRIMARY, set(&format!("t{number}"), true))?;
        }
        let mut page = replica.fetch_page()?;
        match choice {
            0 => {
                page.value.digest = None;
                replica.deliver(page)?;
            }
            1 if page.value.digest.is_some() && replica.cursor() != Cursor::default() => {
                page.value.digest = page.value.digest.map(|digest| !digest);
                replica.answer(Ok(Response::AclChanges(page)));
                replica.cluster.run(STEP);
                replica.expect_failure("resync")?;
            }
            2 => {
                if rng.one_in(10) {
                    pad(&mut page.value, MAX_PAGE_BYTES);
                }
                // During a resync the error has a different text, so the leader logs it separately.
                let is_resync = replica.store().replica_cursor() == Some(&Cursor::default());
                let cause = if is_resync && page.value.digest.is_some() { STILL_DIFFERS } else { "commit" };
                replica.cluster.feed(SECONDARY, Input::DiskSpace { is_available: false });
                replica.answer(Ok(Response::AclChanges(page)));
                replica.cluster.run(millis(5_000));
                replica.cluster.feed(SECONDARY, Input::DiskSpace { is_available: true });
                replica.expect_failure(cause)?;
            }
            3 if rng.one_in(10) => {
                pad(&mut page.value, MAX_PAGE_BYTES + 1);
                replica.answer(Ok(Response::AclChanges(page)));
                replica.expect_failure("4194304")?;
            }
            6 | 7 => {
                for _ in 0..*rng.pick(&[1, 1, 2, 6]) {
                    let (reply, cause) = match rng.below(4) {
                        0 => (Err(Error::UnknownToken), "does not exist"),
                        1 => (Err(Error::PermissionDenied), "\"write\""),
                        2 => (Err(Error::Invalid("injected".to_owned())), "injected"),
                        _ => (Ok(Response::Done(true)), "unexpected"),
                    };
                    replica.answer(reply);
                    replica.expect_failure(cause)?;
                }
            }
            _ => replica.deliver(page)?,
        }
    }
    // Without a token, replication stops, but the replica stays attached.
    let (page, cursor) = (replica.fetch_page()?, replica.cursor());
    replica
        .cluster
        .must(SECONDARY, agent::Request::SetToken { which: AgentToken::Replication, secret: String::new() })?;
    replica.answer(Ok(Response::AclChanges(page)));
    replica.cluster.run(millis(1_500));
    let requests = replica.cluster.forwards().filter(|(_, forward)| is_replication(forward)).count();
    same!(RULE, (requests, replica.cursor()), (0, cursor), "the requests and the cursor without a token");
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wrong_digest_at_the_default_cursor_is_reported() -> CheckOutcome {
        let mut replica = Replica::start(&mut Rng::seeded(1))?;
        replica.expect_request(STEP, Index(0))?;
        let mut page = replica.fetch_page()?;
        assert_eq!(page.value.from, Cursor::default());
        // The replica compares digests only at the end of a scan.
        page.value.to.scan = None;
        page.value.digest = Some(!page.value.digest.unwrap_or_default());
        replica.answer(Ok(Response::AclChanges(page)));
        replica.cluster.run(millis(5_000));
        replica.expect_failure(STILL_DIFFERS)?;
        let page = replica.fetch_page()?;
        replica.deliver(page)
    }
}
