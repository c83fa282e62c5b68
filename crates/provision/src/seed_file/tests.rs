//! Tests the reading of several seed files, without a cluster: their stack names, and the values that they share.
//!
//! Each `Project::check` acts as one start with the same data directory. `<a b>` lists the names of its stacks.

use keyrum_types::AliasName;

use super::*;
use crate::first_use::FirstUsePolicy;

const KEY: &str = "Resources: {Key: {Type: AWS::KMS::Key}}";

/// A directory with seed files and a data directory.
struct Project(tempfile::TempDir);

impl Project {
    fn new(files: &[(&str, &str)]) -> Self {
        let dir = tempfile::tempdir().unwrap();
        std::fs::create_dir(dir.path().join("data")).unwrap();
        for (name, text) in files {
            let file = dir.path().join(name);
            std::fs::create_dir_all(file.parent().unwrap()).unwrap();
            std::fs::write(file, text).unwrap();
        }
        Self(dir)
    }

    /// Reads the values of `--seed-file`, which are separated by spaces, as a start does.
    fn read(&self, files: &str, parameters: &[(String, String)]) -> Result<SeedFile, String> {
        let sources = Vec::from_iter(files.split(' ').map(|text| {
            let mut source = SeedSource::parse(text.into()).unwrap();
            source.path = self.0.path().join(source.path);
            source
        }));
        let defaults = SeedDefaults {
            region: &"us-east-1".parse().unwrap(),
            regions: &[],
            policy: &FirstUsePolicy {
                data: Some(self.0.path().join("data")),
                is_enabled: true,
                configured_region: None,
                nodes: 1,
            },
            account: "000000000000".parse().unwrap(),
            parameters,
            organization: crate::OrganizationUse::Ignore,
        };

        let seeds = SeedFile::read_all(&sources, &defaults).map_err(|error| error.to_string())?;
        seeds.stack_files.write().unwrap();
        Ok(seeds)
    }

    /// Checks a part of the stacks' names and the warnings, or of the error.
    #[track_caller]
    fn check(&self, files: &str, expected: &str) {
        let text = self.read(files, &[]).map_or_else(
            |error| error,
            |seeds| {
                let names = seeds.catalog().unwrap().stacks.iter().map(|stack| stack.name.as_str());
                format!("<{}> {:?}", Vec::from_iter(names).join(" "), seeds.warnings(|_| false))
            },
        );
        assert!(text.contains(expected), "{expected} is not in:\n{text}");
    }
}

/// Catches two services that share a key, and a stack that loses its keys when another file is added or removed.
#[test]
fn files_of_one_name_have_separate_stacks() {
    let other = format!("{KEY}\nDescription: other");
    let files = [("a/template.yaml", KEY), ("b/template.yaml", &other), ("a/.aws-sam/build/template.yaml", &other)];
    let project = Project::new(&files);
    project.check("a/template.yaml b/template.yaml", "<a-template b-template>");
    project.check("b/template.yaml", "<b-template> []");
    project.check("x=a/template.yaml x=b/template.yaml", "also defines the stack x");
    project.check("x=a/template.yaml x@eu-west-1=a/template.yaml", "<x x> []");

    let project = Project::new(&files);
    project.check("a/template.yaml", "<template> []");
    project.check("a/.aws-sam/build/template.yaml", "<template> []");
    project.check("a/template.yaml", "<template> []");
    project.check("b/template.yaml a/template.yaml", "<b-template template>");
    project.check("template=b/template.yaml", "<template> []");
}

/// Catches a stack that gets another name, and so other keys, when its file moves.
#[test]
fn a_moved_file_keeps_its_stack() {
    let files = ["41/a", "41/b", "42/a", "42/b", "42/c"].map(|dir| format!("{dir}/template.yaml"));
    let project = Project::new(&Vec::from_iter(files.iter().map(|file| (file.as_str(), KEY))));
    project.check("41/a/template.yaml", "<template>");
    project.check("41/a/template.yaml 41/b/template.yaml", "<template b-template>");

    project.check("42/b/template.yaml", "<b-template>");
    project.check("42/c/template.yaml 42/a/template.yaml", "<c-template template>");
}

/// Catches a value that passes between files in only one order, and a replica that lacks its primary key's spec.
#[test]
fn files_share_values_in_any_order() {
    let project = Project::new(&[
        (
            "keys.yaml",
            "Outputs: {Arn: {Value: !GetAtt Key.Arn, Export: {Name: key}}}
Resources:
  Key: {Type: AWS::KMS::Key, Properties: {MultiRegion: true, KeySpec: ECC_NIST_P256, KeyUsage: SIGN_VERIFY}}
  Name: {Type: AWS::SSM::Parameter, Properties: {Name: /alias, Value: alias/app}}",
        ),
        (
            "app.yaml",
            "Resources: {Alias: {Type: AWS::KMS::Alias, Properties: {AliasName: '{{resolve:ssm:/alias}}', TargetKeyId: !ImportValue key}}}",
        ),
        (
            "standby.yaml",
            "Parameters: {Primary: {Type: String}}
Resources: {Key: {Type: AWS::KMS::ReplicaKey, Properties: {PrimaryKeyArn: !Ref Primary}}}",
        ),
        (
            "plain.yaml",
            "keys: [{id: mrk-1234abcd12ab34cd56ef1234567890ab, spec: ECC_NIST_P256, usage: SIGN_VERIFY, aliases: [alias/app]}]",
        ),
    ]);

    for (files, primary) in [
        ("keys.yaml app.yaml @eu-west-1=standby.yaml", "{{resolve:output:keys.Arn}}"),
        ("@eu-west-1=standby.yaml app.yaml keys.yaml", "{{resolve:output:keys@us-east-1.Arn}}"),
        (
            "@eu-west-1=standby.yaml plain.yaml",
            "arn:aws:kms:us-east-1:000000000000:key/mrk-1234abcd12ab34cd56ef1234567890ab",
        ),
    ] {
        let keys = project.read(files, &[("Primary".into(), primary.into())]).unwrap().description.keys;
        let seed = &keys[0].seed;
        assert_eq!((keys.len(), seed.spec.name(), seed.replicas.len()), (1, "ECC_NIST_P256", 1));
        assert_eq!(seed.settings.aliases, [AliasName::new("alias/app").unwrap()]);
    }

    project.check("keys.yaml app.yaml plain.yaml", "alias/app is assigned to two keys");
    project.check("plain.yaml plain.yaml", "is defined twice");
    project.check("name=plain.yaml", "remove the stack name");
}

/// Catches stacks that could not be deployed together, but load without a notice or never finish loading.
#[test]
fn dependencies_between_stacks_are_checked() {
    let stack = |export, import| {
        format!(
            "Outputs: {{O: {{Value: v, Export: {{Name: {export}}}}}}}
Resources: {{Key: {{Type: AWS::KMS::Key, Properties: {{Description: !ImportValue {import}}}}}}}"
        )
    };
    let nest = |file| {
        format!("Resources: {{Child: {{Type: AWS::CloudFormation::Stack, Properties: {{TemplateURL: {file}}}}}}}")
    };

    let project = Project::new(&[
        ("a", &stack("a", "b")),
        ("b", &stack("b", "a")),
        ("outer", &nest("inner")),
        ("inner", &nest("./outer")),
    ]);
    project.check("a b", "circular dependency: a -> b -> a");
    project.check("a c=a", "would reject the export a");
    project.check("a b c=b", "the import b is ambiguous");
    project.check("outer", "outer includes itself");
}

/// Catches an error that names only the effect of an invisible character, a comment or an empty file.
#[test]
fn errors_name_the_real_cause() {
    for (text, expected) in [
        ("Resources:\n  Key:\n    Type:\u{a0}AWS::KMS::Key", "line 3: the line contains a non-ASCII space"),
        (
            "Resources:\n  Key:\n    \u{200b}Type: AWS::KMS::Key",
            "line 3: the line contains the invisible character U+200B",
        ),
        ("# Keys\u{2028}Resources:\u{2028}  Key: {Type: AWS::KMS::Key}", "save the file with LF or CRLF line endings"),
        ("// Keys\n{\n\"Resources\": {\"Key\": {\"Type\": \"AWS::KMS::Key\"}}}", "line 1: the line contains a comment"),
        ("\n", "the file is empty"),
    ] {
        Project::new(&[("file", text)]).check("app=file", expected);
    }
}

/// Catches a YAML error for input of no known format, and a broken seed file that loses its precise error.
#[test]
fn only_input_of_no_known_format_gets_the_list_of_formats() {
    let formats = "terraform show -json";
    let large = format!(r#"{{"key": 1, "Resources": ["{}"]}}"#, "a".repeat(300_000));
    for (text, expected) in [
        ("\nNo changes. Your infrastructure matches the configuration.\n", formats),
        ("// Settings\nexport default {\n  keys: [],\n};\n", formats),
        (r#"{"name": "app", "settings": {"keys": []}}"#, formats),
        ("[1, 2]", formats),
        (large.as_str(), formats),
        ("// Counts keys\ntemplate.findResources('AWS::KMS::Key');\n", formats),
        ("kind: Pod\n", formats),
        ("\u{7f}ELF\0\0\0\u{1}", formats),
        ("kyes: []", "unknown field `kyes`"),
        (r#"{"key": []}"#, "unknown field `key`"),
        ("version: 1\nkeys: []", "unknown field `version`"),
        ("// Keys\n{\n\"keys\": []}", "contains a comment"),
    ] {
        Project::new(&[("file", text)]).check("file", expected);
    }

    assert!(Project::new(&[("file", r#""\x6beys": []"#)]).read("file", &[]).is_ok());
}

const PRIMARY: &str = "Outputs: {Arn: {Value: !GetAtt Key.Arn}, Two: {Value: !Sub '${Key.Arn},${Key.Arn}'}}
Resources: {Key: {Type: AWS::KMS::Key, Properties: {MultiRegion: true}}}";

/// Catches a replica that names a template's key by its ARN in AWS, and that cannot be paired with that key.
#[test]
fn a_literal_primary_arn_is_paired_on_request() {
    let id = "mrk-1234abcd12ab34cd56ef1234567890ab";
    let replica = format!(
        "Resources: {{Copy: {{Type: AWS::KMS::ReplicaKey, Properties: {{PrimaryKeyArn: 'arn:aws:kms:us-east-1:000000000000:key/{id}'}}}}}}"
    );
    let project = Project::new(&[("main", PRIMARY), ("standby", &replica)]);
    let files = "main @eu-west-1=standby";
    project.check(files, &format!("pair the two with --seed-parameter main:Key.KeyId={id}"));

    let seeds = project.read(files, &[("main:Key.KeyId".into(), id.into())]).unwrap();
    let [key] = &seeds.description.keys[..] else { panic!("the keys are not paired") };
    assert_eq!((key.seed.key.id.to_string().as_str(), key.seed.replicas.len()), (id, 1));
    assert!(seeds.warnings(|_| false).is_empty());

    let error = project.read(files, &[("Key.KeyId".into(), "abc".into())]).err().unwrap();
    assert!(error.contains("Key.KeyId must be mrk-"), "{error}");
}

/// Catches an output that stays unresolved in a list, in a supplied policy or in a supplied attribute.
#[test]
fn outputs_resolve_in_every_supplied_value() {
    let policy = "arn:aws:iam::000000000000:policy/shared";
    let user = format!(
        "Parameters: {{Keys: {{Type: CommaDelimitedList}}}}
Resources:
  Thing: {{Type: AWS::SQS::Queue}}
  User: {{Type: AWS::IAM::User, Properties: {{ManagedPolicyArns: ['{policy}'], Tags: [{{Key: T, Value: !GetAtt Thing.Key}}],
    Policies: [{{PolicyName: p, PolicyDocument: {{Statement: {{Effect: Allow, Action: 'kms:*', Resource: !Ref Keys}}}}}}]}}}}"
    );
    let parameters = [
        ("Keys", "{{resolve:output:main.Two}}"),
        ("Thing.Key", "{{resolve:output:main.Arn}}"),
        (policy, r#"{"Statement": {"Effect": "Allow", "Action": "kms:*", "Resource": "{{resolve:output:main.Arn}}"}}"#),
    ];

    let project = Project::new(&[("main", PRIMARY), ("user", &user)]);
    let seeds = project.read("main user", &parameters.map(|(name, value)| (name.into(), value.into()))).unwrap();
    let identities = format!("{:?}", seeds.description.identities);
    assert_eq!(identities.matches("\"arn:aws:kms:us-east-1:000000000000:key/mrk-").count(), 4, "{identities}");
}

/// Catches callers that land in another account than a CDK app's only one, or that lose a stack in the default account.
#[test]
fn the_only_account_of_a_cdk_app_is_the_default() {
    let stack = "{type: 'aws:cloudformation:stack', environment: 'aws://111122223333/us-east-1', \
                 properties: {templateFile: app.yaml}}";
    let manifest = format!("{{artifacts: {{App: {stack}}}}}");
    let project =
        Project::new(&[("out/manifest.json", &manifest), ("out/app.yaml", KEY), ("more.yaml", "Resources: {}")]);

    let account = |files| project.read(files, &[]).unwrap().deployed_account().map(|account| account.to_string());
    assert_eq!(account("out").as_deref(), Some("111122223333"));
    assert_eq!(account("out more.yaml"), None);
}
