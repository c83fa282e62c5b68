//! Builds or locates the `keyrum` binary that a run measures, and identifies it by hash, profile and commit.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use ring::digest::{SHA256, digest};
use serde::{Deserialize, Serialize};

use crate::Failure;
use crate::results::files::WRITTEN;
use crate::versions::output;

/// Returns the root of the repository that this program was built from.
pub(crate) fn repository() -> &'static Path {
    let benches = Path::new(env!("CARGO_MANIFEST_DIR"));
    benches.parent().unwrap_or(benches)
}

/// The commit that a binary was built from, as far as it is known. The binary itself does not record its commit.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum BinarySource {
    /// The run built the binary from this commit. `is_modified` is true if the working tree had uncommitted changes.
    Built { commit: String, is_modified: bool },
    /// The user passed the binary with `--keyrum`, and its commit with `--commit`.
    Stated { commit: String },
    /// The binary was passed without `--commit`, or built outside a git repository.
    Unknown,
}

/// Identifies a binary.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Binary {
    pub(crate) sha256: String,
    pub(crate) profile: String,
    pub(crate) source: BinarySource,
}

impl Binary {
    /// Builds `keyrum` in this program's target directory, as `make run` does. Returns its path and identity.
    pub(crate) fn build() -> Result<(PathBuf, Self), Failure> {
        let current_exe = std::env::current_exe()?;
        let (Some(_), Some(target_dir)) = (profile_of(&current_exe), current_exe.ancestors().nth(2)) else {
            return Err("this program is not in a cargo target directory; name a binary with --keyrum".into());
        };

        let mut cargo = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
        cargo.args(["build", "--release", "--package", "keyrum"]);
        cargo.env("CARGO_TARGET_DIR", target_dir).current_dir(repository()).stderr(Stdio::inherit());
        // `cargo run` sets these. Build scripts watch them, so cargo would rebuild most dependencies.
        for (name, _) in std::env::vars_os() {
            let text = name.to_string_lossy();
            if text.starts_with("CARGO_PKG_") || text.starts_with("CARGO_MANIFEST_") {
                cargo.env_remove(&name);
            }
        }
        let source = working_tree(repository());
        let built =
            cargo.output().map_err(|error| format!("cannot start cargo ({error}); name a binary with --keyrum"))?;
        if !built.status.success() {
            return Err("cannot build keyrum".into());
        }
        if working_tree(repository()) != source {
            return Err("the working tree changed during the build, so the commit is unknown; run again".into());
        }

        let path = target_dir.join("release/keyrum");
        Ok((path.clone(), Self::identify(&path, source)?))
    }

    /// Identifies a binary that was built elsewhere, and returns its path and identity. The commit is known only if
    /// `commit` states it, because the working tree may be at a different one.
    pub(crate) fn from_path(path: &Path, commit: Option<&str>) -> Result<(PathBuf, Self), Failure> {
        let source = match commit {
            None => BinarySource::Unknown,
            Some(revision) => BinarySource::Stated {
                commit: resolve_commit(repository(), revision).ok_or_else(|| {
                    format!("this repository has no commit {revision:?}; fetch it, or correct --commit")
                })?,
            },
        };
        let path = locate(path);
        Ok((path.clone(), Self::identify(&path, source)?))
    }

    fn identify(path: &Path, source: BinarySource) -> Result<Self, Failure> {
        Ok(Self { sha256: sha256(path)?, profile: profile_of(path).unwrap_or_else(|| UNKNOWN.to_owned()), source })
    }

    /// Fails if another build has replaced the file at `path`.
    pub(crate) fn check_unchanged(&self, path: &Path) -> Result<(), Failure> {
        if sha256(path)? == self.sha256 {
            return Ok(());
        }
        let path = path.display();
        Err(format!("{path} changed during the run, so the last benchmark is discarded; run again").into())
    }

    /// Returns the first 16 digits of the hash, which are enough to distinguish binaries.
    pub(crate) fn short_hash(&self) -> &str {
        self.sha256.get(..16).unwrap_or(&self.sha256)
    }

    pub(crate) fn commit(&self) -> Option<&str> {
        match &self.source {
            BinarySource::Built { commit, .. } | BinarySource::Stated { commit } => Some(commit),
            BinarySource::Unknown => None,
        }
    }

    /// Returns whether the build had a recorded profile. Only the directories of `packages/binary.sh` show that.
    pub(crate) fn is_profile_guided(&self) -> Option<bool> {
        match self.profile.as_str() {
            PROFILE_GUIDED => Some(true),
            PLAIN => Some(false),
            _ => None,
        }
    }

    /// Describes the source, such as ``commit `c80188c3` ``.
    pub(crate) fn origin(&self) -> String {
        match &self.source {
            BinarySource::Built { commit, is_modified: false } => format!("commit `{commit}` (unmodified)"),
            BinarySource::Built { commit, .. } => {
                format!("commit `{commit}` with uncommitted changes")
            }
            BinarySource::Stated { commit } => format!("commit `{commit}`"),
            BinarySource::Unknown => "an unknown commit".to_owned(),
        }
    }
}

const UNKNOWN: &str = "unknown";

/// The directories in which `packages/binary.sh` leaves a binary with a recorded profile, and one without.
const PROFILE_GUIDED: &str = "dist-pgo";
const PLAIN: &str = "dist-plain";

/// Returns the profile of this program, which is also the load generator and the bare server.
pub(crate) fn own_profile() -> Result<String, Failure> {
    Ok(profile_of(&std::env::current_exe()?).unwrap_or_else(|| UNKNOWN.to_owned()))
}

/// Returns the cargo profile of a binary that is still in its target directory.
fn profile_of(binary: &Path) -> Option<String> {
    // Cargo writes a binary to `target/PROFILE`, next to its lock file. `packages/binary.sh` copies it
    // to a sibling of `dist`.
    let directory = binary.parent().filter(|directory| {
        directory.join(".cargo-lock").is_file() || [PROFILE_GUIDED, PLAIN].iter().any(|name| directory.ends_with(name))
    })?;
    match directory.canonicalize().ok()?.file_name()?.to_str()? {
        "debug" => Some("dev".to_owned()),
        profile => Some(profile.to_owned()),
    }
}

/// Resolves a name without a directory through `PATH`, as starting the program would.
fn locate(program: &Path) -> PathBuf {
    let directories = std::env::var_os("PATH").unwrap_or_default();
    let mut candidates = std::env::split_paths(&directories).map(|directory| directory.join(program));
    let found = candidates.find(|path| program.components().count() == 1 && path.is_file());
    found.unwrap_or_else(|| Path::new(".").join(program))
}

fn sha256(path: &Path) -> Result<String, Failure> {
    let bytes = std::fs::read(path).map_err(|error| format!("cannot read {}: {error}", path.display()))?;
    let hash = digest(&SHA256, &bytes);
    Ok(hash.as_ref().iter().map(|byte| format!("{byte:02x}")).collect())
}

fn git(root: &Path) -> Command {
    let mut git = Command::new("git");
    git.current_dir(root);
    git
}

/// Returns the short commit hash of a git revision, if the repository has it.
fn resolve_commit(root: &Path, revision: &str) -> Option<String> {
    let revision = format!("{revision}^{{commit}}");
    output(git(root).args(["rev-parse", "--short=8", "--verify", "--end-of-options", &revision]))
}

/// Returns the state of the working tree. The files that a run writes do not count as modifications.
fn working_tree(root: &Path) -> BinarySource {
    let excluded = WRITTEN.map(|file| format!(":(exclude){file}"));
    let changes = output(git(root).args(["status", "--porcelain", "--", "."]).args(excluded));
    match (resolve_commit(root, "HEAD"), changes) {
        (Some(commit), Some(changes)) => BinarySource::Built { commit, is_modified: !changes.is_empty() },
        _ => BinarySource::Unknown,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Catches a `--keyrum` binary that is attributed to the working tree's commit, and a replaced binary that goes
    /// unnoticed.
    #[test]
    fn an_external_binary_is_identified_only_by_its_hash() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("keyrum");
        std::fs::write(&path, "abc").unwrap();
        let (path, binary) = Binary::from_path(&path, None).unwrap();
        assert_eq!(binary.source, BinarySource::Unknown);
        assert_eq!((binary.short_hash(), &*binary.profile), ("ba7816bf8f01cfea", UNKNOWN));
        assert!(Binary::from_path(&path, Some("no-such-revision")).is_err());
        binary.check_unchanged(&path).unwrap();
        std::fs::write(&path, "abd").unwrap();
        assert!(binary.check_unchanged(&path).is_err());
    }
}
