//! Reads, lists and applies declared identities (accounts, users and roles), for the topology's `identities` setting,
//! `keyrum dev --identities` and `keyrum identity`.
//!
//! Only one Region, the *home Region*, accepts changes to identities. Every change goes through the admin API of one of
//! its nodes, and the home Region replicates the change to the other Regions.

use std::cell::RefCell;
use std::path::{Component, Path, PathBuf};
use std::time::Duration;

use keyrum_control::admin_client::{AdminClient, AdminError};
use keyrum_control::discovery::RunningCluster;
use keyrum_control::region_client::{RegionClient, RegionError};
use keyrum_node::digests::{self, Digests};
use keyrum_node::parse_errors;
use keyrum_node::topology::line_of;
use keyrum_runtime::input_file::{self, SMALL_FILE_BYTES_MAX};
use keyrum_server::admin::identities::{ApplySummary, IdentityAction, IdentityChange, IdentityList};
use keyrum_server::{IdentitiesForm, IdentityFileError};
use keyrum_service::{IdentityFileLocation, LockoutCheck, check_identities};
use keyrum_state::Organization;
use keyrum_terminal::output;
use keyrum_terminal::progress::Progress;
use keyrum_types::{Region, text};
use tokio::time::sleep;

use crate::{Failure, exposure};

mod bootstrap;
mod line_numbers;

use line_numbers::LineIndex;

pub use bootstrap::declare_identities;

/// How often a node is polled for its progress while it applies a file.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The largest identities file. Parsing it can take 80 times its size in memory.
const FILE_BYTES_MAX: u64 = 16 << 20;

const USER_EXAMPLE: &str = r#"a user:
  [[account]]
  id = "111122223333"
  [[account.user]]
  name = "developer""#;

const ORGANIZATION_EXAMPLE: &str = r#"an organization:
  [organization]
  id = "o-a1b2c3d4e5"
  root = "r-ab12"
  management_account = "999988887777"
  members = { "111122223333" = ["ou-ab12-11111111"] }
  [[organization.service_control_policy]]
  name = "no-decrypt"
  targets = ["ou-ab12-11111111"]
  document = '{"Statement": {"Effect": "Deny", "Action": "kms:Decrypt", "Resource": "*"}}'"#;

/// An identities file that has been parsed, and validated as far as that is possible without a cluster.
pub struct IdentitiesFile {
    file: PathBuf,
    contents: IdentitiesForm,
    /// The total number of identities.
    count: usize,
    has_organization: bool,
    /// Whether the file has only comments and whitespace, as after a failed command that was to write it.
    is_blank: bool,
    /// The digests of the file, and of the policy files that it names.
    pub digests: Digests,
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
    #[error("the identities file {}, line {line}: {problem}; nothing was changed. Correct the file. This one \
             declares {example}", file.display())]
    Malformed {
        /// The path of the identities file.
        file: PathBuf,
        /// The line number, starting at 1.
        line: usize,
        /// A description of the problem. It never contains a secret.
        problem: String,
        /// A short valid file with the same kind of identity.
        example: &'static str,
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
    /// The home Region cannot serve.
    #[error("nothing was changed, because identities can be changed only in {region}: {cause}")]
    HomeRegionUnavailable {
        /// The home Region.
        region: Region,
        /// Why it cannot serve.
        cause: String,
    },
    /// No node of any Region responds.
    #[error("no node of the cluster responds; check the nodes with `keyrum cluster status`")]
    ClusterUnreachable,
    /// No identity has this name.
    #[error("there is no identity {0}; list the identities with `keyrum identity list`")]
    NoSuchIdentity(String),
}

impl IdentitiesError {
    /// Returns the error for a line of a file with this text.
    fn malformed(file: &Path, text: &str, line: usize, problem: String) -> Self {
        let headers = text.lines().take(line).filter_map(|line| line.trim_start().strip_prefix('['));
        let names = headers.map(|header| header.trim_start_matches(['[', ' ']));
        let table = names.filter(|name| name.starts_with(char::is_alphabetic)).last();
        // A misspelled or misplaced table counts too.
        let is_in_organization = table.is_some_and(|name| name.starts_with("org") || name.contains("control_policy"));
        let example = if is_in_organization { ORGANIZATION_EXAMPLE } else { USER_EXAMPLE };
        Self::Malformed { file: file.to_owned(), line, problem, example }
    }
}

impl IdentitiesFile {
    /// Reads and validates an identities file. Prints a warning if every user of the machine can read or modify it.
    pub fn read(file: &Path) -> Result<Self, IdentitiesError> {
        let bytes = input_file::read(file, FILE_BYTES_MAX)
            .map_err(|cause| IdentitiesError::Unreadable { file: file.to_owned(), cause })?;
        exposure::warn_if_file_exposed(file);
        let text = text::decode(&bytes)
            .and_then(text::normalize_line_ends)
            .map_err(|error| IdentitiesError::malformed(file, "", error.line, error.problem.to_owned()))?;
        let mut contents = parse(file, &text)?;

        let malformed = |line, problem| IdentitiesError::malformed(file, &text, line, problem);
        // The plan is the list of accounts to create, with their users and roles.
        let invalid =
            |error: IdentityFileError| malformed(LineIndex::build(&text).line_of_error(&error), error.to_string());
        let plan = contents.plan().map_err(invalid)?;
        let digests = RefCell::new(Digests::new());
        digests::record(&mut digests.borrow_mut(), file, &bytes);
        let read = |name: &str| read_policy(&file.with_file_name(name), &mut digests.borrow_mut());
        contents.read_policy_files(read).map_err(invalid)?;
        // The partition does not affect validity.
        let organization = contents.organization(&plan, "aws").map_err(invalid)?;
        check_identities(&plan, organization.as_ref()).map_err(|rejection| {
            let (name, refusal) = &*rejection;
            malformed(LineIndex::build(&text).line_of_refusal(name, refusal), refusal.to_string())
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

        for warning in organization.iter().flat_map(Organization::warnings) {
            output::print_stderr(&format!("keyrum: warning: {}: {warning}", file.display()));
        }

        let has_organization = organization.is_some();
        let users_and_roles = plan.iter().map(|account| account.users.len() + account.roles.len());
        let count = plan.len() + users_and_roles.sum::<usize>() + usize::from(has_organization);
        let is_blank = text::is_blank(&text);
        Ok(Self { file: file.to_owned(), count, has_organization, is_blank, contents, digests: digests.into_inner() })
    }

    /// Returns whether the file describes an organization.
    pub fn has_organization(&self) -> bool {
        self.has_organization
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

    /// Returns whether the file has a user or role with the account and name of an ARN, under any path.
    pub fn declares_name_of(&self, arn: &str) -> bool {
        let is_named = |name: &str| arn.rsplit('/').next().is_some_and(|last| last.eq_ignore_ascii_case(name));
        self.contents.plan().iter().flatten().any(|plan| {
            let is_a = |kind: &str| arn.contains(&format!("::{}:{kind}/", plan.account));
            (is_a("user") && plan.users.iter().any(|user| is_named(&user.name)))
                || (is_a("role") && plan.roles.iter().any(|role| is_named(&role.name)))
        })
    }

    /// Applies the file, overwriting the identities that differ from it, and shows the progress.
    pub async fn apply(&self, home: &RegionClient) -> Result<IdentityChange, RegionError> {
        // A pipe's path does not show which file it has.
        let file = (self.file.is_file() && !self.file.starts_with("/dev/stdin")).then(|| self.location());
        let request = IdentityAction::Apply { identities: self.contents.clone(), replace: true, file };
        home.write(|node| self.send(node, &request)).await
    }

    /// Returns where the file is. No link is followed, because a deployment may change its target.
    fn location(&self) -> IdentityFileLocation {
        let mut path = PathBuf::new();
        for component in std::path::absolute(&self.file).unwrap_or_else(|_| self.file.clone()).components() {
            if component == Component::ParentDir {
                path.pop();
            } else {
                path.push(component);
            }
        }
        let host = std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
        IdentityFileLocation { host: host.trim().to_owned(), path: path.display().to_string() }
    }

    async fn send(&self, node: AdminClient, request: &IdentityAction) -> Result<IdentityChange, AdminError> {
        let label = format!("identities in {} processed", self.file.display());
        let progress = Progress::new(self.count, label);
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
                applied = node.change_identities(request) => applied,
                () = watch => unreachable!("the progress loop never ends"),
            }
        };
        progress.report_during(applying).await
    }

    /// Creates the new identities, applies the file's edits if `applies_edits`, and returns the outcome. `node`
    /// is the name of a node that is started on its own. Does nothing if the client's Region is not the home Region yet.
    pub async fn declare(
        &self,
        first: &RegionClient,
        node: Option<&str>,
        applies_edits: bool,
        lockout_check: LockoutCheck,
    ) -> Result<Declared, IdentitiesError> {
        let failed =
            |error: RegionError| IdentitiesError::ApplyFailed { file: self.file.clone(), cause: error.to_string() };
        let region = first.region();
        let home_region = list(first).await.map_err(failed)?.home;
        if home_region != region.as_str() {
            let summary = format!(
                "keyrum: the identities file {} was not applied, because {region} does not manage the identities \
                 yet. If {home_region} was removed, finish that with `keyrum cluster remove-region {home_region} --lost`\n",
                self.file.display()
            );
            return Ok(Declared { summary, is_skipped: true, leaves_differences: true });
        }

        let request = IdentityAction::Load {
            identities: self.contents.clone(),
            file: self.location(),
            node: node.map(str::to_owned),
            applies_edits: applies_edits && !self.is_blank,
            lockout_check,
        };
        let change = first.write(|node| self.send(node, &request)).await.map_err(failed)?;
        // The notes list what the cluster has from an earlier file.
        if self.is_blank && change.applied.as_ref().is_some_and(|it| !it.notes.is_empty()) {
            let summary = format!(
                "keyrum: warning: the identities file {} {}\n",
                self.file.display(),
                text::defines_nothing("`account = []`")
            );
            return Ok(Declared { summary, is_skipped: true, leaves_differences: true });
        }

        let leaves_differences = (change.applied.as_ref())
            .is_some_and(|it| !(it.differing.is_empty() && it.deleted.is_empty() && it.notes.is_empty()));
        let is_skipped = change.applied.as_ref().is_some_and(|it| it.is_postponed);
        Ok(Declared { summary: startup_summary(&self.file, &change), is_skipped, leaves_differences })
    }
}

/// The outcome of applying an identities file at a start.
pub struct Declared {
    /// The text for the user.
    pub summary: String,
    /// Whether the file was left to a later start.
    pub is_skipped: bool,
    /// Whether the cluster may still differ from the file.
    pub leaves_differences: bool,
}

/// Returns the text of a policy's file. The error is the path and the cause.
fn read_policy(file: &Path, digests: &mut Digests) -> Result<String, String> {
    let bytes = input_file::read(file, SMALL_FILE_BYTES_MAX).inspect(|bytes| digests::record(digests, file, bytes));
    let text = bytes.and_then(|bytes| Ok(text::decode(&bytes)?));
    text.map_err(|cause| format!("{} ({cause})", file.display()))
}

/// Parses the text of an identities file. An error omits string values, which may be secrets.
fn parse(file: &Path, text: &str) -> Result<IdentitiesForm, IdentitiesError> {
    toml::from_str(text).map_err(|error| {
        let line = line_of(text, error.span().map_or(0, |span| span.start));
        let problem = parse_errors::simplify_message(&parse_errors::redact_string_value(error.message()), text, line);
        IdentitiesError::malformed(file, text, line, problem)
    })
}

/// Returns the summary that is printed after the file has been applied at startup.
fn startup_summary(file: &Path, change: &IdentityChange) -> String {
    let none = ApplySummary::default();
    let ApplySummary { created, replaced, unchanged, differing, .. } = change.applied.as_ref().unwrap_or(&none);
    let left = differing.iter().filter(|it| !created.contains(&it.name) && !replaced.contains(&it.name));
    let existing = unchanged + replaced.len() + left.count();

    let mut text =
        format!("keyrum: identities in {}: {} created, {existing} already existed\n", file.display(), created.len());
    text.extend(replaced.iter().map(|name| format!("  applied the edits of {name}\n")));
    text + &change_notes(change)
}

/// Returns the notes that follow the result of a change: identities that were skipped, newly generated secrets, and the
/// replication status.
pub fn change_notes(change: &IdentityChange) -> String {
    let Some(applied) = &change.applied else {
        return describe_replication(change);
    };
    let mut text = String::from_iter(applied.notes.iter().map(|note| format!("  {note}\n")));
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

async fn list(client: &RegionClient) -> Result<IdentityList, RegionError> {
    client.read(|node| async move { node.identities().await }).await
}

/// Returns all identities, from the home Region or, if it cannot serve, from another Region.
pub async fn fetch_identities(running: &RunningCluster) -> Result<IdentityList, Failure> {
    let mut fallback = None;
    let mut failure = Failure::from(IdentitiesError::ClusterUnreachable);
    for region in &running.order {
        match list(&RegionClient::of(running, region)).await {
            Ok(identities) if identities.home == region.as_str() => return Ok(identities),
            Ok(identities) => fallback = Some(identities),
            Err(RegionError::NoNodeResponds(_)) => {}
            Err(error) => failure = error.into(),
        }
    }
    fallback.ok_or(failure)
}

/// Returns a client for the home Region. Fails if that Region cannot serve.
pub async fn home_region(running: &RunningCluster) -> Result<RegionClient, Failure> {
    let region: Region = fetch_identities(running).await?.home.parse()?;
    let client = RegionClient::of(running, &region);
    match client.serving_node().await {
        Ok(_) => Ok(client),
        Err(cause) => Err(IdentitiesError::HomeRegionUnavailable { region, cause: cause.to_string() }.into()),
    }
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

    /// Catches an example for several hosts whose identities are invalid, or have a secret that every reader knows.
    #[test]
    fn the_example_for_several_hosts_has_no_access_key() {
        let config_dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../cluster-config");
        let topology = keyrum_node::topology::Topology::load(&config_dir.join("three-hosts.toml")).unwrap();
        let file = config_dir.join(topology.identities.unwrap());
        IdentitiesFile::read(&file).unwrap();
        assert!(!std::fs::read_to_string(file).unwrap().contains("access_keys"));
    }

    /// Catches a validation error with the line of another identity, policy or access key.
    #[test]
    fn validation_errors_have_the_line_of_their_subject() {
        let line_for = |rest: &str| {
            let text = format!("[[account]]\nid = \"111122223333\"\n{rest}");
            let index = LineIndex::build(&text);
            match parse(Path::new("x.toml"), &text).unwrap().plan() {
                Err(error) => index.line_of_error(&error),
                Ok(plan) => {
                    let (name, refusal) = *check_identities(&plan, None).unwrap_err();
                    index.line_of_refusal(&name, &refusal)
                }
            }
        };
        let user = "[[account.user]]\nname = 'u'\n";
        let key = "access_keys = [{ id = 'AKIAEXAMPLE000000001' }]\n";

        assert_eq!(line_for("[[account]]\nid = '1'\n"), 4);
        assert_eq!(line_for(&format!("{user}{user}")), 6);
        assert_eq!(line_for(&format!("{key}{user}{key}")), 6);
        assert_eq!(line_for("access_keys = [{ id = 'ASIAEXAMPLE000000001' }]\n"), 3);
        assert_eq!(line_for(&format!("{user}path = 'no-slashes'\n")), 4);
        assert_eq!(line_for(&format!("{user}policies.b = 'no JSON'\npolicies.a = 'no JSON'\n")), 6);
    }

    /// Catches a control policy's file that is not found beside the identities file, and a malformed policy that is
    /// loaded, or whose error lacks its cause or its line.
    #[test]
    fn control_policies_are_read_and_checked() {
        let dir = tempfile::tempdir().unwrap();
        let (file, policy) = (dir.path().join("identities.toml"), dir.path().join("rcp.json"));
        let text = "[organization]\nid = \"o-a\"\nroot = \"r-a\"\nmanagement_account = \"999988887777\"\n\
                    [[organization.resource_control_policy]]\nname = \"p\"\ntargets = [\"r-a\"]\nfile = \"rcp.json\"\n";
        std::fs::write(&file, text).unwrap();
        let error = || IdentitiesFile::read(&file).err().map_or_default(|error| error.to_string());
        assert!(error().contains("line 6: the organization is invalid: the policy p: cannot read"), "{}", error());

        let statement = r#"{"Statement":{"Effect":"Deny","Principal":"*","Action":"kms:*","Resource":"*"}}"#;
        std::fs::write(&policy, statement.replace("Deny", "Allow")).unwrap();
        assert!(error().contains("line 6") && error().contains("must have the Effect Deny"), "{}", error());
        std::fs::write(&policy, statement).unwrap();
        assert!(IdentitiesFile::read(&file).unwrap().has_organization());
    }

    /// Catches policy files that are all read before their size is checked, and a file that is read without a limit.
    #[test]
    fn an_oversized_organization_is_rejected_while_it_is_read() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("identities.toml");
        std::fs::write(dir.path().join("large.json"), " ".repeat(1 << 20)).unwrap();
        let error_for = |files: &[&str]| {
            let mut text = "[organization]\nid = 'o-a'\nroot = 'r-a'\nmanagement_account = '999988887777'\n".to_owned();
            for (number, name) in files.iter().enumerate() {
                text += "[[organization.service_control_policy]]\n";
                text += &format!("name = 'p{number}'\ntargets = ['r-a']\nfile = '{name}'\n");
            }
            std::fs::write(&file, text).unwrap();
            IdentitiesFile::read(&file).err().unwrap().to_string()
        };

        let error = error_for(&["large.json", "large.json", "large.json", "never-read.json"]);
        assert!(
            error.contains("line 14: the organization is invalid: the policy p2 ") && error.contains("limit"),
            "{error}"
        );
        assert!(error_for(&["/dev/zero"]).contains("larger than its limit of 4 MiB"));
    }

    /// Catches an error whose example is invalid, or shows another kind of identity than the mistaken one.
    #[test]
    fn an_error_has_a_valid_example_of_its_kind() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("identities.toml");
        let read = |text: String| {
            std::fs::write(&file, text).unwrap();
            IdentitiesFile::read(&file).map(drop).map_err(|error| error.to_string())
        };
        let [user, organization] = [USER_EXAMPLE, ORGANIZATION_EXAMPLE].map(|text| text.split_once('\n').unwrap().1);

        assert_eq!(read(format!("{user}\n{organization}")), Ok(()));
        assert!(read(format!("{user}\n{organization}\nmistake = 1")).unwrap_err().ends_with(organization));
        for (right, wrong) in [("Deny", "Forbid"), ("[organization]", "[ organisation ]"), ("organization.", "")] {
            assert!(read(organization.replace(right, wrong)).unwrap_err().ends_with(organization), "{wrong}");
        }
        assert!(read(format!("{organization}\n{user}\nmistake = 1")).unwrap_err().ends_with(user));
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
