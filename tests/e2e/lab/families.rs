//! Tests multi-Region keys under every kind of change while node processes in all Regions are killed and paused.

use keyrum_lab::experiment::CheckVerdict;

use crate::lab::run::{lossy_text, run_scenario};

/// The script moves one primary back and forth, and the run lasts until the script ends. The workload makes all other
/// kinds of changes, on its own keys. A move that is retried after an unknown outcome may find that its key is no
/// longer the primary.
const SCENARIO: &str = "
title = 'families'
minutes = 60
script = '''
key = us-east-1 CreateKey MultiRegion=true
us-east-1 ReplicateKey KeyId=$key ReplicaRegion=eu-west-1
repeat 80
  within 2m: us-east-1 UpdatePrimaryRegion KeyId=$key PrimaryRegion=eu-west-1 => ok or KMSInvalidStateException message~primary
  within 2m: eu-west-1 DescribeKey KeyId=$key => MultiRegionKeyType=PRIMARY KeyState=Enabled
  within 2m: eu-west-1 UpdatePrimaryRegion KeyId=$key PrimaryRegion=us-east-1 => ok or KMSInvalidStateException message~primary
  within 2m: us-east-1 DescribeKey KeyId=$key => MultiRegionKeyType=PRIMARY KeyState=Enabled
  wait 2s
end
'''
topology = { snapshot_every = 500 }
random = { kinds = ['crash', 'pause', 'time-passes'], per_minute = 10 }
workload = [{ kind = 'families', clients = 20 }]
";

/// Catches a key with two primaries or none, members that disagree, a ciphertext that a usable member cannot decrypt,
/// and a message that is lost or applied twice.
#[test]
#[ignore = "about five minutes: part of make test-long"]
fn families_survive_many_kills_and_pauses() {
    let (output, experiment, _) = run_scenario(SCENARIO, &["--seed", "7"]);
    assert!(output.status.success(), "{}", lossy_text(&output.stdout));
    for checker in ["one-primary", "moves-complete", "families-agree", "channels", "decryptable"] {
        let result = experiment.check_results.iter().find(|result| result.checker == checker);
        assert_eq!(result.map(|result| result.verdict), Some(CheckVerdict::True), "{checker}");
    }
}
