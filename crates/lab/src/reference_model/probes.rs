//! Finds a call, by any caller, whose result a step has changed.
//!
//! A *probe* is a call that leaves the model as it is, so that its result can be predicted from both the old and the new
//! objects. It is a read, a write that changes nothing, or a write that must now fail.
//!
//! Trade-off: all combinations of callers, keys and operations would cost more than the simulation itself, so the model
//! compares a sample, which it draws around the changed objects.

use keyrum_types::Operation::{self, *};
use serde_json::{Value, json};

use super::access::{Access, Caller};
use super::entity::Kind;
use super::expectation::Errors;
use super::indexes::{EntityIndex, KeyIndex, RegionIndex};
use super::key::{Context, INVALID_STATE, KeyType, arn_prefix};
use super::lag::Lag;
use super::requests::{Action, has_grant_token};
use super::uses::INVALID_USAGE;
use super::{Model, Step};

/// The most probes whose results are compared after one step.
const SAMPLE_SIZE: usize = 40;

/// How often a probe names its key by an alias, if it can.
const ALIAS_PERCENT: u64 = 50;

/// How often a use of a key has a grant token, if the key has had a grant.
const GRANT_TOKEN_PERCENT: u64 = 50;

/// How often the root user makes a probe of a changed key.
const ROOT_PERCENT: u64 = 25;

#[derive(Clone, Copy)]
enum ProbeKind {
    KeyUse,
    KeyManagement,
    Account,
    Iam,
    CallerIdentity,
    SessionToken,
    AssumeRole,
}

const WEIGHTS_AFTER_KEY_CHANGE: &[(ProbeKind, u64)] = &[(ProbeKind::KeyUse, 3), (ProbeKind::KeyManagement, 1)];
const WEIGHTS_AFTER_ENTITY_CHANGE: &[(ProbeKind, u64)] = &[
    (ProbeKind::KeyUse, 5),
    (ProbeKind::KeyManagement, 3),
    (ProbeKind::Account, 2),
    (ProbeKind::Iam, 3),
    (ProbeKind::CallerIdentity, 1),
    (ProbeKind::SessionToken, 1),
    (ProbeKind::AssumeRole, 2),
];

/// What decides a probe's result.
enum Subject {
    /// A key, or whichever key an alias has.
    Key {
        operation: Operation,
        key: KeyIndex,
        alias: Option<String>,
        context: Context,
    },
    Account(Operation),
    Iam(&'static str),
    CallerIdentity,
    SessionToken,
    Role(EntityIndex),
}

pub(super) struct Probe {
    region: RegionIndex,
    caller: Caller,
    subject: Subject,
    input: Value,
}

/// The errors that a probe may get, and the members that its response must have otherwise.
pub(super) struct Prediction {
    errors: Errors,
    response: Option<Value>,
}

impl From<Errors> for Prediction {
    fn from(errors: Errors) -> Self {
        Self { errors, response: None }
    }
}

impl Prediction {
    fn contradicts(&self, other: &Self) -> bool {
        let both_succeed = !self.errors.must_fail() && !other.errors.must_fail();
        if both_succeed { self.response != other.response } else { self.errors.is_disjoint(&other.errors) }
    }
}

impl Probe {
    fn action(&self) -> Action {
        match self.subject {
            Subject::Key { operation, .. } | Subject::Account(operation) => Action::Kms(operation),
            Subject::Iam(action) => Action::Iam(action.to_owned()),
            Subject::CallerIdentity => Action::Sts("GetCallerIdentity"),
            Subject::SessionToken => Action::Sts("GetSessionToken"),
            Subject::Role(_) => Action::Sts("AssumeRole"),
        }
    }

    /// Returns whether the call would change an object if it succeeded.
    fn has_effect(&self) -> bool {
        matches!(
            self.subject,
            Subject::Key { operation: ScheduleKeyDeletion | TagResource | UpdateKeyDescription, .. }
                | Subject::Account(CreateKey)
                | Subject::Iam("CreateGroup")
        )
    }

    /// Returns whether a `local` read gives this result without the leader. A node confirms some errors with it.
    pub(super) fn is_served_locally(&self, result: &Prediction) -> bool {
        let is_read = matches!(self.action(), Action::Kms(operation) if operation.is_read_only());
        is_read && !has_grant_token(&self.input) && !result.errors.may_fail()
    }
}

/// Returns the type of key that a cryptographic operation needs.
fn needed_type(operation: Operation) -> Option<KeyType> {
    match operation {
        Encrypt | Decrypt | GenerateDataKey | GenerateDataKeyWithoutPlaintext | GenerateDataKeyPair => {
            Some(KeyType::Symmetric)
        }
        GenerateMac => Some(KeyType::Mac),
        Sign => Some(KeyType::Signing),
        Encapsulate => Some(KeyType::Encapsulation),
        _ => None,
    }
}

/// Returns the members of a request other than its key, context and ciphertext.
fn input_of(operation: Operation) -> Value {
    match operation {
        Encrypt => json!({ "Plaintext": "AAAA" }),
        GenerateDataKey | GenerateDataKeyWithoutPlaintext => json!({ "NumberOfBytes": 16 }),
        GenerateDataKeyPair => json!({ "KeyPairSpec": "ECC_NIST_P256" }),
        GenerateMac => json!({ "Message": "AAAA", "MacAlgorithm": "HMAC_SHA_384" }),
        Sign => json!({ "Message": "AAAA", "SigningAlgorithm": "ECDSA_SHA_256" }),
        Encapsulate => json!({ "EncapsulationAlgorithm": "ML_KEM" }),
        UpdateKeyDescription => json!({ "Description": "probe" }),
        TagResource => json!({ "Tags": [{ "TagKey": "probe", "TagValue": "" }] }),
        UntagResource => json!({ "TagKeys": ["probe"] }),
        _ => json!({}),
    }
}

impl Model {
    /// Returns a probe whose result the follower would get wrong from its own state, and that wrong result.
    pub(super) fn draw_changed_probe(&mut self, lag: &mut Lag) -> Option<(Probe, Prediction)> {
        let entities = self.changed_entities(lag);
        let callers = self.callers_depending_on(&entities);
        let keys = if entities.is_empty() {
            self.changed_keys(lag)
        } else {
            self.keys_where(|key| key.exists() && key.region == lag.region())
        };

        (0..SAMPLE_SIZE).find_map(|_| {
            let key = self.rng.pick_recent(&keys);
            let (kind, caller) = if entities.is_empty() {
                (self.rng.weighted(WEIGHTS_AFTER_KEY_CHANGE), self.draw_caller(key, ROOT_PERCENT))
            } else {
                (self.rng.weighted(WEIGHTS_AFTER_ENTITY_CHANGE), callers[self.rng.index(callers.len())].clone())
            };
            let (subject, input) = match (kind, &caller) {
                (ProbeKind::KeyUse, _) => self.draw_key_use(key?, lag)?,
                (ProbeKind::AssumeRole, _) => self.draw_role_to_assume(&entities)?,
                // Another account can make none of the other calls.
                (_, Caller::Guest) => return None,
                (ProbeKind::KeyManagement, _) => self.draw_key_management(key?),
                (ProbeKind::Account, _) => {
                    let operation = self.rng.pick(&[ListKeys, ListAliases, DescribeCustomKeyStores, CreateKey]);
                    (Subject::Account(operation), json!({}))
                }
                (ProbeKind::Iam, _) => {
                    let action = self.rng.pick(&["GetGroup", "CreateGroup", "DeleteGroup"]);
                    (Subject::Iam(action), json!({ "GroupName": "probe" }))
                }
                (ProbeKind::CallerIdentity, _) => (Subject::CallerIdentity, json!({})),
                (ProbeKind::SessionToken, _) => (Subject::SessionToken, json!({})),
            };

            let probe = Probe { region: lag.region(), caller, subject, input };
            let new = self.predict(&probe);
            let old = self.as_known_to(lag, |model| model.predict(&probe));
            let is_harmless = new.errors.must_fail() || !probe.has_effect();
            (is_harmless && new.contradicts(&old)).then_some((probe, old))
        })
    }

    /// Returns the root user, and the callers whose permissions may depend on these entities.
    fn callers_depending_on(&self, entities: &[EntityIndex]) -> Vec<Caller> {
        let is_shared = entities.iter().any(|entity| matches!(self.entities[*entity].kind, Kind::Group | Kind::Policy));
        let holders = self
            .credentials
            .iter()
            .filter(|held| entities.contains(&held.entity) || is_shared && !self.entities[held.entity].is_deleted);
        holders.cloned().map(Caller::Holder).chain([Caller::Root]).collect()
    }

    fn draw_key_use(&mut self, key: KeyIndex, lag: &Lag) -> Option<(Subject, Value)> {
        let key_type = self.keys[key].key_type;
        let uses = Operation::ALL.iter().copied().filter(|operation| needed_type(*operation) == Some(key_type));
        let operation = self.rng.pick(&Vec::from_iter(uses.chain([DescribeKey])));
        let mut input = input_of(operation);

        let mut context = Context::new();
        if operation == Decrypt {
            let ciphertext = self.ciphertexts.iter().rfind(|ciphertext| ciphertext.key == key)?;
            input["CiphertextBlob"] = ciphertext.blob.clone();
            context.clone_from(&ciphertext.context);
        } else if needed_type(operation) == Some(KeyType::Symmetric) {
            context = self.draw_context();
        }
        if !context.is_empty() {
            input["EncryptionContext"] = json!(context);
        }

        let newest_grant = self.grants.iter().rfind(|grant| grant.key == key);
        if let Some(grant) = newest_grant
            && self.rng.percent(GRANT_TOKEN_PERCENT)
        {
            input["GrantTokens"] = json!([grant.token]);
        }

        let mut alias = None;
        if operation != Decrypt && self.rng.percent(ALIAS_PERCENT) {
            let aliases = self.aliases.iter().chain(&lag.aliases).filter(|(_, alias)| alias.target == key);
            alias = self.rng.pick_recent(&Vec::from_iter(aliases.map(|((_, name), _)| name))).cloned();
        }
        input["KeyId"] = json!(match &alias {
            Some(alias) => format!("{}:{alias}", arn_prefix(&self.region_name(lag.region()))),
            None => self.keys[key].arn(),
        });
        Some((Subject::Key { operation, key, alias, context }, input))
    }

    fn draw_key_management(&mut self, key: KeyIndex) -> (Subject, Value) {
        let reads = [GetKeyPolicy, ListKeyPolicies, ListResourceTags, ListGrants];
        let writes = [UntagResource, TagResource, UpdateKeyDescription, ScheduleKeyDeletion];
        let operation = self.rng.pick(&[reads, writes].concat());
        let mut input = input_of(operation);
        input["KeyId"] = json!(self.keys[key].id);
        (Subject::Key { operation, key, alias: None, context: Context::new() }, input)
    }

    fn draw_role_to_assume(&mut self, changed: &[EntityIndex]) -> Option<(Subject, Value)> {
        let mut roles = self.entities_where(|entity| entity.kind == Kind::Role);
        roles.extend(changed.iter().filter(|entity| self.entities[**entity].kind == Kind::Role));
        let role = self.rng.pick_recent(&roles)?;
        Some((Subject::Role(role), json!({ "RoleArn": self.entities[role].arn(), "RoleSessionName": "probe" })))
    }

    pub(super) fn predict(&self, Probe { region, caller, subject, .. }: &Probe) -> Prediction {
        match subject {
            Subject::Key { operation, key, alias, context } => {
                let key = match alias {
                    Some(name) => self.aliases.get(&(*region, name.clone())).map(|alias| alias.target),
                    None => Some(*key),
                };
                let action = format!("kms:{operation}");
                let access =
                    Access { action, key, alias: alias.clone(), context: context.clone(), ..Access::default() };
                self.predict_key_access(caller, *operation, &access)
            }
            Subject::Account(operation) => self.authorize_in_account(caller, *operation).into(),
            Subject::Iam(action) => {
                let mut errors = self.authorize_iam(caller, action);
                errors.when(!errors.must_fail() && *action != "CreateGroup", "NoSuchEntity");
                errors.into()
            }
            Subject::CallerIdentity => Prediction {
                errors: self.authenticate_query(caller),
                response: caller.credentials().map(|held| self.caller_identity(held)),
            },
            Subject::SessionToken => self.authorize_session_token(caller).into(),
            Subject::Role(role) => self.authorize_role(caller, *role, &["sts:AssumeRole"], None).into(),
        }
    }

    fn predict_key_access(&self, caller: &Caller, operation: Operation, access: &Access<'_>) -> Prediction {
        let mut errors = Errors::default();
        self.authorize(caller, access, &mut errors);
        let Some(key) = access.key.map(|key| &self.keys[key]) else { return errors.into() };

        if let Some(needed) = needed_type(operation) {
            key.require_enabled(errors.when(key.key_type != needed, INVALID_USAGE));
        }
        errors.when(!operation.is_read_only() && key.is_pending_deletion(), INVALID_STATE);

        let response = match operation {
            DescribeKey => Some(json!({ "KeyMetadata": { "Arn": key.arn() } })),
            GenerateDataKey | GenerateDataKeyWithoutPlaintext | GenerateDataKeyPair => {
                Some(json!({ "KeyId": key.arn(), "KeyMaterialId": key.versions.last().map(|version| &version.id) }))
            }
            _ => needed_type(operation).map(|_| json!({ "KeyId": key.arn() })),
        };
        Prediction { errors, response }
    }

    pub(super) async fn send_probe(&mut self, probe: &Probe, expected: Prediction) -> Step {
        let response = self.call(probe.region, &probe.caller, &probe.action(), &probe.input, &expected.errors).await?;
        response.zip(expected.response).map_or(Ok(()), |(response, expected)| self.check(&response, &expected))
    }
}
