//! Which stack a template without `STACK=` gets on existing data.

use std::fs;
use std::process::Command;

use keyrum_tests::{combined_output, keyrum};

const BOTH: &str = "--seed-file src/x/template.yaml --seed-file src/y/template.yaml";

/// Two services whose templates have the same name and logical ID. The directory `data` has loaded that of `x`.
struct Services(tempfile::TempDir);

impl Services {
    fn new() -> Self {
        let services = Self(tempfile::tempdir().unwrap());
        for name in ["x", "y"] {
            let dir = services.0.path().join("src").join(name);
            let text = format!("Description: {name}\nResources: {{Key: {{Type: AWS::KMS::Key}}}}");
            fs::create_dir_all(&dir).unwrap();
            fs::write(dir.join("template.yaml"), text).unwrap();
        }
        services.start("data", "--seed-file src/x/template.yaml").unwrap();
        services
    }

    fn shell(&self, line: &str) -> Result<String, String> {
        let output = Command::new("sh").args(["-ec", line]).env("K", keyrum()).current_dir(&self.0).output().unwrap();
        let text = combined_output(&output);
        if output.status.success() { Ok(text) } else { Err(text) }
    }

    fn start(&self, data: &str, flags: &str) -> Result<String, String> {
        self.shell(&format!("\"$K\" dev --port=0 --nodes=1 --regions=us-east-1 --data={data} {flags} -- true"))
    }

    /// Writes a SAM template with a function, a key with the logical ID `key`, and these aliases for that key.
    fn write(&self, file: &str, key: &str, aliases: &[&str]) {
        let mut text = format!(
            "Transform: AWS::Serverless-2016-10-31\nResources:\n  {key}: {{Type: AWS::KMS::Key}}\n  \
             Function: {{Type: AWS::Serverless::Function}}\n"
        );
        for name in aliases {
            text += &format!(
                "  {name}: {{Type: AWS::KMS::Alias, Properties: {{AliasName: alias/{name}, TargetKeyId: !Ref {key}}}}}\n"
            );
        }

        let file = self.0.path().join(file);
        fs::create_dir_all(file.parent().unwrap()).unwrap();
        fs::write(file, text).unwrap();
    }
}

fn keys(summary: &str) -> Vec<&str> {
    summary.lines().filter(|line| line.contains("Key: arn:")).collect()
}

/// Catches a stack that gets new keys after a restore or in a moved checkout.
#[test]
fn stacks_keep_their_keys() {
    let services = Services::new();
    let first = services.start("data", BOTH).unwrap();
    assert_eq!(keys(&first).len(), 2, "{first}");
    services
        .shell(r#""$K" cluster backup --data data --output copy; "$K" cluster restore copy --data new/data"#)
        .unwrap();
    let restored = services.start("new/data", BOTH).unwrap();
    assert_eq!(keys(&restored), keys(&first));
    assert!(!restored.contains("takes over"), "{restored}");
    services.shell("mv src moved").unwrap();
    let moved = services.start("data", &BOTH.replace("src", "moved"));
    assert_eq!(keys(&moved.unwrap()), keys(&first));
}

/// Catches a template that is rejected, or that silently takes or abandons a stack, if the stack's file is unknown, as
/// in data of version 1.4.
#[test]
fn a_stack_without_a_recorded_file_only_warns() {
    let services = Services::new();
    services.write("src/x/template.yaml", "Key", &["orders"]);
    let first = services.start("data", "--seed-file src/x/template.yaml").unwrap();

    services.shell("rm data/stack-files.json").unwrap();
    services.write("src/x/template.yaml", "Key", &["orders", "added"]);
    for warns in [true, false] {
        let edited = services.start("data", "--seed-file src/x/template.yaml").unwrap();
        assert_eq!(edited.contains("takes over"), warns, "{edited}");
        assert_eq!(keys(&edited), keys(&first));
    }

    services.shell("rm data/stack-files.json").unwrap();
    let both = services.start("data", BOTH).unwrap();
    assert!(both.contains("keep that stack's keys, use --seed-file template@us-east-1=src/x/"), "{both}");
}

/// Catches a second service that gets the key of the first, a copied template that does not get its own, and an edit that
/// is applied on a guess.
#[test]
fn only_the_contents_reject_a_file() {
    let services = Services::new();
    let start = |dir: &str, aliases: &[&str]| {
        services.write(&format!("{dir}/template.yaml"), "Key", aliases);
        services.start("data", &format!("--seed-file {dir}/template.yaml"))
    };
    let first = start("src/x", &["orders", "old"]).unwrap();

    let error = start("billing", &["billing"]).unwrap_err();
    assert!(error.contains("alias/billing instead of"), "{error}");

    for (dir, aliases) in
        [("builds/41", ["orders", "old"].as_slice()), ("builds/42", ["orders", "old", "new"].as_slice())]
    {
        let moved = start(dir, aliases).unwrap();
        assert_eq!(keys(&moved), keys(&first));
        assert!(moved.contains("takes over") && !moved.contains("billing"), "{moved}");
    }

    let error = start("builds/43", &["orders"]).unwrap_err();
    assert!(error.contains("would change") && error.contains("--seed-file template@us-east-1="), "{error}");
    services.start("data", "--seed-file template=builds/43/template.yaml").unwrap();
}

/// Catches an edit that passes for another service because the project has moved together with its data.
#[test]
fn a_project_moves_with_its_data() {
    let services = Services::new();
    services.write("old/template.yaml", "Key", &["orders"]);
    let first = services.start("old/data", "--seed-file old/template.yaml").unwrap();

    services.shell("mv old new").unwrap();
    services.write("new/template.yaml", "Key", &["renamed"]);
    let moved = services.start("new/data", "--seed-file new/template.yaml").unwrap();
    assert_eq!(keys(&moved), keys(&first));
}

/// Catches an update that disables another service's key on a guess, and one that is rejected for a mere copy.
#[test]
fn an_update_removes_nothing_on_a_guess() {
    let services = Services::new();
    services.write("billing/template.yaml", "BillingKey", &[]);
    let error = services.start("data", "--seed-file billing/template.yaml --update-stacks").unwrap_err();
    assert!(error.contains("would remove arn:aws:kms:"), "{error}");

    services.write("copy/template.yaml", "Key", &["added"]);
    let updated = services.start("data", "--seed-file copy/template.yaml --update-stacks").unwrap();
    assert!(updated.contains("takes over"), "{updated}");
}

/// Catches a moved template that is rejected because of the role that version 1.4 did not generate.
#[test]
fn a_state_machines_role_suggests_no_other_service() {
    let services = Services::new();
    for (dir, kind) in [("src/x", "Function"), ("src/y", "StateMachine")] {
        let text = format!(
            "Transform: AWS::Serverless-2016-10-31\nResources: {{Key: {{Type: AWS::KMS::Key}}, {kind}: {{Type: AWS::Serverless::{kind}}}}}"
        );
        fs::write(services.0.path().join(dir).join("template.yaml"), text).unwrap();
        services.start("data", &format!("--seed-file {dir}/template.yaml --update-stacks=false")).unwrap();
    }
}
