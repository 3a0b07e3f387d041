//! Bodies of responses while they are written. One that turns out to be long takes memory piece by piece, from the memory that all
//! clients share, and gives it back as soon as its last reader has been sent the piece.

use std::cell::RefCell;
use std::io;
use std::sync::Arc;

use bytes::Bytes;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::reply::HttpResponse;

/// Size of the pieces of a long body.
pub(crate) const PIECE: usize = 64 << 10;

/// Size in which memory is counted, as a semaphore counts in 32 bits.
pub(crate) const UNIT: usize = 1 << 10;

/// Room for the body of a response.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) enum Room<'m> {
    /// As much as it takes: for what is always short.
    #[default]
    Any,
    /// One piece. Of what is longer, nothing is written.
    Piece,
    /// Memory that all clients share.
    Shared(&'m SharedRoom),
}

/// Memory that all clients share, for one body.
#[derive(Debug)]
pub(crate) struct SharedRoom {
    memory: Arc<Semaphore>,
    /// What has been waited for.
    reserved: RefCell<Option<OwnedSemaphorePermit>>,
    /// Whether that was everything. A body that is longer still is then written all the same.
    has_all: bool,
}

/// Body that does not fit into one piece, in the extensions of its response.
#[derive(Clone, Debug)]
pub(crate) enum LongBody {
    Written(Vec<Bytes>),
    /// There was no room for it. So many bytes are needed, unless it was not written to its end.
    NoRoom(Option<usize>),
}

impl SharedRoom {
    pub(crate) fn new(memory: Arc<Semaphore>, reserved: Option<OwnedSemaphorePermit>, has_all: bool) -> Self {
        Self { memory, reserved: RefCell::new(reserved), has_all }
    }

    /// Takes memory for a piece. Returns `None` if there is none.
    fn take(&self) -> Option<Held> {
        let units = PIECE / UNIT;
        if let Some(permit) = self.reserved.borrow_mut().as_mut().and_then(|reserved| reserved.split(units)) {
            return Some(Held { _permit: Some(permit) });
        }
        match Arc::clone(&self.memory).try_acquire_many_owned(units as u32) {
            Ok(permit) => Some(Held { _permit: Some(permit) }),
            Err(_) => self.has_all.then_some(Held { _permit: None }),
        }
    }
}

/// Memory of a piece.
#[derive(Debug)]
struct Held {
    _permit: Option<OwnedSemaphorePermit>,
}

/// Complete piece with its memory, which is given back once nobody reads the piece any more.
struct Piece {
    bytes: Vec<u8>,
    _held: Held,
}

impl AsRef<[u8]> for Piece {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

/// Writer of a body.
pub(crate) struct Output<'m> {
    room: Room<'m>,
    piece: Vec<u8>,
    /// Most bytes of the piece.
    limit: usize,
    /// Memory of the piece, if it is counted.
    held: Option<Held>,
    pieces: Vec<Bytes>,
    /// Length of what had no room: it is only counted from then on.
    counted: Option<usize>,
    is_cut: bool,
}

impl<'m> Output<'m> {
    pub(crate) fn new(room: Room<'m>) -> Self {
        let (limit, capacity) = match room {
            Room::Any => (usize::MAX, 256),
            Room::Piece => (PIECE, 256),
            // Each piece takes its memory first.
            Room::Shared(_) => (0, 0),
        };
        let piece = Vec::with_capacity(capacity);
        Self { room, piece, limit, held: None, pieces: Vec::new(), counted: None, is_cut: false }
    }

    /// Returns a response with the body. A long one stands in the extensions.
    pub(crate) fn into_response(mut self) -> HttpResponse {
        if self.is_cut || self.counted.is_some() {
            return with_long_body(LongBody::NoRoom(self.counted));
        }
        if self.pieces.is_empty() {
            return HttpResponse::new(self.piece.into());
        }
        self.seal();
        with_long_body(LongBody::Written(self.pieces))
    }

    /// Completes the piece.
    fn seal(&mut self) {
        if let Some(held) = self.held.take() {
            let bytes = std::mem::take(&mut self.piece);
            self.pieces.push(Bytes::from_owner(Piece { bytes, _held: held }));
        }
    }

    /// Writes what does not fit into the piece.
    #[cold]
    fn write_all_beyond(&mut self, mut bytes: &[u8]) -> io::Result<()> {
        while !bytes.is_empty() {
            bytes = &bytes[io::Write::write(self, bytes)?..];
        }
        Ok(())
    }

    /// Begins another piece, if there is room for it.
    #[cold]
    fn write_beyond(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if let Some(counted) = &mut self.counted {
            *counted += bytes.len();
            return Ok(bytes.len());
        }
        let Room::Shared(room) = self.room else {
            self.is_cut = true;
            return Err(io::ErrorKind::FileTooLarge.into());
        };
        let rest = self.limit - self.piece.len();
        if rest > 0 {
            self.piece.extend_from_slice(&bytes[..rest]);
            return Ok(rest);
        }
        self.seal();
        match room.take() {
            Some(held) => {
                (self.held, self.limit) = (Some(held), PIECE);
                self.piece.reserve_exact(PIECE);
            }
            None => {
                self.counted = Some(std::mem::take(&mut self.pieces).iter().map(Bytes::len).sum());
                (self.piece, self.limit) = (Vec::new(), 0);
            }
        }
        io::Write::write(self, bytes)
    }
}

impl io::Write for Output<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if bytes.len() > self.limit - self.piece.len() {
            return self.write_beyond(bytes);
        }
        self.piece.extend_from_slice(bytes);
        Ok(bytes.len())
    }

    /// JSON comes in parts of a few bytes, for which a call would cost more than the copy.
    #[inline]
    fn write_all(&mut self, bytes: &[u8]) -> io::Result<()> {
        if bytes.len() > self.limit - self.piece.len() {
            return self.write_all_beyond(bytes);
        }
        self.piece.extend_from_slice(bytes);
        Ok(())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn with_long_body(body: LongBody) -> HttpResponse {
    let mut response = HttpResponse::new(Bytes::new().into());
    response.extensions_mut().insert(body);
    response
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use super::*;

    fn write(room: Room<'_>, length: usize) -> Option<LongBody> {
        let mut output = Output::new(room);
        let _ = vec![b'x'; length].chunks(1000).try_for_each(|piece| output.write_all(piece));
        output.into_response().extensions_mut().remove::<LongBody>()
    }

    #[test]
    fn long_body_takes_memory_as_it_grows_and_gives_it_back_in_pieces() {
        let memory = Arc::new(Semaphore::new(4 * PIECE / UNIT));
        let room = || SharedRoom::new(Arc::clone(&memory), None, false);
        let Some(LongBody::Written(mut pieces)) = write(Room::Shared(&room()), 3 * PIECE + 1) else {
            panic!("no room")
        };
        assert_eq!(pieces.iter().map(Bytes::len).collect::<Vec<_>>(), [PIECE, PIECE, PIECE, 1]);
        assert_eq!(memory.available_permits(), 0);
        let also_read = pieces.clone();
        pieces.truncate(1);
        assert_eq!(memory.available_permits(), 0, "somebody else reads the others");
        drop(also_read);
        assert_eq!(memory.available_permits(), 3 * PIECE / UNIT);
        let too_long = write(Room::Shared(&room()), 4 * PIECE);
        assert!(matches!(too_long, Some(LongBody::NoRoom(Some(length))) if length == 4 * PIECE), "{too_long:?}");
        assert_eq!(memory.available_permits(), 3 * PIECE / UNIT, "what was written has gone");
    }

    #[test]
    fn body_longer_than_all_memory_is_written_if_it_has_all() {
        let memory = Arc::new(Semaphore::new(2 * PIECE / UNIT));
        let all = Arc::clone(&memory).try_acquire_many_owned(2 * (PIECE / UNIT) as u32).unwrap();
        let room = SharedRoom::new(Arc::clone(&memory), Some(all), true);
        let body = write(Room::Shared(&room), 5 * PIECE);
        assert!(matches!(&body, Some(LongBody::Written(pieces)) if pieces.len() == 5), "{body:?}");
        drop((body, room));
        assert_eq!(memory.available_permits(), 2 * PIECE / UNIT);
    }

    #[test]
    fn short_bodies_are_no_long_ones() {
        assert!(write(Room::Any, 3 * PIECE).is_none() && write(Room::Piece, PIECE).is_none());
        assert!(matches!(write(Room::Piece, PIECE + 1), Some(LongBody::NoRoom(None))));
        let memory = Arc::new(Semaphore::new(PIECE / UNIT));
        assert!(write(Room::Shared(&SharedRoom::new(memory, None, false)), PIECE).is_none());
    }
}
