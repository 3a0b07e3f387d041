//! The rule by which names ignore letter case. It applies to the names of nodes and gossip members, and to the other
//! names and IDs in the catalog. DNS has its own rule, which folds only ASCII letters.

use std::borrow::Cow;

/// Returns the form of a name by which it is compared and sorted: lowercase, if the name has an uppercase letter.
///
/// This differs from [`str::to_lowercase`] for a name whose only capitals are titlecase letters, such as `ǅ`. Do not
/// change the rule: it decides which stored names are equal, and the order of the rows in snapshots.
#[inline]
#[must_use]
pub fn without_case(name: &str) -> Cow<'_, str> {
    if name.chars().any(char::is_uppercase) { name.to_lowercase().into() } else { name.into() }
}

/// Returns whether two names are equal [without case](without_case).
#[inline]
#[must_use]
pub fn same_name(one: &str, other: &str) -> bool {
    // ASCII names need no allocation.
    if one.is_ascii() && other.is_ascii() {
        return one.eq_ignore_ascii_case(other);
    }
    without_case(one) == without_case(other)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn case_is_ignored_outside_ascii() {
        assert_eq!(without_case("ÄRGER"), "ärger");
        assert!(same_name("Ärger", "ärger"));
        assert!(!same_name("Ärger", "Arger"));
        assert!(same_name("\u{212a}", "k"), "the Kelvin sign has an ASCII letter as its lowercase");
    }

    #[test]
    fn titlecase_letter_changes_only_beside_an_uppercase_letter() {
        assert_eq!(without_case("ǅa"), "ǅa");
        assert_eq!(without_case("ǅA"), "ǆa");
    }

    proptest! {
        #[test]
        fn names_are_the_same_if_their_forms_are_equal(names in ["[kK\u{212a}äÄǅǆ]{0,2}"; 2]) {
            let [one, other] = &names;
            prop_assert_eq!(same_name(one, other), without_case(one) == without_case(other));
        }
    }
}
