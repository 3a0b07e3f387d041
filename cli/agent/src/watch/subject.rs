//! Converts the parameters of a watch into the `Subject` to watch. The parameters come from the command line or from a
//! configuration file.

use lictor_api::go_json::go_boolean;
use lictor_client::watch::Subject;

use crate::support::go::clean_key;

/// The parameters that select a subject. An empty string means that a parameter was not given.
#[derive(Debug, Default)]
pub struct SubjectOptions {
    /// The key of a `key` watch.
    pub key: String,
    /// The event name of an `event` watch.
    pub name: String,
    /// Whether a `service` watch includes only passing instances. The string is parsed as a boolean in Go's syntax.
    pub passing_only: String,
    /// The prefix of a `keyprefix` watch.
    pub prefix: String,
    /// The service of a `service` or `checks` watch.
    pub service: String,
    /// Whether stale reads were requested.
    pub stale: bool,
    /// The state of a `checks` watch.
    pub state: String,
    /// The tags that the instances of a `service` watch must have.
    pub tags: Vec<String>,
}

impl SubjectOptions {
    /// Returns the subject for the watch type `kind`.
    ///
    /// # Errors
    /// Returns a message for the user if a parameter is missing, is malformed, or does not apply to the watch type.
    pub fn into_subject(self, kind: &str) -> Result<Subject, String> {
        let passing = go_boolean(&self.passing_only);
        if passing.is_none() && !self.passing_only.is_empty() {
            let what = format!("strconv.ParseBool: parsing {:?}: invalid syntax", self.passing_only);
            return Err(format!("Failed to parse passingonly: {what}"));
        }
        let mut unused = self.given();
        let subject = self.select(kind, passing.unwrap_or(false))?;
        unused.retain(|option| !applies(option, kind));
        match unused.is_empty() {
            true => Ok(subject),
            // This is Go's format for a list.
            false => Err(format!("Invalid parameters: [{}]", unused.join(" "))),
        }
    }

    /// Returns the names of the options that are set.
    fn given(&self) -> Vec<&'static str> {
        let all = [
            ("key", !self.key.is_empty()),
            ("name", !self.name.is_empty()),
            ("passingonly", !self.passing_only.is_empty()),
            ("prefix", !self.prefix.is_empty()),
            ("service", !self.service.is_empty()),
            ("stale", self.stale),
            ("state", !self.state.is_empty()),
            ("tag", self.tags.iter().any(|tag| !tag.is_empty())),
        ];
        all.into_iter().filter(|(_, given)| *given).map(|(name, _)| name).collect()
    }

    fn select(self, kind: &str, passing: bool) -> Result<Subject, String> {
        let Self { key, name, prefix, service, state, tags, .. } = self;
        let needed = |what: &str, text: String| match text.is_empty() {
            true => Err(format!("Must specify a single {what} to watch")),
            false => Ok(text),
        };
        match kind {
            "key" => needed("key", key).map(|key| Subject::Key(clean_key(&key))),
            "keyprefix" => needed("prefix", prefix).map(|prefix| Subject::KeyPrefix(clean_key(&prefix))),
            "services" => Ok(Subject::Services),
            "nodes" => Ok(Subject::Nodes),
            "service" => Ok(Subject::Service { name: needed("service", service)?, tags, passing }),
            "checks" if !service.is_empty() && !state.is_empty() => {
                Err("Cannot specify service and state: a 'checks' watch accepts only one of them".to_owned())
            }
            "checks" if !service.is_empty() => Ok(Subject::ChecksOf(service)),
            "checks" if state.is_empty() => Ok(Subject::ChecksIn("any".to_owned())),
            "checks" => Ok(Subject::ChecksIn(state)),
            "event" => Ok(Subject::Event(name)),
            other => Err(format!("Unsupported watch type: {other}")),
        }
    }
}

/// Returns whether an option applies to a watch type.
fn applies(option: &str, kind: &str) -> bool {
    match option {
        "key" => kind == "key",
        "prefix" => kind == "keyprefix",
        "service" => matches!(kind, "service" | "checks"),
        "tag" | "passingonly" => kind == "service",
        "state" => kind == "checks",
        "name" => kind == "event",
        // Events are local to each agent, so no server is queried.
        "stale" => kind != "event",
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(kind: &str, change: impl FnOnce(&mut SubjectOptions)) -> Result<Subject, String> {
        let mut options = SubjectOptions::default();
        change(&mut options);
        options.into_subject(kind)
    }

    #[test]
    fn missing_options_are_reported_with_consul_messages() {
        let error = |kind| of(kind, |_| ()).unwrap_err();
        assert_eq!(error("nosuch"), "Unsupported watch type: nosuch");
        assert_eq!(error("key"), "Must specify a single key to watch");
        assert_eq!(error("keyprefix"), "Must specify a single prefix to watch");
        assert_eq!(error("service"), "Must specify a single service to watch");
        let both = of("checks", |options| (options.service, options.state) = ("a".into(), "b".into()));
        assert_eq!(both.unwrap_err(), "Cannot specify service and state: a 'checks' watch accepts only one of them");
        for kind in ["service", "nodes", "nosuch"] {
            assert!(of(kind, |options| options.passing_only = "x".into()).unwrap_err().contains("passingonly"));
        }
    }

    #[test]
    fn inapplicable_options_are_refused() {
        let refused = |kind: &str, change: fn(&mut SubjectOptions)| of(kind, change).unwrap_err();
        assert_eq!(refused("nodes", |options| options.key = "a".into()), "Invalid parameters: [key]");
        assert_eq!(refused("event", |options| options.stale = true), "Invalid parameters: [stale]");
        assert_eq!(
            refused("services", |options| options.passing_only = "false".into()),
            "Invalid parameters: [passingonly]"
        );
        assert_eq!(refused("key", |options| options.prefix = "a".into()), "Must specify a single key to watch");
        let both = |options: &mut SubjectOptions| {
            (options.key, options.name, options.tags) = ("k".into(), "n".into(), vec!["t".into()]);
        };
        assert_eq!(refused("key", both), "Invalid parameters: [name tag]");
        let all = |options: &mut SubjectOptions| {
            (options.service, options.tags, options.passing_only, options.stale) =
                ("s".into(), vec!["t".into()], "1".into(), true);
        };
        assert!(of("service", all).is_ok());
        assert_eq!(refused("checks", all), "Invalid parameters: [passingonly tag]");
    }

    #[test]
    fn options_select_the_subject() {
        assert_eq!(of("key", |options| options.key = "/a//b".into()), Ok(Subject::Key("a/b".into())));
        assert_eq!(of("keyprefix", |options| options.prefix = "a/".into()), Ok(Subject::KeyPrefix("a/".into())));
        assert_eq!(of("checks", |_| ()), Ok(Subject::ChecksIn("any".into())));
        assert_eq!(of("checks", |options| options.service = "web".into()), Ok(Subject::ChecksOf("web".into())));
        assert_eq!(of("event", |options| options.name = "e".into()), Ok(Subject::Event("e".into())));
    }
}
