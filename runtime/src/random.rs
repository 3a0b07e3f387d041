//! Random numbers from the operating system.

use ring::rand::{SecureRandom as _, SystemRandom};

/// Returns an unpredictable seed.
#[must_use]
pub fn random_seed() -> u64 {
    u64::from_le_bytes(random_bytes())
}

/// Returns cryptographically secure random bytes.
///
/// # Panics
/// Panics if the operating system has no source of randomness.
#[must_use]
pub fn random_bytes<const N: usize>() -> [u8; N] {
    let mut bytes = [0; N];
    SystemRandom::new().fill(&mut bytes).expect("the operating system should provide random bytes");
    bytes
}
