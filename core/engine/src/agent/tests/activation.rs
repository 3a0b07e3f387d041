//! Tests that the activation of each protocol version marks the log, and that nothing marks it earlier.

use std::collections::BTreeMap;

use super::driver::{Driver, config};
use crate::api::Response;
use crate::config::Config;
use crate::disk::file::FileName;
use crate::disk::wal;
use crate::id::{Index, Term};
use crate::io::Input;
use crate::protocol::Protocol;
use crate::raft::{Entry, HardState, Payload};
use crate::recovery::{self, Recovered};
use crate::state::store::Command;

/// The files of a cluster's only server.
#[derive(Clone, Default)]
struct Disk(BTreeMap<FileName, Vec<u8>>);

impl Disk {
    /// Returns the disk of a server whose active protocol is `protocol`, which may be below the floor.
    fn at(protocol: Protocol) -> Self {
        if protocol >= Protocol::FLOOR {
            return Self::default().run(protocol);
        }

        let members = config(1).bootstrap.unwrap();
        let upgrade =
            (protocol > Protocol::BASE).then(|| Payload::Command(Command::Upgrade { to: protocol }.encode().0));
        let payloads = std::iter::once(Payload::Configuration(members)).chain(upgrade);
        let entries: Vec<Entry> =
            (1..).zip(payloads).map(|(index, payload)| Entry { index: Index(index), term: Term(1), payload }).collect();
        let state = HardState { term: Term(1), commit: Index(entries.len() as u64), ..HardState::default() };
        let mut writer = wal::Writer::with_options(&wal::Recovered::default(), wal::Options::default());
        writer.raise(protocol);

        let mut server = Driver::start(config(0), Recovered::default());
        writer.write(writer.last_seq(), Some(state), None, &entries).ops.iter().for_each(|op| server.change_file(op));
        Self(server.files)
    }

    fn recover(&mut self) -> Recovered {
        recovery::recover(&mut self.0, None, usize::MAX).unwrap()
    }

    /// Runs the server with `max_protocol` set to `protocol`, and writes a key.
    fn run(mut self, protocol: Protocol) -> Self {
        let recovered = self.recover();
        recovered.check_config(&limited_to(protocol)).unwrap();
        let repairs = recovered.repairs.clone();
        let mut server = Driver::start(limited_to(protocol), recovered);
        server.files = self.0;
        repairs.iter().for_each(|op| server.change_file(op));
        server.input(Input::Timeout);

        assert_eq!(server.put("a", "1"), Some(Ok(Response::Done(true))));
        assert_eq!(server.agent.store().protocol(), protocol);
        Self(server.files)
    }

    /// Returns a copy whose segment header still has the protocol version of the disk `earlier`.
    fn with_header_of(&self, earlier: &Self) -> Self {
        const HEADER_BYTES: usize = 32;
        let mut copy = self.clone();
        let segment = wal::segment_name(1);
        copy.0.get_mut(&segment).unwrap()[..HEADER_BYTES].copy_from_slice(&earlier.0[&segment][..HEADER_BYTES]);
        copy
    }

    fn assert_refuses_protocols_below(&mut self, active: Protocol) {
        let recovered = self.recover();
        for protocol in protocols().filter(|protocol| *protocol < active) {
            let refusal = recovered.check_config(&limited_to(protocol)).unwrap_err();
            let expected =
                format!("max_protocol is {protocol}, but this server's data already needs protocol {active}");
            assert!(refusal.starts_with(&expected), "{refusal}");
        }
    }
}

fn limited_to(protocol: Protocol) -> Config {
    Config { protocol, ..config(1) }
}

/// Returns all protocol versions, so that these tests cover a new one without a change.
fn protocols() -> impl Iterator<Item = Protocol> {
    (Protocol::BASE.0..=Protocol::NEWEST.0).map(Protocol)
}

fn runnable() -> impl Iterator<Item = Protocol> {
    protocols().filter(|protocol| *protocol >= Protocol::FLOOR)
}

fn upgrades() -> impl Iterator<Item = (Protocol, Protocol)> {
    runnable().flat_map(|to| protocols().filter(move |from| *from < to).map(move |from| (from, to)))
}

#[test]
fn log_of_a_server_under_max_protocol_keeps_that_version() {
    for protocol in runnable() {
        let recovered = Disk::default().run(protocol).run(protocol).recover();
        assert_eq!(recovered.log.protocol(), protocol);
        assert_eq!(recovered.protocol(), protocol);
    }
}

#[test]
fn activation_that_begins_a_term_marks_the_log() {
    for (from, to) in upgrades() {
        let mut disk = Disk::at(from).run(to);
        assert_eq!(disk.recover().log.protocol(), to, "after an upgrade from protocol {from}");
        disk.assert_refuses_protocols_below(to);
    }
}

#[test]
fn unmarked_log_refuses_a_lower_max_protocol_and_gets_its_mark() {
    for (from, to) in upgrades() {
        let before = Disk::at(from);
        let mut unmarked = before.clone().run(to).with_header_of(&before);
        assert_eq!(unmarked.recover().log.protocol(), from);

        unmarked.assert_refuses_protocols_below(to);
        assert_eq!(unmarked.run(to).recover().log.protocol(), to, "after an upgrade from protocol {from}");
    }
}
