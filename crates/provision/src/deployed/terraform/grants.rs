//! Reads the `aws_kms_grant` resources of a Terraform state or plan into `resources`.
//!
//! The account that has created a grant is its *issuer*. A grantee in that account needs no identity policy. No attribute
//! names the issuer, so it follows from the resource's provider, and from who may call CreateGrant.

use std::collections::BTreeSet;

use keyrum_authz::{Element, RawPolicy, RawStatement};
use keyrum_control::failover::GapKind;
use keyrum_state::command::SeededGrant;
use keyrum_state::{GrantConstraints, GrantTerms};
use keyrum_types::{AccountId, GrantId, GrantOperation, account_id_of, hex};

use super::context::{Context, only};
use super::instance::{Instance, text_map};
use super::kms::unknown_value;
use crate::deployed::resources::{DeployedResources, Key, KeyPlace, grant_id, grant_principal};
use crate::skip::{Kept, Setting};

/// The attributes of the block `constraints`.
const CONSTRAINTS: [&str; 3] = ["encryption_context_equals", "encryption_context_subset", "source_arn"];

impl Context<'_> {
    fn grant_id(&self, grant: &Instance) -> GrantId {
        grant_id(grant.text("grant_id"), &format!("{}.{}", self.target.name, grant.address))
    }

    /// Adds a grant, with the key's account as its issuer until [`find_issuer`](Self::find_issuer).
    pub(super) fn add_grant(&self, instance: &Instance, deployed: &mut DeployedResources) {
        let id = self.grant_id(instance);
        let setting = Setting::Grant(Some(hex(&id.0)));
        let Some(place) = self.find_key(instance, instance.text("key_id"), Some(&setting), deployed) else {
            return;
        };

        let definition = self.definition(instance);
        let has_known_terms = !instance.is_unknown("operations") && !instance.is_unknown("constraints");
        let (Some(grantee), true) = (instance.text("grantee_principal"), has_known_terms) else {
            let skip = place.gap(GapKind::KeySettings, "the plan does not know its grantee, operations or constraints");
            let skip = skip.late_if(self.state.is_plan, unknown_value(instance));
            return deployed.report.skip(&definition, skip.keeping([Kept::Setting(place.arn(), setting)]));
        };
        let blocks = instance.items("constraints");
        for block in blocks {
            deployed.note_other_constraints(&definition, &place, block, &CONSTRAINTS);
        }

        let context = |name: &str| blocks.iter().map(|block| text_map(&block[name])).find(|pairs| !pairs.is_empty());
        let source_arn = blocks.iter().filter_map(|block| block["source_arn"].as_str()).find(|arn| !arn.is_empty());
        let terms = GrantTerms {
            name: instance.text("name").map(str::to_owned),
            grantee: grant_principal(grantee),
            retiring: instance.text("retiring_principal").map(grant_principal),
            // Keyrum serves no operation that it does not know.
            operations: instance.texts("operations").filter_map(GrantOperation::from_name).collect(),
            constraints: GrantConstraints {
                context_equals: context("encryption_context_equals"),
                context_subset: context("encryption_context_subset"),
                source_arn: source_arn.map(str::to_owned),
            },
        };
        if let Some(key) = deployed.keys.get_mut(&place) {
            // An export shows the real issuer.
            let issuer = key.grants.get(&id).map_or(place.key.account, |exported| exported.issuer);
            key.grants.insert(id, SeededGrant { id, issuer, terms });
            deployed.report.give_grant(&self.definition(instance), place.arn(), id);
        }
    }

    /// Sets the issuer of a grant that another account has created. The key's policy and grants must be complete.
    pub(super) fn find_issuer(&self, instance: &Instance, deployed: &mut DeployedResources) {
        // Only the key's own account can name it by its ID.
        let Some(place) = instance.text("key_id").and_then(KeyPlace::parse) else { return };
        let (id, owner) = (self.grant_id(instance), place.key.account);
        let is_exported = deployed.is_exported(&place.arn()) && !instance.is_new;
        let Some(key) = deployed.keys.get_mut(&place).filter(|key| key.grants.contains_key(&id) && !is_exported) else {
            return;
        };

        let grantee = instance.text("grantee_principal").and_then(account_id_of);
        let mut accounts = self.possible_accounts(instance).clone();
        if accounts.is_empty() {
            accounts = BTreeSet::from_iter(grantee.into_iter().chain([owner]));
        }
        accounts.retain(|account| *account == owner || may_create_grants(key, id, *account));

        if let Some(issuer) = only(&accounts) {
            key.grants.entry(id).and_modify(|grant| grant.issuer = *issuer);
        } else if let Some(grantee) = grantee.filter(|grantee| *grantee != owner && accounts.contains(grantee)) {
            let reason = format!(
                "its file does not show whether account {grantee} has created it, so that its grantee needs no identity \
                 policy; load the raw state of a module that has the data source aws_caller_identity"
            );
            deployed.report.skip(&self.definition(instance), place.gap(GapKind::KeySettings, reason));
        }
    }
}

/// Returns whether a key's policy, or one of its grants other than `own`, may let another account call CreateGrant.
fn may_create_grants(key: &Key, own: GrantId, account: AccountId) -> bool {
    let account = account.to_string();
    let delegates = |statement: RawStatement<'_>| {
        let mut principals = statement.aws_principals();
        let is_open = statement.value(Element::Principal) == "*" || statement.has(Element::NotPrincipal);
        statement.is_allow()
            && statement.covers_action("kms:CreateGrant")
            && (is_open || principals.any(|name| name == "*" || name.contains(&account)))
    };
    let policy = key.policy.as_deref().and_then(RawPolicy::parse);
    policy.is_none_or(|policy| policy.statements().any(delegates))
        || key
            .grants
            .values()
            .any(|grant| grant.id != own && grant.terms.operations.contains(&GrantOperation::CreateGrant))
}
