//! Reads a file that a user names, with a limit on its size.
//!
//! The limit applies while the file is read, because a device or a pipe has no size and may never end.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

/// The limit for a file that people write by hand, such as a topology, a scenario, a policy or a certificate.
pub const SMALL_FILE_BYTES_MAX: u64 = 4 << 20;

/// Returns the contents of a file, which may be a pipe. Fails if it has more than `bytes_max` bytes, which must be a
/// whole number of MiB. Blocks.
pub fn read(path: &Path, bytes_max: u64) -> io::Result<Vec<u8>> {
    let too_large = || {
        let problem = format!("the file is larger than its limit of {} MiB", bytes_max >> 20);
        io::Error::new(io::ErrorKind::FileTooLarge, problem)
    };
    let file = File::open(path)?;
    let size = file.metadata()?.len();
    if size > bytes_max {
        return Err(too_large());
    }

    // The file may be a secret, and a reallocation would leave a copy in memory.
    let mut bytes = Vec::with_capacity(size as usize);
    if file.take(bytes_max + 1).read_to_end(&mut bytes)? as u64 > bytes_max {
        return Err(too_large());
    }
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Catches a limit that is off by one, or that an endless file escapes.
    #[test]
    fn the_limit_holds_for_files_and_devices() {
        let limit = 1 << 20;
        let file = tempfile::NamedTempFile::new().unwrap();
        file.as_file().set_len(limit).unwrap();
        assert_eq!(read(file.path(), limit).unwrap().len() as u64, limit);

        file.as_file().set_len(limit + 1).unwrap();
        for path in [file.path(), Path::new("/dev/zero")] {
            assert_eq!(read(path, limit).unwrap_err().to_string(), "the file is larger than its limit of 1 MiB");
        }
    }
}
