//! Options and requests that the `acl` commands share.

pub(super) use lictor_client::endpoints::acl::Kind;
use lictor_client::endpoints::acl::{Acl, Record};
use serde::Serialize;
use serde_json::Value;
use serde_json::ser::{PrettyFormatter, Serializer};

use super::{Outcome, grants, print};
use crate::client::{Client, Options};
use crate::error::CommandError;
use crate::format::Format;
use crate::hint;
use crate::line::{one_line, printable_json};

/// The length of a complete ID, which is a UUID.
pub(super) const ID_CHARS: usize = 36;

/// The remedy for a missing record of a kind that each datacenter stores separately.
const ELSEWHERE: &str = "If it is local to another datacenter, name that datacenter with -datacenter";

/// Options shared by all `acl` commands.
#[derive(Debug, clap::Args)]
pub(super) struct Common {
    #[command(flatten)]
    client: Options,
    #[command(flatten)]
    format: Format,
    /// Also print hashes and indexes.
    #[arg(long)]
    meta: bool,
}

/// Options that select one policy or role.
#[derive(Debug, clap::Args)]
pub(super) struct One {
    #[command(flatten)]
    common: Common,
    /// ID, or a unique prefix of the ID.
    #[arg(long, value_name = "id")]
    id: Option<String>,
    /// Name. When updating by -id, this sets a new name.
    #[arg(long, value_name = "name")]
    name: Option<String>,
}

impl One {
    /// Creates the API client and resolves `-id` or `-name` to the record's complete ID.
    pub(super) fn find(self, kind: Kind) -> Result<(Api, String), CommandError> {
        let api = Api::new(self.common, kind)?;
        let id = match (self.id, self.name) {
            (Some(id), _) => api.resolve_id(kind, &id)?,
            (None, Some(name)) => {
                api.id_where(kind, &name, |record| print::text(record.name.as_ref()).eq_ignore_ascii_case(&name))?
            }
            (None, None) => return Err(CommandError("Must specify either the -id or -name parameters".to_owned())),
        };
        Ok((api, id))
    }

    /// Fetches the record, applies `change` and stores the result. If `no_merge` is set, all fields except the name are
    /// cleared before `change` is applied.
    pub(super) fn update(
        self,
        kind: Kind,
        no_merge: bool,
        change: impl FnOnce(&Api, Record) -> Result<Record, CommandError>,
    ) -> Outcome {
        let name = self.name.clone();
        let (api, id) = self.find(kind)?;
        let before = api.fetch(&id)?;
        let name = name.or_else(|| before.name.clone());
        let mut record = if no_merge { Record::default() } else { before.clone() };
        record.name = name;
        api.update(&id, &before, &change(&api, record)?)
    }
}

/// An API client for one kind of ACL record, such as tokens or policies.
pub(super) struct Api {
    client: Client,
    kind: Kind,
    is_json: bool,
    has_meta: bool,
}

impl Api {
    pub(super) fn new(common: Common, kind: Kind) -> Result<Self, CommandError> {
        Ok(Self { has_meta: common.meta, ..Self::with_options(common.client, &common.format, kind)? })
    }

    /// Creates the client of a command that has no `-meta` option.
    pub(super) fn with_options(options: Options, format: &Format, kind: Kind) -> Result<Self, CommandError> {
        let client =
            Client::new(options).map_err(|error| CommandError(format!("Error connecting to Lictor agent: {error}")))?;
        Ok(Self { client, kind, is_json: format.is_json(), has_meta: false })
    }

    pub(super) const fn client(&self) -> &Client {
        &self.client
    }

    /// Sends a request and waits for the result. `failure` is the prefix of the error message.
    pub(super) fn call<'a, T, F>(&'a self, failure: &str, request: impl FnOnce(Acl<'a>) -> F) -> Result<T, CommandError>
    where
        F: IntoFuture<Output = lictor_client::Result<T>>,
    {
        self.client.call(|api| request(api.acl())).map_err(|error| match error.decoding_problem() {
            Some(problem) => CommandError(format!("Cannot parse the agent's response: {problem}")),
            None => CommandError(format!("{failure}: {error}")),
        })
    }

    pub(super) fn create(&self, record: &Record) -> Outcome {
        let failure = format!("Failed to create new {}", self.kind.name());
        self.call(&failure, |acl| acl.create(self.kind, record)).map(|record| self.format_record(&record))
    }

    /// Replaces the record `before`, and names each grant that it has lost on standard error.
    pub(super) fn update(&self, id: &str, before: &Record, record: &Record) -> Outcome {
        let kind = self.kind.name();
        let after = self.call(&format!("Failed to update {kind} {id}"), |acl| acl.update(self.kind, id, record))?;
        for grant in grants::removed(before, &after) {
            complain!("Removed from the {kind}: {}", one_line(&grant));
        }
        Ok(self.format_record(&after))
    }

    pub(super) fn fetch(&self, id: &str) -> Result<Record, CommandError> {
        self.call(&format!("Error reading {} {id:?}", self.kind.name()), |acl| acl.get(self.kind, id))
    }

    /// Returns the response of `/v1/agent/self`, or null if it cannot be read.
    pub(super) fn agent_info(&self) -> Value {
        self.client.call(|api| api.query("agent/self")).unwrap_or_default()
    }

    pub(super) fn read(&self, id: &str) -> Outcome {
        self.fetch(id).map(|record| self.format_record(&record))
    }

    pub(super) fn list(&self) -> Outcome {
        let all = self.all(self.kind)?;
        if all.is_empty() {
            hint::hint(format!("no {} exists", self.kind.name()));
        }
        Ok(match self.is_json {
            true => indented(&all.iter().map(Record::as_received).collect::<Vec<_>>()),
            false => print::list(self.kind, &all, self.has_meta),
        })
    }

    pub(super) fn delete(&self, id: &str) -> Outcome {
        let name = self.kind.name();
        // Check first whether the record exists. Reading a missing record fails with "ACL not found", but deleting it
        // succeeds.
        let is_missing = self.fetch(id).is_err_and(|CommandError(why)| why.contains("not found"));
        self.call(&format!("Error deleting {name} {id:?}"), |acl| acl.delete(self.kind, id))?;
        if is_missing && self.kind == Kind::Token {
            self.report_missing(name, id)?;
        } else if is_missing {
            hint::always(format!("nothing was deleted, because the {name} {id:?} did not exist"));
        }
        Ok(format!("{:?} {id:?} deleted successfully", self.kind))
    }

    /// Reports that a record of a kind that each datacenter stores separately did not exist. Fails if other datacenters
    /// are known, because the record may still grant access there.
    pub(super) fn report_missing(&self, name: &str, id: &str) -> Result<(), CommandError> {
        let why = format!("the {name} {id:?} is unknown in this datacenter. {ELSEWHERE}");
        if !self.client.call(|api| api.catalog().datacenters()).is_ok_and(|all| all.len() == 1) {
            return Err(CommandError(format!("Nothing was deleted: {why}")));
        }
        hint::always(format!("nothing was deleted, because {why}"));
        Ok(())
    }

    /// Returns a legacy token's rules, translated to policy syntax.
    pub(super) fn rules_of(&self, token: &str, is_secret: bool) -> Outcome {
        let failure = "Error retrieving the token's rules";
        let accessor = match is_secret {
            true => id_of(&self.call(failure, |acl| acl.get(Kind::Token, "self").param("token", token))?),
            false => self.resolve_id(Kind::Token, token)?,
        };
        self.call(failure, |acl| acl.translated_rules(&accessor))
    }

    /// Returns the complete ID of an ACL record. `beginning` is a prefix of the ID, or a built-in name such as
    /// `anonymous`. Fails unless a prefix matches exactly one record.
    pub(super) fn resolve_id(&self, kind: Kind, beginning: &str) -> Outcome {
        match (kind, beginning) {
            (_, "") => Err(CommandError(format!("The {} ID must not be empty", kind.name()))),
            (Kind::Token, "anonymous") => Ok(lictor_core::api::acl::ANONYMOUS_ACCESSOR.to_string()),
            (Kind::Policy, "global-management") => Ok(lictor_core::api::acl::GLOBAL_MANAGEMENT.to_string()),
            (Kind::Policy, "builtin/global-read-only") => Ok(lictor_core::api::acl::GLOBAL_READ_ONLY.to_string()),
            (_, id) if id.len() == ID_CHARS => Ok(id.to_owned()),
            // Both built-in policies have the same prefixes, which have always meant `global-management`.
            (Kind::Policy, _) => self.id_where(kind, beginning, |record| {
                let id = id_of(record);
                id.starts_with(beginning) && id != lictor_core::api::acl::GLOBAL_READ_ONLY.to_string()
            }),
            _ => self.id_where(kind, beginning, |record| id_of(record).starts_with(beginning)),
        }
    }

    fn id_where(&self, kind: Kind, sought: &str, fits: impl Fn(&Record) -> bool) -> Outcome {
        only_id(kind.name(), sought, self.all(kind)?.iter().filter(|record| fits(record)).map(id_of))
    }

    fn all(&self, kind: Kind) -> Result<Vec<Record>, CommandError> {
        self.call(&format!("Failed to retrieve the {} list", kind.name()), |acl| acl.list(kind))
    }

    /// Formats a record in the format selected by `-format`.
    pub(super) fn format_record(&self, record: &Record) -> String {
        if self.is_json { indented(record.as_received()) } else { print::record(self.kind, record, self.has_meta) }
    }

    /// Formats `value` as JSON or as text, depending on `-format`. The `pretty` function produces the text, and its
    /// boolean argument says whether `-meta` was given.
    pub(super) fn render<T: Serialize + ?Sized>(&self, value: &T, pretty: impl FnOnce(&T, bool) -> String) -> String {
        if self.is_json { indented(&value) } else { pretty(value, self.has_meta) }
    }
}

/// Returns the single ID in `matches`. Fails if there are no matches or several. The error message includes `name` (the
/// kind of record) and `sought` (the search term).
pub(super) fn only_id(name: &str, sought: &str, mut matches: impl Iterator<Item = String>) -> Outcome {
    match (matches.next(), matches.next()) {
        (Some(id), None) => Ok(id),
        (None, _) if matches!(name, "token" | "binding rule") => {
            Err(CommandError(format!("Error determining {name} ID: no such {name}: {sought}. {ELSEWHERE}")))
        }
        (None, _) => Err(CommandError(format!("Error determining {name} ID: no such {name}: {sought}"))),
        _ => Err(CommandError(format!(
            "Error determining {name} ID: more than one ID starts with {sought}; give a longer prefix"
        ))),
    }
}

/// Returns the accessor ID of a token, or the ID of a policy or role.
fn id_of(record: &Record) -> String {
    print::text(record.accessor_id.as_ref().or(record.id.as_ref()))
}

fn indented(value: &impl Serialize) -> String {
    let mut out = Serializer::with_formatter(Vec::new(), PrettyFormatter::with_indent(b"    "));
    value.serialize(&mut out).expect("serializing JSON to memory cannot fail");
    printable_json(&String::from_utf8_lossy(&out.into_inner()))
}
