//! Tests a script's lines `backup`, `restore` and `reconcile` on real processes.

use keyrum_lab::experiment::Experiment;

use crate::lab::run::{lossy_text, run_scenario};

/// Makes changes after the backup `$b`, of which the other Region learns only two.
const CHANGES: &str = "
    old = us-east-1 CreateKey
    us-east-1 CreateUser UserName=ada
    b = backup
    us-east-1 DisableKey KeyId=$old
    us-east-1 DeleteUser UserName=ada
    single = us-east-1 CreateKey
    multi = us-east-1 CreateKey MultiRegion=true
    us-east-1 ReplicateKey KeyId=$multi ReplicaRegion=eu-west-1
    data = us-east-1 Encrypt KeyId=$multi Plaintext=hello
    settle";

/// Runs these lines after the changes, and returns the output and the experiment of the run, which must pass.
fn pass(nodes: u64, lines: &str) -> (String, Experiment) {
    let scenario =
        format!("title = 't'\nscript = '''{CHANGES}\n{lines}\n'''\n[topology]\nregions = 2\nnodes = {nodes}");
    let (output, experiment, _) = run_scenario(&scenario, &[]);
    assert!(output.status.success(), "{output:?}");
    (super::unwrapped(&lossy_text(&output.stdout)), experiment)
}

/// Returns the kinds of the changes that us-east-1 has recovered, or has lost for good.
fn kinds(experiment: &Experiment, is_recovered: bool) -> Vec<&str> {
    let losses = experiment.losses["us-east-1"].iter().filter(|loss| loss.is_recovered == is_recovered);
    let mut kinds = Vec::from_iter(losses.map(|loss| loss.kind.as_str()));
    kinds.sort_unstable();
    kinds
}

/// Catches a lost Region that does not start from its backup, a kill that outlasts the restore, and a list of losses
/// that the clients contradict.
#[test]
fn a_lost_region_is_restored_and_reconciled() {
    let lines = "
        fault kill us-east-1
        eu-west-1 Decrypt CiphertextBlob=$data
        restore $b us-east-1
        us-east-1 DescribeKey KeyId=$multi => NotFoundException
        lost = reconcile us-east-1
        expect $lost = 2
        us-east-1 Decrypt CiphertextBlob=$data => Plaintext=hello
        us-east-1 GetUser UserName=ada => NoSuchEntity
        us-east-1 DescribeKey KeyId=$old => KeyState=Enabled
        us-east-1 DescribeKey KeyId=$single => NotFoundException";
    let (stdout, experiment) = pass(3, lines);

    assert_eq!(kinds(&experiment, false), ["key settings", "keys"]);
    assert_eq!(kinds(&experiment, true), ["identities", "keys"]);
    assert!(stdout.contains("us-east-1 lost keys") && stdout.contains("key $single"), "{stdout}");
    assert!(experiment.faults[0].until_us < Some(experiment.load_until_us), "{:?}", experiment.faults);
}

/// Catches a cluster that cannot heal because its script omits `reconcile`, and a restore of all Regions that recovers
/// anything.
#[test]
fn a_script_need_not_reconcile() {
    let (_, experiment) = pass(1, "restore $b us-east-1");
    assert_eq!(kinds(&experiment, true), ["identities", "keys"]);

    let (_, experiment) = pass(1, "restore $b\neu-west-1 DescribeKey KeyId=$multi => NotFoundException");
    assert!(kinds(&experiment, true).is_empty() && experiment.losses.len() == 2, "{:?}", experiment.losses);
}
