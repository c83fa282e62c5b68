//! Stores a Region's custom key stores, and the links between KMS keys and their backing keys. A *backing key* is the
//! key in the store's HSM or external key manager.

use std::ops::Bound;
use std::sync::Arc;

use keyrum_types::{AccountId, KeyStoreId};
use rpds::RedBlackTreeMapSync as Map;

use crate::data::key::KeyRef;
use crate::data::key_store::{BackingKeyLink, KeyStore, KeyStoreRef};

/// All custom key stores of a Region and their keys, with their indexes.
#[derive(Clone)]
pub(crate) struct KeyStores {
    stores: Map<KeyStoreRef, Arc<KeyStore>>,
    keys: Map<KeyRef, Arc<BackingKeyLink>>,
    /// The KMS keys, by store and by the name of the backing key in that store.
    by_backing_name: Map<(KeyStoreRef, String), KeyRef>,
    awaiting_destruction: Map<KeyRef, ()>,
}

impl KeyStores {
    pub(crate) fn new() -> Self {
        Self {
            stores: Map::new_sync(),
            keys: Map::new_sync(),
            by_backing_name: Map::new_sync(),
            awaiting_destruction: Map::new_sync(),
        }
    }

    pub(crate) fn stores(&self) -> impl Iterator<Item = &Arc<KeyStore>> {
        self.stores.values()
    }

    pub(crate) fn keys(&self) -> impl Iterator<Item = (KeyRef, &Arc<BackingKeyLink>)> {
        self.keys.iter().map(|(key, link)| (*key, link))
    }

    pub(crate) fn store(&self, store: KeyStoreRef) -> Option<&Arc<KeyStore>> {
        self.stores.get(&store)
    }

    /// Returns an account's stores in ID order, starting after `after`.
    pub(crate) fn in_account(
        &self,
        account: AccountId,
        after: Option<KeyStoreId>,
    ) -> impl Iterator<Item = &Arc<KeyStore>> {
        let start = match after {
            Some(id) => Bound::Excluded(KeyStoreRef { account, id }),
            None => Bound::Included(KeyStoreRef { account, id: KeyStoreId::new([0; 9]) }),
        };
        let range = self.stores.range((start, Bound::Unbounded));
        range.map(|(_, store)| store).take_while(move |store| store.account == account)
    }

    pub(crate) fn key(&self, key: KeyRef) -> Option<&Arc<BackingKeyLink>> {
        self.keys.get(&key)
    }

    /// Returns the KMS key that uses the backing key `name` in a store.
    pub(crate) fn by_backing_name(&self, store: KeyStoreRef, name: &str) -> Option<KeyRef> {
        self.by_backing_name.get(&(store, name.to_owned())).copied()
    }

    pub(crate) fn has_keys(&self, store: KeyStoreRef) -> bool {
        let first = self.by_backing_name.range((store, String::new())..).next();
        first.is_some_and(|((key_store, _), _)| *key_store == store)
    }

    /// Returns the deleted KMS keys whose HSM keys still have to be destroyed.
    pub(crate) fn awaiting_destruction(&self) -> impl Iterator<Item = (KeyRef, &Arc<BackingKeyLink>)> {
        let keys = self.awaiting_destruction.keys();
        keys.filter_map(|key| Some((*key, self.keys.get(key)?)))
    }

    /// Inserts a store, and returns the previous one with the same account and ID, if any.
    pub(crate) fn put_store(&mut self, store: &Arc<KeyStore>) -> Option<Arc<KeyStore>> {
        let name = store.reference();
        let previous = self.stores.get(&name).cloned();
        self.stores.insert_mut(name, Arc::clone(store));
        previous
    }

    pub(crate) fn remove_store(&mut self, store: KeyStoreRef) -> Option<Arc<KeyStore>> {
        let previous = self.stores.get(&store).cloned();
        self.stores.remove_mut(&store);
        previous
    }

    /// Inserts the link from a KMS key to its backing key, and returns the previous link, if any.
    pub(crate) fn put_key(&mut self, key: KeyRef, link: &Arc<BackingKeyLink>) -> Option<Arc<BackingKeyLink>> {
        let previous = self.remove_key(key);
        self.by_backing_name.insert_mut(backing_name(key, link), key);
        if link.awaits_destruction {
            self.awaiting_destruction.insert_mut(key, ());
        }
        self.keys.insert_mut(key, Arc::clone(link));
        previous
    }

    pub(crate) fn remove_key(&mut self, key: KeyRef) -> Option<Arc<BackingKeyLink>> {
        let previous = self.keys.get(&key).cloned()?;
        self.by_backing_name.remove_mut(&backing_name(key, &previous));
        self.awaiting_destruction.remove_mut(&key);
        self.keys.remove_mut(&key);
        Some(previous)
    }
}

/// Returns a key's entry in the `by_backing_name` index.
fn backing_name(key: KeyRef, link: &BackingKeyLink) -> (KeyStoreRef, String) {
    let store = KeyStoreRef { account: key.account, id: link.store };
    (store, link.name.clone())
}
