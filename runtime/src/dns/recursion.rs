//! Questions about other domains: other servers are asked as the client has asked, one after the other. One that was silent while
//! another has answered is asked last for a while, so that not every question waits for it.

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

/// Time after which a silent recursor is tried again.
const AGAIN_AFTER: Duration = Duration::from_secs(10);

/// Questions that wait for a recursor. Each has a socket of its own, so they may take only their share of the descriptors.
pub(super) struct Recursing {
    most: usize,
    places: Semaphore,
    /// Questions for which there was no place.
    refused: Lines,
    /// Questions that a recursor did not answer.
    unanswered: Lines,
    silent: Arc<Mutex<Silent>>,
}

impl Recursing {
    pub(super) fn new(most: usize) -> Self {
        let lines = |what| Lines(Arc::new((what, Mutex::default())));
        let (refused, unanswered) = (lines("were rejected"), lines("got no answer from an upstream DNS server"));
        Self { most, places: Semaphore::new(most), refused, unanswered, silent: Arc::default() }
    }
}

/// The recursors that were silent while another one answered, and when each is tried again.
#[derive(Debug, Default)]
struct Silent(BTreeMap<SocketAddr, Instant>);

impl Silent {
    /// Returns the recursors in the order in which they are asked. Forgets those that a reload has removed.
    fn order(&mut self, recursors: &[SocketAddr]) -> Vec<SocketAddr> {
        self.0.retain(|recursor, _| recursors.contains(recursor));
        let (silent, others): (Vec<_>, Vec<_>) = recursors.iter().partition(|recursor| self.0.contains_key(recursor));
        [others, silent].concat()
    }

    /// Returns a recursor that is to be tried again. The next attempt comes later.
    fn due(&mut self, now: Instant) -> Option<SocketAddr> {
        let (recursor, again) = self.0.iter_mut().find(|(_, again)| **again <= now)?;
        *again = now + AGAIN_AFTER;
        Some(*recursor)
    }

    /// Notes that a recursor has answered, after those that were silent.
    fn note(&mut self, answered: SocketAddr, silent: &[SocketAddr], now: Instant) {
        self.0.remove(&answered);
        self.0.extend(silent.iter().map(|recursor| (*recursor, now + AGAIN_AFTER)));
    }
}

fn locked<T>(of: &Mutex<T>) -> MutexGuard<'_, T> {
    of.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Lines of the log about questions of one kind, which no number of them can flood: the first has its own, others are counted.
#[derive(Clone)]
struct Lines(Arc<(&'static str, Mutex<Repeated<Instant>>)>);

impl Lines {
    fn note(&self, why: fmt::Arguments<'_>) {
        if self.repeated().note(Instant::now()) {
            tracing::warn!("dns: {why}");
            tokio::spawn(self.clone().report());
        }
    }

    /// Logs how many were counted, as long as there are more.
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
    /// Returns the first answer of a recursor. One that reports an error is followed by the next. A question for which there is no descriptor
    /// fails at once.
    pub(super) async fn ask_recursors(&self, question: &[u8], request: &Request, transport: Transport) -> Vec<u8> {
        let Recursing { most, places, refused, unanswered, silent } = &self.recursing;
        let Ok(_place) = places.try_acquire() else {
            refused.note(format_args!(
                "rejected a query for an external domain: {most} queries are already waiting for upstream DNS servers"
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

    /// Asks a silent recursor the question that others answer meanwhile. Once it says anything it has its place again.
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

    /// Returns what recursors know about a name that an answer leads to.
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

/// Asks a recursor, and returns its message with what it says.
async fn ask(
    recursor: SocketAddr,
    question: &[u8],
    request: &Request,
    transport: Transport,
) -> io::Result<(Vec<u8>, Reply)> {
    match transport {
        Transport::Udp => {
            // A port of its own for each question: who would forge an answer has to guess it.
            let any = if recursor.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
            let socket = UdpSocket::bind(SocketAddr::new(any, 0)).await?;
            socket.connect(recursor).await?;
            socket.send(question).await?;
            // The client may take more than this agent sends by itself.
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
    fn silent_recursors_are_asked_last_until_they_answer() {
        let (mut silent, now) = (Silent::default(), Instant::now());
        let [a, b, c, d] = [1, 2, 3, 4].map(|last| SocketAddr::from(([10, 0, 0, last], 53)));
        silent.note(c, &[a, b], now);
        assert_eq!(silent.order(&[a, b, c, d]), [c, d, a, b]);
        assert_eq!(silent.due(now), None);
        let later = now + AGAIN_AFTER;
        assert_eq!([(); 3].map(|()| silent.due(later)), [Some(a), Some(b), None], "each is tried once");
        silent.note(a, &[], later);
        assert_eq!(silent.order(&[a, b, c, d]), [a, c, d, b]);
        assert_eq!(silent.order(&[a]), [a]);
        assert_eq!(silent.due(later + AGAIN_AFTER), None, "a removed recursor is not tried again");
    }
}
