//! The HTTP client that the commands use. It configures [`lictor_client`] from options and environment variables, runs
//! requests to completion, and formats errors like Consul's commands.

mod connection;
mod error;
mod options;
mod process;
mod refusal;
mod transport;

use std::io::{Read, Write};

use bytes::Bytes;
use connection::Target;
pub use error::Error;
use hyper::{Method, StatusCode};
#[doc(inline)]
pub use lictor_agent::support::go::file_reason as go_file_reason;
pub use lictor_api::go_json::go_boolean;
use lictor_client::http_transport::Dialer;
use lictor_client::transport::{Body, TransportError};
use lictor_client::{Config, Request, Response};
pub use options::{Agent, AgentOptions, CONNECTION_OPTIONS, Options};
use process::until_interrupted;
pub use process::{Runtime, not_ignored};
pub use refusal::Refusal;
use transport::CommandTransport;

/// The size of the chunks in which a file is uploaded.
const CHUNK_BYTES: usize = 64 << 10;

/// A client for an agent's HTTP API. Each request uses a new connection and has no timeout.
#[derive(Debug)]
pub struct Client {
    api: lictor_client::Client,
    transport: CommandTransport,
}

/// A response from an agent.
#[derive(Debug)]
pub struct Answer {
    /// The HTTP status code.
    pub status: StatusCode,
    /// The response body. It is empty if the body was streamed to a writer.
    pub body: Bytes,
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
}

impl From<Response> for Answer {
    fn from(response: Response) -> Self {
        Self { status: response.status, body: response.body }
    }
}

impl Client {
    /// Creates a client. Options take precedence over environment variables, which take precedence over the defaults.
    pub fn new(options: Options) -> Result<Self, Error> {
        Self::with_environment(options, options::variable)
    }

    /// Creates a client like [`new`](Self::new), but ignores any token. A login needs such a client, because the token
    /// file may not exist yet.
    pub fn without_token(mut options: Options) -> Result<Self, Error> {
        (options.agent.token, options.agent.token_file) = (None, None);
        Self::with_environment(options, |name| {
            options::variable(name).filter(|_| !name.starts_with("CONSUL_HTTP_TOKEN"))
        })
    }

    /// Creates a client for a command that operates on the agent itself.
    pub fn of_agent(options: AgentOptions) -> Result<Self, Error> {
        Self::of_agent_with(options, options::variable)
    }

    fn of_agent_with(options: AgentOptions, variable: impl Fn(&str) -> Option<String>) -> Result<Self, Error> {
        let AgentOptions { agent, rpc_addr } = options;
        let rpc = non_empty(rpc_addr).or_else(|| variable("CONSUL_RPC_ADDR"));
        let host = rpc.as_deref().and_then(|rpc| rpc.rsplit_once(':')).map(|(host, _)| host.to_owned());
        let http_addr = non_empty(agent.http_addr).or_else(|| variable("CONSUL_HTTP_ADDR")).or(host);
        let options = Options::from(Agent { http_addr, ..agent });
        Self::with_rpc(options, variable, rpc)
    }

    fn with_environment(options: Options, variable: impl Fn(&str) -> Option<String>) -> Result<Self, Error> {
        Self::with_rpc(options, variable, None)
    }

    fn with_rpc(
        options: Options,
        variable: impl Fn(&str) -> Option<String>,
        rpc: Option<String>,
    ) -> Result<Self, Error> {
        let Options { agent, datacenter, stale } = options;
        let config = agent.apply(Config::from_variables(variable)?);
        let mut client = Self::of(Target(Dialer::new(&config)?), rpc, datacenter, stale);
        client.api = client.api.with_credentials(&config)?;
        Ok(client)
    }

    fn of(target: Target, rpc: Option<String>, datacenter: String, stale: bool) -> Self {
        let transport = CommandTransport::new(target, rpc);
        let api = lictor_client::Client::with_transport(transport.clone())
            .with_datacenter(datacenter)
            .with_stale_reads(stale)
            .with_timeout(None)
            .with_max_response_bytes(usize::MAX);
        Self { api, transport }
    }

    /// Creates a client for the agent at `host:port`.
    #[must_use]
    pub fn at(authority: impl Into<String>) -> Self {
        Self::of(Target(Dialer::plain(authority.into())), None, String::new(), false)
    }

    /// Returns the underlying `lictor_client::Client`, which has typed methods for the API's endpoints. Its errors convert
    /// into [`Error`].
    #[must_use]
    pub const fn api(&self) -> &lictor_client::Client {
        &self.api
    }

    /// Runs a request of the typed client and blocks until it completes. Must not be called from within an async
    /// runtime.
    pub fn call<'a, T, F>(&'a self, request: impl FnOnce(&'a lictor_client::Client) -> F) -> Result<T, Error>
    where
        F: IntoFuture<Output = lictor_client::Result<T>>,
    {
        Ok(runtime()?.block_on(request(&self.api).into_future())?)
    }

    /// Sends a request to a path under `/v1/`, ignoring `-stale`. Unlike `get`, this method is async, so
    /// several requests can run concurrently.
    pub async fn ask(
        &self,
        method: &Method,
        path: &str,
        query: &[(&str, &str)],
        body: impl Into<Bytes>,
    ) -> Result<Answer, Error> {
        Ok(self.request(method, path, query).body(body).send().await?.into())
    }

    /// Returns the datacenter that requests target, or `None` for the agent's datacenter.
    #[must_use]
    pub fn datacenter(&self) -> Option<&str> {
        self.api.datacenter()
    }

    /// Returns the `stale` query parameter if stale reads are enabled.
    fn staleness(&self) -> Option<(&'static str, &'static str)> {
        self.api.has_stale_reads().then_some(("stale", ""))
    }

    /// Sends a GET request to a path under `/v1/`.
    pub fn get(&self, path: &str, query: &[(&str, &str)]) -> Result<Answer, Error> {
        let query: Vec<_> = query.iter().copied().chain(self.staleness()).collect();
        runtime()?.block_on(self.ask(&Method::GET, path, &query, ""))
    }

    /// Sends a GET request and streams the response body to `out`, because the body may not fit in memory. If the
    /// status is not 200, the body is returned in the response instead.
    pub fn download(&self, path: &str, out: &mut dyn Write) -> Result<Answer, Error> {
        runtime()?.block_on(stream(self.request(&Method::GET, path, self.staleness().as_slice()), out))
    }

    /// Sends a GET request for an open-ended stream, and writes the response body to `out` as it arrives. Returns
    /// `None` if the user interrupts the command.
    pub fn follow(&self, path: &str, query: &[(&str, &str)], out: &mut dyn Write) -> Result<Option<Answer>, Error> {
        runtime()?.block_on(until_interrupted(stream(self.request(&Method::GET, path, query), out))).transpose()
    }

    /// Checks that the agent accepts a connection.
    pub fn check_connection(&self) -> Result<(), Error> {
        runtime()?.block_on(self.transport.check_connection())
    }

    fn request(&self, method: &Method, path: &str, query: &[(&str, &str)]) -> Request {
        query.iter().fold(self.api.request(method.clone(), path), |request, (name, value)| request.param(name, value))
    }
}

/// Sends a request, and writes the body to `out` if the status is 200.
async fn stream(request: Request, out: &mut dyn Write) -> Result<Answer, Error> {
    let (head, body) = request.stream().await?.into_parts();
    let body = match head.status {
        StatusCode::OK => copy(body, out).await.map(|()| Bytes::new())?,
        _ => body.collect(usize::MAX).await.map_err(lictor_client::Error::from)?,
    };
    Ok(Answer { status: head.status, body })
}

/// Writes each chunk of a body to `out` as it arrives.
pub async fn copy(mut body: Body, out: &mut dyn Write) -> Result<(), Error> {
    while let Some(chunk) = body.chunk().await.map_err(lictor_client::Error::from)? {
        out.write_all(&chunk).and_then(|()| out.flush()).map_err(Error::Output)?;
    }
    Ok(())
}

/// Returns a request body that streams from `source`. Reading from `source` blocks the runtime. This is acceptable
/// because the runtime has no other work during an upload.
pub fn body_from(mut source: impl Read + Send + 'static) -> Body {
    let chunks = std::iter::from_fn(move || {
        let mut chunk = vec![0; CHUNK_BYTES];
        match source.read(&mut chunk) {
            Ok(0) => None,
            Ok(length) => Some(Ok(Bytes::from(chunk).slice(..length))),
            Err(error) => Some(Err(TransportError::interrupted(error))),
        }
    });
    Body::from_stream(futures_util::stream::iter(chunks))
}

/// Creates a runtime in which to run [`Client::ask`].
///
/// # Errors
/// Fails if the system is out of resources.
pub fn runtime() -> Result<Runtime, Error> {
    Runtime::new()
}

/// Returns an option's value, or `None` if the value is empty.
fn non_empty(text: Option<String>) -> Option<String> {
    text.filter(|text| !text.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn client(options: Options, variables: &[(&str, &str)]) -> Client {
        let variable = |name: &str| variables.iter().find(|(n, _)| *n == name).map(|(_, value)| (*value).to_owned());
        Client::with_environment(options, variable).unwrap()
    }

    /// Creates a client with these settings and captures one request. Returns the request line and the headers, each
    /// terminated by a line feed.
    fn sent(mut options: Options, variables: &[(&str, &str)], path: &str, query: &[(&str, &str)]) -> String {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        options.agent.http_addr = Some(listener.local_addr().unwrap().to_string());
        let agent = std::thread::spawn(move || {
            let lines = std::io::BufRead::lines(std::io::BufReader::new(listener.accept().unwrap().0));
            lines.map(Result::unwrap).take_while(|line| !line.is_empty()).map(|line| line + "\n").collect()
        });
        assert!(matches!(client(options, variables).get(path, query), Err(Error::Broken { .. })));
        agent.join().unwrap()
    }

    fn sent_token(options: Options, variables: &[(&str, &str)]) -> String {
        let head = sent(options, variables, "kv/a", &[]);
        head.lines().find_map(|line| line.strip_prefix("x-consul-token: ")).unwrap_or_default().to_owned()
    }

    #[test]
    fn options_take_precedence_over_the_environment() {
        let environment = [("CONSUL_HTTP_ADDR", "env:1"), ("CONSUL_HTTP_TOKEN", "t1")];
        assert_eq!(client(Options::default(), &[]).transport.target().host(), "127.0.0.1:8500");
        assert_eq!(client(Options::default(), &environment).transport.target().host(), "env:1");
        let given = Agent { http_addr: Some("http://flag:2/".into()), ..Agent::default() };
        assert_eq!(client(given.into(), &environment).transport.target().host(), "flag:2");
        assert_eq!(sent_token(Agent { token: Some("t2".into()), ..Agent::default() }.into(), &environment), "t2");
        let empty = Agent { http_addr: Some(String::new()), ..Agent::default() };
        assert_eq!(client(empty.into(), &environment).transport.target().host(), "env:1");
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
        assert_eq!(sent_token(given(Some(flag)), &variables), "one");
        assert_eq!(sent_token(given(None), &variables), "t2", "an option wins over the environment");
        assert_eq!(sent_token(Options::default(), &variables), "two");
        for (file, why) in
            [(file("empty", " \n"), "the file is empty"), (directory.path().join("no"), "no such file or directory")]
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
        assert_eq!(client(rpc(), &[]).transport.target().host(), "10.0.0.9:8500");
        let both = client(rpc(), &[("CONSUL_HTTP_ADDR", "h:1"), ("CONSUL_RPC_ADDR", "h:2")]);
        assert_eq!((both.transport.target().host(), both.transport.rpc()), ("h:1", Some("10.0.0.9:8400")));
        assert_eq!(client(AgentOptions::default(), &[]).transport.target().host(), "127.0.0.1:8500");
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
        assert_eq!(unverified.transport.target().origin(), "https://127.0.0.1:8500");
    }

    #[test]
    fn basic_auth_works_without_a_password() {
        for (auth, value) in [("me", "Basic bWU6"), ("me:x:y", "Basic bWU6eDp5")] {
            let head = sent(Options::default(), &[("CONSUL_HTTP_AUTH", auth)], "kv/a", &[]);
            assert!(head.contains(&format!("\nauthorization: {value}\n")), "{head}");
        }
    }

    #[test]
    fn paths_and_query_parameters_are_escaped() {
        let options = Options { datacenter: "dc 1".into(), ..Options::default() };
        let head = sent(options, &[], "kv/a b/\u{e9}%?", &[("separator", "/&"), ("keys", "")]);
        assert!(head.starts_with("GET /v1/kv/a%20b/%C3%A9%25%3F?separator=%2F%26&keys=&dc=dc%201 "), "{head}");
    }

    #[test]
    fn unexpected_statuses_use_consul_messages() {
        let answer = |status, body: &'static str| Answer { status, body: Bytes::from_static(body.as_bytes()) };
        let error = answer(StatusCode::INTERNAL_SERVER_ERROR, "No cluster leader").ok().unwrap_err();
        assert_eq!(error.to_string(), "Unexpected response code: 500 (No cluster leader)");
        assert_eq!(error.without_text().to_string(), "Unexpected response code: 500");
    }

    #[test]
    fn refused_connection_names_the_address() {
        // A socket that is bound but not listening refuses connections, and keeps other tests from taking the port.
        let refusing = tokio::net::TcpSocket::new_v4().unwrap();
        refusing.bind(([127, 0, 0, 1], 0).into()).unwrap();
        let address = refusing.local_addr().unwrap().to_string();
        let client = client(Agent { http_addr: Some(address.clone()), ..Agent::default() }.into(), &[]);
        let error = client.get("kv/x", &[]).unwrap_err();
        let dial = format!("dial tcp {address}: connect: connection refused");
        let expected = format!("Get http://{address}/v1/kv/x: {dial}");
        assert!(error.to_string().starts_with(&expected), "{error}");
        assert_eq!(error.message("x"), format!("Error connecting to Lictor agent: {dial}"));
        assert!(error.http_message("x").starts_with(&format!("Error querying Lictor agent: {expected}")));
        assert!(matches!(client.check_connection(), Err(Error::Dial { .. })));
    }

    #[test]
    fn namespace_or_partition_in_the_environment_is_refused() {
        for name in ["CONSUL_NAMESPACE", "CONSUL_PARTITION"] {
            client(Options::default(), &[(name, "default")]);
            let refused = Client::with_environment(Options::default(), |it| (it == name).then(|| "team".to_owned()));
            assert!(refused.unwrap_err().to_string().starts_with(name));
        }
    }
}
