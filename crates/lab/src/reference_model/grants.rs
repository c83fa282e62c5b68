//! The model's requests that create, retire, revoke and list grants.

use keyrum_types::Operation::*;
use serde_json::{Value, json};

use super::access::{Access, Caller, DENIED};
use super::expectation::{date, sorted, text};
use super::indexes::{KeyIndex, RegionIndex};
use super::key::{Context, Key, KeyType, NOT_FOUND, VALIDATION};
use super::requests::Request;
use super::statement::Principal;
use super::{Model, Step};

/// What a grant requires of an encryption context.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Constraint {
    pairs: Context,
    /// Whether the context must have no further pairs.
    is_exact: bool,
}

/// What a grant allows to whom.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Terms {
    name: Option<&'static str>,
    pub(super) grantee: Principal,
    retiring: Option<Principal>,
    /// The operations, in alphabetical order.
    operations: Vec<&'static str>,
    constraint: Option<Constraint>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Grant {
    pub(super) key: KeyIndex,
    pub(super) terms: Terms,
    /// Whether the grant has been retired or revoked.
    pub(super) is_removed: bool,
    pub(super) token: Value,
    id: String,
    /// The root user of the account that created the grant.
    issuer: Principal,
    created: u64,
}

impl Constraint {
    fn accepts(&self, context: &Context) -> bool {
        self.pairs.iter().all(|(name, value)| context.get(name) == Some(value))
            && (!self.is_exact || context.len() == self.pairs.len())
    }

    fn to_json(&self) -> Value {
        json!({ if self.is_exact { "EncryptionContextEquals" } else { "EncryptionContextSubset" }: self.pairs })
    }
}

impl Terms {
    /// Returns whether a grant with these terms lets its grantee make a request.
    pub(super) fn allows(&self, access: &Access<'_>) -> bool {
        let operation = access.action.trim_start_matches("kms:");
        let meets = |constraint: &Constraint| match access.new_grant {
            // A grantee can pass on only what it has.
            Some(child) => child.constraint.as_ref().is_some_and(|stricter| {
                constraint.accepts(&stricter.pairs) && (stricter.is_exact || !constraint.is_exact)
            }),
            None => operation == "DescribeKey" || constraint.accepts(&access.context),
        };
        let passed_on = access.new_grant.iter().flat_map(|child| &child.operations);
        passed_on.chain([&operation]).all(|needed| self.operations.contains(needed))
            && self.constraint.iter().all(meets)
    }
}

/// Returns the operations that a grant on a key of this type can allow, besides those for all keys.
fn operations_for(key_type: KeyType) -> &'static [&'static str] {
    match key_type {
        KeyType::Symmetric => &[
            "Decrypt",
            "Encrypt",
            "GenerateDataKey",
            "GenerateDataKeyPair",
            "GenerateDataKeyPairWithoutPlaintext",
            "GenerateDataKeyWithoutPlaintext",
            "ReEncryptFrom",
            "ReEncryptTo",
        ],
        KeyType::Mac => &["GenerateMac", "VerifyMac"],
        KeyType::Signing => &["GetPublicKey", "Sign", "Verify"],
        KeyType::Agreement => &["DeriveSharedSecret", "GetPublicKey"],
        KeyType::Encapsulation => &["Decapsulate", "Encapsulate", "GetPublicKey"],
    }
}

#[derive(Clone, Copy)]
enum GrantChange {
    Remove,
    Repeat,
    Create,
}

const CHANGE_WEIGHTS: &[(GrantChange, u64)] =
    &[(GrantChange::Remove, 35), (GrantChange::Repeat, 25), (GrantChange::Create, 40)];

#[derive(Clone, Copy)]
enum VariedTerm {
    Constraint,
    Operations,
    Retiring,
    Grantee,
    Nothing,
}

const VARIATION_WEIGHTS: &[(VariedTerm, u64)] = &[
    (VariedTerm::Constraint, 1),
    (VariedTerm::Operations, 1),
    (VariedTerm::Retiring, 1),
    (VariedTerm::Grantee, 1),
    (VariedTerm::Nothing, 2),
];

impl Model {
    /// Makes one random change to the grants.
    pub(super) async fn change_grant(&mut self) -> Step {
        const LIST_RETIRABLE_PERCENT: u64 = 25;

        let earlier = self.rng.pick_recent(&self.grants);
        let key = match (self.rng.weighted(CHANGE_WEIGHTS), earlier) {
            (GrantChange::Remove, Some(grant)) => self.remove_grant(&grant).await.map(|()| grant.key),
            // Repeat a request, or pass a grant on with terms that differ in one place.
            (GrantChange::Repeat, Some(Grant { key, mut terms, .. })) if self.is_known(terms.grantee) => {
                let other = self.draw_terms(key);
                match self.rng.weighted(VARIATION_WEIGHTS) {
                    VariedTerm::Constraint => terms.constraint = other.constraint,
                    VariedTerm::Operations => terms.operations = other.operations,
                    VariedTerm::Retiring => terms.retiring = other.retiring,
                    VariedTerm::Grantee => terms.grantee = other.grantee,
                    VariedTerm::Nothing => {}
                }
                self.create_grant(key, terms).await.map(|()| key)
            }
            _ => {
                let key = self.pick_key(|_| true);
                let terms = self.draw_terms(key);
                self.create_grant(key, terms).await.map(|()| key)
            }
        }?;

        if self.rng.percent(LIST_RETIRABLE_PERCENT) {
            self.check_retirable_grants(self.keys[key].region).await?;
        }
        if self.keys[key].exists() { self.check_grants(key).await } else { Ok(()) }
    }

    fn draw_terms(&mut self, key: KeyIndex) -> Terms {
        const MAC_OPERATIONS_PERCENT: u64 = 4;
        const EACH_OPERATION_PERCENT: u64 = 55;
        const CONSTRAINT_PERCENT: u64 = 60;
        const UNFITTING_CONSTRAINT_PERCENT: u64 = 4;

        let key_type = self.keys[key].key_type;
        let offered = operations_for(if self.rng.percent(MAC_OPERATIONS_PERCENT) { KeyType::Mac } else { key_type });
        let offered = offered.iter().chain(&["CreateGrant", "DescribeKey", "RetireGrant"]).copied();
        let mut operations = Vec::new();
        for operation in offered {
            if self.rng.percent(EACH_OPERATION_PERCENT) {
                operations.push(operation);
            }
        }
        operations.sort_unstable();

        let constraint = Constraint { pairs: self.draw_context(), is_exact: self.rng.percent(50) };
        let constraint_percent =
            if key_type == KeyType::Symmetric { CONSTRAINT_PERCENT } else { UNFITTING_CONSTRAINT_PERCENT };
        let is_constrained = self.rng.percent(constraint_percent);
        Terms {
            name: self.rng.pick(&[None, Some("one"), Some("two")]),
            grantee: self.draw_principal(),
            retiring: self.rng.pick(&[None, Some(Principal::Root), Some(Principal::Guest)]),
            operations,
            constraint: Some(constraint).filter(|constraint| is_constrained && !constraint.pairs.is_empty()),
        }
    }

    /// Returns the members that CreateGrant and ListGrants have in common.
    fn terms_to_json(&self, terms: &Terms) -> Value {
        json!({
            "Name": terms.name,
            "GranteePrincipal": self.principal_name(terms.grantee),
            "RetiringPrincipal": terms.retiring.map(|retiring| self.principal_name(retiring)),
            "Operations": terms.operations,
            "Constraints": terms.constraint.as_ref().map(Constraint::to_json),
        })
    }

    async fn create_grant(&mut self, key: KeyIndex, terms: Terms) -> Step {
        const ROOT_PERCENT: u64 = 65;

        let caller = self.draw_caller(Some(key), ROOT_PERCENT);
        let issuer = if matches!(caller, Caller::Guest) { Principal::Guest } else { Principal::Root };
        // Policies see the constraint as the request's encryption context.
        let context = terms.constraint.clone().map_or_default(|constraint| constraint.pairs);
        let access = Access { new_grant: Some(&terms), context, ..Access::to_key(key, CreateGrant.name()) };
        let input = self.terms_to_json(&terms);
        let mut request = self.request(caller, &access, CreateGrant, input);

        let target: &Key = &self.keys[key];
        let is_for_key = |name: &&str| {
            name.ends_with("Grant") || *name == "DescribeKey" || operations_for(target.key_type).contains(name)
        };
        let is_invalid = matches!(terms.operations[..], [] | ["CreateGrant"])
            || !terms.operations.iter().all(is_for_key)
            || terms.constraint.is_some() && !target.is_symmetric();
        target.require_enabled(request.errors.when(is_invalid, VALIDATION));
        let Some(response) = self.send_or_dry_run(request).await? else { return Ok(()) };

        // Only a named grant is identified by its terms.
        let id = text(&response["GrantId"]);
        let mut live = self.grants.iter().filter(|grant| grant.key == key && !grant.is_removed);
        let is_repeated = |grant: &&Grant| terms.name.is_some() && grant.terms == terms && grant.issuer == issuer;
        if let Some(repeated) = live.clone().find(is_repeated) {
            return self.check(&response, &json!({ "GrantId": repeated.id }));
        }
        self.require(live.all(|grant| grant.id != id), "the new grant has the ID of another")?;

        // The members of a multi-Region key give the same ID to the same named grant.
        self.grants.retain(|grant| grant.key != key || grant.id != id);
        let token = response["GrantToken"].clone();
        self.grants.push(Grant { key, terms, is_removed: false, token, id, issuer, created: self.now() });
        Ok(())
    }

    /// Revokes a grant, or retires it by its token or its ID.
    async fn remove_grant(&mut self, grant: &Grant) -> Step {
        const REVOKE_PERCENT: u64 = 35;
        const RETIRE_AS_GUEST_PERCENT: u64 = 60;

        let Grant { key, terms, is_removed, .. } = grant;
        let request = if self.rng.percent(REVOKE_PERCENT) {
            let mut request = self.admin_request(*key, RevokeGrant, json!({ "GrantId": grant.id }));
            // A dry run does not look the grant up.
            let is_dry_run = self.draw_dry_run(&mut request);
            request.errors.when(*is_removed && !is_dry_run, NOT_FOUND);
            request
        } else {
            let caller = if self.rng.percent(RETIRE_AS_GUEST_PERCENT) { Caller::Guest } else { Caller::Root };
            let principal = caller.principal();
            let may_retire = [Some(grant.issuer), terms.retiring].contains(&Some(principal))
                || terms.grantee == principal && terms.operations.contains(&"RetireGrant");

            let by_token = self.rng.percent(50);
            let input = if by_token {
                json!({ "GrantToken": grant.token })
            } else {
                json!({ "GrantId": grant.id, "KeyId": self.keys[*key].arn() })
            };
            let mut request = Request { caller, ..Request::new(self.keys[*key].region, RetireGrant, input) };
            request.errors.when(*is_removed || !may_retire, DENIED);
            request.errors.tolerate(*is_removed && by_token, "InvalidGrantTokenException");
            self.draw_dry_run(&mut request);
            request
        };

        if self.send(request).await?.is_some() {
            let same = self.grants.iter_mut().filter(|other| other.key == grant.key && other.id == grant.id);
            same.for_each(|other| other.is_removed = true);
        }
        Ok(())
    }

    /// Sends a request for a list, which must have the live grants that satisfy a condition.
    async fn check_grant_list(&mut self, request: Request, is_listed: impl Fn(&Grant) -> bool) -> Step {
        let grants = self.grants.iter().filter(|grant| !grant.is_removed && is_listed(grant));
        let expected = Vec::from_iter(grants.map(|grant| {
            let mut item = self.terms_to_json(&grant.terms);
            item["Name"] = json!(grant.terms.name.unwrap_or_default());
            item["GrantId"] = json!(grant.id);
            item["KeyId"] = json!(self.keys[grant.key].arn());
            item["IssuingAccount"] = json!(self.principal_name(grant.issuer));
            item["CreationDate"] = date(grant.created);
            item
        }));

        let mut listed = self.list(request, "Grants", expected.len()).await?;
        for item in &mut listed {
            item["Operations"] = sorted(item["Operations"].as_array().cloned().unwrap_or_default(), "");
        }
        self.check(&sorted(listed, "GrantId"), &sorted(expected, "GrantId"))
    }

    /// Lists a key's grants, sometimes with a filter.
    pub(super) async fn check_grants(&mut self, key: KeyIndex) -> Step {
        const FILTER_BY_ID_PERCENT: u64 = 15;
        const FILTER_BY_GRANTEE_PERCENT: u64 = 20;

        let mut request = self.root_request(key, ListGrants, json!({}));
        let id = match self.grants.iter().rfind(|grant| grant.key == key) {
            Some(newest) if self.rng.percent(FILTER_BY_ID_PERCENT) => Some(newest.id.clone()),
            _ => None,
        };
        let principal = self.draw_principal();
        let grantee = self.rng.percent(FILTER_BY_GRANTEE_PERCENT).then_some(principal);
        request.input["GrantId"] = json!(id);
        request.input["GranteePrincipal"] = json!(grantee.map(|grantee| self.principal_name(grantee)));

        let is_listed = |grant: &Grant| {
            grant.key == key
                && id.as_ref().is_none_or(|id| *id == grant.id)
                && grantee.is_none_or(|grantee| grantee == grant.terms.grantee)
        };
        self.check_grant_list(request, is_listed).await
    }

    pub(super) async fn check_retirable_grants(&mut self, region: RegionIndex) -> Step {
        const GUEST_PERCENT: u64 = 50;

        let caller = if self.rng.percent(GUEST_PERCENT) { Caller::Guest } else { Caller::Root };
        let retiring = caller.principal();
        let input = json!({ "RetiringPrincipal": self.principal_name(retiring) });
        let keys = self.keys_where(|key| key.region == region);
        let is_listed = |grant: &Grant| keys.contains(&grant.key) && grant.terms.retiring == Some(retiring);
        self.check_grant_list(Request { caller, ..Request::new(region, ListRetirableGrants, input) }, is_listed).await
    }
}
