//! The table of all scenarios.

use super::preset::{BASE, ClientAgents, Preset};
use super::{Scenario, mixed};

/// Returns all scenarios.
pub fn all() -> impl Iterator<Item = &'static Scenario> {
    SCENARIOS.iter()
}

const SCENARIOS: &[Scenario] = &[
    Scenario {
        name: mixed::NAME,
        about: "a random combination of workloads, client agents, datacenters, ACLs, restores, upgrades and mistakes",
        preset: mixed::PRESET,
    },
    Scenario {
        name: "mistakes",
        about: "like `cluster`, with an operator who empties disks, exchanges addresses, replaces servers and starts a \
                second cluster of the same name",
        preset: Preset {
            servers: &[3, 3, 3, 3, 5],
            multipliers: &[2, 5, 5, 5],
            clients: (1, 2),
            fault_ms: (20_000, 70_000),
            workloads: &["registrar"],
            is_pooled: true,
            sync_ms: &[3_000],
            has_mistakes: true,
            ..BASE
        },
    },
    Scenario {
        name: "bootstrap",
        about: "servers that crash while they start a cluster from a snapshot, which some of them lack",
        preset: Preset {
            clients: (0, 2),
            fault_ms: (5_000, 12_000),
            small_in: Some(2),
            piece_bytes: 300,
            workloads: &["bootstrap"],
            is_pooled: true,
            sync_ms: &[3_000],
            ..BASE
        },
    },
    Scenario {
        name: "kv",
        about: "key-value clients on a fixed set of servers, with host, network and disk faults",
        preset: Preset {
            servers: &[1, 2, 3, 3, 3, 3, 4, 5, 5, 5, 6, 7],
            client_agents: ClientAgents::None,
            clients: (2, 8),
            deletes_trees: true,
            fault_ms: (8_000, 40_000),
            piece_bytes: 0,
            ..BASE
        },
    },
    Scenario {
        name: "members",
        about: "like `kv`, with frequent snapshots, while servers join, leave, change address, and lose or corrupt \
                their disks",
        preset: Preset {
            servers: &[2, 3, 4, 4, 5, 5, 6, 7],
            client_agents: ClientAgents::None,
            clients: (2, 5),
            deletes_trees: true,
            fault_ms: (8_000, 40_000),
            small_in: Some(1),
            piece_bytes: 0,
            workloads: &["operator"],
            ..BASE
        },
    },
    Scenario {
        name: "cluster",
        about: "servers and client agents that discover each other by gossip, leave and return, while users register \
                services and fire events",
        preset: Preset {
            servers: &[1, 2, 3, 3, 3, 5, 5],
            client_agents: ClientAgents::Many,
            clients: (1, 6),
            deletes_trees: true,
            fault_ms: (10_000, 60_000),
            piece_bytes: 0,
            workloads: &["registrar", "copies"],
            is_pooled: true,
            ..BASE
        },
    },
    Scenario {
        name: "outages",
        about: "like `cluster`, but ten minutes long, with partitions and pauses that last for minutes",
        preset: Preset {
            servers: &[3, 3, 4, 5],
            client_agents: ClientAgents::Many,
            multipliers: &[5],
            clients: (0, 1),
            fault_ms: (300_000, 600_000),
            long_ms: Some(300_000),
            piece_bytes: 0,
            workloads: &["registrar"],
            is_pooled: true,
            ..BASE
        },
    },
    Scenario {
        name: "locks",
        about: "clients that hold session locks and transfer money in transactions while they pause past their TTL, \
                lose connections and fail health checks; also runs the client library's locks, semaphores and watches",
        preset: Preset {
            servers: &[1, 2, 3, 3, 3, 3, 4, 5],
            client_agents: ClientAgents::None,
            multipliers: &[1, 2, 3, 5, 5],
            clients: (0, 2),
            fault_ms: (30_000, 120_000),
            long_ms: Some(45_000),
            workloads: &["lockers", "guests"],
            ..BASE
        },
    },
    Scenario {
        name: "exec",
        about: "remote execution on all agents, with commands that write output, hang or ignore signals, and users who \
                disconnect",
        preset: Preset {
            servers: &[1, 2, 3, 3, 3, 5, 5],
            client_agents: ClientAgents::Many,
            clients: (0, 2),
            fault_ms: (20_000, 60_000),
            piece_bytes: 32 << 10,
            workloads: &["registrar", "exec"],
            is_pooled: true,
            ..BASE
        },
    },
    Scenario {
        name: "acl",
        about: "ACL tokens, policies and roles that are created, updated, deleted or expire while clients use them",
        preset: Preset {
            servers: &[1, 3, 3, 3, 3, 4, 5, 5],
            clients: (0, 2),
            deletes_trees: true,
            fault_ms: (8_000, 40_000),
            small_in: Some(2),
            workloads: &["tokens", "filters"],
            ..BASE
        },
    },
    Scenario {
        name: "wan",
        about: "several datacenters with partitions between them, and clients that also send requests through remote \
                agents",
        preset: Preset {
            datacenters: &[2, 2, 3, 4],
            clients: (1, 4),
            deletes_trees: true,
            fault_ms: (10_000, 40_000),
            piece_bytes: 0,
            workloads: &["copies"],
            ..BASE
        },
    },
    Scenario {
        name: "dns",
        about: "DNS resolvers in several datacenters that follow aliases and prepared queries while one datacenter is \
                paused",
        preset: Preset {
            servers: &[1, 1, 2, 3],
            datacenters: &[3],
            multipliers: &[5],
            fault_ms: (10_000, 40_000),
            workloads: &["resolvers"],
            ..BASE
        },
    },
    Scenario {
        name: "names",
        about: "DNS questions of every kind, prepared queries and reads sorted by distance, on a catalog that keeps \
                changing",
        preset: Preset {
            servers: &[1, 1, 2, 3],
            datacenters: &[1, 2, 2, 3],
            multipliers: &[5],
            fault_ms: (10_000, 20_000),
            small_in: Some(4),
            piece_bytes: 32 << 10,
            workloads: &["names"],
            ..BASE
        },
    },
    Scenario {
        name: "txn",
        about: "transactions with every verb on keys and the catalog, queries that block on a service's hash, and the \
                limits of the cache",
        preset: Preset {
            servers: &[1, 1, 2, 3, 3],
            multipliers: &[2, 5, 5],
            small_in: Some(2),
            piece_bytes: 4 << 10,
            workloads: &["transactions", "service_watchers", "cache_limits"],
            ..BASE
        },
    },
    Scenario {
        name: "keyring",
        about: "operators who rotate the gossip keys concurrently, through agents that crash in the middle of a \
                command",
        preset: Preset {
            servers: &[1, 3, 3, 3, 5],
            clients: (0, 1),
            fault_ms: (15_000, 60_000),
            long_ms: Some(20_000),
            small_in: None,
            piece_bytes: 0,
            workloads: &["keyring"],
            ..BASE
        },
    },
    Scenario {
        name: "wan-keys",
        about: "operators in several datacenters who rotate the gossip keys of all pools",
        preset: Preset {
            servers: &[1, 1, 2, 3],
            datacenters: &[2, 2, 3],
            multipliers: &[3, 5],
            fault_ms: (25_000, 40_000),
            small_in: None,
            piece_bytes: 0,
            workloads: &["wan_keys"],
            ..BASE
        },
    },
    Scenario {
        name: "pools",
        about: "operators who join, leave and force-leave in the LAN and WAN pools, and rehearse recoveries with peers.json",
        preset: Preset {
            servers: &[1, 1, 2, 3, 3],
            datacenters: &[1, 2, 2, 3],
            multipliers: &[3, 5],
            fault_ms: (15_000, 30_000),
            long_ms: Some(15_000),
            small_in: Some(4),
            workloads: &["pools", "peers_file"],
            ..BASE
        },
    },
    Scenario {
        name: "rollouts",
        about: "frequent remote execution with canaries, limited parallelism and filters, also in other datacenters",
        preset: Preset {
            servers: &[1, 2, 3, 3],
            datacenters: &[1, 2],
            multipliers: &[3, 5],
            fault_ms: (15_000, 30_000),
            small_in: None,
            piece_bytes: 0,
            workloads: &["rollouts"],
            ..BASE
        },
    },
    Scenario {
        name: "upgrade",
        about: "a rolling upgrade with some rollbacks, while users write through the upgraded agents",
        preset: Preset {
            servers: &[1, 2, 3, 3, 3, 5, 5],
            client_agents: ClientAgents::Many,
            clients: (1, 4),
            deletes_trees: true,
            fault_ms: (20_000, 60_000),
            small_in: Some(2),
            piece_bytes: 0,
            workloads: &["registrar", "upgrade", "administrator"],
            is_pooled: true,
            ..BASE
        },
    },
    Scenario {
        name: "api",
        about: "users of the whole API, who check each response about their services, sessions, queries and keys \
                against earlier responses",
        preset: Preset {
            servers: &[1, 2, 3, 3, 3, 4, 5, 5],
            clients: (0, 1),
            fault_ms: (10_000, 40_000),
            small_in: Some(2),
            workloads: &["users", "filters"],
            ..BASE
        },
    },
    Scenario {
        name: "archives",
        about: "an operator who saves and restores snapshot archives between writes",
        preset: Preset {
            servers: &[1, 2, 3, 3, 3, 4, 5],
            fault_ms: (10_000, 60_000),
            small_in: Some(2),
            piece_bytes: 300,
            workloads: &["archives"],
            ..BASE
        },
    },
    Scenario {
        name: "changes",
        about: "readers that mirror keys and services through change streams, across broken connections, restores and \
                changes of their permissions",
        preset: Preset { multipliers: &[1, 2, 3, 5], workloads: &["archives", "changes"], ..BASE },
    },
    Scenario {
        name: "imports",
        about: "an operator who restores archives of other clusters with rows in every table, some of them damaged",
        preset: Preset {
            servers: &[1, 2, 3, 3],
            multipliers: &[2, 3, 5],
            small_in: Some(2),
            workloads: &["imports"],
            ..BASE
        },
    },
    Scenario {
        name: "acl-admin",
        about: "administrators who bootstrap ACLs, send valid and invalid changes of tokens, policies and roles, and \
                replace the agents' own tokens",
        preset: Preset {
            servers: &[1, 2, 3, 3],
            multipliers: &[2, 3, 5],
            small_in: Some(2),
            workloads: &["acl_records", "agent_tokens"],
            ..BASE
        },
    },
    Scenario {
        name: "login",
        about: "workloads that log in with valid and invalid JWTs and log out, while keys rotate, auth methods are \
                deleted and datacenters are isolated",
        preset: Preset {
            servers: &[1, 1, 2, 3, 3],
            datacenters: &[1, 2, 2],
            multipliers: &[3, 5],
            fault_ms: (15_000, 30_000),
            workloads: &["login"],
            ..BASE
        },
    },
    Scenario {
        name: "wan-versions",
        about: "two datacenters with different protocol versions",
        preset: Preset {
            servers: &[1, 1, 2, 3],
            datacenters: &[2],
            multipliers: &[5],
            clients: (1, 1),
            fault_ms: (10_000, 20_000),
            workloads: &["old_protocol"],
            ..BASE
        },
    },
    Scenario {
        name: "operations",
        about: "steady writes and idle client agents while the leader restarts, most disks fill up, or a follower \
                catches up over a slow link",
        preset: Preset {
            servers: &[3, 3, 5],
            multipliers: &[2, 5],
            fault_ms: (70_000, 120_000),
            small_in: None,
            piece_bytes: 0,
            workloads: &["load"],
            ..BASE
        },
    },
    Scenario {
        name: "checks",
        about: "health checks of every kind with random results, registered through the API and through reloaded \
             configuration files",
        preset: Preset {
            servers: &[1, 1, 2, 3, 3],
            client_agents: ClientAgents::Many,
            multipliers: &[2, 5, 5],
            fault_ms: (20_000, 60_000),
            piece_bytes: 8 << 10,
            workloads: &["checks"],
            is_pooled: true,
            ..BASE
        },
    },
    Scenario {
        name: "history",
        about: "clients that read earlier versions of keys, roll keys back and purge their history, with small retention \
             limits and snapshot restores",
        preset: Preset { small_in: Some(2), piece_bytes: 8 << 10, workloads: &["history"], ..BASE },
    },
    Scenario {
        name: "text",
        about: "users who send valid and invalid regular expressions, filters, ACL rules, durations, and service and \
             check definitions, in every supported syntax",
        preset: Preset {
            servers: &[1, 1, 2, 3, 3],
            multipliers: &[2, 5],
            fault_ms: (8_000, 20_000),
            small_in: Some(4),
            piece_bytes: 8 << 10,
            workloads: &["text"],
            ..BASE
        },
    },
    Scenario {
        name: "expiry",
        about: "clients that write keys with and without a TTL, and read them in pages",
        preset: Preset {
            clients: (0, 1),
            fault_ms: (10_000, 40_000),
            small_in: Some(2),
            workloads: &["expiry"],
            ..BASE
        },
    },
    Scenario {
        name: "backups",
        about: "servers that save snapshots on a schedule and agents that keep an audit log, both on failing disks",
        preset: Preset {
            servers: &[1, 1, 1, 2, 3, 3, 3, 5],
            multipliers: &[1, 2, 3, 5],
            clients: (0, 1),
            fault_ms: (10_000, 30_000),
            workloads: &["backups", "audit"],
            ..BASE
        },
    },
    Scenario {
        name: "handshakes",
        about: "careless replacements of certificates and CAs, which trial handshakes must reveal",
        preset: Preset { clients: (0, 1), workloads: &["handshakes"], is_pooled: true, ..BASE },
    },
    Scenario {
        name: "enrollment",
        about: "machines that enroll and renew, also with wrong secrets, keys, roles and names, while operators manage \
                join tokens, rotate the CA and restore snapshots",
        preset: Preset {
            servers: &[1, 2, 3, 3, 3, 5],
            multipliers: &[1, 2, 3, 5],
            clients: (0, 1),
            long_ms: Some(12_000),
            workloads: &["archives", "enrollment"],
            is_pooled: true,
            sync_ms: &[3_000],
            ..BASE
        },
    },
    Scenario {
        name: "limits",
        about: "requests at the limits of size, rate and capacity, with exact timeouts, caches and statistics",
        preset: Preset { clients: (1, 3), fault_ms: (5_000, 15_000), workloads: &["limit_drills"], ..BASE },
    },
    Scenario {
        name: "startup",
        about: "discovery, joining, bootstrapping, the gossip protocol and certificates, compared with models",
        preset: Preset { clients: (0, 1), fault_ms: (10_000, 30_000), workloads: &["startup", "certificates"], ..BASE },
    },
    Scenario {
        name: "components",
        about: "component tests of raft, storage, formats, registrations, logins and remote execution",
        preset: Preset {
            servers: &[1],
            client_agents: ClientAgents::None,
            multipliers: &[1],
            clients: (1, 1),
            fault_ms: (4_000, 6_000),
            workloads: &["components"],
            ..BASE
        },
    },
    Scenario {
        name: "steady",
        about: "an application beside each agent that writes, holds a lock and watches a service, to measure what faults cost",
        preset: Preset {
            servers: &[3, 3, 5],
            client_agents: ClientAgents::None,
            multipliers: &[5],
            small_in: None,
            workloads: &["steady"],
            is_pooled: true,
            ..BASE
        },
    },
    Scenario {
        name: "bench",
        about: "a fixed setup of five servers and five clients, for benchmarking the simulator",
        preset: Preset {
            servers: &[5],
            client_agents: ClientAgents::None,
            multipliers: &[5],
            clients: (5, 5),
            deletes_trees: true,
            fault_ms: (60_000, 60_000),
            small_in: None,
            piece_bytes: 0,
            ..BASE
        },
    },
];
