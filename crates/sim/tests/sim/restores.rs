//! Tests a script's lines `backup`, `restore` and `reconcile`, and the list of what they lose.

use keyrum_lab::experiment::{Experiment, Status};
use keyrum_sim::record;

use crate::scripts::scripted;

/// Makes one change of most kinds after the backup `$b`.
const CHANGES: &str = "
    old = us-east-1 CreateKey MultiRegion=true
    us-east-1 ReplicateKey KeyId=$old ReplicaRegion=eu-west-1
    grant = us-east-1 CreateGrant KeyId=$old GranteePrincipal=arn:aws:iam::111122223333:root Operations=Encrypt
    us-east-1 CreateUser UserName=ada
    settle
    b = backup
    us-east-1 RotateKeyOnDemand KeyId=$old
    settle
    rotated = us-east-1 Encrypt KeyId=$old Plaintext=rotated
    us-east-1 RevokeGrant KeyId=$old GrantId=$grant
    us-east-1 DeleteUser UserName=ada
    single = us-east-1 CreateKey Description=d
    multi = us-east-1 CreateKey MultiRegion=true Description=d
    us-east-1 ReplicateKey KeyId=$multi ReplicaRegion=eu-west-1
    us-east-1 CreateAlias AliasName=alias/a TargetKeyId=$old
    us-east-1 DisableKey KeyId=$old
    settle";

fn pass(script: &str) -> Experiment {
    let seed = 1;
    scripted(seed, &format!("{CHANGES}\n{script}"), "").pass()
}

/// Returns the recovered or the lost changes of us-east-1 in alphabetical order, with names in place of their IDs.
fn changes(experiment: &Experiment, is_recovered: bool) -> Vec<String> {
    let keys = experiment.script_keys.iter().map(|(name, ids)| (ids[0].as_str(), name.as_str()));
    let others = experiment.script_ids.values().flat_map(|ids| ids.keys()).map(|id| (id.as_str(), "ID"));
    let names = Vec::from_iter(keys.chain(others));

    let losses = experiment.losses["us-east-1"].iter().filter(|loss| loss.is_recovered == is_recovered);
    let named = |change: &String| names.iter().fold(change.clone(), |text, (id, name)| text.replace(id, name));
    let mut changes = Vec::from_iter(losses.map(|loss| named(&loss.change)));
    changes.sort();
    changes
}

/// Catches a loss that is not listed or is listed as recovered, a list that clients contradict, and responses after a
/// restore that count as checked.
#[test]
fn the_result_lists_what_was_lost() {
    let experiment = pass(
        "
        fault kill us-east-1
        eu-west-1 Decrypt CiphertextBlob=$rotated
        restore $b us-east-1
        us-east-1 Decrypt CiphertextBlob=$rotated => rejected
        us-east-1 GetUser UserName=ada
        lost = reconcile us-east-1
        expect $lost = 5
        us-east-1 Decrypt CiphertextBlob=$rotated => Plaintext=rotated
        us-east-1 GetUser UserName=ada => NoSuchEntity
        us-east-1 DescribeKey KeyId=$single => NotFoundException
        us-east-1 DescribeKey KeyId=$multi => MultiRegionKeyType=PRIMARY Description=''
        us-east-1 ListGrants KeyId=$old => Grants.length=1",
    );

    let lost = [
        "alias/a",
        "key $single",
        "the description of key $multi",
        "the revocation of a grant (ID) of key $old",
        "the state of key $old (Disabled)",
    ];
    assert_eq!(changes(&experiment, false), lost);
    let recovered = ["a material version of key $old", "key $multi", "the deletion of user ada"];
    assert_eq!(changes(&experiment, true), recovered);
    assert!(experiment.unchecked["Decrypt"].aspects.contains("after a restore"), "{:?}", experiment.unchecked);
}

/// Catches a cluster that cannot heal because its script omits `reconcile`, and a restore of all Regions that recovers
/// anything.
#[test]
fn a_script_need_not_reconcile() {
    assert_eq!(changes(&pass("restore $b us-east-1"), true).len(), 3);

    let experiment = pass("restore $b\neu-west-1 DescribeKey KeyId=$multi => NotFoundException");
    assert!(changes(&experiment, true).is_empty() && experiment.losses.len() == 2, "{:?}", experiment.losses);
}

/// Catches a restore that hides a violation from before it.
#[test]
fn the_calls_before_a_restore_are_checked() {
    let script = "
        key = us-east-1 CreateKey
        b = backup
        stale = node us-east-1/follower
        fault cut $stale
        us-east-1/leader DisableKey KeyId=$key
        $stale reads=local DescribeKey KeyId=$key => KeyState=Enabled
        fault heal
        restore $b us-east-1";
    let seed = 1;
    let (verdict, _) = record(scripted(seed, script, "[[expect]]\nchecker = 'stale-reads'\nverdict = 'true'"));
    assert!(verdict.status == Status::Failed && verdict.findings[0].check == "stale-reads", "{verdict}");
}
