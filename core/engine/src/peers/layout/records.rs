//! The layout of the records that requests, responses and commands share.

use super::{Invalid, Layout, Reader, Writer, enums, structs};
use crate::api::acl::{
    Cursor, Grants, Kind, Link, NodeIdentity, Page, Policy, RecordKey, Records, Role, RuleSet, ServiceIdentity, Syntax,
    Token, TokenDetails,
};
use crate::api::agent::ServiceDefinition;
use crate::api::catalog::{Check, HealthCheckDefinition, Node, Service, ServiceAddress, ServiceDetails, Weights};
use crate::api::coordinate::NodeCoordinate;
use crate::api::event::Event;
use crate::api::kv::Entry;
use crate::api::operator::Autopilot;
use crate::api::prepared::{self, Failover, Query, Template};
use crate::api::session::{Behavior, CheckLists, Session, Ttl};
use crate::api::txn::Record;
use crate::coordinate::Coordinate;

structs! {
    Entry { key, value, flags, create_index, modify_index, lock_index, session }
    Node { name, id, address, tagged_addresses, meta, create_index, modify_index }
    ServiceDetails { weights, tagged_addresses }
    Weights { passing, warning }
    ServiceAddress { address, port }
    Check {
        node, id, name, status, notes, output, service_id, service_name, definition, create_index, modify_index;
        V9: kind, service_tags
    }
    HealthCheckDefinition {
        http, tls_server_name, tls_skip_verify, header, method, body, tcp, interval, timeout,
        deregister_critical_service_after;
        V10: grpc, grpc_use_tls
    }
    NodeCoordinate { node, coordinate }
    Coordinate { vector, error, adjustment, height }
    Session { id, name, node, checks, lock_delay, behavior, ttl, create_index; V9: check_lists; V15: agent }
    CheckLists { node, service }
    Ttl { text, nanos }
    Query { id, name, session, token, template, service, dns_ttl, create_index, modify_index }
    Template { kind, regexp; V9: remove_empty_tags }
    prepared::Service {
        service, failover, only_passing, near, tags;
        V8: node_meta, service_meta, ignored_checks;
        V9: connect
    }
    Failover { nearest_n, datacenters }
    Token { id, name, kind, rules, create_index, modify_index; V9: syntax, details }
    Syntax { 0 }
    TokenDetails { accessor, grants, local_to, created, expires, resolved; V10: spelling, auth_method, stored_locally }
    crate::api::acl::Spelling { accessor, expires }
    Grants { policies, roles, services, nodes }
    Link { id, name }
    ServiceIdentity { name, datacenters }
    NodeIdentity { name, datacenter }
    RuleSet { text, syntax, datacenters }
    Policy { id, name, description, rules, create_index, modify_index }
    Role { id, name, description, grants, create_index, modify_index }
    crate::api::acl::AuthMethod {
        name, kind, display_name, description, max_token_ttl, token_locality, config, create_index, modify_index
    }
    crate::api::acl::BindingRule {
        id, description, auth_method, selector, bind_type, bind_name, bind_vars_name, create_index, modify_index
    }
    Cursor { deleted, policies, roles, tokens, scan }
    Page { from, to, deleted, policies, roles, tokens, scanned_after, digest }
    Event { id, name, payload, node_filter, service_filter, tag_filter, time }
    Autopilot {
        cleanup_dead_servers, last_contact_threshold, max_trailing_logs, server_stabilization_time, create_index,
        modify_index
    }
}

enums! {
    Behavior { 0 Release, 1 Delete }
    Kind { 0 Client, 1 Management }
    Records { 0 Tokens(tokens), 1 Policies(policies), 2 Roles(roles); V10: 3 AuthMethods(methods), 4 BindingRules(rules) }
    RecordKey { 0 Policy(id), 1 Role(id), 2 Token(secret) }
    Record { 0 Node(node), 1 Service(service), 2 Check(check) }
}

/// A service's `enable_tag_override` flag and its optional details. The original format had no field for details, so
/// both share one byte: bit 0 is the flag, and bit 1 is set if details follow.
struct Flag(bool, Option<Box<ServiceDetails>>);

impl Flag {
    fn write(is_on: bool, details: Option<&ServiceDetails>, out: &mut Writer) {
        out.put(&[u8::from(is_on) + if details.is_some() { 2 } else { 0 }]);
        details.into_iter().for_each(|details| details.write(out));
    }

    fn read(input: &mut Reader<'_>) -> Result<Self, Invalid> {
        let number = u8::read(input)?;
        Ok(Self(
            number & 1 == 1,
            match number {
                0 | 1 => None,
                2 | 3 => Some(Layout::read(input)?),
                _ => return Err(Invalid),
            },
        ))
    }
}

/// Implements [`Layout`] for service types. The syntax is `Type { a, b } flag { c, d }`, which encodes the fields `a`
/// and `b`, then a `Flag`, and then `c` and `d`.
macro_rules! services {
    ($($type:ty { $($before:ident),+ } flag { $($after:ident),+ })+) => {$(
        impl Layout for $type {
            fn write(&self, out: &mut Writer) {
                $(self.$before.write(out);)+
                Flag::write(self.enable_tag_override, self.details.as_deref(), out);
                $(self.$after.write(out);)+
            }

            fn read(input: &mut Reader<'_>) -> Result<Self, Invalid> {
                $(let $before = Layout::read(input)?;)+
                let Flag(enable_tag_override, details) = Flag::read(input)?;
                $(let $after = Layout::read(input)?;)+
                Ok(Self { $($before,)+ enable_tag_override, $($after,)+ details })
            }
        }
    )+};
}

services! {
    Service { node, id, name, tags, address, port } flag { meta, create_index, modify_index }
    ServiceDefinition { id, name, tags, address, port } flag { meta, checks, token }
}
