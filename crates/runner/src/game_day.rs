//! A *game day* is a run whose program is a shell, in which the user injects faults by hand.
//!
//! It is recorded and checked like any run with a program. But the shell keeps the terminal, has no time limit and no
//! verdict of its own, and the scenario's clients keep running, because a fault shows nothing without load.

use std::ffi::OsString;
use std::io;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use keyrum_control::Failure;
use keyrum_terminal::output;
use tokio::process::Command;

use crate::RunOptions;

const SHELLS: [&str; 6] = ["bash", "dash", "fish", "ksh", "sh", "zsh"];

/// The name of the history and the report, unless the user chooses others.
const FILE_STEM: &str = "game-day";

impl RunOptions {
    /// Returns whether the program is a shell that reads its commands from standard input.
    pub(crate) fn is_game_day(&self) -> bool {
        is_bare_shell(&self.program)
    }

    /// Returns whether the user's application takes the place of the scenario's clients.
    pub(crate) fn has_application(&self) -> bool {
        !self.program.is_empty() && !self.is_game_day()
    }

    /// Returns the options with which to run. No seed can repeat a game day, so it always writes its history and report.
    pub(crate) fn for_game_day(&self) -> Result<Self, Failure> {
        let mut options = self.clone();
        if !self.is_game_day() {
            return Ok(options);
        }
        for (flag, is_set) in [("--seeds", self.seeds.is_some()), ("--program-limit", self.program_limit.is_some())] {
            if is_set {
                return Err(format!("a game day runs once, until you exit its shell; remove {flag}").into());
            }
        }

        let [history, report] = unused_files();
        options.outputs.history.get_or_insert(history);
        options.outputs.report.get_or_insert(report);
        Ok(options)
    }
}

/// Returns whether a program is a shell with options at most. A script or `-c` has an operand.
fn is_bare_shell(words: &[OsString]) -> bool {
    let Some((program, arguments)) = words.split_first() else {
        return false;
    };
    Path::new(program).file_name().is_some_and(|name| SHELLS.iter().any(|shell| name == *shell))
        && arguments.iter().all(|argument| argument.as_encoded_bytes().starts_with(b"-"))
}

/// Returns names for the history and the report that overwrite no earlier game day.
fn unused_files() -> [PathBuf; 2] {
    let stems = std::iter::once(FILE_STEM.to_owned()).chain((2_u64..).map(|number| format!("{FILE_STEM}-{number}")));
    let mut files = stems.map(|stem| ["json", "html"].map(|extension| PathBuf::from(format!("{stem}.{extension}"))));
    files.find(|files| files.iter().all(|file| file.symlink_metadata().is_err())).expect("there are enough numbers")
}

/// Gives the shell this process's terminal and a `keyrum` command, and tells the user what to do.
///
/// The shell must stay in this process's group: one that starts in the background cannot read the terminal.
pub(crate) fn prepare_shell(shell: &mut Command, first_region: &str) -> Result<(), Failure> {
    let stdout = if output::is_json() { Stdio::from(io::stderr()) } else { Stdio::inherit() };
    shell.stdout(stdout).stderr(Stdio::inherit());

    let mut directories = Vec::from_iter(std::env::var_os("PATH").iter().flat_map(std::env::split_paths));
    directories.extend(std::env::current_exe()?.parent().map(Path::to_owned));
    shell.env("PATH", std::env::join_paths(directories).map_err(|error| format!("cannot extend PATH: {error}"))?);

    output::print_stderr(&format!(
        "The game day has begun. This shell's `keyrum` and AWS clients use the experiment's cluster. Try:\n  \
         keyrum fault kill {first_region}/leader --for 5s\n  \
         keyrum cluster status\n\
         Run `exit` to clear the faults, check the history and write the report."
    ));
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Catches an application in a shell script that loses its time limit and its verdict, and a shell that gets them.
    #[test]
    fn only_a_shell_without_a_script_begins_a_game_day() {
        let is_shell = |program: &str| is_bare_shell(&Vec::from_iter(program.split_whitespace().map(OsString::from)));
        for program in ["bash", "/bin/zsh -l", "bash --norc -i"] {
            assert!(is_shell(program), "{program}");
        }
        for program in ["", "bash app.sh", "sh -c true", "bash -e app.sh", "python3", "./bash-test"] {
            assert!(!is_shell(program), "{program}");
        }
    }
}
