//! Test support for checking the encodings of messages and stored data against recorded samples.
//!
//! Each released format has a file of samples. Tests compare the current encodings with that file, so a format cannot
//! change by accident. Each line of a sample file holds the name of a value and its encoding in hexadecimal:
//!
//! ```text
//! Raft/Append 0207…
//! ```
//!
//! [`each_variant`] generates the values from a type alone. It derives strings and numbers from field names, so
//! swapping two fields of the same type also changes the sample.

mod values;

use std::collections::BTreeMap;
use std::fmt::Write;

pub use values::{each_variant, value_of_each_variant};

/// Asserts that the encodings match a format's samples. `samples` is the content of the sample file.
///
/// # Panics
/// Panics if an encoding differs from its sample, an encoding has no sample, or a sample has no encoding. The message
/// lists every mismatch.
pub fn assert_same(format: &str, samples: &str, encoded: impl IntoIterator<Item = (String, Vec<u8>)>) {
    let is_sample = |line: &&str| !line.is_empty() && !line.starts_with('#');
    let mut samples: BTreeMap<&str, &str> =
        samples.lines().filter(is_sample).map(|line| line.rsplit_once(' ').expect("a name and digits")).collect();
    let mut differences = String::new();
    for (name, bytes) in encoded {
        let digits = hex(&bytes);
        match samples.remove(name.as_str()) {
            Some(sample) if sample == digits => {}
            Some(sample) => {
                let same = sample.bytes().zip(digits.bytes()).take_while(|(old, new)| old == new).count() / 2;
                let _ = writeln!(differences, "changed from byte {same} on:\n-{name} {sample}\n+{name} {digits}");
            }
            None => {
                let _ = writeln!(differences, "without a sample:\n+{name} {digits}");
            }
        }
    }
    for (name, sample) in samples {
        let _ = writeln!(differences, "gone:\n-{name} {sample}");
    }
    assert!(
        differences.is_empty(),
        "{format} is not what released agents read and write. What they know stays as it is; see \"What must stay compatible\" in \
         CONTRIBUTING.md.\n{differences}"
    );
}

/// Parses the content of a sample file and returns the name and bytes of each sample.
///
/// # Panics
/// Panics if the content is not a valid list of samples.
#[must_use]
pub fn read(samples: &str) -> Vec<(&str, Vec<u8>)> {
    let lines = samples.lines().filter(|line| !line.is_empty() && !line.starts_with('#'));
    lines
        .map(|line| {
            let (name, digits) = line.rsplit_once(' ').expect("a name and digits");
            let byte = |at| u8::from_str_radix(&digits[at..at + 2], 16).expect("hexadecimal digits");
            (name, (0..digits.len()).step_by(2).map(byte).collect())
        })
        .collect()
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().fold(String::with_capacity(2 * bytes.len()), |mut digits, byte| {
        let _ = write!(digits, "{byte:02x}");
        digits
    })
}

#[cfg(test)]
mod tests {
    use std::panic::catch_unwind;

    use super::*;

    const SAMPLES: &str = "# A comment.\n\none 0102\ntwo words ff\n";

    fn encoded(pairs: &[(&str, &[u8])]) -> Vec<(String, Vec<u8>)> {
        pairs.iter().map(|(name, bytes)| ((*name).to_owned(), bytes.to_vec())).collect()
    }

    #[test]
    fn each_kind_of_difference_is_reported() {
        assert_same("it", SAMPLES, encoded(&[("two words", &[255]), ("one", &[1, 2])]));
        assert_eq!(read(SAMPLES), [("one", vec![1, 2]), ("two words", vec![255])]);
        for (found, expected) in [
            (encoded(&[("one", &[1, 3]), ("two words", &[255])]), "changed from byte 1 on:\n-one 0102\n+one 0103"),
            (encoded(&[("one", &[1, 2])]), "gone:\n-two words ff"),
            (encoded(&[("one", &[1, 2]), ("two words", &[255]), ("new", &[])]), "without a sample:\n+new "),
        ] {
            let failure = catch_unwind(|| assert_same("it", SAMPLES, found)).unwrap_err();
            let text = failure.downcast_ref::<String>().unwrap();
            assert!(text.contains(expected), "{text}");
        }
    }
}
