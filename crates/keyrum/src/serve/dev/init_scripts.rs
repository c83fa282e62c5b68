//! Runs the user's init scripts once `keyrum dev` accepts requests, as LocalStack runs those in `init/ready.d`.
//!
//! The scripts run one at a time, in order of name. A script that fails is reported, and the remaining scripts still
//! run.

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::process::{ExitStatus, Stdio};
use std::sync::Mutex;

use keyrum_control::controller::{Controller, LocalCluster};
use keyrum_control::discovery::client_environment::{DATA_VARIABLE, ENDPOINT_VARIABLE};
use keyrum_control::discovery::no_proxy::no_proxy_variables;
use keyrum_control::discovery::own_identity::OwnIdentity;
use keyrum_runtime::lock;
use keyrum_server::ApiService;
use keyrum_terminal::output;
use rustix::process::{Pid, Signal, kill_process_group};
use serde_json::{Value, json};
use tokio::process::{Child, Command};

/// The maximum depth of subdirectories that are searched for scripts.
const DEPTH_MAX: usize = 8;

/// The exit status with which shells report an unknown command.
const COMMAND_NOT_FOUND: i32 = 127;

/// The init scripts, each with its current state.
#[derive(Debug, Default)]
pub(crate) struct InitScripts {
    scripts: Mutex<Vec<(PathBuf, ScriptState)>>,
}

/// The state of a script. The variants have LocalStack's names, and their `Debug` output appears in API responses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ScriptState {
    Unknown,
    Running,
    Successful,
    Error,
}

/// A guard that kills a script's whole process group when it is dropped, if the script is still running.
struct ProcessGroupGuard(Child);

impl Drop for ProcessGroupGuard {
    fn drop(&mut self) {
        // A child without an ID has already exited.
        let id = self.0.id().and_then(|id| i32::try_from(id).ok());
        if let Some(group) = id.and_then(Pid::from_raw) {
            let _ = kill_process_group(group, Signal::KILL);
        }
    }
}

impl InitScripts {
    /// Finds the scripts in these directories.
    pub(crate) fn find(dirs: &[PathBuf]) -> Result<Self, String> {
        let mut paths = Vec::new();
        for dir in dirs {
            collect_scripts(dir, 0, &mut paths).map_err(|error| {
                format!("--init {}: {error}; pass a directory that contains scripts", dir.display())
            })?;
        }
        let scripts = paths.into_iter().map(|path| (path, ScriptState::Unknown));
        Ok(Self { scripts: Mutex::new(scripts.collect()) })
    }

    /// Runs all scripts, with environment variables that point AWS clients and `keyrum` commands at this cluster.
    pub(crate) async fn run(&self, endpoint: &str, region: &str, data: &Path) {
        let scripts: Vec<_> = self.with_scripts(|scripts| scripts.iter().map(|(path, _)| path.clone()).collect());
        let mut failures = Vec::new();
        for (index, script) in scripts.iter().enumerate() {
            self.with_scripts(|scripts| scripts[index].1 = ScriptState::Running);
            let error_text = match run_script(script, endpoint, region, data).await {
                Ok(status) if status.success() => None,
                Ok(status) if status.code() == Some(COMMAND_NOT_FOUND) => Some(format!(
                    "{status}, which means that a command was not found (the slim image has no aws, awslocal, curl, \
                     jq or python3)"
                )),
                Ok(status) => Some(status.to_string()),
                Err(error) => Some(error.to_string()),
            };
            let state = match &error_text {
                None => ScriptState::Successful,
                Some(_) => ScriptState::Error,
            };
            self.with_scripts(|scripts| scripts[index].1 = state);
            failures.extend(error_text.map(|error_text| format!("{}: {error_text}", script.display())));
        }

        if !failures.is_empty() {
            let separator = "!".repeat(80);
            let failures = failures.iter().map(|failure| format!("keyrum: init script failed: {failure}\n"));
            output::print_stderr(&format!(
                "{separator}\n{}keyrum: resources that a failed script creates may be missing; its output is above\n{separator}",
                failures.collect::<String>()
            ));
        }
    }

    /// Marks all scripts as not yet run.
    pub(crate) fn reset_states(&self) {
        self.with_scripts(|scripts| scripts.iter_mut().for_each(|script| script.1 = ScriptState::Unknown));
    }

    /// Returns whether there are no scripts.
    pub(crate) fn is_empty(&self) -> bool {
        self.with_scripts(|scripts| scripts.is_empty())
    }

    /// Returns the paths of the scripts that failed.
    pub(crate) fn failed(&self) -> Vec<String> {
        self.with_scripts(|scripts| {
            let failed = scripts.iter().filter(|(_, state)| *state == ScriptState::Error);
            failed.map(|(path, _)| path.display().to_string()).collect()
        })
    }

    /// Returns whether all scripts have finished, and each script's name and state in LocalStack's JSON format.
    pub(crate) fn progress(&self) -> (bool, Value) {
        self.with_scripts(|scripts| {
            let is_finished =
                |script_state: ScriptState| matches!(script_state, ScriptState::Successful | ScriptState::Error);
            let done = scripts.iter().all(|(_, script_state)| is_finished(*script_state));
            let reports = scripts.iter().map(|(path, script_state)| {
                let name = path.file_name().unwrap_or_default().to_string_lossy();
                let state = format!("{script_state:?}").to_uppercase();
                json!({ "stage": "READY", "name": name, "state": state })
            });
            (done, reports.collect())
        })
    }

    fn with_scripts<T>(&self, action: impl FnOnce(&mut Vec<(PathBuf, ScriptState)>) -> T) -> T {
        action(&mut lock(&self.scripts))
    }
}

/// Appends the `.sh` and `.py` files in `dir` to `paths`, followed by those in its subdirectories. Skips hidden
/// entries, such as the directory that Kubernetes creates for each version of a ConfigMap.
fn collect_scripts(dir: &Path, depth: usize, paths: &mut Vec<PathBuf>) -> io::Result<()> {
    let mut entries = Vec::new();
    for entry in std::fs::read_dir(dir)? {
        let entry = entry?;
        if !entry.file_name().as_encoded_bytes().starts_with(b".") {
            entries.push(entry.path());
        }
    }
    entries.sort();
    let (dirs, files): (Vec<_>, Vec<_>) = entries.into_iter().partition(|path| path.is_dir());
    let is_script = |path: &PathBuf| path.extension().is_some_and(|extension| extension == "sh" || extension == "py");
    paths.extend(files.into_iter().filter(is_script));
    if depth < DEPTH_MAX {
        dirs.iter().try_for_each(|dir| collect_scripts(dir, depth + 1, paths))?;
    }
    Ok(())
}

/// Runs one script, and returns its exit status.
async fn run_script(script: &Path, endpoint: &str, region: &str, data: &Path) -> io::Result<ExitStatus> {
    let cluster = Controller::Local(LocalCluster::at(data.to_owned()));
    let identity = OwnIdentity::inspect(&cluster).await.map_err(io::Error::other)?;

    let command = |program: &Path, script: Option<&Path>| {
        let mut command = Command::new(program);
        // Give the script its own process group, which `ProcessGroupGuard` can kill.
        command.args(script).stdin(Stdio::null()).process_group(0);
        command.env("AWS_ENDPOINT_URL", endpoint).env("AWS_IGNORE_CONFIGURED_ENDPOINT_URLS", "false");
        for service in ApiService::ALL {
            // A service stays with another emulator, but not with a cluster that was selected earlier.
            let own = std::env::var_os(service.endpoint_variable());
            let is_shared =
                [ENDPOINT_VARIABLE, "AWS_ENDPOINT_URL_KMS"].iter().any(|name| std::env::var_os(name) == own);
            if !service.yields_to_other_emulator() || own.is_none() || is_shared {
                command.env(service.endpoint_variable(), endpoint);
            }
        }
        command.env(ENDPOINT_VARIABLE, endpoint);
        command.envs(no_proxy_variables(endpoint));
        // Always set this variable. An inherited value could name another cluster, and would take precedence over the
        // endpoint.
        command.env(DATA_VARIABLE, data);
        for (name, value) in [
            ("AWS_ACCESS_KEY_ID", "test"),
            ("AWS_SECRET_ACCESS_KEY", "test"),
            ("AWS_REGION", region),
            ("AWS_DEFAULT_REGION", region),
        ] {
            if std::env::var_os(name).is_none() {
                command.env(name, value);
            }
        }
        // A script sets the cluster up, so it keeps no profile or web identity. A foreign key loses its secret.
        command.envs(identity.variables.iter().filter_map(|(name, value)| Some((name, value.as_ref()?))));
        command
    };

    let is_python = script.extension().is_some_and(|extension| extension == "py");
    let interpreters: &[&str] = if is_python { &["python3"] } else { &["bash", "sh"] };
    // A Python script always runs with its interpreter. This placeholder error selects that path below.
    let mut started = if is_python { Err(ErrorKind::PermissionDenied.into()) } else { command(script, None).spawn() };
    // A script may lack the execute permission or a `#!` line. In that case, run it with an interpreter.
    let needs_interpreter = |error: &io::Error| {
        error.kind() == ErrorKind::PermissionDenied
            || error.raw_os_error() == Some(rustix::io::Errno::NOEXEC.raw_os_error())
    };
    if started.as_ref().is_err_and(needs_interpreter) {
        for interpreter in interpreters {
            started = command(Path::new(interpreter), Some(script)).spawn();
            if started.is_ok() {
                break;
            }
        }
    }

    let mut running = ProcessGroupGuard(started.map_err(|error| match error.kind() {
        ErrorKind::NotFound => io::Error::other(if is_python {
            "python3 was not found on the PATH"
        } else {
            "the interpreter in its #! line was not found, or the script has Windows line endings"
        }),
        _ => error,
    })?);
    running.0.wait().await
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    /// Catches scripts that run in the wrong order, twice, or not at all because of their mode or `#!` line. Also
    /// catches a failed script that stops the others, and scripts that are not given the endpoint.
    #[tokio::test]
    async fn scripts_run_in_name_order() {
        let dir = tempfile::tempdir().unwrap();
        let path_of = |name: &str| dir.path().join(name);
        fs::create_dir_all(path_of("more")).unwrap();
        fs::create_dir_all(path_of("..data")).unwrap();
        let log_command = |label: &str| format!("echo {label} $AWS_ENDPOINT_URL >> {}\n", path_of("out").display());
        for (name, text, mode) in [
            ("1.sh", format!("#!/bin/sh\n{}", log_command("one")), 0o755),
            ("2.sh", format!("#!/bin/sh\n{}exit 3\n", log_command("two")), 0o644),
            ("3.sh", log_command("three"), 0o755),
            ("4.sh", "#!/no/such/program\n".to_owned(), 0o755),
            ("5.json", log_command("five"), 0o755),
            ("more/0.sh", log_command("last"), 0o644),
            ("..data/1.sh", log_command("hidden"), 0o755),
        ] {
            fs::write(path_of(name), text).unwrap();
            fs::set_permissions(path_of(name), fs::Permissions::from_mode(mode)).unwrap();
        }
        let scripts = InitScripts::find(&[dir.path().to_owned()]).unwrap();
        assert!(!scripts.progress().0);
        scripts.run("http://127.0.0.1:1", "us-east-1", dir.path()).await;
        let out = fs::read_to_string(path_of("out")).unwrap();
        let lines = ["one", "two", "three", "last"].map(|line| format!("{line} http://127.0.0.1:1\n"));
        assert_eq!(out, lines.concat());
        let (done, reports) = scripts.progress();
        let reports = reports.as_array().unwrap().iter();
        let states: Vec<_> = reports.map(|script| script["state"].as_str().unwrap()).collect();
        let (good, bad) = ("SUCCESSFUL", "ERROR");
        assert_eq!((done, states), (true, vec![good, bad, good, bad, good]));
        assert_eq!(scripts.failed(), ["2.sh", "4.sh"].map(|name| path_of(name).display().to_string()));

        assert!(InitScripts::find(&[]).unwrap().progress().0);
        let error = InitScripts::find(&[path_of("absent")]).unwrap_err();
        assert!(error.contains("--init"), "{error}");
    }
}
