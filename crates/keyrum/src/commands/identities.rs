//! `keyrum identity`: lists and changes the declared identities of a running cluster, which are the accounts, users and
//! roles that an operator has created.

use std::process::ExitCode;

use keyrum_control::region_client::RegionClient;
use keyrum_control::role_session::{RoleSession, SessionRequest};
use keyrum_operator::identities::{self, IdentitiesError, IdentitiesFile, change_notes};
use keyrum_runtime::input_file::{self, SMALL_FILE_BYTES_MAX};
use keyrum_server::admin::identities::{
    IdentityAction, IdentityChange, IdentityList, ListedAccessKey, ListedAccount, ListedOrganization, ListedPrincipal,
    ListedRole, ListedUser,
};
use keyrum_terminal::output;
use keyrum_types::{PrincipalName, text};
use serde_json::{Value, json};

use crate::cli::{ClusterSelector, CreateSession, Identity};
use crate::{Failure, selection};

/// Runs a `keyrum identity` subcommand.
pub(crate) async fn run(command: Identity) -> Result<ExitCode, Failure> {
    let (cluster, request) = match command {
        Identity::List { account, cluster } => {
            let IdentityList { mut accounts, organization, .. } = fetch_identities(&cluster).await?;
            accounts.retain(|listed| account.is_none_or(|id| listed.id == id.to_string()));
            let mut text = table(&accounts);
            if let (None, Some(organization)) = (account, &organization) {
                text += &organization_table(organization);
            }
            output::report(&text, &json!(accounts))?;
            return Ok(ExitCode::SUCCESS);
        }
        Identity::Show { name, cluster } => {
            let json = show(&fetch_identities(&cluster).await?, name)?;
            output::report(&format!("{json:#}\n"), &json)?;
            return Ok(ExitCode::SUCCESS);
        }
        Identity::Apply { file, cluster } => {
            let identities_file = IdentitiesFile::read(&file)?;
            let home = home_region(&cluster).await?;
            return print_change(&identities_file.apply(&home).await?).await;
        }
        Identity::CreateSession(args) => return create_session(args).await,
        Identity::Delete { name, cluster } => (cluster, IdentityAction::Delete { name }),
        Identity::CreateAccessKey { name, cluster } => (cluster, IdentityAction::CreateAccessKey { name }),
        Identity::EnableAccessKey { id, cluster } => (cluster, IdentityAction::SetAccessKey { id, active: true }),
        Identity::DisableAccessKey { id, cluster } => (cluster, IdentityAction::SetAccessKey { id, active: false }),
        Identity::DeleteAccessKey { id, cluster } => (cluster, IdentityAction::DeleteAccessKey { id }),
        Identity::RotateSessionKey(cluster) => (cluster, IdentityAction::RotateSessionKey),
        Identity::PutPolicy { name, policy, file, cluster } => {
            let document = input_file::read(&file, SMALL_FILE_BYTES_MAX).and_then(|bytes| Ok(text::decode(&bytes)?));
            let document = document.map_err(|cause| format!("cannot read the policy {}: {cause}", file.display()))?;
            let request = IdentityAction::PutPolicy { name, policy, document };
            (cluster, request)
        }
        Identity::DeletePolicy { name, policy, cluster } => (cluster, IdentityAction::DeletePolicy { name, policy }),
    };

    let home = home_region(&cluster).await?;
    print_change(&home.write(|node| async move { node.change_identities(&request).await }).await?).await
}

async fn create_session(args: CreateSession) -> Result<ExitCode, Failure> {
    let (controller, _) = selection::inspect(&args.cluster).await?;
    let endpoint = selection::endpoint_of(&controller).await?.ok_or(
        "this cluster consists of standalone nodes, so its data directory names no endpoint; pass the address of \
         `keyrum endpoint` with --endpoint",
    )?;
    let request = SessionRequest {
        role: args.role,
        source_arn: args.source_arn,
        name: args.session_name,
        duration: args.duration,
        survives_reset: args.survive_reset,
    };
    let session = request.send(&endpoint).await?;
    let RoleSession { arn, access_key, secret, token, expires, .. } = &session;
    let text = format!(
        "session     {arn}\naccess key  {access_key}\nsecret      {secret}\ntoken       {token}\nexpires     {expires}\n"
    );
    output::report(&text, &session.to_json())?;
    Ok(ExitCode::SUCCESS)
}

/// Prints the result of a change, as JSON or as text.
async fn print_change(change: &IdentityChange) -> Result<ExitCode, Failure> {
    let (text, json) = (describe_change(change), json!(change));
    let generated = change.applied.iter().flat_map(|applied| &applied.access_keys).chain(&change.access_key);
    let ids = Vec::from_iter(generated.map(|key| key.id.to_string())).join(", ");
    if ids.is_empty() {
        output::report(&text, &json)?;
    } else {
        output::secret::report(&text, &json).await.map_err(|cause| {
            format!(
                "{cause}. The change was made, but the secret of each new access key ({ids}) is lost. Delete it with \
                 `keyrum identity delete-access-key`, and create another"
            )
        })?;
    }
    Ok(ExitCode::SUCCESS)
}

/// Formats the result of a change as text.
fn describe_change(change: &IdentityChange) -> String {
    let mut text = String::new();
    if let Some(applied) = &change.applied {
        for (names, action) in [(&applied.created, "created"), (&applied.replaced, "replaced")] {
            for name in names {
                text += &format!("{action} {name}\n");
            }
        }
        text += &format!("{} already matched the file\n", applied.unchanged);
    }
    if let Some(key) = &change.access_key {
        let (id, secret) = (&key.id, &key.secret);
        text += &format!("access key  {id}\nsecret      {secret}\nThe secret is shown only once.\n");
    }
    if text.is_empty() {
        text = "done\n".to_owned();
    }
    text + &change_notes(change)
}

/// One identity of an [`IdentityList`].
enum ListedIdentity<'a> {
    Account(&'a ListedAccount),
    User(&'a ListedUser),
    Role(&'a ListedRole),
}

impl ListedIdentity<'_> {
    fn to_json(&self) -> Value {
        match self {
            Self::Account(account) => json!(account),
            Self::User(user) => json!(user),
            Self::Role(role) => json!(role),
        }
    }
}

/// Returns the JSON of the identity that a name selects.
fn show(all_identities: &IdentityList, name: String) -> Result<Value, Failure> {
    if let Some(organization) = all_identities.organization.as_ref().filter(|organization| organization.id == name) {
        return Ok(json!(organization));
    }
    let principal = all_identities.resolve(&name.parse()?)?;
    Ok(find_identity(all_identities, &principal).ok_or(IdentitiesError::NoSuchIdentity(name))?.to_json())
}

fn organization_table(organization: &ListedOrganization) -> String {
    let ListedOrganization { id, management_account, members, policies } = organization;
    let mut text = format!("{id}  management account {management_account}  accounts: {}\n", members.len());
    for policy in policies {
        text += &format!("  {}  {}  {}\n", policy.arn, policy.name, policy.targets.join(","));
    }
    text
}

/// Returns the identity with this full name.
fn find_identity<'a>(all_identities: &'a IdentityList, name: &PrincipalName) -> Option<ListedIdentity<'a>> {
    let id = name.account()?.to_string();
    let account = all_identities.accounts.iter().find(|account| account.id == id)?;
    if name.bare_name().is_none() {
        return Some(ListedIdentity::Account(account));
    }
    let user = account.users.iter().find(|user| name.matches(&user.principal.arn));
    let role = account.roles.iter().find(|role| name.matches(&role.principal.arn));
    user.map(ListedIdentity::User).or(role.map(ListedIdentity::Role))
}

fn table(accounts: &[ListedAccount]) -> String {
    let mut text = String::new();
    let keys = |keys: &[ListedAccessKey]| {
        let key = |key: &ListedAccessKey| {
            if key.active { format!("  {}", key.id) } else { format!("  {} (disabled)", key.id) }
        };
        keys.iter().map(key).collect::<String>()
    };
    for account in accounts {
        let labels = account.alias.iter().chain(&account.organization);
        let labels: String = labels.flat_map(|label| ["  ", label.as_str()]).collect();
        let note = if account.declared == Some(false) { "  (not declared)" } else { "" };
        text += &format!("{}{note}{labels}{}\n", account.id, keys(&account.access_keys));
        for user in &account.users {
            let ListedPrincipal { arn, id, .. } = &user.principal;
            text += &format!("  {arn}  {id}{}\n", keys(&user.access_keys));
        }
        for role in &account.roles {
            text += &format!("  {}  {}\n", role.principal.arn, role.principal.id);
        }
    }
    if text.is_empty() { "no accounts are declared\n".to_owned() } else { text }
}

async fn fetch_identities(cluster: &ClusterSelector) -> Result<IdentityList, Failure> {
    identities::fetch_identities(&selection::running_cluster(cluster).await?).await
}

/// Returns a client for the home Region, the only Region that accepts changes to identities.
async fn home_region(cluster: &ClusterSelector) -> Result<RegionClient, Failure> {
    identities::home_region(&selection::running_cluster(cluster).await?).await
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Catches output that does not name a Region that has yet to receive the change.
    #[test]
    fn pending_replication_is_reported() {
        let change = json!({
            "has": ["us-east-1"], "waits": ["eu-west-1"],
            "made": ["user a"], "replaced": [], "same": 0, "differs": [], "deleted": [], "access_keys": [],
        });
        let change: IdentityChange = serde_json::from_value(change).unwrap();
        assert_eq!(
            describe_change(&change),
            "created user a\n0 already matched the file\n  \
             applied in us-east-1; not yet replicated to eu-west-1, which will receive the change when reachable\n"
        );
        let key = json!({ "has": ["r"], "waits": [], "access_key": { "id": "A", "secret": "s" } });
        let key: IdentityChange = serde_json::from_value(key).unwrap();
        assert!(describe_change(&key).contains("secret      s\n"));
        assert!(describe_change(&key).contains("replicated to every Region: r"));
    }
}
