//! `lictor kv import`: stores exported entries.

use std::ffi::OsString;
use std::time::Duration;

use hyper::{Method, StatusCode};
use lictor_api::kv_export;
use lictor_client::Op;

use super::{CommandError, normalized, put};
use crate::client::{self, Client};
use crate::hint;
use crate::line::one_line;

/// The maximum size of the imported data, in bytes.
const MAX_INPUT_BYTES: u64 = 1 << 30;

/// The first and the longest delay before a write is repeated.
const BACKOFF: (Duration, Duration) = (Duration::from_millis(25), Duration::from_secs(1));

/// The total delay for one key after which the import fails.
const RETRY_TIMEOUT: Duration = Duration::from_secs(60);

/// Imports entries that were exported with lictor kv export
#[derive(Debug, clap::Args)]
#[command(
    disable_help_flag = true,
    long_about = "Imports entries that were exported with lictor kv export. DATA is either the JSON itself, @file\n\
                  to read a file, or - to read standard input.\n\n    \
                  $ lictor kv import @config.json"
)]
pub(crate) struct Args {
    #[command(flatten)]
    client: client::Options,
    /// Key prefix under which the imported keys are stored.
    #[arg(long, value_name = "prefix", default_value = "")]
    prefix: String,
    /// JSON to import, @file, or - for standard input.
    data: Vec<OsString>,
}

pub(super) fn run(args: Args) -> Result<(), CommandError> {
    let number = args.data.len();
    let data = match <[OsString; 1]>::try_from(args.data) {
        Ok([data]) => put::value(data, MAX_INPUT_BYTES)?,
        Err(_) if number == 0 => return Err(CommandError::error("Missing DATA argument")),
        Err(_) => return Err(CommandError::error(format!("Too many arguments (expected 1, got {number})"))),
    };
    let entries = kv_export::parse(&data).map_err(|why| CommandError(format!("Cannot unmarshal data: {why}")))?;
    // An invalid value must stop the import before its first write.
    let values = entries.iter().map(decoded_value).collect::<Result<Vec<_>, _>>()?;
    let failed = |error: client::Error| CommandError(format!("Error connecting to Lictor agent: {error}"));
    let client = Client::new(args.client).map_err(failed)?;
    if entries.is_empty() {
        hint::hint("Nothing was imported: the list of entries is empty.");
    }
    let notice = std::sync::Once::new();
    let pause = |delay| {
        notice
            .call_once(|| hint::hint("The agent is busy or limits the rate of writes. The import waits and retries."));
        std::thread::sleep(delay);
    };
    for (entry, value) in entries.iter().zip(values) {
        let key = entry.key_below(&normalized(&args.prefix));
        let written = retry_while_busy(|| store(&client, &key, entry.flags, &value), pause);
        let key = one_line(&key);
        written.map_err(|error| CommandError::error(format!("Failed writing data for key {key}: {error}")))?;
        say!("Imported: {key}");
    }
    Ok(())
}

fn decoded_value(entry: &kv_export::Exported) -> Result<Vec<u8>, CommandError> {
    let invalid = |error| format!("base 64 decoding value for key {}: {error}", one_line(&entry.key));
    entry.decoded_value().map_err(|error| CommandError::error(invalid(error)))
}

/// Repeats `write` while the agent rejects it because of a rate limit or overload, for at most [`RETRY_TIMEOUT`].
fn retry_while_busy(
    mut write: impl FnMut() -> Result<(), client::Error>,
    mut pause: impl FnMut(Duration),
) -> Result<(), client::Error> {
    let (mut delay, longest) = BACKOFF;
    let mut waited = Duration::ZERO;
    loop {
        match write() {
            Err(client::Error::Status {
                status: StatusCode::TOO_MANY_REQUESTS | StatusCode::SERVICE_UNAVAILABLE,
                ..
            }) if waited < RETRY_TIMEOUT => pause(delay),
            result => return result,
        }
        waited += delay;
        delay = longest.min(delay * 2);
    }
}

/// Stores an entry without normalizing its key. A very long key, or one such as `a//b`, cannot be expressed in a URL,
/// so it is written with a transaction.
fn store(client: &Client, key: &str, flags: u64, value: &[u8]) -> Result<(), client::Error> {
    if normalized(key) == key {
        match client.call(|api| async move { Ok(api.kv().put(key, value).flags(flags).await) })? {
            // The client or the agent has refused the URL, so nothing was written.
            Err(
                lictor_client::Error::Invalid(_)
                | lictor_client::Error::Status { status: StatusCode::URI_TOO_LONG, .. },
            ) => {}
            written => return Ok(written.map(drop)?),
        }
    }
    // Use the untyped request, because it reports a rollback as an error that contains the agent's response.
    let request = client.api().request(Method::PUT, "txn").json(&[Op::set(key, value).flags(flags)]);
    client.call(|_| async { request.send().await?.ok() }).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_rate_limits_are_retried_and_not_forever() {
        for (status, failures, expected) in
            [(429, 8, (true, 3)), (503, 8, (true, 3)), (403, 1, (false, 0)), (429, 999, (false, 60))]
        {
            let status = StatusCode::from_u16(status).unwrap();
            let mut errors = (0..failures).map(|_| client::Error::Status { status, text: String::new() });
            let mut waited = Duration::ZERO;
            let result = retry_while_busy(|| errors.next().map_or(Ok(()), Err), |delay| waited += delay);
            assert_eq!((result.is_ok(), waited.as_secs()), expected, "{status}");
        }
    }
}
