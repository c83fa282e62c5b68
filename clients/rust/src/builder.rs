//! The settings of a new cluster.

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::cluster::Server;
use crate::explorer::{self, Attachment};
use crate::process::Process;
use crate::protocol::Test;
use crate::{Cluster, Error, Facts};

const ENFORCE_IAM: &str = "--enforce-iam";

/// Configures and starts a [`Cluster`].
///
/// The nearest `keyrum.toml` in the working directory or above describes the deployment. An option overrides the setting
/// of its name.
#[derive(Debug, Clone)]
#[must_use]
pub struct Builder {
    program: Option<PathBuf>,
    regions: Vec<String>,
    nodes: u8,
    enforce_iam: Option<bool>,
    strict: Option<bool>,
    has_seed_files: bool,
    flags: Vec<OsString>,
}

impl Builder {
    pub(crate) fn new() -> Self {
        Self {
            program: None,
            regions: Vec::new(),
            nodes: 1,
            enforce_iam: None,
            strict: None,
            has_seed_files: false,
            flags: Vec::new(),
        }
    }

    /// Sets the Regions, by default us-east-1 and eu-west-1. Unsigned requests go to the first Region.
    pub fn regions<T: Into<String>>(mut self, names: impl IntoIterator<Item = T>) -> Self {
        self.regions = names.into_iter().map(Into::into).collect();
        self
    }

    /// Sets the number of nodes in each Region, by default 1. A Region of three stays available when one is killed.
    pub fn nodes(mut self, count: u8) -> Self {
        self.nodes = count;
        self
    }

    /// Sets whether the cluster rejects unknown roles, principals and access keys. By default, it treats them as the
    /// root user.
    pub fn enforce_iam(mut self, enforce: bool) -> Self {
        self.enforce_iam = Some(enforce);
        self
    }

    /// Sets whether a fault that has affected nothing fails the test, so that dropping the cluster panics. This is the
    /// default, unless `KEYRUM_STRICT` is 0. Otherwise the fault is printed.
    pub fn strict(mut self, strict: bool) -> Self {
        self.strict = Some(strict);
        self
    }

    /// Adds a seed file, template or `cdk.out` directory, whose keys and roles exist at the start and after each reset.
    /// To choose a stack name or Region, write `STACK=FILE`, `@REGION=FILE` or `STACK@REGION=FILE`.
    pub fn seed_file(mut self, file: impl Into<OsString>) -> Self {
        self.has_seed_files = true;
        self.flag(OsString::from_iter(["--seed-file=".into(), file.into()]))
    }

    /// Sets a parameter of the templates. The name `STACK:NAME` applies to one stack.
    pub fn seed_parameter(self, name: &str, value: &str) -> Self {
        self.flag(format!("--seed-parameter={name}={value}"))
    }

    /// Appends one argument to `keyrum dev`. Pass a flag and its value as `--flag=value`, or in two separate calls.
    pub fn flag(mut self, flag: impl Into<OsString>) -> Self {
        self.flags.push(flag.into());
        self
    }

    /// Sets the path of the `keyrum` binary. By default, `KEYRUM_BIN` and then `PATH` are used.
    pub fn program(mut self, path: impl Into<PathBuf>) -> Self {
        self.program = Some(path.into());
        self
    }

    /// Starts the cluster and waits until it accepts requests.
    ///
    /// Under `keyrum lab explore`, this method attaches to the explorer's cluster, and ignores the Regions, nodes and
    /// flags. It resets that cluster unless another [`Cluster`] of this process is using it. It fails if the
    /// builder requires IAM enforcement or seed files, and that cluster has none.
    pub fn start(self) -> Result<Cluster, Error> {
        if self.has_flag("--role") || std::env::var_os("KEYRUM_ROLE").is_some_and(|role| !role.is_empty()) {
            return Err(Error(
                "--role and KEYRUM_ROLE cannot change the credentials of a test's clients: remove the setting, and \
                 take the credentials from `Cluster::as_role`"
                    .to_owned(),
            ));
        }
        let configured = self.program.clone().map(PathBuf::into_os_string);
        let configured = configured.or_else(|| std::env::var_os("KEYRUM_BIN"));
        let program = PathBuf::from(configured.unwrap_or_else(|| "keyrum".into()));
        if let Some(ready_file) = explorer::ready_file() {
            let facts = Facts::read(Path::new(&ready_file))?;
            if self.enforces_iam() {
                explorer::require_enforcement(&facts.endpoint)?;
            }
            if self.has_seed_files && facts.seeded == Some(false) {
                return Err(Error("the test requires seed files, but the explorer's cluster has none: pass --seed-file to `keyrum lab explore`".to_owned()));
            }
            let (_attachment, test) = Attachment::new(&facts.endpoint)?;
            return Ok(Cluster::new(program, Server::Explorer { _attachment }, facts, Some(test), self.strict));
        }
        let mut command = Command::new(&program);
        command.args(self.own_arguments());
        let (process, facts) = Process::start(command, &self.flags)?;
        let has_control_api = facts.endpoint.starts_with("http://");
        let test = if has_control_api { Some(Test::begin(&facts.endpoint, "current")?) } else { None };
        Ok(Cluster::new(program, Server::Own(process), facts, test, self.strict))
    }

    /// Returns the arguments that precede the user's flags.
    fn own_arguments(&self) -> Vec<String> {
        let mut arguments = vec!["dev".into(), "--port=0".into(), format!("--nodes={}", self.nodes)];
        if !self.regions.is_empty() {
            arguments.push(format!("--regions={}", self.regions.join(",")));
        }
        if !self.has_flag("--data") {
            arguments.push("--ephemeral".into());
        }
        arguments.extend(self.enforce_iam.map(|is_on| format!("{ENFORCE_IAM}={is_on}")));
        arguments
    }

    /// Returns whether the flags, or else the option, turn IAM enforcement on.
    fn enforces_iam(&self) -> bool {
        let last = self.flags.iter().rev().find_map(|flag| flag.to_str()?.strip_prefix(ENFORCE_IAM));
        last.map_or(self.enforce_iam == Some(true), |value| ["", "=true", "=1", "=yes", "=on"].contains(&value))
    }

    /// Returns whether the flags include `name`, alone or as `name=value`.
    fn has_flag(&self, name: &str) -> bool {
        let mut flags = self.flags.iter().map(|flag| flag.to_string_lossy());
        flags.any(|flag| flag.split('=').next() == Some(name))
    }
}

#[cfg(test)]
mod tests {
    use super::Builder;

    /// Catches a `--data=DIR` that is overlooked, and an option that cannot override the project file.
    #[test]
    fn own_arguments_complement_the_flags() {
        let switches = |builder: Builder| builder.own_arguments()[3..].join(" ");
        let enforcing = Builder::new().enforce_iam(true);
        assert_eq!(switches(Builder::new()), "--ephemeral");
        assert_eq!(switches(enforcing.clone()), "--ephemeral --enforce-iam=true");
        assert_eq!(switches(enforcing.enforce_iam(false).flag("--data=keys")), "--enforce-iam=false");
    }
}
