//! Tests of the direct stream as a whole, with output senders, a collector and a coordinator on a lossy network.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use proptest::prelude::*;
use uuid::Uuid;

use super::*;
use crate::api::exec::{Piece, Progress};
use crate::id::{PeerId, RunId, SessionId, Ticket};
use crate::services::exec::collector::{Collector, CollectorOutput};
use crate::services::exec::layout::JobPath;

const ID: Uuid = Uuid::from_u128(1);
/// A small inbox size, so that the window sometimes fills up.
const INBOX_BYTES: usize = 128 << 10;

fn at(millis: u64) -> Instant {
    Instant::from_millis(millis)
}

fn agent(number: u64) -> (PeerId, SocketAddr) {
    (PeerId::numbered(number), ([127, 0, 0, 1], 8000 + number as u16).into())
}

fn output_sender(number: u64, options: &config::Exec, wait: Duration) -> OutputSender {
    let (peer, address) = agent(0);
    let source = OutputSource { inbox: ID, node: format!("n{number}"), run: RunId(number), first: 0 };
    OutputSender::new(at(0), options, wait, Some((Inbox { id: ID, peer, address }, source)))
}

fn options() -> config::Exec {
    config::Exec { enabled: true, direct_after: 8192, ..config::Exec::default() }
}

#[test]
fn direct_stream_has_its_own_rate_limit() {
    let options = config::Exec { direct_after: 0, direct_rate: 1 << 20, ..options() };
    let mut output_sender = output_sender(1, &options, Duration::from_secs(2));
    let (mut now, mut sent, mut number) = (at(0), 0, 0);
    while now < at(10_000) {
        let more = output_sender.grant();
        output_sender.push(now, &vec![0; if sent == 0 { CREDIT + more } else { more }]);
        while let Some(next) = output_sender.next_delivery(now, false) {
            let Delivery::Send(_, messages) = next else { panic!("{next:?}") };
            for message in messages {
                if let ExecMessage::Piece { number: next, bytes, .. } = message {
                    assert_eq!(next, number);
                    (sent, number) = (sent + bytes.len(), number + 1);
                }
            }
            let taken = OutputAck { inbox: ID, run: RunId(1), open: true, taken: number, have: number, room: 1 << 20 };
            output_sender.handle_ack(now, &taken);
        }
        now = now + Duration::from_millis(1);
    }
    let expected = DIRECT_CREDIT + (10 << 20);
    assert!(sent.abs_diff(expected) < 100 << 10, "{sent} instead of {expected}");
}

/// A simulated command and its output sender. The struct also records the output that has reached the coordinator.
struct Command {
    output_sender: OutputSender,
    credit: usize,
    total: usize,
    written: usize,
    ended: bool,
    /// The chunk that is being written to the store.
    storing: Option<(u32, Bytes)>,
    accepted: Vec<u8>,
    held: BTreeMap<u32, Bytes>,
    /// The sizes of the chunks in the store. These chunks count as delivered.
    stored: BTreeMap<u32, usize>,
    next: u32,
    have: u32,
}

fn byte(at: usize) -> u8 {
    (at % 251) as u8
}

/// An event in the network or at one of its endpoints.
#[derive(Clone, Debug)]
enum Step {
    Writes(usize, usize),
    /// Takes a message from the queue, at the position given by the first field. The message is dropped if the second
    /// field is 0, duplicated if it is 1, and delivered normally otherwise.
    Arrives(usize, u8),
    Stores(usize),
    Collects,
    Takes,
    Passes(u16),
    /// Drops all messages in flight. If the flag is `true`, the agent that collects the output also fails permanently.
    Gone(bool),
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        6 => (0..3usize, 1..50_000usize).prop_map(|(command_index, bytes)| Step::Writes(command_index, bytes)),
        12 => (0..4usize, 0..12u8).prop_map(|(which, fate)| Step::Arrives(which, fate)),
        4 => (0..3usize).prop_map(Step::Stores),
        4 => Just(Step::Collects),
        4 => Just(Step::Takes),
        4 => (0..400u16).prop_map(Step::Passes),
        1 => prop::bool::weighted(0.1).prop_map(Step::Gone),
    ]
}

struct Network {
    now: Instant,
    collector: Collector,
    path: JobPath,
    commands: Vec<Command>,
    /// The messages in flight to and from the collector.
    messages: Vec<(usize, ExecMessage)>,
    is_gone: bool,
}

impl Network {
    fn new(totals: &[usize]) -> Self {
        let mut collector = Collector::new(INBOX_BYTES);
        let path = JobPath::new("p", SessionId(Uuid::from_u128(9)));
        collector.open(at(0), path.clone(), None, ID).unwrap();
        let command = |(number, total): (usize, &usize)| Command {
            output_sender: output_sender(number as u64 + 1, &options(), Duration::from_secs(3)),
            credit: CREDIT,
            total: *total,
            written: 0,
            ended: false,
            storing: None,
            accepted: Vec::new(),
            held: BTreeMap::new(),
            stored: BTreeMap::new(),
            next: 0,
            have: 0,
        };
        let commands = totals.iter().enumerate().map(command).collect();
        Self { now: at(0), collector, path, commands, messages: Vec::new(), is_gone: false }
    }

    fn perform(&mut self, step: &Step) {
        match *step {
            Step::Writes(command_index, bytes) => self.write(command_index % self.commands.len(), bytes),
            Step::Arrives(which, fate) if which < self.messages.len() => self.arrive(which, fate),
            Step::Stores(command_index) => self.store(command_index % self.commands.len()),
            Step::Collects => self.collect(),
            Step::Takes => self.commands.iter_mut().for_each(Command::consume_in_order),
            Step::Passes(millis) => self.now = self.now + Duration::from_millis(millis.into()),
            Step::Gone(permanently) => {
                self.is_gone |= permanently;
                self.messages.clear();
            }
            Step::Arrives(..) => {}
        }
        self.run();
    }

    fn write(&mut self, command_index: usize, bytes: usize) {
        let command = &mut self.commands[command_index];
        let count = bytes.min(command.total - command.written).min(command.credit);
        let written: Vec<u8> = (command.written..command.written + count).map(byte).collect();
        command.written += count;
        command.credit -= count;
        if count > 0 {
            assert_eq!(command.output_sender.push(self.now, &written), PushResult::Accepted);
        }
        command.ended |= command.written == command.total;
    }

    fn arrive(&mut self, which: usize, fate: u8) {
        let (command_index, message) =
            if fate == 1 { self.messages[which].clone() } else { self.messages.remove(which) };
        if fate == 0 || self.is_gone {
            return;
        }
        match message {
            ExecMessage::Piece { source, number, bytes } => {
                self.collector.handle_piece(agent(command_index as u64 + 1), &source, number, &bytes);
            }
            ExecMessage::AckRequest(source) => {
                self.collector.handle_acknowledgement_request(agent(command_index as u64 + 1), &source);
            }
            ExecMessage::Ack(taken) => self.commands[command_index].output_sender.handle_ack(self.now, &taken),
        }
    }

    fn store(&mut self, command_index: usize) {
        let command = &mut self.commands[command_index];
        if let Some((number, bytes)) = command.storing.take() {
            command.output_sender.handle_stored(self.now);
            command.stored.insert(number, bytes.len());
            command.receive(number, &bytes);
        }
    }

    fn collect(&mut self) {
        if self.is_gone {
            return;
        }
        let all = self.commands.iter().enumerate().filter(|(_, command)| command.have > 0);
        let progress = all.map(|(command_index, command)| {
            (format!("n{}", command_index + 1), Progress { taken: command.next, have: command.have })
        });
        let progress = progress.collect();
        if let Some(pieces) = self.collector.collect(&self.path, None, Ticket(1), progress, self.now).unwrap() {
            self.receive(pieces);
        }
    }

    fn receive(&mut self, pieces: Vec<Piece>) {
        for piece in pieces {
            let command = &mut self.commands[piece.node[1..].parse::<usize>().unwrap() - 1];
            command.have = command.have.max(piece.number + 1);
            command.receive(piece.number, &piece.output);
        }
    }

    /// Performs all pending outputs of the senders and the collector.
    fn run(&mut self) {
        for (command_index, command) in self.commands.iter_mut().enumerate() {
            while command.storing.is_none()
                && let Some(next) = command.output_sender.next_delivery(self.now, command.ended)
            {
                match next {
                    Delivery::Store(number, bytes) => command.storing = Some((number, bytes)),
                    Delivery::Send(_, messages) => {
                        self.messages.extend(messages.into_iter().map(|message| (command_index, message)));
                    }
                }
            }
            command.credit += command.output_sender.grant();
            let in_store: usize = command.stored.range(command.next..).map(|(_, bytes)| bytes).sum();
            assert!(
                command.written - command.accepted.len() <= DIRECT_CREDIT + in_store,
                "credit was granted too early"
            );
        }
        while let Some(step) = self.collector.poll_output() {
            match step {
                CollectorOutput::Send { peer, ack, .. } => {
                    let command_index =
                        (0..3).find(|command_index| agent(*command_index as u64 + 1).0 == peer).unwrap();
                    self.messages.push((command_index, ExecMessage::Ack(ack)));
                }
                CollectorOutput::Answer { pieces, .. } => self.receive(pieces),
                CollectorOutput::Refuse(_) => panic!("the inbox closed unexpectedly"),
            }
        }
        assert!(self.collector.holds().all(|bytes| bytes <= INBOX_BYTES));
    }

    fn is_over(&self) -> bool {
        self.commands
            .iter()
            .all(|command| command.ended && command.output_sender.is_empty() && command.storing.is_none())
    }
}

impl Command {
    fn receive(&mut self, number: u32, bytes: &Bytes) {
        if number >= self.next {
            let same = self.held.insert(number, bytes.clone());
            assert!(same.is_none_or(|same| same == *bytes), "duplicate chunks have the same bytes");
        }
    }

    fn consume_in_order(&mut self) {
        while let Some(bytes) = self.held.remove(&self.next) {
            self.accepted.extend_from_slice(&bytes);
            self.next += 1;
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: lictor_test_require::sweep(12, 200), ..ProptestConfig::default() })]

    /// All output arrives complete and in order despite any network faults. The sender does not finish before all
    /// output has arrived.
    #[test]
    fn output_arrives_complete_over_a_lossy_network(totals in prop::collection::vec(0..400_000usize, 1..4), steps in prop::collection::vec(step(), 0..300)) {
        let mut network = Network::new(&totals);
        for step in &steps {
            network.perform(step);
        }
        let mut rounds = 0;
        while !network.is_over() {
            for command_index in 0..3 {
                network.perform(&Step::Writes(command_index, 60_000));
                network.perform(&Step::Stores(command_index));
            }
            for _ in 0..network.messages.len() {
                network.perform(&Step::Arrives(0, 5));
            }
            network.perform(&Step::Takes);
            network.perform(&Step::Collects);
            network.perform(&Step::Passes(100));
            rounds += 1;
            prop_assert!(rounds < 2_000, "the transfer does not finish");
        }
        for (command, total) in network.commands.iter_mut().zip(&totals) {
            command.consume_in_order();
            let expected: Vec<u8> = (0..*total).map(byte).collect();
            prop_assert!(command.accepted == expected, "{} of {total} bytes came", command.accepted.len());
        }
    }
}
