//! Measures how much hostile clients slow down a well-behaved client:
//!
//! ```text
//! cargo bench -p lictor-tests --bench attack -- [SECONDS]
//! ```
//!
//! One server runs on this machine. It is measured first without interference, and then under all of these attacks at
//! the same time:
//!
//! - 2,000 clients send a request head one byte at a time.
//! - 2,000 clients send a request body one byte at a time.
//! - 200 clients send almost all of a 500 kB body and never finish it.
//! - 300 clients never read a response of 7 MB. Half of them request keys, and half request services.
//! - Every port receives 1 MiB of random bytes per second.
//!
//! The attackers reopen the connections that the server closes. Finally, the server is measured while clients read the
//! same large responses as fast as possible.

use std::io::Write as _;
use std::net::{SocketAddr, TcpStream, UdpSocket};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use lictor_tests::{Agent, Http, until};

/// The numbers of misbehaving connections to open:
///
/// - `SLOW`: connections that send a request slowly, per kind of request.
/// - `UNREAD`: connections that never read a large response, per kind of response.
/// - `UNFINISHED`: connections that send an incomplete body.
const SLOW: usize = 2_000;
const UNREAD: usize = 150;
const UNFINISHED: usize = 200;

/// The number of clients that read large responses in a loop.
const READERS: usize = 16;

/// The number and size of the values in the large key-value response.
const VALUES: usize = 10;
const VALUE_BYTES: usize = 512 << 10;

/// The number of service instances in the large catalog response. Each instance has `TAGS` tags.
const INSTANCES: usize = 3_000;
const TAGS: usize = 20;

/// The request targets that produce large responses.
const KEYS: &str = "/v1/kv/long/?recurse";
const SERVICES: &str = "/v1/catalog/service/long";

fn main() {
    // Skip non-numeric arguments, because Cargo adds `--bench`.
    let seconds = std::env::args().find_map(|argument| argument.parse().ok()).unwrap_or(10);
    let directory = tempfile::tempdir().expect("a directory");
    let mut options = lictor_tests::agent::server_options(directory.path());
    options.extend(["-log-level=error".to_owned(), "-dns-port=0".to_owned()]);
    let agent = Agent::start(&options);
    agent.wait_for_leader();
    for n in 0..VALUES {
        agent.put(&format!("/v1/kv/long/{n}"), &vec![b'v'; VALUE_BYTES]);
    }
    let tags = (0..TAGS).map(|n| format!("\"{n:0100}\"")).collect::<Vec<_>>().join(",");
    let mut http = agent.http();
    for n in 0..INSTANCES {
        let node = format!(
            "{{\"Node\":\"n{n}\",\"Address\":\"10.0.0.1\",\"Service\":{{\"Service\":\"long\",\"Tags\":[{tags}]}}}}"
        );
        let answer = http.request("PUT", "/v1/catalog/register", node.as_bytes()).expect("an answer");
        assert_eq!(answer.status, 200, "{answer:?}");
    }
    println!("| | GET p50 | p99 | PUT p50 | p99 | refused | most memory |");
    println!("|---|---|---|---|---|---|---|");
    measure(&agent, "undisturbed", seconds);
    let stop = Arc::new(AtomicBool::new(false));
    let address = agent.address();
    let open_count: [Arc<AtomicUsize>; 5] = Default::default();
    let [heads, bodies, unread, services, unfinished] = open_count.each_ref().map(Arc::clone);
    let mut attackers = vec![
        attack(&stop, move || trickle(address, (SLOW, heads), b"GET /v1/kv/x HTTP/1.1\r\nHost: x\r\nX-Slow: ".into())),
        attack(&stop, move || trickle(address, (SLOW, bodies), put(500_000, 0))),
        attack(&stop, move || trickle(address, (UNREAD, unread), get(KEYS))),
        attack(&stop, move || trickle(address, (UNREAD, services), get(SERVICES))),
        attack(&stop, move || trickle(address, (UNFINISHED, unfinished), put(500_000, 499_000))),
    ];
    for port in agent.ports() {
        attackers.push(attack(&stop, move || noise(SocketAddr::new(address.ip(), port))));
    }
    let count = || open_count.iter().map(|open_count| open_count.load(Ordering::Relaxed)).sum::<usize>();
    until("all attackers are connected", || (count() == 2 * SLOW + 2 * UNREAD + UNFINISHED).then_some(()));
    measure(&agent, "under attack", seconds);
    stop.store(true, Ordering::Relaxed);
    for attacker in attackers {
        attacker.join().expect("it does not panic");
    }
    measure(&agent, "afterwards", seconds);
    for (name, target) in [("beside readers of keys", KEYS), ("beside readers of services", SERVICES)] {
        let stop = Arc::new(AtomicBool::new(false));
        let read = |_| attack(&stop, move || read_repeatedly(address, target));
        let readers: Vec<_> = (0..READERS).map(read).collect();
        measure(&agent, name, seconds);
        stop.store(true, Ordering::Relaxed);
        for reader in readers {
            reader.join().expect("it does not panic");
        }
    }
}

/// Builds a GET request for `target`.
fn get(target: &str) -> Vec<u8> {
    format!("GET {target} HTTP/1.1\r\nHost: x\r\n\r\n").into_bytes()
}

/// Builds a PUT request that declares a body of `length` bytes but contains only `sent` bytes of it.
fn put(length: usize, sent: usize) -> Vec<u8> {
    let head = format!("PUT /v1/kv/x HTTP/1.1\r\nHost: x\r\nContent-Length: {length}\r\n\r\n");
    [head.into_bytes(), vec![b'x'; sent]].concat()
}

/// Returns a step that requests `target` and reads the whole response, reconnecting if necessary.
fn read_repeatedly(address: SocketAddr, target: &'static str) -> impl FnMut() + Send {
    let mut connection = None;
    move || {
        let connected = connection.take().map_or_else(|| Http::connect(address), Ok);
        let read = connected.and_then(|mut http| http.request("GET", target, b"").map(|_| http));
        connection = read.ok();
    }
}

/// Calls `begin` to create a closure, then spawns a thread that runs the closure in a loop until `stop` is set.
fn attack<S: FnMut() + Send + 'static>(stop: &Arc<AtomicBool>, begin: impl FnOnce() -> S) -> thread::JoinHandle<()> {
    let (stop, mut step) = (Arc::clone(stop), begin());
    thread::spawn(move || {
        while !stop.load(Ordering::Relaxed) {
            step();
        }
    })
}

/// Returns a closure that simulates `count` slow clients when it is called in a loop. Each client connects, sends
/// `beginning`, and then sends one byte per second. The closure stores the number of open connections in `open_count`.
fn trickle(
    address: SocketAddr,
    (count, open_count): (usize, Arc<AtomicUsize>),
    beginning: Vec<u8>,
) -> impl FnMut() + Send {
    let mut open: Vec<TcpStream> = Vec::new();
    move || {
        let begun = Instant::now();
        open.retain_mut(|stream| match stream.write(b"x") {
            Ok(_) => true,
            Err(error) => error.kind() == std::io::ErrorKind::WouldBlock,
        });
        while open.len() < count && begun.elapsed() < Duration::from_secs(1) {
            let connected = TcpStream::connect_timeout(&address, Duration::from_millis(200));
            let Ok(mut stream) = connected else { break };
            if stream.write_all(&beginning).and_then(|()| stream.set_nonblocking(true)).is_ok() {
                open.push(stream);
            }
        }
        open_count.store(open.len(), Ordering::Relaxed);
        thread::sleep(Duration::from_secs(1).saturating_sub(begun.elapsed()));
    }
}

/// Returns a step that sends 1 MiB of random bytes per second, half over UDP and half over TCP.
fn noise(address: SocketAddr) -> impl FnMut() + Send {
    let socket = UdpSocket::bind((address.ip(), 0)).expect("a socket");
    let mut state = 0x9e37_79b9_7f4a_7c15_u64 ^ u64::from(address.port());
    move || {
        let begun = Instant::now();
        let mut bytes = vec![0; 512 << 10];
        for byte in &mut bytes {
            // Xorshift is sufficient, because the bytes only need to vary.
            state ^= state << 13;
            state ^= state >> 7;
            state ^= state << 17;
            *byte = state as u8;
        }
        for datagram in bytes.chunks(1_400) {
            let _ = socket.send_to(datagram, address);
        }
        if let Ok(mut stream) = TcpStream::connect_timeout(&address, Duration::from_millis(200)) {
            let _ = stream.set_write_timeout(Some(Duration::from_millis(200)));
            let _ = stream.write_all(&bytes);
        }
        thread::sleep(Duration::from_secs(1).saturating_sub(begun.elapsed()));
    }
}

/// Prints the latency and the failures of a well-behaved client that reads and writes a small key.
fn measure(agent: &Agent, name: &str, seconds: u64) {
    let until = Instant::now() + Duration::from_secs(seconds);
    let (mut gets, mut puts, mut refused) = (Vec::new(), Vec::new(), 0);
    let mut connection = None;
    agent.put("/v1/kv/small", b"value");
    while Instant::now() < until {
        let value = format!("{:05}", puts.len());
        for (method, body, times) in [("GET", &b""[..], &mut gets), ("PUT", value.as_bytes(), &mut puts)] {
            let begun = Instant::now();
            let connected = connection.take().map_or_else(|| Http::connect(agent.address()), Ok);
            let answer = connected.and_then(|mut http| {
                let answer = http.request(method, "/v1/kv/small", body)?;
                Ok((http, answer))
            });
            match answer {
                Ok((http, answer)) if answer.status == 200 => {
                    connection = Some(http);
                    times.push(begun.elapsed());
                }
                _ => refused += 1,
            }
        }
        thread::sleep(Duration::from_millis(1));
    }
    let mut shown = String::new();
    for times in [&mut gets, &mut puts] {
        times.sort_unstable();
        for percent in [50, 99] {
            let time = times.get(times.len() * percent / 100).copied().unwrap_or_default();
            shown.push_str(&format!(" {:.2} ms |", time.as_secs_f64() * 1e3));
        }
    }
    println!("| {name} |{shown} {refused} | {} MiB |", peak_memory(agent) >> 10);
}

/// Returns the agent's peak resident memory, in KiB.
fn peak_memory(agent: &Agent) -> u64 {
    let status = std::fs::read_to_string(format!("/proc/{}/status", agent.id())).unwrap_or_default();
    let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:"));
    line.and_then(|line| line.split_whitespace().next()?.parse().ok()).unwrap_or_default()
}
