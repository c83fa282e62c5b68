//! Chooses a stack name for each CloudFormation template or Terraform state for which the user gives none.
//!
//! A key's ID follows from its stack's name, so a file must keep that name from one start to the next, and the rules
//! here must never change. The template loader passes a [`Claim`] for each file to [`StackFiles::assign`], which takes
//! the first of these names:
//!
//! 1. The name that the user or an earlier start has given to this very file.
//! 2. The name of a recorded file that seems to have moved here, because its directories end in the same names.
//! 3. The file's own name. AWS SAM calls every project's file `template.yaml`, so files of one name that are loaded
//!    together also get a directory's name.
//!
//! For example, `orders/template.yaml` alone gets the stack `template`. A later start that also loads
//! `billing/template.yaml` keeps that name, and calls the new stack `billing-template`.
//!
//! The last two names are a [`Guess`], because a stack of that name may exist from another file. Paths cannot show
//! whether that file was this one, so this module rejects nothing. `install::guessed_names` compares the contents.
//!
//! The *file list* is the file `stack-files.json`, with one *entry* for each stack. It is not replicated state, because
//! templates are evaluated before any node runs. Backups include it.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};

use keyrum_node::data::STACK_FILES;
use serde::{Deserialize, Serialize};

use crate::error::SeedFileError;
use crate::position::Position;
use crate::target::Target;

/// The directory to which `sam build` writes its copy of a template.
const SAM_BUILD: &str = ".aws-sam";

/// A file that is being loaded, and so lays claim to a stack name.
pub(crate) struct Claim<'a> {
    pub(crate) file: &'a Path,
    /// The stack's account, Region and name. The name is the user's or the [`default_name`] until
    /// [`StackFiles::assign`] sets the final one.
    pub(crate) target: Target,
    /// Whether the user has chosen the target's name.
    pub(crate) is_named: bool,
}

/// An entry of the file list: the file from which a stack was last loaded.
#[derive(Serialize, Deserialize)]
struct StackFile {
    stack: String,
    /// The account and Region, as in `111122223333/us-east-1`.
    place: String,
    /// The absolute path.
    file: PathBuf,
    /// The path from the data directory's parent, if the file is below that directory. This path stays the same when a
    /// project moves together with its data directory.
    relative: Option<PathBuf>,
}

/// A stack whose name neither the user nor the file list has given to its file.
pub(crate) struct Guess {
    pub(crate) file: PathBuf,
    pub(crate) target: Target,
    pub(crate) earlier_file: EarlierFile,
}

/// What the file list says about the file that last had a guessed stack name.
pub(crate) enum EarlierFile {
    /// The name has no entry: the stack is new, or was loaded by Keyrum 1.4 or from a pipe.
    Unrecorded {
        /// The other stack names under which the new file may have been loaded before.
        former_names: Vec<String>,
    },
    /// The paths do not tell the two files apart. Either they are equal when taken from the data directory's parent, or
    /// the new file is a pipe, and has no path.
    Same(PathBuf),
    /// The file was at another path.
    Other(PathBuf),
}

/// The file list of a data directory: the file of each of its stacks.
///
/// A start uses it in this order:
///
/// 1. [`read`](Self::read) loads the entries of earlier starts.
/// 2. [`assign`](Self::assign) names the stacks, and updates the entries in memory only.
/// 3. Once the nodes run, `install` checks the [`guesses`](Self::guesses), and may reject the start.
/// 4. Only then does it [`write`](Self::write) the file list, because a stored name is never checked again.
///
/// A reset of the cluster repeats the last two steps, which then do nothing.
#[derive(Default)]
pub(crate) struct StackFiles {
    /// The data directory, unless it is temporary.
    data_dir: Option<PathBuf>,
    /// The entries of earlier starts and, after [`assign`](Self::assign), of this one.
    stacks: Vec<StackFile>,
    /// This start's guesses, from [`assign`](Self::assign).
    guesses: Vec<Guess>,
    /// Whether this start has stored the file list. It is atomic because `install` has only a shared reference.
    is_written: AtomicBool,
}

/// Returns the name of a file up to its first dot, as a stack name. Leading dots are ignored.
pub(crate) fn default_name(file: &Path) -> String {
    let name = file.file_name().unwrap_or_default().to_string_lossy();
    let stem = name.split('.').find(|segment| !segment.is_empty()).unwrap_or("stack");
    stem.replace(|c: char| !c.is_ascii_alphanumeric(), "-")
}

/// Returns an absolute path, with the symbolic links in its directory resolved. A link to the file itself is kept, so
/// that two services that link to one template stay separate.
fn absolute(path: &Path) -> PathBuf {
    let path = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
    let resolved = path.parent().and_then(|dir| Some(dir.canonicalize().ok()?.join(path.file_name()?)));
    resolved.unwrap_or(path)
}

/// Returns a template's *project*: its directory, or for a copy below `.aws-sam`, the directory that holds that one.
fn project(file: &Path) -> PathBuf {
    let file = absolute(file);
    file.parent().into_iter().flatten().take_while(|segment| *segment != SAM_BUILD).collect()
}

/// Returns whether a path can be recorded. A pipe or standard input identifies no project, and JSON holds only UTF-8.
pub(crate) fn is_recordable(file: &Path) -> bool {
    file.is_file() && file.to_str().is_some_and(|path| path != "/dev/stdin")
}

/// Returns a stack's *place*, its account and Region, as the text that the file list stores.
fn place_text(target: &Target) -> String {
    format!("{}/{}", target.account, target.region)
}

impl StackFile {
    /// Returns whether `file` is this file, or one of the two is SAM's build of the other.
    fn is_from(&self, file: &Path) -> bool {
        let file = absolute(file);
        if file == self.file {
            return true;
        }
        let either_is_built = file.iter().chain(&self.file).any(|segment| segment == SAM_BUILD);
        either_is_built && file.file_stem() == self.file.file_stem() && project(&file) == project(&self.file)
    }

    /// Returns whether one of the claims is certain to get this stack, by its chosen name or by its file.
    fn is_claimed(&self, claims: &[Claim<'_>]) -> bool {
        claims
            .iter()
            .filter(|claim| place_text(&claim.target) == self.place)
            .any(|claim| if claim.is_named { claim.target.name == self.stack } else { self.is_from(claim.file) })
    }
}

impl StackFiles {
    /// Returns whether an earlier start has loaded stacks into a data directory.
    pub(crate) fn exist_in(data: &Path) -> bool {
        data.join(STACK_FILES).exists()
    }

    /// Reads the file list of a data directory, which may not exist yet.
    pub(crate) fn read(data_dir: Option<&Path>) -> Result<Self, SeedFileError> {
        let mut stacks = Vec::new();
        if let Some(file) = data_dir.map(|dir| dir.join(STACK_FILES)).filter(|file| file.exists()) {
            let read = std::fs::read(&file).and_then(|bytes| Ok(serde_json::from_slice(&bytes)?));
            stacks = read.map_err(|cause| SeedFileError::invalid(&Position::of_file(&file), format!(
                "cannot read this record of earlier stacks ({cause}); delete it, and name each stack with --seed-file STACK=FILE"
            )))?;
        }

        Ok(Self {
            data_dir: data_dir.map(|dir| dir.canonicalize().unwrap_or_else(|_| absolute(dir))),
            stacks,
            ..Self::default()
        })
    }

    /// Returns the guesses that `install` still has to check. There are none once the file list is written, or with a
    /// temporary data directory, which has no earlier stacks.
    pub(crate) fn guesses(&self) -> &[Guess] {
        if self.data_dir.is_none() || self.is_written.load(Ordering::Relaxed) {
            return &[];
        }
        &self.guesses
    }

    /// Stores the file list in the data directory, once per start. The names are no longer guesses from then on.
    pub(crate) fn write(&self) -> Result<(), String> {
        if !self.is_written.load(Ordering::Relaxed) {
            self.write_file().map_err(|cause| {
                format!(
                    "cannot record the stacks in the data directory ({cause}); check its permissions and free space"
                )
            })?;
            self.is_written.store(true, Ordering::Relaxed);
        }
        Ok(())
    }

    /// Writes the file list, unless the data directory is temporary or has never had a stack.
    fn write_file(&self) -> io::Result<()> {
        match &self.data_dir {
            Some(dir) if !self.stacks.is_empty() || dir.join(STACK_FILES).exists() => {
                keyrum_node::files::replace(&dir.join(STACK_FILES), &serde_json::to_vec_pretty(&self.stacks)?)
            }
            _ => Ok(()),
        }
    }

    /// Returns the path of a file from the data directory's parent, if the file is below it.
    fn relative(&self, file: &Path) -> Option<PathBuf> {
        let base = self.data_dir.as_deref()?.parent()?;
        Some(absolute(file).strip_prefix(base).ok()?.to_owned())
    }

    /// Returns whether `file` has the same path from the data directory's parent as the `earlier` file had.
    fn has_moved_with_data(&self, earlier: &StackFile, file: &Path) -> bool {
        earlier.relative.is_some() && earlier.relative == self.relative(file)
    }

    /// Gives each claim its final name, and records its file.
    pub(crate) fn assign(&mut self, claims: &mut [Claim<'_>]) {
        // Choose all names before changing a claim, because the choice compares the claims' default names.
        let targets = Vec::from_iter(
            claims.iter().map(|claim| Target { name: self.choose_name(claim, claims), ..claim.target.clone() }),
        );

        // Note which names are guesses. This reads the entries of earlier starts, which the next step replaces.
        for (claim, target) in claims.iter().zip(&targets) {
            if self.given_name(claim).is_none() {
                let earlier_file = self.earlier_file(claim, target, &targets);
                self.guesses.push(Guess { file: claim.file.to_owned(), target: target.clone(), earlier_file });
            }
        }

        // Apply the names, and update the file list in memory.
        for (claim, target) in claims.iter_mut().zip(targets) {
            claim.target = target;
            self.record(claim);
        }
    }

    /// Returns the stack name for one of the `claims`, by the three rules of the module comment. A name from the user
    /// ends the search at once, so the later rules can take `claim.target.name` for the file's default name.
    fn choose_name(&self, claim: &Claim<'_>, claims: &[Claim<'_>]) -> String {
        self.given_name(claim)
            .or_else(|| self.moved_name(claim, claims))
            .unwrap_or_else(|| distinct_name(claim, claims))
    }

    /// Replaces the entry for a claim's stack. A file that cannot be recorded leaves the stack without an entry.
    fn record(&mut self, claim: &Claim<'_>) {
        let stack = claim.target.name.clone();
        let place = place_text(&claim.target);
        self.stacks.retain(|earlier| earlier.stack != stack || earlier.place != place);

        let file = absolute(claim.file);
        if is_recordable(&file) {
            let relative = self.relative(&file);
            self.stacks.push(StackFile { stack, place, file, relative });
        }
    }

    /// Returns the entry for the stack with this name in the account and Region of `target`.
    fn entry(&self, name: &str, target: &Target) -> Option<&StackFile> {
        self.stacks.iter().find(|earlier| earlier.stack == name && earlier.place == place_text(target))
    }

    /// Returns a claim's *namesakes*: the entries in its account and Region whose stack names a file of its name could
    /// have received, such as `template` and `orders-template` for `template.yaml`.
    fn namesakes(&self, claim: &Claim<'_>) -> Vec<&StackFile> {
        let default = &claim.target.name;
        let place = place_text(&claim.target);
        let suffix = format!("-{default}");
        Vec::from_iter(self.stacks.iter().filter(|earlier| {
            let has_directory_prefix = earlier.stack.ends_with(&suffix) && default_name(&earlier.file) == *default;
            earlier.place == place && (earlier.stack == *default || has_directory_prefix)
        }))
    }

    /// Returns the name that the user or an earlier start has given to this very file.
    fn given_name(&self, claim: &Claim<'_>) -> Option<String> {
        if claim.is_named {
            return Some(claim.target.name.clone());
        }
        // If the file has had several stacks, the last entry is the most recent.
        let own = self.namesakes(claim).into_iter().rfind(|earlier| earlier.is_from(claim.file))?;
        Some(own.stack.clone())
    }

    /// Returns the stack name that the file seems to have had before it moved: that of the unclaimed namesake with the
    /// highest [`likeness`](Self::likeness). Returns `None` if another claim fits that entry at least as well.
    fn moved_name(&self, claim: &Claim<'_>, claims: &[Claim<'_>]) -> Option<String> {
        let default = &claim.target.name;
        let best = self
            .namesakes(claim)
            .into_iter()
            .filter(|earlier| !earlier.is_claimed(claims))
            .max_by_key(|earlier| self.likeness(earlier, claim.file, default))?;
        let score = self.likeness(best, claim.file, default);

        // The contenders have the same default name and place. They include this claim, so a count of 1 means no rival.
        let contenders = claims.iter().filter(|other| {
            other.target.is_same_stack(&claim.target) && self.likeness(best, other.file, default) >= score
        });
        (score > 0 && contenders.count() == 1).then(|| best.stack.clone())
    }

    /// Scores how likely it is that the `earlier` file has moved to `file`, whose default stack name is `default`.
    ///
    /// The score is the number of innermost directories with equal names: 2 for `/a/src/orders` and `/b/src/orders`. A
    /// move together with the data directory beats any such score. Otherwise, it is 0 if the entry's stack name is not
    /// one that `file` could get.
    fn likeness(&self, earlier: &StackFile, file: &Path, default: &str) -> usize {
        let old = project(&earlier.file);
        let new = project(file);
        if self.has_moved_with_data(earlier, file) {
            usize::MAX
        } else if earlier.stack == default || is_qualified(&earlier.stack, default, &new) {
            old.iter().rev().zip(new.iter().rev()).take_while(|(old, new)| old == new).count()
        } else {
            0
        }
    }

    /// Returns the file that last had the name of a claim's new `target`. `loaded` has the new targets of all claims.
    fn earlier_file(&self, claim: &Claim<'_>, target: &Target, loaded: &[Target]) -> EarlierFile {
        match self.entry(&target.name, target) {
            None => EarlierFile::Unrecorded { former_names: self.former_names(claim, loaded) },
            Some(entry) if self.has_moved_with_data(entry, claim.file) || !is_recordable(claim.file) => {
                EarlierFile::Same(entry.file.clone())
            }
            Some(entry) => EarlierFile::Other(entry.file.clone()),
        }
    }

    /// Returns the stack names under which a claim's file may have been loaded before: those of the namesakes whose
    /// files are gone, and the default name if it has no entry, as after Keyrum 1.4. Names in `loaded` are left out.
    fn former_names(&self, claim: &Claim<'_>, loaded: &[Target]) -> Vec<String> {
        let gone = self.namesakes(claim).into_iter().filter(|earlier| !earlier.file.is_file());
        let mut names = Vec::from_iter(gone.map(|earlier| earlier.stack.clone()));

        let default = &claim.target.name;
        if self.entry(default, &claim.target).is_none() {
            names.push(default.clone());
        }

        let is_loaded =
            |name: &str| loaded.iter().any(|other| other.name == name && other.place() == claim.target.place());
        names.retain(|name| !is_loaded(name));
        names
    }
}

/// Returns the names that a stack can have with one, two or more of its project's innermost directories. For the
/// project `/src/orders`, these start with `orders-template` and `src-orders-template`.
fn qualified_names<'a>(default: &str, project: &'a Path) -> impl Iterator<Item = String> + use<'a> {
    project.iter().rev().scan(default.to_owned(), |name, dir| {
        let dir = dir.to_string_lossy().replace(|c: char| !c.is_ascii_alphanumeric(), "-");
        *name = format!("{}-{name}", dir.trim_matches('-'));
        Some(name.clone())
    })
}

/// Returns whether `stack` is one of a project's [`qualified_names`].
fn is_qualified(stack: &str, default: &str, project: &Path) -> bool {
    qualified_names(default, project).any(|name| name == stack)
}

/// Returns the default name, unless a claim from another project has it too. In that case, returns the shortest of the
/// [`qualified_names`] that no such rival could get.
fn distinct_name(claim: &Claim<'_>, claims: &[Claim<'_>]) -> String {
    let default = &claim.target.name;
    let own_project = project(claim.file);
    let rival_projects: Vec<_> = claims
        .iter()
        .filter(|other| other.target.is_same_stack(&claim.target))
        .map(|other| project(other.file))
        .filter(|other| *other != own_project)
        .collect();
    if rival_projects.is_empty() {
        return default.clone();
    }

    let is_distinct = |name: &String| !rival_projects.iter().any(|rival| is_qualified(name, default, rival));
    // If no name is distinct, keep the default. Should two files end up with one name, `stacks` rejects them.
    qualified_names(default, &own_project).find(is_distinct).unwrap_or_else(|| default.clone())
}
