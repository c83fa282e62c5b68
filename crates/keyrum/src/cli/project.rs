//! The arguments of `keyrum project`, and the flags with which other commands choose their project file.

use std::ffi::OsString;
use std::path::PathBuf;

use clap::{Arg, Args};
use keyrum_node::deployment::DEPLOYMENT;
use keyrum_node::project::ProjectSettings;

#[derive(Debug, Default, Args)]
pub(crate) struct ShowProject {
    #[command(flatten)]
    pub(crate) choice: ProjectChoice,
    #[command(flatten)]
    pub(crate) settings: ProjectSettings,
}

/// Chooses the project file. Of these flags, the last one counts.
#[derive(Debug, Clone, Default, PartialEq, Args)]
pub(crate) struct ProjectChoice {
    /// Project file that describes the deployment. A flag or its variable replaces the file's setting [default: the
    /// nearest keyrum.toml in the working directory or above]
    #[arg(long, value_name = "FILE", overrides_with_all = ["project", "no_project"], help_heading = DEPLOYMENT)]
    pub(crate) project: Option<PathBuf>,
    /// Read no project file
    #[arg(long, overrides_with = "no_project", help_heading = DEPLOYMENT)]
    pub(crate) no_project: bool,
}

impl ProjectChoice {
    /// Returns this choice, or else `other`.
    pub(crate) fn or(self, other: Self) -> Self {
        if self == Self::default() { other } else { self }
    }

    /// Returns the flag that makes this choice.
    pub(crate) fn flag(&self) -> Option<OsString> {
        match &self.project {
            Some(file) => Some(OsString::from_iter(["--project=".as_ref(), file.as_os_str()])),
            None => self.no_project.then(|| "--no-project".into()),
        }
    }
}

/// The project file of a command whose result must not depend on its directory.
#[derive(Debug, Clone, Default, Args)]
pub(crate) struct NamedProject {
    /// Project file, such as keyrum.toml, whose settings act as flags. Without this flag, none is read
    #[arg(long, value_name = "FILE", help_heading = DEPLOYMENT)]
    pub(crate) project: Option<PathBuf>,
}

/// Adapts `--regions` to the commands that start their cluster as `keyrum dev` does.
pub(super) fn describe_default_regions(flag: Arg) -> Arg {
    if flag.get_id() != "regions" {
        return flag;
    }
    flag.help(
        "Run only these Regions. The first Region receives unsigned requests. Without this flag, a new cluster starts \
         with us-east-1 and eu-west-1, and any other AWS Region starts on first use",
    )
}
