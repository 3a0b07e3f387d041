//! Simulates a forger: a user with write access to `_rexec`. The forger tries to create, alter and replay jobs that run
//! named commands. Each forged job has a unique number, so the checker notices if any agent starts the job's command.

use bytes::Bytes;
use lictor_core::api::kv::PutMode;
use lictor_core::api::{Request, event, kv};
use lictor_core::exec::layout::{Announcement, CommandSpec, EVENT, Spec};
use lictor_core::time::Duration;

use super::callers::Caller;
use super::controls::{Draft, GRANTED, named};
use super::{Executors, Step};
use crate::check::exec::Jobs;
use crate::check::exec::intent::Intent;
use crate::world::kernel::{Ask, World};

/// The timeout of a forged request.
const TIMEOUT: Duration = Duration::from_secs(2);

/// Returns a copy of an encoded job with its command replaced.
fn with_command(job: &Bytes, order: CommandSpec) -> Option<Bytes> {
    let mut spec = Spec::decode(job).ok()?;
    spec.order = order;
    Some(spec.encode())
}

impl Draft {
    /// Turns a shell job into a forgery that agents must refuse to run. The forgery asks for a named command, but uses
    /// the keys and the event of an ordinary shell job.
    pub(super) fn smuggle(&mut self) {
        self.options.token = Some(Caller::Forger.secret());
        self.intent.name = Some(GRANTED);
        self.intent.is_forbidden = true;
    }
}

impl Executors {
    /// Lets the simulated forger inspect a coordinator's outgoing request. If the job is the forger's own, the request
    /// may be tampered with in place. If the job belongs to another user, a forged variant may be scheduled for later.
    pub(super) fn intercept(&mut self, world: &mut World, job: u64, request: &mut Request) {
        let Intent { name: Some(name), is_forbidden, .. } = *Jobs::lock(world).intent(job) else { return };
        let forged = match request {
            Request::Kv(kv::Request::Put { value, .. }) if is_forbidden => {
                let is_smuggled = Spec::decode(value).is_ok_and(|spec| matches!(spec.order, CommandSpec::Command(_)));
                if is_smuggled && let Some(smuggled) = with_command(value, named(name, job)) {
                    *value = smuggled;
                    self.control_counts.forgeries += 1;
                }
                None
            }
            _ if is_forbidden || !world.plan.has_access_control() || !self.rng.one_in(3) => None,
            Request::Kv(kv::Request::Put { key, value, mode, .. }) => self.altered(world, key, value, mode, name),
            Request::Event(event::Request::Fire(event)) => self.replayed(event),
            _ => None,
        };
        if let Some(forged) = forged {
            let delay = self.rng.duration(Duration::from_millis(1), Duration::from_millis(300));
            self.timers.set(world, delay, Step::Forge(Box::new(forged)));
        }
    }

    /// Returns a write that replaces the parameters of a named job.
    fn altered(
        &mut self,
        world: &World,
        key: &Bytes,
        value: &Bytes,
        mode: &PutMode,
        name: &'static str,
    ) -> Option<Request> {
        let forged = Jobs::lock(world).create();
        *Jobs::lock(world).intent(forged) = Intent { name: Some(name), is_forbidden: true, ..Intent::default() };
        let mode = if self.rng.one_in(2) { mode.clone() } else { PutMode::Set };
        let value = with_command(value, named(name, forged))?;
        Some(kv::Request::Put { key: key.clone(), value, flags: 0, mode }.into())
    }

    /// Returns an event that announces a named job to all nodes.
    fn replayed(&mut self, genuine: &event::Event) -> Option<Request> {
        let (name, payload) = match self.rng.below(4) {
            0 => (EVENT.to_owned(), genuine.payload.clone()),
            1 => (EVENT.to_owned(), Announcement::parse(&genuine.name, &genuine.payload).ok()?.path.event_payload()),
            _ => (genuine.name.clone(), genuine.payload.clone()),
        };
        Some(event::Request::Fire(event::Event { name, payload, ..event::Event::default() }).into())
    }

    /// Sends a forged request to a random agent.
    pub(super) fn forge(&mut self, world: &mut World, request: Request) {
        let host = self.rng.below(world.host_count() as u64) as usize;
        let sent = world.ask(host, Ask::new(request).with_token(Some(Caller::Forger.secret())).within(TIMEOUT));
        self.control_counts.forgeries += u64::from(sent.is_some());
    }
}
