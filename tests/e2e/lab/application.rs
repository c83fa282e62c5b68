//! Tests `keyrum lab run` with a user's application as the workload: its environment, the report of its calls, and the
//! runs that must fail.

use std::process::Command;

use keyrum_lab::experiment::{CheckVerdict, Outcome};
use keyrum_lab::measure::Measurements;
use keyrum_tests::keyrum;

use crate::lab::run::{CREATE_KEY, lossy_text, run_scenario};

const ONE_NODE: &str = "title = \"a program\"\nabout = \"In its own words.\"\nminutes = 0.05\n\
                        [topology]\nregions = 1\nnodes = 1\n";

/// An application that advances the clock and slows the disk. It then abandons a CreateKey request, which is applied
/// anyway, and retries it.
const RETRYING_SCRIPT: &str = r#"
set -e
[ "$AWS_ENDPOINT_URL_STS" = "$AWS_ENDPOINT_URL" ] && [ "$AWS_ENDPOINT_URL_KMS" = "$AWS_ENDPOINT_URL" ]
[ "$AWS_REGION" = us-east-1 ]
echo 'hello from the program'
"$KEYRUM_BIN" clock advance 1d >&2
"$KEYRUM_BIN" fault slow-disk 2s us-east-1/leader >&2
port=${AWS_ENDPOINT_URL##*:}
call() {
  exec 3<>/dev/tcp/127.0.0.1/$port
  printf '%s\r\n' 'POST / HTTP/1.1' 'Host: 127.0.0.1' 'X-Amz-Target: TrentService.CreateKey' \
    'Content-Type: application/x-amz-json-1.1' 'Content-Length: 2' 'Connection: close' '' >&3
  printf '{}' >&3
}
call
sleep 0.5
exec 3>&-
"$KEYRUM_BIN" fault heal >&2
call
grep -q '"KeyState":"Enabled"' <&3
"#;

/// Catches an application that cannot control its cluster or whose faults are not recorded, and an abandoned request
/// that is recorded as successful.
///
/// Also catches an unreported duplicate key from a retry, and a report that lacks the command, the application's output
/// or the scenario's description.
#[test]
fn an_applications_faults_and_duplicate_keys_are_reported() {
    let expects = "[[expect]]\nchecker = \"left-behind\"\nverdict = \"false\"\n";
    let scenario = format!("{ONE_NODE}{expects}");
    let (output, experiment, report) = run_scenario(&scenario, &["--", "bash", "-c", RETRYING_SCRIPT]);
    let stdout = lossy_text(&output.stdout);
    assert!(output.status.success(), "{stdout} {}", lossy_text(&output.stderr));
    assert!(super::unwrapped(&stdout).contains("two exist and the client knows of only one"), "{stdout}");
    let outcomes: Vec<_> = experiment.calls.iter().map(|call| &call.outcome).collect();
    assert!(
        matches!(outcomes[..2], [Outcome::Unknown(why), Outcome::Done(_)] if why.message() == "the client closed the connection before the response"),
        "{outcomes:?}"
    );
    let mut faults: Vec<_> = experiment.faults.iter().map(|fault| &*fault.kind).collect();
    faults.sort_unstable();
    assert_eq!(faults, ["slow-disk", "time-passes"]);
    // The results include the command, its output and the scenario's description.
    assert!(experiment.replay.contains(" --seed 1 -- bash -c '"), "{}", experiment.replay);
    assert!(stdout.contains("hello from the program"), "{stdout}");
    assert!(report.contains("<td>hello from the program</td>") && report.contains("In its own words."));
    // The check `left-behind` fails because of the duplicate key.
    let left_behind = experiment.check_results.iter().find(|result| result.checker == "left-behind");
    assert_eq!(left_behind.map(|result| result.verdict), Some(CheckVerdict::False));
}

/// An application that uses a key as a service, and then reads and writes under a lag.
const SERVICE_AND_LAG_SCRIPT: &str = r#"
set -e
call() {
  exec 3<>/dev/tcp/127.0.0.1/${AWS_ENDPOINT_URL##*:}
  printf '%s\r\n' 'POST / HTTP/1.1' 'Host: 127.0.0.1' "X-Amz-Target: TrentService.$1" "Content-Length: ${#2}" \
    'Connection: close' "${@:3}" '' >&3
  printf %s "$2" >&3
  cat <&3
}
create() { call CreateKey "$1" | grep -o '"KeyId":"[^"]*"'; }
policy='{"Version":"2012-10-17","Statement":[{"Effect":"Allow","Principal":{"Service":"sns.amazonaws.com"},'
policy+='"Action":"kms:*","Resource":"*"}]}'
key=$(create "{\"BypassPolicyLockoutSafetyCheck\":true,\"Policy\":\"${policy//\"/\\\"}\"}")
call DescribeKey "{$key}" 'x-keyrum-service-principal: sns.amazonaws.com' | grep KeyState
call DescribeKey "{$key}" | grep AccessDenied
"$KEYRUM_BIN" fault lag us-east-1
key=$(create '{}')
call DescribeKey "{$key}" | grep NotFound
call DisableKey "{$key}" | grep NotFound
"$KEYRUM_BIN" fault heal
"#;

/// Catches a false violation from a service's call, or from a read or a rejected write under a lag.
#[test]
fn the_checkers_use_what_the_node_decided() {
    let (output, experiment, _) = run_scenario(ONE_NODE, &["--", "bash", "-c", SERVICE_AND_LAG_SCRIPT]);
    assert!(output.status.success(), "{}", lossy_text(&output.stdout));
    assert_eq!(experiment.calls[1].service_principal(), Some("sns.amazonaws.com"));
    let decisions = experiment.calls.iter().flat_map(|call| &call.decision);
    assert_eq!(decisions.filter(|decision| decision.lag).count(), 2);
}

/// An application that uses the tagging API on a key, on a missing key, and on a key of another Region.
const TAGGING_SCRIPT: &str = r#"
set -e
call() {
  exec 3<>/dev/tcp/127.0.0.1/${AWS_ENDPOINT_URL##*:}
  printf '%s\r\n' 'POST / HTTP/1.1' 'Host: 127.0.0.1' "X-Amz-Target: $1" "Content-Length: ${#2}" \
    'Content-Type: application/x-amz-json-1.1' 'Connection: close' '' >&3
  printf %s "$2" >&3
  cat <&3
}
tag() { call ResourceGroupsTaggingAPI_20170126.TagResources "{\"ResourceARNList\":[$1],\"Tags\":{\"a\":\"b\"}}"; }
key=$(call TrentService.CreateKey '{}' | grep -o '"arn:[^"]*"')
tag "$key,${key%/*}/ffffffff-ffff-4fff-8fff-ffffffffffff\"" | grep NotFound
tag "${key/us-east-1/eu-west-1}" | grep InvalidParameter
call TrentService.ListResourceTags "{\"KeyId\":$key}" | grep TagValue
"#;

/// Catches writes of the tagging API that count as failed although Keyrum has executed or rejected them.
#[test]
fn the_tagging_apis_writes_have_their_own_outcomes() {
    let (output, experiment, _) = run_scenario(ONE_NODE, &["--", "bash", "-c", TAGGING_SCRIPT]);
    assert!(output.status.success(), "{output:?}");

    let writes = Vec::from_iter(experiment.calls.iter().filter(|call| call.operation == "TagResource"));
    let errors = Vec::from_iter(writes.iter().map(|call| call.outcome.error()));
    assert_eq!(errors, [None, Some("NotFoundException"), Some("tagging:InvalidParameterException")]);
    assert!(writes[0].decision.is_some(), "{writes:?}");
    assert_eq!(Measurements::of(&experiment).values["failed_calls"], 0.0);
}

/// Catches a response that counts as served although the application got only half of it, and the advice to keep
/// calling for an application whose calls the fault did not match.
#[test]
fn a_call_is_judged_by_what_the_application_received() {
    let scenario =
        |operation: &str| format!("{ONE_NODE}[[fault]]\ninject = 'answer truncate {operation}'\nat = '0s'\n");
    let wait_for_fault = "until \"$KEYRUM_BIN\" fault status | grep -q 'CreateKey\\|Sign'; do sleep 0.1; done";
    let program = format!("{wait_for_fault}\n{}", CREATE_KEY.replace("|| exit 9", "|| true"));

    let (output, experiment, _) = run_scenario(&scenario("CreateKey"), &["--", "bash", "-c", &program]);
    assert_eq!(Measurements::of(&experiment).values["failed_calls"], 1.0, "{output:?}");

    let (output, ..) = run_scenario(&scenario("Sign"), &["--", "bash", "-c", &program]);
    assert!(super::unwrapped(&lossy_text(&output.stdout)).contains("no fault matched its calls"), "{output:?}");
}

/// Catches an application that passes although it made no calls or never exited, and an error that does not explain the
/// fix.
#[test]
fn an_idle_or_hanging_application_fails() {
    let (output, experiment, _) = run_scenario(ONE_NODE, &["--", "true"]);
    let stdout = lossy_text(&output.stdout);
    assert_eq!(output.status.code(), Some(1), "{stdout}");
    assert!(super::unwrapped(&stdout).contains("made no calls to the lab's endpoint"), "{stdout}");
    assert!(stdout.contains("AWS_ENDPOINT_URL"), "{stdout}");
    assert!(experiment.ended_us < 3_000_000, "the run continued after the application had exited");

    let (output, ..) = run_scenario(ONE_NODE, &["--program-limit", "100ms", "--", "sleep", "100"]);
    assert_eq!(output.status.code(), Some(1), "{output:?}");
    assert!(super::unwrapped(&lossy_text(&output.stdout)).contains("terminated before its first call"), "{output:?}");

    let hanging_script = format!("{CREATE_KEY}\nsleep 100");
    let args = ["--program-limit", "100ms", "--", "bash", "-c", &hanging_script];
    let (output, experiment, _) = run_scenario(ONE_NODE, &args);
    let stdout = lossy_text(&output.stdout);
    assert_eq!(output.status.code(), Some(1), "{stdout}");
    assert!(stdout.contains("was still running 100ms after the last fault"), "{stdout}");
    assert_eq!(experiment.calls.len(), 1);
}

/// Catches faults that pass while the application is still starting, and a script's setup or a fault at time zero that
/// comes only after the application's first call.
#[test]
fn the_faults_wait_for_the_applications_first_call() {
    let scenario = "title = 'a slow start'
        script = '''
        us-east-1 ListKeys
        wait 300ms
        fault answer ThrottlingException Sign --for 100ms
        wait 100ms
        '''
        [topology]
        regions = 1
        nodes = 1
        [[fault]]
        inject = 'slow-disk 1ms us-east-1/leader'
        at = '0s'
        for = '500ms'
        [[fault]]
        inject = 'answer ThrottlingException Verify'
        at = '200ms'
        for = '100ms'";
    // The application starts for longer than all faults last, and not before the first one is active.
    let wait_for_fault = "until \"$KEYRUM_BIN\" fault status | grep -q 'disk sync'; do sleep 0.1; done";
    let program = format!("{wait_for_fault}; sleep 1\n{CREATE_KEY}");
    let (output, experiment, _) = run_scenario(scenario, &["--", "bash", "-c", &program]);

    let ([setup, first_call, ..], [initial, listed, scripted]) = (&experiment.calls[..], &experiment.faults[..]) else {
        panic!("{output:?}")
    };
    assert!(setup.operation == "ListKeys" && experiment.is_by_application(first_call), "{:?}", experiment.calls);
    let after_call_ms = |at_us: u64| at_us.saturating_sub(first_call.start_us) / 1_000;
    assert!(initial.from_us < first_call.start_us && after_call_ms(initial.until_us.unwrap()) >= 450, "{initial:?}");
    assert!([listed, scripted].iter().all(|fault| after_call_ms(fault.from_us) >= 150), "{:?}", experiment.faults);
}

/// Catches a run of several seeds that runs only one, that passes although one seed failed, or whose reports overwrite
/// each other. Also catches an unwritable report path that is detected only after the run has started.
#[test]
fn several_seeds_are_run() {
    let dir = tempfile::tempdir().unwrap();
    std::fs::write(dir.path().join("one.toml"), ONE_NODE).unwrap();
    let lab = |args: &[&str]| {
        let mut lab = Command::new(keyrum());
        lab.args(["lab", "run", "one.toml"]).args(args);
        lab.current_dir(dir.path()).output().unwrap()
    };
    // The application succeeds with seed 4 and fails with seed 5.
    let program = format!("{CREATE_KEY}\n[ \"$KEYRUM_LAB_SEED\" = 4 ]");
    let output = lab(&["--seed", "4", "--seeds", "2", "--output", "page.html", "--", "bash", "-c", &program]);
    let stdout = lossy_text(&output.stdout);
    assert_eq!(output.status.code(), Some(1), "{output:?}");
    assert!(stdout.contains("seed 4 passed\n"), "{stdout}");
    assert!(stdout.contains("replay: keyrum lab run one.toml --seed 5 -- bash"), "{stdout}");
    assert!(stdout.ends_with("2 seeds: 1 passed, 1 FAILED (5)\n"), "{stdout}");
    for report in ["page-4.html", "page-5.html"] {
        let path = dir.path().join(report).canonicalize().expect(report);
        assert!(lossy_text(&output.stderr).contains(&format!("Wrote {}\n", path.display())), "{output:?}");
    }

    // The report's directory does not exist.
    let output = lab(&["--output", "none/page.html"]);
    let stderr = lossy_text(&output.stderr);
    assert_eq!(output.status.code(), Some(1), "{output:?}");
    assert!(stderr.contains("--output none/page.html: "), "{stderr}");
    assert!(stderr.contains("nothing was started") && !stderr.contains("starting 1"), "{stderr}");
}
