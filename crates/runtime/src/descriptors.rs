//! The budget of file descriptors, which all listeners and nodes of a process share.
//!
//! Clients may use all descriptors except a reserve. Nodes need the reserve for their files and peers, and so do the
//! control operations that end an overload. No counter has to be maintained: the system assigns the lowest free number,
//! so one `dup` shows whether everything below the reserve is in use.

use rustix::fd::AsRawFd as _;
use rustix::process::{Resource, getrlimit};

/// The most descriptors in the reserve. Under a low limit, it is a fifth of the limit.
const RESERVE_MAX: usize = 1024;

/// The most descriptors that new nodes must leave for clients. Under a low limit, it is an eighth of the limit.
const CLIENT_SHARE_MAX: usize = 256;

/// Returns how many descriptors this process may have open.
pub fn limit() -> usize {
    let limit = getrlimit(Resource::Nofile).current;
    limit.map_or(usize::MAX, |limit| usize::try_from(limit).unwrap_or(usize::MAX))
}

fn reserve(limit: usize) -> usize {
    RESERVE_MAX.min(limit / 5)
}

/// Returns whether only the reserve is left, so that no further descriptor may be opened for a client.
pub fn are_scarce() -> bool {
    let limit = limit();
    // POSIX assigns the lowest free number, so all descriptors below it are in use. The probe is a socket, because
    // closing a copy of a file's descriptor can wait for its disk.
    match std::os::unix::net::UnixDatagram::unbound() {
        Ok(lowest) => usize::try_from(lowest.as_raw_fd()).is_ok_and(|used| used >= limit - reserve(limit)),
        Err(error) => rustix::io::Errno::from_io_error(&error) == Some(rustix::io::Errno::MFILE),
    }
}

/// New nodes would leave too few descriptors for clients.
#[derive(Debug, Clone, Copy)]
pub struct Shortage {
    /// The process's limit.
    pub limit: usize,
    /// The number of open descriptors.
    pub open: usize,
}

/// Fails unless new nodes can open `needed` descriptors, and still leave the reserve and a share for clients.
pub fn check_available(needed: usize) -> Result<(), Shortage> {
    let limit = limit();
    // Not every system has a directory that lists the open descriptors.
    let listed = ["/proc/self/fd", "/dev/fd"].into_iter().find_map(|path| std::fs::read_dir(path).ok());
    // Without a listing, assume that all descriptors are open if only the reserve is left, and none otherwise.
    let open = listed.map_or_else(|| if are_scarce() { limit } else { 0 }, Iterator::count);
    let client_share = CLIENT_SHARE_MAX.min(limit / 8);
    if open + needed <= limit - reserve(limit) - client_share { Ok(()) } else { Err(Shortage { limit, open }) }
}
