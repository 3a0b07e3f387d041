//! `lictor kv put`: stores values.

use std::ffi::{OsStr, OsString};
use std::io;
use std::os::unix::ffi::{OsStrExt as _, OsStringExt as _};
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use lictor_core::api::kv::parse_ttl;

use super::CommandError;
use crate::client::{Client, Error, Options, go_file_reason};
use crate::{flags, hint};

/// The maximum number of bytes that the command reads for a value. Agents enforce a much lower limit and report their
/// own error.
const MAX_INPUT_BYTES: u64 = 64 << 20;

/// Stores a value under a key
#[derive(Debug, clap::Args)]
#[command(
    disable_help_flag = true,
    long_about = "Stores a value under a key. DATA is either the value itself, @file to read a file, or - to read\n\
                  standard input. If DATA is omitted, the value is empty."
)]
pub(crate) struct Args {
    #[command(flatten)]
    client: Options,
    /// Acquire the lock on the key for the session given by -session.
    #[arg(long, conflicts_with_all = ["cas", "release"])]
    acquire: bool,
    /// Decode DATA from base64 before storing it.
    #[arg(long)]
    base64: bool,
    /// Store the value only if the key's modify index equals -modify-index.
    #[arg(long)]
    cas: bool,
    /// Unsigned integer to store with the value. Its meaning is up to the client.
    #[arg(long, value_name = "number", default_value_t = 0, value_parser = flags::number::<u64>)]
    flags: u64,
    /// Store the value only if the key does not exist yet.
    #[arg(long, conflicts_with_all = ["acquire", "cas", "release"])]
    if_absent: bool,
    /// Modify index for -cas. With 0, the value is stored only if the key does not exist.
    #[arg(long, value_name = "number", value_parser = flags::number::<u64>)]
    modify_index: Option<u64>,
    /// Release the lock on the key. The session given by -session must hold the lock.
    #[arg(long, conflicts_with = "cas")]
    release: bool,
    /// Session ID for -acquire and -release.
    #[arg(long, value_name = "id", default_value = "")]
    session: String,
    /// Delete the key after this time, such as 30s or 24h, plus a margin of 5 %. Without -ttl, the key does not expire,
    /// even if it previously had a TTL.
    #[arg(long, value_name = "duration", value_parser = parse_ttl)]
    ttl: Option<Duration>,
    /// Key, followed by its value, @file, or - for standard input.
    #[arg(value_names = ["KEY", "DATA"])]
    key_data: Vec<OsString>,
}

pub(super) fn run(mut args: Args) -> Result<(), CommandError> {
    let (key, value) = key_and_value(std::mem::take(&mut args.key_data))?;
    let value = if args.base64 { decoded(&value)? } else { value };
    if (args.acquire || args.release) && args.session.is_empty() {
        return Err(CommandError::error("Missing -session (required with -acquire and -release)"));
    }
    if args.cas && args.modify_index.is_none() {
        hint::hint("To write a key only if it does not exist yet, use -if-absent.");
        return Err(CommandError("Must specify -modify-index with -cas!".to_owned()));
    }
    if !args.cas && args.modify_index.is_some() {
        return Err(CommandError("Cannot specify -modify-index without -cas!".to_owned()));
    }
    let failed = |error: Error| match args.cas {
        true => CommandError::error(format!("Did not write to {key}: {error}")),
        false => CommandError::error(format!("Failed writing data: {error}")),
    };
    if key.starts_with('/') {
        let wrong = format!("Invalid key. Key must not begin with a '/': {key}");
        return Err(failed(Error::Unsupported(wrong)));
    }
    let client = Client::new(args.client).map_err(failed)?;
    let key = super::normalized(&key);
    let put = client.api().kv().put(&key, value);
    let put = match (args.cas, args.acquire, args.release) {
        (true, ..) => put.cas(args.modify_index.unwrap_or_default()),
        (false, true, _) => put.acquire(&args.session),
        (false, false, true) => put.release(&args.session),
        (false, false, false) if args.if_absent => put.cas(0),
        (false, false, false) => put,
    };
    let put = if let Some(ttl) = args.ttl { put.ttl(ttl) } else { put };
    let done = client.call(|_| put.flags(args.flags)).map_err(failed)?;
    let done_or = |why: String| if done { Ok(()) } else { Err(CommandError::error(why)) };
    let what = match (args.cas, args.acquire, args.release) {
        (true, ..) => done_or(format!("Did not write to {key}: CAS failed")).map(|()| "Data written to"),
        (false, true, _) => done_or("Did not acquire lock".to_owned()).map(|()| "Lock acquired on"),
        (false, false, true) => done_or("Did not release lock".to_owned()).map(|()| "Lock released on"),
        (false, false, false) if args.if_absent => {
            done_or(format!("Did not write to {key}: the key already exists")).map(|()| "Data written to")
        }
        (false, false, false) => done_or(format!("Did not write to {key}")).map(|()| "Data written to"),
    }?;
    say!("Success! {what}: {key}");
    Ok(())
}

/// Decodes base64, ignoring line breaks and other whitespace.
fn decoded(data: &[u8]) -> Result<Vec<u8>, CommandError> {
    let invalid = |why: String| CommandError::error(format!("Cannot base 64 decode data: {why}"));
    let mut text = lictor_core::text_file::decode(data).map_err(invalid)?;
    text.retain(|c| !c.is_ascii_whitespace());
    STANDARD.decode(text).map_err(|error| invalid(error.to_string()))
}

/// Parses the positional arguments into a key and a value.
fn key_and_value(args: Vec<OsString>) -> Result<(String, Vec<u8>), CommandError> {
    let number = args.len();
    let mut args = args.into_iter();
    let (key, data) = match (args.next(), args.next(), args.next()) {
        (Some(key), data, None) => (key, data.unwrap_or_default()),
        (None, ..) => return Err(CommandError::error("Missing KEY argument")),
        _ => return Err(CommandError::error(format!("Too many arguments (expected 1 or 2, got {number})"))),
    };
    let key = key.into_string().map_err(|key| CommandError::error(format!("The key {key:?} is not valid UTF-8")))?;
    Ok((key, value(data, MAX_INPUT_BYTES)?))
}

/// Resolves an argument to bytes: `@FILE` reads a file, `-` reads standard input, and any other value is used as is.
/// Fails if the file or standard input exceeds `limit` bytes.
pub(crate) fn value(data: OsString, limit: u64) -> Result<Vec<u8>, CommandError> {
    if data == "-" {
        return lictor_runtime::read_all(io::stdin().lock(), limit)
            .map_err(|error| CommandError::error(format!("Failed to read stdin: {error}")));
    }
    match data.as_bytes().strip_prefix(b"@") {
        Some(file) => read_file(OsStr::from_bytes(file), limit),
        None => Ok(data.into_vec()),
    }
}

fn read_file(name: &OsStr, limit: u64) -> Result<Vec<u8>, CommandError> {
    lictor_runtime::read_file(name.as_ref(), limit).map_err(|error| {
        let reason = go_file_reason(&error);
        CommandError::error(format!("Failed to read file: open {}: {reason}", name.display()))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn words(args: &[&str]) -> Result<(String, Vec<u8>), CommandError> {
        key_and_value(args.iter().map(OsString::from).collect())
    }

    #[test]
    fn data_is_text_or_a_file() {
        assert_eq!(words(&["k"]).unwrap(), ("k".into(), Vec::new()));
        assert_eq!(words(&["k", "-5"]).unwrap().1, b"-5");
        assert_eq!(words(&["k", "\\@x"]).unwrap().1, b"\\@x");
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), b"\xff\0").unwrap();
        assert_eq!(words(&["k", &format!("@{}", file.path().display())]).unwrap().1, b"\xff\0");
        assert_eq!(
            words(&["k", "@nosuch-file"]).unwrap_err().0,
            "Error! Failed to read file: open nosuch-file: no such file or directory"
        );
    }

    #[test]
    fn arguments_are_a_key_and_at_most_one_value() {
        assert_eq!(words(&[]).unwrap_err().0, "Error! Missing KEY argument");
        assert_eq!(words(&["a", "b", "c"]).unwrap_err().0, "Error! Too many arguments (expected 1 or 2, got 3)");
    }
}
