//! Declared identities: `identities` of a topology, `dev --identities FILE`, and `keyrum identity`.
//!
//! Everything goes through the admin listener of a node of the Region where identities are changed;
//! that Region's log tells the others.

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use futures_util::future::join_all;
use keyrum_node::topology::line_of;
use keyrum_node::{complaint, output};
use keyrum_runtime::World;
use keyrum_server::IdentitiesForm;
use keyrum_service::{check_identities, is_drawn_access_key_id};
use keyrum_types::{Region, text};
use serde_json::{Value, json};
use tokio::time::sleep;

use crate::cli::{Identity, IdentityPlace};
use crate::progress::Progress;
use crate::{Failure, exposed};
use keyrum_control::admin::{Admin, AdminError};
use keyrum_control::running::RunningCluster;

mod founding;
mod places;

use places::Places;

pub(crate) use founding::declare_first;

/// How often a node is asked how far it is.
const WATCH_EVERY: Duration = Duration::from_millis(500);

/// A file of identities, checked as far as that goes without a cluster.
pub(crate) struct IdentitiesFile {
    file: PathBuf,
    form: IdentitiesForm,
    /// How many there are.
    count: usize,
}

/// Why identities cannot be had.
#[derive(Debug, thiserror::Error)]
pub(crate) enum IdentitiesError {
    /// The file cannot be read.
    #[error("cannot read the identities file {} ({cause}); nothing was changed", file.display())]
    Unreadable {
        /// Which file.
        file: PathBuf,
        /// What the system said.
        cause: std::io::Error,
    },
    /// It is not what it should be.
    #[error("the identities file {}, line {line}: {what}; nothing was changed. Correct the file \
             (cluster-config/identities.toml explains every field)", file.display())]
    Malformed {
        /// Which file.
        file: PathBuf,
        /// Counted from 1.
        line: usize,
        /// What is wrong there, without any secret.
        what: String,
    },
    /// Not all of it could be declared.
    #[error("cannot apply the identities file {}: {cause}. Identities that were already created are kept; correct \
             the file if necessary, and start again", file.display())]
    NotDeclared {
        /// Which file.
        file: PathBuf,
        /// Why.
        cause: String,
    },
    /// There is nobody to ask.
    #[error(
        "no node of {region} responds, and identities can be changed only in that Region; check the nodes with \
         `keyrum cluster status`"
    )]
    NobodyAnswers {
        /// Which Region.
        region: Region,
    },
    /// Nobody at all.
    #[error("no node of the cluster responds; check the nodes with `keyrum cluster status`")]
    NoNodeAnswers,
    /// There is none of that name.
    #[error("there is no identity {0}; list the identities with `keyrum identity list`")]
    NoSuch(String),
}

impl IdentitiesFile {
    /// Reads and checks a file.
    pub(crate) fn read(file: &Path) -> Result<Self, IdentitiesError> {
        let bytes = std::fs::read(file).map_err(|cause| IdentitiesError::Unreadable {
            file: file.to_owned(),
            cause,
        })?;
        exposed::name_file(file);
        let text = text::decode(&bytes).map_err(|error| IdentitiesError::Malformed {
            file: file.to_owned(),
            line: error.line,
            what: error.problem.to_owned(),
        })?;
        let form = parse(file, &text)?;
        let wrong = |about: String, what: String| IdentitiesError::Malformed {
            file: file.to_owned(),
            line: Places::of(&text).line(&format!("{about}: {what}")),
            what,
        };
        let plan = form.plan();
        let plan = plan.map_err(|error| wrong(String::new(), error.to_string()))?;
        let checked = check_identities(&plan);
        checked.map_err(|refused| wrong(refused.0.to_string(), refused.1.to_string()))?;
        let members = plan.iter().map(|one| one.users.len() + one.roles.len());
        Ok(Self {
            file: file.to_owned(),
            count: plan.len() + members.sum::<usize>(),
            form,
        })
    }

    /// Has a node apply it, and tells meanwhile how far that is.
    async fn apply(&self, node: &Admin, replace: bool) -> Result<Value, AdminError> {
        let what = format!("identities in {} processed", self.file.display());
        let progress = Progress::new(self.count, what);
        let ask = json!({ "do": "apply", "identities": self.form, "replace": replace });
        let watch = async {
            loop {
                sleep(WATCH_EVERY).await;
                if let Ok(applied) = node.applied_identities().await {
                    progress.reached(applied);
                }
            }
        };
        let applying = async {
            tokio::select! {
                applied = node.change_identities(ask) => applied,
                () = watch => unreachable!("it watches for ever"),
            }
        };
        progress.during(applying).await
    }

    /// Declares what is absent, through the first of these nodes that answers; what to tell about it.
    pub(crate) async fn declare(&self, home: &[Admin]) -> Result<String, IdentitiesError> {
        let mut failure = "no node responds".to_owned();
        for node in home {
            if let Err(error) = node.status().await {
                failure = error.to_string();
                continue;
            }
            let applied = self.apply(node, false).await;
            let applied = applied.map_err(|error| IdentitiesError::NotDeclared {
                file: self.file.clone(),
                cause: error.to_string(),
            })?;
            return Ok(declared(&self.file, &applied));
        }
        Err(IdentitiesError::NotDeclared {
            file: self.file.clone(),
            cause: failure,
        })
    }
}

fn parse(file: &Path, text: &str) -> Result<IdentitiesForm, IdentitiesError> {
    toml::from_str(text).map_err(|error| {
        let line = line_of(text, error.span().map_or(0, |span| span.start));
        IdentitiesError::Malformed {
            file: file.to_owned(),
            line,
            what: complaint::in_words(&complaint::without_texts(error.message()), text, line),
        }
    })
}

fn texts(value: &Value) -> Vec<&str> {
    let items = value.as_array().into_iter().flatten();
    items.filter_map(Value::as_str).collect()
}

/// What a start says of its identities.
fn declared(file: &Path, applied: &Value) -> String {
    let count = |name: &str| applied[name].as_array().map_or(0, Vec::len);
    let mut text = format!(
        "keyrum: identities in {}: {} created, {} already existed\n",
        file.display(),
        count("made"),
        applied["same"].as_u64().unwrap_or(0) + count("differs") as u64,
    );
    text += &remarks(applied);
    text
}

/// What came of an application, beside what was made.
fn remarks(applied: &Value) -> String {
    let mut text = String::new();
    for differs in applied["differs"].as_array().into_iter().flatten() {
        let name = differs["name"].as_str().unwrap_or_default();
        let what = texts(&differs["in"]).join(", ");
        text += &format!(
            "  {name} differs from the file ({what}) and was left unchanged; run `keyrum identity apply` to \
             overwrite it\n"
        );
    }
    for name in texts(&applied["deleted"]) {
        text += &format!(
            "  {name} was deleted earlier and was not recreated; run `keyrum identity apply` to create it again\n"
        );
    }
    for key in applied["access_keys"].as_array().into_iter().flatten() {
        let part = |name: &str| key[name].as_str().unwrap_or_default();
        text += &format!(
            "  access key {} has the secret {} (shown only once)\n",
            part("id"),
            part("secret")
        );
    }
    text + &spread(applied)
}

/// Which Regions have a change.
fn spread(changed: &Value) -> String {
    let (has, waits) = (texts(&changed["has"]), texts(&changed["waits"]));
    match (&has[..], &waits[..]) {
        ([], _) => {
            "  the replication status is unknown; every Region receives the change when it is reachable\n".to_owned()
        }
        (_, []) => format!("  replicated to every Region: {}\n", has.join(", ")),
        _ => format!(
            "  applied in {}; not yet replicated to {}, which will receive the change when reachable\n",
            has.join(", "),
            waits.join(", ")
        ),
    }
}

/// Carries out `keyrum identity ...`.
pub(crate) async fn run(verb: Identity) -> Result<ExitCode, Failure> {
    // The access keys that there are no more.
    let mut gone = Vec::new();
    let (place, ask) = match verb {
        Identity::List { account, place } => {
            let all = identities(&place).await?;
            let accounts = all["accounts"].as_array().cloned().unwrap_or_default();
            let wanted = |shown: &Value| account.is_none_or(|id| shown["id"] == id.to_string());
            let accounts: Vec<_> = accounts.into_iter().filter(wanted).collect();
            match place.json {
                true => output::print(&format!("{}\n", serde_json::to_string_pretty(&accounts)?))?,
                false => output::print(&table(&accounts))?,
            }
            return Ok(ExitCode::SUCCESS);
        }
        Identity::Show { name, place } => {
            let all = identities(&place).await?;
            let shown = find(&all, &name).ok_or(IdentitiesError::NoSuch(name))?;
            output::print(&format!("{}\n", serde_json::to_string_pretty(&shown)?))?;
            return Ok(ExitCode::SUCCESS);
        }
        Identity::Apply { file, place } => {
            let read = IdentitiesFile::read(&file)?;
            let node = node_of_home(&place).await?;
            return tell(&place, &read.apply(&node, true).await?);
        }
        Identity::Delete { name, place } => {
            gone = access_keys(find(&identities(&place).await?, &name).as_ref());
            (place, json!({ "do": "delete", "name": name }))
        }
        Identity::CreateAccessKey { name, place } => {
            (place, json!({ "do": "create-access-key", "name": name }))
        }
        Identity::EnableAccessKey { id, place } => (
            place,
            json!({ "do": "set-access-key", "id": id, "active": true }),
        ),
        Identity::DisableAccessKey { id, place } => (
            place,
            json!({ "do": "set-access-key", "id": id, "active": false }),
        ),
        Identity::DeleteAccessKey { id, place } => {
            gone.push(id.clone());
            (place, json!({ "do": "delete-access-key", "id": id }))
        }
        Identity::PutPolicy {
            name,
            policy,
            file,
            place,
        } => {
            let document = std::fs::read(&file).and_then(|bytes| Ok(text::decode(&bytes)?));
            let document = document
                .map_err(|cause| format!("cannot read the policy {}: {cause}", file.display()))?;
            let ask = json!({
                "do": "put-policy",
                "name": name,
                "policy": policy,
                "document": document,
            });
            (place, ask)
        }
        Identity::DeletePolicy {
            name,
            policy,
            place,
        } => (
            place,
            json!({ "do": "delete-policy", "name": name, "policy": policy }),
        ),
    };
    let node = node_of_home(&place).await?;
    let told = tell(&place, &node.change_identities(ask).await?)?;
    for id in taken_from_strangers(&gone) {
        output::remark(&format!(
            "keyrum: warning: a cluster that accepts undeclared access keys (credentials = \"any\", as in `keyrum \
             dev`) still accepts {id}, because Keyrum did not generate that ID. A caller who uses it now counts as \
             undeclared, and may act as an account's root user. To block the access key, declare it again and \
             disable it"
        ));
    }
    Ok(told)
}

/// The ids of an identity's own access keys.
fn access_keys(identity: Option<&Value>) -> Vec<String> {
    let keys = identity.and_then(|identity| identity["access_keys"].as_array());
    let ids = keys.into_iter().flatten().map(|key| key["id"].as_str());
    ids.flatten().map(str::to_owned).collect()
}

/// Those access keys that are taken again from anybody once they are gone.
fn taken_from_strangers(gone: &[String]) -> impl Iterator<Item = &String> {
    gone.iter().filter(|id| !is_drawn_access_key_id(id))
}

/// Answers with what came of a change.
fn tell(place: &IdentityPlace, changed: &Value) -> Result<ExitCode, Failure> {
    match place.json {
        true => output::print(&format!("{}\n", serde_json::to_string_pretty(changed)?))?,
        false => output::print(&words(changed))?,
    }
    Ok(ExitCode::SUCCESS)
}

/// What came of a change.
fn words(changed: &Value) -> String {
    let mut text = String::new();
    for (list, verb) in [("made", "created"), ("replaced", "replaced")] {
        for name in texts(&changed[list]) {
            text += &format!("{verb} {name}\n");
        }
    }
    if let Some(same) = changed["same"].as_u64() {
        text += &format!("{same} already matched the file\n");
    }
    let key = &changed["access_key"];
    if let (Some(id), Some(secret)) = (key["id"].as_str(), key["secret"].as_str()) {
        text +=
            &format!("access key  {id}\nsecret      {secret}\nThe secret is shown only once.\n");
    }
    if text.is_empty() {
        text = "done\n".to_owned();
    }
    text + &remarks(changed)
}

/// All identities, as the Region knows them that changes them; as another does while that one does not
/// answer.
async fn identities(place: &IdentityPlace) -> Result<Value, Failure> {
    let world = World::real();
    let running = crate::place::running(&place.cluster).await?;
    let (_, all) = home(&world, &running).await?;
    Ok(all)
}

/// The Region where identities are changed, and what some node knows of them: one of that Region if
/// one answers.
async fn home(world: &World, running: &RunningCluster) -> Result<(Region, Value), Failure> {
    let mut known = None;
    let mut refused = None;
    let nodes = running.regions.iter().flat_map(|(region, nodes)| {
        let nodes = nodes.nodes.iter();
        nodes.map(move |node| (region, Admin::of(world, node)))
    });
    // All at once: a Region whose nodes are frozen is not waited for, one after the other.
    let answering = join_all(nodes.map(async |(region, admin)| {
        admin.status().await.ok()?;
        Some((region, admin))
    }));
    for (region, admin) in answering.await.into_iter().flatten() {
        if matches!(&known, Some((_, _, from)) if *from == region) {
            continue;
        }
        match admin.identities().await {
            Ok(all) => {
                let home = all["home"].as_str().unwrap_or_default().parse();
                let home: Region = home.unwrap_or_else(|_| region.clone());
                if home == *region {
                    return Ok((home, all));
                }
                known = Some((home, all, region));
            }
            Err(error) => refused = Some(error),
        }
    }
    let known = known.map(|(home, all, _)| (home, all));
    match (known, refused) {
        (Some(known), _) => Ok(known),
        (None, Some(error)) => Err(error.into()),
        (None, None) => Err(IdentitiesError::NoNodeAnswers.into()),
    }
}

/// The first node of that Region that answers at all: it passes changes on to its leader.
async fn node_of_home(place: &IdentityPlace) -> Result<Admin, Failure> {
    let world = World::real();
    let running = crate::place::running(&place.cluster).await?;
    let (region, _) = home(&world, &running).await?;
    let nodes = running.regions.get(&region).map(|nodes| &nodes.nodes);
    for node in nodes.into_iter().flatten() {
        let admin = Admin::of(&world, node);
        if admin.status().await.is_ok() {
            return Ok(admin);
        }
    }
    Err(IdentitiesError::NobodyAnswers { region }.into())
}

/// The identity of that name: an account's number, an ARN, or `ACCOUNT:user/NAME`.
fn find(all: &Value, name: &str) -> Option<Value> {
    for account in all["accounts"].as_array()? {
        let id = account["id"].as_str()?;
        for (list, kind) in [("users", "user"), ("roles", "role")] {
            for one in account[list].as_array()? {
                let short = format!("{id}:{kind}/{}", one["name"].as_str()?);
                if short == name || one["arn"] == name {
                    return Some(one.clone());
                }
            }
        }
        if name == id
            || name
                .strip_suffix(":root")
                .is_some_and(|arn| arn.ends_with(id))
        {
            return Some(account.clone());
        }
    }
    None
}

fn table(accounts: &[Value]) -> String {
    let mut text = String::new();
    let keys = |of: &Value| {
        let keys = of["access_keys"].as_array().into_iter().flatten();
        let key = |key: &Value| {
            let id = key["id"].as_str().unwrap_or_default();
            match key["active"].as_bool() {
                Some(false) => format!("  {id} (disabled)"),
                _ => format!("  {id}"),
            }
        };
        keys.map(key).collect::<String>()
    };
    for account in accounts {
        let alias = account["alias"].as_str();
        let alias = alias.map_or_else(String::new, |alias| format!("  {alias}"));
        let id = account["id"].as_str().unwrap_or_default();
        text += &format!("{id}{alias}{}\n", keys(account));
        for list in ["users", "roles"] {
            for one in account[list].as_array().into_iter().flatten() {
                let arn = one["arn"].as_str().unwrap_or_default();
                let id = one["id"].as_str().unwrap_or_default();
                text += &format!("  {arn}  {id}{}\n", keys(one));
            }
        }
    }
    match text.is_empty() {
        true => "no accounts are declared\n".to_owned(),
        false => text,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Catches a documented example that does not hold, and one that leaves a field unexplained.
    #[test]
    fn the_shipped_example_is_a_file_of_identities() {
        let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../cluster-config");
        let file = IdentitiesFile::read(&folder.join("identities.toml")).unwrap();
        let plan = file.form.plan().unwrap();
        assert_eq!(plan.len(), 2);
        let users = plan.iter().map(|account| account.users.len());
        assert_eq!(users.sum::<usize>(), 2);
        let text = std::fs::read_to_string(folder.join("identities.toml")).unwrap();
        for field in [
            "alias",
            "access_keys",
            "active",
            "path",
            "tags",
            "policies",
            "boundary",
            "trust",
            "max_session_seconds",
        ] {
            assert!(text.contains(field), "{field}");
        }
    }

    /// Catches a deleted user whose chosen access key makes a root of its holder, without a word.
    #[test]
    fn access_keys_that_go_with_their_user_are_told() {
        let user = json!({ "name": "ada", "access_keys": [{ "id": "AKIAADAADAADAADAADAA" }] });
        let account =
            json!({ "id": "111122223333", "users": [user], "roles": [], "access_keys": [] });
        let all = json!({ "accounts": [account] });
        let gone = |name| access_keys(find(&all, name).as_ref());
        let told = gone("111122223333:user/ada");
        assert!(taken_from_strangers(&told).eq(["AKIAADAADAADAADAADAA"]));
        assert!(gone("111122223333").is_empty() && gone("111122223333:user/eve").is_empty());
    }

    /// Catches an error that does not lead to the line that has to change, and one that shows a
    /// secret.
    #[test]
    fn errors_name_the_line_and_no_secret() {
        let says = |text: &str| {
            let parsed = parse(Path::new("x.toml"), text);
            parsed.err().expect("it is wrong").to_string()
        };
        let head = "[[account]]\nid = \"111122223333\"\n";
        let text = says(&format!(
            "{head}access_keys = [{{ id = \"A\", secrets = \"hidden\" }}]\n"
        ));
        assert!(text.contains("line 3: unknown field `secrets`"), "{text}");
        assert!(!text.contains("hidden"), "{text}");
        let text = says(&format!(
            "{head}access_keys = [{{ id = \"A\", secret = hidden }}]\n"
        ));
        assert!(
            text.contains("line 3") && !text.contains("hidden"),
            "{text}"
        );
        for keys in ["\"hidden\"", "[\"AKIA:hidden\"]"] {
            let text = says(&format!("{head}access_keys = {keys}\n"));
            assert!(
                text.contains("line 3: invalid type: text, expected"),
                "{text}"
            );
        }
        let text = says(&format!("{head}[[account.role]]\nname = \"r\"\n"));
        assert!(text.contains("missing field `trust`"), "{text}");
    }

    /// Catches a Region that does not have a change yet and is not named.
    #[test]
    fn what_waits_is_said() {
        let changed = json!({ "has": ["us-east-1"], "waits": ["eu-west-1"], "made": ["user a"] });
        assert_eq!(
            words(&changed),
            "created user a\n  \
             applied in us-east-1; not yet replicated to eu-west-1, which will receive the change when reachable\n"
        );
        let key = json!({ "has": ["r"], "waits": [], "access_key": { "id": "A", "secret": "s" } });
        assert!(words(&key).contains("secret      s\n"));
        assert!(words(&key).contains("replicated to every Region: r"));
    }
}
