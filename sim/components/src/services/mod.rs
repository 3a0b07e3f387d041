//! Tests of an agent's registrations, health checks, user events and DNS.

mod anti_entropy;
mod causes;
mod dns;
mod event_filters;
mod events;
mod lifecycle;
mod registrations;

tests! {
    anti_entropy: run * 3;
    causes: grouping * 30, summaries * 30;
    dns: lookups;
    event_filters: check_delivery * 30, check_buffer * 5;
    events: listings;
    lifecycle: run * 3;
    registrations: unknown_ids * 2, limited_token * 2;
}
