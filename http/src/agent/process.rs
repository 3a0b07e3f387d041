//! `/v1/agent/reload` and `/v1/agent/monitor`, which the process serves rather than the agent in it.

use std::io;
use std::sync::{Mutex, PoisonError};

use futures_util::StreamExt as _;
use futures_util::stream::poll_fn;
use lictor_core::api::acl::Permission;
use serde_json::json;
use tracing::Level;
use warp::http::StatusCode;

use crate::api_call::{Form, Parsed, Parsing, text};
use crate::hooks::Lines;
use crate::params::Params;
use crate::reply::{self, HttpResponse, Refusal};

/// Reads `?loglevel`. The default is INFO.
fn level(params: &Params<'_>) -> Result<Level, Refusal> {
    let name = params.first("loglevel").map(text).unwrap_or_default().to_uppercase();
    match &*name {
        "TRACE" => Ok(Level::TRACE),
        "DEBUG" => Ok(Level::DEBUG),
        "" | "INFO" => Ok(Level::INFO),
        "WARN" => Ok(Level::WARN),
        "ERR" | "ERROR" => Ok(Level::ERROR),
        _ => Err(Refusal::bad_request(format!("Unknown log level: {name}"))),
    }
}

/// Parses a request to reload the configuration. A reload runs to its end even if the client goes away.
pub(crate) fn reload(form: Form<'_>) -> Parsing {
    form.check_method()?;
    Ok(Parsed::Own(Some(Permission::WriteAgent), |exchange| {
        Box::pin(async move {
            let Some(reloading) = exchange.handler.hooks.reload() else { return Err(not_supported("reloads")) };
            match tokio::spawn(reloading).await {
                Ok(Ok(keys)) if keys.is_empty() => Ok(reply::empty()),
                Ok(Ok(keys)) => Ok(reply::json(&json!({ "RestartRequired": keys }), reply::Layout::default())),
                Ok(Err(why)) => Err(reply::plain(StatusCode::INTERNAL_SERVER_ERROR, why)),
                Err(_) => Err(reply::plain(StatusCode::INTERNAL_SERVER_ERROR, "the reload was interrupted")),
            }
        })
    }))
}

/// Parses a request for the log from now on, until the client closes the connection.
pub(crate) fn monitor(form: Form<'_>) -> Parsing {
    form.check_method()?;
    Ok(Parsed::Own(Some(Permission::ReadAgent), |exchange| {
        Box::pin(async move {
            let level = level(exchange.params).map_err(Refusal::into_response)?;
            let lines = exchange
                .handler
                .hooks
                .monitor(level, exchange.params.has("logjson"))
                .ok_or_else(|| not_supported("log streaming"))?;
            let lines = Box::pin(lines.take_until(exchange.revoked(Permission::ReadAgent)));
            Ok(reply::log(shared(lines).map(io::Result::Ok)))
        })
    }))
}

/// Makes a stream `Sync`. Only one thread at a time ever polls it.
fn shared(lines: Lines) -> impl futures_util::Stream<Item = bytes::Bytes> + Send + Sync {
    let mut lines = Mutex::new(lines);
    poll_fn(move |context| lines.get_mut().unwrap_or_else(PoisonError::into_inner).as_mut().poll_next(context))
}

fn not_supported(what: &str) -> HttpResponse {
    reply::plain(StatusCode::NOT_IMPLEMENTED, format!("this server does not support {what}"))
}
