//! Finds a command's *project file*, and combines its settings with the command's flags and variables.
//!
//! For each setting, a flag wins, then its variable, then the file. Files are never merged, and neither are lists.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use keyrum_control::ControlError;
use keyrum_control::discovery::{RunningCluster, ephemeral};
use keyrum_endpoint::forward::localstack_enforces_iam;
use keyrum_node::deployment::Deployment;
use keyrum_node::project::{FailoverSettings, ProjectFile, ProjectSettings, ProjectSwitches};
use keyrum_terminal::output;
use serde_json::{Map, Value, json};

use crate::Failure;
use crate::cli::{self, CliCommand, Cluster, ClusterSelector, Lab, NamedProject, ProjectChoice, ShowProject};
use crate::exit_status::DistinctFailure;
use crate::input_kind::PROJECT_FILE;
use crate::selection::{self, Selection};

/// The settings that apply to a command, and where they came from.
#[derive(Debug, Clone, Default)]
pub(crate) struct Project {
    /// The absolute path of the project file, if there is one.
    pub(crate) file: Option<PathBuf>,
    pub(crate) settings: ProjectSettings,
    /// The file as it was read.
    pub(crate) contents: Option<ProjectFile>,
    /// The keys of the file that a flag or variable replaces.
    overridden: Vec<String>,
}

impl Project {
    /// Reads the chosen file, and replaces its settings with those that are given.
    fn read(given: ShowProject) -> Result<Self, Failure> {
        let ShowProject { choice, settings: mut overrides } = given;
        let file = locate(choice)?;
        let contents = file.as_deref().map(ProjectFile::read).transpose().map_err(DistinctFailure::Usage)?;
        let mut from_file = contents.as_ref().map_or_default(|contents| contents.settings.clone());

        // The variable of LocalStack overrides the file as Keyrum's own does.
        if from_file.deployment.emulation.enforce_iam == Some(false) && localstack_enforces_iam() {
            overrides.deployment.emulation.enforce_iam.get_or_insert(true);
        }
        let keys = |settings: &ProjectSettings| Vec::from_iter(settings.entries().into_iter().map(|(key, _)| key));
        let mut replaced = keys(&overrides);
        let mut overridden = keys(&from_file);
        // Other templates would reject the parameters of the file's.
        if !overrides.deployment.seed_files.is_empty() {
            from_file.deployment.seed_parameters.clear();
            replaced.push("seed_parameters".to_owned());
        }
        overridden.retain(|key| replaced.contains(key));

        Ok(Self { file, settings: overrides.or(from_file), contents, overridden })
    }

    /// Reads only the table `[failover]`, for the check of a running cluster. A file without it does not apply.
    pub(crate) fn read_failover(choice: ProjectChoice) -> Result<Self, Failure> {
        let file = locate(choice)?;
        let contents = file.as_deref().map(ProjectFile::read_failover).transpose().map_err(DistinctFailure::Usage)?;
        let project = Self { file, contents, ..Self::default() };
        if project.failover().is_none() {
            return Ok(Self::default());
        }
        project.announce();
        Ok(project)
    }

    fn failover(&self) -> Option<&FailoverSettings> {
        self.contents.as_ref()?.failover.as_ref()
    }

    /// Fails if a setting lacks another one on which it depends.
    fn check(&self) -> Result<(), DistinctFailure> {
        let deployment = &self.settings.deployment;
        let problem = if deployment.seed_files.is_empty() && !deployment.seed_parameters.is_empty() {
            "--seed-parameter needs a template; add --seed-file"
        } else if deployment.emulation.check_delay().is_err() {
            "--propagation-affects-writes has no effect without a propagation delay; add --propagation-delay"
        } else {
            return Ok(());
        };
        Err(DistinctFailure::Usage(problem.to_owned()))
    }

    /// Returns a line that names the file and its overridden keys.
    fn describe(&self) -> Option<String> {
        let file = self.file.as_ref()?.display();
        Some(match &self.overridden[..] {
            [] => format!("project file {file}"),
            keys => format!("project file {file}, with {} overridden", keys.join(", ")),
        })
    }

    /// Tells the user that the file applies.
    fn announce(&self) {
        if let Some(line) = self.describe() {
            output::print_stderr(&format!("keyrum: {line}"));
        }
    }

    /// Returns a command's JSON result with the file's path, if there is a file.
    pub(crate) fn add_path_to(&self, mut result: Value) -> Value {
        if let Some(file) = &self.file {
            result["project"] = json!(file.to_string_lossy());
        }
        result
    }
}

/// Returns the absolute path of the chosen project file.
fn locate(choice: ProjectChoice) -> Result<Option<PathBuf>, Failure> {
    Ok(match choice.project {
        Some(file) => Some(std::path::absolute(file)?),
        None if choice.no_project => None,
        None => discover()?,
    })
}

/// Returns the choice of the flags, or else of the variables.
pub(crate) fn effective_choice(flags: ProjectChoice) -> Result<ProjectChoice, DistinctFailure> {
    Ok(with_variables(flags, ProjectSettings::default())?.choice)
}

/// Returns the nearest project file. Another user could have put one in a shared parent such as `/tmp`, and thereby
/// change what the tests below it prove.
fn discover() -> Result<Option<PathBuf>, DistinctFailure> {
    let Ok(directory) = std::env::current_dir() else {
        return Ok(None);
    };
    let mut candidates = directory.ancestors().map(|parent| parent.join(PROJECT_FILE));
    let Some(file) = candidates.find(|file| file.symlink_metadata().is_ok()) else {
        return Ok(None);
    };

    let directory_owner = directory.metadata().map_or(0, |metadata| metadata.uid());
    let trusted = [rustix::process::geteuid().as_raw(), 0, directory_owner];
    let mut owners = [file.symlink_metadata(), file.metadata()].into_iter().flatten().map(|metadata| metadata.uid());
    match owners.find(|owner| !trusted.contains(owner)) {
        None => Ok(Some(file)),
        Some(owner) => Err(DistinctFailure::Usage(format!(
            "the project file {} belongs to another user ({owner}); if you trust it, name it with --project, or else pass \
             --no-project",
            file.display()
        ))),
    }
}

/// Returns the flags of a command, with the variables in the place of any that is not given.
fn with_variables(choice: ProjectChoice, flags: ProjectSettings) -> Result<ShowProject, DistinctFailure> {
    let variables = cli::environment::project().map_err(DistinctFailure::Usage)?;
    Ok(ShowProject { choice: choice.or(variables.choice), settings: flags.or(variables.settings) })
}

/// Adds the project's settings to the arguments of a command that starts a cluster.
pub(crate) fn apply(command: &mut CliCommand) -> Result<(), Failure> {
    match command {
        CliCommand::Dev(args) => apply_to_dev(args),
        CliCommand::Lab(Lab::Explore(args)) => apply_to_explorer(args),
        CliCommand::Lab(Lab::Sim(args)) => apply_to_scenario(&args.project, &mut args.deployment),
        CliCommand::Lab(Lab::Run(args)) => apply_to_scenario(&args.project, &mut args.deployment),
        CliCommand::Lab(Lab::Sweep(args)) => apply_to_scenario(&args.project, &mut args.deployment),
        CliCommand::Lab(Lab::Compare(args)) => apply_to_scenario(&args.project, &mut args.deployment),
        CliCommand::Cluster(Cluster::Up(args)) => {
            let switches = apply_named(&args.project, &mut args.deployment)?;
            let option = &mut args.seed_options.load_organization;
            *option = option.or(switches.load_organization);
            args.require_waits = args.require_waits.or(switches.require_waits);
            Ok(())
        }
        _ => Ok(()),
    }
}

/// Returns what the arguments of `keyrum dev` say about the project.
fn given_to(args: &cli::Dev) -> ShowProject {
    let load_organization = args.seed_options.load_organization;
    let switches = ProjectSwitches { require_waits: args.require_waits, load_organization };
    let settings = ProjectSettings { deployment: args.deployment.clone(), switches };
    ShowProject { choice: args.choice.clone(), settings }
}

/// The parser has already turned the variables of `keyrum dev` into flags.
fn apply_to_dev(args: &mut cli::Dev) -> Result<(), Failure> {
    let project = Project::read(given_to(args))?;
    project.announce();
    project.check()?;

    args.choice.project = project.file;
    args.deployment = project.settings.deployment;
    args.require_waits = project.settings.switches.require_waits;
    args.seed_options.load_organization = project.settings.switches.load_organization;
    Ok(())
}

/// A `--dev-arg` overrides the file too, because the test packages pass their options that way.
fn apply_to_explorer(args: &mut cli::LabExplore) -> Result<(), Failure> {
    let line = ["keyrum".into(), "dev".into()].into_iter().chain(args.dev_args.iter().cloned());
    let from_dev_args = match cli::parser::parse(line).map(|cli| cli.command) {
        Ok(CliCommand::Dev(dev)) => given_to(&dev),
        // The cluster reports the mistake when it starts.
        _ => ShowProject::default(),
    };
    let given = with_variables(args.choice.clone(), args.settings.clone())?;
    let project = Project::read(ShowProject {
        choice: from_dev_args.choice.or(given.choice.clone()),
        settings: from_dev_args.settings.clone().or(given.settings.clone()),
    })?;
    project.announce();
    project.check()?;

    // The cluster gets each setting once: from the explorer's own flags and the `--dev-arg`s, or else from here.
    let name = |flag: &std::ffi::OsString| flag.to_string_lossy().split('=').next().map(str::to_owned);
    let explicit = [args.settings.flags(), from_dev_args.settings.flags()].concat();
    let explicit = Vec::from_iter(explicit.iter().map(name));
    let complete = |settings: &ProjectSettings| {
        let others = settings.flags().into_iter().filter(|flag| !explicit.contains(&name(flag)));
        Vec::from_iter(args.settings.flags().into_iter().chain(others))
    };
    args.cluster_flags = complete(&project.settings);
    args.replay_flags = given.choice.flag().into_iter().chain(complete(&given.settings)).collect();
    args.choice.project = project.file;
    args.settings = project.settings;
    Ok(())
}

fn apply_to_scenario(named: &NamedProject, deployment: &mut Deployment) -> Result<(), Failure> {
    let switches = apply_named(named, deployment)?;
    if switches.require_waits == Some(true) {
        output::print_stderr("keyrum: require_waits does not apply to a scenario; use hold_transient here");
    }
    if switches.load_organization == Some(false) {
        let problem = "a scenario always loads a state's organization; set KEYRUM_LOAD_ORGANIZATION=1 to accept that";
        return Err(DistinctFailure::Usage(problem.to_owned()).into());
    }
    Ok(())
}

/// Adds the settings of `--project`, if it is given. Returns the switches, which are not part of a deployment.
fn apply_named(named: &NamedProject, deployment: &mut Deployment) -> Result<ProjectSwitches, Failure> {
    if named.project.is_none() {
        return Ok(ProjectSwitches::default());
    }
    let choice = ProjectChoice { project: named.project.clone(), no_project: false };
    let project = Project::read(with_variables(choice, deployment.clone().into())?)?;
    project.announce();

    *deployment = project.settings.deployment;
    Ok(project.settings.switches)
}

/// Returns the project that a command examines, or `None` if it examines a running cluster.
///
/// `--project` and any flag that `describes_deployment` rule out a cluster. Otherwise a cluster that is selected, or that
/// runs in this directory, comes before the project, and any other cluster comes after it.
pub(crate) async fn to_examine(
    choice: &ProjectChoice,
    flags: ProjectSettings,
    describes_deployment: bool,
    cluster: &ClusterSelector,
) -> Result<Option<Project>, Failure> {
    let is_explicit = describes_deployment || choice.project.is_some();
    if is_explicit && (cluster.endpoint.is_some() || cluster.data.is_some() || cluster.config.is_some()) {
        let problem = "the flags of a deployment need --seed-file, and files are checked without a running cluster; omit \
                       the flags and files, or omit --endpoint, --data and --config";
        return Err(DistinctFailure::Usage(problem.to_owned()).into());
    }
    if !is_explicit && has_own_cluster(cluster).await? {
        return Ok(None);
    }

    let project = Project::read(with_variables(choice.clone(), flags)?)?;
    match (project.settings.deployment.has_contents(), is_explicit) {
        (true, _) => {
            project.announce();
            project.check()?;
            Ok(Some(project))
        }
        (false, false) => Ok(None),
        (false, true) => {
            let problem = "the flags of a deployment need --seed-file, or a project file with `seed_files`; omit them \
                           to check a running cluster";
            Err(DistinctFailure::Usage(problem.to_owned()).into())
        }
    }
}

async fn has_own_cluster(cluster: &ClusterSelector) -> Result<bool, Failure> {
    if !matches!(selection::select(cluster)?, Selection::Default) {
        return Ok(true);
    }
    let found = RunningCluster::find(Path::new(cli::DEFAULT_DATA_DIR)).await;
    Ok(!matches!(found, Err(ControlError::NotRunning(_))) || ephemeral::runs_here().await)
}

/// Runs `keyrum project`, whose text is itself a project file.
pub(crate) fn show(args: ShowProject) -> Result<ExitCode, Failure> {
    let project = Project::read(with_variables(args.choice, args.settings)?)?;
    project.check()?;

    let mut entries = project.settings.entries();
    let mut text = format!("# {}\n", project.describe().as_deref().unwrap_or("no project file"));
    text.extend(entries.iter().map(|(key, value)| format!("{key} = {value}\n")));
    if let Some(failover) = project.failover() {
        text += &format!("\n{}", failover.to_toml());
        entries.push(("failover".to_owned(), failover.entries().into()));
    }
    let path = project.file.as_deref().map(Path::to_string_lossy);
    let result = json!({ "project": path, "overridden": project.overridden, "settings": Map::from_iter(entries) });
    output::report(&text, &result)?;
    Ok(ExitCode::SUCCESS)
}
