//! Computes the number and size of a snapshot's keys by prefix, for `lictor snapshot inspect -kvdetails`.

use std::collections::BTreeMap;

use crate::table::table;

/// The totals for the keys that share a prefix. The JSON field names match Consul's.
#[derive(Debug, PartialEq, Eq, serde::Serialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct Group {
    name: String,
    count: usize,
    /// The total size of the keys and their values, in bytes.
    sum: usize,
}

/// Groups keys by their first `depth` path segments, and returns the largest group first. Each item of `keys` is a key
/// and the size of its value.
pub(super) fn grouped<'k>(keys: impl Iterator<Item = (&'k [u8], usize)>, depth: usize) -> Vec<Group> {
    let mut totals = BTreeMap::<&[u8], (usize, usize)>::new();
    for (key, value_size) in keys {
        let mut slashes = (0..key.len()).filter(|at| key[*at] == b'/');
        let (count, sum) = totals.entry(&key[..slashes.nth(depth - 1).unwrap_or(key.len())]).or_default();
        *count += 1;
        *sum += key.len() + value_size;
    }
    let mut groups: Vec<_> = totals
        .into_iter()
        .map(|(name, (count, sum))| Group { name: String::from_utf8_lossy(name).into_owned(), count, sum })
        .collect();
    groups.sort_by_key(|group| std::cmp::Reverse(group.sum));
    groups
}

/// Returns the size of all groups in bytes.
pub(super) fn total_size(groups: &[Group]) -> usize {
    groups.iter().map(|group| group.sum).sum()
}

/// Formats the groups as a table that ends with the totals.
pub(super) fn formatted(groups: &[Group]) -> String {
    let row = |name: &str, count: usize, sum: usize| vec![name.to_owned(), count.to_string(), sum.to_string()];
    let mut rows = vec![["Key Name", "Count", "Bytes"].map(str::to_owned).to_vec()];
    rows.extend(groups.iter().map(|group| row(&group.name, group.count, group.sum)));
    rows.push(row("Total", groups.iter().map(|group| group.count).sum(), total_size(groups)));
    table(&rows)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_grouped_by_their_first_segments() {
        let keys = || [("a/b/1", 5), ("a/b/2", 5), ("a/c", 100), ("d", 0)].map(|(key, size)| (key.as_bytes(), size));
        assert_eq!(
            formatted(&grouped(keys().into_iter(), 2)),
            "Key Name  Count  Bytes\na/c       1      103\na/b       2      20\nd         1      1\nTotal     4      124\n"
        );
        assert_eq!(grouped(keys().into_iter(), 1)[0], Group { name: "a".to_owned(), count: 3, sum: 123 });
    }
}
