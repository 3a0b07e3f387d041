//! `/v1/snapshot`: saves and restores the whole replicated state.
//!
//! The archive is never held in memory. For a save, a blocking thread writes the archive to a short queue. For a
//! restore, the archive is spooled to a file and fully verified before any of it reaches the cluster.

mod fetch;
mod origin;

use std::fs::File;
use std::io::{self, BufReader, Seek as _, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures_util::FutureExt as _;
use futures_util::StreamExt as _;
use futures_util::future::BoxFuture;
use lictor_core::api::snapshot::{Image, Request, Step, conditional_id, forced_id, foreign_id};
use lictor_core::api::{self, Call, Consistency, Error, Read, ReadOptions, Reply, Response, kv, session, status};
use lictor_core::id::{Index, Term};
use ring::rand::{SecureRandom as _, SystemRandom};
use tokio::runtime::Handle;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio::task::{JoinHandle, spawn_blocking};
use tokio::time::timeout;
use tracing::{info, warn};
use uuid::Uuid;
use warp::http::StatusCode;

use crate::backend::{self, Backend};
use crate::client::HALF_CLOSED;
use crate::exchange::Exchange;
use crate::request_body::{self, Announced, Body};
use crate::response::{self, HttpResponse, Refusal};
use fetch::fetch;
use lictor_archive as archive;
use lictor_archive::consul::{self, LeftOut};

/// The maximum number of concurrent saves. `RESTORES` is the corresponding limit for restores.
const SAVES: usize = 8;
const RESTORES: usize = 4;
/// How long a save waits for a slot. A client that gives up before the response looks like one that has half-closed
/// its connection, so its slot becomes free only after the grace period.
const SLOT_WAIT: Duration = HALF_CLOSED.saturating_add(Duration::from_secs(1));
/// The size in bytes of each chunk in the outgoing queue. `QUEUE` is the length of that queue.
const CHUNK_BYTES: usize = 64 << 10;
const QUEUE: usize = 16;
/// The capacity of each queue for an incoming archive. One queue leads from the network to the disk, and the other from
/// the disk to the cluster.
const INBOUND_QUEUE: usize = 4;
/// The number of extra bytes to read and discard when an archive exceeds the size limit. Reading them lets the client
/// see why its archive was rejected.
const DISCARD_BYTES: u64 = 64 << 20;

/// The limits and the spool directory for saving and restoring snapshots.
#[derive(Clone, Debug)]
pub(crate) struct Limits {
    /// The maximum size of an archive in bytes. The same limit applies to the uncompressed state in the archive.
    pub(crate) bytes: u64,
    /// The timeout for a client that stops sending an archive.
    pub(crate) stall: Duration,
    /// The directory that holds archives until they are verified.
    pub(crate) spool: PathBuf,
    saves: Arc<Semaphore>,
    restores: Arc<Semaphore>,
}

impl Limits {
    pub(crate) fn new(bytes: u64, stall: Duration, spool: PathBuf) -> Self {
        Self {
            bytes,
            stall,
            spool,
            saves: Arc::new(Semaphore::new(SAVES)),
            restores: Arc::new(Semaphore::new(RESTORES)),
        }
    }

    /// Acquires a permit to save a snapshot.
    async fn save(&self) -> Result<OwnedSemaphorePermit, Refusal> {
        let acquired = timeout(SLOT_WAIT, Arc::clone(&self.saves).acquire_owned()).await;
        acquired.ok().and_then(Result::ok).ok_or_else(|| busy("saved", SAVES))
    }

    /// Acquires a permit to restore a snapshot.
    fn restore(&self) -> Result<OwnedSemaphorePermit, Refusal> {
        Arc::clone(&self.restores).try_acquire_owned().map_err(|_| busy("restored", RESTORES))
    }
}

fn busy(what: &str, limit: usize) -> Refusal {
    let text = format!("too many snapshots are being {what} at the same time (the limit is {limit}): try again later");
    Refusal::new(StatusCode::SERVICE_UNAVAILABLE, text)
}

pub(super) async fn send_archive(exchange: Exchange<'_>, limits: &Limits) -> Result<HttpResponse, HttpResponse> {
    let call = &exchange.context.call;
    let read = exchange.params.read_at_once().map_err(Refusal::into_response)?;
    let permit = limits.save().await.map_err(Refusal::into_response)?;
    let saving = exchange.call(Request::Save { read: read.clone() });
    Ok(send(current_state(&saving, &read, limits, call).await?, permit))
}

/// Takes a snapshot of this server's state, or downloads one. `template` selects the token and the datacenter.
async fn current_state(
    template: &Call,
    read: &ReadOptions,
    limits: &Limits,
    call: &Backend,
) -> Result<Read<State>, HttpResponse> {
    match call.call(Call { request: Request::Save { read: read.clone() }.into(), ..template.clone() }).await {
        Ok(Response::Snapshot(Read { meta, value })) => Ok(Read { meta, value: State::Own(value) }),
        Err(elsewhere @ Error::NoStateHere(_)) => fetch(template, read, elsewhere, limits, call).await,
        reply => Err(response::unexpected(reply)),
    }
}

pub(super) async fn receive_archive(exchange: Exchange<'_>, limits: &Limits) -> Result<HttpResponse, HttpResponse> {
    let call = exchange.context.call.clone();
    // This call is only a template for the token and datacenter. Each step replaces its request.
    let template = exchange.call(status::Request::Leader);
    if template.datacenter.is_some() {
        // Reject an unknown datacenter before reading the archive.
        let read = ReadOptions { consistency: Consistency::Stale, ..ReadOptions::default() };
        let known = Call { request: kv::Request::Get { key: "".into(), read }.into(), ..template.clone() };
        call.call(known).await.map_err(|error| response::failed(&error))?;
    }
    let generation = exchange.params.number("generation").map_err(Refusal::into_response)?.map(Index);
    let is_forced = exchange.params.text("force").is_some() && exchange.params.has("force");
    let from_datacenter = exchange.params.text("from-datacenter").map(std::borrow::Cow::into_owned);
    let _permit = limits.restore().map_err(Refusal::into_response)?;
    let client = Arc::clone(exchange.client);
    let file = spool(exchange.body, exchange.announced, limits).await?;
    // A half-closed connection is indistinguishable from a client that has given up, so both abort the restore.
    let call = Backend::new(move |next| match next.call.request {
        api::Request::Snapshot(Request::Restore { step: Step::Piece { .. } | Step::Finish { .. }, .. })
            if client.has_closed() =>
        {
            backend::immediate(Err(Error::Invalid(
                "the snapshot was not restored, because the client closed the connection".to_owned(),
            )))
        }
        _ => call.submit(next),
    });
    Ok(restore_file(file, limits, RestoreOptions { generation, is_forced, from_datacenter }, template, &call).await)
}

/// The parameters of a restore.
struct RestoreOptions {
    generation: Option<Index>,
    /// Whether the restore may exceed the quota for stored data.
    is_forced: bool,
    /// The datacenter whose snapshot may replace this cluster's data.
    from_datacenter: Option<String>,
}

/// A guard that aborts a restore when dropped, unless the guard has been disarmed.
struct AbortOnDrop(Option<(Backend, Call)>);

impl Drop for AbortOnDrop {
    fn drop(&mut self) {
        if let (Some((call, abort)), Ok(runtime)) = (self.0.take(), Handle::try_current()) {
            warn!(
                "http: aborting a snapshot restore, because the client disconnected. If the restore was already \
                 committed, it stays in effect"
            );
            runtime.spawn(call.call(abort));
        }
    }
}

/// Fetches a log index that is no lower than the index of the last restore. A conditional restore uses the result to
/// detect whether another restore has completed since this call.
async fn current_generation(template: &Call, call: &Backend) -> Result<Index, Error> {
    // This read requires no permission.
    let request = session::Request::Info { id: Uuid::nil().to_string(), read: ReadOptions::default() }.into();
    match call.call(Call { request, ..template.clone() }).await? {
        Response::Sessions(read) => Ok(read.meta.index),
        _ => Err(Error::NoAnswer),
    }
}

/// The source of the state for an outgoing archive.
enum State {
    /// This server's own state.
    Own(Image),
    /// A snapshot that was downloaded from another server. Its data is stored in `file` and is `size` bytes long.
    /// `index` and `term` identify the last log entry that the snapshot includes.
    Fetched { index: Index, term: Term, size: u64, file: Arc<File> },
}

impl State {
    fn write(&self, out: &mut Outbound) -> io::Result<()> {
        match self {
            Self::Own(image) => {
                // Measuring a large state takes seconds, in which no write would notice a disconnected client.
                let chunks = image.pieces().take_while(|_| !out.queue.is_closed());
                let size = chunks.map(|chunk| chunk.len() as u64).sum();
                if out.queue.is_closed() {
                    return Err(disconnected());
                }
                archive::write_state((image.index, image.term), size, image.pieces(), out)
            }
            Self::Fetched { index, term, size, file } => {
                let pieces = Box::new(fetch::pieces(Arc::clone(file), *size));
                archive::write_state((*index, *term), *size, pieces, out)
            }
        }
        .map(drop)
    }
}

/// Returns a response that streams the state as an archive.
fn send(read: Read<State>, permit: OwnedSemaphorePermit) -> HttpResponse {
    let (sender, mut queue) = mpsc::channel(QUEUE);
    let mut out = Outbound { chunk: BytesMut::new(), queue: sender };
    let Read { meta, value: state } = read;
    spawn_blocking(move || {
        let written = state.write(&mut out).and_then(|()| out.end());
        if let Err(error) = written {
            warn!("http: failed to send a snapshot: {error}");
            // Sending fails if the client has disconnected or stalled. Such a client cannot be notified.
            let _ = out.queue.try_send(Err(error));
        }
        drop(permit);
    });
    // `Ok(None)` marks the end. If the queue closes without this marker, the archive is truncated.
    let pieces = futures_util::stream::poll_fn(move |context| {
        queue.poll_recv(context).map(|next| match next {
            Some(Ok(Some(chunk))) => Some(Ok(chunk)),
            Some(Ok(None)) => None,
            Some(Err(error)) => Some(Err(error)),
            None => Some(Err(io::Error::other("the snapshot is incomplete: the agent stopped writing it"))),
        })
    });
    response::stream(&meta, "application/x-gzip", pieces)
}

/// A blocking `Write` implementation that sends chunks to the outgoing queue. It needs no timeout, because the queue
/// closes when the connection drops a stalled client.
struct Outbound {
    chunk: BytesMut,
    queue: mpsc::Sender<io::Result<Option<Bytes>>>,
}

fn disconnected() -> io::Error {
    io::Error::new(io::ErrorKind::BrokenPipe, "the client disconnected or stopped reading")
}

impl Outbound {
    fn push(&self, chunk: Option<Bytes>) -> io::Result<()> {
        self.queue.blocking_send(Ok(chunk)).map_err(|_| disconnected())
    }

    fn end(&mut self) -> io::Result<()> {
        self.flush()?;
        self.push(None)
    }
}

impl Write for Outbound {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.chunk.extend_from_slice(bytes);
        if self.chunk.len() >= CHUNK_BYTES {
            self.flush()?;
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        if self.chunk.is_empty() {
            return Ok(());
        }
        let chunk = self.chunk.split().freeze();
        self.push(Some(chunk))
    }
}

/// Spools an archive to an anonymous temporary file, which is deleted when it is closed.
async fn spool(mut body: Body<'_>, announced: Announced, limits: &Limits) -> Result<File, HttpResponse> {
    let limit = limits.bytes;
    if announced.length.is_some_and(|length| length > limit.saturating_add(DISCARD_BYTES)) {
        return Err(refused(&archive::Error::TooLarge { limit }));
    }
    let (sender, file) = spawn_spooler(limits.spool.clone());
    let mut total = 0;
    loop {
        let Ok(next) = timeout(limits.stall, body.next()).await else {
            return Err(request_body::stalled().into_response());
        };
        let chunk = match next {
            None => break,
            Some(Err(error)) => return Err(request_body::broken(&error).into_response()),
            Some(Ok(chunk)) => chunk,
        };
        total += chunk.len() as u64;
        if total > limit.saturating_add(DISCARD_BYTES) {
            break;
        }
        // A closed queue means that writing the file failed. That error is returned below.
        if total <= limit && sender.send(chunk).await.is_err() {
            break;
        }
    }
    drop(sender);
    if total > limit {
        return Err(refused(&archive::Error::TooLarge { limit }));
    }
    flatten(file.await).map_err(|error| spool_failed(limits, &error))
}

/// Spawns a task that writes the chunks from a channel to an anonymous temporary file. The task returns the file once the sender is
/// dropped.
fn spawn_spooler(directory: PathBuf) -> (mpsc::Sender<Bytes>, JoinHandle<io::Result<File>>) {
    let (sender, mut queue) = mpsc::channel::<Bytes>(INBOUND_QUEUE);
    let file = spawn_blocking(move || {
        let mut file = tempfile::tempfile_in(directory)?;
        while let Some(chunk) = queue.blocking_recv() {
            file.write_all(&chunk)?;
        }
        file.rewind()?;
        Ok(file)
    });
    (sender, file)
}

/// Returns the error response for a snapshot that cannot be spooled to disk.
fn spool_failed(limits: &Limits, error: &io::Error) -> HttpResponse {
    let text = format!("cannot write the snapshot to a temporary file in {}: {error}", limits.spool.display());
    Refusal::new(StatusCode::INTERNAL_SERVER_ERROR, text).into_response()
}

/// Returns the error response for an archive that is too large or cannot be read.
fn refused(error: &archive::Error) -> HttpResponse {
    let status = match error {
        archive::Error::TooLarge { .. } => StatusCode::PAYLOAD_TOO_LARGE,
        _ => StatusCode::INTERNAL_SERVER_ERROR,
    };
    response::plain(status, error.to_string())
}

/// Flattens the result of a blocking task. A panic becomes an error.
fn flatten<T>(ended: Result<io::Result<T>, tokio::task::JoinError>) -> io::Result<T> {
    ended.unwrap_or_else(|error| Err(io::Error::other(error)))
}

/// Verifies a whole archive, then restores its state atomically. A Consul archive is converted first.
async fn restore_file(
    file: File,
    limits: &Limits,
    options: RestoreOptions,
    template: Call,
    call: &Backend,
) -> HttpResponse {
    let (limit, spool) = (limits.bytes, limits.spool.clone());
    let verifying = spawn_blocking(move || Ok(verified(file, limit, &spool)));
    let (meta, file, left_out) = match flatten(verifying.await) {
        Ok(Ok(verified)) => verified,
        Ok(Err(error)) => return refused(&error),
        Err(error) => return refused(&archive::Error::Io(error)),
    };
    let generation = match options.generation {
        Some(generation) => generation,
        None => match current_generation(&template, call).await {
            Ok(generation) => generation,
            Err(error) => return response::failed(&error),
        },
    };
    let file = match origin::check(file, options.from_datacenter.as_deref(), limits, &template, call).await {
        Ok(file) => file,
        Err(response) => return response,
    };
    let id = match random_id() {
        Ok(random) if options.from_datacenter.is_some() => {
            foreign_id(generation, random.as_fields().0, options.is_forced)
        }
        Ok(random) if options.is_forced => forced_id(generation, random.as_fields().0),
        Ok(random) => conditional_id(generation, random.as_u64_pair().0),
        Err(error) => return refused(&archive::Error::Io(error)),
    };
    let step = |step| {
        let request = Request::Restore { id, step }.into();
        call.call(Call { request, ..template.clone() }).boxed()
    };
    let abort = Call { request: Request::Restore { id, step: Step::Abort }.into(), ..template.clone() };
    let mut unfinished = AbortOnDrop(Some((call.clone(), abort)));
    let fed = feed(file, limit, &step).await;
    unfinished.0 = None;
    match fed {
        Ok(()) => {
            info!("http: restored snapshot {} ({} bytes)", meta.id, meta.size);
            if left_out.is_empty() {
                return response::empty();
            }
            warn!("http: the snapshot was saved by Consul, and these unsupported items were not restored: {left_out}");
            response::plain(StatusCode::OK, left_out.to_string())
        }
        Err(response) => {
            // If the abort fails too, the cluster discards the chunks after a timeout.
            let _ = step(Step::Abort).await;
            response
        }
    }
}

/// Verifies an archive. An archive in Consul's format is converted first. Returns the metadata, the file in Lictor's
/// format, and the items that the conversion omitted.
fn verified(mut file: File, limit: u64, spool: &Path) -> Result<(archive::Meta, File, LeftOut), archive::Error> {
    let is_consuls = consul::is_one(BufReader::new(&file));
    file.rewind().map_err(archive::Error::Io)?;
    let mut left_out = LeftOut::default();
    if is_consuls {
        (file, left_out) = consul::convert(BufReader::new(&file), limit, spool)?;
    }
    let meta = archive::verify(BufReader::new(&file), limit)?;
    file.rewind().map_err(archive::Error::Io)?;
    Ok((meta, file, left_out))
}

fn random_id() -> io::Result<Uuid> {
    let mut bytes = [0; 16];
    SystemRandom::new()
        .fill(&mut bytes)
        .map_err(|_| io::Error::other("the operating system provides no random bytes"))?;
    Ok(uuid::Builder::from_random_bytes(bytes).into_uuid())
}

/// Sends the state from a verified archive to the cluster in chunks, and then finishes the restore.
async fn feed(
    file: File,
    limit: u64,
    step: &(dyn Fn(Step) -> BoxFuture<'static, Reply> + Sync),
) -> Result<(), HttpResponse> {
    let failed = |error: Error| response::failed(&error);
    let (sender, mut queue) = mpsc::channel::<Bytes>(INBOUND_QUEUE);
    let reading = spawn_blocking(move || {
        Ok(archive::read(BufReader::new(file), limit, |chunk| {
            let chunk = Bytes::copy_from_slice(chunk);
            sender.blocking_send(chunk).map_err(|_| "the restore was aborted".to_owned())
        }))
    });
    let mut number = 0;
    while let Some(bytes) = queue.recv().await {
        step(Step::Piece { number, bytes }).await.map_err(failed)?;
        number += 1;
    }
    // The file was verified, but a second read can still fail with a disk error.
    flatten(reading.await).map_err(archive::Error::Io).and_then(|read| read).map_err(|error| refused(&error))?;
    step(Step::Finish { pieces: number }).await.map_err(failed)?;
    Ok(())
}
