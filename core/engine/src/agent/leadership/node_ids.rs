//! Keeps a client from giving a catalog node the ID of another live agent.

use crate::api::Error;
use crate::api::catalog::Node;
use crate::api::txn::{CatalogOp, CatalogVerb, Record};
use crate::case::same_name;
use crate::gossip::{Gossip, Member};
use crate::state::store::txn::Op;
use crate::state::store::{Command, Store};

/// Checks the ID of each node that a command writes. In a transaction, replaces an offending operation with a refusal,
/// so that the transaction fails and reports that operation.
///
/// # Errors
/// Fails if a registration takes the ID of another live agent.
pub(super) fn check(command: &mut Command, gossip: &Gossip, store: &Store) -> Result<(), Error> {
    match command {
        Command::RegisterKeepingNode(registration) if store.node(&registration.node.name).is_some() => {}
        Command::Register(registration) | Command::RegisterKeepingNode(registration) => {
            check_node(&registration.node, gossip, store)?;
        }
        Command::Txn(ops) => {
            for op in ops {
                if let Op::Catalog(CatalogOp { verb: CatalogVerb::Set | CatalogVerb::Cas, record }) = op
                    && let Record::Node(node) = record
                    && let Err(error) = check_node(node, gossip, store)
                {
                    *op = Op::Refused(error.to_string());
                }
            }
        }
        _ => {}
    }
    Ok(())
}

/// Returns whether a live member with another name has the node's ID.
pub(super) fn has_id_of_other_member(node: &Node, gossip: &Gossip) -> bool {
    let is_other = |holder: &Member| !same_name(holder.name.as_str(), &node.name);
    gossip.member_with_id(&node.id.to_lowercase()).is_some_and(is_other)
}

fn check_node(node: &Node, gossip: &Gossip, store: &Store) -> Result<(), Error> {
    let is_stored = store.node(&node.name).is_some_and(|stored| stored.id.eq_ignore_ascii_case(&node.id));
    let id = node.id.to_lowercase();
    // Gossip resolves a conflict between two members that have the same ID.
    let is_own = gossip.member(&node.name).is_some_and(|member| member.tags.get("id") == Some(&id));
    if !is_stored && !is_own && has_id_of_other_member(node, gossip) {
        return Err(Error::BadDefinition(format!("node ID {id} belongs to another live agent: use a unique ID")));
    }
    Ok(())
}
