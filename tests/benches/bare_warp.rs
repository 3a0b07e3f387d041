//! A server that reads each request and answers `true`: the most that warp serves on a machine. `tests/benches/compare` starts it.

use std::net::SocketAddr;

use warp::Filter as _;

/// The agent's allocator.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

#[tokio::main]
async fn main() {
    let address = std::env::args().nth(1).and_then(|address| address.parse::<SocketAddr>().ok());
    warp::serve(warp::body::bytes().map(|_| "true")).run(address.expect("usage: bare-warp IP:PORT")).await;
}
