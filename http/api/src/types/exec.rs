//! The direct delivery of remote execution output. Consul does not have these objects.

use bytes::Bytes;

use super::borrowed::Base64;

object! {
    /// The place to which nodes send the output of a job.
    ExecInbox / ExecInboxJson {
        /// The UUID of the inbox.
        "ID" id: String,
        /// The UUID of the agent that has the inbox.
        "Peer" peer: String,
        /// The address of that agent.
        "Address" address: String,
    }
}

object! {
    /// A chunk of a node's output.
    ExecChunk / ExecChunkJson<'a> {
        /// The name of the node.
        "Node" node: String => &'a str,
        /// The position of the chunk in the node's output.
        "Number" number: u32,
        /// The output.
        "Output" output: Bytes => Base64<'a>,
    }
}
