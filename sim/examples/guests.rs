//! An example of guests: three copies of an async function increment a counter while the simulator injects faults.

use std::time::Duration;

use lictor_client::{Client, Result};

async fn count(client: Client) -> Result<()> {
    loop {
        let entry = client.kv().get("counter").await?.unwrap_or_default();
        let count: u64 = entry.text().and_then(|text| text.parse().ok()).unwrap_or(0);
        client.kv().put("counter", (count + 1).to_string()).cas(entry.modify_index).await?;
        client.sleep(Duration::from_secs(1)).await;
    }
}

fn main() {
    lictor_sim::Test::servers(3).seeds(0..5).run(|sim| {
        sim.guests("counter", 3, count);
        sim.always_increases("counter");
    });
}
