//! Runs the golden scripts in `testdata`. Each script states the property that it demonstrates, runs a scenario on a
//! small raft cluster, and prints everything that happens.
//!
//! To regenerate the expected output, run `UPDATE_GOLDENFILES=1 cargo test -p lictor-raft --test golden`. Review the
//! diff before you commit it.

mod cluster;

use std::error::Error;
use std::path::PathBuf;

use cluster::{Cluster, MessageFilter, address};
use goldenscript::{Command, Context, Runner};
use lictor_base::id::PeerId;
use lictor_raft::Change;
use lictor_test_require::sweep;

#[test]
fn golden_scripts() {
    let folder = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("testdata");
    let mut files: Vec<PathBuf> = std::fs::read_dir(folder).unwrap().map(|file| file.unwrap().path()).collect();
    files.sort();
    assert!(files.len() >= 15, "scripts are missing: {files:?}");
    for file in files {
        println!("{}", file.display());
        goldenscript::run(&mut Script::default(), &file).unwrap();
    }
}

/// Runs random sequences of steps to cover cases that the golden scripts miss. The steps include message faults (loss,
/// delay, duplication, reordering), slow disks, crashes, partitions, membership changes, leadership transfers and
/// snapshots.
#[test]
fn random_walks() {
    for seed in 0..sweep(20, 200) {
        println!("seed {seed}");
        Cluster::walk(seed, 2000);
    }
}

#[derive(Default)]
struct Script {
    cluster: Cluster,
}

impl Runner for Script {
    type Command = Command;

    fn run(&mut self, command: &Command, _: &Context) -> Result<String, Box<dyn Error>> {
        let mut args = command.consume_args();
        let key = |args: &mut goldenscript::ArgumentConsumer<'_>, key: &str| args.take_key(key).map(str::to_owned);
        let cluster = &mut self.cluster;
        match command.name.as_str() {
            // cluster nodes=N [disk=slow] [append=one]: creates a cluster. With `disk=slow`, writes complete only on
            // `persist`. With `append=one`, each append message carries a single entry.
            "cluster" => {
                let nodes = key(&mut args, "nodes").ok_or("nodes=N is missing")?.parse()?;
                let slow_disk = key(&mut args, "disk").as_deref() == Some("slow");
                let one_by_one = key(&mut args, "append").as_deref() == Some("one");
                *cluster = Cluster::new(nodes, slow_disk, one_by_one);
            }
            // elapse MS: advances the clock. A node sees the new time with its next message or tick.
            "elapse" => cluster.elapse(args.next_pos().ok_or("elapse MS")?.parse()?),
            // tick NODE...: runs the timeouts that are due on these nodes.
            "tick" => nodes(&mut args)?.into_iter().for_each(|node| cluster.handle_timeout(node)),
            // campaign NODE: advances the clock to the node's election deadline, and runs the timeout on that node
            // only.
            "campaign" => nodes(&mut args)?.into_iter().for_each(|node| cluster.campaign(node)),
            // put NODE VALUE...: proposes values on a node.
            "put" => {
                let node = node(args.next_pos().ok_or("put NODE VALUE")?)?;
                while let Some(value) = args.next_pos() {
                    cluster.propose(node, value);
                }
                cluster.close_batch(node);
            }
            // read NODE: requests a read-index round.
            "read" => nodes(&mut args)?.into_iter().for_each(|node| cluster.read(node)),
            // deliver [NODE...] [from=NODE] [only=KIND] [except=KIND]: delivers the messages for these nodes, or for
            // all.
            "deliver" => cluster.deliver(&chosen(&mut args)?),
            // twice NODE: delivers each message for this node twice.
            "twice" => nodes(&mut args)?.into_iter().for_each(|node| cluster.duplicate(node)),
            // reverse NODE: delivers the messages for this node in reverse order.
            "reverse" => nodes(&mut args)?.into_iter().for_each(|node| cluster.reverse(node)),
            // drop [NODE...] [from=NODE] [only=KIND] [except=KIND]: drops the messages for these nodes, or for all.
            "drop" => cluster.lose(&chosen(&mut args)?),
            // persist NODE... [writes=N]: completes all writes in progress, or the first N.
            "persist" => {
                let writes = key(&mut args, "writes").map_or(Ok(usize::MAX), |n| n.parse())?;
                nodes(&mut args)?.into_iter().for_each(|node| cluster.persist(node, writes));
            }
            // settle: delivers messages and completes writes until nothing is left to do.
            "settle" => cluster.settle(),
            // crash NODE... [writes=N]: stops the nodes. Writes in progress are lost, except for the first N.
            "crash" => {
                let survive = key(&mut args, "writes").map_or(Ok(0), |n| n.parse())?;
                nodes(&mut args)?.into_iter().for_each(|node| cluster.crash(node, survive));
            }
            // restart NODE... [forced=NODE,NODE]: restarts the nodes from their disks, optionally with a forced set of
            // voters.
            "restart" => {
                let forced = key(&mut args, "forced").unwrap_or_default();
                let forced: Vec<PeerId> =
                    forced.split(',').filter(|n| !n.is_empty()).map(node).collect::<Result<_, _>>()?;
                nodes(&mut args)?.into_iter().for_each(|node| cluster.restart(node, &forced));
            }
            // join NODE...: starts new servers that belong to no cluster.
            "join" => nodes(&mut args)?.into_iter().for_each(|node| cluster.join(node)),
            // add LEADER NODE, promote LEADER NODE, remove LEADER NODE, move LEADER NODE port=N: proposes a membership
            // change.
            name @ ("add" | "promote" | "remove" | "move") => {
                let leader = node(args.next_pos().ok_or("LEADER NODE")?)?;
                let id = node(args.next_pos().ok_or("LEADER NODE")?)?;
                let mut address = address(id);
                if let Some(port) = key(&mut args, "port") {
                    address.set_port(port.parse()?);
                }
                let change = match name {
                    "add" => Change::Add { id, address },
                    "promote" => Change::Promote(id),
                    "remove" => Change::Remove(id),
                    _ => Change::Move { id, address },
                };
                cluster.change(leader, change);
            }
            // transfer LEADER [to=NODE]: transfers leadership.
            "transfer" => {
                let to = key(&mut args, "to").map(|name| node(&name)).transpose()?;
                cluster.transfer(node(args.next_pos().ok_or("transfer LEADER")?)?, to);
            }
            // snapshot NODE [trailing=N] [kept=BYTES]: takes a durable snapshot and compacts the log. Keeps the last N
            // entries, and up to BYTES of the entries that slow followers need.
            "snapshot" => {
                let trailing = key(&mut args, "trailing").map_or(Ok(0), |n| n.parse())?;
                let kept = key(&mut args, "kept").map_or(Ok(usize::MAX), |n| n.parse())?;
                nodes(&mut args)?.into_iter().for_each(|node| cluster.snapshot(node, trailing, kept));
            }
            "members" => nodes(&mut args)?.into_iter().for_each(|node| cluster.show_members(node)),
            // address NODE OTHER: prints the address that NODE has for OTHER.
            "address" => {
                let by = node(args.next_pos().ok_or("address NODE OTHER")?)?;
                cluster.show_address(by, node(args.next_pos().ok_or("address NODE OTHER")?)?);
            }
            // partition NODE...: partitions these nodes from the others.
            "partition" => cluster.partition(&nodes(&mut args)?),
            "heal" => cluster.heal(),
            "status" => cluster.show_status(),
            "log" => nodes(&mut args)?.into_iter().for_each(|node| cluster.show_log(node)),
            "progress" => nodes(&mut args)?.into_iter().for_each(|node| cluster.show_progress(node)),
            "lease" => nodes(&mut args)?.into_iter().for_each(|node| cluster.show_lease(node)),
            name => return Err(format!("unknown command {name}").into()),
        }
        args.reject_next()?;
        self.cluster.check();
        Ok(self.cluster.take_output())
    }
}

fn node(name: &str) -> Result<PeerId, Box<dyn Error>> {
    let number = name.strip_prefix('n').ok_or_else(|| format!("{name} is no node: n1, n2 …"))?;
    Ok(PeerId::numbered(number.parse()?))
}

fn chosen(args: &mut goldenscript::ArgumentConsumer<'_>) -> Result<MessageFilter, Box<dyn Error>> {
    let from = args.take_key("from").map(node).transpose()?;
    let only = args.take_key("only").map(str::to_owned);
    let except = args.take_key("except").map(str::to_owned);
    Ok(MessageFilter { to: nodes(args)?, from, only, except })
}

fn nodes(args: &mut goldenscript::ArgumentConsumer<'_>) -> Result<Vec<PeerId>, Box<dyn Error>> {
    let mut nodes = Vec::new();
    while let Some(name) = args.next_pos() {
        nodes.push(node(name)?);
    }
    Ok(nodes)
}
