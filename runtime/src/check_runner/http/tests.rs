//! Tests the HTTP check client against local servers.

use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use lictor_core::check_run::{Connection, OUTPUT_BYTES};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpListener;
use tokio::task::JoinHandle;
use tokio_rustls::TlsAcceptor;

use super::*;
use crate::process::testing::{TIMEOUT, tasks};

/// A test server that records requests and chooses each response based on the request line. The server closes the
/// connection after responding. If the response ends with "…", the server hangs instead.
struct Server {
    address: SocketAddr,
    seen: Arc<Mutex<Vec<String>>>,
    task: JoinHandle<()>,
}

impl Drop for Server {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Server {
    async fn start(answer: fn(&str) -> String) -> Self {
        Self::start_with(None, answer).await
    }

    async fn start_with(tls: Option<TlsAcceptor>, answer: fn(&str) -> String) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let seen = Arc::new(Mutex::new(Vec::new()));
        let log = seen.clone();
        let task = tokio::spawn(async move {
            let mut open = tokio::task::JoinSet::new();
            loop {
                let (stream, _) = listener.accept().await.unwrap();
                let (tls, log) = (tls.clone(), log.clone());
                open.spawn(async move {
                    match tls {
                        // The handshake fails if the client rejects the certificate.
                        Some(tls) => {
                            if let Ok(stream) = tls.accept(stream).await {
                                serve(stream, &log, answer).await;
                            }
                        }
                        None => serve(stream, &log, answer).await,
                    }
                });
            }
        });
        Self { address, seen, task }
    }

    fn url(&self, path: &str) -> String {
        format!("http://{}{path}", self.address)
    }

    fn seen(&self) -> Vec<String> {
        std::mem::take(&mut self.seen.lock().unwrap())
    }
}

async fn serve(mut stream: impl AsyncRead + AsyncWrite + Unpin, log: &Mutex<Vec<String>>, answer: fn(&str) -> String) {
    let mut bytes = Vec::new();
    let request = loop {
        let text = String::from_utf8_lossy(&bytes).into_owned();
        if let Some((head, body)) = text.split_once("\r\n\r\n") {
            let length = head.lines().find_map(|line| line.strip_prefix("Content-Length: "));
            if body.len() >= length.map_or(0, |length| length.parse().unwrap()) {
                break text;
            }
        }
        if stream.read_buf(&mut bytes).await.unwrap_or(0) == 0 {
            return;
        }
    };
    let answer = answer(request.lines().next().unwrap());
    log.lock().unwrap().push(request);
    let _ = stream.write_all(answer.trim_end_matches('…').as_bytes()).await;
    if answer.ends_with('…') {
        std::future::pending::<()>().await;
    }
    // An HTTP/1.0 response imitates a server that sends no TLS `close_notify`.
    let _ = if answer.starts_with("HTTP/1.0") { stream.flush().await } else { stream.shutdown().await };
}

fn get(url: impl Into<String>) -> Request {
    let (url, method) = (url.into(), "GET".to_owned());
    let (header, body, server_name) = (BTreeMap::new(), String::new(), String::new());
    Request { url, method, header, body, tls_skip_verify: false, server_name, keeps_redirects: false }
}

async fn ask_by(tls: Tls, request: Request, timeout: Duration) -> CheckResult {
    let (tasks, _end, _inbox) = tasks();
    let client = Client { tls, ..Client::new(tasks, Resolver::new()) };
    client.ask(request, Instant::now() + timeout).await
}

async fn ask(request: Request) -> CheckResult {
    ask_by(Tls::default(), request, TIMEOUT).await
}

fn answered(status: u16, reason: &str, body: &str) -> CheckResult {
    CheckResult::Answered { status, reason: reason.to_owned(), body: body.to_owned().into() }
}

fn failure(finding: CheckResult) -> String {
    match finding {
        CheckResult::Failed { reason } => reason,
        other => panic!("unexpected: {other:?}"),
    }
}

#[tokio::test]
async fn response_is_reported_unchanged() {
    let server = Server::start(|line| match line {
        "GET /ok?a=b%20c HTTP/1.1" => "HTTP/1.1 200 OK\r\ncontent-length: 4\r\n\r\nfine".to_owned(),
        "GET /odd HTTP/1.1" => "HTTP/1.1 503 Gone fishing\r\n\r\nuntil the end".to_owned(),
        "GET /none HTTP/1.1" => "HTTP/1.0 429 Too Many Requests\r\n\r\n".to_owned(),
        "GET /large HTTP/1.1" => format!("HTTP/1.1 200 OK\r\n\r\n{}the end", "x".repeat(1 << 20)),
        "GET /headers HTTP/1.1" => {
            let fields: String = (0..500).map(|n| format!("x-{n}: y\r\n")).collect();
            format!("HTTP/1.1 200 OK\r\n{fields}\r\n")
        }
        other => panic!("unexpected: {other}"),
    })
    .await;
    assert_eq!(ask(get(server.url("/ok?a=b c#part"))).await, answered(200, "OK", "fine"));
    assert_eq!(ask(get(server.url("/odd"))).await, answered(503, "Gone fishing", "until the end"));
    assert_eq!(ask(get(server.url("/none"))).await, answered(429, "Too Many Requests", ""));
    assert_eq!(
        ask(get(server.url("/large"))).await,
        answered(200, "OK", &format!("{}the end", "x".repeat(OUTPUT_BYTES - 7)))
    );
    assert_eq!(ask(get(server.url("/headers"))).await, answered(200, "OK", ""));
}

#[tokio::test]
async fn header_value_may_be_outside_ascii_but_has_no_line_break() {
    let server = Server::start(|_| "HTTP/1.1 204 No Content\r\n\r\n".to_owned()).await;
    let with = |name: &str, value: &str| Request {
        header: BTreeMap::from([(name.to_owned(), vec![value.to_owned()])]),
        ..get(server.url("/"))
    };
    for name in ["X-Site", "Host", "Authorization"] {
        assert_eq!(ask(with(name, "Zürich 東京")).await, answered(204, "No Content", ""));
        assert!(server.seen()[0].contains(&format!("\r\n{name}: Zürich 東京\r\n")), "{name}");

        for value in ["ü\rb", "ü\nX-Other: b", "ü\0"] {
            assert!(failure(ask(with(name, value)).await).contains("invalid character"), "{name}: {value:?}");
        }
        assert_eq!(server.seen(), [""; 0]);
    }
}

#[tokio::test]
async fn request_has_given_and_default_headers() {
    let server = Server::start(|_| "HTTP/1.1 204 No Content\r\n\r\n".to_owned()).await;
    ask(get(server.url("/"))).await;
    let request = server.seen().remove(0).to_lowercase();
    for usual in [
        format!("host: {}", server.address),
        "user-agent: consul health check".to_owned(),
        "accept: text/plain, text/*, */*".to_owned(),
        "accept-encoding: gzip".to_owned(),
        "connection: close".to_owned(),
    ] {
        assert_eq!(request.lines().filter(|line| *line == usual).count(), 1, "{usual}: {request}");
    }

    let values = |values: &[&str]| values.iter().map(|value| (*value).to_owned()).collect();
    let header = BTreeMap::from([
        ("Host".to_owned(), values(&["web.example"])),
        ("User-Agent".to_owned(), values(&["mine"])),
        ("X-MANY".to_owned(), values(&["one", "two"])),
        ("Content-Length".to_owned(), values(&["99"])),
    ]);
    let url = server.url("/submit").replace("http://", "http://us%65r:p%40ss@");
    let post = Request { method: "POST".to_owned(), header, body: "{\"a\":1}".to_owned(), ..get(url) };
    assert_eq!(ask(post).await, answered(204, "No Content", ""));
    let request = server.seen().remove(0);
    let (head, body) = request.split_once("\r\n\r\n").unwrap();
    assert_eq!((head.lines().next().unwrap(), body), ("POST /submit HTTP/1.1", "{\"a\":1}"));
    for line in ["Host: web.example", "User-Agent: mine", "X-MANY: one", "X-MANY: two", "Content-Length: 7"] {
        assert_eq!(head.lines().filter(|found| *found == line).count(), 1, "{line}: {head}");
    }
    assert!(head.contains("Authorization: Basic dXNlcjpwQHNz"), "{head}");
}

#[tokio::test]
async fn empty_request_has_a_length_if_its_method_expects_a_body() {
    let server = Server::start(|_| "HTTP/1.1 204 No Content\r\n\r\n".to_owned()).await;
    for (method, has_length) in [("POST", true), ("PUT", true), ("PATCH", true), ("GET", false), ("DELETE", false)] {
        ask(Request { method: method.to_owned(), ..get(server.url("/")) }).await;
        assert_eq!(server.seen()[0].contains("\r\nContent-Length: 0\r\n"), has_length, "{method}");
    }
}

#[tokio::test]
async fn timeout_fails_the_check_only_before_the_headers_arrive() {
    let server = Server::start(|line| match line {
        "GET /silent HTTP/1.1" => "…".to_owned(),
        _ => "HTTP/1.1 200 OK\r\ncontent-length: 100\r\n\r\nsome of it…".to_owned(),
    })
    .await;
    let timeout = Duration::from_millis(300);
    assert_eq!(ask_by(Tls::default(), get(server.url("/silent")), timeout).await, CheckResult::TimedOut);
    // The headers must arrive before this timeout, even on a busy machine.
    let slow = ask_by(Tls::default(), get(server.url("/slow")), Duration::from_secs(3)).await;
    assert_eq!(slow, answered(200, "OK", "some of it"));
}

#[tokio::test]
async fn ipv4_host_may_be_bracketed() {
    let server = Server::start(|_| "HTTP/1.1 204 No Content\r\n\r\n".to_owned()).await;
    let url = format!("http://[{}]:{}/", server.address.ip(), server.address.port());
    assert_eq!(ask(get(url)).await, answered(204, "No Content", ""));
    for wrong in ["http://[::1::]/", "http://[127.0.0.1/", "http://[a/b]/", "http://[]/"] {
        failure(ask(get(wrong)).await);
    }
}

#[tokio::test]
async fn path_is_sent_as_written() {
    let server = Server::start(|_| "HTTP/1.1 204 No Content\r\n\r\n".to_owned()).await;
    for path in ["/a/../b", "/a/%2e%2e/b", "//a/./?x=/../'{}|", "/%zz?"] {
        assert_eq!(ask(get(server.url(path))).await, answered(204, "No Content", ""));
        let request = server.seen().remove(0);
        assert_eq!(request.lines().next(), Some(format!("GET {path} HTTP/1.1").as_str()));
    }
}

#[tokio::test]
async fn host_may_be_empty_or_have_a_zone() {
    let server = Server::start(|_| "HTTP/1.1 204 No Content\r\n\r\n".to_owned()).await;
    let port = server.address.port();
    for (host, told) in [("", ""), ("[::ffff:127.0.0.1%25lo]", "[::ffff:127.0.0.1]")] {
        assert_eq!(ask(get(format!("http://{host}:{port}/"))).await, answered(204, "No Content", ""), "{host}");
        let request = server.seen().remove(0);
        assert!(request.contains(&format!("Host: {told}:{port}\r\n")), "{request}");
    }
}

#[tokio::test]
async fn ambiguous_address_is_rejected_without_connecting() {
    // Browsers and the system resolver would interpret the hosts below as loopback addresses.
    let listener = std::net::TcpListener::bind("0.0.0.0:0").unwrap();
    listener.set_nonblocking(true).unwrap();
    let port = listener.local_addr().unwrap().port();
    let redirecting = Server::start(|line| {
        let port = line.split(['/', ' ']).nth(2).unwrap();
        format!("HTTP/1.1 302 Found\r\nlocation: http://127.0.077.1:{port}/\r\n\r\n")
    })
    .await;
    let mut urls = vec![redirecting.url(&format!("/{port}"))];
    urls.extend(["127.0.077.1", "2130706433", "0x7f.1", "127.1"].map(|host| format!("http://{host}:{port}/")));
    for url in urls {
        let reason = failure(ask(get(url)).await);
        assert!(
            reason
                .ends_with("an IPv4 address must consist of four decimal numbers from 0 to 255, without leading zeros")
        );
    }
    assert_eq!(listener.accept().unwrap_err().kind(), std::io::ErrorKind::WouldBlock);
}

#[tokio::test]
async fn invalid_or_unreachable_request_fails_with_a_reason() {
    // A socket that is bound but not listening refuses connections, and keeps other tests from taking the port.
    let refusing = tokio::net::TcpSocket::new_v4().unwrap();
    refusing.bind(([127, 0, 0, 1], 0).into()).unwrap();
    let address = refusing.local_addr().unwrap();
    let reason = failure(ask(get(format!("http://{address}/x"))).await);
    assert_eq!(reason, format!("Get \"http://{address}/x\": dial tcp {address}: connect: connection refused"));
    let reason = failure(ask(get("ftp://127.0.0.1/")).await);
    assert!(reason.ends_with("unsupported protocol scheme \"ftp\""), "{reason}");
    failure(ask(get("no url")).await);
    let header = BTreeMap::from([("bad name".to_owned(), vec![String::new()])]);
    assert!(failure(ask(Request { header, ..get("http://127.0.0.1/") }).await).contains("invalid header name"));
    let rude = Server::start(|_| "what?\r\n\r\n".to_owned()).await;
    failure(ask(get(rude.url("/"))).await);
}

#[tokio::test]
async fn redirects_are_followed_up_to_a_limit() {
    let server = Server::start(|line| {
        let to = |status: u16, location: &str| format!("HTTP/1.1 {status} Moved\r\nlocation: {location}\r\n\r\n");
        match line {
            "GET /a/from HTTP/1.1" => to(302, "to?x=1"),
            "GET /a/to?x=1 HTTP/1.1" | "GET /done HTTP/1.1" | "PUT /kept HTTP/1.1" => {
                "HTTP/1.1 200 OK\r\n\r\nhere".to_owned()
            }
            "PUT /see-other HTTP/1.1" => to(303, "/done"),
            "PUT /keep HTTP/1.1" => to(307, "/kept"),
            "GET /nowhere HTTP/1.1" => "HTTP/1.1 302 Found\r\n\r\n".to_owned(),
            _ => to(301, "/again"),
        }
    })
    .await;
    assert_eq!(ask(get(server.url("/a/from"))).await, answered(200, "OK", "here"));
    server.seen();
    let put = |path| Request { method: "PUT".to_owned(), body: "text".to_owned(), ..get(server.url(path)) };
    for (path, ends_with) in [("/see-other", "\r\n\r\n"), ("/keep", "\r\n\r\ntext")] {
        assert_eq!(ask(put(path)).await, answered(200, "OK", "here"));
        let last = server.seen().pop().unwrap();
        assert!(last.ends_with(ends_with), "{last}");
    }
    let with_body = Request { body: "text".to_owned(), ..get(server.url("/a/from")) };
    assert_eq!(ask(with_body).await, answered(200, "OK", "here"));
    let seen = server.seen();
    assert!(seen[0].ends_with("text") && seen[1].ends_with("\r\n\r\n"), "the body is not sent again: {seen:?}");
    assert_eq!(ask(get(server.url("/nowhere"))).await, answered(302, "Found", ""));
    server.seen();
    let kept = Request { keeps_redirects: true, ..get(server.url("/a/from")) };
    assert_eq!(ask(kept).await, answered(302, "Moved", ""));
    assert_eq!(server.seen().len(), 1);
    assert!(failure(ask(get(server.url("/again"))).await).ends_with("stopped after 10 redirects"));
    assert_eq!(server.seen().len(), 10);
}

#[test]
fn redirect_to_another_server_drops_credentials_and_host() {
    let step = |to: &str| {
        let header = ["Authorization", "Cookie", "Host", "X-Other"];
        let header = header.into_iter().map(|name| (name.to_owned(), vec!["v".to_owned()])).collect();
        let first = Step::first(Request { header, ..get("https://a.example/x") }).unwrap();
        let mut answer = HeaderMap::new();
        answer.insert(header::LOCATION, HeaderValue::from_bytes(to.as_bytes()).unwrap());
        first.redirected(hyper::StatusCode::FOUND, &answer).unwrap().unwrap()
    };
    let has = |step: &Step| {
        let secrets = step.headers.contains_key(header::AUTHORIZATION) && step.headers.contains_key(header::COOKIE);
        assert!(step.headers.contains_key("x-other"));
        (secrets, step.host.is_some())
    };
    assert_eq!(has(&step("/y")), (true, true));
    assert_eq!(has(&step("https://a.example/y")), (true, false));
    for elsewhere in ["https://b.example/", "https://a.example:8443/", "http://a.example/"] {
        assert_eq!(has(&step(elsewhere)), (false, false), "{elsewhere}");
    }
    assert_eq!(has(&step("//b.example/")), (false, true));
}

/// Starts a server with a self-signed certificate. `is_ca` controls whether the certificate is marked as a CA.
async fn self_signed(name: &str, is_ca: rcgen::IsCa) -> (Server, CertificateDer<'static>) {
    let mut params = rcgen::CertificateParams::new([name.to_owned()]).unwrap();
    params.is_ca = is_ca;
    let signing_key = crate::tls::generate_key().unwrap();
    let cert = params.self_signed(&signing_key).unwrap();
    let key = PrivateKeyDer::Pkcs8(signing_key.serialize_der().into());
    let provider = lictor_tls::provider();
    let config = rustls::ServerConfig::builder_with_provider(provider).with_safe_default_protocol_versions().unwrap();
    let config = config.with_no_client_auth().with_single_cert(vec![cert.der().clone()], key).unwrap();
    let answer = |line: &str| match line {
        "GET /abrupt HTTP/1.1" => "HTTP/1.0 200 OK\r\n\r\nsecret".to_owned(),
        "GET /truncated HTTP/1.1" => "HTTP/1.0 200 OK\r\ncontent-length: 6\r\n\r\nsec".to_owned(),
        _ => "HTTP/1.1 200 OK\r\ncontent-length: 6\r\n\r\nsecret".to_owned(),
    };
    let server = Server::start_with(Some(TlsAcceptor::from(Arc::new(config))), answer).await;
    (server, cert.der().clone())
}

#[tokio::test]
async fn certificate_is_verified_unless_skipped() {
    let (server, certificate) = self_signed("127.0.0.1", rcgen::IsCa::NoCa).await;
    let url = server.url("/").replace("http:", "https:");
    assert!(failure(ask(get(url.clone())).await).contains("certificate"));
    let skip = |url: &str| Request { tls_skip_verify: true, ..get(url) };
    assert_eq!(ask(skip(&url)).await, answered(200, "OK", "secret"));
    assert_eq!(ask_by(Tls::trusting(certificate), get(url), TIMEOUT).await, answered(200, "OK", "secret"));
    // This server's certificate is issued for a different host.
    let (server, certificate) = self_signed("elsewhere.example", rcgen::IsCa::NoCa).await;
    let url = server.url("/").replace("http:", "https:");
    let trusting = Tls::trusting(certificate);
    assert!(failure(ask_by(trusting.clone(), get(url.clone()), TIMEOUT).await).contains("certificate"));
    assert_eq!(ask(skip(&url)).await, answered(200, "OK", "secret"));
    let named = Request { server_name: "elsewhere.example".to_owned(), ..get(url) };
    assert_eq!(ask_by(trusting.clone(), named, TIMEOUT).await, answered(200, "OK", "secret"));
    // TCP checks with TLS verify the certificate in the same way.
    let (resolver, address) = (Resolver::new(), server.address.to_string());
    let mut by = Connection::default();
    by.tcp_by_tls = true;
    assert!(failure(tcp::ask(&resolver, &trusting, &address, &by).await).contains("certificate"));
    by.server_name = "elsewhere.example".to_owned();
    assert_eq!(tcp::ask(&resolver, &trusting, &address, &by).await, CheckResult::Connected);
    (by.server_name, by.tcp_skip_verify) = (String::new(), true);
    assert_eq!(tcp::ask(&resolver, &trusting, &address, &by).await, CheckResult::Connected);
    // The check fails if the server accepts the connection but does not support TLS.
    let plain = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = plain.local_addr().unwrap().to_string();
    let accepting = async { drop(plain.accept().await) };
    let (_, found) = tokio::join!(accepting, tcp::ask(&resolver, &trusting, &address, &by));
    failure(found);
}

#[tokio::test]
async fn sessions_are_resumed_only_without_the_agents_certificate() {
    let (server, _) = self_signed("127.0.0.1", rcgen::IsCa::NoCa).await;
    let handshake = async |tls: &tls::CheckTls| {
        let stream = tokio::net::TcpStream::connect(server.address).await.unwrap();
        let mut stream = tls.current().secure(stream, "127.0.0.1".to_owned(), true).await.unwrap();
        // The server's tickets precede its response.
        stream.write_all(b"GET / HTTP/1.1\r\n\r\n").await.unwrap();
        stream.read_u8().await.unwrap();
        stream.get_ref().1.handshake_kind().unwrap()
    };
    let tls = tls::CheckTls::default();
    handshake(&tls).await;
    assert_eq!(handshake(&tls).await, rustls::HandshakeKind::Resumed);

    tls.replace(Some(&crate::tls::Material::default()));
    handshake(&tls).await;
    assert_eq!(handshake(&tls).await, rustls::HandshakeKind::Full);
}

#[tokio::test]
async fn trusted_ca_certificate_may_be_the_server_certificate() {
    let authority = || rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
    let (server, certificate) = self_signed("127.0.0.1", authority()).await;
    let url = server.url("/").replace("http:", "https:");
    let trusting = |certificate: &CertificateDer<'static>| Tls::trusting(certificate.clone());
    assert_eq!(ask_by(trusting(&certificate), get(url.clone()), TIMEOUT).await, answered(200, "OK", "secret"));
    let (other, unrelated) = self_signed("elsewhere.example", authority()).await;
    failure(ask_by(trusting(&unrelated), get(url), TIMEOUT).await);
    let url = other.url("/").replace("http:", "https:");
    let reason = failure(ask_by(trusting(&unrelated), get(url), TIMEOUT).await);
    assert!(reason.contains("not for 127.0.0.1"), "{reason}");
}

#[tokio::test]
async fn proxy_receives_the_absolute_url() {
    let proxy = Server::start(|line| match line {
        "GET http://web.example/x?y HTTP/1.1" => "HTTP/1.1 200 OK\r\n\r\nby proxy".to_owned(),
        other => panic!("unexpected: {other}"),
    })
    .await;
    let (tasks, _end, _inbox) = tasks();
    let proxies = Arc::new(Proxies::of(|name| match name {
        "HTTP_PROXY" => proxy.url("").replace("http://", "http://u:p@"),
        _ => String::new(),
    }));
    let client = Client { proxies, ..Client::new(tasks, Resolver::new()) };
    let found = client.ask(get("http://web.example/x?y"), Instant::now() + TIMEOUT).await;
    assert_eq!(found, answered(200, "OK", "by proxy"));
    let ambiguous = client.ask(get("http://010.0.0.1/"), Instant::now() + TIMEOUT).await;
    assert!(failure(ambiguous).contains("host 010.0.0.1: an IPv4 address must consist of"));
    let request = proxy.seen().remove(0);
    assert!(request.contains("Proxy-Authorization: Basic dTpw") && request.contains("Host: web.example"), "{request}");
}

/// Acts as a SOCKS proxy for one connection and answers the tunneled HTTP request. Returns the bytes that the client
/// sent during the SOCKS handshake.
async fn socks_proxy(listener: TcpListener, wants_password: bool) -> Vec<u8> {
    let (mut stream, _) = listener.accept().await.unwrap();
    let read = async |stream: &mut tokio::net::TcpStream, length: usize| {
        let mut bytes = vec![0; length];
        stream.read_exact(&mut bytes).await.unwrap();
        bytes
    };
    let mut asked = read(&mut stream, 2).await;
    let methods = read(&mut stream, asked[1].into()).await;
    asked.extend(methods);
    stream.write_all(&[5, if wants_password { 2 } else { 0 }]).await.unwrap();
    if wants_password {
        asked.extend(read(&mut stream, 5).await);
        stream.write_all(&[1, 0]).await.unwrap();
    }
    let head = read(&mut stream, 5).await;
    let rest = read(&mut stream, usize::from(head[4]) + 2).await;
    asked.extend([head, rest].concat());
    // The reply gives the proxy's bound address as a domain name.
    stream.write_all(&[5, 0, 0, 3, 1, b'p', 0, 80]).await.unwrap();
    serve(stream, &Mutex::default(), |line| format!("HTTP/1.1 200 OK\r\n\r\n{line}")).await;
    asked
}

#[tokio::test]
async fn socks_proxy_connects_to_the_server() {
    for (user, wants_password, greeting) in
        [("", false, &[5, 1, 0][..]), ("u:p@", true, &[5, 2, 0, 2, 1, 1, b'u', 1, b'p'])]
    {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("socks5://{user}{}", listener.local_addr().unwrap());
        let proxies = Arc::new(Proxies::of(|name| if name == "HTTP_PROXY" { url.clone() } else { String::new() }));
        let (tasks, _end, _inbox) = tasks();
        let client = Client { proxies, ..Client::new(tasks, Resolver::new()) };
        let asking = client.ask(get("http://web.example:81/x"), Instant::now() + TIMEOUT);
        let (asked, found) = tokio::join!(socks_proxy(listener, wants_password), asking);
        assert_eq!(found, answered(200, "OK", "GET /x HTTP/1.1"));
        assert_eq!(asked, [greeting, &[5, 1, 0, 3, 11], b"web.example", &[0, 81]].concat());
    }
}

#[tokio::test]
async fn proxy_connection_may_use_tls() {
    let (proxy, certificate) = self_signed("127.0.0.1", rcgen::IsCa::NoCa).await;
    let url = proxy.url("").replace("http:", "https:");
    let proxies = Arc::new(Proxies::of(|name| if name == "HTTP_PROXY" { url.clone() } else { String::new() }));
    let (tasks, _end, _inbox) = tasks();
    let client = Client { proxies, tls: Tls::trusting(certificate), ..Client::new(tasks, Resolver::new()) };
    let found = client.ask(get("http://web.example/x"), Instant::now() + TIMEOUT).await;
    assert_eq!(found, answered(200, "OK", "secret"));
    assert!(proxy.seen()[0].starts_with("GET http://web.example/x HTTP/1.1"));
}

#[tokio::test]
async fn download_trusts_only_the_given_authority_and_limits_the_body() {
    use base64::Engine as _;

    let pem = |certificate: &CertificateDer<'_>| {
        let body = base64::engine::general_purpose::STANDARD.encode(certificate);
        format!("\u{feff}-----BEGIN CERTIFICATE-----\r\n{body}\r\n-----END CERTIFICATE-----\r\n")
    };
    let (server, certificate) = self_signed("127.0.0.1", rcgen::IsCa::NoCa).await;
    let (_, unrelated) = self_signed("127.0.0.1", rcgen::IsCa::NoCa).await;
    let (url, (tasks, _end, _inbox)) = (server.url("/").replace("http:", "https:"), tasks());
    let client = Client { proxies: Arc::default(), ..Client::new(tasks, Resolver::new()) };
    assert_eq!(client.download(&url, &pem(&certificate), 6).await.unwrap(), "secret");
    assert!(client.download(&url, &pem(&certificate), 5).await.unwrap_err().contains("limit of 5 bytes"));
    assert_eq!(client.download(&format!("{url}abrupt"), &pem(&certificate), 6).await.unwrap(), "secret");
    assert!(client.download(&format!("{url}truncated"), &pem(&certificate), 6).await.is_err());
    for authorities in [pem(&unrelated), String::new()] {
        assert!(client.download(&url, &authorities, 6).await.unwrap_err().starts_with("tls: "));
    }
}

#[tokio::test]
async fn download_decompresses_gzip_within_the_limit() {
    let mut response = b"HTTP/1.1 200 OK\r\ncontent-encoding: gzip\r\n\r\n".to_vec();
    let mut encoder = flate2::read::GzEncoder::new(&[b'a'; 1000][..], flate2::Compression::fast());
    std::io::copy(&mut encoder, &mut response).unwrap();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}/", listener.local_addr().unwrap());
    let (tasks, _end, _inbox) = tasks();
    let client = Client::new(tasks, Resolver::new());
    for (limit, expected) in [(1000, Some(1000)), (999, None)] {
        let serve = async {
            let (mut stream, _) = listener.accept().await.unwrap();
            assert_ne!(stream.read(&mut [0; 1024]).await.unwrap(), 0);
            stream.write_all(&response).await.unwrap();
            stream.shutdown().await.unwrap();
            stream
        };
        let (body, _stream) = tokio::join!(client.download(&url, "", limit), serve);
        assert_eq!(body.ok().map(|body| body.len()), expected);
    }
}
