//! Creates a template's identities and sets its key policies, once its keys, aliases and replicas exist.
//!
//! The policies come last for two reasons. They bind to the unique IDs of the template's roles, and they may not allow
//! the root user, which creates the aliases and replicas. A key that has no stored policy yet is unfinished, so the next
//! start completes an interrupted load. The endpoint opens only afterwards.

use std::convert::Infallible;
use std::time::Duration;

use futures_util::future::join_all;
use keyrum_authz::normalize_policy;
use keyrum_consensus::ReadMode;
use keyrum_service::{
    AuditTrace, IamTransaction, KeyInput, PutKeyPolicyInput, RequestContext, Service, ServiceError,
};
use keyrum_state::{Caller, FEATURE_LEVEL_SUPPORTED, Identity, SEED_FILE, State, StoredPolicy};
use keyrum_types::{AccountId, KeyState};
use tokio::time::{Instant, sleep};

use super::keys::FinalSettings;
use super::node::{Position, Result};
use crate::seed::apply::RegionServices;

/// How long to wait for a new cluster to reach its feature level.
const FEATURE_LEVEL_WAIT: Duration = Duration::from_secs(10);
/// The number of identities that are created concurrently.
const BATCH_SIZE: usize = 64;
const KEPT: &str =
    "and was left unchanged; to load it again, use --ephemeral or another data directory";

/// The parts of a template that a key seed cannot express.
pub(in crate::seed) struct Deployment {
    /// The managed policies, users and roles, in this order.
    pub(super) identities: Vec<(Position, Identity)>,
    pub(super) final_settings: Vec<FinalSettings>,
    /// The list of loaded and skipped resources.
    pub(super) report: String,
}

enum Outcome {
    Created,
    Unchanged,
    /// The identity was changed or deleted. As with an identity file, a restart must not restore a permission.
    Kept(&'static str),
}

impl Deployment {
    /// Creates the missing identities, finishes the new keys, and returns the summary.
    pub(in crate::seed) async fn install(&self, nodes: &RegionServices<'_>) -> Result<String> {
        let deadline = Instant::now() + FEATURE_LEVEL_WAIT;
        let is_behind =
            |node: &&Service| node.group().state().feature_level() < FEATURE_LEVEL_SUPPORTED;
        while nodes.values().any(is_behind) && Instant::now() < deadline {
            sleep(Duration::from_millis(10)).await;
        }
        let (mut created, mut notes) = (0, String::new());
        let kinds = self.identities.chunk_by(|(_, one), (_, next)| {
            std::mem::discriminant(one) == std::mem::discriminant(next)
        });
        for batch in kinds.flat_map(|identities| identities.chunks(BATCH_SIZE)) {
            let outcomes =
                join_all(batch.iter().map(|(_, identity)| create(nodes, identity))).await;
            for ((at, identity), outcome) in batch.iter().zip(outcomes) {
                match outcome.map_err(|cause| at.problem(cause))? {
                    Outcome::Created => created += 1,
                    Outcome::Unchanged => {}
                    Outcome::Kept(reason) => {
                        notes += &format!("  {} {reason} {KEPT}\n", identity.name())
                    }
                }
            }
        }
        for batch in self.final_settings.chunks(BATCH_SIZE) {
            let results = join_all(batch.iter().map(|settings| finish(nodes, settings))).await;
            for (
                FinalSettings {
                    at, region, key, ..
                },
                matches,
            ) in batch.iter().zip(results)
            {
                if !matches.map_err(|error| at.problem(error.to_string()))? {
                    notes += &format!(
                        "  the policy of key {} in {region} differs from the template {KEPT}\n",
                        key.id
                    );
                }
            }
        }
        let existing = self.identities.len() - created;
        Ok(format!(
            "keyrum: roles, users and managed policies: {created} created, {existing} already existed\n{}{notes}",
            self.report
        ))
    }
}

fn root_context(node: &Service, account: AccountId) -> RequestContext {
    let conditions = [(SEED_FILE.to_owned(), Vec::new())].into();
    RequestContext {
        caller: Caller {
            conditions,
            ..Caller::root(node.region(), account)
        },
        mode: ReadMode::Linearizable,
        request_id: [0; 16],
        trace: AuditTrace::default(),
        dry_run: false,
    }
}

/// Creates an identity in the home Region as the IAM API does, unless the cluster has ever had it.
async fn create(nodes: &RegionServices<'_>, identity: &Identity) -> Result<Outcome, String> {
    let home = nodes
        .values()
        .next()
        .map(|node| node.identities().identity_home());
    let node = home
        .and_then(|home| nodes.get(&home))
        .ok_or("the Region that manages identities is not running")?;
    let account = identity
        .name()
        .account()
        .expect("a template has no session keys");
    let put = |transaction: &mut IamTransaction<'_>| {
        let state = transaction.state;
        Ok::<_, Infallible>(match transaction.get(identity.name()) {
            Some(existing) if comparable(state, existing) == comparable(state, identity) => {
                Outcome::Unchanged
            }
            Some(_) => Outcome::Kept("differs from the template"),
            None if state.deletion_revision(&identity.name()).is_some() => {
                Outcome::Kept("was deleted earlier")
            }
            None => {
                let mut identity = identity.clone();
                match &mut identity {
                    Identity::Role(role) => {
                        role.trust = StoredPolicy::new(state.bind_policy(role.trust.text()))
                    }
                    Identity::Policy(policy) => policy
                        .versions
                        .values_mut()
                        .for_each(|version| version.created = transaction.now()),
                    _ => {}
                }
                transaction.put = Some(identity);
                Outcome::Created
            }
        })
    };
    let context = root_context(node, account);
    let Ok(outcome) = node
        .identities()
        .run_iam_request(&context, None, put)
        .await
        .map_err(|error| error.to_string())?;
    Ok(outcome)
}

/// Returns the parts of an identity that decide its permissions.
fn comparable<'a>(state: &State, identity: &'a Identity) -> impl PartialEq + use<'a> {
    let (parts, document) = match identity {
        Identity::User(user) => (Some((&user.path, &user.tags, &user.policies)), None),
        Identity::Role(role) => (
            Some((&role.path, &role.tags, &role.policies)),
            Some(&role.trust),
        ),
        Identity::Policy(policy) => (
            None,
            policy
                .versions
                .get(&policy.default_version)
                .map(|version| &version.document),
        ),
        _ => (None, None),
    };
    let document = document.map(|document| state.bind_policy(document.text()).into_owned());
    (parts, document, identity.iam_settings())
}

/// Sets the state and policy of an unfinished key. Returns whether the key has the template's policy.
async fn finish(
    nodes: &RegionServices<'_>,
    settings: &FinalSettings,
) -> Result<bool, ServiceError> {
    let node = nodes[&settings.region];
    let (state, key_id) = (node.state_to_seed().await?, settings.key.id.to_string());
    let key = state.key(settings.key);
    if let Some(stored) = key.and_then(|key| key.policy.as_ref()) {
        let normalize =
            |text| normalize_policy(&state.bind_policy(text), state.region().partition());
        return Ok(normalize(stored.text()) == normalize(&settings.policy));
    }
    // Seeding has warned about a replica that it cannot create. One that is still on its way must not stay unfinished.
    let is_expected = |node: &&Service| {
        let state = node.group().state();
        state
            .family(settings.key)
            .is_some_and(|family| family.roster.contains_key(&settings.region))
    };
    if key.is_none() && !nodes.values().any(is_expected) {
        return Ok(true);
    }
    let context = root_context(node, settings.key.account);
    if !settings.is_enabled && key.is_none_or(|key| key.state != KeyState::PendingImport) {
        let key_id = key_id.clone();
        node.disable_key(&context, KeyInput { key_id }).await?;
    }
    // The lockout safety check concerns the principal that deploys the stack, which is unknown.
    let input = PutKeyPolicyInput {
        key_id,
        policy_name: None,
        policy: settings.policy.clone(),
        bypass_lockout_check: true,
    };
    node.put_key_policy(&context, input).await.map(|()| true)
}
