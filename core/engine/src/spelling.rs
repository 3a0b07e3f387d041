//! Suggestions for misspelled words.

/// Returns the name in `known` that is most similar to `text`, if any is similar enough. Swapping two adjacent letters counts as one edit.
pub fn nearest<'k>(text: &str, known: impl Iterator<Item = &'k str>) -> Option<&'k str> {
    let length = text.chars().count();
    let limit = (length / 3).max(1);
    // Comparing the lengths first bounds the work for a very long `text`.
    let known = known.filter(|name| name.chars().count().abs_diff(length) <= limit);
    let (distance, name) = known.map(|name| (strsim::osa_distance(text, name), name)).min()?;
    (distance <= limit).then_some(name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nearest_name_has_few_edits() {
        assert_eq!(nearest("pot", ["opt"].into_iter()), Some("opt"));
        assert_eq!(nearest("datacentre", ["data_dir", "datacenter"].into_iter()), Some("datacenter"));
        assert_eq!(nearest("zzz", ["data_dir", "datacenter"].into_iter()), None);
    }
}
