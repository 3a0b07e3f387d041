//! Parses and sets the HTTP headers of cached reads (`?cached`). The cache itself is part of the engine.

use std::time::Duration;

use http::header::{AGE, CACHE_CONTROL};
use http::{HeaderMap, HeaderValue};
use lictor_core::api::cached::Freshness;

use crate::response::Refusal;

/// Parses `Cache-Control`. Directives are separated by commas or, as in Consul's documentation, by spaces.
pub(crate) fn freshness(headers: &HeaderMap) -> Result<Freshness, Refusal> {
    let mut freshness = Freshness::default();
    let text = headers.get(CACHE_CONTROL).and_then(|text| text.to_str().ok()).unwrap_or_default().to_ascii_lowercase();
    let mut must_revalidate = false;
    for directive in text.split([',', ' ', '\t']) {
        let (name, value) = directive.split_once('=').unwrap_or((directive, ""));
        let seconds = || {
            value.parse().map(Duration::from_secs).map_err(|_| Refusal::bad_request("Invalid Cache-Control header."))
        };
        match name {
            "must-revalidate" | "no-cache" => must_revalidate = true,
            "max-age" => freshness.max_age = Some(seconds()?),
            "stale-if-error" => freshness.stale_if_error = seconds()?,
            _ => {}
        }
    }
    if must_revalidate {
        freshness.max_age = Some(Duration::ZERO);
    }
    Ok(freshness)
}

/// Sets `X-Cache` and `Age`. `age` is `None` if the response did not come from the cache.
pub(crate) fn set_headers(headers: &mut HeaderMap, age: Option<Duration>) {
    headers.insert("x-cache", HeaderValue::from_static(if age.is_some() { "HIT" } else { "MISS" }));
    if let Some(age) = age {
        headers.insert(AGE, age.as_secs().into());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(text: &'static str) -> Result<(Option<u64>, u64), Refusal> {
        let freshness = freshness(&HeaderMap::from_iter([(CACHE_CONTROL, HeaderValue::from_static(text))]))?;
        Ok((freshness.max_age.map(|age| age.as_secs()), freshness.stale_if_error.as_secs()))
    }

    #[test]
    fn directives_are_separated_by_commas_or_spaces() {
        assert_eq!(parsed(""), Ok((None, 0)));
        assert_eq!(parsed("Max-Age=30, stale-if-error=600"), Ok((Some(30), 600)));
        assert_eq!(parsed("max-age=30 stale-if-error=600"), Ok((Some(30), 600)));
        assert_eq!(parsed("must-revalidate,max-age=30"), Ok((Some(0), 0)));
        assert!(parsed("max-age=soon").is_err());
    }
}
