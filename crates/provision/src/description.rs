//! Defines the [`Description`], into which every format of seed file is read, and which `install` puts into a cluster.
//!
//! A key appears in it twice. Its *seed* ([`KeySeed`]) has what the key is created with, including its replicas and
//! aliases. A [`WantedKey`] has what the key gets afterwards in one Region: its final policy, its state and its grants.
//!
//! The two steps exist because a key policy may name a role that does not exist yet, and because a disabled key cannot
//! be replicated. In between, the key of a stack has [`LOCKED_POLICY`], so an interrupted start leaves it unusable.

use std::collections::BTreeMap;

use keyrum_control::failover::{DetachedPolicy, GapKind, Note};
use keyrum_service::{KeySeed, RegionalSettings};
use keyrum_state::command::SeededGrant;
use keyrum_state::{Identity, KeyRef, Organization, PolicyArn, Role, User};
use keyrum_types::{KeySpec, KeyUsage, Origin, Region, key_arn};

use crate::catalog::{Catalog, KEY, StackFormat};
use crate::holders::{HolderName, Holders};
use crate::position::Position;
use crate::skip::Skip;
use crate::template::may_deny;

/// The `Id` of [`LOCKED_POLICY`], by which an unfinished key is recognized.
pub(crate) const LOCKED_POLICY_ID: &str = r#""Id":"keyrum-unfinished-key""#;

/// The policy with which a stack's key is created.
pub(crate) const LOCKED_POLICY: &str = r#"{"Version":"2012-10-17","Id":"keyrum-unfinished-key","Statement":[{"Effect":"Deny","Principal":"*","Action":"kms:*","Resource":"*"}]}"#;

/// What one or more seed files want a cluster to have.
#[derive(Default)]
pub(crate) struct Description {
    pub(crate) keys: Vec<DescribedKey>,
    /// One entry for each key and each replica.
    pub(crate) wanted_keys: Vec<WantedKey>,
    /// The managed policies, users and roles, in this order, in which they can be created.
    pub(crate) identities: Vec<(Position, Identity)>,
    /// The roles, users and groups that the templates define, to which a state may refer. Each definition is the index of
    /// its stack in the catalog.
    pub(crate) template_holders: Holders<usize>,
    /// The custom resources that are still to be judged by what others allow their roles.
    pub(crate) unseen_code: Vec<UnseenCode>,
    /// The organization of the Terraform states, if it is to be loaded.
    pub(crate) organization: Option<Organization>,
    /// The files in Keyrum's or local-kms's format.
    pub(crate) key_lists: Vec<KeyList>,
    /// The stacks. A list of keys forms none.
    pub(crate) catalog: Catalog,
    /// The list of the stacks' loaded and skipped resources, for the user.
    pub(crate) summary: String,
}

/// A custom resource whose roles' own policies let it change nothing.
pub(crate) struct UnseenCode {
    /// The index of its stack in the catalog.
    pub(crate) stack: usize,
    pub(crate) id: String,
    pub(crate) at: Position,
    /// The roles as the templates define them, by ARN.
    pub(crate) roles: BTreeMap<String, Role>,
}

/// A file that only lists keys.
pub(crate) struct KeyList {
    /// The file's path, and its default Region and account, whose change is no edit of the file.
    pub(crate) name: String,
    /// Whether a key that the file lacks was removed from it. A pipe may be another file, and an empty one an accident.
    pub(crate) is_traceable: bool,
    /// The keys, each with the Region of its seed.
    pub(crate) keys: Vec<(Region, KeyRef)>,
}

impl KeyList {
    /// The start of each list's name.
    pub(crate) const PREFIX: &str = "the list of keys ";
}

/// A key with its replicas, and the place that defines it.
pub(crate) struct DescribedKey {
    pub(crate) at: Position,
    pub(crate) seed: KeySeed,
}

/// The settings that a key or replica gets once it exists. Its description, tags and aliases are those of its seed.
pub(crate) struct WantedKey {
    pub(crate) at: Position,
    pub(crate) region: Region,
    pub(crate) key: KeyRef,
    pub(crate) source: KeySource,
    /// The key policy, or `None` for the default one.
    pub(crate) policy: Option<String>,
    pub(crate) state: WantedState,
    pub(crate) grants: Vec<SeededGrant>,
}

/// Where a key comes from, which decides what becomes of its differences.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum KeySource {
    /// A file in Keyrum's or local-kms's format. The key is created with its policy.
    KeyList,
    Template,
    /// A state, plan or export. The settings exist in AWS, so they load even if the API would reject them.
    Deployed,
    /// No file defines this primary key, so it has only aliases to compare.
    Assumed,
}

/// The key state that a file describes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum WantedState {
    Enabled,
    Disabled,
    PendingDeletion,
    PendingImport,
}

/// Returns the seed of a symmetric encryption key, with the defaults of CreateKey.
pub(crate) fn symmetric_seed(region: Region, key: KeyRef) -> KeySeed {
    KeySeed {
        region,
        key,
        spec: KeySpec::SymmetricDefault,
        usage: KeyUsage::EncryptDecrypt,
        origin: Origin::AwsKms,
        materials: Vec::new(),
        is_imported: false,
        rotation: None,
        settings: RegionalSettings::default(),
        replicas: BTreeMap::new(),
        is_assumed: false,
    }
}

impl DescribedKey {
    /// Returns the settings in one Region of a key that is created with its final settings.
    fn plain_wanted_key(&self, region: &Region, source: KeySource) -> WantedKey {
        WantedKey {
            at: self.at.clone(),
            region: region.clone(),
            key: self.seed.key,
            source,
            policy: self.seed.settings_in(region).policy.clone(),
            state: WantedState::Enabled,
            grants: Vec::new(),
        }
    }
}

impl Description {
    /// Adds the keys of a file in Keyrum's or local-kms's format.
    pub(crate) fn add_key_list(&mut self, keys: Vec<DescribedKey>) {
        for key in keys {
            self.wanted_keys.extend(key.seed.regions().map(|region| key.plain_wanted_key(region, KeySource::KeyList)));
            self.keys.push(key);
        }
    }

    /// Returns the seed of each key and replica.
    pub(crate) fn seeds_by_place(&self) -> BTreeMap<(&Region, KeyRef), &KeySeed> {
        let seeds = self.keys.iter().map(|key| &key.seed);
        seeds.flat_map(|seed| seed.regions().map(move |region| ((region, seed.key), seed))).collect()
    }

    /// Adds the description of other files.
    pub(crate) fn append(&mut self, mut other: Self) {
        self.keys.append(&mut other.keys);
        self.wanted_keys.append(&mut other.wanted_keys);
        self.key_lists.append(&mut other.key_lists);
        self.catalog.append(other.catalog);
        self.summary += &other.summary;
        self.template_holders.append(&mut other.template_holders);
        self.unseen_code.append(&mut other.unseen_code);
        self.organization = self.organization.take().or(other.organization);

        self.identities.append(&mut other.identities);
        self.identities.sort_by_key(|(_, identity)| match identity {
            Identity::Policy(_) => 0,
            Identity::User(_) => 1,
            _ => 2,
        });
    }

    /// Gives each policy whose reader lacked its role or user to that role or user, if a file of another format defines it.
    pub(crate) fn adopt_detached_policies(&mut self) {
        let identities = self.identities.iter_mut().map(|(_, identity)| identity);
        let mut holders = BTreeMap::from_iter(identities.filter_map(|it| Some((HolderName::of_identity(it)?, it))));

        let Catalog { notes, unknown, .. } = &mut self.catalog;
        for notes in notes.values_mut() {
            for note in std::mem::take(notes) {
                if let Note::DetachedPolicy(DetachedPolicy { holder, name, document, source }) = &note
                    && let Some(Identity::Role(Role { policies, iam, .. }) | Identity::User(User { policies, iam, .. })) =
                        HolderName::of_arn(holder).and_then(|name| holders.get_mut(&name))
                {
                    self.summary += &format!("  the policy {name} applies to {holder}, which another file defines\n");
                    let Some(document) = document else {
                        iam.attached.insert(name.clone());
                        continue;
                    };

                    // Keep both policies of one name, because either may have a Deny.
                    let parse = |text: &str| serde_json::from_str::<serde_json::Value>(text).ok();
                    let is_contested = policies.get(name).is_some_and(|other| parse(other.text()) != parse(document));
                    let own_name = if is_contested { format!("{name:.120}@other") } else { name.clone() };
                    policies.entry(own_name).or_insert_with(|| document.as_str().into());
                    if is_contested && let Some(source) = source {
                        let reason =
                            format!("Two files set the policy {name} of {holder}, and either may be in effect");
                        let at = Position::new(source.file.as_ref(), source.line);
                        notes.extend(Skip::permissions(Some(holder), reason).record(name, &at, unknown));
                    }
                } else {
                    notes.push(note);
                }
            }
        }
    }

    /// Returns the policies that no file's role or user has, and that may deny one of its requests.
    pub(crate) fn detached_denies(&self) -> impl Iterator<Item = &DetachedPolicy> {
        let managed = BTreeMap::from_iter(self.identities.iter().filter_map(|(_, identity)| match identity {
            Identity::Policy(policy) => {
                Some(((policy.account, &*policy.name), policy.versions.get(&1)?.document.text()))
            }
            _ => None,
        }));
        self.catalog.notes.values().flatten().filter_map(move |note| {
            let Note::DetachedPolicy(policy) = note else {
                return None;
            };
            let of_managed = || {
                let PolicyArn { account, name, .. } = PolicyArn::parse(&policy.name)?;
                managed.get(&(account?, name)).copied()
            };
            may_deny(policy.document.as_deref().or_else(of_managed)?).then_some(policy)
        })
    }

    /// Settles the *assumed* keys, once all files have been added. A reader assumes a primary key for a replica whose
    /// primary is in none of its own files. If a file of another format defines that key, it gets the replicas.
    pub(crate) fn settle_assumed_keys(&mut self) {
        let (assumed, defined) = std::mem::take(&mut self.keys).into_iter().partition(|key| key.seed.is_assumed);
        let assumed: Vec<DescribedKey> = assumed;
        self.keys = defined;
        if assumed.is_empty() {
            return;
        }

        let place = |key: &DescribedKey| (key.seed.region.clone(), key.seed.key);
        let mut indexes = BTreeMap::from_iter(self.keys.iter().enumerate().map(|(index, key)| (place(key), index)));
        for mut key in assumed {
            let index = *indexes.entry(place(&key)).or_insert(self.keys.len());
            match self.keys.get_mut(index).map(|primary| &mut primary.seed) {
                Some(primary) if !key.seed.replicas.keys().any(|region| primary.replicas.contains_key(region)) => {
                    primary.replicas.append(&mut key.seed.replicas);
                    primary.settings.aliases.append(&mut key.seed.settings.aliases);
                }
                _ => self.keys.push(key),
            }
        }

        let assumed = self.keys.iter().filter(|key| key.seed.is_assumed);
        self.wanted_keys.extend(assumed.map(|key| key.plain_wanted_key(&key.seed.region, KeySource::Assumed)));
        self.note_assumed_keys();
    }

    /// Tells the failover check about each assumed key. If a template's key could be the one that is meant, also tells
    /// the user how to pair the two.
    fn note_assumed_keys(&mut self) {
        let resources = BTreeMap::from_iter(self.catalog.resources().map(|found| (found.2.arn.as_str(), found)));
        let resource_of = |seed: &KeySeed, region: &Region| {
            resources.get(key_arn(region, seed.key.account, seed.key.id).as_str()).copied()
        };

        // An export's gap about a key that it could not read is named by the key's ARN.
        let unread = BTreeMap::from_iter(self.catalog.notes.values().flatten().filter_map(|note| match note {
            Note::Gap(gap) if gap.kind == GapKind::Key => Some((gap.name.as_str(), gap)),
            _ => None,
        }));

        let mut skips = Vec::new();
        let mut warnings = Vec::new();
        for DescribedKey { at, seed } in self.keys.iter().filter(|key| key.seed.is_assumed) {
            let Some((stack, name, _)) = seed.replicas.keys().find_map(|region| resource_of(seed, region)) else {
                continue;
            };
            let mut note = |name: &str, skip: Skip, key: KeyRef, region: Option<&Region>| {
                skips.push((stack.root_stack.clone(), name.to_owned(), at, skip.of_keys([key.id], region)));
            };

            if let Some(gap) = unread.get(key_arn(&seed.region, seed.key.account, seed.key.id).as_str()) {
                note(&gap.name, Skip::gap(GapKind::KeySettings, &gap.reason), seed.key, Some(&seed.region));
                continue;
            }

            // A template that names its primary by a literal ARN never matches the ID that Keyrum generates.
            let mut remedy = "Load the file that defines it".to_owned();
            for candidate in self.keys.iter().map(|key| &key.seed).filter(|other| could_be_primary(other, seed)) {
                let found = resource_of(candidate, &candidate.region);
                let Some((primary_stack, id, _)) =
                    found.filter(|(stack, _, resource)| stack.format == StackFormat::Template && resource.kind == KEY)
                else {
                    continue;
                };
                let primary = format!("{}.{id}", primary_stack.name);
                let flag = format!("--seed-parameter {}:{id}.KeyId={}", primary_stack.name, seed.key.id);
                remedy = format!("If it is {primary}, pair the two with {flag}");

                let reason = format!("{name} names its primary key by an ARN that no loaded key has. {remedy}");
                warnings.push((at.clone(), reason.clone()));
                note(name, Skip::gap(GapKind::Key, reason), candidate.key, None);
            }

            let reason = format!("No file defines the primary key of {name} in {}. {remedy}", seed.region);
            note(name, Skip::gap(GapKind::KeySettings, reason), seed.key, Some(&seed.region));
        }

        for (root_stack, name, at, skip) in skips {
            self.catalog.skip(&root_stack, &name, at, skip);
        }
        self.catalog.warnings.append(&mut warnings);
    }
}

/// Returns whether `candidate` is a multi-Region key that could take the place of the `assumed` one.
fn could_be_primary(candidate: &KeySeed, assumed: &KeySeed) -> bool {
    !candidate.is_assumed
        && candidate.key.id.is_multi_region()
        && (candidate.key.account, &candidate.region) == (assumed.key.account, &assumed.region)
        && !assumed.replicas.keys().any(|region| candidate.replicas.contains_key(region))
}
