//! Tests of blocking queries, caches, pages and published views.

mod blocking;
mod cache;
mod cache_load;
mod cache_refreshes;
mod copies;
mod copy_budget;
mod key_copies;
mod pages;
mod response_sizes;
mod view_reads;
mod watch_index;

tests! {
    blocking: wait_times, wake_ups, streams;
    cache: polled, watched, idle, full;
    cache_load: shared_entry, empty_results, empty_watch, eviction, backoff, query_order;
    cache_refreshes: refreshes, capacity;
    copies: shared_read, freshness, idle, tokens;
    copy_budget: creation, eviction;
    key_copies: shared_value, lone_watch, freshness, same_answers * 4, permissions, remote_watches, budget;
    pages: check_page_bytes * 2, check_ttl_text * 4;
    response_sizes: thresholds;
    view_reads: answers, prepared_queries, staleness, filtered_waits;
    watch_index: wake_ups;
}
