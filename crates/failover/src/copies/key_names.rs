//! Finds the loaded key that a consumer names by an ID, an alias or the ARN of either.

use std::collections::HashMap;

use keyrum_state::{KeyRef, State};
use keyrum_types::{AccountId, Arn, Region, key_arn, resource_of};

use crate::consumer::{Key, Mention};
use crate::notes::GapCause;

/// A key in one Region.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct KeyAt {
    pub(crate) region: Region,
    pub(crate) key: KeyRef,
}

impl KeyAt {
    pub(crate) fn arn(&self) -> String {
        key_arn(&self.region, self.key.account, self.key.id)
    }
}

/// The key under which one end keeps data.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum EndKey {
    /// No key of the account, as with SSE-S3.
    None,
    /// The AWS managed key of the end's service, account and Region.
    Managed,
    /// A customer's key that Keyrum has.
    Loaded(KeyAt),
    /// An ID, alias or ARN that no file defines.
    Undefined(String),
    /// The file does not show the key.
    Unknown(GapCause),
}

impl EndKey {
    pub(crate) fn loaded(&self) -> Option<&KeyAt> {
        if let Self::Loaded(key) = self { Some(key) } else { None }
    }

    /// Returns the key's Region, if its name shows one.
    pub(crate) fn region(&self) -> Option<Region> {
        match self {
            Self::Loaded(key) => Some(key.region.clone()),
            Self::Undefined(name) => Arn::parse(name)?.region.parse().ok(),
            Self::None | Self::Managed | Self::Unknown(_) => None,
        }
    }
}

/// A key that has an ID or an alias.
struct Bearer {
    at: KeyAt,
    is_alias: bool,
    is_multi_region: bool,
    is_managed: bool,
}

/// The loaded keys, by the [`Mention::digest_of`] their IDs and aliases.
pub(crate) struct KeyNames(HashMap<String, Vec<Bearer>>);

impl KeyNames {
    pub(crate) fn new(states: &[State]) -> Self {
        let mut names = HashMap::<_, Vec<_>>::new();
        for state in states {
            for key in state.all_keys() {
                let bearer = |is_alias| Bearer {
                    at: KeyAt { region: state.region().clone(), key: key.reference() },
                    is_alias,
                    is_multi_region: key.multi_region.is_some(),
                    is_managed: state.managed_alias(key.reference()).is_some(),
                };
                names.entry(Mention::digest_of(&key.id.to_string())).or_default().push(bearer(false));

                let page_marker = None;
                for (alias, _) in state.aliases_of(key.reference(), page_marker) {
                    names.entry(Mention::digest_of(alias.as_str())).or_default().push(bearer(true));
                }
            }
        }
        Self(names)
    }

    /// Resolves the key of an end in a Region and an account.
    pub(crate) fn resolve(&self, key: &Key, region: Option<&Region>, account: AccountId) -> EndKey {
        let name = match key {
            Key::Unstated | Key::None => return EndKey::None,
            Key::AwsManaged => return EndKey::Managed,
            Key::Unknown(cause) => return EndKey::Unknown(*cause),
            Key::Named(name) => name,
        };

        let place = Arn::parse(name).and_then(|arn| arn.region.parse().ok().zip(arn.account.parse().ok()));
        let bare_name = resource_of(name).unwrap_or(name).trim_start_matches("key/");
        if bare_name.starts_with("alias/aws/")
            && place.as_ref().is_some_and(|it| (Some(&it.0), it.1) == (region, account))
        {
            return EndKey::Managed;
        }

        let mut found = self.find(&Mention { digest: Mention::digest_of(bare_name), place }, region, account);
        // The replica with a bare ID may be in a file that is not loaded.
        if !name.starts_with("arn:") {
            found.retain(|bearer| !bearer.is_multi_region || region.is_none_or(|own| *own == bearer.at.region));
        }

        match found[..] {
            [only] if only.is_managed => EndKey::Managed,
            [only] => EndKey::Loaded(only.at.clone()),
            _ => EndKey::Undefined(name.clone()),
        }
    }

    /// Returns the customers' keys that a text in a consumer may name.
    pub(crate) fn mentioned(&self, mention: &Mention, region: Option<&Region>, account: AccountId) -> Vec<KeyAt> {
        let found = self.find(mention, region, account).into_iter();
        found.filter(|bearer| !bearer.is_managed).map(|bearer| bearer.at.clone()).collect()
    }

    /// Returns the keys with a name. A bare name belongs to the consumer's Region. An ID is unique in the world, so it
    /// names another Region's key if that Region lacks it.
    fn find(&self, mention: &Mention, region: Option<&Region>, account: AccountId) -> Vec<&Bearer> {
        let bearers = self.0.get(&mention.digest).into_iter().flatten();
        if let Some((region, account)) = &mention.place {
            return bearers.filter(|it| it.at.region == *region && it.at.key.account == *account).collect();
        }

        let bearers = bearers.filter(|it| !it.is_alias || it.at.key.account == account);
        let (own, mut others): (Vec<_>, Vec<_>) = bearers.partition(|it| region.is_none_or(|own| *own == it.at.region));
        others.retain(|bearer| !bearer.is_alias);
        if own.is_empty() { others } else { own }
    }
}
