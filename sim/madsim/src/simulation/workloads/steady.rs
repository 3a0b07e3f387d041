//! Runs the measuring application of `lictor-figures` beside every agent.
//!
//! A host runs one process, so each application has a host of its own, which shares the agent's machine and its power.

use std::cell::RefCell;
use std::pin::pin;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{Either, select};
use lictor_client::http::{self, Method};
use lictor_client::transport::{Body, BoxFuture, Transport, TransportError};
use lictor_figures::{Application, Event};
use lictor_machine::task::spawn_local;
use lictor_machine::time::{elapsed, sleep};
use lictor_machine::{Hardware, Host, net};
use tokio::sync::{mpsc, oneshot};

use crate::simulation::client::{Client, Failure};
use crate::simulation::http::{Request, Response};
use crate::simulation::measure;
use crate::simulation::run::Run;

/// A time limit that no request reaches, because the client library has its own timeouts.
const NO_LIMIT: Duration = Duration::from_secs(3_600);

type Reply = oneshot::Sender<Result<Response, Failure>>;

/// What the application, which must be `Send`, passes to the task that has the run's state.
enum Message {
    Request(Request, Reply),
    Event(Event),
}

/// The applications' hosts, in the order of the agents. The list is empty while the workload does not run.
#[derive(Default)]
pub(in crate::simulation) struct Applications(RefCell<Vec<Host>>);

pub(super) fn start(run: &Rc<Run>) {
    for agent in &run.agents {
        let host = Host::add(&format!("{}-application", agent.name), Hardware::default());
        net::share_machine(host, agent.host);
        run.applications.0.borrow_mut().push(host);
    }
    follow_power(run);
}

pub(super) fn stop(run: &Run) {
    run.applications.0.take().into_iter().for_each(Host::kill);
}

/// Kills the applications whose machine has lost power, and starts those whose machine has it.
pub(in crate::simulation) fn follow_power(run: &Rc<Run>) {
    for (agent, host) in run.applications.0.borrow().iter().enumerate() {
        match (run.agents[agent].host.is_powered(), host.is_running()) {
            (true, false) => host.start_async(run_application(Rc::clone(run), agent)),
            (false, true) => {
                host.power_off();
                measure::observe(run, Event::ApplicationKilled { agent });
            }
            _ => {}
        }
    }
}

async fn run_application(run: Rc<Run>, agent: usize) {
    let zones: Vec<_> = (0..run.agents.len()).map(|host| run.plan.zones.of(host)).collect();
    let application = Application::new(agent, &zones, run.plan.seed);
    let (sender, mut messages) = mpsc::unbounded_channel();
    spawn_local(async move {
        let client = lictor_client::Client::with_transport(Channel(sender.clone()));
        application.run(&client, |event| drop(sender.send(Message::Event(event)))).await;
    });

    let idle_clients = Rc::default();
    while let Some(message) = messages.recv().await {
        match message {
            Message::Request(request, reply) => {
                spawn_local(exchange(Rc::clone(&run), agent, Rc::clone(&idle_clients), request, reply));
            }
            Message::Event(event) => record(&run, agent, event),
        }
    }
}

fn record(run: &Run, agent: usize, event: Event) {
    let name = &run.agents[agent].name;
    match &event {
        Event::LockAcquired { key, .. } => run.recorder.note(name, format_args!("the application acquires {key}")),
        Event::LockLost { key, .. } => run.recorder.note(name, format_args!("the application has lost {key}")),
        Event::Discovered { instances, .. } => {
            let names: Vec<&str> = instances.iter().map(|number| &*run.agents[*number].name).collect();
            run.recorder.note(name, format_args!("the application discovers [{}]", names.join(", ")));
        }
        _ => {}
    }
    measure::observe(run, event);
}

/// Sends a request on an idle connection or a new one. Closes the connection if the application stops waiting.
async fn exchange(
    run: Rc<Run>,
    agent: usize,
    idle_clients: Rc<RefCell<Vec<Client>>>,
    request: Request,
    mut reply: Reply,
) {
    let agent = &run.agents[agent];
    let mut client = idle_clients.borrow_mut().pop().unwrap_or_else(|| Client::new(&run));
    let result = match select(pin!(client.probe(agent, &request, NO_LIMIT)), pin!(reply.closed())).await {
        Either::Left((result, _)) => result,
        Either::Right(_) => Err(Failure::Unanswered(std::io::Error::other("the application has stopped waiting"))),
    };
    client.count(agent, &request, &result);
    idle_clients.borrow_mut().push(client);
    let _ = reply.send(result);
}

/// The transport of the client library.
struct Channel(mpsc::UnboundedSender<Message>);

impl Transport for Channel {
    fn send(&self, request: http::Request<Bytes>) -> BoxFuture<'_, Result<http::Response<Body>, TransportError>> {
        let target = request.uri().to_string();
        let request = match *request.method() {
            Method::GET => Request::get(target),
            Method::DELETE => Request::delete(target),
            _ => Request::put(target, request.into_body()),
        };
        let (reply, result) = oneshot::channel();
        let _ = self.0.send(Message::Request(request, reply));
        Box::pin(async move {
            match result.await.map_err(TransportError::interrupted)? {
                Ok(response) | Err(Failure::Status(response)) => {
                    let head =
                        http::Response::builder().status(response.status).header("x-consul-index", response.index);
                    head.body(response.body.into()).map_err(TransportError::interrupted)
                }
                Err(Failure::NotSent(error)) => Err(TransportError::unreachable(error)),
                Err(Failure::Unanswered(error)) => Err(TransportError::interrupted(error)),
            }
        })
    }

    fn now(&self) -> Duration {
        elapsed()
    }

    fn sleep(&self, duration: Duration) -> BoxFuture<'_, ()> {
        Box::pin(sleep(duration))
    }

    fn spawn(&self, task: BoxFuture<'static, ()>) {
        spawn_local(task);
    }
}
