//! `/v1/agent/host`: information about the machine, with Consul's field names.

use std::fs::read_to_string;
use std::path::Path;
use std::time::UNIX_EPOCH;

use serde_json::{Value, json};

use crate::exchange::Exchange;
use crate::response::{self, HttpResponse};

pub(super) async fn answer(exchange: Exchange<'_>) -> Result<HttpResponse, HttpResponse> {
    Ok(response::json(&exchange.memory.memory().await.convert(describe).await?, exchange.params.layout()))
}

/// Collects the host information. A value that cannot be read is `null` or empty, and failed reads are listed under `Errors`.
fn describe() -> Value {
    let mut errors = Vec::new();
    let [memory, processors, uptime, name, kernel] =
        ["meminfo", "cpuinfo", "uptime", "sys/kernel/hostname", "sys/kernel/osrelease"].map(|file| {
            read_to_string(Path::new("/proc").join(file))
                .inspect_err(|why| errors.push(format!("/proc/{file}: {why}")))
                .unwrap_or_default()
        });
    let bytes = |name| Some(field(&memory, name)?.strip_suffix(" kB")?.parse::<u64>().ok()? << 10);
    let memory =
        bytes("MemTotal").zip(bytes("MemAvailable")).map(|(total, available)| space(total, available, "available"));
    let disk = rustix::fs::statvfs("/").inspect_err(|why| errors.push(format!("/: {why}"))).ok();
    let processors = processors.split_terminator("\n\n").enumerate();
    let processors = processors.map(|(number, text)| json!({ "cpu": number, "vendorId": field(text, "vendor_id"), "modelName": field(text, "model name") }));
    json!({
        "Memory": memory,
        "CPU": processors.collect::<Vec<_>>(),
        "Disk": disk.map(|disk| space(disk.f_blocks * disk.f_frsize, disk.f_bavail * disk.f_frsize, "free")),
        "Host": {
            "hostname": name.trim(),
            "uptime": uptime.split('.').next().and_then(|seconds| seconds.parse::<u64>().ok()),
            "os": std::env::consts::OS,
            "kernelVersion": kernel.trim(),
            "kernelArch": std::env::consts::ARCH,
        },
        "CollectionTime": UNIX_EPOCH.elapsed().ok().and_then(|time| u64::try_from(time.as_nanos()).ok()),
        "Errors": (!errors.is_empty()).then_some(errors),
    })
}

/// Finds the first line of the form `name: value` in `text`, and returns its value.
fn field<'t>(text: &'t str, name: &str) -> Option<&'t str> {
    text.lines()
        .filter_map(|line| line.split_once(':'))
        .find(|(key, _)| key.trim() == name)
        .map(|(_, value)| value.trim())
}

fn space(total: u64, left: u64, name_of_left: &str) -> Value {
    let used = total.saturating_sub(left);
    json!({ "total": total, name_of_left: left, "used": used, "usedPercent": 100.0 * used as f64 / total as f64 })
}
