//! Generates images with sessions, keys, catalog records and prepared queries. An image ends soon after its flaw, so
//! that a later row cannot be the reason for its rejection.

use uuid::Uuid;

use super::{Image, duration, long, text};
use crate::harness::RngExt as _;

/// Encodes `count` empty strings, lists or maps.
fn empty(count: usize) -> Vec<u8> {
    vec![0; 4 * count]
}

impl Image<'_> {
    /// Generates the rows of an image, and groups them into chunk payloads. Omits the chunk with the end marker.
    pub(super) fn draw_records(&mut self) -> Vec<Vec<u8>> {
        self.state();
        self.records();
        [self.rows[..4].concat()].into_iter().chain(self.rows[4..].iter().cloned()).collect()
    }

    /// Returns `None` if the image has a flaw.
    fn intact(&self) -> Option<()> {
        self.flaw.is_none().then_some(())
    }

    /// Returns `valid`, or occasionally `invalid` as the described flaw.
    fn letter(&mut self, flaw: &'static str, valid: u8, invalid: u8) -> u8 {
        if self.errs(flaw) { invalid } else { valid }
    }

    /// Returns the letters `b` and `c`, or occasionally two letters that do not ascend.
    fn ascending(&mut self, flaw: &'static str) -> [u8; 2] {
        if self.errs(flaw) { *self.rng.pick(&[*b"bb", *b"cb"]) } else { *b"bc" }
    }

    /// Encodes the names of two catalog records.
    fn names(&mut self) -> [Vec<u8>; 2] {
        let [first, second] = self.ascending("catalog records are out of order");
        [if self.errs("a catalog record has no name") { empty(1) } else { text(&[first]) }, text(&[second])]
    }

    /// Encodes the create and modify index of a row. `changed` is the modify index of the row's table.
    fn indexes(&mut self, changed: u64) -> Vec<u8> {
        let modified = self.value("a row's modify index", 1, changed);
        [self.value("a row's create index", 1, modified.max(1)), modified].map(long).concat()
    }

    /// Encodes `bytes` bytes of default fields, if the image has at least the protocol version `needed`.
    fn added_in(&self, needed: u16, bytes: usize) -> Vec<u8> {
        vec![0; if self.protocol >= needed { bytes } else { 0 }]
    }

    fn records(&mut self) -> Option<()> {
        let keys_changed = self.rng.between(1, self.visible);
        self.push(3, &[long(keys_changed), long(0)]);
        let created = self.value("a session's create index", 1, self.visible);
        for id in self.ascending("sessions are out of order") {
            let later = [self.added_in(9, 1), self.added_in(15, 17)].concat();
            let settings = [duration(15, 0), vec![id % 2], text(b"10s"), long(10_000_000_000), later];
            self.push(5, &[vec![id; 16], long(created), text(b"name"), text(b"b"), empty(1), settings.concat()]);
        }
        self.intact()?;
        self.entries(keys_changed)?;
        self.catalog_records()?;

        let changed = self.value("the modify index of the sessions", created, self.visible);
        self.push(15, &[long(changed)]);
        self.intact()?;
        let changed = self.value("the modify index of a node's sessions", created, changed);
        let node = self.letter("a node without sessions has a session index", b'b', b'c');
        self.push(16, &[long(changed), text(&[node])]);
        let key = self.letter("a locked key has a lock delay", b'c', b'b');
        self.push(17, &[long(2), duration(2, 0), text(&[key])]);
        self.queries();
        self.details();
        if self.protocol >= 10 {
            self.push(38, &[duration(5, 0), long(2)]);
            for key in self.ascending("TTLs are out of order") {
                self.push(39, &[duration(9, 0), duration(7, 0), vec![0], text(&[key])]);
            }
        }
        Some(())
    }

    /// Adds the locked key `b`, the unlocked key `c` and a tombstone.
    fn entries(&mut self, changed: u64) -> Option<()> {
        let (indexes, holder) = (self.indexes(changed), self.letter("a lock's session is missing", b'c', b'z'));
        for key in self.ascending("keys are out of order") {
            let session = if key == b'b' { [vec![1], vec![holder; 16]].concat() } else { vec![0; 17] };
            self.push(6, &[indexes.clone(), long(2), long(3), session, text(&[key]), text(b"value")]);
        }
        let key = self.letter("an existing key has a tombstone", b'd', b'c');
        self.push(7, &[long(changed), text(&[key])]);
        self.intact()
    }

    fn catalog_records(&mut self) -> Option<()> {
        let (oldest_deletion, changed) = self.table(9, 1);
        self.intact()?;
        let indexes = self.indexes(changed);
        let pairs = self.ascending("metadata keys are out of order").map(|key| [text(&[key]), text(b"1")].concat());
        let meta = [vec![2, 0, 0, 0], pairs.concat()].concat();
        for name in self.names() {
            self.push(10, &[indexes.clone(), name, text(b"id"), text(b"192.0.2.1"), vec![0], meta.clone()]);
        }
        self.intact()?;

        let (indexes, node) = (self.indexes(changed), self.letter("a service's node is missing", b'b', b'z'));
        let name = if self.errs("a service has no name") { empty(1) } else { text(b"web") };
        for id in self.names() {
            let fields = [name.clone(), text(b"192.0.2.2"), long(80), vec![1, 0], empty(1)].concat();
            self.push(11, &[indexes.clone(), text(&[node]), id, fields]);
        }
        self.intact()?;

        let (indexes, node) = (self.indexes(changed), self.letter("a check's node is missing", b'b', b'z'));
        let service = [text(&[self.letter("a check's service is missing", b'b', b'z')]), text(b"web")].concat();
        for (id, service) in self.names().into_iter().zip([empty(2), service]) {
            let fields = [text(b"name"), text(b"passing"), text(b"notes"), text(b"output")].concat();
            self.push(12, &[indexes.clone(), text(&[node]), id, fields, service, self.added_in(9, 8)]);
        }
        self.intact()?;

        let [first, second] = self.ascending("coordinates are out of order");
        let number = if self.errs("a coordinate is not finite") { f64::INFINITY } else { 0.5 };
        for node in [first, self.letter("a coordinate's node is missing", second, b'z')] {
            self.push(13, &[text(&[node]), number.to_le_bytes().repeat(11)]);
        }
        self.topics(oldest_deletion, changed);
        self.intact()
    }

    /// Adds the modify indexes of catalog topics. Coordinates may be newer than the catalog's last change. The index
    /// of a missing node is a tombstone, so that index must be above the floor.
    fn topics(&mut self, oldest_deletion: u64, changed: u64) {
        let index = self.value("the modify index of the coordinates", 1, self.visible);
        let kind = self.letter("a topic is unknown", 2, 10);
        self.push(14, &[long(index), vec![kind], empty(1)]);
        let index = self.value("the modify index of a topic", 1, changed);
        let [first, second] = self.ascending("topics are out of order");
        for node in [first, self.letter("a topic's name is not lowercase", second, b'C')] {
            self.push(14, &[long(index), vec![4], text(&[node])]);
        }
        if oldest_deletion <= changed {
            let index = self.value("the modify index of an empty topic", oldest_deletion, changed);
            self.push(14, &[long(index), vec![4], text(b"z")]);
        }
    }

    fn queries(&mut self) {
        const TEMPLATE: &str = "name_prefix_match";
        let changed = self.rng.between(1, self.visible);
        self.push(18, &[long(changed)]);
        let [one, other] = [(); 2].map(|()| *self.rng.pick(&["", TEMPLATE]));
        let names = if self.errs("two queries have the same name") {
            *self.rng.pick(&[[("q", one), ("Q", other)], [("", TEMPLATE); 2]])
        } else {
            *self.rng.pick(&[[("q", one), ("r", other)], [("", one), ("", "")], [("", ""), ("", other)]])
        };
        let (indexes, owner) = (self.indexes(changed), self.letter("a query's session is missing", b'b', b'z'));
        let sessions = [empty(1), text(Uuid::from_bytes([owner; 16]).to_string().as_bytes())];
        let ids = self.ascending("queries are out of order");
        for ((id, (name, kind)), session) in ids.into_iter().zip(names).zip(sessions) {
            let identity = [vec![id; 16], indexes.clone(), text(name.as_bytes()), session, text(b"token")].concat();
            let template = [text(kind.as_bytes()), empty(1), self.added_in(9, 1)].concat();
            let service = [text(b"web"), long(3), vec![0, 1], text(b"near"), vec![0]].concat();
            self.push(19, &[identity, template, service, self.added_in(8, 12), self.added_in(9, 1), text(b"5s")]);
        }
    }

    /// Adds the definitions of the checks, and the details of the services.
    fn details(&mut self) {
        let times = [duration(10, 0), duration(2, 0), duration(60, 0)].concat();
        let definition = [empty(2), vec![1], empty(3), text(b"192.0.2.1:80"), times, self.added_in(10, 5)].concat();
        for (kind, fields) in [(23, definition), (24, [long(5), long(2), empty(1)].concat())] {
            let [first, second] = self.ascending("definitions or details are out of order");
            for id in [first, self.letter("the owner of a definition or of details is missing", second, b'z')] {
                self.push(kind, &[text(b"b"), text(&[id]), fields.clone()]);
            }
        }
    }
}
