//! Random numbers from the operating system.

/// Returns an unpredictable seed.
#[must_use]
pub fn random_seed() -> u64 {
    u64::from_le_bytes(random_bytes())
}

/// Returns cryptographically secure random bytes.
pub(crate) fn random_bytes<const N: usize>() -> [u8; N] {
    let mut bytes = [0; N];
    let mut filled = 0;
    while filled < N {
        match rustix::rand::getrandom(&mut bytes[filled..], rustix::rand::GetRandomFlags::empty()) {
            Ok(count) => filled += count,
            Err(rustix::io::Errno::INTR) => {}
            // Every supported Linux kernel provides `getrandom`.
            Err(errno) => panic!("cannot get random bytes from the operating system: {errno}"),
        }
    }
    bytes
}
