//! Counts the instructions, allocations and system calls of running processes with Valgrind's callgrind.
//!
//! The counts cover user space only, and hardly depend on the machine's load. Source of the file format: the Valgrind
//! manual, "Callgrind Format Specification".

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use crate::process::ChildGuard;
use crate::{Failure, versions};

/// The command that installs Valgrind.
pub(crate) const INSTALL: &str = "apt-get install valgrind";

/// The functions through which Rust calls mimalloc to allocate or to resize.
const ALLOCATORS: &[&str] = &[
    "mi_malloc",
    "mi_malloc_aligned",
    "mi_wmalloc_small",
    "mi_zalloc",
    "mi_zalloc_aligned",
    "mi_wzalloc_small",
    "mi_realloc",
    "mi_realloc_aligned",
    "mi_rezalloc",
    "mi_rezalloc_aligned",
];

/// The work of one or more processes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Counts {
    pub(crate) instructions: u64,
    /// Zero for a stripped binary, whose functions have no names.
    pub(crate) allocations: u64,
    pub(crate) system_calls: u64,
}

impl Counts {
    /// Adds the counts of a profile.
    fn add(&mut self, profile: &str) -> Result<(), Failure> {
        let (mut caller, mut callee, mut has_totals) = ("", "", false);
        let mut clock_reads = 0;
        for line in profile.lines() {
            if let Some(name) = line.strip_prefix("fn=") {
                caller = name;
            } else if let Some(name) = line.strip_prefix("cfn=") {
                callee = name;
            } else if let Some(calls) = line.strip_prefix("calls=") {
                // mimalloc's functions also call each other.
                if ALLOCATORS.contains(&callee) && !caller.starts_with("mi_") {
                    self.allocations += number(calls, 0)?;
                } else if callee.starts_with("clock_gettime") {
                    clock_reads += number(calls, 0)?;
                }
            } else if let Some(totals) = line.strip_prefix("totals: ") {
                self.instructions += number(totals, 0)?;
                // Outside Valgrind, the vDSO reads the clock without a system call.
                self.system_calls += number(totals, 1)?.saturating_sub(clock_reads);
                has_totals = true;
            }
        }
        if has_totals { Ok(()) } else { Err("callgrind wrote an incomplete profile; is the disk full?".into()) }
    }
}

/// Returns one of the numbers on a line. callgrind omits trailing zeros.
fn number(line: &str, position: usize) -> Result<u64, Failure> {
    Ok(line.split(' ').nth(position).unwrap_or("0").parse()?)
}

/// Runs programs under callgrind, and reads their counters.
pub(crate) struct Callgrind {
    /// The directory to which the processes write their profiles.
    dir: PathBuf,
    /// The name and version, such as `Valgrind 3.19.0`.
    pub(crate) name: String,
}

impl Callgrind {
    /// Returns `None` if Valgrind is not installed.
    pub(crate) fn find(dir: &Path) -> Option<Self> {
        let version = versions::output(Command::new("valgrind").arg("--version"))?;
        Some(Self { dir: dir.to_owned(), name: version.replace("valgrind-", "Valgrind ") })
    }

    /// Returns the words that precede a program's command line to run it and its child processes under callgrind.
    pub(crate) fn launcher(&self) -> Vec<OsString> {
        let mut output = OsString::from("--callgrind-out-file=");
        output.push(self.dir.join("callgrind.%p"));
        let words = [
            "valgrind",
            "--quiet",
            "--tool=callgrind",
            "--trace-children=yes",
            "--fair-sched=yes",
            "--collect-systime=yes",
            "--compress-strings=no",
        ];
        words.map(OsString::from).into_iter().chain([output]).collect()
    }

    /// Sets the counters of these processes to zero.
    pub(crate) async fn reset(&self, pids: &[u32]) -> Result<(), Failure> {
        send(pids, "zero").await
    }

    /// Returns the sum of the processes' counts since the reset, and their profiles.
    pub(crate) async fn read(&self, pids: &[u32]) -> Result<(Counts, Vec<String>), Failure> {
        send(pids, "dump").await?;
        let (mut counts, mut profiles) = (Counts::default(), Vec::new());
        for pid in pids {
            // The name ends with the number of the dump.
            let prefix = format!("callgrind.{pid}.");
            let mut files = std::fs::read_dir(&self.dir)?.flatten();
            let file = files.find(|file| file.file_name().to_string_lossy().starts_with(&prefix));
            let path = file.ok_or("callgrind wrote no profile")?.path();
            let profile = std::fs::read_to_string(&path)?;
            std::fs::remove_file(path)?;
            counts.add(&profile)?;
            profiles.push(profile);
        }
        Ok((counts, profiles))
    }
}

/// Sends one of callgrind's monitor commands to the processes, and waits until all have executed it.
async fn send(pids: &[u32], monitor_command: &str) -> Result<(), Failure> {
    let mut running = Vec::new();
    for pid in pids {
        let mut command = Command::new("vgdb");
        command.args([&format!("--pid={pid}"), monitor_command]);
        command.stdout(Stdio::null()).stderr(Stdio::null());
        running.push(ChildGuard::start(&mut command)?);
    }
    for command in running {
        command
            .wait_for_success()
            .await
            .map_err(|error| format!("vgdb cannot control callgrind ({error}); it needs permission to use ptrace"))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Catches an allocation that is counted twice, a clock read that counts as a system call, and a truncated profile
    /// that counts as no work.
    #[test]
    fn a_profile_is_summed() {
        let profile = "fn=main\ncfn=mi_malloc_aligned\ncalls=3 0\n0 9\ncfn=clock_gettime\ncalls=5 0\n0 9\n\
                       fn=mi_realloc_aligned\ncfn=mi_malloc_aligned\ncalls=7 0\n0 9\ntotals: 100 7 40\n";
        let mut counts = Counts::default();
        counts.add(profile).unwrap();
        counts.add("totals: 1\n").unwrap();
        let expected = Counts { instructions: 101, allocations: 3, system_calls: 2 };
        assert_eq!(counts, expected);
        assert!(counts.add("fn=main\n").is_err());
    }
}
