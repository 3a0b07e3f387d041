//! The state of large replies that travel in chunks.
//!
//! The server sends the first chunks unasked, and keeps the encoded reply. The receiver pulls the other chunks, so it
//! controls how many are in flight. Cancelling the call ends the transfer.
//!
//! Both sides have a memory budget, beyond which transfers wait. They cannot deadlock: a download takes its share only
//! after the server has begun the upload, and then waits for nothing else.
//!
//! A receiver that stays silent for a second gets no further turn, and gives up its share if others wait. Its reads are
//! dropped, and it repeats them if it is alive. The results of its writes are *parked*: they stay, but count as waiting.

mod budget;
mod downloads;
mod scheduler;
mod silence;
#[cfg(test)]
mod tests;
mod uploads;

pub(crate) use budget::{Budget, CHUNK_BYTES, STALL_TIMEOUT};
pub(crate) use downloads::{Download, Downloads, Share};
pub(crate) use uploads::{Delivery, NewUpload, Uploads};
