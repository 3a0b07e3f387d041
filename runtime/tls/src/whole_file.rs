//! Reads user-specified files into memory. Every read has a size limit, because the path may name an endless device
//! such as `/dev/zero`.

use std::fs::File;
use std::io::{Error, ErrorKind, Read, Result};
use std::path::Path;

/// Reads a file of at most `limit` bytes.
///
/// # Errors
///
/// Fails if the file cannot be read or is larger than `limit` bytes.
pub fn read_file(path: &Path, limit: u64) -> Result<Vec<u8>> {
    read_all(File::open(path)?, limit)
}

/// Reads `from` to its end, up to a maximum of `limit` bytes.
///
/// # Errors
///
/// Fails if a read fails or the input is larger than `limit` bytes.
pub fn read_all(from: impl Read, limit: u64) -> Result<Vec<u8>> {
    let mut content = Vec::new();
    from.take(limit + 1).read_to_end(&mut content)?;
    if content.len() as u64 > limit {
        let why = format!("the input exceeds the size limit of {} KiB", limit >> 10);
        return Err(Error::new(ErrorKind::FileTooLarge, why));
    }
    Ok(content)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn input_over_the_size_limit_is_rejected() {
        let error = read_file(Path::new("/dev/zero"), 3 << 10).unwrap_err();
        assert_eq!(error.to_string(), "the input exceeds the size limit of 3 KiB");
        assert_eq!(read_all(&b"four"[..], 4).unwrap(), b"four");
        assert!(read_all(&b"fives"[..], 4).is_err());
        assert_eq!(read_file(Path::new("/no/such/file"), 4).unwrap_err().kind(), ErrorKind::NotFound);
    }
}
