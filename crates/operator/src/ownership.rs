//! Lets root administer another user's cluster, without leaving files that the cluster cannot use.
//!
//! Once a command has selected a data directory, the whole process takes the effective user and group of the cluster's
//! files. It becomes root again only for the files that the command line names. Changing the ownership of new files
//! instead would let the directory's owner redirect root's writes with symbolic links.

use std::io;
use std::path::{Component, Path, PathBuf};
use std::sync::{Mutex, Once};

use keyrum_node::data::DataDir;
use keyrum_runtime::lock;
use keyrum_terminal::output;
use nix::unistd::{getegid, geteuid, getgid, getuid, setegid, seteuid};

const ROOT: u32 = 0;

/// The data directory of another user that the command has selected.
static SELECTED: Mutex<Option<PathBuf>> = Mutex::new(None);

/// The IDs with which the process accesses files.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Ids {
    user: u32,
    group: u32,
}

impl Ids {
    fn of_caller() -> Self {
        Self { user: getuid().as_raw(), group: getgid().as_raw() }
    }

    fn effective() -> Self {
        Self { user: geteuid().as_raw(), group: getegid().as_raw() }
    }

    /// Applies the IDs to all threads. Does nothing unless the caller is root.
    fn assume(self) -> io::Result<()> {
        if !getuid().is_root() || self == Self::effective() {
            return Ok(());
        }

        // Only root may change the group.
        seteuid(ROOT.into())?;
        setegid(self.group.into())?;
        Ok(seteuid(self.user.into())?)
    }

    fn restore(self) {
        self.assume().expect("a process of root can return to IDs that it had before");
    }
}

/// If root runs this command, continues it as the owner of the cluster in `directory`. Returns the path to use from now
/// on, because the given one may lead through root's own directories.
pub fn act_as_owner(directory: PathBuf) -> PathBuf {
    let caller = Ids::of_caller();
    if caller.user != ROOT {
        return directory;
    }

    caller.restore();
    let Some((user, group)) = DataDir::owner(&directory).filter(|(user, _)| *user != ROOT) else {
        return directory;
    };

    // The owner's links must not reach what only root's groups can. A user namespace may forbid this call.
    #[cfg(target_os = "linux")]
    let _ = nix::unistd::setgroups(&[]);

    let reached = directory.canonicalize().and_then(|resolved| {
        Ids { user, group }.assume()?;
        resolved.metadata().map(|_| resolved)
    });
    match reached {
        Ok(resolved) => lock(&SELECTED).insert(resolved).clone(),
        // On a container's host, only root can reach its volumes.
        Err(cause) => {
            caller.restore();
            warn_about_staying_root(&directory, user, &cause);
            directory
        }
    }
}

fn warn_about_staying_root(directory: &Path, user: u32, cause: &io::Error) {
    static WARNED: Once = Once::new();
    WARNED.call_once(|| {
        output::print_stderr(&format!(
            "keyrum: warning: cannot access {} as its owner, user {user} ({cause}), so the cluster may be unable to use \
             files that this command writes there. Run commands as that user, where the cluster runs",
            directory.display()
        ));
    });
}

/// Warns if root is about to start another user's cluster. Nodes always run as the caller.
pub fn warn_about_takeover(directory: &Path) {
    if let Some((user, group)) = DataDir::owner(directory)
        && user != ROOT
        && getuid().is_root()
    {
        output::print_stderr(&format!(
            "keyrum: warning: the cluster in {} belongs to user {user}, who cannot start it after root has. To hand it \
             back, stop it and run `chown -R {user}:{group}` on that directory",
            directory.display()
        ));
    }
}

/// Returns the process to its previous user and group when it is dropped.
#[must_use = "the process acts as the caller only while this value exists"]
pub struct AsCaller(Ids);

impl Drop for AsCaller {
    fn drop(&mut self) {
        self.0.restore();
    }
}

/// Acts as the user who ran the command. No other task may write to the data directory meanwhile.
pub fn as_caller() -> AsCaller {
    let previous = Ids::effective();
    Ids::of_caller().restore();
    AsCaller(previous)
}

/// Acts as the user who ran the command, to write an output that it names. An output inside the data directory is
/// written as the cluster's owner instead. Also returns the path to write.
pub fn as_writer_of(output: &Path) -> (PathBuf, Option<AsCaller>) {
    let caller = as_caller();
    match path_in_selected_directory(output) {
        Some(path) => (path, None),
        None => (output.to_owned(), Some(caller)),
    }
}

/// If `path` leads into the selected directory, returns it from there. Links in that directory are left unresolved,
/// because its owner controls them.
fn path_in_selected_directory(path: &Path) -> Option<PathBuf> {
    let directory = lock(&SELECTED).clone()?;
    let path = std::path::absolute(path).ok()?;

    let entrance = path.ancestors().find(|ancestor| ancestor.canonicalize().is_ok_and(|real| real == directory))?;
    let rest = path.strip_prefix(entrance).ok()?;
    (!rest.components().any(|component| component == Component::ParentDir)).then(|| directory.join(rest))
}
