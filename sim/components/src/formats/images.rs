//! Generates store images (the encoded form of a snapshot) row by row, in the format documented in
//! `lictor_core::store::image`. Every index is set to a boundary of its valid range. About half of the images contain
//! one deliberate defect.

mod records;

use bytes::Bytes;
use lictor_core::id::{Index, Term};
use lictor_core::protocol::Protocol;
use lictor_core::raft::{Configuration, Position, SnapshotMeta};
use lictor_core::rng::Rng;
use lictor_core::snapshot::{Decoder, Encoder};
use lictor_core::store::Store;
use lictor_core::store::image::{self, Damaged, HEADER_BYTES};
use lictor_core::wire;

use crate::harness::{CheckOutcome, RngExt as _};

/// The applied index of every image.
const APPLIED: u64 = 6;

fn long(number: u64) -> Vec<u8> {
    number.to_le_bytes().to_vec()
}

fn text(bytes: &[u8]) -> Vec<u8> {
    [&(bytes.len() as u32).to_le_bytes()[..], bytes].concat()
}

fn duration(seconds: u64, nanos: u64) -> Vec<u8> {
    [&seconds.to_le_bytes()[..], &(nanos as u32).to_le_bytes()].concat()
}

/// Encodes an event of a key's history. The event has neither a timestamp nor a token accessor.
fn event(index: u64) -> Vec<u8> {
    [long(index), vec![0; 18]].concat()
}

struct Image<'a> {
    rng: &'a mut Rng,
    protocol: u16,
    visible: u64,
    rows: Vec<Vec<u8>>,
    flaw: Option<&'static str>,
}

impl Image<'_> {
    /// Randomly decides whether to give the image the described flaw. An image gets at most one flaw.
    fn errs(&mut self, flaw: &'static str) -> bool {
        let errs = self.flaw.is_none() && self.rng.one_in(45);
        self.flaw = self.flaw.or(errs.then_some(flaw));
        errs
    }

    /// Generates a value for the snapshot field `field`, normally in `low..=high`. Occasionally injects an error:
    /// returns a value just outside the range, and records that `field` is invalid.
    fn value(&mut self, field: &'static str, low: u64, high: u64) -> u64 {
        if self.errs(field) {
            return if low > 0 && self.rng.one_in(2) { low - 1 } else { high + 1 };
        }
        let between = self.rng.between(low, high);
        *self.rng.pick(&[low, between, high, high])
    }

    /// Returns whether to add an optional row.
    fn adds(&mut self) -> bool {
        self.flaw.is_none() && !self.rng.one_in(3)
    }

    /// Decides at random whether to add an optional snapshot row that requires protocol version `needed`. If the
    /// snapshot's version is older, the row is added only as a deliberate error.
    fn adds_from(&mut self, needed: u16) -> bool {
        self.adds() && (self.protocol >= needed || self.errs("a row is too new for the format version"))
    }

    fn push(&mut self, kind: u8, fields: &[Vec<u8>]) {
        self.rows.push([vec![kind], fields.concat()].concat());
    }

    /// Adds a table's header row to the snapshot. Returns the lowest and highest index that a deletion in this table
    /// may have.
    fn table(&mut self, kind: u8, lowest: u64) -> (u64, u64) {
        let changed = self.value("a table's modify index", lowest, self.visible);
        let floor = if self.rng.one_in(2) { 0 } else { self.value("a table's floor", 0, changed) };
        self.push(kind, &[long(changed), long(floor)]);
        (floor + 1, changed)
    }

    fn tombstones(&mut self, kind: u8, (low, high): (u64, u64)) {
        if low <= high && self.adds() {
            let second = if self.errs("tombstones are out of order") { *self.rng.pick(b"ab") } else { b'c' };
            for key in [b'b', second] {
                let index = self.value("a deletion index", low, high);
                self.push(kind, &[long(index), text(&[key])]);
            }
        }
    }

    /// Adds the metadata, the state and the autopilot settings.
    fn state(&mut self) {
        let index = Index(self.value("the position in the metadata", APPLIED, APPLIED));
        let position = Position { index, term: Term(1) };
        let meta = SnapshotMeta { position, configuration: Configuration::default(), configuration_index: Index(0) };
        self.push(0, &[text(&wire::encode(&meta))]);
        let restored_at = self.value("the index of the last restore", 0, self.visible);
        let has_id = (restored_at > 0) != self.errs("the ID of the last restore");
        let id = u8::from(has_id || self.errs("an absent ID is not zero"));
        self.push(
            1,
            &[long(APPLIED), long(self.visible - APPLIED), long(restored_at), vec![has_id.into()], vec![id; 16]],
        );
        let (flag, nanos) = (self.value("a flag", 0, 1), self.value("nanoseconds", 0, 999_999_999));
        let modified = self.value("autopilot's modify index", 0, self.visible);
        let created = self.value("autopilot's create index", 0, modified);
        self.push(
            2,
            &[vec![flag as u8], duration(0, nanos), long(250), duration(10, 0), long(created), long(modified)],
        );
    }

    /// Adds the rows of the snapshot's first chunk, and returns their count. After those rows, the function may add
    /// tombstones and staged restore data, which are not counted.
    fn head(&mut self) -> usize {
        self.state();
        let deletions = self.table(3, 0);
        let is_restoring = self.adds() && self.rng.one_in(2);
        if is_restoring {
            let step = self.value("the index of a restore's last step", 1, APPLIED);
            self.push(4, &[vec![7; 16], long(step)]);
        }
        let head = self.rows.len();
        self.tombstones(7, deletions);
        if is_restoring != self.errs("a restore without chunks, or a chunk without a restore") {
            let number = self.value("the number of a staged chunk", 0, 0) as u32;
            self.push(8, &[number.to_le_bytes().to_vec(), text(b"LICT")]);
        }
        head
    }

    fn catalog(&mut self) {
        let has_catalog = self.adds();
        if has_catalog {
            self.table(9, 1);
        }
        if self.adds() && (has_catalog || self.errs("sessions without a catalog")) {
            let changed = self.value("the modify index of the sessions", 0, self.visible).max(1);
            self.push(15, &[long(changed)]);
            let since = self.value("the index of a lock delay", 1, self.visible);
            let seconds = u64::from(!self.errs("a lock delay has no length"));
            self.push(17, &[long(since), duration(seconds, 0), text(b"a")]);
        }
        if self.adds() {
            let changed = self.value("the modify index of the queries", 1, self.visible);
            self.push(18, &[long(changed)]);
        }
    }

    fn tokens(&mut self) {
        let deletions @ (_, changed) = self.table(20, 1);
        self.tombstones(22, deletions);
        if self.protocol < 9 && !self.errs("a row is too new for the format version") {
            return;
        }
        let indexes = [self.value("the reset index", 0, changed), self.value("the index of the policies", 0, changed)];
        self.push(25, &indexes.map(long));
        if self.adds_from(10) {
            let scan = match self.value("the kind of a record", 0, 2) as u8 {
                2 => [vec![1, 2], text(b"secret")].concat(),
                kind => [vec![1, kind], vec![7; 16]].concat(),
            };
            self.push(29, &[long(1), long(2), long(3), long(4), scan, long(5), vec![0]]);
        }
        if self.adds_from(10) {
            let changed = self.value("the modify index of the auth methods", 1, changed);
            self.push(30, &[long(changed)]);
        }
    }

    fn history(&mut self) {
        let since = self.value("the oldest index of a history", 0, self.visible);
        let versions = self.value("the number of versions", 2, 1000) as u32;
        let settings = [versions.to_le_bytes().to_vec(), duration(60, 0), long(4096)].concat();
        self.push(33, &[text(b"h/"), settings, long(since), vec![0; 4]]);
        if self.adds() {
            let is_purged = since == 0 || self.rng.one_in(2);
            let index = self.value("the index of a key's base", 1, if is_purged { self.visible } else { since });
            self.push(34, &[text(b"h/a"), event(index), vec![is_purged.into()]]);
        }
        if self.adds() {
            let index = self.value("the index of a key's change", 1, self.visible);
            let key = if self.errs("a change is outside the prefix") { b"i/b" } else { b"h/b" };
            self.push(35, &[text(key), event(index), vec![0]]);
        }
    }

    /// Generates the rows of a snapshot, and groups them into chunk payloads. Omits the final chunk, which holds the
    /// end marker.
    fn draw(&mut self) -> Vec<Vec<u8>> {
        let head = self.head();
        self.catalog();
        if self.adds() {
            self.tokens();
        }
        if self.adds_from(10) {
            self.history();
        }
        if self.adds_from(10) {
            let changed = self.value("the modify index of the expiry clock", 1, self.visible);
            self.push(38, &[duration(5, 0), long(changed)]);
        }
        let at = self.rng.below(self.rows.len() as u64) as usize;
        if self.errs("a row of the first chunk is missing") {
            self.rows.remove(at % 4);
        } else if self.errs("the image ends within the first chunk") {
            self.rows.truncate(3);
        } else if self.rows[at][0] != 15 && self.rows[at][0] != 34 && self.errs("a row is repeated") {
            self.rows.insert(at, self.rows[at].clone());
        }
        let (head, rest) = self.rows.split_at(head.min(self.rows.len()));
        [head.concat()].into_iter().chain(rest.iter().cloned()).collect()
    }

    /// Wraps each payload in a chunk, and appends a final chunk with the end marker.
    fn seal(&mut self, payloads: &[Vec<u8>]) -> Vec<Bytes> {
        let chunk = |protocol: u16, number: usize, payload: &[u8]| {
            let version = if protocol == 7 { 1 } else { protocol.into() };
            let fields = [version, number as u32, payload.len() as u32].map(u32::to_le_bytes);
            let header = [&b"LICTORIM"[..], fields.as_flattened()].concat();
            let checksum = crc32c::crc32c(&[&header[..], payload].concat()).to_le_bytes();
            Bytes::from([&header[..], &checksum, payload].concat())
        };
        let mut chunks: Vec<_> = payloads.iter().enumerate().map(|(at, it)| chunk(self.protocol, at, it)).collect();
        let checksums: Vec<u8> = chunks.iter().flat_map(|chunk| chunk[20..24].to_vec()).collect();
        let (count, checksum) = ((chunks.len() as u32).to_le_bytes(), crc32c::crc32c(&checksums).to_le_bytes());
        let mut end = [&[255][..], &count, &long(self.rows.len() as u64), &checksum].concat();
        end.extend(self.errs("the end marker is not alone in its chunk").then_some(0));
        let other = if self.protocol == 10 { 9 } else { 10 };
        let protocol = if self.errs("the format version changes") { other } else { self.protocol };
        chunks.push(chunk(protocol, payloads.len(), &end));
        chunks
    }
}

/// Generates and decodes one store image. If the image is valid, encoding it again must produce the same bytes.
pub(super) fn run(rng: &mut Rng) -> CheckOutcome {
    let (protocol, visible) = (*rng.pick(&[7, 8, 9, 10, 10, 10]), APPLIED + *rng.pick(&[0, 4]));
    let mut image = Image { rng, protocol, visible, rows: Vec::new(), flaw: None };
    let payloads = if image.rng.one_in(3) { image.draw_records() } else { image.draw() };
    let chunks = image.seal(&payloads);
    let known = if image.errs("the protocol version is not active") { protocol - 1 } else { protocol };
    let (bytes, flaw, mut decoder) = (chunks.concat(), image.flaw, Decoder::knowing(Protocol(known)));
    let mut is_fed = true;
    for block in bytes.chunks(*image.rng.pick(&[7, 24, 50, 4096])) {
        is_fed = decoder.feed(block).is_ok();
    }
    let progress = (is_fed, decoder.is_complete(), decoder.pieces() as usize, decoder.bytes() as usize);
    let decoded = decoder.finish();
    if let Some(flaw) = flaw {
        exercised!("formats/images: flawed");
        require!(decoded.is_err(), "image/flaw-rejected", "an image was accepted despite a flaw: {flaw}");
        require!(is_fed || !progress.1, "image/flaw-rejected", "a rejected image counts as complete: {flaw}");
        return Ok(());
    }
    exercised!("formats/images: valid");
    let found = decoded.map(|snapshot| Encoder::new(&snapshot.meta, snapshot.store, 1).collect::<Vec<_>>());
    require!(
        found.as_ref() == Ok(&chunks) && progress == (true, true, chunks.len(), bytes.len()),
        "image/round-trip",
        "the image {chunks:?} was decoded with the progress {progress:?}, and encoded again as {found:?}"
    );
    match image.rng.below(8) {
        0 => check_chunk_sizes(image.rng, &chunks, &payloads[1..]),
        1 => check_framing(image.rng, &bytes),
        2 | 3 => check_equality(&mut image, &chunks, payloads),
        _ => Ok(()),
    }
}

fn decode(chunks: &[Bytes]) -> Result<Store, String> {
    let mut decoder = image::Decoder::new();
    let decoded = chunks.iter().try_for_each(|chunk| decoder.feed(chunk)).and_then(|()| decoder.finish());
    decoded.map(|(_, store)| store).map_err(|why| why.to_string())
}

/// Checks that the encoder puts as many `rows` into each chunk as the size limit allows.
fn check_chunk_sizes(rng: &mut Rng, chunks: &[Bytes], rows: &[Vec<u8>]) -> CheckOutcome {
    let fitting: usize = rows.iter().take(rng.between(2, 5) as usize).map(Vec::len).sum();
    let limit = fitting.saturating_sub(rng.below(2) as usize);
    let mut expected: Vec<usize> = Vec::new();
    for row in rows {
        match expected.last_mut() {
            Some(size) if *size + row.len() <= limit => *size += row.len(),
            _ => expected.push(row.len()),
        }
    }
    let store = decode(chunks)?;
    let mut encoder = image::Encoder::new(Bytes::new(), store.clone(), limit);
    let middle = encoder.by_ref().skip(1).take(expected.len() + 1);
    let mut sizes: Vec<usize> = middle.map(|chunk| chunk.len() - HEADER_BYTES).collect();
    sizes.pop();
    require!(
        sizes == expected && encoder.is_finished() && encoder.pieces() as usize == sizes.len() + 2,
        "image/chunk-sizes",
        "with a limit of {limit} bytes, {encoder:?} should finish after chunks of {expected:?} bytes, found {sizes:?}"
    );
    require!(encoder.into_store() == store, "image/round-trip", "the encoder returned another store");
    Ok(())
}

/// Checks the size limit of a chunk, and that the valid image `bytes` is complete only at its exact length.
fn check_framing(rng: &mut Rng, bytes: &[u8]) -> CheckOutcome {
    const MAX_PAYLOAD: u32 = (64 << 20) + (64 << 10);
    let header = |size: u32| [&bytes[..16], &size.to_le_bytes(), &[0; 4]].concat();
    let (input, expected) = match rng.below(4) {
        0 => (header(MAX_PAYLOAD), Ok(())),
        1 => (header(MAX_PAYLOAD + 1), Err(Damaged::TooLong { piece: 0, bytes: MAX_PAYLOAD + 1 })),
        2 => (bytes[..bytes.len() - 1].to_vec(), Ok(())),
        _ => ([bytes, &[0]].concat(), Err(Damaged::Trailing)),
    };
    let mut decoder = image::Decoder::new();
    let found = decoder.feed(&input);
    require!(
        found == expected && !decoder.is_complete(),
        "image/framing",
        "expected {expected:?} and an incomplete image, found {found:?} and {decoder:?}"
    );
    Ok(())
}

/// Changes one bit of a row, and checks that stores with different images compare as unequal. The checkers rely on
/// this comparison to detect servers that have diverged.
fn check_equality(image: &mut Image<'_>, chunks: &[Bytes], mut payloads: Vec<Vec<u8>>) -> CheckOutcome {
    let number = image.rng.below(payloads.len() as u64) as usize;
    let at = image.rng.between(1, payloads[number].len() as u64 - 1) as usize;
    payloads[number][at] ^= 1;
    image.flaw = Some("a bit is changed");
    let Ok(changed) = decode(&image.seal(&payloads)) else { return Ok(()) };
    let original = decode(chunks)?;
    let encode = |store: Store| image::Encoder::new(Bytes::new(), store, 4096);
    require!(
        changed != original || encode(changed).eq(encode(original)),
        "image/equality",
        "two stores compare as equal, although byte {at} differs in the chunk {:?}",
        payloads[number]
    );
    Ok(())
}
