//! `/v1/agent/metrics`: returns the metrics that the host process collects.

use lictor_core::api::agent::Request;
use lictor_core::api::{Call, Error};
use warp::http::header::CONTENT_TYPE;
use warp::http::{HeaderValue, StatusCode};

use crate::exchange::Exchange;
use crate::response::{self, HttpResponse};
use crate::served::{MetricsBody, MetricsFormat};

const PROMETHEUS: HeaderValue = HeaderValue::from_static("text/plain; version=0.0.4; charset=utf-8");

pub(super) async fn answer(exchange: Exchange<'_>, format: MetricsFormat) -> Result<HttpResponse, HttpResponse> {
    // Metrics need the same permission as the agent's statistics. Always pass a token, because `token: None` would run
    // the call with the host process's privileges.
    let call = Call { token: Some(exchange.token().unwrap_or_default()), ..Call::new(Request::AgentInfo) };
    exchange.context.call.call(call).await.map_err(|error| response::failed(&error))?;
    let Some(gathering) = exchange.context.hooks.metrics(format) else {
        return Err(response::plain(StatusCode::NOT_IMPLEMENTED, "this process does not collect metrics"));
    };
    match gathering.await.ok_or_else(|| response::failed(&Error::ShuttingDown))? {
        MetricsBody::Json(json) => Ok(response::json(&json, exchange.params.layout())),
        MetricsBody::Prometheus(text) => {
            let mut response = response::plain(StatusCode::OK, text);
            response.headers_mut().insert(CONTENT_TYPE, PROMETHEUS);
            Ok(response)
        }
        MetricsBody::Disabled(why) => Err(response::plain(StatusCode::UNSUPPORTED_MEDIA_TYPE, why)),
    }
}
