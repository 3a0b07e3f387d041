//! Tests of authorization, token caches and token replication.

mod authorization;
mod lookups;
mod secondary;
mod token_replication;
mod token_routes;
mod tokens;

tests! {
    authorization: run;
    lookups: lagging_servers, failures, deletions, local_indexes, replica;
    secondary: changes, outage, local_tokens;
    token_replication: pages;
    token_routes: routes, fallback, invalidation;
    tokens: ttl, outage, unknown, revocation, cached_reads;
}
