//! Tests `keyrum lab explore` with small shell scripts and with the programs in `examples/`.
//!
//! The explorer reruns a command once for each *case*: one fault in one of the command's KMS calls. It groups the
//! failed cases into *findings*. It exits with 0 if the command passes, 1 if there are findings, and 3 if it is
//! inconclusive.
//!
//! These tests cover injecting faults, collecting evidence and reporting. Test a rule of the verdicts with a row in
//! `crates/explorer/src/verdict/runs.txt` instead.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::{Command, Stdio};

use keyrum_tests::{keyrum, wait};
use rustix::process::{Pid, test_kill_process};
use serde_json::{Value, json};

/// Shell functions for the test scripts. `kms OPERATION BODY` sends one request and prints the response, `retry` makes
/// up to three attempts, and `id` extracts the first key ID from a response. `query ACTION` calls STS or IAM.
const PRELUDE: &str = r#"
post() {
  local response
  exec 3<>"/dev/tcp/127.0.0.1/${KEYRUM_ENDPOINT##*:}"
  printf 'POST / HTTP/1.0\r\nUser-Agent: %s\r\n%b\r\nContent-Length: %d\r\n\r\n%s' "${AGENT:-sh}" "$1" ${#2} "$2" >&3
  response=$(cat <&3) && echo "$response" && [[ $response == HTTP/1.?\ 200* ]]
}
kms() { post "${SESSION-}X-Amz-Target: TrentService.$1\r\nContent-Type: application/x-amz-json-1.1" "$2"; }
query() { post 'Content-Type: application/x-www-form-urlencoded' "Action=$1"; }
retry() { kms "$@" || kms "$@" || kms "$@"; }
id() { grep -o '"KeyId":"[^"]*"' | head -1 | cut -d'"' -f4; }
"#;

/// The exit code, the printed text and the JSON report of one exploration.
struct ExplorationOutput {
    code: i32,
    text: String,
    json: Value,
}

impl ExplorationOutput {
    /// Returns the titles of the findings.
    fn titles(&self) -> Vec<&str> {
        let findings = self.json["findings"].as_array().unwrap().iter();
        findings.map(|finding| finding["title"].as_str().unwrap()).collect()
    }

    /// Returns the verdict for injecting `fault` into the distinct call with the index `row`.
    fn verdict(&self, row: usize, fault: &str) -> &Value {
        &self.json["calls"][row]["cases"][fault]["verdict"]
    }
}

/// Runs `keyrum lab explore` on a command in `directory`.
fn explore_command(directory: &Path, flags: &[&str], command: &[&str]) -> ExplorationOutput {
    let json = tempfile::NamedTempFile::new().unwrap();
    let mut explorer = Command::new(keyrum());
    explorer.current_dir(directory).args(["lab", "explore", "--json-file"]).arg(json.path());
    let output = explorer.args(flags).arg("--").args(command).output().unwrap();
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    let json = serde_json::from_slice(&std::fs::read(json.path()).unwrap());
    ExplorationOutput { code: output.status.code().unwrap(), json: json.unwrap_or_else(|_| panic!("{text}")), text }
}

/// Runs `keyrum lab explore` on a Bash script, which can use the functions of `PRELUDE`.
fn explore(directory: &Path, flags: &[&str], script: &str) -> ExplorationOutput {
    std::fs::write(directory.join("app.sh"), format!("{PRELUDE}{script}")).unwrap();
    explore_command(directory, flags, &["bash", "app.sh"])
}

/// Catches a passing exploration that prints the stack trace of a safe failure because it happens to have one case, and
/// a replay that omits it.
#[test]
fn only_a_replay_prints_the_commands_output() {
    let dir = tempfile::tempdir().unwrap();
    let script = "kms ListKeys {} >/dev/null || { echo Traceback >&2; exit 1; }";

    let exploration = explore(dir.path(), &["--call=ListKeys", "--fault=outage", "--may-fail"], script);
    assert_eq!(exploration.code, 0, "{}", exploration.text);
    assert!(!exploration.text.contains("Traceback"), "{}", exploration.text);

    let call = exploration.json["calls"][0]["id"].as_str().unwrap();
    let replay = explore(dir.path(), &["--call", call, "--fault=outage"], script);
    assert!(replay.text.contains("under the fault follows\nTraceback\n"), "{}", replay.text);
}

/// Catches a missed bug, findings with the same cause that are not grouped, a replay command that does not reproduce
/// its finding, and an accept file that has no effect.
#[test]
fn findings_are_grouped_replayed_and_accepted() {
    let directory = tempfile::tempdir().unwrap();
    let dir = directory.path();
    let script = r#"
key=$(retry CreateKey "{\"Description\":\"<b>$RANDOM$RANDOM\"}" | id)
alias="{\"AliasName\":\"alias/app\",\"TargetKeyId\":\"$key\"}"
kms CreateAlias "$alias" || { sleep 0.25; kms CreateAlias "$alias"; } || exit 1
for _ in 1 2 3; do kms Encrypt '{"KeyId":"alias/app","Plaintext":"c2VjcmV0"}' >/dev/null || { echo '<script>&'; exit 1; }; done
"#;
    let flags = ["--output=r.html", "--junit=r.xml", "--fault=throttle,error-after,stale-read,outage", "--may-fail"];
    let exploration = explore(dir, &flags, script);
    let expected = [
        "a retry of CreateKey leaves a duplicate key",
        "a retry of CreateAlias fails with AlreadyExistsException",
        "a transient error is not retried",
        "the command expects CreateAlias to be visible at once",
    ];
    assert_eq!((exploration.code, exploration.titles()), (1, expected.to_vec()), "{}", exploration.text);
    assert_eq!(exploration.json["calls"].as_array().unwrap().len(), 4);
    assert_eq!(exploration.verdict(1, "stale-read"), "passed");
    assert_eq!(exploration.verdict(2, "outage"), "no-failover");
    // The reports escape the script's output, and omit the plaintext.
    for report in ["r.html", "r.xml"] {
        let report = std::fs::read_to_string(dir.join(report)).unwrap();
        assert!(report.contains("&lt;script&gt;&amp;") && !report.contains("<script") && !report.contains("c2VjcmV0"));
    }

    // Replay the last finding, with the flags between `keyrum lab explore` and `--` in its replay command.
    let replay = exploration.json["findings"][3]["replay"].as_str().unwrap();
    let flags: Vec<&str> = replay.split(' ').skip(3).take_while(|word| *word != "--").collect();
    let replayed = explore(dir, &flags, script);
    assert_eq!(replayed.titles(), expected[3..], "{}", replayed.text);
    assert!(replayed.text.contains("1 case at 1 distinct call: 1 FAIL"), "{}", replayed.text);

    // Accepted findings do not fail the exploration. The file has a byte order mark and Windows line endings.
    std::fs::write(dir.join("accepted"), "\u{feff}CreateAlias * # known\r\nEncrypt stale-read\r\n").unwrap();
    let flags = ["--accept", "accepted", "--exclude", "CreateKey", "--fault", "error-after,stale-read"];
    let accepted = explore(dir, &flags, script);
    assert_eq!(accepted.code, 0, "{}", accepted.text);
    assert_eq!(accepted.json["calls"][0]["cases"]["error-after"]["accepted"], true);
}

/// Catches a `slow-transition` fault that never affects the command or never ends, and a fault that is injected into a
/// setup call.
#[test]
fn a_command_must_wait_for_a_rotation() {
    let directory = tempfile::tempdir().unwrap();
    // The user agent `keyrum-setup` marks CreateKey as a setup call.
    let rotate = r#"
key="{\"KeyId\":\"$(AGENT=keyrum-setup kms CreateKey {} | id)\"}"
material() { kms DescribeKey "$key" | grep -o '"CurrentKeyMaterialId":"[0-9a-f]*'; }
old=$(AGENT=keyrum-setup material)
kms RotateKeyOnDemand "$key"
rotated() { kms ListKeyRotations "$key" | grep -q ON_DEMAND; }
"#;
    let flags = ["--fault", "slow-transition,stale-read"];
    for (script_end, code, verdict) in [
        ("rotated", 1, "failed"),
        ("until rotated; do :; done", 0, "passed"),
        (r#"[ "$(material)" != "$old" ]"#, 1, "failed"),
        (r#"while [ "$(material)" = "$old" ]; do :; done"#, 0, "passed"),
        ("true", 3, "no-effect"),
        (r#""$KEYRUM_BIN" test settle && rotated"#, 3, "no-effect"),
    ] {
        let exploration = explore(directory.path(), &flags, &format!("{rotate}{script_end}"));
        assert_eq!(exploration.code, code, "{script_end}: {}", exploration.text);
        assert_eq!(exploration.verdict(0, "slow-transition"), verdict, "{script_end}");
        assert_eq!(exploration.json["calls"].as_array().unwrap().len(), 1, "{}", exploration.text);
    }
}

/// Catches an exploration that passes although it tested nothing or skipped cases.
#[test]
fn an_incomplete_exploration_is_inconclusive() {
    // A script that starts with this can behave differently in each run.
    let count_runs = "echo >>runs; runs=$(wc -l <runs);";
    for (flags, script, reason) in [
        ("--fault=throttle", "kms ListKeys {}; exit 4".to_owned(), "fails without any fault (exit status: 4)"),
        ("--fault=throttle", "true".to_owned(), "made no KMS call"),
        ("--call=Decrypt", "kms ListKeys {}".to_owned(), "no case to explore"),
        ("--setup=exit 1", "true".to_owned(), "set-up command failed"),
        ("--fault=throttle", format!("{count_runs} kms ListKeys {{}}; ((runs < 2))"), "succeeded once"),
        ("--fault=throttle", format!("{count_runs} ((runs > 2)) || kms ListKeys {{}}"), "never injected"),
        ("--fault=throttle", format!("{count_runs} kms ListKeys {{}} || ((runs > 3))"), "should confirm it"),
        ("--fault=throttle", r#"kms ListKeys {}; "$KEYRUM_BIN" test calls"#.to_owned(), "Nothing was explored"),
        ("--check=false", "kms ListKeys {}".to_owned(), "the --check command failed"),
        ("--budget=3s", "kms ListKeys {} || sleep 600".to_owned(), "budget ran out"),
    ] {
        let directory = tempfile::tempdir().unwrap();
        let exploration = explore(directory.path(), &[flags], &script);
        assert!(exploration.code == 3 && exploration.text.contains(reason), "{script}: {}", exploration.text);
    }
}

/// Catches a false pass of a command that creates a second key because a stale read did not return the first.
#[test]
fn a_key_created_after_a_stale_lookup_is_a_duplicate() {
    let directory = tempfile::tempdir().unwrap();
    let script = r#"key=$(kms CreateKey {} | id); kms DescribeKey "{\"KeyId\":\"$key\"}" || kms CreateKey {}"#;
    let exploration = explore(directory.path(), &["--fault=stale-read"], script);
    let title = "a fault in DescribeKey makes the command create a duplicate key";
    assert_eq!(exploration.titles(), [title], "{}", exploration.text);
}

/// Catches an exploration that skips AssumeRole, that blames a command for failing on an expired session, or whose
/// session does not expire until the command has renewed it.
#[test]
fn assume_role_and_an_expired_session_are_explored() {
    let directory = tempfile::tempdir().unwrap();
    let script = r#"
field() { sed -n "s|.*<$1>\(.*\)</$1>|\1|p" <<<"$xml"; }
assume() {
  xml=$(query 'AssumeRole&RoleSessionName=app&RoleArn=arn:aws:iam::000000000000:role/app') || return
  SESSION="Authorization: AWS4-HMAC-SHA256 Credential=$(field AccessKeyId)/20260101/us-east-1/kms/aws4_request, "
  SESSION+="SignedHeaders=host, Signature=0\r\nX-Amz-Date: 20260101T000000Z\r\nX-Amz-Security-Token: $(field SessionToken)\r\n"
}
assume || exit 1
retry ListKeys {} || { [[ -e renews ]] && assume && kms ListKeys {}; }"#;
    let flags = ["--fault=throttle,session-expired", "--may-fail"];
    let exploration = explore(directory.path(), &flags, script);
    assert_eq!(exploration.titles(), ["a transient error is not retried"], "{}", exploration.text);
    assert_eq!(exploration.verdict(0, "throttle"), "failed");
    assert_eq!(exploration.verdict(1, "session-expired"), "failed-safely");
    std::fs::write(directory.path().join("renews"), "").unwrap();
    let exploration = explore(directory.path(), &["--fault=session-expired", "--call=ListKeys"], script);
    assert_eq!(exploration.verdict(0, "session-expired"), "passed", "{}", exploration.text);
}

/// Catches a command that runs without the role that the set-up command has created, and a check that runs as the role.
#[test]
fn only_the_command_runs_as_the_role() {
    let directory = tempfile::tempdir().unwrap();
    let setup = format!("{PRELUDE}query 'CreateServiceLinkedRole&Version=2010-05-08&AWSServiceName=ecs.amazonaws.com'");
    std::fs::write(directory.path().join("setup.sh"), setup).unwrap();
    let script = "[[ $AWS_ACCESS_KEY_ID == ASIA* ]] && retry ListKeys {}";
    let flags = [
        "--setup=bash setup.sh",
        "--role=AWSServiceRoleForECS",
        r#"--check=[ -z "$AWS_SESSION_TOKEN" ]"#,
        "--fault=reset",
    ];
    let exploration = explore(directory.path(), &flags, script);
    assert_eq!(exploration.verdict(0, "reset"), "passed", "{}", exploration.text);
}

/// Catches a plain command's failure that passes without evidence, or is unclear despite a check, and a report that
/// lacks the failure or does not begin with the remedy.
#[test]
fn the_failure_of_a_plain_command_is_unclear() {
    let directory = tempfile::tempdir().unwrap();
    let script = "kms CreateKey {} >/dev/null || { echo 'orders_test.go:18: no key'; exit 1; }";
    // The flag may be repeated.
    for flags in [&[][..], &["--strict", "--strict=false"]] {
        let exploration = explore(directory.path(), &[flags, &["--fault=outage"]].concat(), script);
        assert_eq!(exploration.code, 3, "{flags:?}: {}", exploration.text);
        assert_eq!(exploration.verdict(0, "outage"), "unclear", "{flags:?}");
        let replay = exploration.json["calls"][0]["cases"]["outage"]["replay"].as_str().unwrap();
        assert_eq!(replay.contains("--strict=false"), !flags.is_empty(), "{replay}");

        let text = &exploration.text;
        assert!(
            text.contains("  | orders_test.go:18: no key") && text.contains(&format!("Replay: {replay}")),
            "{text}"
        );
        assert!(text.lines().take(2).any(|line| line.contains("pass --may-fail")), "{text}");
    }

    for flags in [&["--may-fail"][..], &["--check", "true"]] {
        let declared = explore(directory.path(), &[flags, &["--fault=outage"]].concat(), script);
        let case = &declared.json["calls"][0]["cases"]["outage"];
        assert_eq!((declared.code, case["verdict"].as_str()), (0, Some("no-failover")), "{}", declared.text);
        assert!(case["replay"].as_str().unwrap().contains(flags[0]), "{case}");
    }
}

/// A test package for Bash, written from `docs/reference/test-protocol.md`. `route NAME BODY` prints the response, `tell
/// NAME FIELDS` adds the open test's number, and `facts` describes the error in `$out`.
const PACKAGE: &str = r#"
route() {
  exec 4<>"/dev/tcp/127.0.0.1/${KEYRUM_ENDPOINT##*:}"
  printf 'POST /_keyrum/%s HTTP/1.0\r\nContent-Length: %d\r\n\r\n%s' "$1" ${#2} "$2" >&4
  cat <&4
}
begin() { test=$(route test/begin "{\"name\":\"stores\",\"language\":\"python\"$1}" | sed -n 's/.*"test":\([0-9]*\).*/\1/p'); }
tell() { route "test/$1" "{\"test\":$test,$2}" | grep -q '^HTTP/1.. 200' || exit 9; }
facts() {
  local id=$(sed -n 's/^x-amzn-requestid: \([0-9a-f-]*\).*/\1/Ip' <<<"$out")
  [[ $id ]] && echo "\"request_ids\":[\"$id\"]" || echo '"unanswered":true'
}
fail() { tell error "\"kind\":\"failure\",$1"; tell end '"outcome":"failed"'; }
pass() { tell end '"outcome":"passed"'; }
"#;

/// Catches a request ID or a lost response that is not linked to its fault, and a failure without a link that passes or
/// lacks the remedy in its language.
#[test]
fn a_reported_failure_is_safe_only_with_a_link_to_the_fault() {
    let flags = ["--fault=key-disabled,burst,outage,outage-refused", "--check=true", "--may-fail"];
    let script = |facts: &str| format!("{PACKAGE}begin; out=$(encrypt) || {{ fail {facts}; exit 1; }}; pass");

    let linked = explore_with_key(&flags, &script(r#""$(facts)""#));
    let verdicts = ["key-disabled", "burst", "outage", "outage-refused"].map(|fault| linked.verdict(0, fault));
    assert_eq!(verdicts, ["failed-safely", "failed-safely", "no-failover", "no-failover"], "{}", linked.text);

    let unlinked = explore_with_key(&flags, &script(r#"'"message":"StoreError","location":"app.py:7"'"#));
    assert!(unlinked.code == 3 && unlinked.text.contains("4 unclear"), "{}", unlinked.text);
    for line in ["  | StoreError\n", "  Code:   app.py:7\n", "`raise AppError(...) from error`"] {
        assert_eq!(unlinked.text.matches(line).count(), 1, "{line}: {}", unlinked.text);
    }
}

/// Catches an outage of a forwarded service whose error has no request ID, or is not linked to the fault.
#[tokio::test]
async fn the_error_of_a_forwarded_service_is_linked_to_the_outage() {
    // The script calls S3 only in the outage, so no request reaches this listener.
    let upstream = keyrum_runtime::World::real().network.listen("127.0.0.1:0").await.unwrap();
    let forward = format!("--forward=http://{}", upstream.local_addr().unwrap());
    let script = r#"
s3() { post "Authorization: AWS4-HMAC-SHA256 Credential=test/20260101/us-east-1/s3/aws4_request, SignedHeaders=host, Signature=0" ''; }
begin
kms ListKeys {} >/dev/null || { echo WARNING: no keys; out=$(s3); fail "$(facts)"; exit 1; }
pass"#;
    let flags = [&forward, "--fault=outage,outage-refused", "--check=true"];
    let exploration = explore_with_key(&flags, &format!("{PACKAGE}{script}"));
    let verdicts = ["outage", "outage-refused"].map(|fault| exploration.verdict(0, fault));
    assert_eq!(verdicts, ["no-failover"; 2], "{}", exploration.text);
}

/// Catches a test's retry that hides its failure, and a set-up phase whose calls get faults.
#[test]
fn a_retried_test_hides_no_finding() {
    let script = r#"
attempt() {
  begin ',"phase":"setup"'; kms CreateKey {} >/dev/null; tell phase '"phase":"body"'
  out=$(encrypt) && pass || { fail "$(facts)"; false; }
}
attempt || attempt"#;
    let exploration = explore_with_key(&["--fault=throttle"], &format!("{PACKAGE}{script}"));
    assert_eq!(exploration.titles(), ["a transient error is not retried"], "{}", exploration.text);
    assert_eq!(exploration.json["calls"].as_array().unwrap().len(), 1, "{}", exploration.text);
}

/// Catches a `begin` that does not restore its state or that resets an open test, an invariant that is checked while
/// the key is still disabled, and a notice about the explorer's own fault.
#[test]
fn the_test_routes_work_as_on_a_cluster() {
    let script = r#"
aliases() { AGENT=keyrum-setup kms ListAliases {} | grep -c alias/app; }
snapshot=$(route snapshots '' | sed -n 's/.*"snapshot":"\([^"]*\)".*/\1/p')
for from in initial "$snapshot"; do
  AGENT=keyrum-setup kms DeleteAlias '{"AliasName":"alias/app"}' >/dev/null || exit 2
  begin ",\"from\":\"$from\""; [[ $(aliases) == 1 ]] || exit 3
  route test/begin {} | grep -q '^HTTP/1.. 409' || exit 4
  pass
done
route test/end "{\"test\":$test}" | grep -q '^HTTP/1.. 404' || exit 5
route test/begin '{"from":"missing"}' | grep -q '^HTTP/1.. 404' || exit 6

begin
out=$(encrypt) || tell error "\"kind\":\"caught\",$(facts)"
tell phase '"phase":"invariants"'; encrypt >/dev/null || exit 7
route review {} | grep -q '"notices":\[\]' || exit 8
pass"#;
    let exploration = explore_with_key(&["--fault=key-disabled,outage"], &format!("{PACKAGE}{script}"));
    let verdicts = ["key-disabled", "outage"].map(|fault| exploration.verdict(0, fault));
    assert_eq!(verdicts, ["passed"; 2], "{}", exploration.text);
}

/// Catches a key policy that stops the explorer's own changes, so that the cases pass without their faults.
#[test]
fn no_policy_stops_the_faults_of_an_operator() {
    let directory = tempfile::tempdir().unwrap();
    let statement = json!({ "Effect": "Allow", "Principal": { "AWS": "*" }, "Resource": "*",
                            "Action": ["kms:Encrypt", "kms:CreateAlias"] });
    let policy = json!({ "Version": "2012-10-17", "Statement": [statement] }).to_string();
    let key = json!({ "Policy": policy, "BypassPolicyLockoutSafetyCheck": true });
    let setup = format!(
        r#"{PRELUDE}key=$(kms CreateKey '{key}' | id)
        kms CreateAlias '{{"AliasName":"alias/app","TargetKeyId":"'$key'"}}'"#
    );
    std::fs::write(directory.path().join("setup.sh"), setup).unwrap();

    let script = r#"kms Encrypt '{"KeyId":"alias/app","Plaintext":"aGk="}' || true"#;
    let flags = ["--setup=bash setup.sh", "--check=true", "--fault=key-disabled,key-rotated,alias-moved"];
    let exploration = explore(directory.path(), &flags, script);
    let verdicts = ["key-disabled", "key-rotated", "alias-moved"].map(|fault| exploration.verdict(0, fault));
    assert_eq!(verdicts, ["harm", "passed", "passed"], "{}", exploration.text);
}

/// Catches a fault that could not be injected and leaves a pass, and a key that cannot rotate and is taken for one.
#[test]
fn a_failed_injection_is_inconclusive() {
    let directory = tempfile::tempdir().unwrap();
    let rotate = r#"for _ in {1..25}; do kms RotateKeyOnDemand '{"KeyId":"'$key'"}'; "$KEYRUM_BIN" test settle; done"#;
    let rsa = r#"{"KeySpec":"RSA_2048","KeyUsage":"ENCRYPT_DECRYPT"}"#;
    for (key, preparation, algorithm, expected) in
        [("{}", rotate, "SYMMETRIC_DEFAULT", (3, "not-injected")), (rsa, "", "RSAES_OAEP_SHA_1", (3, "no-effect"))]
    {
        let setup = format!("{PRELUDE}key=$(kms CreateKey '{key}' | id); echo $key >key; {preparation}");
        std::fs::write(directory.path().join("setup.sh"), setup).unwrap();

        let script =
            format!(r#"kms Encrypt '{{"KeyId":"'$(<key)'","Plaintext":"aGk=","EncryptionAlgorithm":"{algorithm}"}}'"#);
        let flags = ["--setup=bash setup.sh", "--check=true", "--fault=key-rotated"];
        let exploration = explore(directory.path(), &flags, &script);
        let verdict = exploration.verdict(0, "key-rotated").as_str().unwrap();
        assert_eq!((exploration.code, verdict), expected, "{}", exploration.text);
    }
}

/// Catches a false pass of a command that fails over on status 503, but not on a connection error.
#[test]
fn a_failover_must_survive_connection_errors() {
    let directory = tempfile::tempdir().unwrap();
    let flags = ["--must-fail-over=ListKeys", "--fault=outage,outage-refused"];
    let exploration = explore(directory.path(), &flags, "kms ListKeys {} | grep HTTP");
    let verdicts = ["outage", "outage-refused"].map(|fault| exploration.verdict(0, fault));
    assert_eq!(verdicts, ["passed", "failed"], "{}", exploration.text);
}

/// Catches a hanging command that stalls the exploration, and a setup command whose state is lost or applied twice.
#[test]
fn a_hang_is_a_finding() {
    let directory = tempfile::tempdir().unwrap();
    std::fs::write(directory.path().join("setup.sh"), format!("{PRELUDE}kms CreateKey {{}} | id >key")).unwrap();
    let script = r#"kms ScheduleKeyDeletion "{\"KeyId\":\"$(cat key)\"}" || sleep 600"#;
    let exploration = explore(directory.path(), &["--setup=bash setup.sh", "--fault=reset", "--timeout=3s"], script);
    assert_eq!(
        exploration.titles(),
        ["the command hangs after a transient fault in ScheduleKeyDeletion"],
        "{}",
        exploration.text
    );
}

/// Runs `keyrum lab explore` on a script that can use the key `alias/app`. `encrypt` calls Encrypt with it, and `blob`
/// extracts the ciphertext from the response.
fn explore_with_key(flags: &[&str], script: &str) -> ExplorationOutput {
    const FUNCTIONS: &str = r#"
encrypt() { kms Encrypt '{"KeyId":"alias/app","Plaintext":"c2VjcmV0"}'; }
data_key() { kms GenerateDataKey '{"KeyId":"alias/app","KeySpec":"AES_256"}'; }
blob() { grep -o '"CiphertextBlob":"[^"]*"'; }
"#;
    let directory = tempfile::tempdir().unwrap();
    let seed = "keys: [{id: 11111111-1111-4111-8111-111111111111, aliases: [alias/app]}]";
    std::fs::write(directory.path().join("seed.yaml"), seed).unwrap();
    let flags = [&["--seed-file=seed.yaml", "--regions=us-east-1"], flags].concat();
    explore(directory.path(), &flags, &format!("{FUNCTIONS}{script}"))
}

/// Catches harm that the explorer misses, and a finding in a command that fails safely.
#[test]
fn harm_is_a_finding_and_its_repair_is_not() {
    for (flags, buggy, repaired, title) in [
        (
            &["--fault=burst", "--jobs=2", "--check=! grep secret out$KEYRUM_EXPLORE_JOB"][..],
            "out=out$KEYRUM_EXPLORE_JOB; echo secret >$out; encrypt || exit 1; : >$out",
            "encrypt || exit 1; : >out$KEYRUM_EXPLORE_JOB",
            "the check fails after a fault in Encrypt",
        ),
        (
            &["--fault=key-disabled"],
            "encrypt; true",
            "encrypt",
            "the command reports success although Encrypt never succeeded",
        ),
        (
            &["--fault=alias-moved"],
            r#"kms Decrypt "{\"KeyId\":\"alias/app\",$(encrypt | blob)}""#,
            r#"kms Decrypt "{$(encrypt | blob)}""#,
            "the command expects an alias to keep its key",
        ),
        (
            &["--fault=alias-moved", "--call=Encrypt"],
            r#"[[ $(encrypt | id) == $(kms DescribeKey '{"KeyId":"alias/app"}' | grep -o 'arn:[^"]*') ]]"#,
            r#"kms DescribeKey "{\"KeyId\":\"$(encrypt | id)\"}""#,
            "the command expects an alias to keep its key",
        ),
        // Two secrets, whose calls differ only in the plaintext.
        (
            &["--fault=throttle"],
            r#"for text in YQ== Yg==; do kms Encrypt "{\"KeyId\":\"alias/app\",\"Plaintext\":\"$text\"}"; done; true"#,
            r#"for text in YQ== Yg==; do retry Encrypt "{\"KeyId\":\"alias/app\",\"Plaintext\":\"$text\"}"; done"#,
            "the command reports success although Encrypt never succeeded",
        ),
        (
            &["--fault=short-page"],
            "kms ListKeys {}",
            r#"next=$(kms ListKeys {} | grep -o 'Marker":"[^"]*"') || exit 0; kms ListKeys "{\"$next}" | grep KeyId"#,
            "the command stops at a truncated page of ListKeys",
        ),
    ] {
        let flags = &[flags, &["--may-fail"]].concat();
        let exploration = explore_with_key(flags, buggy);
        assert_eq!(exploration.titles(), [title], "{}", exploration.text);
        let exploration = explore_with_key(flags, repaired);
        assert_eq!(exploration.code, 0, "{}", exploration.text);
    }
}

/// Catches a call in CBOR that gets no fault, or whose injected error, short page or next page is in JSON.
#[test]
fn calls_in_cbor_are_explored() {
    let script = r#"
list() {
  exec 3<>"/dev/tcp/127.0.0.1/${KEYRUM_ENDPOINT##*:}"
  printf 'POST /service/TrentService/operation/ListKeys HTTP/1.0\r\nSmithy-Protocol: rpc-v2-cbor\r\n' >&3
  printf 'Content-Length: %d\r\n\r\n%b' "$(printf %b "$1" | wc -c)" "$1" >&3
  cat <&3 >response && grep -qai '^smithy-protocol' response || exit 1
  ! grep -qa kms#Throttling response || list "$1"
}
list '\xa0'
! grep -qa NextMarker response || list '\xa1\x66Marker\x78\x18keyrum-explore-next-page'
grep -qa KeyArn response
"#;
    let exploration = explore_with_key(&["--fault=throttle,short-page", "--call=ListKeys", "--jobs=1"], script);
    assert_eq!(exploration.code, 0, "{}", exploration.text);
    assert_eq!([exploration.verdict(0, "throttle"), exploration.verdict(0, "short-page")], ["passed"; 2]);
}

/// Catches an endpoint that rejects HTTPS or has another certificate than its cluster, and a call over HTTPS that gets no
/// fault.
#[test]
fn calls_over_https_are_explored() {
    if !keyrum_prerequisites::boto3() {
        return;
    }
    let script = r#"
export AWS_ENDPOINT_URL_KMS=${KEYRUM_ENDPOINT/http/https} AWS_CA_BUNDLE=$KEYRUM_DATA/certs/endpoint.pem
python3 -c 'import boto3; boto3.client("kms").encrypt(KeyId="alias/app", Plaintext=b"x")'"#;
    let exploration = explore_with_key(&["--fault=reset,key-disabled", "--may-fail"], script);
    let verdicts = ["reset", "key-disabled"].map(|fault| exploration.verdict(0, fault));
    assert_eq!(verdicts, ["passed", "failed-safely"], "{}", exploration.text);
}

/// Catches a selector that matches nothing without a word, and a warning about one that matches.
#[test]
fn unmatched_selectors_are_reported() {
    let accepted = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&accepted, "Encrypt throttle\nDecrypt *\n").unwrap();
    let accept = format!("--accept={}", accepted.path().display());
    let flags = [&accept, "--call=Encrypt,Sign", "--exclude=eu-*/*", "--fault=throttle,short-page", "--must-fail-over"];
    let exploration = explore_with_key(&flags, "encrypt");
    let warnings = exploration.text.lines().filter_map(|line| line.strip_prefix("Warning: "));
    let selectors: Vec<_> =
        warnings.filter_map(|line| line.split(" matches").next()?.split(" applies").next()).collect();
    let expected = [
        "--call=Sign",
        "--exclude=eu-*/*",
        "--fault=short-page",
        "--must-fail-over=cryptographic",
        "--accept line 2 (Decrypt *)",
    ];
    assert_eq!((exploration.code, selectors), (0, expected.to_vec()), "{}", exploration.text);

    let exploration = explore_with_key(&["--fault=outage", "--must-fail-over=us-east1/Encrypt"], "encrypt");
    assert_eq!(exploration.code, 3, "{}", exploration.text);
    assert!(exploration.text.contains("us-east1/Encrypt matches no call"));
}

/// Catches one finding for each fault and each call of a keyring that needs all of its keys, and advice that fits
/// only the case that happened to finish first. Also catches a disabled key that is reported as a missing failover.
#[test]
fn a_missing_failover_is_one_finding() {
    let flags = ["--must-fail-over", "--fault=key-disabled,burst,outage,outage-refused", "--jobs=2"];
    let exploration = explore_with_key(&flags, "data_key && encrypt");
    let findings = exploration.json["findings"].as_array().unwrap();
    assert_eq!((exploration.code, findings.len()), (1, 2), "{}", exploration.text);

    for (title, advice, cases) in [
        ("encryption does not fail over to another Region", "keyring", 6),
        ("the command fails when an operator disables its key", "--skip-fault key-disabled", 2),
    ] {
        let finding = findings.iter().find(|finding| finding["title"] == title).expect(title);
        assert!(finding["explanation"].as_str().unwrap().contains(advice), "{finding}");
        assert_eq!(finding["cases"].as_array().unwrap().len(), cases, "{finding}");
    }
}

/// Catches a progress line that names a case that has ended. The throttled case starts last and ends first.
#[test]
fn the_progress_names_a_running_case() {
    let flags = ["--fault=silence,throttle", "--jobs=2", "--timeout=7s"];
    let exploration = explore_with_key(&flags, "encrypt || encrypt");
    let mut progress = exploration.text.lines().filter(|line| line.contains("cases explored"));
    assert!(progress.next_back().unwrap().contains(" silence"), "{}", exploration.text);
}

/// Explores a command without and with checks and requirements, and asserts that each addition keeps every finding with
/// all of its cases.
fn assert_evidence_adds_up(check: &str, explore: impl Fn(&[&str]) -> ExplorationOutput) {
    let findings = |flags: &[&str]| {
        let exploration = explore(&[flags, &["--may-fail"]].concat());
        assert_ne!(exploration.code, 3, "{}", exploration.text);
        let findings = exploration.json["findings"].as_array().unwrap().iter();
        let cases = findings.flat_map(|finding| {
            let cases = finding["cases"].as_array().unwrap().iter();
            cases.map(|case| format!("{case}: {}", finding["title"]))
        });
        cases.collect::<BTreeSet<_>>()
    };
    let check = format!("--check={check}");
    let (plain, strictest) = (findings(&[]), findings(&[&check, "--must-fail-over"]));
    assert!(!strictest.is_empty());
    for flag in [&check, "--must-fail-over"] {
        let stricter = findings(&[flag]);
        assert!(plain.is_subset(&stricter), "{flag}: {plain:#?} {stricter:#?}");
        assert!(stricter.is_subset(&strictest), "{flag}: {stricter:#?} {strictest:#?}");
    }
}

/// Catches a check that switches off the built-in detection, that replaces another finding of its case, or that hides
/// the calls to which its case leads.
#[test]
fn evidence_adds_up() {
    let script = "rm -f leak; kms ListKeys {} || exit 1; encrypt || { touch leak; data_key; }; true";
    assert_evidence_adds_up("test ! -e leak", |flags| {
        explore_with_key(&[flags, &["--fault=short-page,throttle,key-disabled"]].concat(), script)
    });
}

/// Catches a finding in an example that disappears with a check or a requirement.
#[test]
fn extended_evidence_adds_up_in_the_examples() {
    if !keyrum_prerequisites::boto3() {
        return;
    }
    for (example, faults) in [
        ("export.py", "--fault=key-disabled"),
        ("failover.py", "--fault=key-disabled,outage"),
        ("retry.py", "--fault=error-after"),
    ] {
        let directory = tempfile::tempdir().unwrap();
        let example = format!("{}/../examples/{example}", env!("CARGO_MANIFEST_DIR"));
        assert_evidence_adds_up("! grep -s card.4111 export.txt", |flags| {
            explore_command(directory.path(), &[flags, &[faults]].concat(), &["python3", &example])
        });
    }
}

/// Catches a client without a timeout that passes.
#[test]
fn a_silence_finds_a_missing_timeout() {
    let exploration = explore_with_key(&["--fault=silence", "--timeout=3s"], "encrypt");
    let title = "the client waits for a response without a timeout";
    assert_eq!(exploration.titles(), [title], "{}", exploration.text);
}

/// Catches error handling whose calls get no faults.
#[test]
fn calls_that_appear_under_a_fault_are_explored() {
    let script = r#"encrypt || kms GenerateDataKey '{"KeyId":"alias/app","KeySpec":"AES_256"}' || true"#;
    let exploration = explore_with_key(&["--fault=throttle"], script);
    let title = "the command reports success although GenerateDataKey never succeeded";
    assert_eq!(exploration.titles(), [title], "{}", exploration.text);
}

/// Catches a process or a directory that outlives a killed explorer.
#[tokio::test]
async fn a_killed_explorer_leaves_nothing() {
    let directory = tempfile::tempdir().unwrap();
    let script = r#"sleep 600 & echo "$$ $! $KEYRUM_DATA" >new; mv new started; wait"#;
    let mut explorer = Command::new(keyrum());
    explorer.current_dir(directory.path()).args(["lab", "explore", "--", "bash", "-c", script]);
    let mut explorer = explorer.stderr(Stdio::null()).spawn().unwrap();
    let started = async || std::fs::read_to_string(directory.path().join("started")).ok();
    let started = wait::until("the start of the command", wait::LONG, started).await;
    explorer.kill().unwrap();
    explorer.wait().unwrap();
    let [shell, child, data] = started.split_whitespace().collect::<Vec<_>>()[..] else { panic!("{started}") };
    let is_gone = |pid: &str| {
        let is_zombie = std::fs::read_to_string(format!("/proc/{pid}/stat")).is_ok_and(|stat| stat.contains(") Z "));
        is_zombie || test_kill_process(Pid::from_raw(pid.parse().unwrap()).unwrap()).is_err()
    };
    wait::until_true("the cleanup of the processes and the directory", wait::LONG, async || {
        is_gone(shell) && is_gone(child) && !Path::new(data).exists()
    })
    .await;
}

/// Catches an example whose bug the explorer misses, and a repair that it rejects.
#[test]
fn the_bugs_of_the_examples_are_found() {
    if !keyrum_prerequisites::boto3() {
        return;
    }
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    for (example, flags, title) in [
        ("examples/retry.py", "--fault=error-after", "a retry of CreateKey leaves a duplicate key"),
        ("examples/failover.py", "--fault=outage", "after a failover, Decrypt fails with IncorrectKeyException"),
    ] {
        let exploration = explore_command(&root, &[flags, "--may-fail"], &["python3", example]);
        assert_eq!((exploration.code, exploration.titles()), (1, vec![title]), "{}", exploration.text);
        let repaired =
            explore_command(&root, &[flags, "--may-fail", "--must-fail-over"], &["python3", example, "--repaired"]);
        assert_eq!(repaired.code, 0, "{}", repaired.text);
    }
}
