//! HTTP/1.1 on madsim's network: the agents' servers and the client library's transport.

use std::future::poll_fn;
use std::io;
use std::net::SocketAddr;
use std::pin::pin;

use bytes::Bytes;
use http::{Request, Response};
use http_body_util::{BodyExt as _, Full};
use hyper::body::Incoming;
use hyper_util::rt::TokioIo;
use lictor_client::transport::{Body, BoxFuture, TransportError};
use lictor_core::time::Duration;
use madsim::net::TcpListener;
use madsim::time::TimeHandle;

use super::{Stream, guest_at};
use crate::traffic::guest::mailbox::{HttpResult, Mailbox, for_client};
use crate::traffic::guest::program::{MAX_SLEEP, Task};

/// Accepts connections for the agent on `host`, and passes their requests to the kernel.
pub(super) async fn serve(listener: TcpListener, host: usize, guests: usize, mailbox: Mailbox) {
    while let Ok((stream, peer)) = listener.accept().await {
        let Some(guest) = guest_at(peer.ip(), guests) else { continue };
        let mailbox = mailbox.clone();
        let service = hyper::service::service_fn(move |request: Request<Incoming>| {
            let mailbox = mailbox.clone();
            // An error closes the connection without a response.
            async move {
                let (head, body) = request.into_parts();
                let body = body.collect().await.map_err(io::Error::other)?.to_bytes();
                let response = mailbox.request(guest, host, Request::from_parts(head, body)).await?;
                io::Result::Ok(response.map(Full::new))
            }
        });
        let mut builder = hyper::server::conn::http1::Builder::new();
        madsim::task::spawn(
            builder.auto_date_header(false).serve_connection(TokioIo::new(Stream::from(stream)), service),
        );
    }
}

/// Sends a request on a new connection. Dropping the future closes the connection.
async fn exchange(agent: SocketAddr, mut request: Request<Bytes>) -> HttpResult {
    let host = agent.to_string().parse().expect("an address should be a valid header value");
    request.headers_mut().entry(http::header::HOST).or_insert(host);
    let stream = TokioIo::new(Stream::connect(agent).await?);
    let (mut sender, connection) = hyper::client::conn::http1::handshake(stream).await.map_err(io::Error::other)?;
    let mut response = pin!(async {
        let (head, body) = sender.send_request(request.map(Full::new)).await?.into_parts();
        hyper::Result::Ok(Response::from_parts(head, body.collect().await?.to_bytes()))
    });
    let mut connection = Some(Box::pin(connection));
    let response = poll_fn(|context| {
        // The response future reports any connection error.
        connection.take_if(|connection| connection.as_mut().poll(context).is_ready());
        response.as_mut().poll(context)
    });
    response.await.map_err(io::Error::other)
}

/// The client library's transport on madsim, which provides TCP, timers and task spawning.
pub(super) struct Transport {
    agent: SocketAddr,
    time: TimeHandle,
    guest: usize,
    mailbox: Mailbox,
}

impl Transport {
    pub(super) const fn new(agent: SocketAddr, time: TimeHandle, guest: usize, mailbox: Mailbox) -> Self {
        Self { agent, time, guest, mailbox }
    }
}

impl lictor_client::Transport for Transport {
    fn send(&self, request: Request<Bytes>) -> BoxFuture<'_, Result<Response<Body>, TransportError>> {
        Box::pin(async { for_client(exchange(self.agent, request).await) })
    }

    fn now(&self) -> Duration {
        self.time.elapsed()
    }

    fn sleep(&self, duration: Duration) -> BoxFuture<'_, ()> {
        Box::pin(self.time.sleep(duration.min(MAX_SLEEP)))
    }

    fn spawn(&self, task: Task) {
        madsim::task::spawn(self.mailbox.attribute(self.guest, task));
    }
}
