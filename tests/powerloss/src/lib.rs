//! Simulates a power loss for real processes, by undoing their unsynced file changes.
//!
//! The library is preloaded into a process with `LD_PRELOAD`, and replaces the C library's file functions. For every
//! file below one *tracked* directory, it keeps an undo record of each write, truncation, creation, rename and removal.
//! `fsync` or `fdatasync` discards those records: on a file for its contents, and on a directory for its entries. When
//! the power is cut, the library undoes all remaining changes and exits the process immediately. The processes that
//! share one power switch form a simulated *machine*.
//!
//! # Durability model
//!
//! - `sync_file_range` makes nothing durable, because it guarantees nothing about the disk's cache or the file's size.
//! - Syncing a file does not make its directory entry durable. Only a sync of the directory does.
//! - A sync counts only if it returned before the power was cut. So whatever a process acknowledged because of a sync
//!   is still on disk afterwards.
//!
//! The library cannot see system calls that bypass the C library, or changes that another process left unsynced when it
//! exited. It does not model writes through memory maps, and aborts a process that maps a tracked file for writing.
//!
//! # Environment variables
//!
//! - `KEYRUM_POWERLOSS_FOLDER`: the tracked directory, as an absolute path without symbolic links. Without this
//!   variable, the library does nothing.
//! - `KEYRUM_POWERLOSS_SWITCH`: the path of the switch file, described below.
//! - `KEYRUM_POWERLOSS_IGNORE_SYNC=1`: syncs report success and make nothing durable. This simulates a disk that
//!   ignores flushes, or a program that forgot to sync.
//!
//! # The switch file
//!
//! The test and all processes of the machine share the switch file. It has at least 24 bytes, which the library maps as
//! six `u32` words in native byte order:
//!
//! 1. The power state, which is 0 while the power is on.
//! 2. A countdown of changes to tracked files, over all processes together. The power is cut when it reaches 0. It is
//!    disabled if it starts at 0.
//! 3. A similar countdown of syncs that have something to make durable. The sync that ends it does not happen.
//! 4. A seed. If it is not 0, unsynced changes are torn at random instead of undone completely; see `TornWrites`.
//! 5. A countdown to a full disk, which is disabled at 0. Each sync that has something to make durable decrements it.
//!    The sync that brings it to 1 fails with `ENOSPC`, and while it is 1, so does every write that extends a file.
//! 6. A flag. If it is not 0, the processes exit without undoing or reporting anything, as if they were killed.
//!
//! Two more paths are formed by appending a suffix to the switch file's path. The directory `.stash` holds files that
//! were removed, replaced or never durably created. Each process that loses power appends one line of JSON to the file
//! `.report`, with these fields:
//!
//! - `pid`: the process ID.
//! - `files`: the number of files with undone changes.
//! - `writes`: the number of undone writes and truncations.
//! - `torn`: how many of those were undone only in part.
//! - `bytes`: the number of restored bytes.
//! - `names`: the number of undone creations, renames and removals.

// The hooks replace functions of glibc. On other platforms, the library is empty.
#![cfg(all(target_os = "linux", target_env = "gnu"))]
#![expect(unsafe_code, reason = "it replaces functions of the C library, which is unsafe by nature")]

mod libc_hooks;
mod machine;
mod torn_writes;
mod undo_log;
