//! `lictor login` and `lictor logout`: exchange a JWT for an ACL token, and delete that token.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use lictor_core::{jwt, log_text, text_file};
use lictor_runtime::{NewFile, create_directories};

use crate::acl::key_and_value;
use crate::client::{Client, Error, Options, go_file_reason};
use crate::error::{self, CommandError};
use crate::hint;
use crate::line::printable;

/// Exchanges a JWT for an ACL token
#[derive(Debug, clap::Args)]
#[command(
    disable_help_flag = true,
    long_about = "Exchanges a JWT for a new ACL token, and writes the token to a file. The binding rules of the auth\n\
                  method determine the token's permissions. Delete the token with `lictor logout`.\n\n    \
                  $ lictor login -method=ci -bearer-token-file=ci.jwt -token-sink-file=ci.token"
)]
pub(crate) struct LoginArgs {
    #[command(flatten)]
    client: Options,
    /// File that contains the JWT, or - for standard input.
    #[arg(long, value_name = "path")]
    bearer_token_file: PathBuf,
    /// Text to add to the token's description. Can be specified multiple times.
    #[arg(long, value_name = "key=value", value_parser = key_and_value)]
    meta: Vec<(String, String)>,
    /// Name of the auth method.
    #[arg(long, value_name = "name")]
    method: String,
    /// File to which the token's secret ID is written. The file is replaced atomically, and only its owner can read it.
    #[arg(long, value_name = "path")]
    token_sink_file: PathBuf,
    /// Type of the auth method. Every type is treated like jwt, except oidc, which is not supported.
    #[arg(long = "type", value_name = "type")]
    kind: Option<String>,
}

/// Deletes an ACL token that came from a login
#[derive(Debug, clap::Args)]
#[command(
    disable_help_flag = true,
    long_about = "Deletes the ACL token that the command uses. The token must come from `lictor login`.\n\n    \
                  $ lictor logout -token-file=ci.token"
)]
pub(crate) struct LogoutArgs {
    #[command(flatten)]
    client: Options,
}

pub(crate) fn login(args: LoginArgs) -> ExitCode {
    error::status(log_in(args))
}

pub(crate) fn logout(args: LogoutArgs) -> ExitCode {
    let done = Client::new(args.client).and_then(|client| client.call(|api| api.acl().logout()));
    error::status(done.map_err(|error| failed("Error destroying token", &error)))
}

fn failed(what: &str, error: &Error) -> CommandError {
    CommandError(printable(&format!("{what}: {error}")))
}

fn log_in(args: LoginArgs) -> Result<(), CommandError> {
    if args.kind.as_deref() == Some("oidc") {
        return Err(CommandError(
            "Login through a browser (-type=oidc) is not supported: get a JWT from the provider, and use an auth \
             method of the type jwt"
                .to_owned(),
        ));
    }
    let jwt = read_jwt(&args.bearer_token_file)?;
    let sink_error = |error: io::Error| {
        let (path, reason) = (args.token_sink_file.display(), go_file_reason(&error));
        CommandError(format!("Error writing token to file sink {path}: {reason}"))
    };
    // Prepare the file first, so that an unusable path does not leave an orphaned token.
    let sink = prepare_sink(&args.token_sink_file).map_err(sink_error)?;
    let login_error = |error: Error| failed("Error logging in", &error);
    let client = Client::without_token(args.client).map_err(login_error)?;
    let meta = args.meta.into_iter().collect();
    let token = client.call(|api| api.acl().login(&args.method, &jwt, &meta)).map_err(login_error)?;
    let secret = token.secret_id.unwrap_or_default();
    if let Err(error) = sink.write(&secret) {
        let owner = client.api().clone().with_token(secret);
        if client.call(|_| owner.acl().logout()).is_err() {
            let accessor = token.accessor_id.unwrap_or_default();
            hint::always(format!(
                "the new token could not be saved or deleted, and is still valid. To delete it, run `lictor acl token \
                 delete -id={accessor}`"
            ));
        }
        return Err(sink_error(error));
    }
    let expiry = token.expiration_time.map_or_else(|| "does not expire".to_owned(), |at| format!("expires at {at}"));
    hint::hint(format!("logged in. The token {expiry}. Use it with -token-file={}", args.token_sink_file.display()));
    Ok(())
}

fn read_jwt(path: &Path) -> Result<String, CommandError> {
    // Allow extra space, because the file may be in UTF-16 and may have whitespace around the JWT.
    let limit = 4 * jwt::MAX_JWT_BYTES as u64;
    // The option may hold the JWT itself by mistake.
    let name = log_text::redact(&path.to_string_lossy(), &[]).into_owned();
    let failed = |why: String| CommandError(format!("Error reading bearer token file {name}: {why}"));
    let bytes = if path == Path::new("-") {
        lictor_runtime::read_all(io::stdin().lock(), limit)
    } else {
        lictor_runtime::read_file(path, limit)
    };
    let jwt = text_file::token(&bytes.map_err(|error| failed(go_file_reason(&error)))?).map_err(failed)?;
    if jwt.is_empty() {
        return Err(CommandError(format!("No bearer token found in {}", path.display())));
    }
    Ok(jwt)
}

/// Starts the token file, and creates any missing directories. If `path` is a symbolic link, the token will replace the
/// link's target, not the link itself.
fn prepare_sink(path: &Path) -> io::Result<NewFile> {
    let target = match fs::metadata(path) {
        Ok(existing) if existing.is_file() => fs::canonicalize(path)?,
        Ok(_) => return Err(io::Error::other("it is not a regular file")),
        Err(_) => std::path::absolute(path)?,
    };
    create_directories(target.parent().unwrap_or(Path::new("/")))?;
    NewFile::create(&target, 0o600)
}
