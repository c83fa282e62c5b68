//! Steps that create and revoke users and access keys. A *declared* access key comes from the identity file, and a
//! *generated* one from `identity create-access-key`.

use std::collections::BTreeSet;
use std::path::Path;

use keyrum_tests::wait;
use serde_json::{Value, json};

use super::{Operator, StepKind, StepResult, choose};
use crate::client::{ACCOUNT, Failure, ROOT_KEY, SECRET};
use crate::command::or_already_done;
use crate::layout::Layout;
use crate::ledger::{Change, Credential, Promise, Subject};

const DECLARED_USERS: usize = 5;

/// Returns an identity file with the account and these users, each with its access key ID if it has one.
fn identity_file<'a>(users: impl IntoIterator<Item = (&'a str, Option<&'a str>)>) -> String {
    let keys = |id| format!("access_keys = [{{ id = {id:?}, secret = {SECRET:?} }}]\n");
    let mut text = format!("[[account]]\nid = {ACCOUNT:?}\n{}", keys(ROOT_KEY));
    for (name, id) in users {
        text += &format!(
            "[[account.user]]\nname = {name:?}\n{}[account.user.policies.kms]\nVersion = \"2012-10-17\"\n\
             Statement = [{{ Effect = \"Allow\", Action = \"kms:*\", Resource = \"*\" }}]\n",
            id.map_or_default(keys)
        );
    }
    text
}

/// Writes the identity file that every node reads when it starts, and returns its users' access keys.
pub(super) fn declare(directory: &Path) -> Vec<Credential> {
    let credential = |number| Credential {
        user: format!("declared{number}"),
        id: format!("AKIAUSEREXAMPLE{number:05}"),
        secret: SECRET.to_owned(),
        known_in: BTreeSet::new(),
    };
    let credentials: Vec<_> = (0..DECLARED_USERS).map(credential).collect();
    let users = credentials.iter().map(|key| (&*key.user, Some(&*key.id)));
    std::fs::write(directory.join("identities.toml"), identity_file(users)).unwrap();
    credentials
}

/// Waits until every node of a new cluster verifies the declared access keys, which it creates after its bootstrap.
pub(super) async fn wait_for_declared(layout: &Layout, credentials: &[Credential]) {
    for client in layout.nodes.iter().map(|node| node.client()) {
        for id in credentials.iter().map(|key| key.id.as_str()) {
            let read = async |secret| client.call_as((id, secret), "ListKeys", json!({})).await;
            let verifies =
                async || read(SECRET).await.is_ok() && matches!(read("wrong").await, Err(Failure::Rejected(_)));
            wait::until_true("declared identities", wait::LONG, verifies).await;
        }
    }
}

impl Operator {
    /// Creates a user with a generated access key.
    pub(super) async fn create_access_key(&mut self) -> StepResult {
        let user = format!("user{}", self.step);
        let file = self.directory.join(format!("{user}.toml"));
        std::fs::write(&file, identity_file([(&*user, None)])).unwrap();
        self.run_on_random_host(&format!("identity apply {}", file.display())).await?;
        let line = format!("identity create-access-key {ACCOUNT}:user/{user} --json");
        let created: Value = serde_json::from_str(&self.run_on_random_host(&line).await?).unwrap();
        let [id, secret] = ["id", "secret"].map(|field| created["access_key"][field].as_str().unwrap().to_owned());
        self.ledger.credentials.push(Credential { user, id, secret, known_in: BTreeSet::new() });
        Ok(Change::None)
    }

    /// Returns the positions of the working access keys that a step can revoke.
    pub(super) fn revocable_credentials(&self) -> Vec<usize> {
        let (layout, credentials) = (&self.site.layout, &self.ledger.credentials);
        let is_revocable =
            |key: &Credential| key.known_in.contains(layout.first_region()) && layout.accepts_identity_writes();
        (0..credentials.len()).filter(|&position| is_revocable(&credentials[position])).collect()
    }

    /// Revokes a random access key, and records in the ledger that every Region must reject it.
    pub(super) async fn revoke(&mut self, kind: StepKind) -> StepResult {
        let position = choose(self.revocable_credentials(), &mut self.rng);
        // If the command fails, the access key's state is unknown, so remove the key from the ledger first.
        let credential = self.ledger.credentials.remove(position);
        let line = match kind {
            StepKind::DeleteUser => format!("identity delete {ACCOUNT}:user/{}", credential.user),
            StepKind::DeleteAccessKey => format!("identity delete-access-key {}", credential.id),
            _ => format!("identity disable-access-key {}", credential.id),
        };
        let already_done = match kind {
            StepKind::DeleteUser => "does not exist",
            _ => "there is no access key",
        };
        or_already_done(self.run_on_random_host(&line).await, already_done)?;
        let (layout, subject) = (&self.site.layout, Subject::Revocation(credential));
        let promise =
            Promise::new(subject, self.step, layout.first_region(), layout.region_names().into_iter().collect());
        self.ledger.promises.push(promise);
        Ok(Change::None)
    }
}
