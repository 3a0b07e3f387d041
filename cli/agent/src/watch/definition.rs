//! Parses the `watches` of configuration files.

use std::collections::BTreeMap;
use std::time::Duration;

use lictor_client::watch::Subject;
use lictor_core::check_run::CheckKind;
use lictor_core::duration;
use serde_json::{Map, Value};

use super::check_filter;
use super::subject::SubjectOptions;
use crate::support::json_type;

/// The default timeout of an HTTP handler.
const HTTP_TIMEOUT: Duration = Duration::from_secs(10);

/// A watch with its handler.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Definition {
    pub(crate) subject: Subject,
    /// The filter expression, or an empty string.
    pub(crate) filter: String,
    pub(crate) datacenter: String,
    pub(crate) token: Option<String>,
    pub(crate) is_stale: bool,
    pub(crate) handler: HandlerKind,
}

/// The action that runs on each change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum HandlerKind {
    /// A shell command.
    Line(String),
    /// A program with its arguments.
    Program(Vec<String>),
    /// An HTTP request and its timeout. The new value is sent as the body.
    Http(Box<CheckKind>, Duration),
}

/// Parses the value of `watches`. Errors name the watch and its key.
pub(crate) fn parse(value: &Value) -> Result<Vec<Definition>, String> {
    let all = match value {
        Value::Null => return Ok(Vec::new()),
        Value::Array(all) => all,
        other => return Err(format!("'watches' must be a list of objects, not {}", json_type::describe(other))),
    };
    let one = |(at, watch): (usize, &Value)| {
        let object = watch.as_object().ok_or_else(|| "a watch must be an object".to_owned());
        object.and_then(definition).map_err(|why| format!("'watches[{at}]': {why}"))
    };
    all.iter().enumerate().map(one).collect()
}

fn definition(object: &Map<String, Value>) -> Result<Definition, String> {
    let fields = Fields(object);
    let known = [
        "args",
        "datacenter",
        "filter",
        "handler",
        "handler_type",
        "http_handler_config",
        "key",
        "name",
        "passingonly",
        "prefix",
        "service",
        "stale",
        "state",
        "tag",
        "token",
        "type",
    ];
    if let Some(unknown) = object.keys().find(|key| !known.contains(&&*key.to_ascii_lowercase())) {
        return Err(format!("unknown key {unknown}"));
    }
    let kind = fields.text("type")?;
    if kind.is_empty() {
        return Err("Watch type must be specified".to_owned());
    }
    let options = SubjectOptions {
        key: fields.text("key")?,
        name: fields.text("name")?,
        passing_only: fields.text("passingonly")?,
        prefix: fields.text("prefix")?,
        service: fields.text("service")?,
        stale: false,
        state: fields.text("state")?,
        tags: fields.texts("tag")?,
    };
    let subject = options.into_subject(&kind)?;
    let filter = fields.text("filter")?;
    check_filter(&subject, &filter)?;

    Ok(Definition {
        subject,
        filter,
        datacenter: fields.text("datacenter")?,
        token: Some(fields.text("token")?).filter(|token| !token.is_empty()),
        is_stale: fields.text("stale")? == "true",
        handler: handler(&fields)?,
    })
}

fn handler(fields: &Fields<'_>) -> Result<HandlerKind, String> {
    let (line, args) = (fields.text("handler")?, fields.texts("args")?);
    match &*fields.text("handler_type")? {
        "http" => http_handler(fields.get("http_handler_config").unwrap_or(&Value::Null)),
        "" | "script" => match (line.is_empty(), args.is_empty()) {
            (false, true) => Ok(HandlerKind::Line(line)),
            (true, false) => Ok(HandlerKind::Program(args)),
            (true, true) => Err("a watch must set either 'handler' or 'args'".to_owned()),
            (false, false) => Err("a watch must not set both 'handler' and 'args'".to_owned()),
        },
        other => Err(format!("unknown handler_type {other}: use script or http")),
    }
}

fn http_handler(value: &Value) -> Result<HandlerKind, String> {
    let empty = Map::new();
    let fields = Fields(value.as_object().unwrap_or(&empty));
    let url = fields.text("path")?;
    if url.is_empty() {
        return Err("http_handler_config.path must be set to the URL of the handler".to_owned());
    }
    let (method, timeout) = (fields.text("method")?, fields.text("timeout")?);
    let timeout = match timeout.is_empty() {
        true => HTTP_TIMEOUT,
        false => duration::parse_positive(&timeout)
            .flatten()
            .ok_or("http_handler_config.timeout must be a duration such as 10s")?,
    };
    let mut header = BTreeMap::new();
    for (name, values) in fields.get("header").and_then(Value::as_object).into_iter().flatten() {
        header.insert(name.clone(), texts_of(name, values)?);
    }
    let method = if method.is_empty() { "POST".to_owned() } else { method };
    let tls_skip_verify = fields.text("tls_skip_verify")? == "true";
    let request = CheckKind::Http { url, method, header, body: String::new(), tls_skip_verify };
    Ok(HandlerKind::Http(Box::new(request), timeout))
}

/// The fields of an object, looked up case-insensitively.
struct Fields<'v>(&'v Map<String, Value>);

impl<'v> Fields<'v> {
    fn get(&self, name: &str) -> Option<&'v Value> {
        let found = self.0.iter().find(|(key, _)| key.eq_ignore_ascii_case(name));
        found.map(|(_, value)| value).filter(|value| !value.is_null())
    }

    /// Returns a field as a string. Also accepts a boolean or a list of one string. A missing field yields an empty
    /// string.
    fn text(&self, name: &str) -> Result<String, String> {
        match self.get(name) {
            None => Ok(String::new()),
            Some(Value::String(text)) => Ok(text.clone()),
            Some(Value::Bool(value)) => Ok(value.to_string()),
            Some(Value::Array(items)) if matches!(&items[..], [Value::String(_)]) => {
                Ok(items[0].as_str().unwrap_or_default().to_owned())
            }
            Some(other) => Err(format!("{name} must be a string, not {}", json_type::describe(other))),
        }
    }

    fn texts(&self, name: &str) -> Result<Vec<String>, String> {
        self.get(name).map_or(Ok(Vec::new()), |value| texts_of(name, value))
    }
}

fn texts_of(name: &str, value: &Value) -> Result<Vec<String>, String> {
    let texts = match value {
        Value::String(text) => Some(vec![text.clone()]),
        Value::Array(items) => items.iter().map(|item| item.as_str().map(str::to_owned)).collect(),
        _ => None,
    };
    texts.ok_or_else(|| format!("{name} must be a list of strings, not {}", json_type::describe(value)))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn watches_have_a_subject_and_a_handler() {
        let parsed = parse(&json!([
            { "type": "key", "key": "a", "handler": "cat" },
            { "Type": "service", "Service": "web", "passingonly": true, "tag": ["x", "y"], "args": ["a", "b"], "token": "t" },
            { "type": "event", "handler_type": "http", "http_handler_config": { "path": "http://h/", "timeout": "2s" } },
        ]));
        let parsed = parsed.unwrap();
        assert_eq!(
            (&parsed[0].subject, &parsed[0].handler),
            (&Subject::Key("a".into()), &HandlerKind::Line("cat".into()))
        );
        let web = Subject::Service { name: "web".into(), tags: vec!["x".into(), "y".into()], passing: true };
        assert_eq!((&parsed[1].subject, parsed[1].token.as_deref()), (&web, Some("t")));
        assert_eq!(parsed[1].handler, HandlerKind::Program(vec!["a".into(), "b".into()]));
        let HandlerKind::Http(request, timeout) = &parsed[2].handler else { panic!("{parsed:?}") };
        assert_eq!(*timeout, Duration::from_secs(2));
        assert!(matches!(&**request, CheckKind::Http { method, .. } if method == "POST"));
    }

    #[test]
    fn errors_name_the_watch() {
        for (watch, why) in [
            (json!({ "key": "a", "handler": "x" }), "Watch type must be specified"),
            (json!({ "type": "key", "key": "a" }), "a watch must set either 'handler' or 'args'"),
            (json!({ "type": "key", "handler": "x" }), "Must specify a single key to watch"),
            (json!({ "type": "key", "kye": "a", "handler": "x" }), "unknown key kye"),
            (
                json!({ "type": "nodes", "handler_type": "http" }),
                "http_handler_config.path must be set to the URL of the handler",
            ),
        ] {
            assert_eq!(parse(&json!([watch])).unwrap_err(), format!("'watches[0]': {why}"));
        }
        let filtered = |kind: &str| parse(&json!([{ "type": kind, "filter": "Node == a", "handler": "x" }]));
        assert_eq!(filtered("nodes").unwrap()[0].filter, "Node == a");
        assert!(filtered("event").unwrap_err().contains("Invalid parameters: [filter]"));
        assert!(parse(&json!({})).unwrap_err().contains("a list of objects"));
    }
}
