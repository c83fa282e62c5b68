//! Tests `keyrum dev -- COMMAND`, and a cluster that stops together with the program that started it.

use std::io::{BufRead as _, BufReader};
use std::process::{Child, Command, Output, Stdio};

use keyrum_tests::{keyrum, wait};
use rustix::process::{Pid, Signal, kill_process, test_kill_process};

/// Returns a command that runs a shell script under `keyrum dev`, with one node per Region.
fn dev_with_script(flags: &[&str], script: &str) -> Command {
    let mut command = Command::new(keyrum());
    command.args(["dev", "--nodes", "1"]).args(flags);
    command.args(["--", "sh", "-c", script]);
    command.env("PATH", path_with_keyrum());
    command
}

/// Returns a `PATH` value that includes the directory of the `keyrum` binary.
fn path_with_keyrum() -> String {
    let dir = keyrum().parent().unwrap().display().to_string();
    format!("{dir}:{}", std::env::var("PATH").unwrap())
}

/// Returns a command's standard output and standard error.
fn stdout_and_stderr(output: &Output) -> (String, String) {
    let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).unwrap();
    (text(&output.stdout), text(&output.stderr))
}

/// Catches a command that is pointed at the wrong cluster or at none, Keyrum's own messages in the command's standard
/// output, and a lost exit status.
#[test]
fn a_command_finds_its_cluster() {
    // The script prints its environment, and runs `keyrum` commands that must find the cluster without any flag.
    let script = "echo $AWS_REGION $AWS_DEFAULT_REGION $AWS_ENDPOINT_URL $AWS_ACCESS_KEY_ID
        [ $AWS_ENDPOINT_URL_KMS$AWS_ENDPOINT_URL_STS = $KEYRUM_ENDPOINT$KEYRUM_ENDPOINT ] || exit 1
        keyrum log show --region eu-west-1 | tail -1 | wc -l
        keyrum health | sed 's/.* is //'
        keyrum fault kill eu-west-1/leader
        exit 7";
    let mut command = dev_with_script(&["--regions", "eu-west-1,us-east-1"], script);
    let user_variables = [
        ("AWS_REGION", "us-east-1"),
        ("AWS_DEFAULT_REGION", "ap-south-1"),
        ("AWS_ENDPOINT_URL", "http://other"),
        ("AWS_ACCESS_KEY_ID", ""),
    ];
    let output = command.envs(user_variables).output().unwrap();
    let (stdout, stderr) = stdout_and_stderr(&output);
    assert_eq!(output.status.code(), Some(7), "{stdout}{stderr}");
    // The user's Region and endpoint are kept. The Region that the cluster lacks and the empty access key are replaced.
    let expected = "us-east-1 eu-west-1 http://other test\n1\nready: eu-west-1, us-east-1\n\
                    eu-west-1/1 is killed until `keyrum fault heal`\n";
    assert_eq!(stdout, expected, "{stderr}");
}

/// Catches a real secret that a command could sign with, a profile that ignores the endpoint, an identity of the
/// cluster that is replaced by the root user, and a foreign one that runs as the root user although IAM is enforced.
#[test]
fn a_command_keeps_only_the_identities_of_the_cluster() {
    let directory = tempfile::tempdir().unwrap();
    let identities = r#"account = [{ id = "000000000000", user = [
        { name = "ada", access_keys = [{ id = "AKIAADA0000000000001", secret = "ada" }] }] }]"#;
    let credentials = "[ada]\naws_access_key_id = AKIAADA0000000000001\n[real]\naws_access_key_id = AKIAREAL";
    std::fs::write(directory.path().join("identities.toml"), identities).unwrap();
    std::fs::write(directory.path().join("credentials"), credentials).unwrap();

    let script = r#"secret() { (export "$@"; eval "$(keyrum env)" && echo "<$AWS_SECRET_ACCESS_KEY>"); }
        echo $AWS_ACCESS_KEY_ID $AWS_SECRET_ACCESS_KEY $AWS_IGNORE_CONFIGURED_ENDPOINT_URLS
        secret AWS_ACCESS_KEY_ID=AKIAADA0000000000001 AWS_SECRET_ACCESS_KEY=ada
        secret AWS_ACCESS_KEY_ID=test AWS_PROFILE=ada
        secret AWS_ACCESS_KEY_ID=test AWS_PROFILE=real"#;
    let mut command = dev_with_script(&["--enforce-iam", "--identities", "identities.toml"], script);
    command.current_dir(&directory).envs([
        ("AWS_ACCESS_KEY_ID", "AKIAREAL"),
        ("AWS_SECRET_ACCESS_KEY", "real"),
        ("AWS_CONFIG_FILE", "/dev/null"),
        ("AWS_SHARED_CREDENTIALS_FILE", "credentials"),
    ]);

    let (stdout, stderr) = stdout_and_stderr(&command.output().unwrap());
    assert_eq!(stdout, "AKIAREAL test false\n<ada>\n<>\n", "{stderr}");
    assert!(stderr.contains("unset AWS_PROFILE, or pass --role"), "{stderr}");
}

/// Catches a command that is moved out of its Region although that Region starts on first use.
#[test]
fn a_command_keeps_a_first_use_region() {
    let mut command = dev_with_script(&[], "echo $AWS_REGION $AWS_DEFAULT_REGION");
    command.env("AWS_REGION", "us-west-2").env_remove("AWS_DEFAULT_REGION");
    let (stdout, stderr) = stdout_and_stderr(&command.output().unwrap());
    assert_eq!(stdout, "us-west-2 us-west-2\n", "{stderr}");
}

/// Catches a command that passes with an idle fault, also after a reset, and a failed command that loses its status.
#[test]
fn an_idle_fault_fails_a_command() {
    for (script, strict, expected_code, has_notice) in [
        ("keyrum fault answer reset", "", 1, true),
        ("keyrum fault answer reset; keyrum test reset 2>/dev/null", "", 1, true),
        ("keyrum fault answer reset", "0", 0, true),
        ("keyrum fault answer reset; exit 7", "", 7, true),
        ("exit 7", "", 7, false),
    ] {
        let output = dev_with_script(&[], script).env("KEYRUM_STRICT", strict).output().unwrap();
        let (_, stderr) = stdout_and_stderr(&output);
        assert_eq!(
            (output.status.code(), stderr.contains("affected nothing")),
            (Some(expected_code), has_notice),
            "{script}: {stderr}"
        );
        assert!(!stderr.contains("keyrum calls:"), "no call has failed: {stderr}");
    }
}

/// Catches a failed command without the report about its failed call, and a report for one that has passed.
#[test]
fn a_failed_command_gets_the_report() {
    for code in [0, 7] {
        let script = format!(
            "curl -s --noproxy '*' $KEYRUM_ENDPOINT -H 'X-Amz-Target: TrentService.DescribeKey' -d '{{\"KeyId\":\"alias/none\"}}'; exit {code}"
        );
        let output = dev_with_script(&[], &script).output().unwrap();
        let (_, stderr) = stdout_and_stderr(&output);
        assert_eq!((output.status.code(), stderr.contains("NotFoundException")), (Some(code), code != 0), "{stderr}");
    }
}

/// Catches a command that ignores its profile's Region, which starts on first use, or loses the profile's emulator.
#[test]
fn a_command_follows_its_profile() {
    let config = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&config, "[default]\nregion = us-west-2\nendpoint_url = http://other\nuse_fips_endpoint = true")
        .unwrap();
    let mut command = dev_with_script(&[], "echo $AWS_REGION $AWS_USE_FIPS_ENDPOINT $AWS_ENDPOINT_URL");
    command.env_clear().env("PATH", path_with_keyrum()).env("AWS_CONFIG_FILE", config.path());
    let (stdout, stderr) = stdout_and_stderr(&command.output().unwrap());
    assert_eq!(stdout, "us-west-2 false\n", "{stderr}");
}

/// Catches an error that does not name a command which cannot be run, and a command that is killed by a signal but
/// reported as successful.
#[test]
fn exit_codes_follow_shell_conventions() {
    let mut missing = Command::new(keyrum());
    missing.args(["dev", "--nodes", "1", "--", "no-such-command"]);
    let output = missing.output().unwrap();
    let (stdout, stderr) = stdout_and_stderr(&output);
    assert_eq!((output.status.code(), &*stdout), (Some(127), ""), "{stderr}");
    assert!(stderr.contains("no-such-command: command not found"), "{stderr}");
    // A shell reports death by a signal as 128 plus the signal's number, which is 9 for SIGKILL.
    let killed = dev_with_script(&[], "kill -KILL $$").status().unwrap();
    assert_eq!(killed.code(), Some(137));
}

/// Catches a signal that stops the cluster while the command is still using it.
#[test]
fn signals_are_forwarded_to_the_command() {
    for (signal, name) in [(Signal::TERM, "TERM"), (Signal::INT, "INT")] {
        // The script exits with status 3 only if it receives the signal while the cluster still responds.
        let script =
            format!("trap 'keyrum cluster status >/dev/null && exit 3' {name}; echo up; while :; do sleep 0.01; done");
        let mut command = dev_with_script(&[], &script);
        let mut child = command.stdout(Stdio::piped()).spawn().unwrap();
        wait_for_first_line(&mut child);
        kill_process(Pid::from_child(&child), signal).unwrap();
        assert_eq!(child.wait().unwrap().code(), Some(3), "{name}");
    }
}

/// Catches a cluster that outlives the process that started it.
#[tokio::test]
async fn a_cluster_stops_when_its_standard_input_closes() {
    let flags = "--ephemeral --nodes 1 --port 0 --until-stdin-closes";
    let mut command = Command::new(keyrum());
    command.arg("dev").args(flags.split(' '));
    command.stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut child = command.spawn().unwrap();
    wait_for_first_line(&mut child);
    let pid = Pid::from_child(&child);
    assert!(test_kill_process(pid).is_ok());
    drop(child.stdin.take());
    let ended = async || child.try_wait().unwrap();
    let status = wait::until("exit of `keyrum dev`", wait::SHORT, ended).await;
    assert!(status.success(), "{status}");
}

/// Waits until `child` has printed its first line.
fn wait_for_first_line(child: &mut Child) {
    let output = child.stdout.as_mut().unwrap();
    let mut line = String::new();
    BufReader::new(output).read_line(&mut line).unwrap();
    assert!(!line.is_empty());
}
