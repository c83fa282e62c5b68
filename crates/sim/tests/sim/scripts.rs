//! Tests that each script statement behaves as the reference documents, and that a wrong expectation fails the run.

use keyrum_lab::experiment::{Experiment, Status};
use keyrum_sim::{SimOptions, record};

/// Returns the options for a script in two Regions. `tables` is TOML that continues the scenario's `[topology]` table.
/// The script begins at line 3 of the scenario.
pub(crate) fn scripted(seed: u64, script: &str, tables: &str) -> SimOptions {
    let script = script.trim_start_matches('\n');
    SimOptions::scenario(seed, &format!("title = 't'\nscript = '''\n{script}\n'''\n[topology]\nregions = 2\n{tables}"))
}

/// Returns the options for a script with a fixed seed and no further settings.
fn with_script(script: &str) -> SimOptions {
    let seed = 1;
    scripted(seed, script, "")
}

/// Returns how often each result occurred for the first script line that contains `text`.
fn results(experiment: &Experiment, text: &str) -> Vec<(String, u64)> {
    let step = experiment.script.iter().find(|step| step.text.contains(text)).unwrap();
    step.results.clone().into_iter().collect()
}

/// Catches a target, read mode, saved value, fault or inspection that has no effect.
#[test]
fn a_partitioned_follower_serves_a_disabled_key() {
    let script = "
        key = us-east-1 CreateKey MultiRegion=true
        us-east-1 ReplicateKey KeyId=$key ReplicaRegion=eu-west-1
        settle
        blob = eu-west-1 Encrypt KeyId=$key Plaintext=hello EncryptionContext.a=b
        stale = node us-east-1/follower2
        cut = fault cut $stale
        us-east-1 DisableKey KeyId=$key
        inspect lag
        $stale reads=local Decrypt CiphertextBlob=$blob EncryptionContext.a=b => Plaintext=hello
        $stale attempts=1 DescribeKey KeyId=$key => not-executed
        fault heal $cut
        within 5s: $stale reads=local Decrypt CiphertextBlob=$blob EncryptionContext.a=b => DisabledException";
    let options = with_script(script).inspect("lag", |nodes| {
        let leader = nodes.leader("us-east-1");
        assert!(nodes.in_region("us-east-1").any(|node| node.state.digest() != leader.state.digest()));
    });
    let experiment = options.pass();
    assert_eq!(experiment.script.len(), 12);
    // `aGVsbG8` is "hello" in Base64.
    assert!(!serde_json::to_string(&experiment.calls).unwrap().contains("aGVsbG8"), "the history has a plaintext");
}

/// Catches a `within` line that hides what its call returned while it waited, or that shows it on another line too.
#[test]
fn a_wait_shows_its_earlier_results() {
    let script = "
        key = us-east-1 CreateKey
        settle
        stale = node us-east-1/follower
        fault cut $stale --for 300ms
        us-east-1/leader DisableKey KeyId=$key
        within 5s: $stale reads=local Encrypt KeyId=$key Plaintext=hello => DisabledException
        within 5s: $stale reads=local DescribeKey KeyId=$key => KeyState=Disabled";
    let rows = keyrum_lab::script::timeline::timeline(&with_script(script).pass());

    let waits = Vec::from_iter(rows.iter().map(ToString::to_string).filter(|row| row.contains("before that: ")));
    assert!(waits.len() == 1 && waits[0].contains("Encrypt") && waits[0].ends_with(" x ok"), "{rows:#?}");
}

/// Catches an expectation that cannot fail, and a failure that lacks its line, responses, timeline or replay command.
#[test]
fn a_wrong_expectation_fails_with_its_line() {
    let start = "key = us-east-1 CreateKey\nblob = us-east-1 Encrypt KeyId=$key Plaintext=hello";
    // Each row is a script line that must fail, and a part of its error message.
    for (line, fragment) in [
        ("us-east-1 Decrypt CiphertextBlob=$blob => Plaintext=bye", "expected Plaintext=bye, but got Plaintext=hello"),
        ("eu-west-1 DescribeKey KeyId=$key", "expected ok, but got NotFoundException: Key"),
        (
            "eu-west-1 DescribeKey KeyId=$key => NotFoundException message~Alias",
            "expected NotFoundException message~Alias, but got NotFoundException: Key",
        ),
        ("us-east-1 DisableKey KeyId=$key => unavailable or rejected", "but got ok"),
        (
            "within 1s: us-east-1 DescribeKey KeyId=$key => Enabled=false",
            "after 1s, expected Enabled=false, but got Enabled=true",
        ),
        ("expect count key ok > 1", "expected more than 1, but got 1"),
        ("inspect nodes", "6 nodes run"),
    ] {
        let options = with_script(&format!("{start}\n{line}\nus-east-1 ListKeys"));
        let verdict = record(options.inspect("nodes", |nodes| panic!("{} nodes run", nodes.0.len()))).0;
        let printed = verdict.to_string();
        assert_eq!(verdict.status, Status::Failed, "{printed}");
        for fragment in [
            fragment,
            "script: line 5: ",
            "line 3   key = us-east-1 CreateKey  => ok",
            "replay: keyrum lab sim --seed 1",
        ] {
            assert!(printed.contains(fragment), "{fragment:?} is not in {printed}");
        }
        assert!(!printed.contains("ListKeys"), "{printed}");
    }
}

/// Catches clients that do not run concurrently or never stop, and a client's failure that the script overlooks.
#[test]
fn concurrent_clients_race_and_repeat() {
    let script = "
        key = us-east-1 CreateKey
        clients 4
          repeat 3
            alias = us-east-1 CreateAlias AliasName=alias/a-$i TargetKeyId=$key => ok or AlreadyExistsException
          end
          repeat
            us-east-1 TagResource KeyId=$key Tags.0.TagKey=c$client Tags.0.TagValue=$i
          end
        end
        wait 1s
        join
        expect count alias ok = 3
        us-east-1 ListResourceTags KeyId=$key => Tags.length=4 TagKey=c4";
    let experiment = with_script(script).pass();
    assert_eq!(results(&experiment, "CreateAlias"), [("AlreadyExistsException".to_owned(), 9), ("ok".to_owned(), 3)]);
    assert!(results(&experiment, "TagResource")[0].1 > 20);
    // If the script does not allow the error, the clients that lose the race fail the run.
    let strict_script = script.replace(" or AlreadyExistsException", "");
    let (verdict, _) = record(with_script(&strict_script));
    assert!(verdict.findings[0].message.starts_with("line 6: expected ok"), "{verdict}");
}

/// Catches a caller, an import, a clock or a membership change that a script cannot use.
#[test]
fn callers_imports_clocks_and_members() {
    let script = "
        key = us-east-1 CreateKey Origin=EXTERNAL
        p = us-east-1 GetParametersForImport KeyId=$key WrappingAlgorithm=RSAES_OAEP_SHA_256 WrappingKeySpec=RSA_2048
        wrapped = wrap $p 0123456789abcdef0123456789abcdef
        clock advance 2h
        us-east-1 ImportKeyMaterial KeyId=$key ImportToken=$p EncryptedKeyMaterial=$wrapped ValidTo=+1h
        us-east-1 as=arn:aws:iam::111122223333:role/app Encrypt KeyId=$key.Arn Plaintext=x => AccessDeniedException
        us-east-1 CreateGrant KeyId=$key GranteePrincipal=arn:aws:iam::111122223333:role/app Operations=Encrypt
        us-east-1 as=arn:aws:iam::111122223333:role/app Encrypt KeyId=$key.Arn Plaintext=x
        us-east-1 as=111122223333 Encrypt KeyId=$key.Arn Plaintext=x => AccessDeniedException
        fault member-added us-east-1
        clock advance 61m us-east-1
        us-east-1/4 DescribeKey KeyId=$key => KeyState=PendingImport";
    with_script(script).pass();
}

/// Catches a wait for an event that ends too soon or never, and a retry that the history does not show.
#[test]
fn events_and_retries() {
    let script = "
        old = node us-east-1/leader
        fault kill $old
        wait for vote-won us-east-1
        expect us-east-1/leader != $old
        $old attempts=1 ListKeys => not-executed
        fault answer KMSInternalException --region eu-west-1 --after-change --times 1
        eu-west-1 CreateKey
        eu-west-1 ListKeys => Keys.length=2
        fault outage eu-west-1 --kms-only
        eu-west-1 ListKeys => ServiceUnavailable";
    let experiment = with_script(script).pass();
    let refused = &experiment.calls[0];
    assert!(
        refused.end_us < Some(refused.start_us + 100_000),
        "a killed node's machine refuses connections: {refused:?}"
    );
    assert_eq!(experiment.calls.iter().filter(|call| call.is_retry).count(), 3);
}

/// Catches a timeout or a fallback that has no effect or outlasts its line, a fallback with the first Region's ARN, and
/// one that follows a rejection.
#[test]
fn a_call_falls_back_after_its_timeout() {
    let script = "
        key = us-east-1 CreateKey MultiRegion=true
        us-east-1 ReplicateKey KeyId=$key ReplicaRegion=eu-west-1
        settle
        us-east-1 DisableKey KeyId=$key
        us-east-1 fallback=eu-west-1 Encrypt KeyId=$key Plaintext=a => DisabledException
        fault answer slow=1s --region us-east-1
        us-east-1 timeout=200ms attempts=2 fallback=eu-west-1 Encrypt KeyId=$key.Arn Plaintext=a => KeyId~eu-west-1
        us-east-1 timeout=200ms attempts=1 Encrypt KeyId=$key Plaintext=a => unavailable
        us-east-1 Encrypt KeyId=$key Plaintext=a => DisabledException
        fault heal
        expect metric fallback_calls = 1
        expect metric failed_calls = 1";
    with_script(script).pass();
}

/// Catches a workload whose fallback Region lacks its keys, or is never called.
#[test]
fn a_workload_falls_back_to_its_replicas() {
    let script = "
        wait 3s
        fault answer KMSInternalException --region us-east-1
        wait 3s
        fault heal
        expect metric fallback_calls > 5
        expect metric failed_reads = 0";
    let workload = "[[workload]]\nkind = 'key-uses'\nregion = 'us-east-1'\nfallback = 'eu-west-1'";
    let seed = 1;
    scripted(seed, script, workload).pass();
}

/// Catches a correct script that fails because of random faults.
#[test]
fn a_script_outlasts_random_faults() {
    let script = "
        key = us-east-1 CreateKey
        repeat 20
          us-east-1 UpdateKeyDescription KeyId=$key Description=v$i
          us-east-1 DescribeKey KeyId=$key => Description=v$i
        end";
    for seed in 1..=3 {
        let experiment =
            scripted(seed, script, "[random]\nkinds = ['crash', 'blackout', 'isolate']\nper_minute = 30").pass();
        assert!(experiment.faults.iter().any(|fault| fault.effects > Some(0)));
    }
}

/// Catches a monotonic clock that does not drift, with which no lease could ever be wrong.
#[test]
fn a_slow_monotonic_clock_makes_lease_reads_stale() {
    let script = "
        key = us-east-1 CreateKey
        old = node us-east-1/leader
        fault clock-rate $old --speed 0.1
        fault cut $old
        within 5s: expect us-east-1/leader != $old
        us-east-1/leader DisableKey KeyId=$key
        $old reads=lease attempts=1 DescribeKey KeyId=$key => any";
    let verdict = record(with_script(script)).0;
    assert_eq!(verdict.findings.first().map(|finding| &*finding.check), Some("linearizable"), "{verdict}");
    // Without the slow clock, the same script passes.
    with_script(&script.replace("fault clock-rate $old --speed 0.1", "")).pass();
}

/// Catches a slow clock that also changes the timers of the other nodes, and Raft state that a script reads wrongly.
#[test]
fn a_slow_leader_keeps_its_term_and_lease_while_its_peers_elect_on_time() {
    let script = "
        key = us-east-1 CreateKey
        old = node us-east-1/leader
        $old reads=lease DescribeKey KeyId=$key
        term = $old.term
        fault clock-rate $old --speed 0.05
        fault cut $old
        within 5s: expect us-east-1/leader.term > $term
        us-east-1/leader DisableKey KeyId=$key
        expect $old.role = leader
        expect $old.lease = true
        expect $term = $old.term
        expect $old.commit_index < us-east-1/leader.commit_index
        within 15s: expect $old.lease = false
        fault kill $old
        expect $old.role = down
        expect metric failover_ms > 700";
    let experiment = with_script(script).pass();
    let links = experiment.faults[1].cut_links.iter();
    assert_eq!(links.filter(|(from, to)| from.contains('/') && to.contains('/')).count(), 4);
}

/// Catches a checker that cannot decide many concurrent clients of one key, or that then misses a stale read.
#[test]
fn extended_a_hundred_clients_of_one_key_are_decided() {
    let script = "
        key = us-east-1 CreateKey
        clients 100
          repeat 10
            us-east-1 UpdateKeyDescription KeyId=$key Description=$client-$i
            us-east-1 DescribeKey KeyId=$key
            us-east-1/2 reads=local DescribeKey KeyId=$key
          end
        end
        join";
    with_script(script).pass();
    let stale_read = "
        old = node us-east-1/leader
        fault clock-rate $old --speed 0.05
        fault cut $old
        within 5s: expect us-east-1/leader != $old
        us-east-1/leader UpdateKeyDescription KeyId=$key Description=last
        $old reads=lease DescribeKey KeyId=$key => Description!=last";
    let (verdict, experiment) = record(with_script(&format!("{script}{stale_read}")));
    assert_eq!(verdict.status, Status::Failed, "{verdict}");
    let mut results = experiment.check_results.iter();
    assert!(results.all(|result| !result.about.contains("step limit")));
}

/// Catches a write that is rejected because of a stale read that its node made before proposing it.
#[test]
fn a_write_is_checked_against_the_latest_state_in_every_read_mode() {
    let script = "
        key = us-east-1 CreateKey Origin=EXTERNAL
        us-east-1 ImportKeyMaterial KeyId=$key ImportToken=a EncryptedKeyMaterial=b ValidTo=+1h => InvalidImportTokenException
        us-east-1 ScheduleKeyDeletion KeyId=$key PendingWindowInDays=6 => ValidationException
        us-east-1 PutKeyPolicy KeyId=$key PolicyName=other Policy={} => ValidationException
        us-east-1 DescribeKey KeyId=$key => NotFoundException";
    scripted(1, script, "propagation_delay = '1m'").pass();
}

/// Catches an `expect metric` line that does not compare its metric or passes without a measurement, a retry that the
/// results do not show, and a key ARN that does not match its key ID.
#[test]
fn metrics_and_retries_can_be_asserted() {
    let start = "key = us-east-1 CreateKey
        fault answer KMSInternalException --region us-east-1 --times 1
        us-east-1 Encrypt KeyId=$key Plaintext=a => KeyId=$key";
    for (line, status) in [
        ("expect metric availability_percent >= 100", Status::Passed),
        ("expect metric leader_changes > 0", Status::Failed),
        ("expect metric failover_ms < 2000", Status::Inconclusive),
    ] {
        let (verdict, experiment) = record(with_script(&format!("{start}\n{line}")));
        assert_eq!(verdict.status, status, "{verdict}");
        assert!(results(&experiment, "Encrypt")[0].0.ends_with("after 2 attempts"), "{verdict}");
    }
}

/// Catches a wait that accepts a leader without a quorum.
#[test]
fn a_leader_without_a_quorum_is_not_waited_for() {
    let script = "old = node us-east-1/leader
        fault cut $old
        wait for leader us-east-1
        expect us-east-1/leader != $old";
    with_script(script).pass();
}

/// Catches a stale Decrypt that is not counted, and an outage that includes the time in which no client called.
#[test]
fn stale_decrypts_count_and_idle_time_does_not() {
    let script = "key = us-east-1 CreateKey
        blob = us-east-1 Encrypt KeyId=$key Plaintext=hello
        settle
        stale = node us-east-1/follower
        fault cut $stale --for 6s
        us-east-1 DisableKey KeyId=$key
        wait 100ms
        $stale reads=local Decrypt CiphertextBlob=$blob
        $stale attempts=1 DescribeKey KeyId=$key => unavailable
        wait 20s
        us-east-1 DescribeKey KeyId=$key
        expect metric stale_age_max_ms >= 100
        expect metric longest_outage_ms < 5000";
    with_script(script).pass();
}

/// Catches clients that exceed the limit because several blocks start them, and finished clients that still count.
#[test]
fn the_limit_on_clients_covers_all_blocks() {
    let script = |after_block| format!("us-east-1 CreateKey\nrepeat 2\nclients 600\nwait 1s\nend\n{after_block}\nend");
    with_script(&script("join")).pass();
    let verdict = record(with_script(&script(""))).0;
    assert_eq!(verdict.status, Status::Inconclusive, "{verdict}");
    assert!(crate::unwrapped(&verdict).contains("at most 1000 clients"), "{verdict}");
}

/// Catches a script's leaked key that `left-behind` overlooks, and a false report of a key that the script has found.
#[test]
fn a_key_that_a_retry_leaks_is_left_behind() {
    let retry = "key = us-east-1 CreateKey
        us-east-1 Encrypt KeyId=$key Plaintext=hello";
    let search = "us-east-1 attempts=1 CreateKey => unknown
        all = us-east-1 ListKeys
        us-east-1 Encrypt KeyId=$all.Keys.0.KeyId Plaintext=hello";
    for (lines, verdict) in [(retry, false), (search, true)] {
        let fault = "fault answer KMSInternalException --region us-east-1 --after-change --times 1";
        let tables = format!("[[expect]]\nchecker = 'left-behind'\nverdict = '{verdict}'");
        scripted(1, &format!("{fault}\n{lines}"), &tables).pass();
    }
}

/// Catches an open question whose answer the timeline omits, and a `print` that stops the script at a call's error.
#[test]
fn a_line_shows_what_its_call_returned() {
    let script = "key = us-east-1 CreateKey
        us-east-1 ScheduleKeyDeletion KeyId=$key
        seen = us-east-1 DescribeKey KeyId=$key => any
        use = us-east-1 Encrypt KeyId=$key Plaintext=a => any
        print $seen.KeyState $seen.error $use.KeyId $use.error
        expect $use.message ~ pending";
    let (verdict, experiment) = record(with_script(script));
    assert!(verdict.passed(), "{verdict}");
    for fragment in [
        "=> ok KeyState=PendingDeletion",
        "=> KMSInvalidStateException: arn:",
        "=> PendingDeletion null KMSInvalidStateException KMSInvalidStateException",
    ] {
        assert!(crate::unwrapped(&verdict).contains(fragment), "{fragment:?} is not in {verdict}");
    }
    assert_eq!(results(&experiment, "DescribeKey"), [("ok".to_owned(), 1)]);
}

/// Catches a fault that cannot wait for an event of another Region, or that hits that Region instead of its own, and
/// advice to cause an event that has occurred.
#[test]
fn a_fault_can_wait_for_an_event_in_another_region() {
    let run = |options: &str| {
        let script = format!(
            "key = us-east-1 CreateKey MultiRegion=true
            us-east-1 ReplicateKey KeyId=$key ReplicaRegion=eu-west-1
            settle
            fault blackout us-east-1 --when primary-reserved --for 1s {options}
            us-east-1 UpdatePrimaryRegion KeyId=$key PrimaryRegion=eu-west-1 => any
            wait 2s"
        );
        record(scripted(1, &script, "nodes = 1"))
    };
    for options in ["--when-in eu-west-1", "--when-in any"] {
        let (verdict, experiment) = run(options);
        assert!(verdict.passed(), "{verdict}");
        assert_eq!(experiment.faults[0].region.as_deref(), Some("us-east-1"));
    }
    let (verdict, _) = run("");
    assert!(crate::unwrapped(&verdict).contains("occurred only in eu-west-1"), "{verdict}");
}

/// Catches a `restarts_before_upgrade` that has no effect, or that prevents the upgrade.
#[test]
fn a_node_keeps_its_old_release_for_the_given_restarts() {
    let restart = "fault kill us-east-1/1 --for 100ms\nwait 3s\nus-east-1 CreateKey";
    let text = format!(
        "title = 't'\nscript = '''\n{restart}\ninspect old\n{restart}\ninspect upgraded\n'''\n\
         [topology]\nregions = 1\nnodes = 1\n[limits]\nfeature_level = 15\nrestarts_before_upgrade = 1"
    );

    SimOptions::scenario(1, &text)
        .inspect("old", |nodes| assert_eq!(nodes.leader("us-east-1").state.feature_level(), 15))
        .inspect("upgraded", |nodes| assert!(nodes.leader("us-east-1").state.feature_level() > 15))
        .pass();
}

/// Catches concurrent clients that start at the same instant with every seed, so that a race always has the same winner,
/// and a delay that moves a client's wait.
#[test]
fn a_seed_varies_the_start_of_a_client_unless_it_begins_with_a_wait() {
    let script = "clients 8\nus-east-1 ListKeys\nend\nclients 8\nwait 10ms\nus-east-1 ListAliases\nend";
    let starts_ms = |seed| {
        let experiment = scripted(seed, script, "").pass();
        ["ListKeys", "ListAliases"].map(|operation| {
            let calls = experiment.calls.iter().filter(|call| call.operation == operation);
            Vec::from_iter(calls.map(|call| call.start_us / 1_000))
        })
    };

    let [varied, exact] = starts_ms(1);
    let first_ms = exact[0] - 10;
    assert!(exact.iter().all(|start_ms| *start_ms == exact[0]), "{exact:?}");
    assert!(varied.iter().all(|start_ms| start_ms.abs_diff(first_ms) <= 22), "{varied:?}");
    assert!(varied.iter().any(|start_ms| *start_ms != varied[0]), "{varied:?}");
    assert_ne!(starts_ms(2)[0], varied);
}
