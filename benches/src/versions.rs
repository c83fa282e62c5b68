//! Determines the versions of the programs that the benchmarks compare Keyrum with, for the published results.

use std::process::Command;

/// Returns the name and version of a library that this program links, such as `hyper 1.8.1`.
pub(crate) fn of_library(name: &str) -> String {
    const LOCK: &str = include_str!("../../Cargo.lock");
    let entry = format!("name = \"{name}\"\nversion = \"");
    // The lock file lists a package's versions in ascending order, and this program uses the newest.
    let version = LOCK.rsplit_once(&entry).and_then(|(_, rest)| rest.split('"').next());
    labelled(name, version)
}

/// Returns the name and version of the Python package that a running process belongs to.
pub(crate) fn of_python_package(name: &str, pid: u32) -> String {
    // The process's own interpreter, which may be that of a virtual environment.
    let command_line = std::fs::read_to_string(format!("/proc/{pid}/cmdline")).unwrap_or_default();
    let python = command_line.split('\0').next().unwrap_or_default();
    let script = format!("import importlib.metadata as m; print(m.version('{name}'))");
    of_program(name, Command::new(python).args(["-c", &script]))
}

/// Returns the name with the version that a command prints.
pub(crate) fn of_program(name: &str, command: &mut Command) -> String {
    labelled(name, output(command).as_deref())
}

/// Returns a command's trimmed standard output, or `None` if it fails.
pub(crate) fn output(command: &mut Command) -> Option<String> {
    let output = command.output().ok().filter(|output| output.status.success())?;
    Some(String::from_utf8_lossy(&output.stdout).trim().to_owned())
}

fn labelled(name: &str, version: Option<&str>) -> String {
    format!("{name} {}", version.unwrap_or("(unknown version)"))
}
