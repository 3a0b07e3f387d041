//! The application of the scenario `steady`, which runs beside every agent and measures every figure.
//!
//! It uses the client library with its default settings, so it behaves the same in both simulators and on real agents.

use std::time::Duration;

use futures_util::future::{join, join_all, join3};
use lictor_client::endpoints::agent::NewService;
use lictor_client::transport::Failure;
use lictor_client::{Client, Error};

use crate::event::{Event, Outcome};

/// The prefix of the application's keys.
pub const KEY_PREFIX: &str = "app/steady/";

/// The name of the application's service.
pub const SERVICE: &str = "app-steady";

/// The interval between the writes of all machines together. It is the resolution of the write outage.
const WRITE_INTERVAL: Duration = Duration::from_millis(50);

/// The timeout of a write, which exceeds the time for which an agent waits for a leader.
const WRITE_TIMEOUT: Duration = Duration::from_secs(10);

/// The pause before the application repeats a failed request, other than a write.
const RETRY_PAUSE: Duration = Duration::from_millis(250);

/// The wait time of the application's own blocking queries.
const WAIT: Duration = Duration::from_secs(60);

/// The application on one machine.
#[derive(Clone, Debug)]
pub struct Application {
    agent: usize,
    /// The time between two writes of this machine.
    period: Duration,
    /// The time until the first write.
    offset: Duration,
    /// The machines for whose locks this one waits.
    stands_by_for: Vec<usize>,
}

impl Application {
    /// Creates the application beside `agent`. `zones` has one element for each agent, and equal elements share a zone.
    ///
    /// `seed` must be the same on all machines. It shifts the writes, so that they do not keep step with a plan's faults.
    #[must_use]
    pub fn new<Z: PartialEq>(agent: usize, zones: &[Z], seed: u64) -> Self {
        let count = zones.len();
        let standby = |holder: usize| {
            let mut others = (1..count).map(|step| (holder + step) % count);
            others.clone().find(|other| zones[*other] != zones[holder]).or_else(|| others.next())
        };
        // The multiplier spreads consecutive seeds evenly.
        let shift = WRITE_INTERVAL * (seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 54) as u32 / 1024;
        Self {
            agent,
            period: WRITE_INTERVAL * count as u32,
            offset: WRITE_INTERVAL * agent as u32 + shift,
            stands_by_for: (0..count).filter(|holder| standby(*holder) == Some(agent)).collect(),
        }
    }

    /// Runs the application until the future is dropped. `client` talks to the machine's own agent, and `report` receives
    /// each event at the time at which it happens.
    pub async fn run(&self, client: &Client, report: impl Fn(Event) + Sync) {
        let standbys = join_all(self.stands_by_for.iter().map(|holder| self.stand_by(client, *holder, &report)));
        let locks = join(self.hold(client, self.agent, &report), standbys);
        join3(self.write(client, &report), locks, self.discover(client, &report)).await;
    }

    /// Writes one key at a steady rate, with one write at a time.
    async fn write(&self, client: &Client, report: &(impl Fn(Event) + Sync)) {
        let agent = self.agent;
        let client = client.clone().with_timeout(Some(WRITE_TIMEOUT));
        let key = format!("{KEY_PREFIX}counter-{agent}");
        let mut due = client.now() + self.offset;
        for id in 0..u64::MAX {
            client.sleep(due.saturating_sub(client.now())).await;
            report(Event::WriteSent { agent, id });
            let outcome = match client.kv().put(&key, id.to_string()).await {
                Ok(_) => Outcome::Committed,
                Err(Error::Transport(error)) if error.failure() == Failure::Unreachable => Outcome::Inconclusive,
                Err(_) => Outcome::Failed,
            };
            report(Event::WriteEnded { agent, id, outcome });

            due += self.period;
            while due < client.now() {
                due += self.period;
            }
        }
    }

    /// Waits for the lock of the machine `owner`, holds it for as long as possible, and starts over.
    async fn hold(&self, client: &Client, owner: usize, report: &(impl Fn(Event) + Sync)) {
        let agent = self.agent;
        let key = lock_key(owner);
        loop {
            if let Ok(guard) = client.lock(&key).acquire().await {
                report(Event::LockAcquired { agent, key: key.clone() });
                guard.lost().await;
                report(Event::LockLost { agent, key: key.clone() });
                let _ = guard.release().await;
            }
            client.sleep(RETRY_PAUSE).await;
        }
    }

    /// Competes for the lock of the machine `owner`, once that machine has created the key by acquiring it.
    async fn stand_by(&self, client: &Client, owner: usize, report: &(impl Fn(Event) + Sync)) {
        while !matches!(client.kv().get(&lock_key(owner)).await, Ok(Some(_))) {
            client.sleep(RETRY_PAUSE).await;
        }
        self.hold(client, owner, report).await;
    }

    /// Registers this machine's instance, and watches the healthy instances.
    async fn discover(&self, client: &Client, report: &(impl Fn(Event) + Sync)) {
        let agent = self.agent;
        let instance = NewService::new(SERVICE, 8080).id(format!("{SERVICE}-{agent}"));
        while client.agent().register_service(&instance).await.is_err() {
            client.sleep(RETRY_PAUSE).await;
        }

        // The library's watch would add its own backoff, of 5 s and more, to the figure.
        let mut index = 0;
        loop {
            if let Ok(read) = client.health().service(SERVICE).passing().after(index).wait(WAIT).indexed().await {
                let numbers = read.value.iter().filter_map(|it| it.service.id.rsplit('-').next()?.parse().ok());
                report(Event::Discovered { agent, instances: numbers.collect() });
                index = if read.index < index { 0 } else { read.index };
            } else {
                index = 0;
                client.sleep(RETRY_PAUSE).await;
            }
        }
    }
}

fn lock_key(owner: usize) -> String {
    format!("{KEY_PREFIX}lock-{owner}")
}

#[cfg(test)]
mod tests {
    use super::Application;

    #[test]
    fn each_lock_has_one_standby_in_another_zone_if_possible() {
        let duties = |zones: &[char]| -> Vec<Vec<usize>> {
            (0..zones.len()).map(|agent| Application::new(agent, zones, 0).stands_by_for).collect()
        };
        assert_eq!(duties(&['a', 'a', 'a']), [[2], [0], [1]]);
        assert_eq!(duties(&['a', 'a', 'b']), [vec![2], vec![], vec![0, 1]]);
        assert_eq!(duties(&['a']), [[0; 0]]);
    }
}
