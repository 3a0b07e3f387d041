//! Measures the CPU time of one very large change. The store has a million keys, and cannot apply any other write
//! during the change. The benchmark runs with and without the store's backlog, which spreads the work over several
//! steps. The benchmark requires Linux, because it reads the scheduler's statistics.
//!
//!     cargo bench -p lictor-core --bench large_changes

use bytes::Bytes;
use lictor_core::api::catalog::{Node, Registration};
use lictor_core::api::session::{Behavior, Session, Ttl};
use lictor_core::config::Limits;
use lictor_core::id::{Index, SessionId};
use lictor_core::store::kv::{self, Mode, Sweeping};
use lictor_core::store::{Command, Store};
use lictor_core::time::Duration;

const KEYS: u64 = 1_000_000;
const SESSION: SessionId = SessionId(uuid::Uuid::max());

fn apply(store: &mut Store, command: Command) {
    store.apply(store.index().next(), command).response.expect("a valid command");
}

/// Returns a store with four key prefixes of equal size. One session has locked all keys under `0/`.
fn store() -> Store {
    let mut store = Store::default();
    let node = Node { name: "n".to_owned(), address: "10.0.0.1".to_owned(), ..Node::default() };
    apply(&mut store, Command::Register(Box::new(Registration { node, ..Registration::default() })));
    let session = Session {
        id: SESSION,
        name: String::new(),
        node: "n".to_owned(),
        checks: Vec::new(),
        lock_delay: Duration::from_secs(15),
        behavior: Behavior::Release,
        ttl: Ttl::default(),
        create_index: Index(0),
        check_lists: None,
        agent: None,
    };
    apply(&mut store, Command::CreateSession(Box::new(session)));
    for n in 0..KEYS {
        let mode = if n % 4 == 0 { Mode::Lock { session: SESSION, judged_at: store.index() } } else { Mode::Set };
        let key = Bytes::from(format!("{}/{n:08}", n % 4));
        apply(&mut store, kv::Command::Put { key, value: Bytes::from_static(b"value"), flags: 0, mode }.into());
    }
    store
}

fn processor_time() -> Duration {
    let text = std::fs::read_to_string("/proc/thread-self/schedstat").expect("the statistics of Linux");
    Duration::from_nanos(text.split(' ').next().and_then(|nanos| nanos.parse().ok()).expect("a number"))
}

fn main() {
    let full = store();
    for (name, command) in [
        ("delete 250,000 keys", kv::Command::DeleteTree { prefix: "1/".into() }.into()),
        ("delete 1,000,000 keys", kv::Command::DeleteTree { prefix: "".into() }.into()),
        ("end a session with 250,000 locks", Command::DestroySession { id: SESSION, expired: false }),
    ] {
        let [with, without] = [Limits::default().large_change, usize::MAX].map(|large_change| {
            // The clone shares its rows with `full`, just as a real store shares its rows with a published view.
            let mut store = full.clone();
            store.sweep(Sweeping { large_change, ..Sweeping::default() });
            let start = processor_time();
            apply(&mut store, command.clone());
            (processor_time() - start).as_millis()
        });
        println!("{name}: {with} ms with the backlog, {without} ms without");
    }
}
