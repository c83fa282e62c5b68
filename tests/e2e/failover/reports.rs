//! Runs the command on the example with a key per Region: its verdicts, the table `[failover]`, and the report files.

use std::fs;
use std::process::Stdio;

use keyrum_tests::{combined_output, keyrum, wait};
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::process::Command;

use super::items;

const EXAMPLE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../examples/copies");
const CHECK: &str = "keyrum failover check";

/// A key without a replica, which breaks.
const CACHE: &str = "keys: [{id: 0b7c5a1e-3f52-4d0a-9c11-6e2f8a4d7b90, aliases: [alias/cache]}]";

/// A copy of the example.
struct Project(TempDir);

impl Project {
    fn new() -> Self {
        let directory = tempfile::tempdir().unwrap();
        for name in ["keyrum.toml", "main.yaml", "standby.yaml"] {
            fs::copy(format!("{EXAMPLE}/{name}"), directory.path().join(name)).unwrap();
        }
        std::os::unix::fs::symlink(keyrum().canonicalize().unwrap(), directory.path().join("keyrum")).unwrap();
        Self(directory)
    }

    /// Returns the example with a key that breaks, and with these lines in `[failover]`.
    fn with_cache(settings: &str) -> Self {
        let project = Self::new();
        project.write("cache.yaml", CACHE);
        project.edit("keyrum.toml", "seed_files = [", "seed_files = ['cache.yaml', ");
        project.write("keyrum.toml", &format!("{}[failover]\n{settings}\n", project.read("keyrum.toml")));
        project
    }

    fn read(&self, name: &str) -> String {
        fs::read_to_string(self.0.path().join(name)).unwrap()
    }

    fn write(&self, name: &str, text: &str) {
        fs::write(self.0.path().join(name), text).unwrap();
    }

    fn edit(&self, name: &str, old: &str, new: &str) {
        let text = self.read(name);
        assert!(text.contains(old), "{name} lacks {old}");
        self.write(name, &text.replace(old, new));
    }

    fn shell(&self, line: &str) -> Command {
        let mut command = Command::new("sh");
        command.args(["-ec", &format!("PATH=$PWD:$PATH; {line}")]).current_dir(self.0.path()).kill_on_drop(true);
        command
    }

    /// Runs a shell command that must exit with `status` and print `expected`.
    async fn expect(&self, line: &str, status: i32, expected: &str) {
        let output = self.shell(line).output().await.unwrap();
        let text = combined_output(&output);
        assert!(output.status.code() == Some(status) && text.contains(expected), "{line}: {}\n{text}", output.status);
    }

    async fn json(&self, line: &str) -> Value {
        let output = self.shell(line).output().await.unwrap();
        serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("{line}\n{}", combined_output(&output)))
    }

    /// Returns the digests of files as `sha256sum` computes them.
    async fn digests(&self, files: &str) -> Value {
        let output = self.shell(&format!("sha256sum {files}")).output().await.unwrap();
        let text = String::from_utf8(output.stdout).unwrap();
        text.lines().map(|line| line.split_once("  ").unwrap()).map(|(digest, file)| (file, digest)).collect()
    }
}

/// Catches an example that needs an acceptance, or that passes although its copies are not judged.
#[tokio::test]
async fn the_example_with_a_key_per_region_passes_until_it_is_broken() {
    let report = Project::new().json(&format!("{CHECK} --json")).await;
    assert_eq!((&report["result"], &report["accepted"]), (&json!("ok"), &json!([])), "{}", report["text"]);
    let copies = Vec::from_iter(items(&report["judged"]).iter().filter(|judged| judged["kind"] == "copy"));
    assert_eq!(copies.len(), 4, "the bucket and the secret are judged in both directions");
    let orders = json!("arn:aws:iam::111122223333:role/orders");
    assert!(copies.iter().all(|copy| items(&copy["principals"]).contains(&orders)), "{copies:?}");

    for (old, new, expected) in [
        ("{Status: Enabled}", "{Status: Disabled}", "Bucket"),
        ("[kms:Encrypt, kms:Decrypt]", "[kms:Decrypt]", "role/replication"),
        (", secretsmanager.*.amazonaws.com]", ", secretsmanager.us-east-1.amazonaws.com]", "role/orders"),
    ] {
        let project = Project::new();
        project.edit("main.yaml", old, new);
        project.expect(CHECK, 1, expected).await;
    }
}

/// Catches a setting that is ignored, a flag that drops the file's acceptances or loses against its other settings, and
/// an error that hides where a setting came from.
#[tokio::test]
async fn flags_add_to_the_acceptances_and_replace_the_other_settings() {
    let project = Project::with_cache("lose = 'us-east-1'\naccept_keys = { 'alias/cache' = 'Rebuilt at start' }");
    project.expect(CHECK, 0, "Reason for accepting alias/cache: Rebuilt at start").await;

    let report = project.json(&format!("{CHECK} --json --lose eu-west-1 --accept-key alias/orders")).await;
    let settings = &report["provenance"]["settings"];
    assert_eq!(settings["lose"], "eu-west-1");
    assert_eq!(settings["accept_keys"], json!(["alias/orders", "alias/cache"]));

    project.expect(&format!("{CHECK} --to us-east-1"), 2, "keyrum.toml sets lose)").await;
    project.expect(&format!("{CHECK} --no-project cache.yaml"), 1, "alias/cache").await;
    project.expect(&format!("keyrum project >shown.toml; {CHECK} --project shown.toml"), 0, "Rebuilt at start").await;
}

/// Catches a running cluster that ignores the table, whether the command or a test package checks it, or that keeps an
/// acceptance which has left the file.
#[tokio::test]
async fn the_table_applies_to_a_running_cluster() {
    let project = Project::with_cache("accept_keys = { 'alias/cache' = 'Rebuilt at start' }");
    let line = "exec keyrum dev --nodes 1 --port 0 --until-stdin-closes --ready-file ready.json";
    let mut dev = project.shell(line).stdin(Stdio::piped()).stdout(Stdio::null()).spawn().unwrap();
    wait::until_true("the cluster is ready", wait::SHORT, async || project.0.path().join("ready.json").exists()).await;
    let ready: Value = serde_json::from_str(&project.read("ready.json")).unwrap();

    // Outside the project, the command sends what a package sends.
    let remote = format!("cd /; {CHECK} --endpoint {}", ready["endpoint"].as_str().unwrap());
    project.expect(&remote, 0, "Rebuilt at start").await;
    project.expect(&format!("{remote} --no-project"), 1, "alias/cache").await;

    let provenance = &project.json(&format!("{CHECK} --json")).await["provenance"];
    assert_eq!(provenance["inputs"], project.digests("keyrum.toml").await);
    assert!(provenance["log_positions"]["eu-west-1"].as_u64().is_some_and(|index| index > 0), "{provenance}");

    project.edit("keyrum.toml", "accept_keys", "# accept_keys");
    project.expect(&remote, 1, "alias/cache").await;
    assert!(dev.wait().await.unwrap().success());
}

/// Catches an explorer whose cluster lacks the table, so that a test with `assert_failover` fails without any fault.
#[tokio::test]
async fn the_table_applies_under_the_explorer() {
    let project = Project::with_cache("accept_keys = { 'alias/cache' = 'Rebuilt at start' }");
    project.write("check.sh", &format!("exec >checked.txt; cd /; {CHECK}"));
    project.shell("keyrum lab explore -- sh check.sh").output().await.unwrap();
    assert!(project.read("checked.txt").contains("Rebuilt at start"));
}

/// Catches an input without its digest, a digest of other bytes than the file's, and a parameter's value in a report.
#[tokio::test]
async fn the_report_identifies_every_input() {
    let project = Project::new();
    let nested = "Resources: {Keys: {Type: AWS::CloudFormation::Stack, Properties: {TemplateURL: standby.yaml}}}";
    project.write("outer.yaml", &format!("Parameters: {{Token: {{Type: String}}}}\r\n{nested}\r\n"));
    project.write("cache.yaml", CACHE);
    project.write("identities.toml", "[[account]]\nid = '111122223333'");

    let flags =
        "--identities identities.toml --seed-parameter Token=hunter2 -o r.html --junit r.xml --json-file r.json";
    project.expect(&format!("cat cache.yaml | {CHECK} outer.yaml - {flags}"), 1, "Checked by Keyrum ").await;
    let mut expected = project.digests("keyrum.toml outer.yaml standby.yaml identities.toml").await;
    expected["/dev/stdin"] = project.digests("cache.yaml").await["cache.yaml"].take();

    let report: Value = serde_json::from_str(&project.read("r.json")).unwrap();
    assert_eq!(report["provenance"]["inputs"], expected);
    assert_eq!(report["provenance"]["settings"]["seed_parameters"], json!(["Token"]));
    for text in ["r.html", "r.xml", "r.json"].map(|name| project.read(name)) {
        assert!(!text.contains("hunter2"));
        assert!(expected.as_object().unwrap().values().all(|digest| text.contains(digest.as_str().unwrap())));
    }
}

/// Catches JUnit that is green although the check fails, a reason that becomes markup, and a report that replaces an
/// input or whose error looks like a finding.
#[tokio::test]
async fn each_format_agrees_with_the_exit_status() {
    let project = Project::with_cache("accept_keys = { 'alias/cache' = '<b>Rebuilt</b> & {{style}}' }");
    let line = format!("{CHECK} -o r.html --junit r.xml");
    project.expect(&line, 0, "Wrote ").await;
    assert!(project.read("r.xml").contains(r#"failures="0" errors="0""#));
    for name in ["r.html", "r.xml"] {
        assert!(project.read(name).contains("&lt;b&gt;Rebuilt&lt;/b&gt; &amp; {{style}}"), "{name}");
    }

    project.expect(&format!("{line} --no-project cache.yaml"), 1, "").await;
    assert!(project.read("r.xml").contains(r#"failures="1" errors="0""#));
    project.write("blank.yaml", "");
    project.expect(&format!("{line} @us-east-1=main.yaml @eu-west-1=standby.yaml blank.yaml"), 3, "").await;
    assert!(!project.read("r.xml").contains(r#"errors="0""#));

    for file in ["keyrum.toml", "main.yaml", "missing/r.html"] {
        project.expect(&format!("{CHECK} -o {file}"), 2, "nothing was started").await;
    }
}
