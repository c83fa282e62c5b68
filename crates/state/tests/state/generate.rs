//! Generates random commands for the property tests and the golden logs.
//!
//! The commands draw on only a few accounts, keys and names, so that they often affect the same objects. The random
//! bytes `a` and `b` choose every parameter. Their divisors are arbitrary and only set probabilities:
//! `b.is_multiple_of(11)` holds for about one command in eleven.

use keyrum_authz::managed_key_policy;
use keyrum_state::{
    Account, AutomaticRotation, Command, DomainKeyConfirmation, DueRotation, Feature, GrantConstraints, GrantPrincipal,
    GrantTerms, Identity, IdentityName, ImportTerms, KeyRef, KeyUse, LastUse, MaterialVersion, Proposal, RequestId,
    ResealedSecrets, Role, SecretLocation, SessionKey, State, User, command,
};
use keyrum_types::{
    AliasName, CryptographicOperation, Fingerprint, GrantOperation, ImportType, KeyId, KeySpec, KeyUsage,
    ManagedService, MaterialId, Origin, RotationDays, SealedMaterial, UnixMillis, WaitingDays,
};

use crate::script::identities::{POLICY, TRUST, access_keys};
use crate::script::{account, caller, domain_key, grant_id, key_id, key_stores, material};

/// The time at which a generated sequence of commands begins.
pub(crate) const START: UnixMillis = UnixMillis(1_700_000_000_000);

/// The random numbers from which one proposal is built. They are plain bytes, so that a failing sequence shrinks and
/// prints well.
///
/// `kind` selects the command, and `a` and `b` select its parameters. `time` selects how the clock moves, and `node`
/// selects the proposing node.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Action {
    pub(crate) kind: u8,
    pub(crate) a: u8,
    pub(crate) b: u8,
    pub(crate) time: u8,
    pub(crate) node: u8,
}

/// The first kind of action that is a custom key store command. All later kinds are too.
const FIRST_KEY_STORE_KIND: u8 = 62;

/// The number of kinds of action. `ProposalGenerator::command` maps each kind to a command.
pub(crate) const KINDS: u8 = FIRST_KEY_STORE_KIND + key_stores::KINDS;

/// Turns actions into proposals, and tracks which IDs have been used.
pub(crate) struct ProposalGenerator {
    now: UnixMillis,
    /// The sequence number of the last request of each of the three nodes.
    sequences: [u64; 3],
    /// The number of times that each node has restarted.
    boots: [u64; 3],
    /// The number of key IDs generated so far. A Region normally sees each ID created only once.
    keys: u64,
    /// The keys with origin `EXTERNAL`. Imports and rotations favor the latest two, so that their versions interact.
    external: Vec<KeyRef>,
    /// The number of material versions generated for rotations.
    materials: u64,
    /// The number of grant IDs generated so far.
    grants: u64,
    /// The rotations that were due at the last call of `poll_due_rotations`. They may be outdated when they are
    /// proposed.
    due: Vec<(KeyRef, UnixMillis)>,
}

impl ProposalGenerator {
    pub(crate) fn new() -> Self {
        Self {
            now: START,
            sequences: [0; 3],
            boots: [0; 3],
            keys: 0,
            external: vec![],
            materials: 0,
            grants: 0,
            due: vec![],
        }
    }

    /// Reads which rotations are due, as a leader does before it proposes them.
    pub(crate) fn poll_due_rotations(&mut self, state: &State) {
        let now = state.region_time(self.now);
        // Include rotations up to ten days early, to test that they are not performed before they are due.
        self.due = state.rotations_due_by(now.plus_days(10)).take(4).collect();
    }

    /// Returns a material version with a unique ID.
    fn new_material(&mut self) -> MaterialVersion {
        self.materials += 1;
        let mut id = [0xff; 32];
        id[..8].copy_from_slice(&self.materials.to_be_bytes());
        MaterialVersion { id: MaterialId(id), ..material(self.materials) }
    }

    /// Builds the next proposal. If `action.b` is 255, the proposal has the wrong kind of caller for its command.
    pub(crate) fn proposal(&mut self, action: Action) -> Proposal {
        let Action { kind, a, b, time, node } = action;
        // The time usually advances a little, but sometimes goes backward or jumps far ahead.
        self.now = match time {
            0..200 => self.now.plus_ms(u64::from(time)),
            200..240 => UnixMillis(self.now.0 - 1000 * u64::from(time)),
            240..250 => self.now.plus_ms(59_000),
            _ => self.now.plus_ms(UnixMillis::DAY_MS),
        };
        let node = usize::from(node % 3);
        // Rarely, the proposing node restarts.
        if kind == 0 && a == 0 {
            self.boots[node] += 1;
        }
        self.sequences[node] += 1;
        let request = RequestId { node: node as u64 + 1, boot: self.boots[node], sequence: self.sequences[node] };
        let command = self.command(kind % KINDS, a, b);
        let is_internal = matches!(
            command,
            Command::Tick(command::Tick)
                | Command::AdvanceClock(_)
                | Command::ConfirmClock(_)
                | Command::RaiseFeatureLevel(_)
                | Command::RotateKeys(_)
                | Command::RecordKeyUses(_)
                | Command::SeedKey(_)
                | Command::PutIdentity(_)
                | Command::DeleteIdentity(_)
                | Command::ShareIdentities(_)
                | Command::AnnounceDomainKey(_)
                | Command::ConfirmDomainKey(_)
                | Command::ActivateDomainKey(_)
                | Command::AbandonDomainKey(_)
                | Command::ResealSecrets(_)
                | Command::WithdrawDomainKey(_)
                | Command::DestroyDomainKey(_)
                | Command::FinishKeyStoreAttempt(_)
                | Command::FinishBackingKeyCleanup(_)
        );
        let has_wrong_caller = b == 255;
        // A client's command has a caller and an internal command has none, unless `has_wrong_caller` reverses that.
        let caller = (is_internal == has_wrong_caller).then(|| caller(account_number(b)));
        Proposal { request, caller, now: self.now, command }
    }

    /// Returns the command that `kind` selects, with parameters from the random bytes `a` and `b`. Common commands have
    /// several kinds.
    fn command(&mut self, kind: u8, a: u8, b: u8) -> Command {
        // Choose one of the latest keys, so that most commands refer to a key that exists.
        let recent = self.keys.saturating_sub(u64::from(a % 8));
        let key = KeyRef { account: account(account_number(b)), id: numbered_key_id(recent) };
        // The kinds that concern imported material use one of the latest two keys with origin `EXTERNAL`, if it exists.
        let prefers_external_key = matches!(kind, 28 | 32..40);
        let distance_from_end = usize::from(a % 2) + 1;
        let key = match self.external.len().checked_sub(distance_from_end) {
            Some(index) if prefers_external_key => self.external[index],
            _ => key,
        };

        // Prepare the parameters that several commands share.
        let alias = AliasName::new(&format!("alias/{}", ["a", "b", "c", "aws/d"][usize::from(b % 4)])).unwrap();
        let text = b.to_string();
        let tags = vec![(format!("t{}", a % 3), text.clone()), (format!("t{}", b % 5), text.clone())];
        // Sometimes use a policy without statements. Otherwise use the default policy, with trailing spaces to vary its
        // text.
        let policy = if b.is_multiple_of(7) {
            format!("{{\"Statement\":[],\"Id\":{b}}}")
        } else {
            keyrum_authz::default_policy(&"us-east-1".parse().unwrap(), account(1)) + &" ".repeat(usize::from(b % 3))
        };
        match kind {
            0..=4 => {
                // Occasionally reuse the ID of a recent key.
                let number = if b % 16 == 1 {
                    recent
                } else {
                    self.keys += 1;
                    self.keys
                };
                let (spec, usage) = match a % 4 {
                    0 => (KeySpec::Hmac256, KeyUsage::GenerateVerifyMac),
                    1 => (KeySpec::Rsa2048, KeyUsage::EncryptDecrypt),
                    _ => (KeySpec::SymmetricDefault, KeyUsage::EncryptDecrypt),
                };
                let is_external = b.is_multiple_of(3);
                if is_external {
                    self.external.push(KeyRef { account: key.account, id: numbered_key_id(number) });
                }
                Command::CreateKey(command::CreateKey {
                    key: numbered_key_id(number),
                    spec,
                    usage,
                    origin: if is_external { Origin::External } else { Origin::AwsKms },
                    description: text,
                    policy: (a.is_multiple_of(4)).then_some(policy),
                    bypass_lockout_check: a.is_multiple_of(3),
                    tags: if b.is_multiple_of(4) { tags } else { vec![] },
                    material: (!is_external).then(|| material(a.into())),
                })
            }
            5..=6 => Command::EnableKey(command::EnableKey { key }),
            7 => Command::DisableKey(command::DisableKey { key }),
            8..=9 => Command::ScheduleKeyDeletion(command::ScheduleKeyDeletion {
                key,
                wait: WaitingDays::new(7 + i64::from(b % 24)).unwrap(),
            }),
            10 => Command::CancelKeyDeletion(command::CancelKeyDeletion { key }),
            11 => Command::UpdateKeyDescription(command::UpdateKeyDescription { key, description: text }),
            12..=13 => Command::CreateAlias(command::CreateAlias { alias, target: key }),
            14..=15 => Command::UpdateAlias(command::UpdateAlias { alias, target: key }),
            16 => Command::DeleteAlias(command::DeleteAlias { alias }),
            17 => Command::TagResource(command::TagResource { key, tags }),
            18 => Command::UntagResource(command::UntagResource {
                key,
                tag_keys: tags.into_iter().map(|(tag_key, _)| tag_key).collect(),
            }),
            19 => {
                Command::PutKeyPolicy(command::PutKeyPolicy { key, policy, bypass_lockout_check: a.is_multiple_of(3) })
            }
            20 => Command::Tick(command::Tick),
            21 => Command::AdvanceClock(command::AdvanceClock { by_ms: u64::from(b % 12) * UnixMillis::DAY_MS / 2 }),
            22 => Command::ConfirmClock(command::ConfirmClock {
                clocks: (1..=3).map(|node| (node, self.now.plus_ms(node * u64::from(a)))).collect(),
                voters: 3,
            }),
            23 if b.is_multiple_of(8) => {
                Command::RaiseFeatureLevel(command::RaiseFeatureLevel { level: (b / 40).into() })
            }
            23 => Command::Tick(command::Tick),
            24..=25 => Command::EnableKeyRotation(command::EnableKeyRotation {
                key,
                period: (!b.is_multiple_of(3)).then(|| RotationDays::new(90 + i64::from(b % 4)).unwrap()),
            }),
            26 => Command::DisableKeyRotation(command::DisableKeyRotation { key }),
            27..=28 => Command::RotateKeyOnDemand(command::RotateKeyOnDemand { key, material: self.new_material() }),
            29 => {
                let due = self.due.clone();
                let mut rotations: Vec<_> =
                    due.into_iter().map(|(key, due)| DueRotation { key, due, material: self.new_material() }).collect();
                if b.is_multiple_of(4) {
                    // Add a duplicate rotation, and one whose key or date may be invalid.
                    rotations.extend(rotations.first().cloned());
                    rotations.push(DueRotation { key, due: self.now, material: self.new_material() });
                }
                Command::RotateKeys(command::RotateKeys { rotations })
            }
            30 => {
                let use_after = |delay_ms: u8| KeyUse {
                    key,
                    last: LastUse {
                        at: UnixMillis(self.now.0 + u64::from(delay_ms)),
                        operation: CryptographicOperation::ALL[usize::from(a % 14)],
                        request: [a; 16],
                    },
                };
                Command::RecordKeyUses(command::RecordKeyUses { uses: vec![use_after(a), use_after(b)] })
            }
            // Unlike kind 21, this advances the clock far enough for automatic rotations to become due.
            31 => Command::AdvanceClock(command::AdvanceClock { by_ms: u64::from(b % 8) * 40 * UnixMillis::DAY_MS }),
            32..=36 => {
                // Use few versions, so that they are reimported. About half of the terms are valid.
                let version = material(u64::from(a % 5));
                let expires = self.now.plus_days(u64::from(b % 16) * 30);
                Command::ImportKeyMaterial(command::ImportKeyMaterial {
                    key,
                    terms: ImportTerms {
                        import_type: match a % 3 {
                            0 => None,
                            1 => Some(ImportType::New),
                            _ => Some(ImportType::Existing),
                        },
                        material_id: (b.is_multiple_of(9)).then_some(version.id),
                        expires: (b.is_multiple_of(2)).then_some(expires),
                        description: (b.is_multiple_of(5)).then_some(text),
                    },
                    material: version,
                })
            }
            37 => Command::DeleteImportedKeyMaterial(command::DeleteImportedKeyMaterial {
                key,
                material: (!b.is_multiple_of(3)).then(|| material(u64::from(a % 5)).id),
            }),
            38 => {
                self.keys += 1;
                let service = ["s3", "sqs", "ebs"][usize::from(a % 3)];
                let alias = AliasName::new(&format!("alias/aws/{service}")).unwrap();
                let owner = account(account_number(b));
                let managed_policy = ManagedService::from_alias(&alias).map(|service| {
                    let region = "us-east-1".parse().unwrap();
                    managed_key_policy(&region, owner, &alias, service)
                });
                let policy = managed_policy.unwrap_or(policy);
                Command::CreateManagedKey(command::CreateManagedKey {
                    alias,
                    key: single_region_key_id(self.keys),
                    description: text,
                    policy,
                    material: self.new_material(),
                })
            }
            39 => {
                self.keys += 1;
                let key = KeyRef { account: key.account, id: key_id(self.keys, a.is_multiple_of(4)) };
                let external = b.is_multiple_of(3);
                if external {
                    self.external.push(key);
                }
                Command::SeedKey(command::SeedKey {
                    key,
                    spec: KeySpec::SymmetricDefault,
                    usage: KeyUsage::EncryptDecrypt,
                    origin: if external { Origin::External } else { Origin::AwsKms },
                    description: text,
                    policy: (a.is_multiple_of(5)).then_some(policy),
                    tags: if a.is_multiple_of(2) { tags } else { vec![] },
                    materials: (0..a % 4).map(|_| self.new_material()).collect(),
                    rotation: (b.is_multiple_of(2)).then(|| AutomaticRotation {
                        period: RotationDays::new(90 + i64::from(a)).unwrap(),
                        next: self.now.plus_days(b.into()),
                    }),
                })
            }
            40..=42 | 45..=48 => {
                self.grants += 1;
                Command::CreateGrant(command::CreateGrant {
                    key,
                    // Occasionally reuse the previous grant ID.
                    grant: grant_id(self.grants - u64::from(b.is_multiple_of(16))),
                    terms: grant_terms(a, b),
                })
            }
            43 => Command::RetireGrant(command::RetireGrant {
                key,
                grant: grant_id(self.grants.saturating_sub(u64::from(b % 8))),
            }),
            44 => Command::RevokeGrant(command::RevokeGrant {
                key,
                grant: grant_id(self.grants.saturating_sub(u64::from(b % 8))),
            }),
            49 => Command::RaiseFeatureLevel(command::RaiseFeatureLevel {
                level: match a % 4 {
                    0 => Feature::Authorization.level(),
                    1 => Feature::DomainKeyRotation.level(),
                    2 => Feature::CorrectedEvaluation.level(),
                    _ => key_stores::LEVEL,
                },
            }),
            50..=53 => put_identity(a, b),
            54 => Command::DeleteIdentity(command::DeleteIdentity {
                name: identity_name(a, b),
                expected: (b.is_multiple_of(5)).then(|| u64::from(b % 32)),
            }),
            55 => Command::ShareIdentities(command::ShareIdentities {
                with: ["us-east-1", "eu-west-1", "ap-south-1"][usize::from(b % 3)].parse().unwrap(),
            }),
            56..=61 => domain_key_command(kind, key, a, b),
            FIRST_KEY_STORE_KIND.. => {
                // The last kind of custom key store command creates a key, and so needs a new key ID.
                let creates_key = kind == KINDS - 1;
                self.keys += u64::from(creates_key);
                let new_key = KeyRef { id: single_region_key_id(self.keys), ..key };
                let key = if creates_key { new_key } else { key };
                key_stores::random_command(kind - FIRST_KEY_STORE_KIND, key, a, b)
            }
        }
    }
}

/// Returns the number of the account that a command concerns: usually 1, and occasionally 2.
fn account_number(b: u8) -> u64 {
    1 + u64::from(b.is_multiple_of(11))
}

/// Returns the ID of the key `number`. Every fifth key is multi-Region.
fn numbered_key_id(number: u64) -> KeyId {
    let is_multi_region = number.is_multiple_of(5);
    key_id(number, is_multi_region)
}

fn single_region_key_id(number: u64) -> KeyId {
    let is_multi_region = false;
    key_id(number, is_multi_region)
}

/// Returns a command that puts or deletes one of a few identities.
pub(crate) fn put_or_delete(delete: bool, a: u8, b: u8) -> Command {
    if delete {
        Command::DeleteIdentity(command::DeleteIdentity { name: identity_name(a, b), expected: None })
    } else {
        put_identity(a, b)
    }
}

/// Returns one of a few identity names, so that names recur.
fn identity_name(a: u8, b: u8) -> IdentityName {
    let owner = account(1 + u64::from(b % 2));
    let name = ["ada", "Ada", "bob", "c"][usize::from(a / 4 % 4)].to_owned();
    match a % 4 {
        0 => IdentityName::Account(owner),
        1 => IdentityName::User(owner, name),
        2 => IdentityName::Role(owner, name),
        _ => IdentityName::SessionKey((b % 4).into()),
    }
}

/// Returns a `PutIdentity` command. It uses only a few access key IDs, so that two identities sometimes claim the same
/// one.
fn put_identity(a: u8, b: u8) -> Command {
    // IDs are padded with `A` to the length that IAM uses.
    let id = |prefix: &str| format!("{prefix}{:A<17}", ["X", "Y", "Z"][usize::from(b / 8 % 3)]);
    let keys: Vec<_> = (0..b % 4).map(|n| format!("AKIA{:A<16}", (b / 4 + n) % 7)).collect();
    let access_keys = access_keys(Some(&keys.join(",")));
    let tags = [("team".to_owned(), b.to_string())].into();
    let created = UnixMillis(0);
    let (path, boundary) = ("/".to_owned(), None);
    let policies = [("p".to_owned(), POLICY.into())].into();
    let identity = match identity_name(a, b) {
        IdentityName::Account(account) => Identity::Account(Account {
            organization: None,
            account,
            alias: (a.is_multiple_of(3)).then(|| format!("acme-{b}")),
            access_keys,
            created,
        }),
        IdentityName::User(account, name) => Identity::User(User {
            iam: Default::default(),
            account,
            path,
            name,
            id: id("AIDA"),
            created,
            tags,
            policies,
            boundary,
            access_keys,
        }),
        IdentityName::Role(account, name) => Identity::Role(Role {
            iam: Default::default(),
            account,
            path,
            name,
            id: id("AROA"),
            created,
            tags,
            trust: TRUST.into(),
            policies,
            boundary,
            session_seconds_max: 3600 * u32::from(b % 14),
        }),
        IdentityName::Policy(..)
        | IdentityName::Group(..)
        | IdentityName::InstanceProfile(..)
        | IdentityName::Organization
        | IdentityName::AccessKey(_) => {
            unreachable!("no such name is generated")
        }
        IdentityName::SessionKey(version) => {
            Identity::SessionKey(SessionKey { version, secret: SealedMaterial([a].into()), created })
        }
    };
    Command::PutIdentity(command::PutIdentity { identity, expected: (b.is_multiple_of(5)).then(|| u64::from(b % 32)) })
}

/// Returns grant terms with one of a few names, so that a name recurs with equal or different terms. Some terms are
/// invalid for the key.
fn grant_terms(a: u8, b: u8) -> GrantTerms {
    let principal = |number: u8| match number % 3 {
        0 => GrantPrincipal::Service("s3.us-east-1.amazonaws.com".to_owned()),
        number => GrantPrincipal::Aws(caller(number.into()).arn),
    };
    let context = || [("tenant".to_owned(), (a % 2).to_string())].into();
    GrantTerms {
        name: (!a.is_multiple_of(3)).then(|| format!("g{}", b % 3)),
        grantee: principal(a),
        retiring: (!b.is_multiple_of(4)).then(|| principal(b)),
        operations: match b % 4 {
            0 => vec![GrantOperation::Decrypt, GrantOperation::RetireGrant],
            1 => vec![GrantOperation::CreateGrant],
            _ => vec![GrantOperation::DescribeKey, GrantOperation::CreateGrant],
        },
        constraints: GrantConstraints {
            context_equals: (b.is_multiple_of(5)).then(context),
            context_subset: (b.is_multiple_of(7)).then(context),
            source_arn: None,
        },
    }
}

/// Returns a domain key command for one of three versions and at most two nodes. `kind` is from 56 to 61.
fn domain_key_command(kind: u8, key: KeyRef, a: u8, b: u8) -> Command {
    let version = u32::from(a % 3) + 1;
    let fingerprint = |version: u32| Fingerprint([version as u8; 8]);
    let nodes = || (1..=u64::from(b % 3)).collect();
    match kind {
        56 => Command::AnnounceDomainKey(command::AnnounceDomainKey {
            version,
            fingerprint: fingerprint(version),
            first: fingerprint(1),
        }),
        57 => Command::ConfirmDomainKey(command::ConfirmDomainKey {
            version,
            fingerprint: fingerprint(version),
            node: u64::from(b % 2) + 1,
            confirmation: if a.is_multiple_of(2) {
                DomainKeyConfirmation::Held
            } else {
                DomainKeyConfirmation::Unneeded
            },
        }),
        58 => Command::ActivateDomainKey(command::ActivateDomainKey { version, members: nodes() }),
        59 if a.is_multiple_of(9) => Command::AbandonDomainKey(command::AbandonDomainKey { version }),
        59 => Command::WithdrawDomainKey(command::WithdrawDomainKey { version }),
        60 => Command::DestroyDomainKey(command::DestroyDomainKey { version, members: nodes() }),
        _ => {
            // The generator does not know the key's stored ciphertext, so it offers three guesses. Version 0 stands for
            // test material that no version has sealed yet.
            let old = [0, version, version + 1].map(|previous| {
                let sealed = material(u64::from(b % 8)).sealed;
                match previous {
                    0 => sealed,
                    previous => domain_key::sealed_under(previous, &sealed),
                }
            });
            let new = domain_key::sealed_under(version, &old[0]);
            Command::ResealSecrets(command::ResealSecrets {
                resealed: vec![ResealedSecrets {
                    location: SecretLocation::Key(key),
                    replacements: old.map(|old| (old, new.clone())).into(),
                }],
            })
        }
    }
}
