//! Finds the keys that nobody could manage after a start has deleted the users and roles that left its files.
//!
//! A key's *managers* may call PutKeyPolicy on it. Once the last one is deleted, the API cannot repair the key, because a
//! user or role of the same name gets a new unique ID.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::future::{join_all, select_ok};
use keyrum_authz::{NamedPrincipal, Policy, PolicyKind};
use keyrum_consensus::{LastManagers, ManagerQuery, ReadMode};
use keyrum_state::{Caller, Enforcement, Identity, IdentityName, Key, NoConditions, State, permit_key};
use keyrum_types::{AccountId, KeyState, Region, UnixMillis, key_arn};
use tokio::time::{sleep, timeout};

use super::IdentityManager;
use crate::HypotheticalCallers;

/// How long another Region may take to respond. It may be starting too.
const REGION_WAIT: Duration = Duration::from_secs(5);
const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// The name of the session in which a role is assumed to act.
const SESSION: &str = "keyrum";

/// The error of a start that would delete the last manager of a key.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "{manager} has left its file, but without it nobody could manage the key {key}, so nothing was removed. Put it back, \
     and let another principal call PutKeyPolicy first. To remove it anyway, start with --update-stacks, which also \
     undoes the API's changes to seeded resources"
)]
pub struct Lockout {
    pub(super) manager: IdentityName,
    pub(super) key: String,
}

impl Lockout {
    /// Returns the error about the first of the last managers, if there is one.
    pub fn first_of(mut managers: LastManagers) -> Option<Self> {
        managers.pop_first().map(|(manager, key)| Self { manager, key })
    }
}

/// Returns those of the removed users and roles without which a key of this Region would have no manager.
pub fn last_managers(state: &State, query: &ManagerQuery, now: UnixMillis) -> LastManagers {
    if query.removed.is_empty() {
        return LastManagers::new();
    }

    let callers = HypotheticalCallers { state, now };
    let removed = BTreeSet::from_iter(query.removed.iter().map(IdentityName::lowercased));
    let (mut leaving, mut staying) = (BTreeMap::<_, Vec<_>>::new(), BTreeMap::<_, Vec<_>>::new());
    for row in state.identities().filter(|it| matches!(it.identity, Identity::User(_) | Identity::Role(_))) {
        let name = row.identity.name();
        let Some(caller) = callers.caller_for_identity(&name, SESSION) else { continue };
        if removed.contains(&name.lowercased()) {
            leaving.entry(caller.account).or_default().push((name, caller));
        } else {
            staying.entry(caller.account).or_default().push(caller);
        }
    }

    let mut found = LastManagers::new();
    let is_retired = |key: &Key| matches!(key.state, KeyState::PendingDeletion | KeyState::PendingReplicaDeletion);
    for key in state.all_keys().filter(|key| key.policy.is_some() && !is_retired(key)) {
        let Some(leaving) = leaving.get(&key.account) else { continue };
        let manages =
            |caller: &Caller| permit_key(state, caller, key.reference(), "PutKeyPolicy", &NoConditions).is_ok();
        let root = callers.caller_for_identity(&IdentityName::Account(key.account), SESSION);
        if root.iter().any(manages) {
            continue;
        }
        let Some((name, _)) = leaving.iter().find(|(_, caller)| manages(caller)) else { continue };

        let arn = key_arn(state.region(), key.account, key.id);
        let others = staying.get(&key.account).map_or(&[][..], Vec::as_slice);
        if !query.exempt_keys.contains(&arn) && !others.iter().chain(&undeclared_roles(callers, key)).any(manages) {
            found.entry(name.clone()).or_insert(arn);
        }
    }
    found
}

/// Returns a session of each role that a key's policy names, and that can be assumed although it does not exist.
fn undeclared_roles(callers: HypotheticalCallers<'_>, key: &Key) -> Vec<Caller> {
    let falls_back = |account: AccountId, name: &str| {
        callers.state.session_fallback(account, name, Enforcement::DeclaredAccounts).is_ok()
    };
    let policy = key.policy.as_ref().and_then(|policy| policy.parsed(PolicyKind::Key));

    let mut sessions = Vec::new();
    for principal in policy.into_iter().flat_map(Policy::named_principals) {
        if let NamedPrincipal::Arn(arn) = principal
            && arn.contains(&format!("::{}:role/", key.account))
            && falls_back(key.account, arn.rsplit('/').next().unwrap_or_default())
        {
            sessions.extend(callers.undeclared_caller(key.account, arn, SESSION));
        }
    }
    sessions
}

impl IdentityManager {
    /// Returns the [`last_managers`] of this Region's keys.
    pub(crate) async fn last_managers_here(&self, query: ManagerQuery) -> Result<LastManagers, String> {
        let state = self.group.read(ReadMode::Linearizable).await.map_err(|error| error.to_string())?;
        let now = self.world.clock.now();
        Ok(self.world.blocking.run(move || last_managers(&state, &query, now)).await)
    }

    /// Returns the [`last_managers`] of all Regions' keys, or a Region that does not respond.
    pub(super) async fn last_managers_anywhere(&self, query: &ManagerQuery) -> Result<LastManagers, Region> {
        let mut found = self.last_managers_here(query.clone()).await.map_err(|_| self.group.region().clone())?;
        let regions = self.replication.look_up_remote_regions().await;
        let responses = join_all(regions.iter().map(|region| timeout(REGION_WAIT, self.query_managers(region, query))));
        for (region, response) in regions.iter().zip(responses.await) {
            found.extend(response.map_err(|_| region.clone())?);
        }
        Ok(found)
    }

    /// Queries the nodes of another Region until one responds.
    async fn query_managers(&self, region: &Region, query: &ManagerQuery) -> LastManagers {
        loop {
            let call = |node| Box::pin(self.group.last_managers_in(region, node, query, REGION_WAIT));
            let calls = Vec::from_iter(self.group.nodes_of(region).into_iter().map(call));
            if !calls.is_empty()
                && let Ok((found, _)) = select_ok(calls).await
            {
                return found;
            }
            sleep(RETRY_PAUSE).await;
        }
    }
}
