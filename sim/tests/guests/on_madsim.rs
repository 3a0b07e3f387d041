//! Tests guests that use madsim's API and hyper directly.

use std::collections::HashSet;
use std::error::Error;
use std::time::{Duration, Instant};

use bytes::Bytes;
use http::Request;
use http_body_util::{BodyExt as _, Full};
use hyper_util::rt::TokioIo;
use lictor_sim::guest::Guest;
use lictor_sim::{Sim, Test};
use lictor_tests::sweep;
use madsim::net::{TcpListener, TcpStream};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use crate::plan_with;

type Outcome = Result<(), Box<dyn Error + Send + Sync>>;

/// Writes the elapsed time to a key every second, over a single connection. The key's flags are set to the first
/// element of a `HashSet`, so they depend on the set's iteration order.
async fn plain_hyper(guest: Guest) -> Outcome {
    let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(guest.connect().await?)).await?;
    madsim::task::spawn(connection);
    let start = Instant::now();
    loop {
        madsim::time::sleep(Duration::from_secs(1)).await;
        let any = (0..100).collect::<HashSet<u32>>().into_iter().next().unwrap();
        let body = Full::new(Bytes::from(start.elapsed().as_secs().to_string()));
        let request = Request::put(format!("/v1/kv/time?flags={any}")).header("host", "agent").body(body)?;
        sender.ready().await?;
        let response = sender.send_request(request).await?;
        let (status, body) = (response.status(), response.into_body().collect().await?.to_bytes());
        assert!(status.is_server_error() || body.starts_with(b"true"), "{status} {body:?}");
    }
}

#[test]
fn plain_hyper_reaches_the_agent_and_is_deterministic() {
    let setup = |sim: &mut Sim| {
        sim.guests_with("app", 1, plain_hyper);
        sim.keeps_changing("time");
    };
    let phase = Duration::from_secs(sweep(8, 20));
    let test = Test::servers(sweep(1, 3)).fault_phase(phase).recovery_phase(phase);
    test.seeds(0..sweep(1, 2)).check_determinism().try_run(setup).unwrap();
}

#[test]
fn guests_reach_each_other_by_name() {
    let setup = |sim: &mut Sim| {
        sim.guests_with("server", 1, |guest| async move {
            let (mut stream, _) = TcpListener::bind((guest.ip(), 80)).await?.accept().await?;
            guest.client().kv().put("heard", stream.read_u8().await?.to_string()).await?;
            Outcome::Ok(())
        });
        sim.guests_with("caller", 1, |_| async {
            madsim::time::sleep(Duration::from_secs(5)).await;
            let mut stream = TcpStream::connect("server-1:80").await?;
            stream.write_u8(42).await?;
            stream.flush().await?;
            std::future::pending::<Outcome>().await
        });
        sim.check_at_end("heard", |changes| match changes {
            [only] if only.number() == Some(42) => Ok(()),
            other => Err(format!("{other:?}")),
        });
    };
    Test::servers(1).replay(plan_with(10, &[])).try_run(setup).unwrap();
}
