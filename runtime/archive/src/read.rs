//! Reads and verifies archives.
//!
//! This module parses the tar blocks itself, because the `tar` crate would read names and attributes of unbounded length into
//! memory, and would skip entries that are out of order.

use std::io::{self, BufRead as _, BufReader, Read};

use flate2::bufread::GzDecoder;
use lictor_core::snapshot::Decoder;
use lictor_core::store::Candidate;
use lictor_core::store::image::HEADER_BYTES;
use sha2::{Digest, Sha256};

use super::{Error, META, Meta, STATE, SUMS, VERSION};

/// The size of a tar block in bytes.
const BLOCK: usize = 512;
/// The maximum size of `meta.json` and of `SHA256SUMS` in bytes.
const SMALL_FILE_LIMIT: u64 = 64 << 10;
/// The chunk size in bytes for passing the state to the caller.
const CHUNK_BYTES: usize = 256 << 10;
/// The maximum number of zero bytes after the last file. Tar files are padded, sometimes to a whole tape record.
const PADDING_LIMIT: u64 = 1 << 20;

/// The minimum length of a gzip header in bytes.
const GZIP_HEADER: usize = 10;

/// Verifies the checksums of an archive and the format version of its state. `limit` is the maximum size of the state
/// in bytes.
///
/// If verification succeeds, the archive has not changed since it was saved, and this release can restore its version.
///
/// # Errors
/// Fails if the archive is corrupt, is too large or has an unsupported version.
pub fn verify(archive: impl Read, limit: u64) -> Result<Meta, Error> {
    // Decode only the state's header, which holds the version. Decoding the whole state would build a second store in
    // memory.
    let mut state = Decoder::new();
    let mut left = HEADER_BYTES;
    let meta = read(archive, limit, |piece| {
        let head = &piece[..piece.len().min(left)];
        left -= head.len();
        state.feed(head).map_err(|damaged| damaged.to_string())
    })?;
    match left {
        0 => Ok(meta),
        _ => Err(Error::State("the state data in the snapshot is truncated".to_owned())),
    }
}

/// Verifies an archive like [`verify`], and also decodes the whole state as a restore would. This requires enough
/// memory for a whole store.
///
/// # Errors
/// Fails if the archive cannot be restored.
pub fn verify_state(archive: impl Read, limit: u64) -> Result<Meta, Error> {
    let mut candidate = Candidate::default();
    let meta = read(archive, limit, |piece| candidate.feed(piece).map_err(|damaged| damaged.to_string()))?;
    candidate.finish().map_err(Error::State)?;
    Ok(meta)
}

/// Reads an archive, and passes its state in chunks to the callback `take`. `limit` is the maximum size of the state in
/// bytes.
///
/// The checksums come last, so the chunks are unverified until this function returns `Ok`.
///
/// # Errors
/// Fails if the archive is corrupt, is too large or has an unsupported version, or if `take` fails.
pub fn read(
    mut archive: impl Read,
    limit: u64,
    mut take: impl FnMut(&[u8]) -> Result<(), String>,
) -> Result<Meta, Error> {
    read_files(&mut archive, limit, &mut take)
}

/// Implements [`read`]. With trait objects, this code is compiled once for all callers.
fn read_files(
    archive: &mut dyn Read,
    limit: u64,
    take: &mut dyn FnMut(&[u8]) -> Result<(), String>,
) -> Result<Meta, Error> {
    let mut tar = Tar::open(archive)?;
    let meta_json = tar.read_small_file(META)?;
    let meta: Meta = serde_json::from_slice(&meta_json)
        .map_err(|error| Error::Malformed(format!("{META} does not contain valid snapshot metadata: {error}")))?;
    if meta.version != VERSION {
        return Err(Error::Version(meta.version));
    }
    if meta.size > limit {
        return Err(Error::TooLarge { limit });
    }
    let size = tar.next_file(STATE)?;
    if size != meta.size {
        return Err(Error::Malformed(format!(
            "{STATE} has {size} bytes, but the snapshot's metadata specifies {} bytes",
            meta.size
        )));
    }
    let mut hash = Sha256::new();
    tar.contents(size, |piece| {
        hash.update(piece);
        take(piece).map_err(Error::State)
    })?;
    let sums = tar.read_small_file(SUMS)?;
    tar.finish()?;
    compare(&sums, [(META, Sha256::digest(&meta_json).into()), (STATE, hash.finalize().into())])?;
    Ok(meta)
}

/// Compares the checksums listed in `sums` with the computed checksums in `files`.
fn compare(sums: &[u8], files: [(&'static str, [u8; 32]); 2]) -> Result<(), Error> {
    let sums = std::str::from_utf8(sums).map_err(|_| Error::Malformed(format!("{SUMS} is not valid UTF-8")))?;
    let lines: Vec<(&str, &str)> = sums.lines().filter_map(|line| line.split_once("  ")).collect();
    if lines.len() != files.len() || sums.lines().count() != files.len() {
        return Err(Error::Malformed(format!(
            "the checksum file {SUMS} is malformed: it does not have exactly one line for each file in the archive"
        )));
    }
    for (name, hash) in files {
        let expected: String = hash.iter().map(|byte| format!("{byte:02x}")).collect();
        let sum = lines.iter().find(|(_, file)| *file == name).map(|(sum, _)| *sum);
        let sum = sum.ok_or_else(|| Error::Malformed(format!("the checksum file {SUMS} has no entry for {name}")))?;
        if sum != expected {
            return Err(Error::Checksum(name));
        }
    }
    Ok(())
}

/// A sequential reader of a gzipped tar file.
struct Tar<R: Read> {
    gzip: GzDecoder<BufReader<io::Chain<io::Cursor<Vec<u8>>, R>>>,
}

impl<R: Read> Tar<R> {
    fn open(mut archive: R) -> Result<Self, Error> {
        let mut header = Vec::with_capacity(GZIP_HEADER);
        archive.by_ref().take(GZIP_HEADER as u64).read_to_end(&mut header).map_err(Error::Io)?;
        let wrong = match header.len() {
            0 => "EOF",
            length if length < GZIP_HEADER => "unexpected EOF",
            _ if !header.starts_with(&[0x1f, 0x8b, 8]) => "gzip: invalid header",
            _ => {
                let whole = io::Cursor::new(header).chain(archive);
                return Ok(Self { gzip: GzDecoder::new(BufReader::with_capacity(64 << 10, whole)) });
            }
        };
        Err(Error::Gzip(wrong.to_owned()))
    }

    /// Reads the header of the next file and returns the file's length. Fails unless the file is called `name`.
    fn next_file(&mut self, name: &'static str) -> Result<u64, Error> {
        let mut block = [0; BLOCK];
        self.gzip.read_exact(&mut block).map_err(|error| decompression_error(&error))?;
        let header = tar::Header::from_byte_slice(&block);
        let malformed =
            |what: &str| Error::Malformed(format!("expected the file {name} next in the archive, but found {what}"));
        if block.iter().all(|byte| *byte == 0) {
            return Err(malformed("the end of the archive"));
        }
        // A tar header's checksum is computed with the checksum field itself filled with spaces.
        let summed = block.iter().enumerate().map(|(at, byte)| if (148..156).contains(&at) { b' ' } else { *byte });
        if header.cksum().ok() != Some(summed.map(u32::from).sum()) {
            return Err(malformed("an invalid tar header"));
        }
        if *header.path_bytes() != *name.as_bytes() || !header.entry_type().is_file() {
            return Err(malformed(&format!("{:?}", String::from_utf8_lossy(&header.path_bytes()))));
        }
        header.entry_size().map_err(|_| malformed("a tar header without a valid size"))
    }

    /// Reads the current file's content and the padding after it.
    fn contents(&mut self, size: u64, mut take: impl FnMut(&[u8]) -> Result<(), Error>) -> Result<(), Error> {
        let mut buffer = vec![0; CHUNK_BYTES.min(usize::try_from(size).unwrap_or(CHUNK_BYTES))];
        let mut left = size;
        while left > 0 {
            let length = usize::try_from(left).unwrap_or(CHUNK_BYTES).min(CHUNK_BYTES);
            self.gzip.read_exact(&mut buffer[..length]).map_err(|error| decompression_error(&error))?;
            take(&buffer[..length])?;
            left -= length as u64;
        }
        let mut padding = [0; BLOCK];
        let padding = &mut padding[..(BLOCK - (size % BLOCK as u64) as usize) % BLOCK];
        self.gzip.read_exact(padding).map_err(|error| decompression_error(&error))?;
        all_zero(padding)
    }

    /// Reads the next file into memory. The file must be called `name` and have at most `SMALL_FILE_LIMIT` bytes.
    fn read_small_file(&mut self, name: &'static str) -> Result<Vec<u8>, Error> {
        let size = self.next_file(name)?;
        if size > SMALL_FILE_LIMIT {
            return Err(Error::Malformed(format!("{name} is too large ({size} bytes)")));
        }
        let mut contents = Vec::new();
        self.contents(size, |piece| {
            contents.extend_from_slice(piece);
            Ok(())
        })?;
        Ok(contents)
    }

    /// Checks that only padding follows, and that the gzip checksum matches.
    fn finish(mut self) -> Result<(), Error> {
        let mut buffer = [0; 4096];
        let mut padding = 0;
        loop {
            let length = self.gzip.read(&mut buffer).map_err(|error| decompression_error(&error))?;
            if length == 0 {
                break;
            }
            padding += length as u64;
            all_zero(&buffer[..length])?;
            if padding > PADDING_LIMIT {
                return Err(Error::Malformed("the tar archive has too much padding after its last file".to_owned()));
            }
        }
        if padding < 2 * BLOCK as u64 {
            return Err(Error::Malformed("the tar end-of-archive marker is missing".to_owned()));
        }
        let mut rest = self.gzip.into_inner();
        match rest.fill_buf().map_err(Error::Io)? {
            [] => Ok(()),
            _ => Err(Error::Malformed("there is trailing data after the archive".to_owned())),
        }
    }
}

fn all_zero(padding: &[u8]) -> Result<(), Error> {
    match padding.iter().all(|byte| *byte == 0) {
        true => Ok(()),
        false => Err(Error::Malformed("the tar padding contains non-zero bytes".to_owned())),
    }
}

/// Classifies an error from the decompressor as either corrupt gzip data or a failure to read the input.
fn decompression_error(error: &io::Error) -> Error {
    match error.kind() {
        io::ErrorKind::UnexpectedEof => Error::Gzip("unexpected EOF: the archive is truncated".to_owned()),
        io::ErrorKind::InvalidInput | io::ErrorKind::InvalidData => Error::Gzip(error.to_string()),
        kind => Error::Io(io::Error::new(kind, error.to_string())),
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use bytes::Bytes;
    use flate2::Compression;
    use flate2::write::GzEncoder;
    use lictor_core::api::snapshot::Image;
    use lictor_core::id::{Index, Term};
    use lictor_core::store::image::Encoder;
    use lictor_core::store::{Store, kv};
    use proptest::prelude::*;

    use super::*;
    use crate::write;

    const LIMIT: u64 = 1 << 30;

    fn image(pieces: Vec<Bytes>) -> Image {
        Image::new(Index(77), Term(3), move || Box::new(pieces.clone().into_iter()))
    }

    fn archive(pieces: &[&[u8]]) -> Vec<u8> {
        let mut archive = Vec::new();
        write(&image(pieces.iter().map(|piece| Bytes::copy_from_slice(piece)).collect()), &mut archive).unwrap();
        archive
    }

    fn unpacked(archive: &[u8]) -> Vec<u8> {
        let mut tar = Vec::new();
        GzDecoder::new(archive).read_to_end(&mut tar).unwrap();
        tar
    }

    fn packed(tar: &[u8]) -> Vec<u8> {
        let mut gzip = GzEncoder::new(Vec::new(), Compression::fast());
        gzip.write_all(tar).unwrap();
        gzip.finish().unwrap()
    }

    /// Reads an archive, discards its state and returns its metadata.
    fn read_meta(archive: &[u8]) -> Result<Meta, Error> {
        read(archive, LIMIT, |_| Ok(()))
    }

    fn error_of(archive: &[u8]) -> String {
        read_meta(archive).unwrap_err().to_string()
    }

    /// Builds a gzipped tar of `files`, each with a valid header checksum.
    fn tar_of(files: &[(&str, &[u8])]) -> Vec<u8> {
        let mut tar = tar::Builder::new(Vec::new());
        for (name, contents) in files {
            let mut header = tar::Header::new_gnu();
            header.set_size(contents.len() as u64);
            tar.append_data(&mut header, name, *contents).unwrap();
        }
        packed(&tar.into_inner().unwrap())
    }

    #[test]
    fn archive_round_trips() {
        let large = vec![7; CHUNK_BYTES + 1];
        let written = archive(&[b"ab", b"", b"c", &large]);
        let mut state = Vec::new();
        let meta = read(&*written, LIMIT, |piece| {
            state.extend_from_slice(piece);
            Ok(())
        });
        let meta = meta.unwrap();
        assert_eq!((meta.version, meta.index, meta.term, meta.size), (1, 77, 3, large.len() as u64 + 3));
        assert!(meta.id.starts_with("3-77-"), "{meta:?}");
        assert_eq!(state, [b"abc", &large[..]].concat());
        assert_eq!(read_meta(&archive(&[])).unwrap().size, 0);
    }

    #[test]
    fn archive_contains_the_documented_files() {
        let unpacked = unpacked(&archive(&[b"state"]));
        let mut tar = tar::Archive::new(&*unpacked);
        let mut contents = Vec::new();
        for entry in tar.entries().unwrap() {
            let mut entry = entry.unwrap();
            let mut text = String::new();
            entry.read_to_string(&mut text).unwrap();
            contents.push((entry.path().unwrap().display().to_string(), text));
        }
        let names: Vec<_> = contents.iter().map(|(name, _)| &**name).collect();
        assert_eq!(names, ["meta.json", "state.bin", "SHA256SUMS"]);
        assert_eq!(contents[1].1, "state");
        // The expected value comes from `printf state | sha256sum`.
        let sum = "4ba69735ca53765ed6a709edb56c6ea236b7193a3b29a6b390c346f0f4340e4e  state.bin";
        assert_eq!(contents[2].1.lines().nth(1), Some(sum));
    }

    #[test]
    fn invalid_gzip_is_refused_in_consuls_wording() {
        assert_eq!(error_of(b""), "failed to decompress snapshot: EOF");
        assert_eq!(error_of(b"short"), "failed to decompress snapshot: unexpected EOF");
        assert_eq!(error_of(b"not an archive"), "failed to decompress snapshot: gzip: invalid header");
    }

    #[test]
    fn truncation_is_detected() {
        let whole = archive(&[b"some state", b"and more"]);
        for end in 0..whole.len() {
            assert!(read_meta(&whole[..end]).is_err(), "cut at {end}");
        }
        let tar = unpacked(&whole);
        for end in (0..tar.len() - 2 * BLOCK).step_by(7) {
            assert!(read_meta(&packed(&tar[..end])).is_err(), "the tar cut at {end}");
        }
        assert!(error_of(&[&whole[..], b"x"].concat()).contains("trailing data"));
    }

    #[test]
    fn every_changed_byte_is_detected() {
        let tar = unpacked(&archive(&[b"some state"]));
        for at in 0..tar.len() {
            // Skip the header's checksum field, whose padding bytes are not significant.
            if (148..156).contains(&(at % BLOCK)) {
                continue;
            }
            let mut damaged = tar.clone();
            damaged[at] ^= 0x10;
            assert!(read_meta(&packed(&damaged)).is_err(), "byte {at}");
        }
    }

    #[test]
    fn unknown_version_is_refused() {
        let meta = br#"{"Version":2,"ID":"x","Index":1,"Term":1,"Size":0}"#;
        assert_eq!(
            error_of(&tar_of(&[(META, meta), (STATE, b""), (SUMS, b"")])),
            "failed to read snapshot: its format version is 2, but this release supports only version 1"
        );
    }

    #[test]
    fn files_are_required_in_order_with_checksums() {
        let meta: &[u8] = br#"{"Version":1,"ID":"x","Index":1,"Term":1,"Size":1}"#;
        let sums = |meta: &[u8], state: &[u8]| crate::write::sums_file(&Sha256::digest(meta), &Sha256::digest(state));
        let good = sums(meta, b"s");
        assert!(read_meta(&tar_of(&[(META, meta), (STATE, b"s"), (SUMS, good.as_bytes())])).is_ok());
        type Files<'a> = &'a [(&'a str, &'a [u8])];
        let cases: [(Files<'_>, &str); 8] = [
            (&[], "expected the file meta.json next in the archive, but found the end of the archive"),
            (
                &[(STATE, b"s"), (META, meta)],
                "expected the file meta.json next in the archive, but found \"state.bin\"",
            ),
            (&[(META, b"{}")], "meta.json does not contain valid snapshot metadata"),
            (&[(META, meta), (STATE, b"ss")], "state.bin has 2 bytes, but the snapshot's metadata specifies 1 bytes"),
            (
                &[(META, meta), (STATE, b"s")],
                "expected the file SHA256SUMS next in the archive, but found the end of the archive",
            ),
            (&[(META, meta), (STATE, b"t"), (SUMS, good.as_bytes())], "the checksum of state.bin does not match"),
            (&[(META, meta), (STATE, b"s"), (SUMS, b"")], "does not have exactly one line for each file"),
            (
                &[(META, meta), (STATE, b"s"), (SUMS, good.as_bytes()), ("more", b"")],
                "the tar padding contains non-zero bytes",
            ),
        ];
        for (files, why) in cases {
            let error = error_of(&tar_of(files));
            assert!(error.contains(why), "{why}: {error}");
        }
    }

    #[test]
    fn state_of_another_format_is_refused() {
        let head = |version: u8| {
            let mut head = [b"LICTORIM", &[version, 0, 0, 0][..]].concat();
            // The rest of the header announces a chunk of arbitrary length.
            head.resize(HEADER_BYTES, 1);
            head[18..20].fill(0);
            head
        };
        let verified = |state: &[u8]| verify(&*archive(&[&state[..5], &state[5..]]), LIMIT).map_err(|e| e.to_string());
        assert!(verified(&[&head(1), &b"and so on"[..]].concat()).is_ok());
        let error = verified(&head(99)).unwrap_err();
        assert!(error.starts_with("failed to read snapshot: the snapshot has unknown format version 99"), "{error}");
        let consul_s = [0x85; 40];
        assert!(verified(&consul_s).unwrap_err().contains("not a Lictor snapshot"));
        assert!(verified(&head(1)[..20]).unwrap_err().contains("the state data in the snapshot is truncated"));
    }

    #[test]
    fn damaged_state_is_detected_despite_matching_archive_checksums() {
        let mut store = Store::default();
        for number in 0..20 {
            let (key, value) = (format!("k{number}").into(), "value".into());
            store.apply(store.index().next(), kv::Command::Put { key, value, flags: 0, mode: kv::Mode::Set }.into());
        }
        let pieces: Vec<Bytes> = Encoder::new(Bytes::new(), store, 100).collect();
        let verified = |state: &[u8]| verify_state(&*archive(&[state]), LIMIT).map(drop).map_err(|e| e.to_string());
        let state: Vec<u8> = pieces.concat();
        assert_eq!(verified(&state), Ok(()));
        let mut damaged = state.clone();
        damaged[pieces[0].len() + HEADER_BYTES + 5] ^= 1;
        assert!(verify(&*archive(&[&damaged]), LIMIT).is_ok(), "the checksums are those of what is there");
        assert!(verified(&damaged).unwrap_err().contains("the checksum of chunk 1 does not match"));
        assert!(verified(&state[..state.len() - 1]).unwrap_err().contains("truncated"));
    }

    #[test]
    fn too_large_state_is_refused() {
        let written = archive(&[b"12345"]);
        assert!(matches!(read(&*written, 4, |_| Ok(())), Err(Error::TooLarge { limit: 4 })));
        assert!(read(&*written, 5, |_| Ok(())).is_ok());
    }

    #[test]
    fn receiver_can_stop_the_read() {
        let stopped = read(&*archive(&[b"12345"]), LIMIT, |_| Err("no more".to_owned()));
        assert_eq!(stopped.unwrap_err().to_string(), "failed to read snapshot: no more");
    }

    proptest! {
        #[test]
        fn damage_is_detected_or_harmless(at in 0usize..600, bit in 0u8..8) {
            let state = b"some state that is not so very long, and some more of it";
            let mut damaged = archive(&[state]);
            let at = at % damaged.len();
            damaged[at] ^= 1 << bit;
            // A flipped bit may be harmless: the same data has several valid encodings, and the gzip timestamp is ignored.
            let mut seen = Vec::new();
            let read = read(&*damaged, LIMIT, |piece| {
                seen.extend_from_slice(piece);
                Ok(())
            });
            prop_assert!(read.is_err() || seen == state);
        }

        #[test]
        fn anything_is_read_without_panic(tar in proptest::collection::vec(any::<u8>(), 0..2000)) {
            let _ = verify(&*tar, LIMIT);
            let _ = verify(&*packed(&tar), LIMIT);
        }
    }
}
