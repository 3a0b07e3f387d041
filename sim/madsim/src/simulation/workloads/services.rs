//! A client that deploys services with HTTP and TCP checks, and the application that those checks reach.
//!
//! - `dns/follows-health`: in a calm period, DNS soon lists a service exactly if its application is healthy. This also
//!   holds while many other checks of the same agent hang.

use std::collections::BTreeSet;
use std::io;
use std::rc::Rc;
use std::time::Duration;

use lictor_machine::net::{TcpListener, TcpStream, UdpSocket};
use lictor_machine::task::spawn_local;
use lictor_machine::time::{elapsed, sleep, timeout};
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};

use super::{any_agent, rest};
use crate::layout::{APPLICATION, DNS_PORT};
use crate::random::Random;
use crate::simulation::agent::Agent;
use crate::simulation::client::Client;
use crate::simulation::http::Request;
use crate::simulation::run::Run;

/// How long DNS may take to follow a check with an interval of one second. This covers a restart and an election.
const FOLLOWS_WITHIN: Duration = Duration::from_secs(15);

const DNS_TIMEOUT: Duration = Duration::from_secs(2);

/// The service whose checks never get an answer.
const HANGING: &str = "app-hanging";

/// Starts the application. The path of a request names a service, which decides the answer.
pub(in crate::simulation) fn start_application(run: &Rc<Run>) {
    let own = Rc::clone(run);
    run.hosts.application.start_async(async move {
        let listener = TcpListener::bind((*APPLICATION.ip(), APPLICATION.port())).expect("the port should be free");
        while let Ok((stream, _)) = listener.accept().await {
            spawn_local(answer_check(Rc::clone(&own), stream));
        }
    });
}

async fn answer_check(run: Rc<Run>, stream: TcpStream) -> io::Result<()> {
    let mut stream = BufReader::new(stream);
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        if stream.read_line(&mut head).await? == 0 {
            return Ok(());
        }
    }
    let service = head.split(' ').nth(1).unwrap_or_default().trim_start_matches('/');
    if service != HANGING {
        let status = if run.failing_services.borrow().contains(service) { 500 } else { 200 };
        stream
            .write_all(format!("HTTP/1.1 {status} \r\nConnection: close\r\nContent-Length: 0\r\n\r\n").as_bytes())
            .await?;
    }
    stream.read_to_end(&mut Vec::new()).await.map(drop)
}

fn registration(name: &str, checks: &[Value]) -> Request {
    Request::put_json("/v1/agent/service/register", &json!({ "Name": name, "Port": 80, "Checks": checks })).read_only()
}

fn http_check(service: &str, timeout: &str) -> Value {
    json!({ "HTTP": format!("http://{APPLICATION}/{service}"), "Interval": "1s", "Timeout": timeout })
}

/// Deploys one service after another, and changes the health of each a few times.
pub(super) async fn deploy(run: Rc<Run>, mut random: Random) {
    let mut client = Client::new(&run);
    let tcp_check = json!({ "TCP": APPLICATION.to_string(), "Interval": "2s", "Timeout": "2s" });
    // The agents that have not confirmed the removal of their hanging checks. A restart can bring those checks back.
    let mut unconfirmed = BTreeSet::new();
    for name in (0..).map(|number| format!("app-{number}")).take_while(|_| !run.is_over()) {
        let agent = &run.agents[any_agent(&run, &mut random)];
        let start = elapsed();
        let may_return = unconfirmed.contains(&agent.number);
        if may_return && has_service(&mut client, agent, HANGING).await {
            deregister(&mut client, agent, HANGING).await;
        }
        client.insist(agent.number, &registration(&name, &[http_check(&name, "1s"), tcp_check.clone()])).await;
        expect_in_dns(&run, &name, true, start, &mut random).await;

        let hangs = random.one_in(2);
        if hangs {
            // An eighth of the open files limits the running checks.
            let many = (run.plan.driver.open_files as usize / 7).min(150);
            let checks = vec![http_check(HANGING, "1m"); random.pick(&[8, many, many])];
            client.insist(agent.number, &registration(HANGING, &checks)).await;
        }
        for is_healthy in [false, true, false].into_iter().take_while(|_| !run.is_over()) {
            rest(&run, random.millis(0..=3_000)).await;
            // After a restart, an agent does not know which checks are quick.
            if (hangs || may_return) && agent.started_at.get() > start {
                break;
            }
            run.failing_services.replace((!is_healthy).then(|| name.clone()).into_iter().collect());
            let _crowded = hangs.then(|| agent.hanging_checks.begin());
            expect_in_dns(&run, &name, is_healthy, elapsed(), &mut random).await;
        }
        if hangs && !deregister(&mut client, agent, HANGING).await {
            unconfirmed.insert(agent.number);
        }
        deregister(&mut client, agent, &name).await;
    }
}

/// Removes a service, unless an attempt with an unknown outcome has already done so. Returns whether the first attempt
/// was answered. Otherwise the agent may have failed to store the removal.
async fn deregister(client: &mut Client, agent: &Agent, service: &str) -> bool {
    let request = Request::put(format!("/v1/agent/service/deregister/{service}"), "").read_only();
    let mut is_confirmed = true;
    while client.call(agent.number, &request).await.is_err() {
        is_confirmed = false;
        if !has_service(client, agent, service).await {
            break;
        }
        sleep(Duration::from_millis(500)).await;
    }
    is_confirmed
}

async fn has_service(client: &mut Client, agent: &Agent, service: &str) -> bool {
    client.insist(agent.number, &Request::get("/v1/agent/services")).await.json().get(service).is_some()
}

/// Asks random agents until DNS lists `service` as expected. The service's health has been constant since `start`.
async fn expect_in_dns(run: &Run, service: &str, is_healthy: bool, start: Duration, random: &mut Random) {
    let deadline = elapsed() + FOLLOWS_WITHIN;
    let last_answer = loop {
        let agent = &run.agents[any_agent(run, random)];
        let uses_tcp = random.one_in(3);
        let answer =
            timeout(DNS_TIMEOUT, is_listed(agent, service, uses_tcp)).await.unwrap_or_else(|late| Err(late.into()));
        run.recorder.count(if answer.is_ok() { "DNS answers" } else { "DNS failures" });
        if answer.as_ref().is_ok_and(|is_listed| *is_listed == is_healthy) || elapsed() > deadline {
            break answer;
        }
        sleep(Duration::from_millis(300)).await;
    };

    let has_lost_order = |agent: &Agent| agent.hanging_checks.is_active() && agent.restarts.has_held_since(start);
    if run.calm.has_lasted_since(start) && !run.agents.iter().any(has_lost_order) {
        run.require("dns/follows-health", last_answer.as_ref().is_ok_and(|is_listed| *is_listed == is_healthy), || {
            let health = if is_healthy { "healthy" } else { "failing" };
            let answer = last_answer.map_or_else(|error| format!("fails ({error})"), |_| "says otherwise".to_owned());
            format!("the service {service} has been {health} for {FOLLOWS_WITHIN:?}, but DNS {answer}")
        });
    }
}

/// Asks an agent for the addresses of a service, and returns whether it has any.
async fn is_listed(agent: &Agent, service: &str, uses_tcp: bool) -> io::Result<bool> {
    const HEADER: [u8; 12] = [0, 1, 1, 0, 0, 1, 0, 0, 0, 0, 0, 0];
    const TYPE_A_CLASS_IN: [u8; 4] = [0, 1, 0, 1];
    let labels = [service, "service", "consul", ""].map(|label| [&[label.len() as u8], label.as_bytes()].concat());
    let query = [&HEADER[..], &labels.concat(), &TYPE_A_CLASS_IN].concat();

    let address = (agent.host.ip(), DNS_PORT);
    let mut header = [0; HEADER.len()];
    if uses_tcp {
        let mut stream = TcpStream::connect(address).await?;
        stream.write_all(&[&(query.len() as u16).to_be_bytes(), &query[..]].concat()).await?;
        stream.read_u16().await?;
        stream.read_exact(&mut header).await?;
    } else {
        let socket = UdpSocket::bind("0.0.0.0:0").await?;
        socket.connect(address).await?;
        socket.send(&query).await?;
        socket.recv(&mut header).await?;
    }
    // The codes are NOERROR and NXDOMAIN. Bytes 6 and 7 count the answers.
    match header[3] & 0xf {
        0 | 3 => Ok(header[6..8] != [0, 0]),
        code => Err(io::Error::other(format!("response code {code}"))),
    }
}
