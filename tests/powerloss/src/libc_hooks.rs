//! Replacements for the C library's functions that change or sync files.
//!
//! Each replacement makes the system call itself, so it does not need to find the original function. For a descriptor
//! or path outside the tracked directory, it does nothing else. Inside that directory, it also records in the undo log
//! how to revert the change. A removed or replaced file is *stashed*: a hard link keeps it, so that it can be restored.

use std::ffi::{CStr, OsStr, VaList};
use std::os::fd::RawFd;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use libc::{c_char, c_int, c_long, c_uint, c_void, iovec, mode_t, off_t, size_t, ssize_t};

use crate::machine::{Machine, block_forever, die, machine};
use crate::undo_log;
use crate::undo_log::{ChangedRange, SyncTarget, UndoLog, lock_undo_log};

/// Runs a system call that changes the contents of `fd`. If the file is tracked, first records the old contents of the
/// range that `range_of` returns. The undo log stays locked until the change is made.
fn track_change(
    fd: RawFd,
    range_of: impl FnOnce(&undo_log::FileStat) -> ChangedRange,
    real_call: impl FnOnce() -> c_long,
) -> c_long {
    let Some(machine) = machine() else {
        return real_call();
    };
    let Some(stat) = undo_log::file_stat(fd).filter(|candidate| candidate.is_regular) else {
        return real_call();
    };
    let mut log = lock_undo_log();
    if !log.is_tracked(stat.id) {
        drop(log);
        return real_call();
    }
    count_change_or_exit(machine, &mut log);
    // The size may have changed while this thread waited for the lock.
    let Some(stat) = undo_log::file_stat(fd) else {
        return real_call();
    };
    let range = range_of(&stat);
    if machine.is_disk_full() && range.offset + range.length > stat.size {
        return no_space().into();
    }
    log.record_change(stat.id, range, stat.size);
    let result = real_call();
    if result < 0 {
        log.discard_last_change(stat.id);
    }
    result
}

/// Returns the result of a call that fails because the disk is full.
fn no_space() -> c_int {
    // SAFETY: the pointer refers to this thread's `errno`.
    unsafe { *libc::__errno_location() = libc::ENOSPC };
    -1
}

/// Counts a change that is about to happen. Does not return if the power is off, or if this change cuts it.
fn count_change_or_exit(machine: &Machine, log: &mut UndoLog) {
    if !machine.count_change() {
        undo_log::lose_power(machine, log);
    }
}

fn as_u64(number: impl TryInto<u64>) -> u64 {
    number.try_into().unwrap_or(0)
}

fn total_length(parts: *const iovec, count: c_int) -> u64 {
    let count = usize::try_from(count).unwrap_or(0);
    // SAFETY: the caller guarantees `count` elements, as `writev` requires.
    let parts = unsafe { std::slice::from_raw_parts(parts, count) };
    parts.iter().map(|part| part.iov_len as u64).sum()
}

/// Returns the offset at which a plain `write` on `fd` would write, given the file's size.
fn write_offset(fd: RawFd, size: u64) -> u64 {
    // SAFETY: all arguments are integers.
    unsafe {
        if libc::syscall(libc::SYS_fcntl, fd, libc::F_GETFL) & c_long::from(libc::O_APPEND) != 0 {
            return size;
        }
        as_u64(libc::syscall(libc::SYS_lseek, fd, 0, libc::SEEK_CUR))
    }
}

/// Replaces `write`.
///
/// # Safety
///
/// As `write`.
#[unsafe(no_mangle)]
unsafe extern "C" fn write(fd: c_int, bytes: *const c_void, length: size_t) -> ssize_t {
    // SAFETY: the caller's arguments are forwarded unchanged.
    let real_call = || unsafe { libc::syscall(libc::SYS_write, fd, bytes, length) };
    let range_of = |stat: &undo_log::FileStat| ChangedRange::write(write_offset(fd, stat.size), length as u64);
    track_change(fd, range_of, real_call) as ssize_t
}

/// Replaces `writev`.
///
/// # Safety
///
/// As `writev`.
#[unsafe(no_mangle)]
unsafe extern "C" fn writev(fd: c_int, parts: *const iovec, count: c_int) -> ssize_t {
    // SAFETY: the caller's arguments are forwarded unchanged.
    let real_call = || unsafe { libc::syscall(libc::SYS_writev, fd, parts, count) };
    let range_of =
        |stat: &undo_log::FileStat| ChangedRange::write(write_offset(fd, stat.size), total_length(parts, count));
    track_change(fd, range_of, real_call) as ssize_t
}

/// Replaces `pwrite`.
///
/// # Safety
///
/// As `pwrite`.
#[unsafe(no_mangle)]
unsafe extern "C" fn pwrite(fd: c_int, bytes: *const c_void, length: size_t, offset: off_t) -> ssize_t {
    // SAFETY: the caller's arguments are forwarded unchanged.
    let real_call = || unsafe { libc::syscall(libc::SYS_pwrite64, fd, bytes, length, offset) };
    track_change(fd, |_| ChangedRange::write(as_u64(offset), length as u64), real_call) as ssize_t
}

/// Replaces `pwrite64`.
///
/// # Safety
///
/// As `pwrite`.
#[unsafe(no_mangle)]
unsafe extern "C" fn pwrite64(fd: c_int, bytes: *const c_void, length: size_t, offset: off_t) -> ssize_t {
    // SAFETY: the callee has the same requirements as this function.
    unsafe { pwrite(fd, bytes, length, offset) }
}

/// Replaces `pwritev`.
///
/// # Safety
///
/// As `pwritev`.
#[unsafe(no_mangle)]
unsafe extern "C" fn pwritev(fd: c_int, parts: *const iovec, count: c_int, offset: off_t) -> ssize_t {
    // SAFETY: the caller's arguments are forwarded unchanged. The kernel takes the offset in two halves, and on a
    // 64-bit machine the lower half holds all of it.
    let real_call = || unsafe { libc::syscall(libc::SYS_pwritev, fd, parts, count, offset, 0) };
    track_change(fd, |_| ChangedRange::write(as_u64(offset), total_length(parts, count)), real_call) as ssize_t
}

/// Replaces `pwritev64`.
///
/// # Safety
///
/// As `pwritev`.
#[unsafe(no_mangle)]
unsafe extern "C" fn pwritev64(fd: c_int, parts: *const iovec, count: c_int, offset: off_t) -> ssize_t {
    // SAFETY: the callee has the same requirements as this function.
    unsafe { pwritev(fd, parts, count, offset) }
}

/// Replaces `ftruncate`.
#[unsafe(no_mangle)]
extern "C" fn ftruncate(fd: c_int, size: off_t) -> c_int {
    // SAFETY: all arguments are integers.
    let real_call = || unsafe { libc::syscall(libc::SYS_ftruncate, fd, size) };
    track_change(fd, |stat| ChangedRange::truncation(as_u64(size), stat.size), real_call) as c_int
}

/// Replaces `ftruncate64`.
#[unsafe(no_mangle)]
extern "C" fn ftruncate64(fd: c_int, size: off_t) -> c_int {
    ftruncate(fd, size)
}

/// Replaces `fallocate`.
#[unsafe(no_mangle)]
extern "C" fn fallocate(fd: c_int, mode: c_int, offset: off_t, length: off_t) -> c_int {
    // SAFETY: all arguments are integers.
    let real_call = || unsafe { libc::syscall(libc::SYS_fallocate, fd, mode, offset, length) };
    let range_of = |_: &undo_log::FileStat| ChangedRange::atomic(as_u64(offset), as_u64(length));
    track_change(fd, range_of, real_call) as c_int
}

/// Replaces `fallocate64`.
#[unsafe(no_mangle)]
extern "C" fn fallocate64(fd: c_int, mode: c_int, offset: off_t, length: off_t) -> c_int {
    fallocate(fd, mode, offset, length)
}

/// Replaces `posix_fallocate`, which returns an error number instead of setting `errno`.
#[unsafe(no_mangle)]
extern "C" fn posix_fallocate(fd: c_int, offset: off_t, length: off_t) -> c_int {
    if fallocate(fd, 0, offset, length) == 0 {
        return 0;
    }
    std::io::Error::last_os_error().raw_os_error().unwrap_or(libc::EIO)
}

/// Replaces `posix_fallocate64`.
#[unsafe(no_mangle)]
extern "C" fn posix_fallocate64(fd: c_int, offset: off_t, length: off_t) -> c_int {
    posix_fallocate(fd, offset, length)
}

/// Runs `fsync` or `fdatasync`. If it succeeds, discards the undo records that existed for the file or directory when
/// it began. Never returns if the power is cut meanwhile.
fn sync(fd: RawFd, syscall_number: c_long) -> c_int {
    // SAFETY: all arguments are integers.
    let real_call = || unsafe { libc::syscall(syscall_number, fd) as c_int };
    let Some(machine) = machine() else {
        return real_call();
    };
    let (target, up_to) = {
        let mut log = lock_undo_log();
        let target = match undo_log::file_stat(fd) {
            Some(stat) if stat.is_regular && log.is_tracked(stat.id) => SyncTarget::File(stat.id),
            Some(stat) if stat.is_directory => match tracked_directory(machine, fd) {
                Some(path) => SyncTarget::Directory(path),
                None => return real_call(),
            },
            _ => return real_call(),
        };
        if log.has_unsynced(&target) && !machine.count_sync() {
            undo_log::lose_power(machine, &mut log);
        }
        if log.has_unsynced(&target) && machine.fills_disk() {
            return no_space();
        }
        (target, log.latest_sequence())
    };
    if machine.ignore_sync {
        return 0;
    }
    let result = real_call();
    let mut log = lock_undo_log();
    if !machine.has_power() {
        drop(log);
        block_forever();
    }
    if result == 0 {
        log.mark_synced(&target, up_to);
    }
    result
}

fn tracked_directory(machine: &Machine, fd: RawFd) -> Option<PathBuf> {
    // The tracked directory's parent counts too, because it holds the entry of the tracked directory itself.
    let path = undo_log::path_of(fd)?;
    (path.starts_with(&machine.tracked_dir) || machine.tracked_dir.parent() == Some(&path)).then_some(path)
}

/// Replaces `fsync`.
#[unsafe(no_mangle)]
extern "C" fn fsync(fd: c_int) -> c_int {
    sync(fd, libc::SYS_fsync)
}

/// Replaces `fdatasync`.
#[unsafe(no_mangle)]
extern "C" fn fdatasync(fd: c_int) -> c_int {
    sync(fd, libc::SYS_fdatasync)
}

/// Resolves `path` relative to `dir_fd`, and returns the absolute path if it is in the tracked directory.
fn tracked_path(machine: &Machine, dir_fd: c_int, path: *const c_char) -> Option<PathBuf> {
    if path.is_null() {
        return None;
    }
    // SAFETY: the caller guarantees a C string.
    let path = Path::new(OsStr::from_bytes(unsafe { CStr::from_ptr(path) }.to_bytes()));
    let path = if path.is_absolute() {
        path.to_owned()
    } else if dir_fd == libc::AT_FDCWD {
        std::env::current_dir().ok()?.join(path)
    } else {
        undo_log::path_of(dir_fd)?.join(path)
    };
    // Remove `.` components and a trailing slash, so that each file has one path.
    let path: PathBuf = path.components().collect();
    path.starts_with(&machine.tracked_dir).then_some(path)
}

/// Opens a file. If it is in the tracked directory and opened for writing, starts tracking it and records its creation
/// or truncation.
fn open_at(dir_fd: c_int, path: *const c_char, flags: c_int, mode: mode_t) -> c_int {
    // SAFETY: the caller's arguments are forwarded unchanged.
    let real_call = || unsafe { libc::syscall(libc::SYS_openat, dir_fd, path, flags, c_uint::from(mode)) as c_int };
    let is_for_writing = flags & libc::O_ACCMODE != libc::O_RDONLY || flags & libc::O_CREAT != 0;
    let is_temporary = flags & libc::O_TMPFILE == libc::O_TMPFILE;
    let Some(machine) = machine().filter(|_| is_for_writing && !is_temporary) else {
        return real_call();
    };
    let Some(absolute) = tracked_path(machine, dir_fd, path) else {
        return real_call();
    };
    let mut log = lock_undo_log();
    let existed = undo_log::exists(&absolute);
    if !existed || flags & libc::O_TRUNC != 0 {
        count_change_or_exit(machine, &mut log);
    }
    if existed && flags & libc::O_TRUNC != 0 {
        // Open without `O_TRUNC` first, to record the contents that the truncation removes.
        let flags_without_trunc = flags & !(libc::O_TRUNC | libc::O_CREAT | libc::O_EXCL);
        if flags & libc::O_EXCL != 0 {
            return real_call();
        }
        // SAFETY: the caller's path is forwarded unchanged.
        let fd = unsafe { libc::syscall(libc::SYS_openat, dir_fd, path, flags_without_trunc, 0) as c_int };
        if fd >= 0
            && let Some(stat) = undo_log::file_stat(fd).filter(|candidate| candidate.is_regular)
        {
            log.start_tracking(fd, stat.id);
            log.record_change(stat.id, ChangedRange::truncation(0, stat.size), stat.size);
            // SAFETY: all arguments are integers, and the descriptor was just opened.
            if unsafe { libc::syscall(libc::SYS_ftruncate, fd, 0) } != 0 {
                die("cannot truncate a file that was opened with O_TRUNC");
            }
        }
        return fd;
    }
    let fd = real_call();
    if fd >= 0
        && let Some(stat) = undo_log::file_stat(fd).filter(|candidate| candidate.is_regular)
    {
        log.start_tracking(fd, stat.id);
        if !existed {
            log.record_creation(absolute);
        }
    }
    fd
}

/// Returns the mode that follows the flags of `open`, which a caller passes only if it may create a file.
///
/// # Safety
///
/// As `open`.
unsafe fn creation_mode(flags: c_int, mut rest: VaList<'_>) -> mode_t {
    if flags & libc::O_CREAT == 0 && flags & libc::O_TMPFILE != libc::O_TMPFILE {
        return 0;
    }
    // SAFETY: `open` requires a mode with these flags.
    unsafe { rest.next_arg() }
}

/// Replaces `open`.
///
/// # Safety
///
/// As `open`.
#[unsafe(no_mangle)]
unsafe extern "C" fn open(path: *const c_char, flags: c_int, rest: ...) -> c_int {
    // SAFETY: the callee has the same requirements as this function.
    open_at(libc::AT_FDCWD, path, flags, unsafe { creation_mode(flags, rest) })
}

/// Replaces `open64`.
///
/// # Safety
///
/// As `open`.
#[unsafe(no_mangle)]
unsafe extern "C" fn open64(path: *const c_char, flags: c_int, rest: ...) -> c_int {
    // SAFETY: the callee has the same requirements as this function.
    open_at(libc::AT_FDCWD, path, flags, unsafe { creation_mode(flags, rest) })
}

/// Replaces `openat`.
///
/// # Safety
///
/// As `openat`.
#[unsafe(no_mangle)]
unsafe extern "C" fn openat(dir_fd: c_int, path: *const c_char, flags: c_int, rest: ...) -> c_int {
    // SAFETY: the callee has the same requirements as this function.
    open_at(dir_fd, path, flags, unsafe { creation_mode(flags, rest) })
}

/// Replaces `openat64`.
///
/// # Safety
///
/// As `openat`.
#[unsafe(no_mangle)]
unsafe extern "C" fn openat64(dir_fd: c_int, path: *const c_char, flags: c_int, rest: ...) -> c_int {
    // SAFETY: the callee has the same requirements as this function.
    open_at(dir_fd, path, flags, unsafe { creation_mode(flags, rest) })
}

/// Replaces `creat`.
///
/// # Safety
///
/// As `creat`.
#[unsafe(no_mangle)]
unsafe extern "C" fn creat(path: *const c_char, mode: mode_t) -> c_int {
    open_at(libc::AT_FDCWD, path, libc::O_WRONLY | libc::O_CREAT | libc::O_TRUNC, mode)
}

/// Replaces `creat64`.
///
/// # Safety
///
/// As `creat`.
#[unsafe(no_mangle)]
unsafe extern "C" fn creat64(path: *const c_char, mode: mode_t) -> c_int {
    // SAFETY: the callee has the same requirements as this function.
    unsafe { creat(path, mode) }
}

/// Replaces `renameat2`.
///
/// # Safety
///
/// As `renameat2`.
#[unsafe(no_mangle)]
unsafe extern "C" fn renameat2(
    from_dir_fd: c_int,
    from: *const c_char,
    to_dir_fd: c_int,
    to: *const c_char,
    flags: c_uint,
) -> c_int {
    let syscall_number = libc::SYS_renameat2;
    // SAFETY: the caller's arguments are forwarded unchanged.
    let real_call = || unsafe { libc::syscall(syscall_number, from_dir_fd, from, to_dir_fd, to, flags) as c_int };
    let Some(machine) = machine() else {
        return real_call();
    };
    let absolute = (tracked_path(machine, from_dir_fd, from), tracked_path(machine, to_dir_fd, to));
    let (from, to) = match absolute {
        (None, None) => return real_call(),
        (Some(from), Some(to)) if flags == 0 => (from, to),
        _ => die("a rename with flags, or into or out of the tracked directory, is not modelled"),
    };
    let mut log = lock_undo_log();
    count_change_or_exit(machine, &mut log);
    let stashed = if undo_log::exists(&to) { log.stash(machine, &to) } else { None };
    let result = real_call();
    if result == 0 {
        log.record_rename(from, to, stashed);
    }
    result
}

/// Replaces `rename`.
///
/// # Safety
///
/// As `rename`.
#[unsafe(no_mangle)]
unsafe extern "C" fn rename(from: *const c_char, to: *const c_char) -> c_int {
    // SAFETY: the callee has the same requirements as this function.
    unsafe { renameat2(libc::AT_FDCWD, from, libc::AT_FDCWD, to, 0) }
}

/// Replaces `renameat`.
///
/// # Safety
///
/// As `renameat`.
#[unsafe(no_mangle)]
unsafe extern "C" fn renameat(from_dir_fd: c_int, from: *const c_char, to_dir_fd: c_int, to: *const c_char) -> c_int {
    // SAFETY: the callee has the same requirements as this function.
    unsafe { renameat2(from_dir_fd, from, to_dir_fd, to, 0) }
}

/// Replaces `unlinkat`. The removal of a directory is never undone. Earlier removals inside that directory become
/// durable when its parent is synced.
///
/// # Safety
///
/// As `unlinkat`.
#[unsafe(no_mangle)]
unsafe extern "C" fn unlinkat(dir_fd: c_int, path: *const c_char, flags: c_int) -> c_int {
    // SAFETY: the caller's arguments are forwarded unchanged.
    let real_call = || unsafe { libc::syscall(libc::SYS_unlinkat, dir_fd, path, flags) as c_int };
    let Some(machine) = machine() else {
        return real_call();
    };
    let Some(absolute) = tracked_path(machine, dir_fd, path) else {
        return real_call();
    };
    let mut log = lock_undo_log();
    if !undo_log::exists(&absolute) {
        return real_call();
    }
    count_change_or_exit(machine, &mut log);
    if flags == libc::AT_REMOVEDIR {
        let result = real_call();
        if result == 0 {
            log.record_directory_removal(&absolute);
        }
        return result;
    }
    let stashed = log.stash(machine, &absolute);
    let result = real_call();
    if result == 0 {
        match stashed {
            Some(stashed) => log.record_removal(absolute, stashed),
            None => die("cannot stash a removed file, so its removal cannot be undone"),
        }
    }
    result
}

/// Replaces `unlink`.
///
/// # Safety
///
/// As `unlink`.
#[unsafe(no_mangle)]
unsafe extern "C" fn unlink(path: *const c_char) -> c_int {
    // SAFETY: the callee has the same requirements as this function.
    unsafe { unlinkat(libc::AT_FDCWD, path, 0) }
}

/// Replaces `rmdir`.
///
/// # Safety
///
/// As `rmdir`.
#[unsafe(no_mangle)]
unsafe extern "C" fn rmdir(path: *const c_char) -> c_int {
    // SAFETY: the callee has the same requirements as this function.
    unsafe { unlinkat(libc::AT_FDCWD, path, libc::AT_REMOVEDIR) }
}

/// Replaces `mkdirat`.
///
/// # Safety
///
/// As `mkdirat`.
#[unsafe(no_mangle)]
unsafe extern "C" fn mkdirat(dir_fd: c_int, path: *const c_char, mode: mode_t) -> c_int {
    // SAFETY: the caller's arguments are forwarded unchanged.
    let real_call = || unsafe { libc::syscall(libc::SYS_mkdirat, dir_fd, path, c_uint::from(mode)) as c_int };
    let Some(machine) = machine() else {
        return real_call();
    };
    let Some(absolute) = tracked_path(machine, dir_fd, path) else {
        return real_call();
    };
    let mut log = lock_undo_log();
    count_change_or_exit(machine, &mut log);
    let result = real_call();
    if result == 0 {
        log.record_creation(absolute);
    }
    result
}

/// Replaces `mkdir`.
///
/// # Safety
///
/// As `mkdir`.
#[unsafe(no_mangle)]
unsafe extern "C" fn mkdir(path: *const c_char, mode: mode_t) -> c_int {
    // SAFETY: the callee has the same requirements as this function.
    unsafe { mkdirat(libc::AT_FDCWD, path, mode) }
}

/// Aborts the process if `fd` is a tracked file, because the library does not model the call `name`.
fn abort_if_tracked(fd: RawFd, name: &str) {
    if machine().is_some()
        && let Some(stat) = undo_log::file_stat(fd)
        && stat.is_regular
        && lock_undo_log().is_tracked(stat.id)
    {
        die(&format!("{name} on a tracked file is not modelled"));
    }
}

/// Replaces `copy_file_range`. Aborts on an explicit offset in a tracked file, which is not modelled.
///
/// # Safety
///
/// As `copy_file_range`.
#[unsafe(no_mangle)]
unsafe extern "C" fn copy_file_range(
    from: c_int,
    from_offset: *mut off_t,
    to: c_int,
    to_offset: *mut off_t,
    length: size_t,
    flags: c_uint,
) -> ssize_t {
    if !to_offset.is_null() {
        abort_if_tracked(to, "copy_file_range with an offset");
    }
    let syscall_number = libc::SYS_copy_file_range;
    // SAFETY: the caller's arguments are forwarded unchanged.
    let real_call = || unsafe { libc::syscall(syscall_number, from, from_offset, to, to_offset, length, flags) };
    let available = undo_log::file_stat(from).map_or(0, |stat| stat.size);
    let range_of =
        |stat: &undo_log::FileStat| ChangedRange::write(write_offset(to, stat.size), available.min(length as u64));
    track_change(to, range_of, real_call) as ssize_t
}

/// Replaces `mmap`. Aborts on a shared, writable mapping of a tracked file, which is not modelled.
///
/// # Safety
///
/// As `mmap`.
#[unsafe(no_mangle)]
unsafe extern "C" fn mmap(
    address: *mut c_void,
    length: size_t,
    access: c_int,
    flags: c_int,
    fd: c_int,
    offset: off_t,
) -> *mut c_void {
    if fd >= 0 && access & libc::PROT_WRITE != 0 && flags & libc::MAP_SHARED != 0 {
        abort_if_tracked(fd, "mmap for writing");
    }
    // SAFETY: the caller's arguments are forwarded unchanged.
    unsafe { libc::syscall(libc::SYS_mmap, address, length, access, flags, fd, offset) as *mut c_void }
}

/// Replaces `mmap64`.
///
/// # Safety
///
/// As `mmap`.
#[unsafe(no_mangle)]
unsafe extern "C" fn mmap64(
    address: *mut c_void,
    length: size_t,
    access: c_int,
    flags: c_int,
    fd: c_int,
    offset: off_t,
) -> *mut c_void {
    // SAFETY: the callee has the same requirements as this function.
    unsafe { mmap(address, length, access, flags, fd, offset) }
}
