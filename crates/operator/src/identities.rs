//! Reads, lists and applies declared identities (accounts, users and roles), for the topology's `identities` setting,
//! `keyrum dev --identities` and `keyrum identity`.
//!
//! Only one Region, the *home Region*, accepts changes to identities. Every change goes through the admin API of one of
//! its nodes, and the home Region replicates the change to the other Regions.

use std::path::{Path, PathBuf};
use std::time::Duration;

use futures_util::future::join_all;
use keyrum_control::admin_client::{AdminClient, AdminError};
use keyrum_control::discovery::RunningCluster;
use keyrum_node::parse_errors;
use keyrum_node::topology::line_of;
use keyrum_runtime::World;
use keyrum_server::IdentitiesForm;
use keyrum_server::admin::identities::{IdentityAction, IdentityChange, IdentityList};
use keyrum_service::check_identities;
use keyrum_terminal::output;
use keyrum_terminal::progress::Progress;
use keyrum_types::{Region, text};
use tokio::time::sleep;

use crate::{Failure, exposure};

mod bootstrap;
mod line_numbers;

use line_numbers::LineIndex;

pub use bootstrap::declare_initial_identities;

/// How often a node is polled for its progress while it applies a file.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// An identities file that has been parsed, and validated as far as that is possible without a cluster.
pub struct IdentitiesFile {
    file: PathBuf,
    contents: IdentitiesForm,
    /// The total number of accounts, users and roles.
    count: usize,
}

/// Why identities could not be read, listed or applied.
#[derive(Debug, thiserror::Error)]
pub enum IdentitiesError {
    /// The file cannot be read.
    #[error("cannot read the identities file {} ({cause}); nothing was changed", file.display())]
    Unreadable {
        /// The path of the identities file.
        file: PathBuf,
        /// The I/O error.
        cause: std::io::Error,
    },
    /// The file's contents are invalid.
    #[error("the identities file {}, line {line}: {problem}; nothing was changed. Correct the file \
             (cluster-config/identities.toml explains every field)", file.display())]
    Malformed {
        /// The path of the identities file.
        file: PathBuf,
        /// The line number, starting at 1.
        line: usize,
        /// A description of the problem. It never contains a secret.
        problem: String,
    },
    /// The file was not applied, or only partly.
    #[error("cannot apply the identities file {}: {cause}. Identities that were already created are kept; correct \
             the file if necessary, and start again", file.display())]
    ApplyFailed {
        /// The path of the identities file.
        file: PathBuf,
        /// The error message of the failed request.
        cause: String,
    },
    /// No node of the home Region responds.
    #[error(
        "no node of {region} responds, and identities can be changed only in that Region; check the nodes with \
         `keyrum cluster status`"
    )]
    HomeRegionUnreachable {
        /// The home Region.
        region: Region,
    },
    /// No node of any Region responds.
    #[error("no node of the cluster responds; check the nodes with `keyrum cluster status`")]
    ClusterUnreachable,
    /// No identity has this name.
    #[error("there is no identity {0}; list the identities with `keyrum identity list`")]
    NoSuchIdentity(String),
}

impl IdentitiesFile {
    /// Reads and validates an identities file. Prints a warning if every user of the machine can read or modify it.
    pub fn read(file: &Path) -> Result<Self, IdentitiesError> {
        let bytes =
            std::fs::read(file).map_err(|cause| IdentitiesError::Unreadable { file: file.to_owned(), cause })?;
        exposure::warn_if_file_exposed(file);
        let text = text::decode(&bytes).map_err(|error| IdentitiesError::Malformed {
            file: file.to_owned(),
            line: error.line,
            problem: error.problem.to_owned(),
        })?;
        let contents = parse(file, &text)?;

        // Validation errors have no position, so the line is found from the names in the message.
        let malformed = |subject: String, problem: String| IdentitiesError::Malformed {
            file: file.to_owned(),
            line: LineIndex::build(&text).line_for(&format!("{subject}: {problem}")),
            problem,
        };
        // The plan is the list of accounts to create, with their users and roles.
        let plan = contents.plan().map_err(|error| malformed(String::new(), error.to_string()))?;
        check_identities(&plan).map_err(|rejection| {
            let identity = rejection.0.to_string();
            let problem = rejection.1.to_string();
            malformed(identity, problem)
        })?;

        for role in plan.iter().flat_map(|account| &account.roles) {
            if let Some(problem) = role.trust_warning() {
                output::print_stderr(&format!(
                    "keyrum: warning: {}: IAM would reject the trust policy of role {}: {problem}",
                    file.display(),
                    role.name
                ));
            }
        }

        let users_and_roles = plan.iter().map(|account| account.users.len() + account.roles.len());
        Ok(Self { file: file.to_owned(), count: plan.len() + users_and_roles.sum::<usize>(), contents })
    }

    /// Returns whether the file has the user or role with this ARN, or the role of this session.
    pub fn declares(&self, arn: &str) -> bool {
        self.contents.plan().iter().flatten().any(|plan| {
            let resource = arn.split_once(&format!("::{}:", plan.account));
            let resource = resource.unwrap_or_default().1;
            let mut users = plan.users.iter();
            users.any(|user| resource == format!("user{}{}", user.path, user.name))
                || plan.roles.iter().any(|role| {
                    resource == format!("role{}{}", role.path, role.name)
                        || resource.starts_with(&format!("assumed-role/{}/", role.name))
                })
        })
    }

    /// Has `node` apply the file, and shows the progress. With `replace`, existing identities that differ from the file
    /// are overwritten.
    pub async fn apply(&self, node: &AdminClient, replace: bool) -> Result<IdentityChange, AdminError> {
        let label = format!("identities in {} processed", self.file.display());
        let progress = Progress::new(self.count, label);
        let request = IdentityAction::Apply { identities: self.contents.clone(), replace };
        let watch = async {
            loop {
                sleep(POLL_INTERVAL).await;
                if let Ok(applied) = node.applied_identities().await {
                    progress.set_done(applied);
                }
            }
        };
        let applying = async {
            tokio::select! {
                applied = node.change_identities(&request) => applied,
                () = watch => unreachable!("the progress loop never ends"),
            }
        };
        progress.report_during(applying).await
    }

    /// Creates the identities that do not exist yet, through the first of `home_nodes` that responds. Returns the
    /// summary to print. Does nothing if that node's Region is not the home Region yet.
    pub async fn declare(&self, home_nodes: &[AdminClient]) -> Result<String, IdentitiesError> {
        let mut failure = "no node responds".to_owned();
        for node in home_nodes {
            let region = match node.status().await {
                Ok(status) => status.region,
                Err(error) => {
                    failure = error.to_string();
                    continue;
                }
            };
            if let Ok(IdentityList { home: home_region, .. }) = node.identities().await
                && home_region != region
            {
                return Ok(format!(
                    "keyrum: the identities file {} was not applied, because {region} does not manage the identities \
                     yet. If {home_region} was removed, finish that with `keyrum cluster remove-region {home_region} --lost`\n",
                    self.file.display()
                ));
            }

            let replace = false;
            let applied = self
                .apply(node, replace)
                .await
                .map_err(|error| IdentitiesError::ApplyFailed { file: self.file.clone(), cause: error.to_string() })?;
            return Ok(startup_summary(&self.file, &applied));
        }
        Err(IdentitiesError::ApplyFailed { file: self.file.clone(), cause: failure })
    }
}

/// Parses the text of an identities file. An error omits string values, which may be secrets.
fn parse(file: &Path, text: &str) -> Result<IdentitiesForm, IdentitiesError> {
    toml::from_str(text).map_err(|error| {
        let line = line_of(text, error.span().map_or(0, |span| span.start));
        IdentitiesError::Malformed {
            file: file.to_owned(),
            line,
            problem: parse_errors::simplify_message(&parse_errors::redact_string_value(error.message()), text, line),
        }
    })
}

/// Returns the summary that is printed after the file has been applied at startup.
fn startup_summary(file: &Path, change: &IdentityChange) -> String {
    let (created, existing) = change
        .applied
        .as_ref()
        .map_or((0, 0), |applied| (applied.created.len(), applied.unchanged + applied.differing.len()));
    format!(
        "keyrum: identities in {}: {created} created, {existing} already existed\n{}",
        file.display(),
        change_notes(change)
    )
}

/// Returns the notes that follow the result of a change: identities that were skipped, newly generated secrets, and the
/// replication status.
pub fn change_notes(change: &IdentityChange) -> String {
    let Some(applied) = &change.applied else {
        return describe_replication(change);
    };
    let mut text = String::new();
    for identity in &applied.differing {
        let (name, fields) = (&identity.name, identity.fields.join(", "));
        text += &format!(
            "  {name} differs from the file ({fields}) and was left unchanged; run `keyrum identity apply` to \
             overwrite it\n"
        );
    }
    for name in &applied.deleted {
        text += &format!(
            "  {name} was deleted earlier and was not recreated; run `keyrum identity apply` to create it again\n"
        );
    }
    for key in &applied.access_keys {
        text += &format!("  access key {} has the secret {} (shown only once)\n", key.id, key.secret);
    }
    text + &describe_replication(change)
}

/// Returns a line that says which Regions have applied a change, and which have not yet.
fn describe_replication(change: &IdentityChange) -> String {
    let (applied_in, pending_in): (&[String], &[String]) = match &change.replication {
        Some(status) => (&status.applied_in, &status.pending_in),
        None => (&[], &[]),
    };
    match (applied_in, pending_in) {
        ([], _) => {
            "  the replication status of the change is unknown; each Region receives the change once that Region is \
             reachable\n"
                .to_owned()
        }
        (_, []) => format!("  replicated to every Region: {}\n", applied_in.join(", ")),
        _ => format!(
            "  applied in {}; not yet replicated to {}, which will receive the change when reachable\n",
            applied_in.join(", "),
            pending_in.join(", ")
        ),
    }
}

/// Returns all identities, from the home Region or, if it does not respond, from another Region.
pub async fn fetch_identities(running: &RunningCluster) -> Result<IdentityList, Failure> {
    let world = World::real();
    let (_, identities) = find_home_region(&world, running).await?;
    Ok(identities)
}

/// Returns the home Region and all identities. The identities come from a node of the home Region if one responds, and
/// otherwise from another Region.
async fn find_home_region(world: &World, running: &RunningCluster) -> Result<(Region, IdentityList), Failure> {
    // The latest response from outside the home Region: the home Region, the identities and the responding Region.
    let mut fallback = None;
    let mut last_error = None;

    let nodes = running
        .regions
        .iter()
        .flat_map(|(region, nodes)| nodes.nodes.iter().map(move |node| (region, AdminClient::for_node(world, node))));
    // Probe all nodes concurrently, so that the timeouts of paused nodes do not add up.
    let responding = join_all(nodes.map(async |(region, admin)| {
        admin.status().await.ok()?;
        Some((region, admin))
    }));
    for (region, admin) in responding.await.into_iter().flatten() {
        // This Region is not the home Region, and one response from it is enough.
        if matches!(&fallback, Some((_, _, from)) if *from == region) {
            continue;
        }
        match admin.identities().await {
            Ok(identities) => {
                let home: Region = identities.home.parse().unwrap_or_else(|_| region.clone());
                if home == *region {
                    return Ok((home, identities));
                }
                fallback = Some((home, identities, region));
            }
            Err(error) => last_error = Some(error),
        }
    }

    let fallback = fallback.map(|(home, identities, _)| (home, identities));
    match (fallback, last_error) {
        (Some(fallback), _) => Ok(fallback),
        (None, Some(error)) => Err(error.into()),
        (None, None) => Err(IdentitiesError::ClusterUnreachable.into()),
    }
}

/// Returns the admin client of the first node of the home Region that responds. That node forwards changes to its
/// leader.
pub async fn home_region_node(running: &RunningCluster) -> Result<AdminClient, Failure> {
    let world = World::real();
    let (region, _) = find_home_region(&world, running).await?;
    let nodes = running.regions.get(&region).map(|nodes| &nodes.nodes);
    for node in nodes.into_iter().flatten() {
        let admin = AdminClient::for_node(&world, node);
        if admin.status().await.is_ok() {
            return Ok(admin);
        }
    }
    Err(IdentitiesError::HomeRegionUnreachable { region }.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Catches a shipped example that is invalid, or that leaves a field unexplained.
    #[test]
    fn the_shipped_identities_file_is_valid() {
        let config_dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../cluster-config");
        let file = IdentitiesFile::read(&config_dir.join("identities.toml")).unwrap();
        let plan = file.contents.plan().unwrap();
        assert_eq!(plan.len(), 2);
        let users = plan.iter().map(|account| account.users.len());
        assert_eq!(users.sum::<usize>(), 2);
        let text = std::fs::read_to_string(config_dir.join("identities.toml")).unwrap();
        for field in
            ["alias", "access_keys", "active", "path", "tags", "policies", "boundary", "trust", "max_session_seconds"]
        {
            assert!(text.contains(field), "{field}");
        }
    }

    /// Catches an error that names the wrong line, or that reveals a secret.
    #[test]
    fn errors_name_the_line_and_no_secret() {
        let error_for = |text: &str| {
            let parsed = parse(Path::new("x.toml"), text);
            parsed.err().expect("the invalid file must be rejected").to_string()
        };
        let head = "[[account]]\nid = \"111122223333\"\n";
        let text = error_for(&format!("{head}access_keys = [{{ id = \"A\", secrets = \"hidden\" }}]\n"));
        assert!(text.contains("line 3: unknown field `secrets`"), "{text}");
        assert!(!text.contains("hidden"), "{text}");
        let text = error_for(&format!("{head}access_keys = [{{ id = \"A\", secret = hidden }}]\n"));
        assert!(text.contains("line 3") && !text.contains("hidden"), "{text}");
        for keys in ["\"hidden\"", "[\"AKIA:hidden\"]"] {
            let text = error_for(&format!("{head}access_keys = {keys}\n"));
            assert!(text.contains("line 3: invalid type: text, expected"), "{text}");
        }
        let text = error_for(&format!("{head}[[account.role]]\nname = \"r\"\n"));
        assert!(text.contains("missing field `trust`"), "{text}");
    }
}
