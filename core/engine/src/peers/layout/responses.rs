//! The layout of the replies to forwarded calls.

use super::{Invalid, Layout, Reader, Writer, enums, structs};
use crate::api::acl::{Decision, Origin, OriginKind, Replication};
use crate::api::activity::{self, Activity, FailingSince};
use crate::api::agent::{AgentInfo, Member, MemberStatus, Settings};
use crate::api::catalog::{self, NodeServices};
use crate::api::caveat::Caveat;
use crate::api::coordinate::Datacenter;
use crate::api::event::EventList;
use crate::api::exec::{self, Inbox};
use crate::api::health;
use crate::api::keyring::Ring;
use crate::api::kv;
use crate::api::load;
use crate::api::locks;
use crate::api::operator::{Health, Problem, RaftConfiguration, RaftServer, ServerHealth, Usage};
use crate::api::prepared::ExecutedQuery;
use crate::api::snapshot::{self, Image};
use crate::api::txn::{OpError, OpResult, Outcome};
use crate::api::{Read, ReadMeta, Response, cached, storage};
use crate::error::{Busy, CommitFailure, Error, EventFilter};
use crate::id::UuidError;
use crate::protocol::Protocol;
use crate::rules::acl::Basis;

/// Encodes a prepared query's result with its ties, or a response with its caveat. Other cached answers never leave an
/// agent. From protocol 13 on, a number says which of them follows.
impl Layout for cached::Answer {
    fn write(&self, out: &mut Writer) {
        match (&*self.response, self.caveat.as_deref()) {
            (Response::Executed(read), None) => {
                out.later(Protocol::V13, &0_u32);
                read.write(out);
                self.ties.write(out);
            }
            (Response::Executed(read), Some(Caveat::FailoverFailed(error))) => {
                out.variant(Protocol::V13, 1);
                read.write(out);
                error.write(out);
            }
            (Response::ServiceNames(read), Some(Caveat::Unfiltered)) => {
                out.variant(Protocol::V13, 2);
                read.write(out);
            }
            _ => out.local_variant(),
        }
    }

    fn read(input: &mut Reader<'_>) -> Result<Self, Invalid> {
        Ok(match input.later::<u32>(Protocol::V13)? {
            0 => Self::with_ties(Layout::read(input)?, Layout::read(input)?),
            1 => {
                let response = Response::Executed(Layout::read(input)?);
                Self::with_caveat(response, Caveat::FailoverFailed(Layout::read(input)?))
            }
            2 => Self::with_caveat(Response::ServiceNames(Layout::read(input)?), Caveat::Unfiltered),
            _ => return Err(Invalid),
        })
    }
}

impl<T: Layout> Layout for Read<T> {
    fn write(&self, out: &mut Writer) {
        self.meta.write(out);
        self.value.write(out);
    }

    fn read(input: &mut Reader<'_>) -> Result<Self, Invalid> {
        Ok(Self { meta: ReadMeta::read(input)?, value: T::read(input)? })
    }
}

/// A snapshot image has no encoding, because it refers to local state. Snapshots are sent to other agents in chunks.
impl Layout for Image {
    fn write(&self, _: &mut Writer) {
        unreachable!("a snapshot image is only sent in chunks");
    }

    fn read(_: &mut Reader<'_>) -> Result<Self, Invalid> {
        Err(Invalid)
    }
}

structs! {
    ReadMeta { index, known_leader, last_contact }
    kv::Page { items, next, store_index }
    storage::Report { prefix, parts, others, tables, quota }
    storage::Part { name, keys, bytes }
    storage::Quota { bytes, is_enforced }
    storage::Sizes { keys, history, sessions, catalog, coordinates, queries, acl, results, tombstones, restore }
    kv::Lifetime { ttl, expires_after }
    AgentInfo { config, member, coordinate, stats }
    Settings {
        bootstrap, bootstrap_expect, server, dev_mode, datacenter, node_name, node_id, node_meta, data_dir, dns_recursors,
        domain, log_level, client_addr, bind_addr, advertise_addr, ports, leave_on_term, skip_leave_on_int,
        raft_multiplier, pid_file, acl_datacenter, acl_default_policy, acl_down_policy, acl_enforce_version_8,
        start_join, rejoin_after_leave, version, revision
    }
    Member { name, address, port, tags, status }
    catalog::Instance { node, service }
    NodeServices { node, services }
    health::Instance { node, service, checks }
    EventList { index, events }
    Datacenter { name, places }
    Outcome { results, faults, read }
    OpError { op, what }
    ExecutedQuery { service, instances, dns_ttl, datacenter, failovers }
    Replication { source, index, succeeded, failed; V10: error }
    RaftConfiguration { servers, index }
    RaftServer { id, node, address, leader, voter }
    Health { healthy, failure_tolerance, servers; V10: write_failure }
    ServerHealth {
        id, node, address, leader, voter, healthy, dead, last_contact, last_term, last_index, stable_for;
        V10: problem
    }
    Activity { recorded_since, sees_all_health, events, failing; V11: load }
    load::Load { server, period, callers, others }
    load::Caller { agent, accessor, endpoint, cost }
    load::Cost { requests, rows, bytes }
    FailingSince { node, check, status, time }
    activity::Event { time, kind, node, service, key, name, detail }
    locks::Report { now, locks, sessions, semaphores, delays, is_filtered, is_truncated }
    locks::Lock { entry, acquired }
    locks::Acquired { time, is_exact }
    locks::Delay { key, remaining }
    Decision { is_allowed, basis, origins, accessor, label }
    Origin { kind, name, role }
    Usage { nodes, services, instances, servers }
    Ring { wan, datacenter, keys, nodes, refused, errors }
    Inbox { id, peer, address }
    exec::Piece { node, number, output }
    snapshot::Piece { index, term, bytes, is_last }
}

enums! {
    Response {
        0 Done(done),
        1 KvEntries(read),
        2 KvKeys(read),
        3 Leader(address),
        4 Peers(addresses),
        5 AgentInfo(info),
        6 Members(members),
        7 Joined(count),
        8 LocalServices(services),
        9 LocalChecks(checks),
        10 Datacenters(names),
        11 Nodes(read),
        12 ServiceNames(read),
        13 Instances(read),
        14 NodeServices(read),
        15 Checks(read),
        16 HealthOf(read),
        17 Fired(event),
        18 Events(events),
        19 DatacenterCoordinates(datacenters),
        20 NodeCoordinates(read),
        21 SessionCreated(id),
        22 Renewed(session),
        23 Sessions(read),
        24 Txn(outcome),
        25 QueryCreated(id),
        26 Queries(read),
        27 Executed(read),
        28 Explained(read),
        29 TokenSet { id, index },
        30 Tokens(read),
        31 TokenUnchanged,
        32 TokenReplication(replication),
        33 RaftConfiguration(configuration),
        34 Autopilot(settings),
        35 Health(health),
        36 Keyrings(rings),
        37 CaughtUpAt(index),
        38 Inbox(inbox),
        39 Collected(pieces),
        40 SnapshotPiece(read),
        41 Snapshot(read);
        V9: 42 AclRecords(read), 43 Usage(read), 44 LocalHealth(services);
        V10: 45 AclChanges(read), 46 History(read), 47 Changes(read), 52 Activity(activity), 60 KvPage(read);
        V12: 70 Cached(answer);
        V15: 80 Enrollment(answer), 81 Locks(read), 82 Decision(decision)
    } => local(Refetched, TlsStatus)
    kv::PageItems { 0 Entries(entries), 1 Keys(keys); V12: 2 Sizes(report) }
    MemberStatus { 0 None, 1 Alive, 2 Leaving, 3 Left, 4 Failed }
    OpResult { 0 Kv { entry, with_value }, 1 Catalog(record) }
    CommitFailure {
        0 NoSpace(servers), 1 Stalled(servers);
        V12: 2 OverQuota { quota, stored }, 3 RestoreOverQuota { quota };
        V13: 4 RestoreOverMemory { memory_limit }, 5 AgentFull { limit, needed }
    }
    Problem { 0 Silent, 1 DiskFull, 2 DiskSlow, 3 NotReplicating, 4 Lagging, 5 CannotCommit }
    activity::Kind {
        0 LeaderElected, 1 MemberJoined, 2 MemberFailed, 3 MemberRecovered, 4 NodeRemoved, 5 CheckPassing, 6 CheckWarning,
        7 CheckCritical, 8 CheckRemoved, 9 MaintenanceStarted, 10 MaintenanceEnded, 11 LockAcquired, 12 LockReleased,
        13 SessionEnded, 14 JobStarted, 15 JobEnded;
        V12: 16 SnapshotRestored
    }
    Basis {
        0 Disabled, 1 Management, 2 Rule(rule), 3 Hidden, 4 DefaultPolicy, 5 NeedsRule, 6 NotEnforced, 7 DownPolicy,
        8 Unparsable, 9 InvalidToken
    }
    OriginKind { 0 Token, 1 Policy, 2 ServiceIdentity, 3 NodeIdentity }
    EventFilter { 0 Node, 1 Service, 2 Tag }
    UuidError { 0 Length, 1 Hyphens(count), 2 HalfByte, 3 Digit(byte) }
    Busy {
        0 OpenCalls,
        1 BlockedQueries,
        2 UncommittedBytes,
        3 Joins,
        4 Services,
        5 Checks,
        6 Inboxes,
        7 KeyOperations,
        8 Snapshots;
        V10: 9 ClientRate, 10 ServerRate, 11 LeaderRate, 12 Logins
    }
    Error {
        0 NoLeader,
        1 LeadershipLost,
        2 LeaderUnreachable,
        3 NoPathToDatacenter,
        4 DatacenterUnreachable(what),
        5 DatacenterSilent(what),
        6 ValueTooLarge { limit },
        7 KeyTooLarge { limit },
        8 MissingSession,
        9 MalformedSession,
        10 BadSessionId(what),
        11 InvalidSession(what),
        12 NoSuchSession(what),
        13 MissingSessionNode,
        14 BadBehavior(what),
        15 BadSessionTtl { text, why },
        16 SessionTtlOutOfBounds { nanos, min, max },
        17 MissingNodeRegistration,
        18 MissingServiceRegistration,
        19 UnnamedCheck,
        20 MissingCheckRegistration(what),
        21 CriticalCheck(what),
        22 TxnTooLong { count, limit },
        23 TxnTooLarge { limit },
        24 TxnValueTooLarge { key, size, limit },
        25 BadQuery(what),
        26 NoSuchQuery,
        27 PermissionDenied,
        28 UnknownToken,
        29 RootToken,
        30 AclDisabled,
        31 AnonymousStays,
        32 RootStays,
        33 NoTokenToClone,
        34 BadTokenKind,
        35 BadRules(what),
        36 TokenTooLarge { limit },
        37 MissingNodeOrAddress,
        38 MissingServiceName,
        39 MissingNode,
        40 RegistrationTooLarge { limit },
        41 Busy { what, limit },
        42 DiskFull,
        43 AnswerTooLarge { size },
        44 NoSuchPeerAddress(what),
        45 NoSuchPeerId(what),
        46 AddressTaken(what),
        47 LastVoter,
        48 ChangeUnderWay,
        49 NoSuccessor,
        50 RestoreInterrupted,
        51 MalformedImage(what),
        52 JoinFailed(what),
        53 InvalidEventFilter { which, why },
        54 TagFilterAlone,
        55 EventTooLarge { limit },
        56 Leaving,
        57 NotAServer,
        58 NoWan,
        59 BadDefinition(what),
        60 NoSuchService(what),
        61 BadCheckStatus(what),
        62 NoTtl(what),
        63 ServiceNotRegistered(what),
        64 NoServiceNamed,
        65 MissingServiceId,
        66 MissingCheckId,
        67 NoServers,
        68 NoStateHere(what),
        69 SnapshotGone,
        70 NoAnswer,
        71 ShuttingDown,
        72 NotCollected,
        73 ProtectedService;
        V8: 74 NotYet { behind };
        V9: 75 Invalid(why), 76 NoSuchAclRecord, 77 Bootstrapped { reset_index }, 78 Lacks { token, rule };
        V10: 79 CannotCommit { cause, is_in_log }, 80 LoginDenied(why), 81 History { problem, text };
        V15: 90 Enrollment(refusal)
    }
}
