//! Moves `keyrum lab run --packets` into a private network namespace, where it can drop packets without affecting other
//! processes.
//!
//! The command re-executes itself under `unshare`. The namespace and all of its nftables rules disappear when its last
//! process exits.

use std::ffi::OsString;
use std::io;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

/// The environment variable that marks the re-executed process. It holds the name of the original network namespace.
pub(crate) const ORIGINAL_NAMESPACE_VARIABLE: &str = "KEYRUM_LAB_OUTSIDE";

/// The required programs, each with the Debian package that provides it.
const PROGRAMS: [(&str, &str); 3] = [("unshare", "util-linux"), ("ip", "iproute2"), ("nft", "nftables")];

/// Additional directories to search for programs, because they are usually only in an administrator's `PATH`.
const SBIN_PATH: &str = "/usr/sbin:/sbin";

/// The advice at the end of every [`NamespaceError`] message.
const INSTEAD: &str = "nothing was started. Alternatively, run without --packets: the nodes then inject the same \
     faults themselves, with none of these requirements";

/// The reason why packets cannot be dropped on this machine.
#[derive(Debug, thiserror::Error)]
pub(crate) enum NamespaceError {
    #[error("--packets: install {missing}; {INSTEAD}")]
    MissingPrograms { missing: String },
    #[error(
        "--packets: cannot create a network namespace ({cause}). This requires root or user \
         namespaces: set kernel.unprivileged_userns_clone=1 and user.max_user_namespaces above 0 \
         where these settings exist, set kernel.apparmor_restrict_unprivileged_userns=0 on \
         Ubuntu, and start a container with `docker run --privileged`; {INSTEAD}"
    )]
    CreateFailed { cause: String },
    #[error(
        "--packets: `{command}` failed in the network namespace: {cause}. The kernel must \
         support nf_tables (CONFIG_NF_TABLES, the module nf_tables); {INSTEAD}"
    )]
    SetupFailed { command: String, cause: String },
}

/// The paths of the required programs.
pub(crate) struct Programs {
    pub(crate) unshare: PathBuf,
    pub(crate) ip: PathBuf,
    /// The nftables command, which installs the rules that drop packets.
    pub(crate) nft: PathBuf,
}

impl Programs {
    /// Searches the directories in `path` for the programs. The error names every missing one.
    fn find(path: &[PathBuf]) -> Result<Self, NamespaceError> {
        let paths = PROGRAMS.map(|(name, package)| {
            let mut candidates = path.iter().map(|dir| dir.join(name));
            let candidate = candidates.find(|candidate| candidate.is_file());
            candidate.ok_or_else(|| format!("{name} (package {package})"))
        });
        match paths {
            [Ok(unshare), Ok(ip), Ok(nft)] => Ok(Self { unshare, ip, nft }),
            paths => {
                let missing: Vec<_> = paths.into_iter().filter_map(Result::err).collect();
                let missing = missing.join(", ");
                Err(NamespaceError::MissingPrograms { missing })
            }
        }
    }
}

/// Moves this process into a private network namespace.
///
/// The first call re-executes the command under `unshare`, and returns only on failure. In the re-executed process, the
/// call brings up the loopback interface, creates the nftables table, and returns.
pub(crate) fn enter() -> Result<Programs, keyrum_control::Failure> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let path: Vec<_> = std::env::split_paths(&path).chain(std::env::split_paths(SBIN_PATH)).collect();
    let programs = Programs::find(&path)?;

    let current = current_namespace()
        .map_err(|error| NamespaceError::CreateFailed { cause: format!("/proc/self/ns/net: {error}") })?;
    let original = std::env::var_os(ORIGINAL_NAMESPACE_VARIABLE);
    if original.as_ref() == Some(&current) {
        let cause = format!("{} did not create a new network namespace", programs.unshare.display());
        return Err(NamespaceError::CreateFailed { cause }.into());
    }

    // This is the original process, so re-execute it in a new namespace.
    if original.is_none() {
        let flags = choose_unshare_flags(&programs)?;
        let executable = std::env::current_exe()?;
        // `exec` returns only if it fails.
        let exec_error = Command::new(&programs.unshare)
            .args(flags)
            .arg("--")
            .arg(executable)
            .args(std::env::args_os().skip(1))
            .env(ORIGINAL_NAMESPACE_VARIABLE, current)
            .exec();
        let cause = exec_error.to_string();
        return Err(NamespaceError::CreateFailed { cause }.into());
    }

    // This is the re-executed process, so set up its namespace.
    for (program, arguments) in [
        (&programs.ip, &["link", "set", "lo", "up"][..]),
        (&programs.nft, &["add", "table", "ip", super::packets::TABLE]),
    ] {
        run_command(Command::new(program).args(arguments)).map_err(|cause| NamespaceError::SetupFailed {
            command: format!("{} {}", program.display(), arguments.join(" ")),
            cause,
        })?;
    }
    Ok(programs)
}

/// Returns the name of this process's network namespace.
fn current_namespace() -> io::Result<OsString> {
    std::fs::read_link("/proc/self/ns/net").map(PathBuf::into_os_string)
}

/// Returns the first set of `unshare` flags that works on this machine. Root first tries without a user namespace, in
/// which all other users would appear as `nobody`.
fn choose_unshare_flags(programs: &Programs) -> Result<&'static [&'static str], NamespaceError> {
    const AS_ROOT: &[&str] = &["--net"];
    const WITH_USER_NAMESPACE: &[&str] = &["--user", "--map-root-user", "--net"];
    let flag_sets =
        if rustix::process::geteuid().is_root() { &[AS_ROOT, WITH_USER_NAMESPACE][..] } else { &[WITH_USER_NAMESPACE] };
    let mut cause = String::new();
    for flags in flag_sets {
        match try_unshare(&programs.unshare, flags, &programs.ip) {
            Ok(()) => return Ok(flags),
            Err(error) => cause = error,
        }
    }
    Err(NamespaceError::CreateFailed { cause })
}

/// Checks that `unshare` with these flags creates a namespace in which the network can be configured.
fn try_unshare(unshare: &Path, flags: &[&str], ip: &Path) -> Result<(), String> {
    let mut command = Command::new(unshare);
    command.args(flags).arg("--").arg(ip);
    run_command(command.args(["link", "set", "lo", "up"]))
}

/// Runs a command to completion. If it fails, the error is its standard error output, or its exit status if it printed
/// nothing.
pub(crate) fn run_command(command: &mut Command) -> Result<(), String> {
    let output = command.output().map_err(|error| error.to_string())?;
    if output.status.success() {
        return Ok(());
    }
    let stderr = String::from_utf8_lossy(&output.stderr);
    let stderr = stderr.trim().replace('\n', ", ");
    Err(if stderr.is_empty() { output.status.to_string() } else { stderr })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Catches an error that does not name every missing program, or does not offer an alternative.
    #[test]
    fn the_error_names_every_missing_program() {
        let dir = tempfile::tempdir().unwrap();
        let path = [dir.path().join("none"), dir.path().to_owned()];
        let error_for = |path: &[PathBuf]| Programs::find(path).err().map(|error| error.to_string());
        let message = error_for(&path).unwrap();
        let all = "unshare (package util-linux), ip (package iproute2), nft (package nftables); ";
        assert!(message.contains(all), "{message}");
        for name in ["unshare", "ip"] {
            std::fs::write(dir.path().join(name), "").unwrap();
        }
        let message = error_for(&path).unwrap();
        assert!(message.contains("install nft (package nftables); nothing was"), "{message}");
        assert!(message.contains("without --packets"), "{message}");
        std::fs::write(dir.path().join("nft"), "").unwrap();
        assert_eq!(error_for(&path), None);
    }
}
