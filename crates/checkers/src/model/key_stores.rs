//! The model of custom key stores. Each store has a state machine for its connection, and a register for each setting.

use keyrum_types::Operation::{self, *};
use serde_json::Value;

use super::super::spec::{Effect, Precondition, Spec};
use super::ObjectId;
use super::call_fields::{Scope, array_field, is_complete_list, name_in, string_field};
use super::history_index::{HistoryIndex, Key};
use super::translator::Translator;

/// The store has not been created yet.
const ABSENT: u16 = 1;
const DISCONNECTED: u16 = 1 << 1;
const CONNECTING: u16 = 1 << 2;
const CONNECTED: u16 = 1 << 3;
const FAILED: u16 = 1 << 4;
const DISCONNECTING: u16 = 1 << 5;
const DELETED: u16 = 1 << 6;
const NAMES: [&str; 7] = ["none", "DISCONNECTED", "CONNECTING", "CONNECTED", "FAILED", "DISCONNECTING", "none"];
const MISSING: u16 = ABSENT | DELETED;
const EXISTING: u16 = DISCONNECTED | CONNECTING | CONNECTED | FAILED | DISCONNECTING;

const NAME: &str = "CustomKeyStoreName";
const CLUSTER: &str = "CloudHsmClusterId";
const VPC_SERVICE: &str = "VpcEndpointServiceName";
const VPC_OWNER: &str = "VpcEndpointServiceOwner";

/// The member of each plain setting in DescribeCustomKeyStores, and the JSON pointers to it in the requests that
/// write it.
const SETTINGS: [(&str, &[&str]); 6] = [
    (NAME, &["/CustomKeyStoreName", "/NewCustomKeyStoreName"]),
    (CLUSTER, &["/CloudHsmClusterId"]),
    ("Connectivity", &["/XksProxyConnectivity"]),
    ("UriEndpoint", &["/XksProxyUriEndpoint"]),
    ("UriPath", &["/XksProxyUriPath"]),
    ("AccessKeyId", &["/XksProxyAuthenticationCredential/AccessKeyId"]),
];

pub(super) fn spec(index: &HistoryIndex<'_>) -> Spec {
    let mut steps = vec![(CONNECTING, CONNECTED | FAILED), (DISCONNECTING, DISCONNECTED)];
    // A creation with an unknown outcome does not name its store.
    let mut calls = index.experiment.calls.iter();
    if calls.any(|call| call.is(CreateCustomKeyStore) && call.outcome.may_be_applied() && !call.outcome.is_definite()) {
        steps.push((ABSENT, DISCONNECTED));
    }
    Spec::machine(&NAMES, ABSENT | EXISTING, &steps)
}

/// Returns the state with this name, or the empty set if there is none.
fn state_named(name: &str) -> u16 {
    let bit = NAMES.iter().position(|known| *known == name);
    bit.map_or(0, |bit| 1 << bit)
}

impl Translator<'_> {
    /// Returns the ID of the store that the call's request or response names.
    fn named_store(&self) -> Option<String> {
        let mut values = [&self.call.input, self.response].into_iter();
        values.find_map(|value| name_in(value, "CustomKeyStoreId", self.call))
    }

    pub(super) fn write_store(&mut self, operation: Operation) {
        let Some(store) = self.named_store() else {
            return;
        };

        let effect = match operation {
            // Repeating the request returns the existing store.
            CreateCustomKeyStore => Effect::transition(ABSENT, DISCONNECTED).or_stay(EXISTING),
            ConnectCustomKeyStore => Effect::transition(DISCONNECTED, CONNECTING).or_stay(CONNECTING | CONNECTED),
            DisconnectCustomKeyStore => Effect::transition(CONNECTING | CONNECTED | FAILED, DISCONNECTING),
            DeleteCustomKeyStore => {
                self.write(ObjectId::StoreSetting(store.clone(), NAME), None);
                Effect::transition(DISCONNECTED, DELETED)
            }
            _ => Effect::observe(DISCONNECTED | CONNECTED),
        };
        self.add(ObjectId::Store(store.clone()), effect);

        let input = &self.call.input;
        for (member, pointers) in SETTINGS {
            if let Some(value) = pointers.iter().find_map(|pointer| input.pointer(pointer)?.as_str()) {
                self.write(ObjectId::StoreSetting(store.clone(), member), Some(value));
            }
        }

        self.write_vpc_service(store, operation);
    }

    /// Adds the writes of a store's VPC endpoint service. Its owner changes only if the request names one.
    fn write_vpc_service(&mut self, store: String, operation: Operation) {
        let input = &self.call.input;
        let name = string_field(input, "XksProxyVpcEndpointServiceName");
        let owner = string_field(input, "XksProxyVpcEndpointServiceOwner");
        let [name_id, owner_id] = [VPC_SERVICE, VPC_OWNER].map(|member| ObjectId::StoreSetting(store.clone(), member));
        match name {
            Some(name) if !name.is_empty() => {
                self.write(name_id, Some(name));
                if owner.is_some() || operation == CreateCustomKeyStore {
                    self.write(owner_id, self.foreign_owner(owner));
                }
            }
            // An empty name removes the service, and so does a public endpoint.
            _ if name.is_some() || input["XksProxyConnectivity"] == "PUBLIC_ENDPOINT" => {
                self.write(name_id, None);
                self.write(owner_id, None);
            }
            // The effect depends on whether the store has a service.
            _ if owner.is_some() => self.add(owner_id, Effect::UNKNOWN_WRITE),
            _ => {}
        }
    }

    /// Returns the value of the owner's register. It is empty for the caller's own account, which a new service gets by
    /// default, so a request that only names a service never changes it.
    fn foreign_owner<'o>(&self, owner: Option<&'o str>) -> Option<&'o str> {
        owner.filter(|owner| *owner != self.call.account())
    }

    /// Adds the reads of DescribeCustomKeyStores. A complete list also shows that the other known stores are absent.
    pub(super) fn read_stores(&mut self) {
        let (call, index) = (self.call, self.index);
        let is_complete = is_complete_list(call, self.response)
            && call.input["CustomKeyStoreId"].is_null()
            && call.input[NAME].is_null();
        let listed = array_field(self.response, "CustomKeyStores");
        for store in index.stores(Scope::of(call)) {
            let is_store = |entry: &&Value| name_in(entry, "CustomKeyStoreId", call).as_ref() == Some(store);
            let Some(entry) = listed.iter().find(is_store) else {
                if is_complete {
                    self.add(ObjectId::Store(store.clone()), Effect::observe(MISSING));
                }
                continue;
            };
            let state = state_named(string_field(entry, "ConnectionState").unwrap_or_default());
            self.add(ObjectId::Store(store.clone()), Effect::observe(state));
            for member in SETTINGS.map(|(member, _)| member).into_iter().chain([VPC_SERVICE, VPC_OWNER]) {
                let value =
                    string_field(entry, member).or_else(|| string_field(&entry["XksProxyConfiguration"], member));
                let value = if member == VPC_OWNER { self.foreign_owner(value) } else { value };
                self.read(ObjectId::StoreSetting(store.clone(), member), value);
            }
        }
    }

    /// Adds that the store which CreateKey or GenerateRandom names was connected.
    pub(super) fn read_store_of_request(&mut self) {
        if let Some(store) = self.named_store() {
            self.add(ObjectId::Store(store), Effect::observe(CONNECTED));
        }
    }

    /// Adds whether the store of a key was connected, if the key is in one, and the cluster that the key's metadata names.
    pub(super) fn read_store_of_key(&mut self, key: Key<'_>, is_connected: bool) {
        let states = if is_connected { CONNECTED } else { EXISTING & !CONNECTED };
        match &key.facts.store {
            Some(store) => {
                self.add(ObjectId::Store(store.clone()), Effect::observe(states));
                if let Some(cluster) = string_field(&self.response["KeyMetadata"], CLUSTER) {
                    self.read(ObjectId::StoreSetting(store.clone(), CLUSTER), Some(cluster));
                }
            }
            None if is_connected => {}
            None => self.skip("Unavailable"),
        }
    }

    /// Adds the state of a store that an error reports.
    pub(super) fn read_store_error(&mut self, error: &str, message: &str) {
        let (call, index) = (self.call, self.index);
        match (error, self.named_store(), string_field(&call.input, NAME)) {
            ("CustomKeyStoreNotFoundException", Some(store), _) => {
                self.add(ObjectId::Store(store), Effect::observe(MISSING));
            }
            ("CustomKeyStoreNotFoundException", None, Some(name)) => {
                let effect = Effect::Access(Precondition::Not(self.value(Some(name))), None);
                for store in index.stores(Scope::of(call)) {
                    self.add(ObjectId::StoreSetting(store.clone(), NAME), effect.clone());
                }
            }
            ("CustomKeyStoreInvalidStateException", Some(store), _) => {
                let words = message.split([' ', ',', '.']);
                if let Some(state) = words.map(state_named).find(|state| state & EXISTING != 0) {
                    self.add(ObjectId::Store(store), Effect::observe(state));
                }
            }
            _ => {}
        }
    }
}
