//! Tests of an agent's registrations, health checks, user events and DNS.

mod anti_entropy;
mod causes;
mod dns;
mod events;
mod lifecycle;
mod registrations;

tests! {
    anti_entropy: run * 3, converges * 40;
    causes: grouping * 30, summaries * 30;
    dns: lookups;
    events: listings, versions;
    lifecycle: run * 6, edge_cases * 3;
    registrations: unknown_ids * 2, limited_token * 2;
}
