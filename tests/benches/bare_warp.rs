//! A minimal server that reads each request and responds with `true`. It shows the maximum throughput of warp on a
//! machine. `tests/benches/compare` starts it as a baseline.

use std::net::SocketAddr;

use warp::Filter as _;

/// The same allocator as the agent uses.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

#[tokio::main]
async fn main() {
    let address = std::env::args().nth(1).and_then(|address| address.parse::<SocketAddr>().ok());
    warp::serve(warp::body::bytes().map(|_| "true")).run(address.expect("usage: bare-warp IP:PORT")).await;
}
