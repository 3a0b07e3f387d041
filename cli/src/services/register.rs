//! `lictor services register`: registers services from options or from configuration files.

use std::collections::BTreeSet;
use std::path::PathBuf;

use hyper::Method;
use lictor_core::case::without_case;
use serde_json::{Map, Value, json};

use crate::client::{Client, Options};
use crate::error::CommandError;
use crate::line::one_line;
use crate::{flags, help};

/// Registers services with the agent
#[derive(Debug, clap::Args)]
#[command(
    disable_help_flag = true,
    long_about = "Registers services with the agent. Describe one service with options, or any number of services\n\
                  with files in the format of the agent's configuration. Only files can define health checks. The\n\
                  agent keeps the services until they are deregistered.\n\n    \
                  $ lictor services register -name=web -port=8080 -tag=v1\n    \
                  $ lictor services register web.json db.hcl"
)]
pub(super) struct Args {
    #[command(flatten)]
    client: Options,
    #[command(flatten)]
    service: Service,
    /// JSON or HCL files, or directories of such files, with service or services blocks.
    #[arg(value_name = "FILE...")]
    files: Vec<PathBuf>,
}

/// The options that describe a service.
#[derive(Debug, Default, PartialEq, clap::Args)]
struct Service {
    /// Address of the service. [default: the agent's address]
    #[arg(long, value_name = "address", default_value = "")]
    address: String,
    /// ID of the service, which must be unique on the agent. [default: the name]
    #[arg(long, value_name = "id", default_value = "")]
    id: String,
    /// Metadata of the service. Can be specified multiple times.
    #[arg(long, value_name = "key=value", value_parser = pair)]
    meta: Vec<(String, String)>,
    /// Name of the service.
    #[arg(long, value_name = "name", default_value = "")]
    name: String,
    /// Port of the service.
    #[arg(long, value_name = "number", default_value_t = 0, value_parser = port)]
    port: u16,
    /// Tag of the service. Can be specified multiple times.
    #[arg(long, value_name = "tag")]
    tag: Vec<String>,
    /// Additional address of the service, such as wan=198.51.100.7:443. Can be specified multiple times.
    #[arg(long, value_name = "name=address", value_parser = tagged_address)]
    tagged_address: Vec<(String, Value)>,
}

impl Service {
    /// Returns the body of the registration request.
    fn into_body(self) -> Value {
        let meta: Map<_, _> = self.meta.into_iter().map(|(key, value)| (key, Value::from(value))).collect();
        json!({
            "ID": self.id,
            "Name": self.name,
            "Address": self.address,
            "Port": self.port,
            "Tags": self.tag,
            "Meta": meta,
            "TaggedAddresses": Map::from_iter(self.tagged_address),
        })
    }
}

pub(super) fn run(args: Args) -> Result<(), CommandError> {
    let usage = |message| help::after(message, &["services", "register"]);
    let services = match (args.files.is_empty(), args.service) {
        (true, service) if service.name.is_empty() => {
            return Err(usage("Specify either -name or at least one service definition file."));
        }
        (true, service) => vec![(service.name.clone(), service.into_body())],
        (false, service) if service != Service::default() => {
            return Err(usage("Describe the service either with options or with files, not with both."));
        }
        (false, _) => {
            let services = super::from_files(&args.files)?;
            let mut ids = BTreeSet::new();
            if let Some(service) = services.iter().find(|service| !ids.insert(without_case(&service.id).into_owned())) {
                return Err(CommandError::error(format!(
                    "two services have the ID {:?}: give each service its own id, which defaults to its name",
                    service.id
                )));
            }
            services.into_iter().map(|service| (service.name, service.body)).collect()
        }
    };
    let client =
        Client::new(args.client).map_err(|error| CommandError(format!("Error connecting to Lictor agent: {error}")))?;
    for (name, body) in services {
        let request = client.api().request(Method::PUT, "agent/service/register").json(&body);
        client
            .call(|_| async { request.send().await?.ok() })
            .map_err(|error| CommandError(format!("Error registering service {name:?}: {error}")))?;
        say!("Registered service: {}", one_line(&name));
    }
    Ok(())
}

fn port(text: &str) -> Result<u16, String> {
    flags::number(text).map_err(|_| "the port must be a number between 0 and 65535".to_owned())
}

/// Parses `key=value`.
pub(super) fn pair(text: &str) -> Result<(String, String), String> {
    let (key, value) = text.split_once('=').filter(|(key, _)| !key.is_empty()).ok_or("expected key=value")?;
    Ok((key.to_owned(), value.to_owned()))
}

/// Parses `name=host` or `name=host:port`. An IPv6 address with a port needs brackets.
fn tagged_address(text: &str) -> Result<(String, Value), String> {
    let (name, address) = pair(text).map_err(|_| "expected name=address or name=address:port")?;
    let (host, port) = match address.rsplit_once(':').filter(|(host, _)| host.ends_with(']') || !host.contains(':')) {
        Some((host, number)) => (host, port(number)?),
        None => (&*address, 0),
    };
    Ok((name, json!({ "Address": host.trim_matches(['[', ']']), "Port": port })))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tagged_addresses_may_have_a_port() {
        for (text, host, port) in [
            ("a=h:80", "h", 80),
            ("a=h", "h", 0),
            ("a=[::1]:80", "::1", 80),
            ("a=::1", "::1", 0),
            ("a=[::1]", "::1", 0),
        ] {
            assert_eq!(tagged_address(text), Ok(("a".to_owned(), json!({ "Address": host, "Port": port }))));
        }
        for text in ["h:80", "=h", "a=h:http", "a=h:65536"] {
            assert!(tagged_address(text).is_err(), "{text}");
        }
    }
}
