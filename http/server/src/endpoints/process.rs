//! `/v1/agent/reload` and `/v1/agent/monitor`, which are handled by the host process instead of the agent.

use std::io;
use std::sync::{Mutex, PoisonError};

use futures_util::StreamExt as _;
use futures_util::stream::poll_fn;
use lictor_core::api::acl::Permission;
use serde_json::json;
use tracing::Level;
use warp::http::StatusCode;

use crate::exchange::Exchange;
use crate::hooks::Lines;
use crate::response::{self, HttpResponse, Refusal};
use lictor_api::params::Params;
use lictor_api::text;

/// Parses the `?loglevel` parameter, which defaults to `INFO`.
fn level(params: &Params<'_>) -> Result<Level, Refusal> {
    let name = params.first("loglevel").map_or_default(text).to_uppercase();
    match &*name {
        "TRACE" => Ok(Level::TRACE),
        "DEBUG" => Ok(Level::DEBUG),
        "" | "INFO" => Ok(Level::INFO),
        "WARN" => Ok(Level::WARN),
        "ERR" | "ERROR" => Ok(Level::ERROR),
        _ => Err(Refusal::bad_request(format!("Unknown log level: {name}"))),
    }
}

/// Reloads the configuration. A reload runs to completion even if the client disconnects.
pub(super) async fn reload(exchange: Exchange<'_>) -> Result<HttpResponse, HttpResponse> {
    let Some(reloading) = exchange.context.hooks.reload() else { return Err(not_supported("reloads")) };
    match tokio::spawn(reloading).await {
        Ok(Ok(keys)) if keys.is_empty() => Ok(response::empty()),
        Ok(Ok(keys)) => Ok(response::json(&json!({ "RestartRequired": keys }), response::Layout::default())),
        Ok(Err(why)) => Err(response::plain(StatusCode::INTERNAL_SERVER_ERROR, why)),
        Err(_) => Err(response::plain(StatusCode::INTERNAL_SERVER_ERROR, "the reload was interrupted")),
    }
}

/// Streams the log until the client closes the connection or the client's token loses permission to read the log.
pub(super) fn monitor(exchange: &Exchange<'_>) -> HttpResponse {
    let level = match level(exchange.params) {
        Ok(level) => level,
        Err(refusal) => return refusal.into_response(),
    };
    let Some(lines) = exchange.context.hooks.monitor(level, exchange.params.has("logjson")) else {
        return not_supported("log streaming");
    };
    let lines = Box::pin(lines.take_until(exchange.revoked(Permission::ReadAgent)));
    response::live(response::TEXT, shared(lines).map(io::Result::Ok))
}

/// Wraps a stream in a mutex to make it `Sync`. The mutex is never contended, because only one thread polls the stream
/// at a time.
fn shared(lines: Lines) -> impl futures_util::Stream<Item = bytes::Bytes> + Send + Sync {
    let mut lines = Mutex::new(lines);
    poll_fn(move |context| lines.get_mut().unwrap_or_else(PoisonError::into_inner).as_mut().poll_next(context))
}

fn not_supported(what: &str) -> HttpResponse {
    response::plain(StatusCode::NOT_IMPLEMENTED, format!("this server does not support {what}"))
}
