//! The channel between guest tasks and the kernel. Tasks post messages, and the kernel completes their requests.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use http::{Request, Response};
use lictor_client::transport::{Body, BoxFuture, TransportError};

/// Identifies one HTTP request of a run.
pub(super) type RequestId = u64;

/// The response to a request, or the error of its connection.
pub(super) type HttpResult = io::Result<Response<Bytes>>;

/// Converts the result of a simulated HTTP request into the types that the client library expects.
pub(super) fn for_client(result: HttpResult) -> Result<Response<Body>, TransportError> {
    result.map(|response| response.map(Body::from)).map_err(|error| match error.kind() {
        io::ErrorKind::ConnectionRefused => TransportError::unreachable(error),
        _ => TransportError::interrupted(error),
    })
}

/// One run of a guest's program, from its start until it exits or is killed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Process {
    pub(super) guest: usize,
    /// Number of times that the guest was started before this process.
    pub(super) generation: u64,
}

/// A message from a guest to the kernel.
#[derive(Debug)]
pub(super) enum Message {
    /// An HTTP request to the agent on `host`.
    Request { id: RequestId, guest: usize, host: usize, request: Box<Request<Bytes>> },
    /// The guest closed the connection before the response arrived.
    Cancel(RequestId),
    /// The guest's main function returned.
    Exit { process: Process, error: Option<String> },
    /// A line to add to the failure summary.
    Log { guest: usize, text: String },
}

/// A shared handle to the messages and pending requests of all guests.
#[derive(Clone, Debug, Default)]
pub(super) struct Mailbox(Arc<Mutex<State>>);

#[derive(Debug, Default)]
struct State {
    messages: Vec<Message>,
    /// Task to wake on the next message.
    reader: Option<Waker>,
    last_id: RequestId,
    slots: BTreeMap<RequestId, Slot>,
    /// The guest whose task is being polled. The field remains set if that task panics.
    polling: Option<usize>,
}

#[derive(Debug, Default)]
struct Slot {
    result: Option<HttpResult>,
    waker: Option<Waker>,
}

impl Mailbox {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn post(&self, message: Message) {
        let mut state = self.lock();
        state.messages.push(message);
        let reader = state.reader.take();
        drop(state);
        reader.into_iter().for_each(Waker::wake);
    }

    /// Posts a request. Dropping the returned future cancels the request.
    pub(super) fn request(&self, guest: usize, host: usize, request: Request<Bytes>) -> PendingResponse {
        let mut state = self.lock();
        state.last_id += 1;
        let id = state.last_id;
        state.slots.insert(id, Slot::default());
        drop(state);
        self.post(Message::Request { id, guest, host, request: Box::new(request) });
        PendingResponse { mailbox: self.clone(), id }
    }

    /// Wraps a task of `guest`, so that [`panicked_guest`](Self::panicked_guest) can identify the guest if the task
    /// panics.
    pub(super) fn attribute(&self, guest: usize, mut task: BoxFuture<'static, ()>) -> BoxFuture<'static, ()> {
        let mailbox = self.clone();
        Box::pin(poll_fn(move |context| {
            mailbox.lock().polling = Some(guest);
            let poll = task.as_mut().poll(context);
            mailbox.lock().polling = None;
            poll
        }))
    }

    /// Returns the guest whose task panicked, or `None` if the task was not wrapped with
    /// [`attribute`](Self::attribute).
    pub(super) fn panicked_guest(&self) -> Option<usize> {
        self.lock().polling
    }

    /// Removes and returns all messages, oldest first.
    pub(super) fn take(&self) -> Vec<Message> {
        std::mem::take(&mut self.lock().messages)
    }

    /// Returns `Ready` if a message is waiting. Otherwise registers the task to be woken by the next message.
    #[cfg(madsim)]
    pub(super) fn poll_message(&self, context: &Context<'_>) -> Poll<()> {
        let mut state = self.lock();
        if !state.messages.is_empty() {
            return Poll::Ready(());
        }
        state.reader = Some(context.waker().clone());
        Poll::Pending
    }

    /// Returns whether the guest is still waiting for the response to a request.
    pub(super) fn is_pending(&self, id: RequestId) -> bool {
        self.lock().slots.contains_key(&id)
    }

    /// Completes a request. Does nothing if the request was cancelled.
    pub(super) fn complete(&self, id: RequestId, result: HttpResult) {
        let waker = self.lock().slots.get_mut(&id).and_then(|slot| {
            slot.result = Some(result);
            slot.waker.take()
        });
        waker.into_iter().for_each(Waker::wake);
    }
}

/// A future for the response to a request.
#[derive(Debug)]
pub(super) struct PendingResponse {
    mailbox: Mailbox,
    id: RequestId,
}

impl Future for PendingResponse {
    type Output = HttpResult;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<HttpResult> {
        let mut state = self.mailbox.lock();
        let slot = state.slots.get_mut(&self.id).expect("the future was polled after completion");
        let Some(result) = slot.result.take() else {
            slot.waker = Some(context.waker().clone());
            return Poll::Pending;
        };
        state.slots.remove(&self.id);
        Poll::Ready(result)
    }
}

impl Drop for PendingResponse {
    fn drop(&mut self) {
        let slot = self.mailbox.lock().slots.remove(&self.id);
        if slot.is_some_and(|slot| slot.result.is_none()) {
            self.mailbox.post(Message::Cancel(self.id));
        }
    }
}
