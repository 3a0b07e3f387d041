//! The JSON types for remote execution output that nodes send directly to an agent, bypassing the KV store. Consul does
//! not have these objects.

use bytes::Bytes;

object! {
    /// The destination to which nodes send a job's output.
    ExecInbox / ExecInboxJson {
        /// The UUID of the inbox.
        "ID" id: String,
        /// The UUID of the agent that hosts the job's inbox, the buffer to which nodes send their command output.
        "Peer" peer: String,
        /// The address of the agent that hosts the inbox.
        "Address" address: String,
    }
}

object! {
    /// A chunk of a node's output.
    ExecChunk / ExecChunkJson<'a> {
        /// The name of the node.
        "Node" node: String => &'a str,
        /// The sequence number of the chunk in the node's output.
        "Number" number: u32,
        /// The output.
        "Output" output: Bytes => Base64<'a>,
    }
}
