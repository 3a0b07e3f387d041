//! Runs the coordinator of a remote execution job on tokio, for `/v1/exec` and for the command line.

use std::collections::VecDeque;
use std::future::Future;
use std::pin::pin;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::future::{AbortHandle, abortable};
use futures_util::stream::FuturesUnordered;
pub use lictor_api::exec::{EventWriter, outcome_json};
use lictor_core::api::Call;
use lictor_core::exec::coordinator::{Answer, Coordinator, CoordinatorEvent, Outcome, Output, RequestId};
use lictor_core::time::Instant;
use tokio::time::Instant as Clock;

/// The timeout for sending the final events of an interrupted job to its client. A timeout is needed because the client
/// may have stopped reading.
const REPORT_TIMEOUT: Duration = Duration::from_secs(1);

/// Runs a job to completion and returns its outcome.
///
/// - `ask` performs each request. Its future is dropped once the response is no longer needed.
/// - `report` receives the events one at a time. A slow `report` does not block the coordinator.
/// - When `interrupted` completes, the job is cancelled and cleaned up.
pub async fn drive<F, Answering, G, Reporting>(
    mut coordinator: Coordinator,
    ask: F,
    mut report: G,
    interrupted: impl Future<Output = ()>,
) -> Outcome
where
    F: Fn(Call) -> Answering,
    Answering: Future<Output = Answer>,
    G: FnMut(CoordinatorEvent) -> Reporting,
    Reporting: Future<Output = ()>,
{
    let clock = Clock::now();
    let now = || Instant::from_nanos(u64::try_from(clock.elapsed().as_nanos()).unwrap_or(u64::MAX));
    let mut requests = FuturesUnordered::new();
    let mut handles: Vec<(RequestId, AbortHandle)> = Vec::new();
    // The event that is being reported, and the events queued behind it. The queue stays short, because the coordinator
    // requests more output only when the queue is empty.
    let (mut reporting, mut queue) = (None, VecDeque::new());
    let mut interrupted = pin!(interrupted);
    let mut is_interrupted = false;
    loop {
        while let Some(output) = coordinator.poll_output() {
            match output {
                Output::Request { id, call } => {
                    let answer = ask(*call);
                    let (request, handle) = abortable(async move { (id, answer.await) });
                    handles.push((id, handle));
                    requests.push(request);
                }
                Output::Cancel(id) => {
                    handles.retain(|(other, handle)| {
                        if *other == id {
                            handle.abort();
                        }
                        *other != id
                    });
                }
                Output::Event(event) => queue.push_back(event),
            }
        }
        if reporting.is_none() {
            reporting = queue.pop_front().map(|event| Box::pin(report(event)));
        }
        match (&mut reporting, coordinator.outcome()) {
            (None, Some(outcome)) => return outcome,
            (Some(last), Some(outcome)) if is_interrupted => {
                let remaining = async {
                    last.await;
                    for event in queue {
                        report(event).await;
                    }
                };
                let _ = tokio::time::timeout(REPORT_TIMEOUT, remaining).await;
                return outcome;
            }
            _ => {}
        }
        let reported = async {
            match &mut reporting {
                Some(reporting) => reporting.await,
                None => std::future::pending().await,
            }
        };
        let deadline = coordinator.poll_timeout();
        let sleep = tokio::time::sleep(deadline.since(now()));
        tokio::select! {
            biased;
            () = &mut interrupted, if !is_interrupted => {
                is_interrupted = true;
                coordinator.interrupt(now());
            }
            () = reported => {
                reporting = None;
                coordinator.told(now());
            }
            Some(answered) = requests.next(), if !requests.is_empty() => {
                // Cancelled requests have no response.
                if let Ok((id, answer)) = answered {
                    handles.retain(|(other, _)| *other != id);
                    coordinator.handle_answer(now(), id, answer);
                }
            }
            () = sleep, if deadline != Instant::NEVER => coordinator.handle_timeout(now()),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::{Cell, RefCell};
    use std::sync::Arc;

    use lictor_core::api::agent::{AgentInfo, Member, MemberStatus, Settings};
    use lictor_core::api::session::{DEFAULT_LOCK_DELAY, Session, Ttl};
    use lictor_core::api::{Read, ReadMeta, Request, Response, agent, kv, session};
    use lictor_core::coordinate::Coordinate;
    use lictor_core::exec::coordinator::Options;
    use lictor_core::exec::layout::{CommandSpec, JobPath};
    use lictor_core::id::{Index, SessionId};

    use super::*;

    const SESSION: SessionId = SessionId(uuid::Uuid::from_u128(3));

    /// A fake cluster in which one node has acknowledged the job and nothing else happens.
    struct Cluster {
        renewed: Cell<usize>,
        destroyed: Cell<bool>,
    }

    impl Cluster {
        async fn answer(&self, call: Call) -> Answer {
            Ok(match call.request {
                Request::Agent(agent::Request::AgentInfo) => Response::AgentInfo(Box::new(agent_info())),
                Request::Agent(_) => Response::Members(Vec::new()),
                Request::Session(session::Request::Create(_)) => Response::SessionCreated(SESSION),
                Request::Session(session::Request::Renew { .. }) => {
                    self.renewed.set(self.renewed.get() + 1);
                    Response::Renewed(Arc::new(renewed()))
                }
                Request::Session(_) => {
                    self.destroyed.set(true);
                    Response::Done(true)
                }
                Request::Kv(kv::Request::Keys { read, .. }) if read.index == Index(0) => {
                    let path = JobPath::new("_rexec", SESSION);
                    let meta = ReadMeta { index: Index(9), ..ReadMeta::default() };
                    Response::KvKeys(Read { meta, value: vec![path.job(), path.ack("a")] })
                }
                Request::Kv(kv::Request::Keys { .. }) => std::future::pending().await,
                Request::Kv(_) => Response::Done(true),
                Request::Event(lictor_core::api::event::Request::Fire(event)) => Response::Fired(event),
                other => panic!("unexpected request: {other:?}"),
            })
        }
    }

    fn agent_info() -> AgentInfo {
        let member = Member {
            name: "a".to_owned(),
            address: [127, 0, 0, 1].into(),
            port: 0,
            tags: Default::default(),
            status: MemberStatus::Alive,
        };
        let stats = Default::default();
        AgentInfo { config: Settings::default(), member, coordinate: Coordinate::default(), stats }
    }

    fn renewed() -> Session {
        Session {
            id: SESSION,
            name: String::new(),
            node: String::new(),
            checks: Vec::new(),
            lock_delay: DEFAULT_LOCK_DELAY,
            behavior: session::Behavior::Delete,
            ttl: Ttl::default(),
            create_index: Index(0),
            check_lists: None,
            agent: None,
        }
    }

    /// Checks that a job keeps its session while the client is not reading, and that the client can still interrupt the
    /// job promptly. A client stops reading if, for example, its terminal is paused or its pipe has no reader.
    #[tokio::test(start_paused = true)]
    async fn job_continues_while_the_client_is_not_reading() {
        let cluster = Cluster { renewed: Cell::new(0), destroyed: Cell::new(false) };
        let coordinator = Coordinator::new(CommandSpec::Command("x".to_owned()), Options::default()).unwrap();
        let events = RefCell::new(Vec::new());
        let report = |event: CoordinatorEvent| {
            let is_last = matches!(event, CoordinatorEvent::Acknowledged(_));
            events.borrow_mut().push(event);
            async move {
                if is_last {
                    std::future::pending::<()>().await;
                }
            }
        };
        let interrupted = tokio::time::sleep(Duration::from_secs(100));
        let start = tokio::time::Instant::now();
        let outcome = drive(coordinator, |call| cluster.answer(call), report, interrupted).await;
        assert_eq!(outcome, Outcome::Interrupted);
        assert_eq!((cluster.renewed.get(), cluster.destroyed.get()), (13, true));
        assert!(start.elapsed() < Duration::from_secs(103), "{:?}", start.elapsed());
        assert_eq!(events.borrow().last(), Some(&CoordinatorEvent::Acknowledged("a".to_owned())));
    }
}
