//! Parses the lines of a transcript (a golden file of commands and their results) that are commands of the state
//! machine.
//!
//! A line such as `CreateAlias name K7 as=2` has a command name, positional words and `name=value` options.
//! `line.key(1)` parses the positional word at index 1 as a key, and `material(n)` is test key material number `n`.

use keyrum_state::command;

use super::*;

/// Parses a line as a command, except for the domain key and custom key store commands.
pub(super) fn parse_command(line: &Line<'_>, state: &State) -> Command {
    match line.name {
        "CreateKey" => Command::CreateKey(command::CreateKey {
            key: line.key(0).id,
            spec: line.spec(),
            usage: line.usage(),
            origin: line.origin(),
            description: line.option("description").unwrap_or_default().to_owned(),
            policy: line.policy(),
            bypass_lockout_check: line.words.contains(&"bypass"),
            tags: line.tags(),
            // A key with an explicit origin gets material only if the line has the word `imported`.
            material: (line.option("origin").is_none() || line.words.contains(&"imported")).then(|| material(1)),
        }),
        "EnableKey" => Command::EnableKey(command::EnableKey { key: line.key(0) }),
        "DisableKey" => Command::DisableKey(command::DisableKey { key: line.key(0) }),
        "ScheduleKeyDeletion" => Command::ScheduleKeyDeletion(command::ScheduleKeyDeletion {
            key: line.key(0),
            wait: line
                .option("days")
                .map_or(WaitingDays::DEFAULT, |days| WaitingDays::new(days.parse().unwrap()).unwrap()),
        }),
        "CancelKeyDeletion" => Command::CancelKeyDeletion(command::CancelKeyDeletion { key: line.key(0) }),
        "UpdateKeyDescription" => Command::UpdateKeyDescription(command::UpdateKeyDescription {
            key: line.key(0),
            description: line.option("description").unwrap().to_owned(),
        }),
        "CreateAlias" => Command::CreateAlias(command::CreateAlias { alias: line.alias(0), target: line.key(1) }),
        "UpdateAlias" => Command::UpdateAlias(command::UpdateAlias { alias: line.alias(0), target: line.key(1) }),
        "DeleteAlias" => Command::DeleteAlias(command::DeleteAlias { alias: line.alias(0) }),
        "TagResource" => Command::TagResource(command::TagResource { key: line.key(0), tags: line.tags() }),
        "UntagResource" => Command::UntagResource(command::UntagResource {
            key: line.key(0),
            tag_keys: line.words[1..].iter().map(|&name| name.to_owned()).collect(),
        }),
        "PutKeyPolicy" => Command::PutKeyPolicy(command::PutKeyPolicy {
            key: line.key(0),
            policy: line.policy().unwrap(),
            bypass_lockout_check: line.words.contains(&"bypass"),
        }),
        "Tick" => Command::Tick(command::Tick),
        "AdvanceClock" => {
            let by_seconds: u64 = line.option("by").unwrap().parse().unwrap();
            Command::AdvanceClock(command::AdvanceClock { by_ms: by_seconds * 1000 })
        }
        "ConfirmClock" => Command::ConfirmClock(command::ConfirmClock {
            clocks: line
                .words
                .iter()
                .map(|word| {
                    let (node, clock) = word.split_once(':').unwrap();
                    (node.parse().unwrap(), parse_seconds(clock))
                })
                .collect(),
            voters: line.option("voters").unwrap().parse().unwrap(),
        }),
        "RaiseFeatureLevel" => Command::RaiseFeatureLevel(command::RaiseFeatureLevel {
            level: line.option("level").unwrap().parse().unwrap(),
        }),
        "EnableKeyRotation" => Command::EnableKeyRotation(command::EnableKeyRotation {
            key: line.key(0),
            period: line.option("period").map(|days| RotationDays::new(days.parse().unwrap()).unwrap()),
        }),
        "DisableKeyRotation" => Command::DisableKeyRotation(command::DisableKeyRotation { key: line.key(0) }),
        "RotateKeyOnDemand" => rotation(line).into(),
        "StartHeldRotation" => Command::StartHeldRotation(command::StartHeldRotation { rotation: rotation(line) }),
        // The rotation is listed twice, and must still complete only once.
        "CompleteRotations" => Command::CompleteRotations(command::CompleteRotations {
            rotations: vec![(line.key(0), rotation(line).material.id); 2],
        }),
        "RecordStackResources" => {
            let key = line.key(0);
            let arn = keyrum_types::key_arn(state.region(), key.account, key.id);
            let resource = keyrum_state::StackResource { arn: arn.clone(), ..Default::default() };
            let changes = vec![(arn, (!line.words.contains(&"forget")).then_some(resource))];
            command::RecordStackResources { changes }.into()
        }
        "SeedKeySettings" => seed_key_settings(line).into(),
        "RotateKeys" => Command::RotateKeys(command::RotateKeys {
            rotations: line.words.iter().map(|word| due_rotation(word, state)).collect(),
        }),
        "ReplicateKey" => Command::ReplicateKey(command::ReplicateKey {
            key: line.key(0),
            region: line.target_region(),
            description: line.option("description").unwrap_or_default().to_owned(),
            policy: line.policy(),
            bypass_lockout_check: line.words.contains(&"bypass"),
            tags: line.tags(),
        }),
        "UpdatePrimaryRegion" => {
            Command::UpdatePrimaryRegion(command::UpdatePrimaryRegion { key: line.key(0), to: line.target_region() })
        }
        "RecordKeyUses" => Command::RecordKeyUses(command::RecordKeyUses {
            uses: line.words.iter().map(|word| key_use(word)).collect(),
        }),
        "ImportKeyMaterial" => Command::ImportKeyMaterial(command::ImportKeyMaterial {
            key: line.key(0),
            material: material(line.option("material").unwrap().parse().unwrap()),
            terms: ImportTerms {
                import_type: line.words.iter().find_map(|word| match *word {
                    "new" => Some(ImportType::New),
                    "existing" => Some(ImportType::Existing),
                    _ => None,
                }),
                material_id: line.material_id(),
                expires: line.option("expires").map(parse_seconds),
                description: line.option("description").map(str::to_owned),
            },
        }),
        "DeleteImportedKeyMaterial" => Command::DeleteImportedKeyMaterial(command::DeleteImportedKeyMaterial {
            key: line.key(0),
            material: line.material_id(),
        }),
        "CreateManagedKey" => Command::CreateManagedKey(command::CreateManagedKey {
            alias: line.alias(0),
            key: line.key(1).id,
            description: "Default key".to_owned(),
            policy: "policy".to_owned(),
            material: material(1),
        }),
        "SeedKey" => Command::SeedKey(command::SeedKey {
            key: line.key(0),
            spec: line.spec(),
            usage: line.usage(),
            origin: line.origin(),
            description: String::new(),
            policy: line.policy(),
            tags: line.tags(),
            materials: {
                let numbers = line.option("materials").unwrap_or_default().split(',');
                let numbers = numbers.filter(|number| !number.is_empty());
                numbers.map(|number| material(number.parse().unwrap())).collect()
            },
            rotation: line
                .option("next")
                .map(|next| AutomaticRotation { period: RotationDays::DEFAULT, next: parse_seconds(next) }),
        }),
        "CreateGrant" => Command::CreateGrant(command::CreateGrant {
            key: line.key(0),
            grant: line.grant(1),
            terms: GrantTerms {
                name: line.option("name").map(str::to_owned),
                grantee: line.principal("to").unwrap(),
                retiring: line.principal("retiring"),
                operations: {
                    let names = line.option("allows").unwrap_or("Encrypt").split(',');
                    let parse_operation = |name| GrantOperation::from_name(name).unwrap();
                    names.map(parse_operation).collect()
                },
                constraints: GrantConstraints {
                    context_equals: line.context("equals"),
                    context_subset: line.context("subset"),
                    source_arn: line.option("source").map(str::to_owned),
                },
            },
        }),
        "RetireGrant" => Command::RetireGrant(command::RetireGrant { key: line.key(0), grant: line.grant(1) }),
        "RevokeGrant" => Command::RevokeGrant(command::RevokeGrant { key: line.key(0), grant: line.grant(1) }),
        "PutIdentity" => {
            let option = |name: &str| line.option(name).map(str::to_owned);
            Command::PutIdentity(command::PutIdentity {
                identity: identities::parse_identity(&line.words, &option, line.tags()),
                expected: line.option("expect").map(|text| text.parse().unwrap()),
            })
        }
        "ChangeIdentities" => {
            let option = |name: &str| line.option(name).map(str::to_owned);
            let put = Some(identities::parse_identity(&line.words, &option, line.tags()));
            Command::ChangeIdentities(command::ChangeIdentities { based_on: Vec::new(), delete: None, put })
        }
        "DeleteIdentity" => Command::DeleteIdentity(command::DeleteIdentity {
            name: identities::parse_name(&line.words),
            expected: line.option("expect").map(|text| text.parse().unwrap()),
        }),
        "ShareIdentities" => {
            Command::ShareIdentities(command::ShareIdentities { with: line.words[0].parse().unwrap() })
        }
        "ResumeChannel" => Command::ResumeChannel(command::ResumeChannel {
            with: line.words[0].parse().unwrap(),
            received: line.option("heard").unwrap().parse().unwrap(),
            acknowledged: line.option("told").unwrap().parse().unwrap(),
        }),
        "RemoveRegion" => Command::Recover(command::Recover {
            step: RecoveryStep::RemoveRegion {
                region: line.words[0].parse().unwrap(),
                first: line.option("first").unwrap().parse().unwrap(),
            },
        }),
        "CancelDrain" => Command::Recover(command::Recover { step: RecoveryStep::CancelDrain }),
        "CompleteUpgrade" => {
            Command::Recover(command::Recover { step: RecoveryStep::CompleteUpgrade(line.words[0].parse().unwrap()) })
        }
        "CompleteJoin" => Command::Recover(command::Recover { step: RecoveryStep::CompleteJoin }),
        "RecordLogLoss" => {
            Command::Recover(command::Recover { step: RecoveryStep::RecordLogLoss([line.target_region()].into()) })
        }
        // These two merge or stage one deleted identity from another Region.
        "MergeDeletion" | "StageDeletion" => {
            let from = line.option("from").unwrap().parse().unwrap();
            let versions = vec![keyrum_state::IdentityUpdate {
                name: identities::parse_name(&line.words),
                revision: line.option("revision").unwrap().parse().unwrap(),
                identity: None,
            }];
            let is_first = line.option("part") == Some("1");
            let step = match line.name {
                "MergeDeletion" => RecoveryStep::MergeIdentities { from, versions },
                _ => RecoveryStep::StageIdentities { from, versions, is_first },
            };
            Command::Recover(command::Recover { step })
        }
        // The words are the expected revisions.
        "MergeStaged" => Command::Recover(command::Recover {
            step: RecoveryStep::MergeStagedIdentities {
                from: line.option("from").unwrap().parse().unwrap(),
                checksum: keyrum_state::recovery::revisions_checksum(
                    line.words.iter().map(|word| word.parse().unwrap()),
                ),
            },
        }),
        "MoveIdentities" => Command::Recover(command::Recover {
            step: RecoveryStep::MoveIdentities {
                home: line.target_region(),
                others: line.words.iter().map(|word| word.parse().unwrap()).collect(),
                forget: Vec::new(),
            },
        }),
        // Resends multi-Region keys to another Region.
        "ResendKeys" => Command::ResendKeys(command::ResendKeys {
            to: line.words[0].parse().unwrap(),
            keys: (1..line.words.len()).map(|at| line.key(at)).collect(),
        }),
        // This delivery has no messages. A `carry` line delivers real ones.
        "Deliver" => Command::Deliver(command::Deliver {
            from: line.words[0].parse().unwrap(),
            after: line.option("after").unwrap().parse().unwrap(),
            messages: vec![],
        }),
        "DeferMessages" => Command::DeferMessages(command::DeferMessages {
            to: line.words[0].parse().unwrap(),
            numbers: Vec::from_iter(line.words[1..].iter().map(|word| word.parse::<u64>().unwrap())),
        }),
        "Delivered" => Command::Delivered(command::Delivered {
            to: line.words[0].parse().unwrap(),
            through: line.option("through").unwrap().parse().unwrap(),
        }),
        other => panic!("no such command: {other}"),
    }
}

/// Parses a word such as `K1@1700000000/Encrypt`: a key of account 1, the time of its use, and the operation.
fn key_use(word: &str) -> KeyUse {
    let (key, rest) = word.split_once('@').unwrap();
    let (at, operation) = rest.split_once('/').unwrap();
    KeyUse {
        key: KeyRef { account: account(1), id: parse_key_id(key) },
        last: LastUse {
            at: parse_seconds(at),
            operation: CryptographicOperation::from_name(operation).unwrap(),
            request: [7; 16],
        },
    }
}

/// Parses a word such as `K1@1700000000/m2`: a key of account 1, the due date, and the new material. The date `next`
/// means the key's next rotation date.
fn due_rotation(word: &str, state: &State) -> DueRotation {
    let (key, rest) = word.split_once('@').unwrap();
    let (due, number) = rest.split_once("/m").unwrap();
    let key = KeyRef { account: account(1), id: parse_key_id(key) };
    let next = |key| state.rotation(key)?.automatic.map(|automatic| automatic.next);
    DueRotation {
        key,
        due: match due {
            "next" => next(key).expect("the date `next` is used only for a key with automatic rotation"),
            date => parse_seconds(date),
        },
        material: material(number.parse().unwrap()),
    }
}

fn rotation(line: &Line<'_>) -> command::RotateKeyOnDemand {
    command::RotateKeyOnDemand {
        key: line.key(0),
        material: material(line.option("material").unwrap().parse().unwrap()),
    }
}

fn seed_key_settings(line: &Line<'_>) -> command::SeedKeySettings {
    command::SeedKeySettings {
        policy: line.policy(),
        tags: line.option("tags").map(|_| line.tags().into_iter().collect()),
        rotation: line.option("period").map(|days| RotationDays::new(days.parse().unwrap()).ok()),
        is_enabled: line.option("enabled").map(|text| text.parse().unwrap()),
        aliases: line.option("alias").map(|name| keyrum_types::AliasName::new(name).unwrap()).into_iter().collect(),
        ..command::SeedKeySettings::unchanged(line.key(0), line.words.contains(&"deployed"))
    }
}
