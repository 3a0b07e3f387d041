//! `lictor catalog`: lists the datacenters, nodes and services of the cluster.

use std::collections::BTreeMap;
use std::process::ExitCode;

use clap::Subcommand;
use lictor_client::Query;
use lictor_client::types::{CatalogService, Node};

use crate::client::{Client, Error, Options};
use crate::error::{self, CommandError};
use crate::format::Format;
use crate::hint;
use crate::line::one_line;
use crate::table::table;

/// The number of characters of a node ID that the default table shows.
const SHORT_ID: usize = 8;

/// Lists datacenters, nodes and services
#[derive(Debug, clap::Args)]
#[command(
    disable_help_flag = true,
    disable_help_subcommand = true,
    long_about = "Lists the datacenters, nodes and services in the catalog.\n\n    $ lictor catalog datacenters\n    \
                  $ lictor catalog nodes -service=web\n    $ lictor catalog services -tags"
)]
pub(crate) struct Args {
    #[command(subcommand)]
    command: Commands,
}

#[derive(Debug, Subcommand)]
enum Commands {
    Datacenters(Datacenters),
    Nodes(Nodes),
    Services(Services),
}

/// Lists the known datacenters
#[derive(Debug, clap::Args)]
#[command(
    disable_help_flag = true,
    long_about = "Lists the known datacenters, nearest first.\n\n    \
                  $ lictor catalog datacenters"
)]
struct Datacenters {
    #[command(flatten)]
    client: Options,
    #[command(flatten)]
    format: Format,
}

/// Lists the nodes of a datacenter
#[derive(Debug, clap::Args)]
#[command(
    disable_help_flag = true,
    long_about = "Lists the nodes of a datacenter.\n\n    $ lictor catalog nodes\n    $ lictor catalog nodes \
                  -service=web -near=_agent\n    $ lictor catalog nodes -node-meta=rack=a7 -detailed"
)]
struct Nodes {
    #[command(flatten)]
    client: Options,
    #[command(flatten)]
    format: Format,
    /// Show the tagged addresses and metadata of each node.
    #[arg(long)]
    detailed: bool,
    /// List only nodes that match this expression, such as 'Meta.rack == a7'. With -service, the expression applies
    /// to the service's instances.
    #[arg(long, value_name = "expression", default_value = "")]
    filter: String,
    /// Sort by estimated round-trip time from this node. Use _agent for the agent's own node.
    #[arg(long, value_name = "node", default_value = "")]
    near: String,
    /// List only nodes with this metadata. Can be specified multiple times.
    #[arg(long, value_name = "key=value")]
    node_meta: Vec<String>,
    /// List only nodes that run this service.
    #[arg(long, value_name = "name", default_value = "")]
    service: String,
}

/// Lists the services of a datacenter
#[derive(Debug, clap::Args)]
#[command(
    disable_help_flag = true,
    long_about = "Lists the services of a datacenter.\n\n    $ lictor catalog services\n    $ lictor catalog \
                  services -tags\n    $ lictor catalog services -node=web-1"
)]
struct Services {
    #[command(flatten)]
    client: Options,
    #[command(flatten)]
    format: Format,
    /// List only the services on this node.
    #[arg(long, value_name = "name", default_value = "")]
    node: String,
    /// List only services on nodes with this metadata. Can be specified multiple times.
    #[arg(long, value_name = "key=value")]
    node_meta: Vec<String>,
    /// Show the tags of each service.
    #[arg(long)]
    tags: bool,
}

pub(crate) fn run(args: Args) -> ExitCode {
    let listed = match args.command {
        Commands::Datacenters(args) => datacenters(args),
        Commands::Nodes(args) => nodes(args),
        Commands::Services(args) => services(args),
    };
    error::status(listed)
}

fn datacenters(args: Datacenters) -> Result<(), CommandError> {
    let names = run_query(args.client, "listing datacenters", |api| api.catalog().datacenters())?;
    args.format.print(&names, |names| lines(names.iter()));
    Ok(())
}

fn lines<'n>(names: impl Iterator<Item = &'n String>) -> String {
    names.map(|name| format!("{}\n", one_line(name))).collect()
}

fn nodes(args: Nodes) -> Result<(), CommandError> {
    let (meta, doing) = (metas(&args.node_meta)?, "listing nodes");
    let mut nodes = if args.service.is_empty() {
        run_query(args.client, doing, |api| with_filters(api.catalog().nodes(), &meta, &args.near, &args.filter))?
    } else {
        let instances = run_query(args.client, doing, |api| {
            with_filters(api.catalog().service(&args.service), &meta, &args.near, &args.filter)
        })?;
        instances.into_iter().map(node_of).collect()
    };
    // List a node only once, even if it runs several instances of the service.
    nodes.dedup_by(|a, b| a.node == b.node);
    args.format.print(&nodes, |nodes| node_table(nodes, args.detailed));
    report_no_match("nodes", nodes.is_empty());
    Ok(())
}

fn node_table(nodes: &[Node], detailed: bool) -> String {
    if nodes.is_empty() {
        return String::new();
    }
    let mut titles = vec!["Node", "ID", "Address", "DC"];
    if detailed {
        titles.extend(["TaggedAddresses", "Meta"]);
    }
    let titles = titles.into_iter().map(str::to_owned).collect();
    table(&std::iter::once(titles).chain(nodes.iter().map(|node| row(node, detailed))).collect::<Vec<_>>())
}

fn row(node: &Node, detailed: bool) -> Vec<String> {
    let id = if detailed { &node.id } else { node.id.get(..SHORT_ID).unwrap_or(&node.id) };
    let mut row = [&node.node, id, &node.address, &node.datacenter].map(str::to_owned).to_vec();
    if detailed {
        row.extend([pairs(&node.tagged_addresses), pairs(&node.meta)]);
    }
    row
}

/// Returns the node of a service instance.
fn node_of(instance: CatalogService) -> Node {
    let mut node = Node::default();
    (node.id, node.node, node.address, node.datacenter) =
        (instance.id, instance.node, instance.address, instance.datacenter);
    (node.tagged_addresses, node.meta) = (instance.tagged_addresses, instance.node_meta);
    node
}

fn services(args: Services) -> Result<(), CommandError> {
    let meta = metas(&args.node_meta)?;
    let doing = "listing services";
    let services: BTreeMap<String, Vec<String>> = if args.node.is_empty() {
        run_query(args.client, doing, |api| with_filters(api.catalog().services(), &meta, "", ""))?
            .into_iter()
            .collect()
    } else {
        let node = run_query(args.client, doing, |api| with_filters(api.catalog().node(&args.node), &meta, "", ""))?;
        merged(node.unwrap_or_default().services.into_values().map(|service| (service.service, service.tags)))
    };
    args.format.print(&services, |services| match args.tags {
        true => table(&services.iter().map(|(name, tags)| vec![name.clone(), tags.join(",")]).collect::<Vec<_>>()),
        false => lines(services.keys()),
    });
    report_no_match("services", services.is_empty());
    Ok(())
}

/// Groups service instances by name and merges their tags.
fn merged(named: impl Iterator<Item = (String, Vec<String>)>) -> BTreeMap<String, Vec<String>> {
    let mut all = BTreeMap::<String, std::collections::BTreeSet<String>>::new();
    for (name, tags) in named {
        all.entry(name).or_default().extend(tags);
    }
    all.into_iter().map(|(name, tags)| (name, tags.into_iter().collect())).collect()
}

/// Prints a note on standard error if the result is empty. An empty result is not an error.
fn report_no_match(what: &str, is_empty: bool) {
    if is_empty {
        complain!("No {what} match the given query - try expanding your search.");
        hint::hint(hint::HIDDEN_BY_ACLS);
    }
}

/// Splits each `-node-meta` option into key and value.
fn metas(given: &[String]) -> Result<Vec<(&str, &str)>, CommandError> {
    let wrong = |text| CommandError(format!("invalid value \"{text}\" for flag -node-meta: expected key=value"));
    given.iter().map(|text| text.split_once('=').ok_or_else(|| wrong(text))).collect()
}

/// Adds three parameters to `query`: the node metadata, the `near` node for sorting, and the filter expression. Omits
/// `near` and `filter` if they are empty.
fn with_filters<T>(query: Query<T>, meta: &[(&str, &str)], near: &str, filter: &str) -> Query<T> {
    let query = meta.iter().fold(query, |query, (key, value)| query.node_meta(key, value));
    let query = if filter.is_empty() { query } else { query.filter(filter) };
    if near.is_empty() { query } else { query.near(near) }
}

/// Connects to the agent and runs one query. `doing` describes the query in error messages.
fn run_query<T: 'static>(
    options: Options,
    doing: &str,
    query: impl FnOnce(&lictor_client::Client) -> Query<T>,
) -> Result<T, CommandError> {
    let failed = |error: Error| CommandError(format!("Error {doing}: {error}"));
    Client::new(options).and_then(|client| client.call(query)).map_err(failed)
}

fn pairs(map: &BTreeMap<String, String>) -> String {
    map.iter().map(|(key, value)| format!("{key}={value}")).collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn nodes_are_formatted_as_rows() {
        let node = json!({ "Node": "a", "ID": "adf4238a-882b", "Address": "10.0.0.1", "Datacenter": "dc1",
            "TaggedAddresses": { "wan": "1.2.3.4", "lan": "10.0.0.1" }, "Meta": { "rack": "a7" } });
        let node = from_value(node).unwrap();
        assert_eq!(row(&node, false), ["a", "adf4238a", "10.0.0.1", "dc1"]);
        assert_eq!(row(&node, true)[4..], ["lan=10.0.0.1, wan=1.2.3.4", "rack=a7"]);
        assert_eq!(row(&from_value(json!({ "Node": "b" })).unwrap(), false), ["b", "", "", ""]);
    }

    #[test]
    fn node_metadata_is_split_at_the_first_equals_sign() {
        assert_eq!(metas(&["a=b=c".to_owned()]).unwrap(), [("a", "b=c")]);
        assert!(metas(&["a".to_owned()]).unwrap_err().0.contains("-node-meta"));
    }

    #[test]
    fn instances_of_a_service_are_merged() {
        let tagged = |name: &str, tag: &str| (name.to_owned(), vec![tag.to_owned()]);
        let merged = merged([tagged("web", "b"), tagged("db", "x"), tagged("web", "a")].into_iter());
        assert_eq!(merged, [tagged("db", "x"), ("web".to_owned(), vec!["a".to_owned(), "b".to_owned()])].into());
    }
}
