//! The paths below which the web UI is served: `/ui/`, and optionally `ui_config.content_path`.
//!
//! A request below the configured path is an alias of the same request below `/ui/`. Routing, blocked endpoints and the
//! audit log see the path below `/ui/`, and only the URLs in the response differ.

use std::fmt;
use std::sync::Arc;

/// The path at which the web UI is always served.
const STANDARD: &str = "/ui/";

/// The maximum length of a path in bytes. Every link of a page repeats the path.
const MAX_BYTES: usize = 128;

/// A path below which the web UI is served. The default is `/ui/`.
///
/// The path is normalized, begins and ends with a slash, and needs no escaping in URLs, headers or HTML.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UiPath(Arc<str>);

impl UiPath {
    /// Parses a path. Slashes at the ends are optional, and an empty text means `/ui/`.
    ///
    /// # Errors
    /// Returns the reason if the path would hide the API, has an unsupported character or is too long.
    pub fn parse(text: &str) -> Result<Self, String> {
        if text.is_empty() {
            return Ok(Self::default());
        }
        if !text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_/".contains(&byte)) {
            return Err("the path may contain only ASCII letters, digits, -, _ and /".to_owned());
        }
        let segments: Vec<_> = text.split('/').filter(|segment| !segment.is_empty()).collect();
        if matches!(segments[..], [] | ["v1", ..]) {
            return Err("the path would hide the API at /v1/".to_owned());
        }
        let path = format!("/{}/", segments.join("/"));
        if path.len() > MAX_BYTES {
            return Err(format!("the path is longer than {MAX_BYTES} bytes"));
        }
        Ok(Self(path.into()))
    }

    /// Returns the path, with a slash at each end.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Returns the equivalent below `/ui/` of a decoded request path, or `None` if the request is not below this path.
    #[must_use]
    pub fn to_standard(&self, path: &[u8]) -> Option<Vec<u8>> {
        let rest = path.strip_prefix(self.0.trim_end_matches('/').as_bytes())?;
        matches!(rest, [] | [b'/', ..]).then(|| [STANDARD.trim_end_matches('/').as_bytes(), rest].concat())
    }
}

impl Default for UiPath {
    fn default() -> Self {
        Self(STANDARD.into())
    }
}

impl fmt::Display for UiPath {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_are_normalized_or_refused() {
        for (text, path) in [
            ("", "/ui/"),
            ("ui", "/ui/"),
            ("consul", "/consul/"),
            ("/Team_1/consul-ui", "/Team_1/consul-ui/"),
            ("//a//v1//", "/a/v1/"),
            ("/v1x/", "/v1x/"),
        ] {
            assert_eq!(UiPath::parse(text).unwrap().as_str(), path);
        }
        let long = "a".repeat(MAX_BYTES);
        for text in ["/", "//", "v1", "//v1/kv/", "/a/../v1", "/%761/", "/a\r\n", "/\\a", "\"><b>", "http://a/", &long]
        {
            assert!(UiPath::parse(text).is_err(), "{text}");
        }
    }

    #[test]
    fn only_whole_segments_match() {
        let path = UiPath::parse("/v/").unwrap();
        let standard = |text: &str| path.to_standard(text.as_bytes()).map(|it| String::from_utf8(it).unwrap());
        assert_eq!(["/v", "/v/", "/v/dc1/kv/v/"].map(|it| standard(it).unwrap()), ["/ui", "/ui/", "/ui/dc1/kv/v/"]);
        assert_eq!(["/", "/v1/kv/a", "/ui/v/"].map(standard), [None, None, None]);
    }
}
