//! Small HTTP client with one connection per request.

mod connection;
mod error;
mod options;
mod process;

use std::io::{self, Read, Write};
use std::path::Path;
use std::pin::Pin;
use std::task::{Context, Poll};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use connection::{Stream, Target, dial};
pub use error::Error;
use http_body_util::{BodyExt as _, Full};
use hyper::body::{Body, Frame, Incoming};
use hyper::header::{AUTHORIZATION, CONNECTION, CONTENT_LENGTH, HOST};
use hyper::{HeaderMap, Method, Request, StatusCode};
use hyper_util::rt::TokioIo;
use lictor_http::Connector;
pub use lictor_http::parse::go_boolean;
pub use options::{Agent, AgentOptions, Options};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
pub use process::{Runtime, not_ignored};
use rustix::process::Signal;
use tokio::net::TcpStream;
use tokio::task::JoinSet;

/// Default address of the agent.
const DEFAULT_ADDRESS: &str = "127.0.0.1:8500";
/// Most bytes of a file with a token.
const LONGEST_TOKEN: u64 = 1 << 20;
/// Size of the pieces in which a file is sent.
const PIECE: usize = 64 << 10;

/// Characters that are escaped in names and values of a query.
const QUERY: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.').remove(b'~');

/// Address and credentials for requests to an agent.
#[derive(Debug)]
pub struct Client {
    target: Target,
    token: Option<String>,
    basic_auth: Option<String>,
    datacenter: String,
    stale: bool,
    /// Address of the RPC protocol of older commands. It is tried only if the agent cannot be reached by HTTP.
    rpc: Option<String>,
}

/// Response whose body is still to come.
struct Opened {
    status: StatusCode,
    index: Option<u64>,
    incoming: Incoming,
    /// Ends with the response, also when the request is cancelled.
    _connection: JoinSet<hyper::Result<()>>,
}

/// Response of an agent.
#[derive(Debug)]
pub struct Answer {
    /// Status code.
    pub status: StatusCode,
    /// Value of `X-Consul-Index`.
    pub index: Option<u64>,
    /// Body; empty if it was written elsewhere.
    pub body: Bytes,
}

/// Request body that is read while it is sent. The file blocks nothing else, because nothing else runs meanwhile.
struct Upload<R>(R);

impl<R: Read + Unpin> Body for Upload<R> {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(mut self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Option<io::Result<Frame<Bytes>>>> {
        let mut piece = vec![0; PIECE];
        Poll::Ready(match self.0.read(&mut piece) {
            Ok(0) => None,
            Ok(length) => {
                piece.truncate(length);
                Some(Ok(Frame::data(piece.into())))
            }
            Err(error) => Some(Err(error)),
        })
    }
}

impl Answer {
    /// Returns the body if the status is 200, and otherwise an error with the agent's message.
    pub fn ok(self) -> Result<Bytes, Error> {
        if self.status == StatusCode::OK {
            return Ok(self.body);
        }
        let text = String::from_utf8_lossy(&self.body).trim_end().to_owned();
        Err(Error::Status { status: self.status, text })
    }

    /// Returns the body if the status is 200, and `None` if it is 404. Other errors contain the status alone, as in
    /// Consul's client for reads, unless they say what is wrong with the request.
    pub fn found(self) -> Result<Option<Bytes>, Error> {
        match self.status {
            StatusCode::NOT_FOUND => Ok(None),
            StatusCode::OK | StatusCode::BAD_REQUEST => self.ok().map(Some),
            status => Err(Error::Status { status, text: String::new() }),
        }
    }
}

impl Client {
    /// Makes a client from the options, the environment and the defaults, in this order.
    pub fn new(options: Options) -> Result<Self, Error> {
        Self::with_environment(options, options::variable)
    }

    /// Makes a client for a command that concerns the agent itself.
    pub fn of_agent(options: AgentOptions) -> Result<Self, Error> {
        Self::of_agent_with(options, options::variable)
    }

    fn of_agent_with(options: AgentOptions, variable: impl Fn(&str) -> Option<String>) -> Result<Self, Error> {
        let AgentOptions { agent, rpc_addr } = options;
        let rpc = non_empty(rpc_addr).or_else(|| variable("CONSUL_RPC_ADDR"));
        let host = rpc.as_deref().and_then(|rpc| rpc.rsplit_once(':')).map(|(host, _)| host.to_owned());
        let http_addr = non_empty(agent.http_addr).or_else(|| variable("CONSUL_HTTP_ADDR")).or(host);
        let options = Options::from(Agent { http_addr, ..agent });
        Ok(Self { rpc, ..Self::with_environment(options, variable)? })
    }

    fn with_environment(options: Options, variable: impl Fn(&str) -> Option<String>) -> Result<Self, Error> {
        let Options { agent, datacenter, stale } = options;
        let tls = agent.tls(&variable)?;
        let Agent { http_addr, token, token_file, .. } = agent;
        let address = non_empty(http_addr).or_else(|| variable("CONSUL_HTTP_ADDR"));
        let address = address.unwrap_or_else(|| DEFAULT_ADDRESS.to_owned());
        let ssl = options::switch(&variable, "CONSUL_HTTP_SSL")?.unwrap_or(false);
        // Options win over the environment.
        let token = match (token_file, non_empty(token), variable("CONSUL_HTTP_TOKEN_FILE")) {
            (Some(file), ..) => Some(token_in(&file)?),
            (None, Some(token), _) => Some(token),
            (None, None, Some(file)) => Some(token_in(Path::new(&file))?),
            (None, None, None) => variable("CONSUL_HTTP_TOKEN"),
        };
        Ok(Self {
            target: Target::new(&address, ssl, &tls)?,
            token,
            basic_auth: variable("CONSUL_HTTP_AUTH"),
            datacenter,
            stale,
            rpc: None,
        })
    }

    /// Makes a client of the agent at `host:port`.
    #[must_use]
    pub fn at(authority: impl Into<String>) -> Self {
        Self {
            target: Target::plain(authority.into()),
            token: None,
            basic_auth: None,
            datacenter: String::new(),
            stale: false,
            rpc: None,
        }
    }

    /// Makes a client of the agent in this very process.
    #[must_use]
    pub fn within(agent: Connector, token: Option<String>, datacenter: String, stale: bool) -> Self {
        Self { target: Target::within(agent), token, basic_auth: None, datacenter, stale, rpc: None }
    }

    /// Sends a request below `/v1/` and ignores `-stale`. For callers with concurrent requests.
    pub async fn ask(
        &self,
        method: &Method,
        path: &str,
        query: &[(&str, &str)],
        body: impl Into<Bytes>,
    ) -> Result<Answer, Error> {
        let request = self.request(method, path, query, Full::new(body.into()))?;
        let failure = self.failure(&request);
        let Opened { status, index, incoming, _connection } = self.open(request, &failure).await?;
        let body = incoming.collect().await.map_err(|error| failure.broken(&error))?.to_bytes();
        Ok(Answer { status, index, body })
    }

    /// Returns the datacenter that requests are for; `None` for the agent's own.
    #[must_use]
    pub fn datacenter(&self) -> Option<&str> {
        Some(&*self.datacenter).filter(|name| !name.is_empty())
    }

    /// Returns the `stale` parameter if any server may answer.
    #[must_use]
    pub fn staleness(&self) -> Option<(&'static str, &'static str)> {
        self.stale.then_some(("stale", ""))
    }

    /// Sends a GET to a path below `/v1/`.
    pub fn get(&self, path: &str, query: &[(&str, &str)]) -> Result<Answer, Error> {
        let query: Vec<_> = query.iter().copied().chain(self.staleness()).collect();
        let answer = self.send(&Method::GET, path, &query, Bytes::new())?;
        let mut shorter = path.to_owned();
        while shorter.contains("//") {
            shorter = shorter.replace("//", "/");
        }
        // The agent redirects a path with empty segments to the one without them.
        match answer.status == StatusCode::MOVED_PERMANENTLY && shorter != path {
            true => self.send(&Method::GET, &shorter, &query, Bytes::new()),
            false => Ok(answer),
        }
    }

    /// Sends a PUT to a path below `/v1/`.
    pub fn put(&self, path: &str, query: &[(&str, &str)], body: impl Into<Bytes>) -> Result<Answer, Error> {
        self.send(&Method::PUT, path, query, body.into())
    }

    /// Sends a DELETE to a path below `/v1/`.
    pub fn delete(&self, path: &str, query: &[(&str, &str)]) -> Result<Answer, Error> {
        self.send(&Method::DELETE, path, query, Bytes::new())
    }

    /// Sends a POST without a body to a path below `/v1/`.
    pub fn post(&self, path: &str, query: &[(&str, &str)]) -> Result<Answer, Error> {
        self.send(&Method::POST, path, query, Bytes::new())
    }

    /// Writes the body of a response, which may be too large for memory, to `out`. A response with another status than
    /// 200 is returned with its body.
    pub fn download(&self, path: &str, out: &mut dyn Write) -> Result<Answer, Error> {
        let query = if self.stale { vec![("stale", "")] } else { vec![] };
        let request = self.request(&Method::GET, path, &query, Full::<Bytes>::default())?;
        self.run(request, Some(out))
    }

    /// Writes the body of an endless response to `out` as it arrives. Returns `None` when the user interrupts it.
    pub fn follow(&self, path: &str, query: &[(&str, &str)], out: &mut dyn Write) -> Result<Option<Answer>, Error> {
        let request = self.request(&Method::GET, path, query, Full::<Bytes>::default())?;
        let failure = self.failure(&request);
        let handles_interrupts = !not_ignored(&[Signal::INT]).is_empty();
        let interrupted = async {
            if !handles_interrupts || tokio::signal::ctrl_c().await.is_err() {
                std::future::pending::<()>().await;
            }
        };
        runtime()?.block_on(async {
            tokio::select! {
                answer = self.exchange(request, &failure, Some(out)) => answer.map(Some),
                () = interrupted => Ok(None),
            }
        })
    }

    /// Sends a body that may be too large for memory. `length` is its length, if known.
    pub fn upload(
        &self,
        path: &str,
        from: impl Read + Send + Unpin + 'static,
        length: Option<u64>,
    ) -> Result<Answer, Error> {
        self.upload_with(path, &[], from, length)
    }

    /// Uploads as [`upload`](Self::upload) does, with parameters.
    ///
    /// # Errors
    /// If the agent cannot be reached, or the source cannot be read.
    pub fn upload_with(
        &self,
        path: &str,
        query: &[(&str, &str)],
        from: impl Read + Send + Unpin + 'static,
        length: Option<u64>,
    ) -> Result<Answer, Error> {
        let mut request = self.request(&Method::PUT, path, query, Upload(from))?;
        if let Some(length) = length {
            request.headers_mut().insert(CONTENT_LENGTH, length.into());
        }
        self.run(request, None)
    }

    /// Checks that the agent can be reached.
    ///
    /// # Errors
    /// If the connection fails.
    pub fn check_connection(&self) -> Result<(), Error> {
        let failure = Failure { method: "Get", url: format!("{}/v1/", self.target.origin()) };
        runtime()?.block_on(self.connect(&failure)).map(drop)
    }

    fn send(&self, method: &Method, path: &str, query: &[(&str, &str)], body: Bytes) -> Result<Answer, Error> {
        self.run(self.request(method, path, query, Full::new(body))?, None)
    }

    fn request<B>(&self, method: &Method, path: &str, query: &[(&str, &str)], body: B) -> Result<Request<B>, Error> {
        let target = self.target(path, query);
        let request = Request::builder().method(method).uri(&target).header(HOST, self.target.host());
        let mut request = request
            .header(CONNECTION, "close")
            .body(body)
            .map_err(|error| Error::Unsupported(format!("invalid request to {target}: {error}")))?;
        self.set_credentials(request.headers_mut())?;
        Ok(request)
    }

    fn run<B>(&self, request: Request<B>, out: Option<&mut dyn Write>) -> Result<Answer, Error>
    where
        B: Body<Data: Send, Error: Into<Box<dyn std::error::Error + Send + Sync>>> + Send + 'static,
    {
        let failure = self.failure(&request);
        runtime()?.block_on(self.exchange(request, &failure, out))
    }

    fn failure<B>(&self, request: &Request<B>) -> Failure {
        let url = format!("{}{}", self.target.origin(), request.uri());
        Failure { method: go_name(request.method()), url }
    }

    /// Connects to the agent. If that fails and an RPC address is given, the error is about that address unless it
    /// accepts connections.
    async fn connect(&self, failure: &Failure) -> Result<Box<dyn Stream>, Error> {
        let error = match self.target.connect().await {
            Ok(stream) => return Ok(stream),
            Err(connection::Failure::Tls(reason)) => return Err(failure.tls(reason)),
            Err(connection::Failure::Dial(reason)) => failure.dial(self.target.address(), reason),
        };
        let Some(rpc) = &self.rpc else { return Err(error) };
        match dial(TcpStream::connect(rpc)).await {
            Ok(_) => Err(error),
            Err(reason) => Err(failure.dial(format!("tcp {rpc}"), reason)),
        }
    }

    async fn exchange<B>(
        &self,
        request: Request<B>,
        failure: &Failure,
        out: Option<&mut dyn Write>,
    ) -> Result<Answer, Error>
    where
        B: Body<Data: Send, Error: Into<Box<dyn std::error::Error + Send + Sync>>> + Send + 'static,
    {
        let Opened { status, index, mut incoming, _connection } = self.open(request, failure).await?;
        let body = match out {
            Some(out) if status == StatusCode::OK => {
                while let Some(frame) = incoming.frame().await {
                    let frame = frame.map_err(|error| failure.broken(&error))?;
                    let data = frame.data_ref().map_or(&[][..], |data| data);
                    out.write_all(data).and_then(|()| out.flush()).map_err(Error::Output)?;
                }
                Bytes::new()
            }
            _ => incoming.collect().await.map_err(|error| failure.broken(&error))?.to_bytes(),
        };
        Ok(Answer { status, index, body })
    }

    /// Sends a request, and waits for the head of its response.
    async fn open<B>(&self, request: Request<B>, failure: &Failure) -> Result<Opened, Error>
    where
        B: Body<Data: Send, Error: Into<Box<dyn std::error::Error + Send + Sync>>> + Send + 'static,
    {
        let stream = self.connect(failure).await?;
        let handshake = hyper::client::conn::http1::handshake(TokioIo::new(stream)).await;
        let (mut sender, connection) = handshake.map_err(|error| failure.broken(&error))?;
        let mut running = JoinSet::new();
        running.spawn(connection);
        let response = sender.send_request(request).await.map_err(|error| failure.broken(&error))?;
        let status = response.status();
        let index = response.headers().get("x-consul-index").and_then(|index| index.to_str().ok()?.parse().ok());
        Ok(Opened { status, index, incoming: response.into_body(), _connection: running })
    }

    /// Returns path and query of a request, with the parameters that all requests share.
    fn target(&self, path: &str, query: &[(&str, &str)]) -> String {
        let dc = (!self.datacenter.is_empty()).then_some(("dc", &*self.datacenter));
        let pairs =
            query.iter().copied().chain(dc).map(|(name, value)| {
                format!("{}={}", utf8_percent_encode(name, QUERY), utf8_percent_encode(value, QUERY))
            });
        let query = pairs.collect::<Vec<_>>().join("&");
        let mark = if query.is_empty() { "" } else { "?" };
        format!("/v1/{}{mark}{query}", lictor_http::path::encode(path.as_bytes()))
    }

    fn set_credentials(&self, headers: &mut HeaderMap) -> Result<(), Error> {
        let unfit =
            |what| move |_| Error::Unsupported(format!("{what} has characters that are not allowed in a header"));
        if let Some(token) = &self.token {
            headers.insert("x-consul-token", token.parse().map_err(unfit("the token"))?);
        }
        if let Some(auth) = &self.basic_auth {
            // A name alone has no password.
            let colon = if auth.contains(':') { "" } else { ":" };
            let value = format!("Basic {}", STANDARD.encode(format!("{auth}{colon}")));
            headers.insert(AUTHORIZATION, value.parse().map_err(unfit("CONSUL_HTTP_AUTH"))?);
        }
        Ok(())
    }
}

/// Makes a runtime for [`Client::ask`].
///
/// # Errors
/// If the system is out of resources.
pub fn runtime() -> Result<Runtime, Error> {
    Runtime::new()
}

/// Returns an option's value; an empty one counts as absent.
fn non_empty(text: Option<String>) -> Option<String> {
    text.filter(|text| !text.is_empty())
}

/// Reads the ACL token in a file. Without it no request is sent: with another token it might have an unintended effect.
fn token_in(file: &Path) -> Result<String, Error> {
    let name = file.display();
    let failed = |why: String| Error::Unsupported(format!("Error loading token file {name}: {why}"));
    let text = lictor_runtime::read_file(file, LONGEST_TOKEN)
        .map_err(|error| failed(format!("open {name}: {}", go_file_reason(&error))))?;
    non_empty(Some(lictor_core::text_file::token(&text).map_err(failed)?))
        .ok_or_else(|| failed("it is empty".to_owned()))
}

/// Returns a method's name in the errors of Go's client.
fn go_name(method: &Method) -> &'static str {
    match *method {
        Method::GET => "Get",
        Method::PUT => "Put",
        Method::POST => "Post",
        _ => "Delete",
    }
}

/// Returns the reason of a file error in Go's wording.
pub fn go_file_reason(error: &io::Error) -> String {
    match error.kind() {
        io::ErrorKind::NotFound => "no such file or directory".to_owned(),
        io::ErrorKind::PermissionDenied => "permission denied".to_owned(),
        io::ErrorKind::IsADirectory => "is a directory".to_owned(),
        _ => error.to_string(),
    }
}

/// Returns the reason of a failed connection in Go's wording.
fn go_connect_reason(error: &io::Error) -> String {
    match error.kind() {
        io::ErrorKind::ConnectionRefused => "connect: connection refused".to_owned(),
        io::ErrorKind::TimedOut => "i/o timeout".to_owned(),
        io::ErrorKind::HostUnreachable => "connect: no route to host".to_owned(),
        io::ErrorKind::NetworkUnreachable => "connect: network is unreachable".to_owned(),
        _ => error.to_string(),
    }
}

/// Method and URL of a request, for its error.
struct Failure {
    method: &'static str,
    url: String,
}

impl Failure {
    fn dial(&self, address: String, reason: String) -> Error {
        Error::Dial { method: self.method, url: self.url.clone(), address, reason }
    }

    fn tls(&self, reason: String) -> Error {
        Error::Tls { method: self.method, url: self.url.clone(), reason }
    }

    fn broken(&self, error: &hyper::Error) -> Error {
        // An agent that requires a certificate says so only after the handshake.
        if let Some(why) = lictor_runtime::tls::explain(error) {
            return self.tls(format!("tls: {why}"));
        }
        let reason = if error.is_incomplete_message() { "EOF".to_owned() } else { format!("read: {error}") };
        Error::Broken { method: self.method, url: self.url.clone(), reason }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn client(options: Options, variables: &[(&str, &str)]) -> Client {
        let variable = |name: &str| variables.iter().find(|(n, _)| *n == name).map(|(_, value)| (*value).to_owned());
        Client::with_environment(options, variable).unwrap()
    }

    #[test]
    fn options_take_precedence_over_the_environment() {
        let environment = [("CONSUL_HTTP_ADDR", "env:1"), ("CONSUL_HTTP_TOKEN", "t1")];
        assert_eq!(client(Options::default(), &[]).target.host(), "127.0.0.1:8500");
        assert_eq!(client(Options::default(), &environment).target.host(), "env:1");
        let given = Agent { http_addr: Some("http://flag:2/".into()), token: Some("t2".into()), ..Agent::default() };
        let given = client(given.into(), &environment);
        assert_eq!((given.target.host(), given.token.as_deref()), ("flag:2", Some("t2")));
        let empty = Agent { http_addr: Some(String::new()), ..Agent::default() };
        assert_eq!(client(empty.into(), &environment).target.host(), "env:1");
    }

    #[test]
    fn token_file_takes_precedence() {
        let directory = tempfile::tempdir().unwrap();
        let file = |name: &str, text: &str| {
            let path = directory.path().join(name);
            std::fs::write(&path, text).unwrap();
            path
        };
        let (flag, environment) = (file("flag", " one\n"), file("environment", "two"));
        let variables = [("CONSUL_HTTP_TOKEN", "t1"), ("CONSUL_HTTP_TOKEN_FILE", environment.to_str().unwrap())];
        let given = |token_file| Agent { token: Some("t2".into()), token_file, ..Agent::default() }.into();
        assert_eq!(client(given(Some(flag)), &variables).token.as_deref(), Some("one"));
        assert_eq!(client(given(None), &variables).token.as_deref(), Some("t2"), "an option wins over the environment");
        assert_eq!(client(Options::default(), &variables).token.as_deref(), Some("two"));
        for (file, why) in
            [(file("empty", " \n"), "it is empty"), (directory.path().join("no"), "no such file or directory")]
        {
            let refused = Client::with_environment(given(Some(file)), |_| None).unwrap_err().to_string();
            assert!(refused.starts_with("Error loading token file ") && refused.ends_with(why), "{refused}");
        }
    }

    #[test]
    fn rpc_address_determines_the_host() {
        let client = |options, variables: &[(&str, &str)]| {
            let variable =
                |name: &str| variables.iter().find(|(n, _)| *n == name).map(|(_, value)| (*value).to_owned());
            Client::of_agent_with(options, variable).unwrap()
        };
        let rpc = || AgentOptions { rpc_addr: Some("10.0.0.9:8400".into()), ..AgentOptions::default() };
        assert_eq!(client(rpc(), &[]).target.host(), "10.0.0.9:8500");
        let both = client(rpc(), &[("CONSUL_HTTP_ADDR", "h:1"), ("CONSUL_RPC_ADDR", "h:2")]);
        assert_eq!((both.target.host(), both.rpc.as_deref()), ("h:1", Some("10.0.0.9:8400")));
        assert_eq!(client(AgentOptions::default(), &[]).target.host(), "127.0.0.1:8500");
    }

    #[test]
    fn tls_settings_come_from_options_and_the_environment() {
        let directory = tempfile::tempdir().unwrap();
        let missing = directory.path().join("ca.pem").display().to_string();
        let refused = |options: Agent, variables: &[(&str, &str)]| {
            let variable =
                |name: &str| variables.iter().find(|(n, _)| *n == name).map(|(_, value)| (*value).to_owned());
            Client::with_environment(options.into(), variable).unwrap_err().to_string()
        };
        let unreadable = format!("Error loading TLS settings: cannot read {missing}: no such file or directory");
        let ssl = ("CONSUL_HTTP_SSL", "True");
        assert_eq!(refused(Agent::default(), &[ssl, ("CONSUL_CACERT", &missing)]), unreadable);
        let given = Agent { ca_file: Some(missing.into()), ..Agent::default() };
        assert_eq!(refused(given, &[ssl, ("CONSUL_CACERT", "/other")]), unreadable);
        let unverified = client(Options::default(), &[ssl, ("CONSUL_HTTP_SSL_VERIFY", "false")]);
        assert_eq!(unverified.target.origin(), "https://127.0.0.1:8500");
    }

    #[test]
    fn basic_auth_works_without_a_password() {
        for (auth, sent) in [("me", "Basic bWU6"), ("me:x:y", "Basic bWU6eDp5")] {
            let mut headers = HeaderMap::new();
            client(Options::default(), &[("CONSUL_HTTP_AUTH", auth)]).set_credentials(&mut headers).unwrap();
            assert_eq!(headers[AUTHORIZATION], sent);
        }
    }

    #[test]
    fn targets_are_escaped() {
        let client = client(Options { datacenter: "dc 1".into(), ..Options::default() }, &[]);
        assert_eq!(client.target("kv/a b/\u{e9}%?", &[("separator", "/&"), ("keys", "")]), {
            "/v1/kv/a%20b/%C3%A9%25%3F?separator=%2F%26&keys=&dc=dc%201"
        });
    }

    #[test]
    fn unexpected_statuses_have_consuls_wording() {
        let answer =
            |status, body: &'static str| Answer { status, index: None, body: Bytes::from_static(body.as_bytes()) };
        let error = answer(StatusCode::INTERNAL_SERVER_ERROR, "No cluster leader").ok().unwrap_err();
        assert_eq!(error.to_string(), "Unexpected response code: 500 (No cluster leader)");
        let error = answer(StatusCode::INTERNAL_SERVER_ERROR, "No cluster leader").found().unwrap_err();
        assert_eq!(error.to_string(), "Unexpected response code: 500");
        assert!(answer(StatusCode::NOT_FOUND, "").found().unwrap().is_none());
    }

    #[test]
    fn refused_connection_names_the_address() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap().to_string();
        drop(listener);
        let client = client(Agent { http_addr: Some(address.clone()), ..Agent::default() }.into(), &[]);
        let error = client.get("kv/x", &[]).unwrap_err();
        let dial = format!("dial tcp {address}: connect: connection refused");
        let expected = format!("Get http://{address}/v1/kv/x: {dial}");
        assert!(error.to_string().starts_with(&expected), "{error}");
        assert_eq!(error.message("x"), format!("Error connecting to Lictor agent: {dial}"));
        assert!(error.http_message("x").starts_with(&format!("Error querying Lictor agent: {expected}")));
        assert!(matches!(client.check_connection(), Err(Error::Dial { .. })));
    }
}
