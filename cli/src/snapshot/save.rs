//! `lictor snapshot save`: downloads a snapshot archive, verifies it and writes it to a file or standard output.

use std::ffi::{OsStr, OsString};
use std::fs;
use std::io::{self, BufReader, IsTerminal as _, Seek as _, Write as _};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use lictor_archive as archive;
use lictor_runtime::NewFile;
use serde_json::Value;

use super::{decode, file_error, only_file};
use crate::client::{self, Client, Error, Options};
use crate::error::{self, CommandError};

/// The values of `-append-filename`, in the order in which they appear in the file name.
const NAME_PARTS: [&str; 4] = ["version", "dc", "node", "status"];

/// Saves a snapshot of the cluster's state
#[derive(Debug, clap::Args)]
#[command(
    disable_help_flag = true,
    long_about = "Saves a snapshot of the cluster's state to a file. An existing file is replaced only after the\n\
                  new snapshot is complete and verified. With - as the file name, the verified snapshot is written\n\
                  to standard output.\n\n    \
                  $ lictor snapshot save backup.snap\n    \
                  $ lictor snapshot save -stale backup.snap\n    \
                  $ lictor snapshot save -format=consul moving-out.snap"
)]
pub(crate) struct Args {
    #[command(flatten)]
    client: Options,
    /// Facts about the agent to add to the file name, before its extension: a comma-separated list of version, dc,
    /// node and status (leader or follower).
    #[arg(long, value_name = "list", value_delimiter = ',', value_parser = NAME_PARTS)]
    append_filename: Vec<String>,
    /// Format of the file: lictor, or consul for a snapshot that Consul can restore. A snapshot of a Consul cluster is
    /// always saved in Consul's format.
    #[arg(long, value_name = "format", default_value = "lictor")]
    format: String,
    /// Snapshot file, or - for standard output.
    file: Vec<OsString>,
}

pub(super) fn run(args: Args) -> ExitCode {
    error::status(save(args))
}

fn save(args: Args) -> Result<(), CommandError> {
    let is_for_consul = match &*args.format {
        "lictor" | "" => false,
        "consul" => true,
        other => return Err(CommandError(format!("Unknown format {other:?}: use lictor or consul"))),
    };
    let mut name = only_file(args.file)?;
    let client = Client::new(args.client).map_err(|error| not_saved(&error))?;
    if name == "-" && !args.append_filename.is_empty() {
        return Err(CommandError::error("-append-filename needs a file name instead of -"));
    }
    if name == "-" {
        return save_to_stdout(&client, is_for_consul);
    }

    if !args.append_filename.is_empty() {
        let agent: Value = client.call(|api| api.query("agent/self")).map_err(|error| not_saved(&error))?;
        name = with_parts(&name, &args.append_filename, &agent);
    }
    let name = target(&name)?;
    let (partial, meta) = download(&client, &name, is_for_consul)?;
    partial.0.commit().map_err(|error| CommandError(format!("Error writing snapshot file: {error}")))?;
    say!("Saved and verified snapshot to index {}", meta.index);
    Ok(())
}

fn not_saved(error: &Error) -> CommandError {
    CommandError(format!("Error saving snapshot: {error}"))
}

/// Inserts the `wanted` facts from the response of `/v1/agent/self` before the extension of a file name.
fn with_parts(name: &OsStr, wanted: &[String], agent: &Value) -> OsString {
    let path = Path::new(name);
    let config = |key: &str| agent["Config"][key].as_str().unwrap_or_default().replace('/', "_");
    let mut extended = path.with_extension("").into_os_string();
    for part in NAME_PARTS.into_iter().filter(|part| wanted.iter().any(|given| given == part)) {
        extended.push("-");
        extended.push(match part {
            "version" => config("Version"),
            "dc" => config("Datacenter"),
            "node" => config("NodeName"),
            _ if agent["Stats"]["consul"]["leader"] == "true" => "leader".to_owned(),
            _ => "follower".to_owned(),
        });
    }

    if let Some(extension) = path.extension() {
        extended.push(".");
        extended.push(extension);
    }
    extended
}

/// Writes a snapshot to standard output. The snapshot is first stored in a temporary file, so that it can be verified
/// before it is written.
fn save_to_stdout(client: &Client, is_for_consul: bool) -> Result<(), CommandError> {
    let failed = |why: String| CommandError(format!("Error writing snapshot to standard output: {why}"));
    if io::stdout().is_terminal() {
        return Err(failed(
            "cannot write binary data to a terminal. Redirect the output, or specify a file name".to_owned(),
        ));
    }
    let directory =
        tempfile::tempdir().map_err(|error| failed(format!("{error}. Set TMPDIR to a writable directory")))?;
    let (partial, meta) = download(client, directory.path().join("snapshot").as_os_str(), is_for_consul)?;
    // Remove the directory early, so that nothing is left behind if the command is killed while it waits for the reader
    // of its output. The open file stays readable.
    drop(directory);
    let (mut file, mut out) = (partial.0.file(), io::stdout().lock());
    // A closed pipe is an error here, because the backup is incomplete.
    let copied = file.rewind().and_then(|()| io::copy(&mut file, &mut out)).and_then(|_| out.flush());
    copied.map_err(|error| failed(error.to_string()))?;
    complain!("Saved and verified snapshot to index {}", meta.index);
    Ok(())
}

/// Downloads a snapshot to a temporary file next to `name`, and verifies it.
fn download(client: &Client, name: &OsStr, is_for_consul: bool) -> Result<(PartialFile, archive::Meta), CommandError> {
    let mut partial = PartialFile::create_beside(name)?;
    let download = async { client::copy(client.api().operator().save_snapshot().await?, &mut partial.0.file()).await };
    client::runtime().and_then(|runtime| runtime.block_on(download)).map_err(|error| not_saved(&error))?;
    let meta = partial.verify().map_err(|error| CommandError(format!("Error verifying snapshot file: {error}")))?;
    if is_for_consul && !partial.is_from_consul() {
        let datacenter = client.datacenter().map_or_else(|| own_datacenter(client), str::to_owned);
        partial = partial.for_consul(name, &datacenter)?;
    }
    Ok((partial, meta))
}

/// Returns the agent's datacenter, which is the first entry in the agent's list of datacenters. Returns an empty string
/// if the request fails.
fn own_datacenter(client: &Client) -> String {
    client.call(|api| api.catalog().datacenters()).unwrap_or_default().into_iter().next().unwrap_or_default()
}

/// Returns the path of the file to write. If `name` is a symbolic link, returns its target, so that the link is not
/// replaced. Fails if `name` exists but is not a regular file, for example if it is a device.
fn target(name: &OsStr) -> Result<OsString, CommandError> {
    let refused = |why| CommandError(format!("Error creating snapshot file: open {}: {why}", name.display()));
    match fs::metadata(name) {
        Ok(there) if there.is_dir() => Err(refused("is a directory")),
        Ok(there) if there.is_file() => fs::canonicalize(name)
            .map(PathBuf::into_os_string)
            .map_err(|error| CommandError(file_error("creating", name, &error))),
        Ok(_) => Err(refused("is not a regular file")),
        Err(_) => Ok(name.to_owned()),
    }
}

/// A snapshot file that does not have its final name yet.
struct PartialFile(NewFile);

impl PartialFile {
    /// Creates the file in the same directory as the final path `name`, so that a rename can move it into place.
    fn create_beside(name: &OsStr) -> Result<Self, CommandError> {
        let mut path = name.to_owned();
        path.push(format!(".unverified.{}", std::process::id()));
        // A snapshot contains the whole state of the cluster, including secrets.
        let file = NewFile::create_as(path.into(), Path::new(name), 0o600);
        file.map(Self).map_err(|error| CommandError(file_error("creating", name, &error)))
    }

    fn is_from_consul(&self) -> bool {
        self.0.file().rewind().is_ok() && archive::consul::is_one(BufReader::new(self.0.file()))
    }

    /// Verifies the archive on the disk.
    fn verify(&self) -> Result<archive::Meta, archive::Error> {
        let is_from_consul = self.is_from_consul();
        self.0.file().rewind().map_err(archive::Error::Io)?;
        if is_from_consul {
            return archive::read(BufReader::new(self.0.file()), u64::MAX, |_| Ok(()));
        }
        archive::verify(BufReader::new(self.0.file()), u64::MAX)
    }

    /// Converts this archive to Consul's format, in a new temporary file next to `name`.
    fn for_consul(self, name: &OsStr, datacenter: &str) -> Result<Self, CommandError> {
        let failed = |why: String| CommandError(format!("Error converting snapshot: {why}"));
        let snapshot = decode(self.0.file()).map_err(failed)?;
        drop(self);
        let converted = Self::create_beside(name)?;
        let directory = Path::new(name).parent().filter(|directory| !directory.as_os_str().is_empty());
        if let expiring @ 1.. = snapshot.store.expiring_keys().count() {
            complain!(
                "Warning: Consul's format has no key TTLs. If you restore this snapshot, the keys that had a TTL \
                 ({expiring} in total) will never expire."
            );
        }
        if snapshot.store.enrollment().is_some() {
            complain!(
                "Warning: Consul's format has no enrolled machines or CAs. If you bootstrap a cluster from this \
                 snapshot, no certificate will be renewed. The machines' tokens remain as ordinary tokens."
            );
        }
        let (contents, term) = (snapshot.store.contents(), snapshot.meta.position.term);
        for warning in archive::consul::export_warnings(&contents, datacenter) {
            complain!("Warning: {warning}.");
        }
        archive::consul::write(&contents, term, datacenter, directory.unwrap_or(Path::new(".")), converted.0.file())
            .map_err(|error| failed(error.to_string()))?;
        Ok(converted)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn links_are_followed_and_devices_refused() {
        let directory = tempfile::tempdir().unwrap();
        let at = |name: &str| directory.path().canonicalize().unwrap().join(name).into_os_string();
        fs::write(at("there"), "old").unwrap();
        std::os::unix::fs::symlink(at("there"), at("link")).unwrap();
        assert_eq!((target(&at("link")).unwrap(), target(&at("new")).unwrap()), (at("there"), at("new")));
        let refused = |name: &str| target(OsStr::new(name)).unwrap_err().0;
        assert_eq!(refused("/dev/null"), "Error creating snapshot file: open /dev/null: is not a regular file");
        assert_eq!(refused("/"), "Error creating snapshot file: open /: is a directory");
    }

    #[test]
    fn facts_about_the_agent_precede_the_extension() {
        let config = serde_json::json!({ "Version": "1.10.0", "Datacenter": "east", "NodeName": "s1" });
        let agent = serde_json::json!({ "Config": config, "Stats": { "consul": { "leader": "true" } } });
        let named = |name: &str, parts: &[&str]| {
            with_parts(OsStr::new(name), &parts.iter().map(|part| (*part).to_owned()).collect::<Vec<_>>(), &agent)
        };
        assert_eq!(named("a.d/b.snap", &["status", "node", "dc", "version"]), "a.d/b-1.10.0-east-s1-leader.snap");
        assert_eq!(named("a.d/b", &["dc"]), "a.d/b-east");
    }

    #[test]
    fn partial_file_is_persisted_or_removed() {
        let directory = tempfile::tempdir().unwrap();
        let name = directory.path().join("a.snap");
        let files =
            || fs::read_dir(directory.path()).unwrap().map(|entry| entry.unwrap().file_name()).collect::<Vec<_>>();
        let partial = PartialFile::create_beside(name.as_os_str()).unwrap();
        assert_eq!(files().len(), 1);
        drop(partial);
        assert!(files().is_empty());

        fs::write(&name, "old").unwrap();
        let partial = PartialFile::create_beside(name.as_os_str()).unwrap();
        partial.0.file().write_all(b"new").unwrap();
        assert!(partial.verify().is_err());
        partial.0.commit().unwrap();
        assert_eq!((files(), fs::read(&name).unwrap()), (vec![OsString::from("a.snap")], b"new".to_vec()));

        let nowhere = PartialFile::create_beside(OsStr::new("no/such/x.snap")).err().unwrap().0;
        assert_eq!(nowhere, "Error creating snapshot file: open no/such/x.snap: no such file or directory");
    }
}
