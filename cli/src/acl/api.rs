//! What the commands for tokens, policies and roles do alike.

use bytes::Bytes;
use serde::Serialize as _;
use serde_json::Value;
use serde_json::ser::{PrettyFormatter, Serializer};

use super::{Outcome, print};
use crate::client::{Answer, Client, Error, Options};
use crate::error::CommandError;
use crate::line::printable_json;

/// Length of an ID.
const ID_CHARS: usize = 36;

/// Options of all commands.
#[derive(Debug, clap::Args)]
pub(super) struct Common {
    #[command(flatten)]
    client: Options,
    /// Output format: pretty or json.
    #[arg(long, value_name = "format", default_value = "pretty", value_parser = ["pretty", "json"])]
    format: String,
    /// Also print hashes and indexes.
    #[arg(long)]
    meta: bool,
}

/// Options of a command about one policy or role.
#[derive(Debug, clap::Args)]
pub(super) struct One {
    #[command(flatten)]
    common: Common,
    /// Its ID, or a beginning that no other has.
    #[arg(long, value_name = "id")]
    id: Option<String>,
    /// Its name. In an update by -id, the new one.
    #[arg(long, value_name = "name")]
    name: Option<String>,
}

impl One {
    /// Connects, and finds the ID of the record.
    pub(super) fn find(self, kind: Kind) -> Result<(Api, String), CommandError> {
        let api = Api::new(self.common, kind)?;
        let id = match (self.id, self.name) {
            (Some(id), _) => api.whole_id(kind, &id)?,
            (None, Some(name)) => {
                api.id_where(kind, &name, |record| print::text(record, "Name").eq_ignore_ascii_case(&name))?
            }
            (None, None) => return Err(CommandError("Must specify either the -id or -name parameters".to_owned())),
        };
        Ok((api, id))
    }

    /// Replaces the record by what `change` makes of it, or with `no_merge` of its name alone.
    pub(super) fn update(
        self,
        kind: Kind,
        no_merge: bool,
        change: impl FnOnce(&Api, Value) -> Result<Value, CommandError>,
    ) -> Outcome {
        let name = self.name.clone();
        let (api, id) = self.find(kind)?;
        let before = api.fetch(&id)?;
        let mut record = if no_merge { serde_json::json!({ "Name": before["Name"] }) } else { before };
        set(&mut record, "Name", name);
        api.update(&id, &change(&api, record)?)
    }
}

/// The kind of a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Token,
    Policy,
    Role,
}

impl Kind {
    /// Returns its name in paths, that of its list, and the field with its ID.
    const fn names(self) -> (&'static str, &'static str, &'static str) {
        match self {
            Self::Token => ("token", "tokens", "AccessorID"),
            Self::Policy => ("policy", "policies", "ID"),
            Self::Role => ("role", "roles", "ID"),
        }
    }
}

/// The agent's API for one kind of record.
pub(super) struct Api {
    client: Client,
    kind: Kind,
    is_json: bool,
    has_meta: bool,
}

impl Api {
    pub(super) fn new(common: Common, kind: Kind) -> Result<Self, CommandError> {
        let client = Client::new(common.client)
            .map_err(|error| CommandError(format!("Error connecting to Lictor agent: {error}")))?;
        Ok(Self { client, kind, is_json: common.format == "json", has_meta: common.meta })
    }

    pub(super) fn create(&self, record: &Value) -> Outcome {
        let name = self.kind.names().0;
        self.write(&format!("acl/{name}"), record, &format!("Failed to create new {name}"))
    }

    pub(super) fn update(&self, id: &str, record: &Value) -> Outcome {
        let name = self.kind.names().0;
        self.write(&format!("acl/{name}/{id}"), record, &format!("Failed to update {name} {id}"))
    }

    pub(super) fn fetch(&self, id: &str) -> Result<Value, CommandError> {
        let name = self.kind.names().0;
        json(&body(self.client.get(&format!("acl/{name}/{id}"), &[]), &format!("Error reading {name} {id:?}"))?)
    }

    pub(super) fn read(&self, id: &str) -> Outcome {
        self.fetch(id).map(|record| self.shown(&record))
    }

    pub(super) fn list(&self) -> Outcome {
        self.all(self.kind).map(|all| self.shown(&all))
    }

    pub(super) fn delete(&self, id: &str) -> Outcome {
        let name = self.kind.names().0;
        body(self.client.delete(&format!("acl/{name}/{id}"), &[]), &format!("Error deleting {name} {id:?}"))?;
        Ok(format!("{:?} {id:?} deleted successfully", self.kind))
    }

    /// Sends a change, and returns the text of the record that the agent answers with.
    pub(super) fn write(&self, path: &str, record: &Value, failure: &str) -> Outcome {
        json(&self.put(path, record, failure)?).map(|record| self.shown(&record))
    }

    pub(super) fn put(&self, path: &str, value: &Value, failure: &str) -> Result<Bytes, CommandError> {
        body(self.client.put(path, &[], value.to_string()), failure)
    }

    /// Returns a token's own rules as those of a policy.
    pub(super) fn rules_of(&self, token: &str, is_secret: bool) -> Outcome {
        let failure = "Error retrieving the rules of the token";
        let accessor = match is_secret {
            true => print::text(
                &json(&body(self.client.get("acl/token/self", &[("token", token)]), failure)?)?,
                "AccessorID",
            ),
            false => self.whole_id(Kind::Token, token)?,
        };
        let rules = body(self.client.get(&format!("acl/rules/translate/{accessor}"), &[]), failure)?;
        Ok(String::from_utf8_lossy(&rules).into_owned())
    }

    /// Returns the ID that begins so.
    pub(super) fn whole_id(&self, kind: Kind, beginning: &str) -> Outcome {
        match (kind, beginning) {
            (_, "") => Err(CommandError(format!("The ID of a {} cannot be empty", kind.names().0))),
            (Kind::Token, "anonymous") => Ok(lictor_core::api::acl::ANONYMOUS_ACCESSOR.to_string()),
            (Kind::Policy, "global-management") => Ok(lictor_core::api::acl::GLOBAL_MANAGEMENT.to_string()),
            (_, id) if id.len() == ID_CHARS => Ok(id.to_owned()),
            _ => self.id_where(kind, beginning, |record| print::text(record, kind.names().2).starts_with(beginning)),
        }
    }

    fn id_where(&self, kind: Kind, sought: &str, fits: impl Fn(&Value) -> bool) -> Outcome {
        let (all, (name, _, id)) = (self.all(kind)?, kind.names());
        match print::items(&all).iter().filter(|record| fits(record)).collect::<Vec<_>>()[..] {
            [one] => Ok(print::text(one, id)),
            [] => Err(CommandError(format!("Error determining {name} ID: no such {name}: {sought}"))),
            _ => Err(CommandError(format!("Error determining {name} ID: more than one begins with {sought}"))),
        }
    }

    fn all(&self, kind: Kind) -> Result<Value, CommandError> {
        let (name, list, _) = kind.names();
        json(&body(self.client.get(&format!("acl/{list}"), &[]), &format!("Failed to retrieve the {name} list"))?)
    }

    fn shown(&self, value: &Value) -> String {
        if !self.is_json {
            return print::records(self.kind, value, self.has_meta);
        }
        let mut out = Serializer::with_formatter(Vec::new(), PrettyFormatter::with_indent(b"    "));
        value.serialize(&mut out).expect("JSON can be written to memory");
        printable_json(&String::from_utf8_lossy(&out.into_inner()))
    }
}

fn body(answer: Result<Answer, Error>, failure: &str) -> Result<Bytes, CommandError> {
    answer.and_then(Answer::ok).map_err(|error| CommandError(format!("{failure}: {error}")))
}

fn json(body: &[u8]) -> Result<Value, CommandError> {
    serde_json::from_slice(body).map_err(|error| CommandError(format!("The agent's answer is unreadable: {error}")))
}

/// Sets a field of a record, if its option is given.
pub(super) fn set(record: &mut Value, field: &str, value: Option<impl Into<Value>>) {
    if let Some(value) = value {
        record[field] = value.into();
    }
}
