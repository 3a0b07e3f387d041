//! Rule texts at the limits on nesting depth and length.

use std::cmp::Ordering;

use lictor_core::rng::Rng;
use lictor_model::acl::{MOST_BYTES, MOST_LEVELS};

/// Whether the text of ACL rules stays within the limits on nesting depth and length.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Extent {
    /// The text is below both limits.
    Within,
    /// The rule text is exactly at the limit for nesting depth or length, and exceeds neither limit.
    Limit,
    /// The text exceeds a limit.
    Beyond,
    /// The text has an unclosed bracket.
    Unfinished,
}

impl Extent {
    /// Measures the text of ACL rules against the limits on nesting depth and length. The text must have whitespace
    /// around every word and bracket.
    pub(super) fn of(rules: &str) -> Self {
        let (mut open, mut names, mut levels) = (Vec::new(), 0, 0);
        let words = rules.lines().filter_map(|line| line.split('#').next()).flat_map(str::split_whitespace);
        for word in words {
            match word {
                "{" | "[" => {
                    open.push(names.max(1));
                    levels = levels.max(open.iter().sum());
                }
                "}" | "]" => drop(open.pop()),
                _ => {}
            }
            let is_name = !matches!(word, "{" | "[" | "}" | "]" | "=");
            names = if is_name { names + 1 } else { 0 };
        }
        match (levels.cmp(&MOST_LEVELS), rules.len().cmp(&MOST_BYTES)) {
            (Ordering::Greater, _) | (_, Ordering::Greater) => Self::Beyond,
            _ if !open.is_empty() => Self::Unfinished,
            (Ordering::Equal, _) | (_, Ordering::Equal) => Self::Limit,
            _ => Self::Within,
        }
    }
}

/// Pads `rules` to test the limit on nesting depth or size. The result is either exactly at the limit or one above it.
/// The padding does not affect permissions.
pub(super) fn extend_to_limit(rng: &mut Rng, rules: &mut String) {
    let excess = rng.below(2) as usize;
    let levels = MOST_LEVELS + excess;
    let nested = |open: &str, close: &str, levels| open.repeat(levels) + &close.repeat(levels);
    let added = match rng.below(6) {
        0 => "x ".repeat(levels) + "{ }",
        1 => nested("x { ", "} ", levels),
        2 => nested("x = { ", "} ", levels),
        3 => format!("x = {}", nested("[ ", "] ", levels)),
        4 => format!("x y {{ z = [ {} ] }}", nested("[ ", "] ", levels - 3)),
        _ => "#".repeat(MOST_BYTES + excess - rules.len() - 1),
    };
    rules.push_str(&added);
    rules.push('\n');
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn extent_counts_brackets_and_names_before_blocks() {
        let names = |count| format!("# {{\n{}{{ }}\n", "x ".repeat(count));
        assert_eq!(Extent::of("key \"a\" { policy = \"read\" }"), Extent::Within);
        assert_eq!(
            [15, 16, 17].map(|count| Extent::of(&names(count))),
            [Extent::Within, Extent::Limit, Extent::Beyond]
        );
        assert_eq!(Extent::of(&format!("x y {{ z = [ {} ] }}", "[ ".repeat(13) + &"] ".repeat(13))), Extent::Limit);
        assert_eq!(Extent::of("key \"\" {"), Extent::Unfinished);
        assert_eq!(Extent::of(&"#".repeat(MOST_BYTES)), Extent::Limit);
    }
}
