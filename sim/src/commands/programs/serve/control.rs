//! The control port of `serve`, which performs the user's actions and records them as a plan.

use std::path::PathBuf;
use std::time::Duration;

use bytes::Bytes;
use http::header::{CONTENT_SECURITY_POLICY, CONTENT_TYPE, HOST, LOCATION, ORIGIN};
use http::{HeaderValue, Method, Request, Response, StatusCode};

use super::page::{self, Addresses};
use crate::programs::faults::{Action, DEFAULT_DELAY, Fault, MAX_DELAY, Plan, Target};
use crate::programs::host::port::plain;
use crate::programs::live::Live;
use crate::programs::text::{printable, seconds};

/// The maximum number of faults that are recorded.
const MAX_FAULTS: usize = 1_000;

const POLICY: &str = "default-src 'none'; style-src 'unsafe-inline'; form-action 'self'; frame-ancestors 'none'";

const USAGE: &str = "expected POST /crash/HOST, /restart/HOST, /isolate/HOST, /latency/HOST/TIME, /heal/HOST or /heal, or GET /, /status or /plan";

/// The status and the text with which a request is refused.
type Refusal = (StatusCode, String);

#[derive(Debug)]
pub(super) struct Control {
    addresses: Addresses,
    /// The user's actions so far. A fault that is still active has no `length`.
    plan: Plan,
    file: PathBuf,
}

impl Control {
    /// Creates the controller for a cluster. `plan` must not have any faults yet.
    pub(super) const fn new(addresses: Addresses, plan: Plan, file: PathBuf) -> Self {
        Self { addresses, plan, file }
    }

    /// Returns a JSON plan that replays the user's actions. If a fault is still active, the plan ends that fault at the
    /// current time.
    fn plan_json(&self, live: &Live) -> String {
        let mut plan = self.plan.clone();
        plan.faults.iter_mut().for_each(|fault| end(fault, live.now()));
        plan.to_json("client_agents")
    }

    /// Writes the plan to its file, unless no action has been recorded. Returns whether the file was written.
    pub(super) fn save(&self, live: &Live) -> Result<bool, String> {
        if self.plan.faults.is_empty() {
            return Ok(false);
        }
        let written = std::fs::write(&self.file, self.plan_json(live));
        written.map(|()| true).map_err(|why| format!("cannot write {}: {why}", self.file.display()))
    }

    pub(super) fn handle(&mut self, live: &mut Live, request: &Request<Bytes>) -> Response<Bytes> {
        if !is_same_origin(request) {
            return plain(
                StatusCode::FORBIDDEN,
                "requests from other sites are not allowed: use 127.0.0.1 or localhost\n",
            );
        }
        let path = request.uri().path();
        let result = match (request.method(), path) {
            (&Method::GET, "/") => {
                return with_type(page::page(&self.addresses, live, &self.plan_json(live)), "text/html; charset=utf-8");
            }
            (&Method::GET, "/plan") => return with_type(self.plan_json(live), "application/json"),
            (&Method::GET, "/status") => {
                return plain(StatusCode::OK, page::status(&self.addresses, live));
            }
            (&Method::POST | &Method::PUT, _) => self.act(live, path),
            _ => Err((StatusCode::NOT_FOUND, USAGE.to_owned())),
        };
        match result {
            // Redirect back to the control page after a button was pressed.
            Ok(_) if request.uri().query() == Some("page") => {
                let mut response = plain(StatusCode::SEE_OTHER, "");
                response.headers_mut().insert(LOCATION, HeaderValue::from_static("/"));
                response
            }
            Ok(text) => plain(StatusCode::OK, text + "\n"),
            Err((status, text)) => plain(status, text + "\n"),
        }
    }

    /// Performs the action that a URL path names, and returns a description of the result.
    fn act(&mut self, live: &mut Live, path: &str) -> Result<String, Refusal> {
        let conflict = |text: String| Err((StatusCode::CONFLICT, text));
        let text = match path.trim_matches('/').split('/').collect::<Vec<_>>()[..] {
            ["heal"] => {
                for host in 1..=live.hosts {
                    self.recover(live, Action::Isolate, host);
                    self.recover(live, Action::Crash, host);
                    self.recover(live, Action::Latency, host);
                }
                "all agents are running and connected".to_owned()
            }
            ["latency", name] => self.add_latency(live, name, DEFAULT_DELAY)?,
            ["latency", name, time] => self.add_latency(live, name, parse_delay(time)?)?,
            [verb @ ("crash" | "restart" | "isolate" | "cut" | "heal"), name] => {
                let verb = if verb == "cut" { "isolate" } else { verb };
                let host = find_host(live, name)?;
                match verb {
                    "crash" if !live.cluster.is_running(host) => return conflict(format!("n{host} is already down")),
                    "isolate" if live.is_isolated(host) => return conflict(format!("n{host} is already isolated")),
                    "restart" if live.cluster.is_running(host) => {
                        return conflict(format!("n{host} is running: crash it first"));
                    }
                    "heal" if !live.is_isolated(host) && !live.delays.contains_key(&host) => {
                        return conflict(format!("n{host} is not isolated"));
                    }
                    "crash" => self.inject(live, Action::Crash, host, None)?,
                    "isolate" => self.inject(live, Action::Isolate, host, None)?,
                    "restart" => self.recover(live, Action::Crash, host),
                    _ => {
                        self.recover(live, Action::Isolate, host);
                        self.recover(live, Action::Latency, host);
                    }
                }
                format!("n{host} is {}", page::state(live, host))
            }
            _ => return Err((StatusCode::NOT_FOUND, USAGE.to_owned())),
        };
        say!("{:>8}  {text}", seconds(live.now()));
        self.save(live)
            .map_err(|why| (StatusCode::INTERNAL_SERVER_ERROR, format!("{text}, but the plan was not saved: {why}")))?;
        Ok(text)
    }

    /// Delays the responses of the host `name`, instead of any earlier delay.
    fn add_latency(&mut self, live: &mut Live, name: &str, delay: Duration) -> Result<String, Refusal> {
        let host = find_host(live, name)?;
        self.inject(live, Action::Latency, host, Some(delay))?;
        Ok(format!("n{host} is {}", page::state(live, host)))
    }

    /// Begins and records a fault. Only `latency` has a `delay`.
    fn inject(&mut self, live: &mut Live, action: Action, host: u64, delay: Option<Duration>) -> Result<(), Refusal> {
        if self.plan.faults.len() >= MAX_FAULTS {
            return Err((
                StatusCode::CONFLICT,
                format!("the plan already has {MAX_FAULTS} faults: restart the simulator"),
            ));
        }
        match (action, delay) {
            (_, Some(delay)) => {
                self.recover(live, action, host);
                live.delays.insert(host, delay);
            }
            (Action::Crash, None) => live.cluster.kill(host),
            (_, None) => live.isolate(host),
        }
        self.plan.faults.push(Fault { at: Some(live.now()), delay, ..Fault::new(action, Target::Host(host)) });
        Ok(())
    }

    /// Ends the given fault on a host, if that fault is active.
    fn recover(&mut self, live: &mut Live, action: Action, host: u64) {
        let is_match =
            |fault: &&mut Fault| (fault.action, fault.target, fault.length) == (action, Target::Host(host), None);
        let Some(fault) = self.plan.faults.iter_mut().find(is_match) else { return };
        end(fault, live.now());
        match action {
            Action::Crash => live.restart(host),
            Action::Latency => drop(live.delays.remove(&host)),
            _ => live.heal(host),
        }
    }
}

fn end(fault: &mut Fault, now: Duration) {
    fault.length.get_or_insert((now - fault.at.unwrap_or(now)).max(Duration::from_millis(1)));
}

/// Parses a delay, and rounds it down to the milliseconds of a plan. A unit is required, because Toxiproxy's users would
/// mean milliseconds.
fn parse_delay(text: &str) -> Result<Duration, Refusal> {
    let delay =
        humantime::parse_duration(text).ok().filter(|delay| (Duration::from_millis(1)..=MAX_DELAY).contains(delay));
    delay.map(|delay| Duration::from_millis(delay.as_millis() as u64)).ok_or_else(|| {
        let why = format!("`{}` is not a valid delay: expected 1ms to 1m, such as 500ms", printable(text, 40));
        (StatusCode::BAD_REQUEST, why)
    })
}

fn find_host(live: &Live, name: &str) -> Result<u64, Refusal> {
    if name == "follower" {
        let is_follower = |host: &u64| live.cluster.is_running(*host) && live.cluster.leader() != Some(*host);
        return (1..=live.servers).find(is_follower).ok_or((StatusCode::CONFLICT, "no follower is running".to_owned()));
    }
    if name == "leader" {
        return live.cluster.leader().ok_or((StatusCode::CONFLICT, "there is no leader".to_owned()));
    }
    (1..=live.hosts).find(|host| name == format!("n{host}")).ok_or_else(|| {
        (
            StatusCode::NOT_FOUND,
            format!("there is no host `{}`: expected n1 to n{}, leader or follower", printable(name, 40), live.hosts),
        )
    })
}

/// Returns false if a request comes from another website, either as a cross-origin request or through DNS rebinding.
fn is_same_origin(request: &Request<Bytes>) -> bool {
    let header = |name| request.headers().get(name).map(|value| value.to_str().unwrap_or_default());
    let host = header(HOST).unwrap_or("127.0.0.1");
    let is_local = matches!(host.split(':').next(), Some("127.0.0.1" | "localhost"));
    is_local && header(ORIGIN).is_none_or(|origin| origin.strip_prefix("http://") == Some(host))
}

fn with_type(body: String, kind: &'static str) -> Response<Bytes> {
    let mut response = plain(StatusCode::OK, body);
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(kind));
    response.headers_mut().insert(CONTENT_SECURITY_POLICY, HeaderValue::from_static(POLICY));
    response
}
