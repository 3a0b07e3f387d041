//! The driver contract of protocol 10 and earlier, which has no packets.

use super::Agent;
use crate::config::Config;
use crate::io::{Input, Outgoing, Output};
use crate::protocol::Protocol;
use crate::recovery::Recovered;
use crate::time::Instant;

impl Agent {
    /// Starts an agent like [`start`](Self::start), for a driver that cannot carry packets. The agent stays at protocol
    /// 10, so it does not check the [identity](crate::identity) of other agents.
    ///
    /// # Panics
    /// Panics like [`start`](Self::start), and also if a server's data needs a later protocol. [`Recovered::check`]
    /// returns that as an error.
    #[must_use]
    pub fn new(mut config: Config, seed: u64, recovered: Recovered, now: Instant) -> Self {
        recovered.check_without_packets(&config).unwrap_or_else(|reason| panic!("{reason}"));
        config.protocol = config.protocol.min(Protocol::V10);
        Self::start(config, seed, recovered, now)
    }

    /// Handles an input. See [`handle`](Self::handle).
    pub fn handle_input(&mut self, now: Instant, input: Input) {
        self.handle(now, input.into());
    }

    /// Returns the next output of an agent that was created with [`new`](Self::new). See [`poll`](Self::poll).
    pub fn poll_output(&mut self) -> Option<Output> {
        loop {
            match self.poll()? {
                Outgoing::Output(output) => return Some(output),
                Outgoing::Packet(..) | Outgoing::RemotePacket(..) => {
                    panic!("an agent from `Agent::start` must be polled with `Agent::poll`")
                }
                Outgoing::Identity(_)
                | Outgoing::Attribution(..)
                | Outgoing::HistoryDiscarded(..)
                | Outgoing::Unsynced(_)
                | Outgoing::Extensions(..) => {}
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::agent::tests::driver::config;
    use crate::api::{Call, Response, kv};
    use crate::id::CallId;
    use crate::io::JobOutcome;

    #[test]
    fn driver_without_packets_gets_a_working_server_at_protocol_10() {
        let mut agent = Agent::new(config(1), 7, Recovered::default(), Instant::ZERO);
        let put = kv::Request::Put { key: "a".into(), value: "1".into(), flags: 0, mode: kv::PutMode::Set };
        agent.handle_input(Instant::ZERO, Input::Call { id: CallId(1), call: Call::new(put) });

        let mut replies = Vec::new();
        while let Some(output) = agent.poll_output() {
            let input = match output {
                Output::Persist(write) => Input::Persisted(write.seq),
                Output::Reserve { file, size } => Input::Reserved { file, size, granted: true },
                Output::Job(job) => Input::JobDone { id: job.id, outcome: JobOutcome::Done },
                Output::Reply { reply, .. } => {
                    replies.push(reply);
                    continue;
                }
                _ => continue,
            };
            agent.handle_input(Instant::ZERO, input);
        }

        assert_eq!(replies, [Ok(Response::Done(true))]);
        assert_eq!(agent.store().protocol(), Protocol::V10);
    }
}
