//! Three in-memory servers elect a leader and replicate two commands.
//!
//! Run the example with `cargo run -p lictor-raft --example replicate`. The output is always the same, because all
//! randomness is seeded.

use lictor_base::id::{PeerId, WriteSeq};
use lictor_base::rng::Rng;
use lictor_base::time::Instant;
use lictor_raft::{Configuration, Entry, HardState, InitialState, Options, Payload, Raft};

/// A server and its in-memory disk. A real server would write and sync a file instead.
struct Server {
    raft: Raft,
    disk: (HardState, Vec<Entry>),
    seq: WriteSeq,
}

impl Server {
    fn new(id: PeerId, members: Configuration) -> Self {
        let (hard_state, last_seq) = (HardState::default(), WriteSeq(0));
        let bootstrap = Some(members);
        let start = InitialState { hard_state, snapshot: None, entries: Vec::new(), last_seq, bootstrap, forced: None };
        let seed = Rng::seeded(id.0.as_u128() as u64);
        let raft = Raft::new(id, Options::default(), seed, start, Instant::ZERO);
        Self { raft, disk: (hard_state, Vec::new()), seq: last_seq }
    }

    /// Processes batches until nothing is left to apply or write.
    fn flush(&mut self, id: PeerId, now: Instant) {
        loop {
            while let Some(entry) = self.raft.poll_committed() {
                if let Payload::Command(command) = &entry.payload {
                    println!("{now} {id} applies {} {}", entry.position(), String::from_utf8_lossy(command));
                }
            }
            let ready = self.raft.poll_ready(self.seq.next());
            ready.events.iter().for_each(|event| println!("{now} {id} {event:?}"));
            let Some(write) = ready.write else { return };
            self.disk.0 = write.hard_state;
            self.disk.1.retain(|entry| entry.index < write.first);
            self.disk.1.extend(self.raft.log().from(write.first).cloned());
            self.seq = self.seq.next();
            self.raft.handle_persisted(now, self.seq);
        }
    }
}

fn main() {
    let ids = [1, 2, 3].map(PeerId::numbered);
    let members = Configuration::new(ids.iter().zip(8301..).map(|(id, port)| (*id, ([127, 0, 0, 1], port).into())));
    let mut servers = ids.map(|id| Server::new(id, members.clone()));
    let mut commands = ["x = 1", "x = 2"].into_iter();
    for _ in 0..8 {
        // Advance the clock to the earliest timeout of any server.
        let now = servers.iter().filter_map(|server| server.raft.poll_timeout()).min().expect("a timeout is due");
        for (id, server) in ids.iter().zip(&mut servers) {
            server.raft.handle_timeout(now);
            if server.raft.is_leader()
                && let Some(command) = commands.next()
            {
                server.raft.propose(command.into()).expect("a leader accepts proposals");
            }
            server.flush(*id, now);
        }
        // Deliver all messages before the next timeout.
        while let Some((from, (to, message))) =
            ids.iter().zip(&mut servers).find_map(|(id, server)| Some((*id, server.raft.poll_message()?)))
        {
            let at = ids.iter().position(|id| *id == to).expect("messages go to members only");
            servers[at].raft.handle_message(now, from, message);
            servers[at].flush(to, now);
        }
    }
    println!("{} is {}", ids[0], servers[0].raft.status());
}
