//! The simulated machine: its settings, the power switch that its processes share, and the thread that watches the
//! switch.

use std::ffi::CString;
use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU32, Ordering};

use crate::undo_log;

/// The machine's settings, which are read from the environment when the library is loaded.
pub(crate) struct Machine {
    /// The directory whose files are tracked.
    pub(crate) tracked_dir: PathBuf,
    /// The directory that keeps removed and replaced files so that they can be restored. Undoing a creation also moves
    /// the file there.
    pub(crate) stash: PathBuf,
    /// Whether syncs make nothing durable.
    pub(crate) ignore_sync: bool,
    report: PathBuf,
    switch: &'static SwitchWords,
}

/// The words of the switch file. The constants below are their indexes.
type SwitchWords = [AtomicU32; 6];
/// The word that is 0 while the power is on.
const POWER_OFF: usize = 0;
const CHANGE_COUNTDOWN: usize = 1;
const SYNC_COUNTDOWN: usize = 2;
const TEAR_SEED: usize = 3;
const FULL_DISK_COUNTDOWN: usize = 4;
const KEEPS_CHANGES: usize = 5;

static MACHINE: OnceLock<Machine> = OnceLock::new();

/// Returns the simulated machine, or `None` if the environment does not configure one.
pub(crate) fn machine() -> Option<&'static Machine> {
    MACHINE.get()
}

/// Reads the settings and starts the watcher thread. The dynamic loader runs it before the program's `main`.
#[used]
#[unsafe(link_section = ".init_array")]
static START: extern "C" fn() = {
    extern "C" fn start() {
        let var = |name: &str| std::env::var_os(format!("KEYRUM_POWERLOSS_{name}"));
        let (Some(tracked_dir), Some(switch)) = (var("FOLDER"), var("SWITCH")) else {
            return;
        };
        let with_suffix = |suffix: &str| {
            let mut path = switch.clone();
            path.push(suffix);
            PathBuf::from(path)
        };
        let machine = Machine {
            tracked_dir: PathBuf::from(tracked_dir),
            stash: with_suffix(".stash"),
            report: with_suffix(".report"),
            ignore_sync: var("IGNORE_SYNC").is_some_and(|value| value == "1"),
            switch: map_switch(&switch),
        };
        let _ = MACHINE.set(machine);
        #[expect(
            clippy::disallowed_methods,
            reason = "a preloaded library cannot use the runtime of its host process"
        )]
        std::thread::spawn(watch_power);
    }
    start
};

/// Undoes unsynced changes if the process exits normally while the power is off. A process may exit because other
/// processes lost power, before its own watcher thread notices.
#[used]
#[unsafe(link_section = ".fini_array")]
static END: extern "C" fn() = {
    extern "C" fn end() {
        if let Some(machine) = machine().filter(|machine| !machine.has_power()) {
            undo_log::lose_power(machine, &mut undo_log::lock_undo_log());
        }
    }
    end
};

/// Maps the switch file into memory for the lifetime of the process.
fn map_switch(file: &std::ffi::OsStr) -> &'static SwitchWords {
    let Ok(path) = CString::new(file.as_bytes()) else { die("the switch's path has a zero byte") };
    // SAFETY: the path is a C string; the mapping is shared, as large as the type behind the
    // returned pointer, aligned to a page, and never removed.
    unsafe {
        let fd = libc::syscall(libc::SYS_openat, libc::AT_FDCWD, path.as_ptr(), libc::O_RDWR | libc::O_CLOEXEC);
        let fd = libc::c_int::try_from(fd).unwrap_or(-1);
        let (size, access) = (size_of::<SwitchWords>(), libc::PROT_READ | libc::PROT_WRITE);
        let address = libc::mmap(std::ptr::null_mut(), size, access, libc::MAP_SHARED, fd, 0);
        if fd < 0 || address == libc::MAP_FAILED {
            die("the switch file cannot be mapped");
        }
        libc::close(fd);
        &*address.cast()
    }
}

impl Machine {
    /// Returns whether the power is on.
    pub(crate) fn has_power(&self) -> bool {
        self.switch[POWER_OFF].load(Ordering::SeqCst) == 0
    }

    /// Returns whether cutting the power only kills the processes.
    pub(crate) fn keeps_changes(&self) -> bool {
        self.switch[KEEPS_CHANGES].load(Ordering::SeqCst) != 0
    }

    /// Returns the seed for tearing unsynced changes, or `None` if they are undone completely.
    pub(crate) fn tear_seed(&self) -> Option<u32> {
        Some(self.switch[TEAR_SEED].load(Ordering::SeqCst)).filter(|seed| *seed != 0)
    }

    /// Counts a change that is about to happen. Returns false if the power is off, in which case the change must not
    /// happen.
    pub(crate) fn count_change(&self) -> bool {
        self.count_down(&self.switch[CHANGE_COUNTDOWN])
    }

    /// Counts a sync that is about to happen. Returns false if the power is off, in which case the sync must not
    /// happen.
    pub(crate) fn count_sync(&self) -> bool {
        self.count_down(&self.switch[SYNC_COUNTDOWN])
    }

    /// Returns whether the disk is full.
    pub(crate) fn is_disk_full(&self) -> bool {
        self.switch[FULL_DISK_COUNTDOWN].load(Ordering::SeqCst) == 1
    }

    /// Counts a sync that is about to happen, and returns whether it fills the disk.
    pub(crate) fn fills_disk(&self) -> bool {
        let decrement = |left: u32| (left > 1).then(|| left - 1);
        self.switch[FULL_DISK_COUNTDOWN].try_update(Ordering::SeqCst, Ordering::SeqCst, decrement) == Ok(2)
    }

    /// Decrements an active countdown, and cuts the power when it reaches 0. Returns whether the power is on.
    fn count_down(&self, word: &AtomicU32) -> bool {
        let remaining = word.load(Ordering::SeqCst);
        if remaining > 0 && word.fetch_sub(1, Ordering::SeqCst) == 1 {
            self.switch[POWER_OFF].store(1, Ordering::SeqCst);
            // SAFETY: the word is never unmapped.
            unsafe {
                let word = self.switch[POWER_OFF].as_ptr();
                libc::syscall(libc::SYS_futex, word, libc::FUTEX_WAKE, i32::MAX);
            }
        }
        self.has_power()
    }

    /// Appends a line to the report file, which the test reads.
    pub(crate) fn report(&self, line: &str) {
        let Ok(path) = CString::new(self.report.as_os_str().as_bytes()) else {
            return;
        };
        let flags = libc::O_WRONLY | libc::O_CREAT | libc::O_APPEND | libc::O_CLOEXEC;
        // SAFETY: the path is a C string and the line's bytes outlive the call.
        unsafe {
            let fd = libc::syscall(libc::SYS_openat, libc::AT_FDCWD, path.as_ptr(), flags, 0o600);
            libc::syscall(libc::SYS_write, fd, line.as_ptr(), line.len());
        }
    }
}

/// Runs in the watcher thread. Sleeps until the power is cut, then undoes unsynced changes and exits the process.
fn watch_power() {
    let Some(machine) = machine() else { return };
    while machine.has_power() {
        // SAFETY: the word is never unmapped. The wait ends when another process wakes this one or the word is no
        // longer 0. It needs a timeout, because a test that writes to the file wakes no waiter.
        unsafe {
            let word = machine.switch[POWER_OFF].as_ptr();
            let timeout = libc::timespec { tv_sec: 0, tv_nsec: 5_000_000 };
            libc::syscall(libc::SYS_futex, word, libc::FUTEX_WAIT, 0, &raw const timeout);
        }
    }
    undo_log::lose_power(machine, &mut undo_log::lock_undo_log());
}

/// Blocks the calling thread until the watcher thread exits the process.
pub(crate) fn block_forever() -> ! {
    loop {
        // SAFETY: waits for a signal, which changes nothing here.
        unsafe { libc::pause() };
    }
}

/// Aborts the process because the library cannot do its work, so that no test passes by accident.
pub(crate) fn die(reason: &str) -> ! {
    let line = format!("keyrum-powerloss: {reason}\n");
    // SAFETY: the line's bytes outlive the call.
    unsafe { libc::syscall(libc::SYS_write, libc::STDERR_FILENO, line.as_ptr(), line.len()) };
    std::process::abort()
}
