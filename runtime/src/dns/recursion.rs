//! Forwards queries for external domains to upstream DNS servers (recursors). Each query is sent unchanged to one
//! recursor at a time. If one recursor times out and another answers, the unresponsive recursor is tried last until it
//! responds again. This keeps a dead recursor from delaying every query.

use std::collections::BTreeMap;
use std::fmt;
use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use lictor_core::admission::{LINE_EVERY, Repeated};
use lictor_core::dns::{Question, Record};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpStream, UdpSocket};
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep_until, timeout};

use super::Resolver;
use super::message::{Reply, Request, Transport, addresses_in};

/// The interval at which an unresponsive recursor is probed.
const PROBE_INTERVAL: Duration = Duration::from_secs(10);

/// The shared state of recursive queries. Each pending query uses one socket, so the file descriptor budget limits the
/// number of pending queries.
pub(super) struct Recursing {
    limit: usize,
    permits: Semaphore,
    /// The log for queries that were rejected because too many were pending.
    refused: RateLimitedLog,
    /// The log for queries that a recursor failed to answer.
    unanswered: RateLimitedLog,
    silent: Arc<Mutex<Unresponsive>>,
}

impl Recursing {
    pub(super) fn new(limit: usize) -> Self {
        let lines = |what| RateLimitedLog(Arc::new((what, Mutex::default())));
        let (refused, unanswered) = (lines("were rejected"), lines("got no answer from an upstream DNS server"));
        Self { limit, permits: Semaphore::new(limit), refused, unanswered, silent: Arc::default() }
    }
}

/// The unresponsive recursors, each with the time of its next probe. A timeout marks a recursor as unresponsive only if
/// another recursor manages to answer the same query.
#[derive(Debug, Default)]
struct Unresponsive(BTreeMap<SocketAddr, Instant>);

impl Unresponsive {
    /// Returns the recursors in query order, with the unresponsive recursors last. Also forgets any recursor that a
    /// configuration reload has removed.
    fn order(&mut self, recursors: &[SocketAddr]) -> Vec<SocketAddr> {
        self.0.retain(|recursor, _| recursors.contains(recursor));
        let (silent, others): (Vec<_>, Vec<_>) = recursors.iter().partition(|recursor| self.0.contains_key(recursor));
        [others, silent].concat()
    }

    /// Returns an unresponsive recursor that is due for a probe, and schedules its next probe.
    fn due(&mut self, now: Instant) -> Option<SocketAddr> {
        let (recursor, again) = self.0.iter_mut().find(|(_, again)| **again <= now)?;
        *again = now + PROBE_INTERVAL;
        Some(*recursor)
    }

    /// Records the outcome of a query. `answered` is the recursor that responded, and `silent` lists the recursors that
    /// timed out before that.
    fn note(&mut self, answered: SocketAddr, silent: &[SocketAddr], now: Instant) {
        self.0.remove(&answered);
        self.0.extend(silent.iter().map(|recursor| (*recursor, now + PROBE_INTERVAL)));
    }
}

fn locked<T>(of: &Mutex<T>) -> MutexGuard<'_, T> {
    of.lock().unwrap_or_else(PoisonError::into_inner)
}

/// A rate-limited log for one kind of query failure. The first failure is logged in full, and later ones are only
/// counted.
#[derive(Clone)]
struct RateLimitedLog(Arc<(&'static str, Mutex<Repeated<Instant>>)>);

impl RateLimitedLog {
    fn note(&self, why: fmt::Arguments<'_>) {
        if self.repeated().note(Instant::now()) {
            tracing::warn!("dns: {why}");
            tokio::spawn(self.clone().report());
        }
    }

    /// Periodically logs the number of suppressed failures, until no more occur.
    async fn report(self) {
        while let Some(due) = self.due() {
            sleep_until(due).await;
            let Some(count) = self.repeated().rest(Instant::now()) else { return };
            tracing::warn!("dns: {count} more queries for external domains {} in the last {LINE_EVERY:?}", self.0.0);
        }
    }

    fn due(&self) -> Option<Instant> {
        self.repeated().due()
    }

    fn repeated(&self) -> MutexGuard<'_, Repeated<Instant>> {
        locked(&self.0.1)
    }
}

impl Resolver {
    /// Forwards a query to each recursor in order and returns the first answer, skipping recursors that fail. Returns
    /// `SERVFAIL` immediately if too many queries are pending.
    pub(super) async fn ask_recursors(&self, question: &[u8], request: &Request, transport: Transport) -> Vec<u8> {
        let Recursing { limit, permits, refused, unanswered, silent } = &self.recursing;
        let Ok(_permit) = permits.try_acquire() else {
            refused.note(format_args!(
                "rejected a query for an external domain: {limit} queries are already waiting for upstream DNS servers"
            ));
            return request.failed();
        };
        let options = self.options.load_full();
        let (order, again) = {
            let mut silent = locked(silent);
            (silent.order(&options.recursors), silent.due(Instant::now()))
        };
        if let Some(recursor) = again {
            self.try_again(recursor, question, transport);
        }
        let (mut failure, mut silent_here) = (None, Vec::new());
        for recursor in order {
            let asking = ask(recursor, question, request, transport);
            match timeout(options.recursor_timeout, asking).await {
                Ok(Ok((answer, Reply::Answer { .. }))) => {
                    locked(silent).note(recursor, &silent_here, Instant::now());
                    return answer;
                }
                Ok(Ok((_, Reply::Failure(code)))) => {
                    unanswered.note(format_args!("the upstream DNS server {recursor} returned an error: {code}"));
                    failure = failure.or(Some(code));
                }
                Ok(Err(error)) => {
                    unanswered.note(format_args!("the query to the upstream DNS server {recursor} failed: {error}"));
                }
                Err(_) => {
                    let limit = options.recursor_timeout;
                    unanswered
                        .note(format_args!("the upstream DNS server {recursor} did not respond within {limit:?}"));
                    silent_here.push(recursor);
                }
            }
        }
        failure.map_or_else(|| request.failed(), |code| request.failed_elsewhere(code))
    }

    /// Probes an unresponsive recursor by sending it a copy of `question` in the background. If the recursor responds
    /// at all, later queries try it in the configured order again.
    fn try_again(&self, recursor: SocketAddr, question: &[u8], transport: Transport) {
        let limit = self.options.load().recursor_timeout;
        let (question, silent) = (question.to_vec(), Arc::clone(&self.recursing.silent));
        tokio::spawn(async move {
            let Ok(request) = Request::parse(&question) else { return };
            if let Ok(Ok(_)) = timeout(limit, ask(recursor, &question, &request, transport)).await {
                locked(&silent).0.remove(&recursor);
            }
        });
    }

    /// Uses the recursors to resolve a name that an answer refers to. Returns the name's records.
    pub(super) async fn ask_recursors_about(&self, question: &Question) -> Vec<Record> {
        let Some((request, bytes)) = Request::about(question, self.rng().below(1 << 16) as u16) else {
            return Vec::new();
        };
        let mut answer = self.ask_recursors(&bytes, &request, Transport::Udp).await;
        if request.reply_in(&answer) == Some(Reply::Answer { is_cut: true }) {
            answer = self.ask_recursors(&bytes, &request, Transport::Tcp).await;
        }
        addresses_in(&answer)
    }
}

/// Sends a query to one recursor. Returns the raw response and its classification.
async fn ask(
    recursor: SocketAddr,
    question: &[u8],
    request: &Request,
    transport: Transport,
) -> io::Result<(Vec<u8>, Reply)> {
    match transport {
        Transport::Udp => {
            // Each query uses a new source port, which an attacker would have to guess to forge a response.
            let any = if recursor.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
            let socket = UdpSocket::bind(SocketAddr::new(any, 0)).await?;
            socket.connect(recursor).await?;
            socket.send(question).await?;
            // The client may accept larger responses than this agent would generate itself.
            let mut buffer = vec![0; usize::from(u16::MAX)];
            loop {
                let length = socket.recv(&mut buffer).await?;
                if let Some(reply) = request.reply_in(&buffer[..length]) {
                    buffer.truncate(length);
                    return Ok((buffer, reply));
                }
            }
        }
        Transport::Tcp => {
            let mut stream = TcpStream::connect(recursor).await?;
            let length = u16::try_from(question.len()).map_err(io::Error::other)?;
            stream.write_all(&[&length.to_be_bytes()[..], question].concat()).await?;
            let length = u64::from(stream.read_u16().await?);
            let mut answer = Vec::new();
            stream.take(length).read_to_end(&mut answer).await?;
            let reply = request.reply_in(&answer);
            reply.map(|reply| (answer, reply)).ok_or_else(|| io::Error::other("the response does not match the query"))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unresponsive_recursors_are_tried_last_until_they_respond() {
        let (mut silent, now) = (Unresponsive::default(), Instant::now());
        let [a, b, c, d] = [1, 2, 3, 4].map(|last| SocketAddr::from(([10, 0, 0, last], 53)));
        silent.note(c, &[a, b], now);
        assert_eq!(silent.order(&[a, b, c, d]), [c, d, a, b]);
        assert_eq!(silent.due(now), None);
        let later = now + PROBE_INTERVAL;
        assert_eq!([(); 3].map(|()| silent.due(later)), [Some(a), Some(b), None], "each is tried once");
        silent.note(a, &[], later);
        assert_eq!(silent.order(&[a, b, c, d]), [a, c, d, b]);
        assert_eq!(silent.order(&[a]), [a]);
        assert_eq!(silent.due(later + PROBE_INTERVAL), None, "a removed recursor is not tried again");
    }
}
