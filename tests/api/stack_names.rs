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

/// Catches a template that silently takes, updates or abandons a stack whose file is unknown, as in data of version 1.4.
#[test]
fn a_guessed_name_is_never_silent() {
    let services = Services::new();
    services.shell("rm data/stack-files.json; cp src/x/template.yaml src/y/template.x.yaml").unwrap();
    for flags in [BOTH, "--seed-file src/y/template.yaml --update-stacks"] {
        let error = services.start("data", flags).unwrap_err();
        assert!(error.contains("--seed-file template@us-east-1="), "{error}");
    }
    for warns in [true, false] {
        let text = services.start("data", "--seed-file src/y/template.yaml").unwrap();
        assert_eq!(text.contains("OTHER-NAME"), warns, "{text}");
    }
    let error = services.start("data", "--seed-file src/y/template.x.yaml").unwrap_err();
    assert!(error.contains("would share"), "{error}");
}

/// Catches an upgrade that fails because of the role that version 1.4 did not generate.
#[test]
fn a_state_machines_role_suggests_no_other_service() {
    let services = Services::new();
    for kind in ["Function", "StateMachine"] {
        let text = format!(
            "Transform: AWS::Serverless-2016-10-31\nResources: {{Key: {{Type: AWS::KMS::Key}}, {kind}: {{Type: AWS::Serverless::{kind}}}}}"
        );
        fs::write(services.0.path().join("template.yaml"), text).unwrap();
        services.shell("rm data/stack-files.json").unwrap();
        services.start("data", "--seed-file template.yaml").unwrap();
    }
}

/// Catches a second service that gets the key of a stack whose file is unknown, and an edited template that does not.
#[test]
fn resources_tell_services_apart() {
    let services = Services::new();
    let start = |aliases: &str| {
        let mut text = "Transform: AWS::Serverless-2016-10-31\nResources:\n  Key: {Type: AWS::KMS::Key}\n  \
            Function: {Type: AWS::Serverless::Function}\n"
            .to_owned();
        for name in aliases.split(' ') {
            text += &format!(
                "  {name}: {{Type: AWS::KMS::Alias, Properties: {{AliasName: alias/{name}, TargetKeyId: !Ref Key}}}}\n"
            );
        }
        fs::write(services.0.path().join("template.yaml"), text).unwrap();
        services.shell("rm -f data/stack-files.json").unwrap();
        services.start("data", "--seed-file template.yaml")
    };
    let first = start("orders old").unwrap();
    let error = start("billing").unwrap_err();
    assert!(error.contains("alias/billing instead of"), "{error}");
    let edited = start("orders new").unwrap();
    assert_eq!(keys(&edited), keys(&first));
    assert!(!edited.contains("billing"), "{edited}");
}
