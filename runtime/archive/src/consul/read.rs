//! Reads the records of Consul's state.

use std::collections::BTreeMap;
use std::io::{self, BufRead, Read};

use lictor_core::api::catalog::{ServiceAddress, ServiceDetails, Weights};
use lictor_core::api::health::{CRITICAL, SESSION_CHECK};
use lictor_core::api::{catalog, coordinate, kv, operator, prepared, session};
use lictor_core::coordinate::Coordinate;
use lictor_core::duration;
use lictor_core::id::{Index, SessionId};
use lictor_core::store::Contents;
use lictor_core::time::Duration;
use serde::de::{DeserializeOwned, IgnoredAny};
use uuid::Uuid;

use super::auth::Auth;
use super::records::{self, AUTOPILOT, CHUNKS, COORDINATES, INDEX, KV, POLICY, QUERY, REGISTER, ROLE};
use super::records::{AUTH_METHOD, BINDING_RULE, SESSION, TOKEN, TOKEN_V1, TOMBSTONE, is_non_default};
use super::tokens::Tokens;
use super::{Error, LeftOut};

/// The maximum lock delay of a session. Longer delays are capped on import.
const MAX_LOCK_DELAY: Duration = session::MAX_LOCK_DELAY;

/// Reads all records. Returns the contents of a store and the counts of the items that were left out.
pub(super) fn contents(mut state: impl BufRead) -> Result<(Contents, LeftOut), Error> {
    let header: records::Header = value(&mut state)?;
    let mut reader =
        Reader { contents: Contents { index: Index(header.last_index), ..Contents::default() }, ..Reader::default() };
    loop {
        let mut kind = [0];
        match state.read_exact(&mut kind) {
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => break,
            read => read.map_err(Error::Io)?,
        }
        reader.record(kind[0], &mut state)?;
    }
    reader.finish()
}

/// Reads one MessagePack value.
fn value<T: DeserializeOwned>(state: &mut impl Read) -> Result<T, Error> {
    T::deserialize(&mut rmp_serde::Deserializer::new(state))
        .map_err(|error| Error::State(format!("a record in the Consul snapshot is malformed: {error}")))
}

/// The `LeftOut` label for records in a non-default namespace or partition, which are not imported.
const ELSEWHERE: &str = "records in non-default namespaces or partitions";

/// The state accumulated from the records read so far.
#[derive(Default)]
struct Reader {
    contents: Contents,
    nodes: BTreeMap<String, catalog::Node>,
    tokens: Tokens,
    auth: Auth,
    left_out: LeftOut,
}

impl Reader {
    fn record(&mut self, kind: u8, state: &mut impl Read) -> Result<(), Error> {
        match kind {
            REGISTER => self.registration(value(state)?),
            KV => self.entry(value(state)?),
            SESSION => self.session(value(state)?)?,
            TOKEN_V1 => self.tokens.older.push(value(state)?),
            TOKEN => {
                let token: records::Token = value(state)?;
                if !self.leaves_out(&token.namespace, &token.partition) {
                    self.tokens.tokens.push(token);
                }
            }
            POLICY => {
                let policy: records::Policy = value(state)?;
                if !self.leaves_out(&policy.namespace, &policy.partition) {
                    self.tokens.policies.push(policy);
                }
            }
            ROLE => {
                let role: records::Role = value(state)?;
                if !self.leaves_out(&role.namespace, &role.partition) {
                    self.tokens.roles.push(role);
                }
            }
            AUTH_METHOD => {
                let method: records::AuthMethod = value(state)?;
                if !self.leaves_out(&method.namespace, &method.partition) {
                    self.auth.methods.push(method);
                }
            }
            BINDING_RULE => {
                let rule: records::BindingRule = value(state)?;
                if !self.leaves_out(&rule.namespace, &rule.partition) {
                    self.auth.rules.push(rule);
                }
            }
            COORDINATES => value::<Vec<records::NodeCoordinate>>(state)?.into_iter().for_each(|it| self.coordinate(it)),
            QUERY => self.query(value(state)?)?,
            AUTOPILOT => self.autopilot(&value(state)?),
            INDEX => {
                let index: records::TableIndex = value(state)?;
                if index.key == records::BOOTSTRAP {
                    self.contents.reset_index = Index(index.value);
                }
            }
            // A restore discards tombstones, just as it resets the table indexes.
            TOMBSTONE => drop(value::<IgnoredAny>(state)?),
            CHUNKS if value::<records::Chunks>(state)?.chunk_map.is_empty() => {}
            CHUNKS => self.left_out.count("incomplete chunked writes"),
            other => {
                value::<IgnoredAny>(state)?;
                self.left_out.count(&records::name_of(other));
            }
        }
        Ok(())
    }

    /// Returns whether a record belongs to a non-default namespace or partition. If so, counts the record as left out.
    fn leaves_out(&mut self, namespace: &str, partition: &str) -> bool {
        let is_non_default = is_non_default(namespace, partition);
        if is_non_default {
            self.left_out.count(ELSEWHERE);
        }
        is_non_default
    }

    fn registration(&mut self, mut registration: records::Registration) {
        // Consul stores each node as a whole write request, which has a `Token` field. Lictor never writes that field,
        // so its absence identifies an archive from Lictor.
        self.tokens.is_by_lictor = registration.token.is_none();
        if !registration.peer_name.is_empty() {
            // Nodes and services imported from a cluster peer may have the same names as local ones.
            let has_checks = registration.check.is_some() || !registration.checks.is_empty();
            return self.left_out.count(match (&registration.service, has_checks) {
                (Some(_), _) => "services imported from cluster peers",
                (None, true) => "checks imported from cluster peers",
                (None, false) => "nodes imported from cluster peers",
            });
        }
        if self.leaves_out("", &registration.partition) {
            return;
        }
        registration.service = registration.service.filter(|service| !self.leaves_out(&service.namespace, ""));
        registration.check = registration.check.filter(|check| !self.leaves_out(&check.namespace, ""));
        registration.checks.retain(|check| !self.leaves_out(&check.namespace, ""));
        let records::Registration { node: name, address, id, node_meta: meta, tagged_addresses, .. } = registration;
        let (service, checks) = (registration.service, registration.check.into_iter().chain(registration.checks));
        let checks: Vec<_> = checks.map(|check| self.check(&name, check)).collect();
        let service = service.map(|service| self.service(&name, service));
        // Older Consul releases do not save the indexes of a node. Use the indexes of its services and checks instead.
        let indexes: Vec<_> = if registration.create_index > 0 {
            vec![(Index(registration.create_index), Index(registration.modify_index))]
        } else {
            let of_service = service.iter().map(|service| (service.create_index, service.modify_index));
            of_service.chain(checks.iter().map(|check| (check.create_index, check.modify_index))).collect()
        };
        let node = self.nodes.entry(name.clone()).or_insert_with(|| catalog::Node {
            name,
            id,
            address,
            tagged_addresses,
            meta,
            ..catalog::Node::default()
        });
        for (created, modified) in indexes {
            let is_first = node.create_index == Index(0);
            node.create_index = if is_first { created } else { node.create_index.min(created) };
            node.modify_index = node.modify_index.max(modified);
        }
        self.contents.services.extend(service);
        self.contents.checks.extend(checks);
    }

    fn service(&mut self, node: &str, service: records::Service) -> catalog::Service {
        let weights = service.weights.map(|it| Weights { passing: it.passing, warning: it.warning });
        let weights = weights.filter(|it| *it != Weights { passing: 0, warning: 0 }).unwrap_or_default();
        let addresses = service.tagged_addresses.into_iter();
        let addresses = addresses.map(|(kind, it)| (kind, ServiceAddress { address: it.address, port: it.port }));
        for (what, is_there) in [
            ("service mesh proxy settings", !service.kind.is_empty()),
            ("Connect-native service settings", service.connect.is_some_and(|connect| connect.native)),
            ("Unix socket paths of services", !service.socket_path.is_empty()),
            ("additional ports of services", service.ports.len() > 1),
        ] {
            if is_there {
                self.left_out.name(what, format!("service {:?}", service.service));
            }
        }
        let default_port = service.ports.iter().find(|port| port.default).filter(|_| service.port == 0);
        catalog::Service {
            node: node.to_owned(),
            id: service.id,
            name: service.service,
            tags: service.tags,
            address: service.address,
            port: default_port.map_or(service.port, |default| default.port),
            enable_tag_override: service.enable_tag_override,
            meta: service.meta,
            create_index: Index(service.create_index),
            modify_index: Index(service.modify_index),
            details: ServiceDetails::of(weights, addresses.collect()),
        }
    }

    fn check(&self, node: &str, check: records::Check) -> catalog::Check {
        let definition = check.definition.map(|it| catalog::HealthCheckDefinition {
            http: it.http,
            tls_server_name: it.tls_server_name,
            tls_skip_verify: it.tls_skip_verify,
            header: it.header,
            method: it.method,
            body: it.body,
            tcp: it.tcp,
            grpc: it.grpc,
            grpc_use_tls: it.grpc_use_tls,
            interval: Duration::from_nanos(it.interval),
            timeout: Duration::from_nanos(it.timeout),
            deregister_critical_service_after: Duration::from_nanos(it.deregister_critical_service_after),
        });
        // The check cannot follow its session, so a passing status would outlive that session.
        let status = if check.kind == SESSION_CHECK { CRITICAL.to_owned() } else { check.status };
        catalog::Check {
            node: node.to_owned(),
            id: check.check_id,
            name: check.name,
            status,
            notes: check.notes,
            output: check.output,
            service_id: check.service_id,
            service_name: check.service_name,
            kind: check.kind,
            service_tags: Vec::new(),
            definition: definition.filter(|it| *it != catalog::HealthCheckDefinition::default()).map(Box::new),
            create_index: Index(check.create_index),
            modify_index: Index(check.modify_index),
        }
    }

    fn entry(&mut self, entry: records::Entry) {
        if self.leaves_out(&entry.namespace, &entry.partition) {
            return;
        }
        self.contents.entries.push(kv::Entry {
            key: entry.key,
            value: entry.value,
            flags: entry.flags,
            create_index: Index(entry.create_index),
            modify_index: Index(entry.modify_index),
            lock_index: entry.lock_index,
            session: SessionId::parse(&entry.session),
        });
    }

    fn session(&mut self, session: records::Session) -> Result<(), Error> {
        if self.leaves_out(&session.namespace, &session.partition) {
            return Ok(());
        }
        let id = SessionId::parse(&session.id).ok_or_else(|| wrong("session", &session.id))?;
        let behavior = session::Behavior::named(&session.behavior).ok_or_else(|| wrong("session", &session.id))?;
        let nanos = if session.ttl.is_empty() { Some(0) } else { duration::parse_nanos(&session.ttl) };
        let ttl = session::Ttl { nanos: nanos.ok_or_else(|| wrong("session", &session.id))?, text: session.ttl };
        let of_services: Vec<_> = session.service_checks.into_iter().map(|check| check.id).collect();
        let lists = session::CheckLists { node: session.node_checks.clone(), service: of_services.clone() };
        // Consul repeats the default check in `NodeChecks`.
        let mut seen = std::collections::BTreeSet::new();
        let checks = session.checks.into_iter().chain(session.node_checks).chain(of_services);
        self.contents.sessions.push(session::Session {
            id,
            name: session.name,
            node: session.node,
            checks: checks.filter(|check| seen.insert(check.clone())).collect(),
            lock_delay: Duration::from_nanos(session.lock_delay).min(MAX_LOCK_DELAY),
            behavior,
            check_lists: Some(lists).filter(|lists| !lists.service.is_empty()),
            agent: None,
            ttl,
            create_index: Index(session.create_index),
        });
        Ok(())
    }

    fn coordinate(&mut self, node: records::NodeCoordinate) {
        if self.leaves_out("", &node.partition) {
            return;
        }
        let records::Coordinate { vec, error, adjustment, height } = node.coord;
        let coordinate = vec.try_into().ok().map(|vector| Coordinate { vector, error, adjustment, height });
        match coordinate.filter(Coordinate::is_valid) {
            Some(coordinate) => {
                self.contents.coordinates.push(coordinate::NodeCoordinate { node: node.node, coordinate });
            }
            None => self.left_out.count("invalid or incompatible network coordinates"),
        }
    }

    fn query(&mut self, query: records::Query) -> Result<(), Error> {
        let id = Uuid::try_parse(&query.id).map_err(|_| wrong("prepared query", &query.id))?;
        let records::QueriedService {
            service,
            failover,
            only_passing,
            near,
            tags,
            ignore_check_ids: ignored_checks,
            node_meta,
            service_meta,
            connect,
            peer,
            sameness_group,
            namespace,
            partition,
        } = query.service;
        if self.leaves_out(&namespace, &partition) {
            return Ok(());
        }
        let label =
            if query.name.is_empty() { format!("query of {service:?}") } else { format!("query {:?}", query.name) };
        if !peer.is_empty() || !sameness_group.is_empty() {
            // Skip the query. Without its cluster peer or sameness group, it would wrongly return services of the local
            // cluster.
            self.left_out.name("prepared queries that target cluster peers", label);
            return Ok(());
        }
        let mut datacenters = failover.datacenters;
        for target in failover.targets {
            if target.peer.is_empty() && !is_non_default(&target.namespace, &target.partition) {
                datacenters.get_or_insert_default().push(target.datacenter);
            } else {
                self.left_out
                    .name("failover targets in cluster peers or other namespaces or partitions", label.clone());
            }
        }
        let failover = prepared::Failover { nearest_n: failover.nearest_n, datacenters };
        self.contents.queries.push(prepared::Query {
            id,
            name: query.name,
            session: query.session,
            token: query.token,
            template: prepared::Template {
                kind: query.template.kind,
                regexp: query.template.regexp,
                remove_empty_tags: query.template.remove_empty_tags,
            },
            service: prepared::Service {
                service,
                failover,
                only_passing,
                near,
                tags,
                node_meta,
                service_meta,
                ignored_checks,
                connect,
            },
            dns_ttl: query.dns.ttl,
            create_index: Index(query.create_index),
            modify_index: Index(query.modify_index),
        });
        Ok(())
    }

    fn autopilot(&mut self, settings: &records::Autopilot) {
        if settings.min_quorum > 0 {
            self.left_out.count("autopilot min_quorum setting");
        }
        self.contents.autopilot = operator::Autopilot {
            cleanup_dead_servers: settings.cleanup_dead_servers,
            last_contact_threshold: Duration::from_nanos(settings.last_contact_threshold),
            max_trailing_logs: settings.max_trailing_logs,
            server_stabilization_time: Duration::from_nanos(settings.server_stabilization_time),
            create_index: Index(settings.create_index),
            modify_index: Index(settings.modify_index),
        };
    }

    fn finish(mut self) -> Result<(Contents, LeftOut), Error> {
        // Consul's `LastIndex` does not cover changes to the autopilot settings.
        let index = self.contents.index.max(self.contents.autopilot.modify_index);
        self.contents.index = index;
        self.contents.nodes.extend(self.nodes.into_values().map(|node| match node.create_index {
            Index(0) => catalog::Node { create_index: index, modify_index: index, ..node },
            _ => node,
        }));
        self.tokens.convert(&mut self.contents, &mut self.left_out)?;
        self.auth.convert(&mut self.contents, &mut self.left_out)?;
        Ok((self.contents, self.left_out))
    }
}

pub(super) fn wrong(what: &str, id: &str) -> Error {
    Error::State(format!("the {what} {id:?} in the Consul snapshot is malformed"))
}
