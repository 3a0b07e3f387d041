//! `lictor rtt`: estimates round-trip times.

use std::process::ExitCode;

use lictor_client::types::{self, AgentConfig, DatacenterCoordinates, NodeCoordinate};
use lictor_core::case::same_name;
use lictor_core::coordinate::{Coordinate, DIMENSIONS, distance};
use serde_json::json;

use crate::client::{Client, Error, Options};
use crate::error::{self, CommandError};
use crate::format::Format;
use crate::help;

/// Estimates the round-trip time between two nodes
#[derive(Debug, clap::Args)]
#[command(
    disable_help_flag = true,
    long_about = "Estimates the round-trip time between two nodes from their network coordinates. The second node\n\
                  defaults to the agent's own node. With -wan, both nodes must be servers, written as <node\n\
                  name>.<datacenter>.\n\n    \
                  $ lictor rtt node1 node2\n    \
                  $ lictor rtt -wan node1.dc1 node2.dc2"
)]
pub(crate) struct Args {
    #[command(flatten)]
    client: Options,
    #[command(flatten)]
    format: Format,
    /// Use the coordinates of servers in the WAN pool.
    #[arg(long)]
    wan: bool,
    /// One or two node names.
    #[arg(value_name = "NODE...")]
    node: Vec<String>,
}

pub(crate) fn run(args: Args) -> ExitCode {
    error::status(estimate(args))
}

fn estimate(args: Args) -> Result<(), CommandError> {
    let (first, second) = match &args.node[..] {
        [first] => (first, None),
        [first, second] => (first, Some(second)),
        _ => return Err(help::after("One or two node names must be specified", &["rtt"])),
    };
    if args.wan {
        for node in &args.node {
            check_wan_name(node)?;
        }
    }
    let client = Client::new(args.client)
        .map_err(|error: Error| CommandError(format!("Error connecting to Lictor agent: {error}")))?;
    let second = match second {
        Some(second) => second.clone(),
        None => {
            let agent = client.call(|api| api.agent().info());
            own_name(
                &agent.map_err(|error| CommandError(format!("Unable to look up agent info: {error}")))?.config,
                args.wan,
            )
        }
    };
    let failed = |error| CommandError(format!("Error getting coordinates: {error}"));
    let (found, kind) = match args.wan {
        true => (wan_coordinates(&client.call(|api| api.catalog().wan_coordinates()).map_err(failed)?), "WAN"),
        false => (coordinates_by_name(&client.call(|api| api.catalog().coordinates()).map_err(failed)?, None), "LAN"),
    };
    let coordinate_of = |node: &str| {
        let coordinate_of =
            found.iter().find(|(name, _)| same_name(name, node)).map(|(_, coordinate_of)| coordinate_of);
        coordinate_of.ok_or_else(|| CommandError(format!("Could not find a coordinate for node \"{node}\"")))
    };
    let rtt = distance(coordinate_of(first)?, coordinate_of(&second)?).as_secs_f64() * 1e3;
    let estimate = json!({ "From": first, "To": second, "Milliseconds": rtt, "Pool": kind });
    args.format
        .print(&estimate, |_| format!("Estimated {first} <-> {second} rtt: {rtt:.3} ms (using {kind} coordinates)\n"));
    Ok(())
}

/// Checks that `node` has the form of a name in the WAN pool: `<node name>.<datacenter>`.
fn check_wan_name(node: &str) -> Result<(), CommandError> {
    match node.rsplit_once('.') {
        Some((name, datacenter)) if !name.is_empty() && !datacenter.is_empty() => Ok(()),
        _ => Err(CommandError("Node names must be specified as <node name>.<datacenter> with -wan".to_owned())),
    }
}

fn own_name(agent: &AgentConfig, wan: bool) -> String {
    if wan { format!("{}.{}", agent.node_name, agent.datacenter) } else { agent.node_name.clone() }
}

/// Returns the coordinates by node name. If `datacenter` is given, each node name gets the datacenter as a suffix.
fn coordinates_by_name(nodes: &[NodeCoordinate], datacenter: Option<&str>) -> Vec<(String, Coordinate)> {
    let name = |name: &str| datacenter.map_or_else(|| name.to_owned(), |datacenter| format!("{name}.{datacenter}"));
    nodes.iter().filter_map(|node| Some((name(&node.node), coordinate(&node.coord)?))).collect()
}

fn wan_coordinates(datacenters: &[DatacenterCoordinates]) -> Vec<(String, Coordinate)> {
    datacenters
        .iter()
        .flat_map(|servers| coordinates_by_name(&servers.coordinates, Some(&servers.datacenter)))
        .collect()
}

/// Converts a coordinate from the API's type to the engine's. Returns `None` if the coordinate is invalid.
fn coordinate(given: &types::Coordinate) -> Option<Coordinate> {
    let vector = <[f64; DIMENSIONS]>::try_from(&given.vector[..]).ok()?;
    let coordinate = Coordinate { vector, error: given.error, adjustment: given.adjustment, height: given.height };
    coordinate.is_valid().then_some(coordinate)
}

#[cfg(test)]
mod tests {
    use serde_json::from_value;

    use super::*;

    #[test]
    fn lan_and_wan_coordinates_are_parsed() {
        let at = |x: f64| json!({ "Vec": [x, 0, 0, 0, 0, 0, 0, 0], "Error": 1.5, "Adjustment": 0, "Height": 0.001 });
        let nodes = json!([{ "Node": "a", "Coord": at(0.0) }, { "Node": "b", "Coord": at(0.01) }, { "Node": "c" }]);
        let coordinates = coordinates_by_name(&from_value::<Vec<_>>(nodes.clone()).unwrap(), None);
        let names: Vec<_> = coordinates.iter().map(|(name, _)| name.as_str()).collect();
        assert_eq!(names, ["a", "b"]);
        assert_eq!(distance(&coordinates[0].1, &coordinates[1].1).as_micros(), 12_000);
        let wan =
            wan_coordinates(&from_value::<Vec<_>>(json!([{ "Datacenter": "dc1", "Coordinates": nodes }])).unwrap());
        assert_eq!(wan[1].0, "b.dc1");
    }

    #[test]
    fn wan_names_include_the_datacenter() {
        assert!(check_wan_name("foobar.dc1").is_ok() && check_wan_name("a.b.dc1").is_ok());
        assert!(check_wan_name("foobar").unwrap_err().0.contains("<node name>.<datacenter>"));
        let agent = from_value(json!({ "NodeName": "n", "Datacenter": "dc1" })).unwrap();
        assert_eq!((own_name(&agent, true), own_name(&agent, false)), ("n.dc1".to_owned(), "n".to_owned()));
    }
}
