//! Runs Docker checks through the Docker Engine API. A check creates and starts an exec instance in the container. It
//! then reads the command's output to the end, and queries the exit code.
//!
//! The API cannot kill a command. When a check times out, the runner stops reading and the command keeps running.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use hyper::Method;
use hyper::header::{self, HeaderValue};
use lictor_core::check_run::Command;
use lictor_core::io::CheckResult;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use rustls::ClientConfig;
use serde_json::{Value, json};
use tokio::net::UnixStream;

use super::exchange::{Answer, Stream, exchange};
use super::http::handshake;
use super::tail::Tail;
use super::tcp;
use crate::error::describe;
use crate::resolve::Resolver;
use crate::task_tracker::TaskTracker;
use crate::tls::{Files, Material};

/// The Docker daemon's socket, unless `DOCKER_HOST` overrides it.
const SOCKET: &str = "/var/run/docker.sock";

/// The shell that runs a command line if the check does not specify one.
const SHELL: &str = "/bin/sh";

/// The maximum size of a response from the Docker daemon. Does not apply to a command's output.
const ANSWER_BYTES: usize = 64 << 10;

/// The interval for polling the daemon for a command's exit code. Polling starts when the command's output has ended.
const EXIT_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// A client for the Docker Engine API. Cloning is cheap.
#[derive(Clone)]
pub(super) struct Docker {
    tasks: TaskTracker,
    resolver: Resolver,
    endpoint: Arc<Result<Endpoint, String>>,
    /// The TLS configuration, if the connection to the daemon uses TLS.
    tls: Option<Arc<ClientConfig>>,
    /// The API version, such as `1.44`. If `None`, the client uses the newest version that the daemon supports.
    version: Option<String>,
}

/// The address of the Docker daemon.
#[derive(Debug, PartialEq)]
enum Endpoint {
    Unix(PathBuf),
    Tcp(String, u16),
}

impl Docker {
    /// Creates a client for the daemon at `DOCKER_HOST`, or for the local daemon if that variable is unset.
    /// `DOCKER_TLS_VERIFY` enables TLS with the certificates in `DOCKER_CERT_PATH`. `DOCKER_API_VERSION` selects the
    /// API version.
    pub(super) fn from_env(tasks: TaskTracker, resolver: Resolver) -> Self {
        let variable = |name| std::env::var(name).unwrap_or_default();
        let (host, version) = (variable("DOCKER_HOST"), variable("DOCKER_API_VERSION"));
        let mut endpoint = endpoint(&host);
        let mut tls = None;
        if !variable("DOCKER_TLS_VERIFY").is_empty() {
            match certificates(&variable("DOCKER_CERT_PATH"), &variable("HOME")) {
                Ok(config) => tls = Some(config),
                Err(why) => endpoint = endpoint.and(Err(why)),
            }
        }
        let version = Some(version.trim_start_matches('v').to_owned()).filter(|version| !version.is_empty());
        Self { tasks, resolver, endpoint: Arc::new(endpoint), tls, version }
    }

    /// Runs a command in a container. Dropping the future leaves the command's output in `tail`.
    pub(super) async fn run(&self, container: &str, command: &Command, shell: &str, tail: &mut Tail) -> CheckResult {
        let shell = if shell.is_empty() { SHELL } else { shell };
        let words = match command {
            Command::Shell(line) => vec![shell, "-c", line],
            Command::Program(words) => words.iter().map(String::as_str).collect(),
        };
        self.try_run(container, &words, tail).await.unwrap_or_else(|reason| CheckResult::Failed { reason })
    }

    async fn try_run(&self, container: &str, words: &[&str], tail: &mut Tail) -> Result<CheckResult, String> {
        let failed = |doing: &'static str| move |error| format!("Unable to {doing} Exec, error: {error}");
        let command = json!({
            "AttachStdin": false, "AttachStdout": true, "AttachStderr": true, "Tty": false, "Cmd": words,
        });
        let base = self.base().await.map_err(failed("create"))?;
        let path = format!("{base}/containers/{}/exec", escaped(container));
        let created = self.ask(Method::POST, &path, Some(&command)).await;
        let created = parsed(created.map_err(failed("create"))?).await.map_err(failed("create"))?;
        let id = created["Id"].as_str().ok_or_else(|| failed("create")("the response has no exec ID".to_owned()))?;
        let id = escaped(id);

        let how = json!({ "Detach": false, "Tty": false });
        let started = self.ask(Method::POST, &format!("{base}/exec/{id}/start"), Some(&how)).await;
        let mut started = started.map_err(failed("start"))?;
        let mut demux = Demux::default();
        let read = started.read(|chunk| {
            demux.feed(chunk, tail);
            true
        });
        read.await.map_err(failed("start"))?;
        drop(started);

        loop {
            let state =
                self.ask(Method::GET, &format!("{base}/exec/{id}/json"), None).await.map_err(failed("inspect"))?;
            let state = parsed(state).await.map_err(failed("inspect"))?;
            match (&state["Running"], state["ExitCode"].as_i64()) {
                (Value::Bool(true), _) => tokio::time::sleep(EXIT_POLL_INTERVAL).await,
                (_, Some(code)) => return Ok(std::mem::take(tail).exited(i32::try_from(code).ok())),
                (_, None) => return Err(failed("inspect")("the response has no exit code".to_owned())),
            }
        }
    }

    /// Returns the version prefix for API paths, such as `/v1.44`. If no version is configured, queries the daemon for
    /// the newest version that it supports. The prefix is empty if the daemon reports no version.
    async fn base(&self) -> Result<String, String> {
        let version = match &self.version {
            Some(version) => Some(version.clone()),
            None => {
                let answer = self.ask(Method::GET, "/_ping", None).await?;
                let version = answer.head.headers.get("api-version");
                version.and_then(|version| version.to_str().ok()).map(str::to_owned)
            }
        };
        Ok(version.map_or_default(|version| format!("/v{version}")))
    }

    /// Sends a request and waits for the response headers. Fails unless the status is 2xx.
    async fn ask(&self, method: Method, path: &str, body: Option<&Value>) -> Result<Answer, String> {
        let mut request = hyper::Request::new(Bytes::new());
        *request.method_mut() = method;
        *request.uri_mut() = path.parse().map_err(|error| format!("{path:?}: {error}"))?;
        if let Some(body) = body {
            *request.body_mut() = body.to_string().into();
            request.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static("application/json"));
        }
        request.headers_mut().insert(header::HOST, HeaderValue::from_static("docker"));
        request.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
        let stream = self.connect().await?;
        let mut answer = exchange(&self.tasks, stream, request, &[]).await?;
        let status = answer.head.status;
        if status.is_success() {
            return Ok(answer);
        }
        let body = answer.read_up_to(ANSWER_BYTES).await.unwrap_or_default();
        let why = serde_json::from_slice::<Value>(&body).ok();
        let why = why.and_then(|why| Some(why["message"].as_str()?.to_owned()));
        Err(why.unwrap_or_else(|| format!("{status}: {}", String::from_utf8_lossy(&body).trim())))
    }

    async fn connect(&self) -> Result<Box<dyn Stream>, String> {
        match &*self.endpoint {
            Ok(Endpoint::Unix(path)) => {
                let stream = UnixStream::connect(path).await;
                let stream = stream.map_err(|error| format!("dial unix {}: {}", path.display(), describe(&error)))?;
                Ok(Box::new(stream))
            }
            Ok(Endpoint::Tcp(host, port)) => {
                let stream = tcp::connect(&self.resolver, host, *port).await?;
                match &self.tls {
                    None => Ok(Box::new(stream)),
                    Some(tls) => Ok(Box::new(handshake(tls.clone(), stream, host.clone()).await?)),
                }
            }
            Err(why) => Err(why.clone()),
        }
    }
}

/// Loads the TLS certificates for connecting to the daemon. The files in `directory` must have Docker's standard names.
/// If `directory` is empty, the `.docker` directory under `home` is used.
fn certificates(directory: &str, home: &str) -> Result<Arc<ClientConfig>, String> {
    let directory = if directory.is_empty() { Path::new(home).join(".docker") } else { directory.into() };
    let file = |name: &str| Some(directory.join(name)).filter(|file| file.exists());
    let (ca_file, cert_file, key_file) = (file("ca.pem"), file("cert.pem"), file("key.pem"));
    let material = Material::load(&Files { ca_file, cert_file, key_file, ..Files::default() });
    Ok(material.map_err(|error| format!("DOCKER_CERT_PATH: {error}"))?.client())
}

/// Parses `DOCKER_HOST`.
fn endpoint(host: &str) -> Result<Endpoint, String> {
    if host.is_empty() {
        return Ok(Endpoint::Unix(SOCKET.into()));
    }
    if let Some(path) = host.strip_prefix("unix://") {
        return Ok(Endpoint::Unix(path.into()));
    }
    let address = host.strip_prefix("tcp://").and_then(|address| address.trim_end_matches('/').rsplit_once(':'));
    let (name, port) =
        address.ok_or_else(|| format!("DOCKER_HOST must be unix://PATH or tcp://HOST:PORT, not {host:?}"))?;
    let port = port.parse().map_err(|_| format!("DOCKER_HOST does not have a valid port: {host:?}"))?;
    Ok(Endpoint::Tcp(name.trim_start_matches('[').trim_end_matches(']').to_owned(), port))
}

fn escaped(part: &str) -> String {
    utf8_percent_encode(part, NON_ALPHANUMERIC).to_string()
}

async fn parsed(mut answer: Answer) -> Result<Value, String> {
    let body = answer.read_up_to(ANSWER_BYTES).await?;
    serde_json::from_slice(&body).map_err(|error| format!("Docker's response is not valid JSON: {error}"))
}

/// Decodes the multiplexed stream in which Docker sends a command's stdout and stderr. Each chunk has an eight-byte
/// header. The header identifies the output stream, and its last four bytes hold the chunk's length.
#[derive(Debug, Default)]
struct Demux {
    head: Vec<u8>,
    left: usize,
}

impl Demux {
    const HEAD: usize = 8;

    fn feed(&mut self, mut bytes: &[u8], tail: &mut Tail) {
        while !bytes.is_empty() {
            let wanted = if self.left > 0 { self.left } else { Self::HEAD - self.head.len() };
            let (chunk, rest) = bytes.split_at(wanted.min(bytes.len()));
            bytes = rest;
            if self.left > 0 {
                tail.push(chunk);
                self.left -= chunk.len();
                continue;
            }
            self.head.extend_from_slice(chunk);
            if let Some(length) = self.head[..].last_chunk().filter(|_| self.head.len() == Self::HEAD) {
                self.left = u32::from_be_bytes(*length) as usize;
                self.head.clear();
            }
        }
    }
}

#[cfg(test)]
mod tests;
