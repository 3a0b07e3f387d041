//! The layout of key history requests and results. These types appear only inside variants that protocol 10 added.

use super::{enums, structs};
use crate::api::history;

structs! {
    history::Settings { max_versions, max_age, max_bytes }
    history::Page { after, limit }
    history::Cursor { index, key }
    history::Prefix { prefix, settings, since, keys, bytes }
    history::Version { key, index, time, accessor, entry }
    history::Difference { key, before, after }
}

enums! {
    history::Request {
        0 Prefixes { read },
        1 Enable { prefix, settings },
        2 Disable { prefix },
        3 Versions { scope, page, read },
        4 At { scope, index, page, read },
        5 Diff { scope, from, to, page, read },
        6 Rollback { scope, to, cas },
        7 Purge { scope, delete, cas },
    }
    history::Scope { 0 Key(key), 1 Prefix(prefix) }
    history::Answer {
        0 Prefixes(prefixes),
        1 Versions { prefix, since, versions, next },
        2 Entries { entries, next },
        3 Diff { from, to, differences, next },
        4 Rollback { is_applied, written, deleted };
        V11: 5 Discarded { outcome }
    }
    history::Problem { 0 Invalid, 1 NotEnabled, 2 NotCovered, 3 TooLarge }
}
