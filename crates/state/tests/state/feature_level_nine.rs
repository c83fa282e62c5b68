//! Tests the rules that feature level 9 (`Feature::Organizations`) changes, and that logs from level 8
//! (`Feature::ChannelResumption`) still replay as before. The feature level is the replicated version number of the
//! state machine's rules.

use keyrum_authz::MalformedPolicy;
use keyrum_state::codec::{decode_proposal, encode_proposal};
use keyrum_state::{
    Account, Caller, Command, Feature, GrantPrincipal, GrantTerms, Identity, KeyRef, NoConditions, Outcome, Proposal,
    Refusal, RequestId, State, apply_command, command, permit_key,
};
use keyrum_types::{GrantOperation, KeySpec, KeyUsage, Origin, UnixMillis};

use crate::script::{account, caller, grant_id, key_id, material};

fn raise_level(state: &mut State, level: u32) {
    run(state, None, &Command::RaiseFeatureLevel(command::RaiseFeatureLevel { level })).unwrap();
}

/// Returns the state of a new Region at feature level 8.
fn state_at_level_eight(region: &str) -> State {
    let mut state = State::new(region.parse().unwrap());
    raise_level(&mut state, Feature::ChannelResumption.level());
    state
}

fn run(state: &mut State, caller: Option<&Caller>, command: &Command) -> Outcome {
    apply_command(state, caller, UnixMillis(0), command)
}

fn key(number: u64) -> KeyRef {
    let is_multi_region = false;
    KeyRef { account: account(1), id: key_id(number, is_multi_region) }
}

/// Returns a CreateKey for the key `number` of account 1. Its policy allows the root user everything on `resource`,
/// and then has `statements`, which must be empty or start with a comma.
fn create_key(number: u64, resource: &str, statements: &str) -> Command {
    let root = format!(
        r#"{{"Effect":"Allow","Principal":{{"AWS":"{}"}},"Action":"kms:*","Resource":"{resource}"}}"#,
        caller(1).arn
    );
    Command::CreateKey(command::CreateKey {
        key: key(number).id,
        spec: KeySpec::SymmetricDefault,
        usage: KeyUsage::EncryptDecrypt,
        origin: Origin::AwsKms,
        description: String::new(),
        policy: Some(format!(r#"{{"Version":"2012-10-17","Statement":[{root}{statements}]}}"#)),
        bypass_lockout_check: false,
        tags: Vec::new(),
        material: Some(material(number)),
    })
}

/// Catches a logged CreateKey that no longer replays, a stored policy that stops working, and a new policy whose Deny
/// would never apply.
#[test]
fn key_policies_cannot_test_tags_or_aliases_from_level_nine() {
    for name in ["aws:ResourceTag/env", "KMS:ResourceTag/env", "kms:ResourceAliases"] {
        let deny_statement = format!(
            r#",{{"Effect":"Deny","Principal":"*","Action":"kms:Encrypt","Resource":"*",
                 "Condition":{{"StringLike":{{"{name}":"prod"}}}}}}"#
        );
        let (mut state, root) = (state_at_level_eight("us-east-1"), caller(1));
        // Level 8 accepts the policy, and the key keeps working after the upgrade.
        run(&mut state, Some(&root), &create_key(1, "*", &deny_statement)).unwrap();
        raise_level(&mut state, Feature::Organizations.level());
        permit_key(&state, &root, key(1), "Encrypt", &NoConditions).unwrap();
        // Level 9 rejects the same policy for a new key.
        let rejected = Err(Refusal::MalformedPolicy(MalformedPolicy::IdentityOnlyCondition));
        assert_eq!(run(&mut state, Some(&root), &create_key(2, "*", &deny_statement)), rejected, "{name}");
    }
}

/// Catches a key that is lost in a replay, or locked out by the upgrade, in a Region whose ARN partition level 9
/// corrects.
#[test]
fn policies_and_grants_move_to_the_correct_partition() {
    // At level 8, this Region is wrongly in the partition `aws`. Create a key in account 1, with a grant to account 2.
    let (mut state, root_in_old_partition) = (state_at_level_eight("eu-isoe-west-1"), caller(1));
    let arns = "arn:aws:kms:eu-isoe-west-1:*:key/*";
    run(&mut state, Some(&root_in_old_partition), &create_key(1, arns, "")).unwrap();
    let terms = GrantTerms {
        name: None,
        grantee: GrantPrincipal::Aws(caller(2).arn),
        retiring: None,
        operations: vec![GrantOperation::Decrypt],
        constraints: Default::default(),
    };
    let grant = Command::CreateGrant(command::CreateGrant { key: key(1), grant: grant_id(1), terms });
    run(&mut state, Some(&root_in_old_partition), &grant).unwrap();
    raise_level(&mut state, Feature::Organizations.level());
    assert_eq!(state.digest(), state.recompute_digest());
    // In the corrected partition, the policy still allows account 1, and the grant still allows account 2.
    for (number, action) in [(1, "PutKeyPolicy"), (2, "Decrypt")] {
        let root = Caller::root(state.region(), account(number));
        assert!(root.arn.starts_with("arn:aws-iso-e:"));
        permit_key(&state, &root, key(1), action, &NoConditions).unwrap();
    }
}

/// Catches an organization that is lost in the log, or logged before every node can decode it.
#[test]
fn an_organization_needs_level_nine_and_survives_encoding() {
    let put = |organization: &str| {
        Command::PutIdentity(command::PutIdentity {
            identity: Identity::Account(Account {
                account: account(1),
                alias: None,
                access_keys: Vec::new(),
                created: UnixMillis(0),
                organization: Some(organization.to_owned()),
            }),
            expected: None,
        })
    };
    let mut state = state_at_level_eight("us-east-1");
    let too_low = Err(Refusal::FeatureLevelTooLow { needed: Feature::Organizations.level() });
    assert_eq!(run(&mut state, None, &put("o-a1b2c3d4e5")), too_low);
    raise_level(&mut state, Feature::Organizations.level());
    for path in ["o-a1b2c3d4e5", "o-a1b2c3d4e5/r-ab12/ou-ab12-11111111/"] {
        let proposal = Proposal {
            request: RequestId { node: 1, boot: 1, sequence: 1 },
            caller: None,
            now: UnixMillis(0),
            command: put(path),
        };
        assert_eq!(decode_proposal(&encode_proposal(&proposal)).unwrap(), proposal);
        run(&mut state, None, &proposal.command).unwrap();
    }
    // Malformed organization paths are rejected.
    for path in ["", "acme", "o-", "o-a1/ou-b2", "o-a1//"] {
        assert!(run(&mut state, None, &put(path)).is_err(), "{path}");
    }
}
