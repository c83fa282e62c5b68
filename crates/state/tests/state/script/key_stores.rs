//! The custom key stores' part of the transcript language, in which golden files list commands and their results. Also
//! generates random key store commands.
//!
//! A store is written as `S7`. Its backend is an XKS proxy (`at=HOST/PATH`) or a CloudHSM cluster (`cluster=NAME`). The
//! store's name and its cluster ID default to the word for the store, such as `S7`. A proxy is reached through a VPC
//! endpoint service if `vpc=NAME` is given, and otherwise through a public endpoint.
//!
//! Four commands are not named after API operations. `CreateKeyInStore` is CreateKey in a custom key store,
//! `UpdateVpcService` is UpdateCustomKeyStore with either `vpc=NAME` or `owner=ACCOUNT`,
//! `FinishKeyStoreAttempt` records the result of an attempt to connect or disconnect, and `FinishBackingKeyCleanup`
//! records whether the HSM keys of deleted KMS keys were destroyed.

use std::collections::BTreeMap;

use keyrum_state::{
    CloudHsmBackend, Command, Event, Feature, KeyRef, KeyStore, KeyStoreBackend, KeyStoreChanges, KeyStoreRef, State,
    VpcService, XksProxyBackend, command,
};
use keyrum_types::{AccountId, ConnectionError, KeyStoreId, Origin, SealedMaterial, XksProxyConnectivity};

use crate::script::{account, material};

pub(crate) fn store_id(number: u8) -> KeyStoreId {
    KeyStoreId::new([0, 0, 0, 0, 0, 0, 0, 0, number])
}

fn secret(text: &str) -> SealedMaterial {
    SealedMaterial(text.as_bytes().into())
}

fn vpc_service(name: &str) -> VpcService {
    VpcService { name: name.to_owned(), owner: "000000000001".to_owned() }
}

fn cluster_backend(id: &str) -> KeyStoreBackend {
    KeyStoreBackend::Cluster(CloudHsmBackend {
        id: id.to_owned(),
        trust_anchor: "anchor".to_owned(),
        password: secret("first"),
        next_password: None,
    })
}

fn proxy_backend(address: &str, vpc: Option<&str>) -> KeyStoreBackend {
    let (host, path) = address.split_once('/').unwrap();
    KeyStoreBackend::Proxy(XksProxyBackend {
        connectivity: match vpc {
            Some(_) => XksProxyConnectivity::VpcEndpointService,
            None => XksProxyConnectivity::PublicEndpoint,
        },
        endpoint: format!("https://{host}"),
        path: format!("/{path}"),
        access_key_id: "ID".to_owned(),
        secret: secret("secret"),
        vpc_service: vpc.map(vpc_service),
    })
}

/// Parses a transcript line as a custom key store command. Returns `None` if the line has another command. `key_at`
/// parses the positional word at an index as a KMS key.
pub(crate) fn parse_command(
    name: &str,
    words: &[&str],
    options: &BTreeMap<&str, &str>,
    key_at: impl Fn(usize) -> KeyRef,
    caller: AccountId,
) -> Option<Command> {
    let option = |name: &str| options.get(name).copied();
    let owned_option = |name: &str| option(name).map(str::to_owned);
    let parse_store_id = |text: &str| store_id(text[1..].parse().unwrap());
    let store = || parse_store_id(words[0]);
    let update = || command::UpdateCustomKeyStore {
        store: store(),
        changes: KeyStoreChanges {
            name: owned_option("name"),
            password: option("password").map(secret),
            cluster: owned_option("cluster"),
            connectivity: match words.get(1) {
                Some(&"public") => Some(XksProxyConnectivity::PublicEndpoint),
                Some(&"private") => Some(XksProxyConnectivity::VpcEndpointService),
                _ => None,
            },
            endpoint: option("host").map(|host| format!("https://{host}")),
            path: owned_option("path"),
            credential: option("secret").map(|text| ("NEW".to_owned(), secret(text))),
            vpc_service: option("vpc").map(vpc_service),
        },
    };
    Some(match name {
        "CreateCustomKeyStore" => Command::CreateCustomKeyStore(command::CreateCustomKeyStore {
            store: store(),
            name: owned_option("name").unwrap_or_else(|| words[0].to_owned()),
            backend: match option("at") {
                None => cluster_backend(option("cluster").unwrap_or(words[0])),
                Some(address) => {
                    let mut backend = proxy_backend(address, option("vpc"));
                    // The word `public` selects a public endpoint even if a VPC endpoint service is given.
                    if words.contains(&"public")
                        && let KeyStoreBackend::Proxy(proxy) = &mut backend
                    {
                        proxy.connectivity = XksProxyConnectivity::PublicEndpoint;
                    }
                    backend
                }
            },
        }),
        "UpdateCustomKeyStore" => update().into(),
        "UpdateVpcService" => {
            let mut update = update();
            let name = update.changes.vpc_service.take().map(|service| service.name);
            command::UpdateVpcService { update, name, owner: owned_option("owner") }.into()
        }
        "DeleteCustomKeyStore" => Command::DeleteCustomKeyStore(command::DeleteCustomKeyStore { store: store() }),
        "ConnectCustomKeyStore" => Command::ConnectCustomKeyStore(command::ConnectCustomKeyStore {
            store: store(),
            next_password: option("next").map(secret),
        }),
        "DisconnectCustomKeyStore" => {
            Command::DisconnectCustomKeyStore(command::DisconnectCustomKeyStore { store: store() })
        }
        "FinishKeyStoreAttempt" => Command::FinishKeyStoreAttempt(command::FinishKeyStoreAttempt {
            store: KeyStoreRef { account: caller, id: store() },
            attempt: option("attempt").unwrap().parse().unwrap(),
            failure: option("failure").map(|name| ConnectionError::from_name(name).unwrap()),
        }),
        "CreateKeyInStore" => Command::CreateKeyInStore(command::CreateKeyInStore {
            key: key_at(0).id,
            origin: match option("external") {
                Some(_) => Origin::ExternalKeyStore,
                None => Origin::AwsCloudhsm,
            },
            description: String::new(),
            policy: None,
            bypass_lockout_check: false,
            tags: Vec::new(),
            material: material(1),
            store: parse_store_id(option("store").unwrap()),
            external: owned_option("external"),
        }),
        "FinishBackingKeyCleanup" => {
            let was_destroyed = !words.contains(&"failed");
            Command::FinishBackingKeyCleanup(command::FinishBackingKeyCleanup {
                ended: vec![(key_at(0), was_destroyed)],
            })
        }
        _ => return None,
    })
}

fn store_text(store: &KeyStore) -> String {
    let state = store.connection.state();
    let mut text = format!("{} {:?} {state}", store.id, store.name);
    if let keyrum_state::KeyStoreConnection::Failed(reason) = store.connection {
        text += &format!(" {reason}");
    }
    text += &format!(" attempt={}", store.attempt);
    // Drop the binary header that a domain key version adds to a secret.
    let secret = |sealed: &SealedMaterial| -> String {
        let text = sealed.0.iter().map(|byte| char::from(*byte));
        text.filter(char::is_ascii_alphanumeric).collect()
    };
    match &store.backend {
        KeyStoreBackend::Cluster(cluster) => {
            text += &format!(" {} password={}", cluster.id, secret(&cluster.password));
            if let Some(next) = &cluster.next_password {
                text += &format!(" next={}", secret(next));
            }
        }
        KeyStoreBackend::Proxy(proxy) => {
            text += &format!(" {} {}{}", proxy.connectivity, proxy.endpoint, proxy.path);
            text += &format!(" {}:{}", proxy.access_key_id, secret(&proxy.secret));
            if let Some(service) = &proxy.vpc_service {
                text += &format!(" by {}", service.name);
                if service.owner != "000000000001" {
                    text += &format!(" of {}", service.owner);
                }
            }
        }
    }
    text
}

/// Formats the details of a custom key store event. Returns an empty string for any other event.
pub(crate) fn event_text(event: &Event) -> String {
    match event {
        Event::KeyStoreCreated { store }
        | Event::KeyStoreUpdated { store }
        | Event::KeyStoreConnectionChanged { store }
        | Event::KeyStoreDeleted { store } => store_text(store),
        Event::BackingKeyLinked { key, stored, cluster } => {
            let cluster = cluster.as_ref().map(|id| format!(" of {id}"));
            let cluster = cluster.unwrap_or_default();
            format!("{} is {} in {}{cluster}", key.id, stored.name, stored.store)
        }
        Event::BackingKeyCleanupQueued { key } => key.id.to_string(),
        Event::BackingKeyCleanupFinished { key, store, cluster, destroyed } => {
            format!("{} in {store} of {cluster} destroyed={destroyed}", key.id)
        }
        _ => String::new(),
    }
}

/// Returns the output of `show stores` and `show stored K1`, or `None` for any other query. `show stored` prints the
/// key's stored state, the state that callers see, and the number of HSM keys that remain to be destroyed.
pub(crate) fn show(state: &State, words: &[&str], key_at: impl Fn(usize) -> KeyRef) -> Option<Vec<String>> {
    match words {
        ["stores"] => Some(state.key_stores_in_region().map(|store| store_text(store)).collect()),
        ["stored", _] => {
            let found = state.key(key_at(1));
            let key_text = found.map_or("gone".to_owned(), |found| {
                let effective_state = state.effective_state(found);
                format!("{} is {} and shown {effective_state}", found.id, found.state)
            });
            let undestroyed_count = state.backing_keys_to_destroy().count();
            Some(vec![format!("{key_text}, {undestroyed_count} keys of clusters are left over")])
        }
        _ => None,
    }
}

/// The number of kinds of random custom key store commands.
pub(crate) const KINDS: u8 = 10;

/// Returns a random command for one of a few stores, whose names and proxies often collide. `kind` selects the command,
/// and the random bytes `a` and `b` its parameters. `key` is either a new key or one that may exist.
pub(crate) fn random_command(kind: u8, key: KeyRef, a: u8, b: u8) -> Command {
    // The divisors in this function are arbitrary. They keep the sets of values small, and vary the optional fields.
    let store = store_id(a % 4);
    // The owner is usually account 1, and occasionally account 2.
    let owner = account(1 + u64::from(b.is_multiple_of(11)));
    match kind {
        0 => Command::CreateCustomKeyStore(command::CreateCustomKeyStore {
            store,
            name: format!("s{}", b % 6),
            backend: match b % 5 {
                0 | 1 => cluster_backend(&format!("cluster-{}", a % 3)),
                2 => proxy_backend(&format!("h{}/p", a % 3), Some("svc")),
                _ => proxy_backend(&format!("h{}/p{}", a % 2, b % 3), None),
            },
        }),
        1 => Command::UpdateCustomKeyStore(command::UpdateCustomKeyStore {
            store,
            changes: KeyStoreChanges {
                name: (b.is_multiple_of(3)).then(|| format!("s{}", a % 6)),
                password: (b.is_multiple_of(4)).then(|| secret("new")),
                credential: (b % 4 == 1).then(|| ("ID".to_owned(), secret("new"))),
                ..KeyStoreChanges::default()
            },
        }),
        2 => Command::DeleteCustomKeyStore(command::DeleteCustomKeyStore { store }),
        3 | 4 => Command::ConnectCustomKeyStore(command::ConnectCustomKeyStore {
            store,
            next_password: (b.is_multiple_of(2)).then(|| secret(&b.to_string())),
        }),
        5 => Command::DisconnectCustomKeyStore(command::DisconnectCustomKeyStore { store }),
        6 | 7 => Command::FinishKeyStoreAttempt(command::FinishKeyStoreAttempt {
            store: KeyStoreRef { account: owner, id: store },
            attempt: u64::from(b % 6),
            failure: (b % 5 == 4).then_some(ConnectionError::NetworkErrors),
        }),
        8 => Command::FinishBackingKeyCleanup(command::FinishBackingKeyCleanup {
            ended: vec![(key, b.is_multiple_of(2))],
        }),
        _ => Command::CreateKeyInStore(command::CreateKeyInStore {
            key: key.id,
            origin: match b % 2 {
                0 => Origin::ExternalKeyStore,
                _ => Origin::AwsCloudhsm,
            },
            description: String::new(),
            policy: None,
            bypass_lockout_check: false,
            tags: Vec::new(),
            material: material(b.into()),
            store,
            external: (b.is_multiple_of(2)).then(|| format!("x{}", a % 5)),
        }),
    }
}

/// The feature level from which custom key store commands are accepted.
pub(crate) const LEVEL: u32 = Feature::KeyStores.level();
