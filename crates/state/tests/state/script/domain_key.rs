//! The domain key's part of the transcript language, in which golden files list commands and their results. This module
//! parses the domain key commands, and prints the key's versions and events.
//!
//! The *domain key* is the versioned root key of a Region. A secret is *sealed* under a version if it is encrypted with
//! that version, and *resealing* replaces it with a ciphertext under another version.

use std::collections::BTreeMap;

use keyrum_state::{
    Command, DomainKeyConfirmation, DomainKeyStage, KeyRef, ResealedSecrets, SecretLocation, State, command,
};
use keyrum_types::{AccountId, Fingerprint, SEALING_FORMAT, SealedMaterial};

/// The length of a sealed secret's header, which is a format byte followed by the 4-byte version.
const HEADER_BYTES: usize = 5;

/// An arbitrary domain key version that no transcript creates.
const UNUSED_VERSION: u32 = 9;

/// Returns a secret as if it were sealed under this domain key version. The result has the header that the `crypto`
/// crate writes, but is not encrypted.
pub(crate) fn sealed_under(version: u32, sealed: &SealedMaterial) -> SealedMaterial {
    // If the secret is already sealed, strip its header.
    let secret = match sealed.domain_key_version() {
        Some(_) => &sealed.0[HEADER_BYTES..],
        None => &sealed.0,
    };
    SealedMaterial([&[SEALING_FORMAT], &version.to_be_bytes()[..], secret].concat().into())
}

/// Seals every secret in a command under this domain key version.
pub(crate) fn seal_under(version: u32, command: &mut Command, caller: AccountId) {
    for (_, sealed) in command.secrets_mut(Some(caller)) {
        *sealed = sealed_under(version, sealed);
    }
}

/// Parses a transcript line as a domain key command. Returns `None` if the line has another command.
///
/// `name` is the line's first word, `words` are its positional words, and `options` are its `name=value` pairs.
/// `key_at` parses the positional word at an index as a KMS key.
pub(crate) fn parse_command(
    name: &str,
    words: &[&str],
    options: &BTreeMap<&str, &str>,
    key_at: impl Fn(usize) -> KeyRef,
    state: &State,
) -> Option<Command> {
    let numeric_option = |name: &str| options[name].parse::<u32>().unwrap();
    let member_nodes = || {
        let nodes = options["members"].split(',').filter(|node| !node.is_empty());
        nodes.map(|node| node.parse().unwrap()).collect()
    };
    // A fingerprint identifies a version's secret, and a test fingerprint is one repeated byte. That byte is 1 for the
    // first version. For other versions it comes from the option `print=`, short for "fingerprint", and defaults to 2.
    let fingerprint_of = |byte: u8| Fingerprint([byte; 8]);
    let fingerprint = || fingerprint_of(options.get("print").map_or(2, |text| text.parse().unwrap()));
    Some(match name {
        "AnnounceDomainKey" => Command::AnnounceDomainKey(command::AnnounceDomainKey {
            version: numeric_option("version"),
            fingerprint: fingerprint(),
            first: fingerprint_of(1),
        }),
        "ConfirmDomainKey" => Command::ConfirmDomainKey(command::ConfirmDomainKey {
            version: numeric_option("version"),
            fingerprint: fingerprint(),
            node: numeric_option("node").into(),
            confirmation: if words.contains(&"unneeded") {
                DomainKeyConfirmation::Unneeded
            } else {
                DomainKeyConfirmation::Held
            },
        }),
        "ActivateDomainKey" => Command::ActivateDomainKey(command::ActivateDomainKey {
            version: numeric_option("version"),
            members: member_nodes(),
        }),
        "AbandonDomainKey" => {
            Command::AbandonDomainKey(command::AbandonDomainKey { version: numeric_option("version") })
        }
        // Reseals the secrets in the named locations: a key such as `K1`, a queued message such as `eu-west-1/3`
        // (message 3 for that Region), or `rest` for every location that is not sealed under the version yet.
        "ResealSecrets" => {
            let version = numeric_option("version");
            let locations: Vec<_> = match words {
                ["rest"] => state.locations_not_sealed_under(version, None).collect(),
                words => (0..words.len())
                    .map(|index| match words[index].split_once('/') {
                        Some((to, message)) => SecretLocation::Outbox(to.parse().unwrap(), message.parse().unwrap()),
                        None => SecretLocation::Key(key_at(index)),
                    })
                    .collect(),
            };
            let replacements_at = |location: &SecretLocation| {
                let secrets = state.secrets_at(location).into_iter();
                // Each replacement is a pair of the old and the new ciphertext. The `stale` option claims a wrong old
                // ciphertext, as a proposer with an outdated view would.
                secrets
                    .map(|(_, sealed)| {
                        if options.contains_key("stale") {
                            (sealed_under(UNUSED_VERSION, &sealed), sealed_under(version, &sealed))
                        } else {
                            (sealed.clone(), sealed_under(version, &sealed))
                        }
                    })
                    .collect()
            };
            let resealed = locations
                .into_iter()
                .map(|location| ResealedSecrets { replacements: replacements_at(&location), location });
            Command::ResealSecrets(command::ResealSecrets { resealed: resealed.collect() })
        }
        "WithdrawDomainKey" => {
            Command::WithdrawDomainKey(command::WithdrawDomainKey { version: numeric_option("version") })
        }
        "DestroyDomainKey" => Command::DestroyDomainKey(command::DestroyDomainKey {
            version: numeric_option("version"),
            members: member_nodes(),
        }),
        _ => return None,
    })
}

/// Returns the output of `show domain-key`: the active version, and then each version's stage, the nodes that have
/// confirmed it, and the number of secrets sealed under it (labeled `sealings=`). A last line reports if all secrets
/// are sealed under the active version.
pub(crate) fn show(state: &State) -> Vec<String> {
    let mut lines = vec![format!("version {} seals", state.active_domain_key_version())];
    lines.extend(state.domain_key_versions().map(|(version, info)| {
        let since = match info.stage {
            DomainKeyStage::Retired { since } => format!(" since {since}"),
            _ => String::new(),
        };
        let (stage, confirmed) = (info.stage.name(), &info.confirmed);
        let secret_count = state.count_sealed_under(version);
        format!("version {version} {stage}{since} confirmed={confirmed:?} sealings={secret_count}")
    }));
    let versions = state.domain_key_versions();
    let total_secret_count: u64 = versions.map(|(v, _)| state.count_sealed_under(v)).sum();
    let active_version = state.active_domain_key_version();
    let mut locations_to_reseal = state.locations_not_sealed_under(active_version, None);
    if total_secret_count > 0 && locations_to_reseal.next().is_none() {
        lines.push("all is sealed under it".to_owned());
    }
    lines
}

/// Formats the locations of a `SecretsResealed` event, with the old and new version of each secret. Version 0 stands
/// for a test secret without a header.
pub(crate) fn resealed_text(resealed: &[ResealedSecrets]) -> String {
    let location = |location: &SecretLocation| match location {
        SecretLocation::Key(key) => key.id.to_string(),
        SecretLocation::Outbox(to, number) => format!("{number} for {to}"),
        SecretLocation::Identity(name) => name.to_string(),
        SecretLocation::StagedIdentity(from, name) => format!("{name}, as received from {from}"),
        SecretLocation::KeyStore(store) => store.id.to_string(),
    };
    let group_text = |group: &ResealedSecrets| {
        let versions = group.replacements.iter().map(|(old, new)| {
            let [old, new] = [old, new].map(|s| s.domain_key_version().unwrap_or(0));
            format!("{old}->{new}")
        });
        let versions: Vec<_> = versions.collect();
        format!("{} [{}]", location(&group.location), versions.join(", "))
    };
    let texts: Vec<_> = resealed.iter().map(group_text).collect();
    texts.join("; ")
}
