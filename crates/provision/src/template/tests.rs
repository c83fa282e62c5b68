//! Tests the translation of templates, without a cluster.
//!
//! Most tests call `check` with a template, the values of `--seed-parameter`, and texts that must appear in the result.
//! `describe` renders that result as one text. A key's tag `T` shows the value of a function, as in `(T, a+b)`.

use std::path::Path;

use super::*;
use crate::description::WantedState;

mod skips;

/// Translates a template or directory, and returns the report, seeds and policies as text, or else the error.
fn describe(path: &Path, text: Option<&str>, parameters: &[&str]) -> String {
    let parameters: Vec<_> = parameters
        .iter()
        .map(|text| text.split_once('=').unwrap())
        .map(|(name, value)| (name.into(), value.into()))
        .collect();
    let home = ("111122223333".parse().unwrap(), &"us-east-1".parse().unwrap());
    let source = SeedSource::from(path.to_owned());
    let sources = [TemplateSource { source: &source, text: text.map(str::to_owned) }];
    let mut contents = match translate(&sources, home, &parameters, &mut StackFiles::default()) {
        Ok(translated) => translated,
        Err(Problem { at, text, .. }) => {
            return format!("{}:{}: {text}", at.file.display(), at.line);
        }
    };

    handler_roles::note_gaps(&mut contents, &|_| false);

    let mut text = contents.summary;
    for (at, warning) in contents.catalog.warnings {
        text += &format!("warning on line {}: {warning}\n", at.line);
    }
    for (arn, at) in contents.catalog.unknown_principals {
        text += &format!("warning on line {}: unknown {arn}\n", at.line);
    }
    for note in contents.catalog.notes.values().flatten() {
        text += &format!("{}\n", serde_json::to_string(note).unwrap());
    }
    for seed in contents.keys.iter().map(|key| &key.seed) {
        let days = seed.rotation.map(|rotation| rotation.period.days());
        text += &format!("{} {} {days:?} {:?}\n", seed.spec, seed.usage, seed.settings.tags);
    }
    for wanted_key in contents.wanted_keys {
        let is_enabled = wanted_key.state == WantedState::Enabled;
        text += &format!("{} enabled={is_enabled} {}\n", wanted_key.region, wanted_key.policy.unwrap_or_default());
    }
    format!("{text}{:?}", contents.identities).replace(['\\', '"'], "")
}

#[track_caller]
fn check(template: &str, parameters: &[&str], expected: &[&str]) {
    let text = describe(Path::new("app.yaml"), Some(template), parameters);
    for excerpt in expected {
        assert!(text.contains(excerpt), "{excerpt} is not in:\n{text}");
    }
}

/// Returns a template whose line 9 is a key with these properties.
fn with_key(properties: &str) -> String {
    format!(
        "Parameters:
  Stage: {{Type: String, Default: dev, AllowedValues: [dev, prod]}}
  Names: {{Type: CommaDelimitedList, Default: 'a, b'}}
  Required: {{Type: String}}
Mappings: {{Ids: {{dev: {{Account: 012345678901}}}}}}
Conditions: {{IsProd: !Equals [!Ref Stage, prod], Either: !Or [!Equals [!Ref Required, x], !Not [!Condition IsProd]], Loop: !Not [!Condition Loop]}}
Resources:
  Bucket: {{Type: AWS::S3::Bucket, Properties: {{BucketName: !GetAZs ''}}}}
  Key: {{Type: AWS::KMS::Key, Properties: {{{properties}}}}}"
    )
}

/// Checks the outcome of each case: a tag's value, an override and a part of the result.
fn check_values(cases: &[(&str, Option<&str>, &str)]) {
    for (value, parameter, expected) in cases {
        let template = with_key(&format!("Tags: [{{Key: T, Value: {value}}}, !Ref AWS::NoValue]"));
        check(&template, parameter.as_slice(), &[expected]);
    }
}

/// Catches a function that returns a wrong value.
#[test]
fn functions_give_their_value() {
    check_values(&[
        ("!Sub '${Stage}-${AWS::Region}-${!Literal}'", None, "dev-us-east-1-${Literal}"),
        ("!Sub ['${A}/${AWS::StackName}', {A: !Ref Stage}]", Some("app:Stage=prod"), "prod/app"),
        ("{'Fn::Join': ['+', {Ref: Names}]}", None, "(T, a+b)"),
        ("!Select [4, !Split [':', !GetAtt Key.Arn]]", None, "(T, 111122223333)"),
        ("!FindInMap [Ids, !Ref Stage, Account]", None, "(T, 012345678901)"),
        ("!If [Either, one, two]", None, "(T, one)"),
    ]);
}

/// Catches an unknown value or function that passes, and an error that does not say how to supply the value.
#[test]
fn missing_values_must_be_supplied() {
    check_values(&[
        ("!If [Either, one, two]", Some("Stage=prod"), "app.yaml:6: Required is a parameter without a default"),
        ("!Ref Stage", Some("Stage=test"), "app.yaml:2: the parameter Stage must be one of dev, prod"),
        ("!Ref Stage", Some("Stag=prod"), "--seed-parameter Stag is not a parameter"),
        ("!Ref Bucket", None, "supply it with --seed-parameter 'Bucket=VALUE'"),
        ("!GetAtt [Bucket, Arn]", Some("Bucket.Arn=given"), "(T, given)"),
        ("!ImportValue Shared", None, "app.yaml:9: Shared is not exported"),
        ("!Sub '{{resolve:ssm:/${Stage}}}'", None, "--seed-parameter 'ssm:/dev=VALUE'"),
        ("!Cidr [a, 1, 2]", None, "app.yaml:9: Keyrum cannot evaluate Fn::Cidr"),
        ("!If [Loop, a, b]", None, "refers to itself"),
    ]);
}

/// Catches a property that is dropped, and a misspelled one that is ignored.
#[test]
fn key_properties_apply_or_are_rejected() {
    for (properties, expected) in [
        ("KeySpec: HMAC_256, KeyUsage: GENERATE_VERIFY_MAC", "HMAC_256 GENERATE_VERIFY_MAC"),
        ("EnableKeyRotation: True, RotationPeriodInDays: 90", "Some(90)"),
        ("Enabled: false", "enabled=false"),
        ("Enabled: 'FALSE'", "enabled=false"),
        ("MultiRegion: true", ":key/mrk-"),
        ("MultiRegion: 'True'", ":key/mrk-"),
        ("", "skipped Bucket (AWS::S3::Bucket)"),
        ("KeySpec: HMAC_256", "app.yaml:9: `KeyUsage` cannot be ENCRYPT_DECRYPT"),
        ("KeyPolicies: {}", "app.yaml:9: `KeyPolicies` is unknown"),
        ("Enabled: true, Enabled: false", "appears twice"),
    ] {
        check(&with_key(properties), &[], &[expected]);
    }
    check("Transform: Macro\nResources: {}", &[], &["app.yaml:1: Keyrum cannot run"]);
}

/// Catches a placeholder that could change a decision, and a harmless reference that stops the load.
#[test]
fn placeholders_stand_only_where_they_decide_nothing() {
    let condition = "Condition: {ArnLike: {'aws:SourceArn': !GetAtt Bucket.Arn}}, Resource: '*'";
    for (action, rest, is_harmless) in [
        ("s3:*", condition, true),
        ("kms:*", condition, false),
        ("*", "Resource: !Sub '${Bucket.Arn}/*'", true),
        ("*", "NotResource: !Sub 'arn:aws:s3:::${Bucket}'", true),
        ("*", "Resource: !Sub 'arn:aws:kms:*:*:key/${Bucket}'", false),
        ("kms:*", "Resource: !Ref Bucket", false),
    ] {
        let document = format!("Statement: [{{Effect: Deny, Action: '{action}', {rest}}}]");
        let policy = format!("Type: AWS::IAM::ManagedPolicy, Properties: {{PolicyDocument: {{{document}}}}}");
        let expected = if is_harmless { "cannot change a KMS decision: Bucket" } else { "app.yaml:10: Bucket" };
        check(&format!("{}\n  Policy: {{{policy}}}", with_key("")), &[], &[expected]);
    }
}

/// Catches a policy that does not reach its role or user, and an unknown policy that is ignored.
#[test]
fn policies_reach_their_holders() {
    let template = "Transform: AWS::Serverless-2016-10-31
Globals: {Function: {PermissionsBoundary: !Ref Boundary}}
Resources:
  Boundary: {Type: AWS::IAM::ManagedPolicy, Properties: {ManagedPolicyName: limit, PolicyDocument: &sign {Statement: {Effect: Allow, Action: kms:Sign, Resource: '*'}}}}
  Fn:
    Type: AWS::Serverless::Function
    Properties: {Policies: [KMSDecryptPolicy: {KeyId: abc}, S3ReadPolicy: {BucketName: !Ref Other}, ViewOnlyAccess, AmazonS3FullAccess]}
  Extra: {Type: AWS::IAM::Policy, Properties: {PolicyName: extra, PolicyDocument: *sign, Roles: [!Ref FnRole, outside], Groups: [!Ref Team]}}
  Team: {Type: AWS::IAM::Group, Properties: {GroupName: team}}
  Ada: {Type: AWS::IAM::User, Properties: {Groups: [team]}}";
    let expected = [
        "FnRole: arn:aws:iam::111122223333:role/app-FnRole-",
        "[kms:Decrypt],Effect:Allow,Resource:arn:aws:kms:us-east-1:111122223333:key/abc",
        "[s3:GetObject,s3:GetObjectVersion],Effect:Allow,Resource:[arn:aws:placeholder:::s3]",
        "boundary_arn: Some(arn:aws:iam::111122223333:policy/limit)",
        "arn:aws:iam::aws:policy/job-function/ViewOnlyAccess",
        "allow nothing in Keyrum: AmazonS3FullAccess",
        ", extra: ",
        "{team@extra: ",
        "skipped Extra (for outside, which no template defines)",
    ];
    check(template, &[], &expected);
    check(&template.replace("S3Read", "S4Read"), &[], &["app.yaml:7: S4ReadPolicy is not"]);

    // The user must supply a boundary that no template defines.
    let arn = "arn:aws:iam::111122223333:policy/shared";
    let template = template.replace("!Ref Boundary", arn);
    check(&template, &[], &["app.yaml:2: no template defines the policy"]);
    let document = format!("{arn}={{Statement: {{Effect: Deny, Action: kms:Verify, Resource: '*'}}}}");
    check(&template, &[&document], &["kms:Verify"]);
}

/// Catches a SAM function that seems to call KMS directly, because the data that it uses is lost with SAM's shorthands.
#[test]
fn a_generated_role_has_the_data_actions_of_templates_events_and_connectors() {
    let template = "Transform: AWS::Serverless-2016-10-31
Resources:
  Carts: {Type: AWS::DynamoDB::GlobalTable}
  Fn:
    Type: AWS::Serverless::Function
    Connectors: {Own: {Properties: {Destination: {Id: Carts}, Permissions: [Read]}}}
    Properties:
      Policies: [S3WritePolicy: {BucketName: orders}, AWSSecretsManagerGetSecretValuePolicy: {SecretArn: db}]
      Events: {Jobs: {Type: SQS}}
  Link:
    Type: AWS::Serverless::Connector
    Properties: {Source: {Id: Fn}, Destination: [{Type: AWS::S3::Bucket, Arn: 'arn:aws:s3:::logs'}], Permissions: [Read]}";
    let expected = [
        "[s3:PutObject],Effect:Allow,Resource:[arn:aws:s3:::orders/*]",
        "[secretsmanager:GetSecretValue],Effect:Allow,Resource:[arn:aws:placeholder:::secretsmanager]",
        "[sqs:ReceiveMessage],Effect:Allow,Resource:[*]",
        "dynamodb:PartiQLSelect],Effect:Allow,Resource:[arn:aws:placeholder:::Carts",
        "s3:GetObjectVersion],Effect:Allow,Resource:[arn:aws:s3:::logs/*]",
    ];
    check(template, &[], &expected);
}

/// Catches a value that does not pass between stacks, and a stack in the wrong Region or account.
#[test]
fn stacks_of_a_directory_share_values() {
    let dir = tempfile::tempdir().unwrap();
    let write = |name: &str, text: &str| std::fs::write(dir.path().join(name), text).unwrap();

    let stack = |name, region| {
        format!(
            "{name}: {{type: 'aws:cloudformation:stack', environment: 'aws://444455556666/{region}', properties: {{templateFile: {name}.json, tags: {{team: a}}}}}}"
        )
    };
    let stacks = [stack("A", "unknown-region"), stack("B", "us-east-1"), stack("C", "eu-west-1")];
    write("manifest.json", &format!("artifacts: {{{}}}", stacks.join(", ")));

    // A's nested stack has an alias for the key that B exports.
    write(
        "A.json",
        "Resources: {Nested: {Type: AWS::CloudFormation::Stack, Properties: {TemplateURL: N.json, Parameters: {Key: !ImportValue B-key}}}}",
    );
    write(
        "N.json",
        "{Parameters: {Key: {Type: String}}, Resources: {Alias: {Type: AWS::KMS::Alias, Properties: {AliasName: alias/a, TargetKeyId: !Ref Key}}}}",
    );
    write(
        "B.json",
        "Outputs: {Arn: {Value: !GetAtt Key.Arn, Export: {Name: !Sub '${AWS::StackName}-key'}}}
Resources:
  Key: {Type: AWS::KMS::Key, Properties: {MultiRegion: true}}
  Writer: {Type: Custom::CrossRegionExportWriter, Properties: {WriterProps: {exports: {/arn: !GetAtt Key.Arn}}}}",
    );

    // C, in another Region, replicates that key.
    for (primary, expected) in [
        ("!GetAtt Reader./arn", "Replica: arn:aws:kms:eu-west-1:444455556666:key/mrk-"),
        (
            "!GetStackOutput {StackName: B, OutputName: Arn, Region: us-east-1}",
            "arn:aws:kms:us-east-1:444455556666:alias/a",
        ),
        ("!GetAtt Reader./arn", "[(team, a)]"),
        ("!ImportValue B-key", "C.json:1: B-key is not exported"),
    ] {
        write(
            "C.json",
            &format!(
                "Resources: {{Reader: {{Type: Custom::CrossRegionExportReader}}, Replica: {{Type: AWS::KMS::ReplicaKey, Properties: {{PrimaryKeyArn: {primary}}}}}}}"
            ),
        );
        let text = describe(dir.path(), None, &[]);
        assert!(text.contains(expected), "{text}");
    }
}

/// Catches a stack's tag that does not reach its keys, or that replaces a nearer one.
#[test]
fn keys_get_the_tags_of_their_stacks() {
    let dir = tempfile::tempdir().unwrap();
    let child = "Resources: {Key: {Type: AWS::KMS::Key, Properties: {Tags: [{Key: d, Value: key}]}}}";
    std::fs::write(dir.path().join("child.yaml"), child).unwrap();
    let parent = "Resources: {Child: {Type: AWS::CloudFormation::Stack, Properties: {TemplateURL: child.yaml,
        Tags: [{Key: c, Value: child}, {Key: d, Value: child}]}}}";

    let tags = ["AWS::StackTags.a=all", "app:AWS::StackTags.b=app", "AWS::StackTags.b=all", "AWS::StackTags.c=all"];
    let text = describe(&dir.path().join("app.yaml"), Some(parent), &tags);
    assert!(text.contains("[(a, all), (b, app), (c, child), (d, key)]"), "{text}");
    check(child, &["other:AWS::StackTags.a=b"], &["is not a parameter"]);
}

/// Catches a small template that exhausts memory, time or the stack.
#[test]
fn expansion_is_bounded() {
    let anchors = (1..40).map(|n| format!("  a{n}: &a{n} [*a{0}, *a{0}]\n", n - 1));
    check(
        &format!("Metadata:\n  a0: &a0 {}\n{}", "x".repeat(999), String::from_iter(anchors)),
        &[],
        &["too large once its YAML anchors"],
    );
    check(&format!("Resources: {}{}", "[".repeat(99), "]".repeat(99)), &[], &["nested too deeply"]);
    let double = |inner, _| format!("!Sub ['${{A}}${{A}}', {{A: {inner}}}]");
    let text = (0..25).fold("x".repeat(999), double);
    check(&with_key(&format!("Description: {text}")), &[], &["too large once its functions"]);
}

/// Catches a Deny that is lost because its resource or its holder is skipped.
#[test]
fn a_skipped_resource_hides_no_deny() {
    let deny = |action, role| {
        format!(
            "{{Type: AWS::IAM::Policy, Properties: {{PolicyName: p, Roles: ['{role}'], PolicyDocument: {{Statement: {{Effect: Deny, Action: '{action}', Resource: '*'}}}}}}}}"
        )
    };
    for (resource, expected) in [
        (deny("kms:Encrypt", "outside"), "a Deny for it would be lost"),
        (deny("s3:*", "outside"), "skipped It (for outside"),
        (deny("s3:*", "arn:aws:iam::111122223333:role/app"), "not an ARN"),
        ("{Type: AWS::IAM::Polcy}".to_owned(), "not a resource type that Keyrum knows"),
        ("{Type: AWS::IAM::InstanceProfile}".to_owned(), "skipped It (AWS::IAM::InstanceProfile)"),
        ("{Type: AWS::Organizations::Policy}".to_owned(), "could deny what Keyrum allows"),
    ] {
        check(&format!("Resources:\n  It: {resource}"), &[], &[expected]);
    }
}

/// Catches a role for GitHub Actions that needs a parameter, and a condition that misreads a Boolean of YAML 1.1.
#[test]
fn a_role_trusts_the_templates_provider() {
    let template = "Parameters: {HasCi: {Type: String, Default: yes}}
Conditions: {Ci: !Equals [!Ref HasCi, true]}
Resources:
  Provider: {Type: AWS::IAM::OIDCProvider, Properties: {Url: 'https://ci.example.com'}}
  Role:
    Type: AWS::IAM::Role
    Condition: Ci
    Properties:
      AssumeRolePolicyDocument:
        Statement: {Effect: Allow, Action: 'sts:AssumeRoleWithWebIdentity', Principal: {Federated: !Ref Provider}}";
    check(template, &[], &["arn:aws:iam::111122223333:oidc-provider/ci.example.com"]);
}

/// Catches a wrong name or ARN of a skipped resource, and a pattern in the table that cannot be expanded.
#[test]
fn skipped_resources_have_names_and_arns() {
    let check_attribute = |kind: &str, properties: &str, reference: &str, expected: &str| {
        let key = with_key(&format!("Tags: [{{Key: T, Value: !Sub '${{{reference}}}'}}]"));
        check(&format!("{key}\n  It: {{Type: AWS::{kind}, Properties: {{{properties}}}}}"), &[], &[expected]);
    };

    for (kind, properties, reference, expected) in [
        ("SNS::Topic", "TopicName: !Ref Stage", "It", "(T, arn:aws:sns:us-east-1:111122223333:dev)"),
        ("SQS::Queue", "FifoQueue: true", "It.Arn", ".fifo)"),
        ("S3::Bucket", "", "It.Arn", "(T, arn:aws:s3:::app-it-"),
        ("Events::Rule", "Name: r, EventBusName: b", "It.Arn", ":rule/b/r)"),
        ("S3::Bucket", "BucketName: !Ref Required", "It", "'Required=VALUE'"),
        ("S3::Bucket", "BucketName: !Ref It", "It", "'It=VALUE'"),
        (
            "Lambda::Alias",
            "FunctionName: 'arn:aws:lambda:us-east-1:111122223333:function:f', Name: live",
            "It",
            "(T, arn:aws:lambda:us-east-1:111122223333:function:f:live)",
        ),
        ("Serverless::Function", "FunctionName: f, AutoPublishAlias: live", "It.Alias", ":function:f:live)"),
        ("Serverless::Function", "", "It.Alias", "'It.Alias=VALUE'"),
        ("Serverless::LayerVersion", "", "It", ":layer:It:1)"),
        ("S3::Bucket", "", "It.Arm", "'It.Arm=VALUE'"),
    ] {
        check_attribute(kind, properties, reference, expected);
    }

    // Every pattern of the table expands.
    for row in include_str!("derived_values.txt").lines().filter(|row| !row.starts_with('#')) {
        let columns: Vec<_> = row.split(' ').collect();
        for attribute in columns[2..].iter().filter_map(|column| column.split([',', '=']).next()) {
            check_attribute(
                columns[0],
                if row.contains("{.") { "Name: a, StageName: a, AutoPublishAlias: a" } else { "" },
                &format!("It.{attribute}").replace(".Ref", ""),
                "(T, ",
            );
        }
    }
}

/// Catches a missing value that only a later start reports, and a request for a value that decides nothing.
#[test]
fn all_missing_values_are_listed_at_once() {
    let template = "Parameters: {A: &p {Type: String}, B: *p, C: *p, D: *p, E: *p, Harmless: *p}
Conditions: {Same: !Equals [!Ref A, !Ref B]}
Resources:
  Key: {Type: AWS::KMS::Key, Condition: Same, Properties: {Description: !Ref Harmless, Enabled: !ImportValue F}}
  Fn:
    Type: AWS::Serverless::Function
    Properties:
      PermissionsBoundary: arn:aws:iam::111122223333:policy/limit
      Tags: {one: '{{resolve:ssm:g}}{{resolve:ssm:h}}', two: !If [Same, x, !Ref E]}
      Policies:
        - KMSDecryptPolicy: {KeyId: !Sub '${C}${D}'}
        - Statement: {Effect: Allow, Action: 's3:*', Resource: !Ref Harmless}";

    check(template, &[], &["9 values are missing", "app.yaml, line 11: D is a parameter"]);
    let limit = "arn:aws:iam::111122223333:policy/limit={Statement: {Effect: Allow, Action: '*', Resource: '*'}}";
    let values = ["A=1", "B=2", "C=c", "D=d", "E=e", "F=true", "ssm:g=g", "ssm:h=h", limit];
    check(template, &values, &["key/cd", "one: gh"]);
}

/// Catches a form that AWS's tools accept, but that is rejected, misread or accepted silently.
#[test]
fn irregular_forms_load_with_a_warning() {
    let template = r#"Resources:
  Key:
    Type: AWS::KMS::Key
    Description: é
    Properties:
      Enabled: true
      Enabled: false
      Tags:
        - Key: 'it''s
  a
key'
          Value: "a \"
          value""#;
    check(template, &[], &["enabled=false", "(it's a key, a  value)", "line 4: `Description`", "line 7: `Enabled`"]);
    check(&template.replace("Description", "KeyPolicy"), &[], &["app.yaml:4: `KeyPolicy` is unknown"]);

    for value in ["'a-b'#c", "!Join [-, [a, b]]", "\n        |-\n         a-b"] {
        let template = format!(
            "Description: Keys\nResources:\n Key:\n  Type: AWS::KMS::Key\n  Properties:\n      Tags:\n      - Key: é\n        Value: {value}\n"
        );
        assert!(document::is_template(&template));
        check(&template, &[], &["(é, a-b)", "YAML requires"]);
    }

    check(&format!("Metadata: [{}]", "-,".repeat(251)), &[], &["app.yaml:1: plain scalar"]);
}

/// Catches a template that AWS would reject but that loads silently, and a warning about one that AWS would deploy.
#[test]
fn undeployable_templates_get_a_warning() {
    let (root, role) = ("!Ref AWS::AccountId", "!GetAtt Role.Arn");
    let outside = "arn:aws:iam::111122223333:role/outside";
    for (admin, user, resource, expected) in [
        (root, role, "'*'", None),
        (root, "arn:aws:iam::444455556666:role/partner", "!GetAtt Key.Arn", None),
        (outside, role, "'*'", Some("line 7: unknown arn:aws:iam::111122223333:role/outside")),
        (role, root, "'*'", Some("lockout")),
        ("444455556666", root, "'*'", Some("lockout")),
        (root, role, "!Sub '${Key.Arn}'", Some("Key -> Role -> Key")),
    ] {
        let template = format!("Resources:
  Key:
    Type: AWS::KMS::Key
    Properties:
      KeyPolicy:
        Statement:
          - {{Effect: Allow, Action: 'kms:Put*', Resource: '*', Principal: {{AWS: {admin}}}, Condition: {{Bool: {{'aws:SecureTransport': true}}}}}}
          - {{Effect: Allow, Action: 'kms:Decrypt', Resource: '*', Principal: {{AWS: {user}}}}}
  Role:
    Type: AWS::IAM::Role
    Properties:
      AssumeRolePolicyDocument: {{Statement: {{Effect: Allow, Action: 'sts:AssumeRole', Principal: {{AWS: {root}}}}}}}
      Policies: [{{PolicyName: p, PolicyDocument: {{Statement: {{Effect: Allow, Action: 'kms:*', Resource: {resource}}}}}}}]");
        let text = describe(Path::new("app.yaml"), Some(&template), &[]);
        assert_eq!(text.matches("warning").count(), expected.iter().count(), "{text}");
        assert!(text.contains(expected.unwrap_or("enabled=true")), "{text}");
        assert_eq!(text.contains("{gap:"), expected.is_some() && admin != outside, "{text}");
    }
}

/// Catches a state machine without its role or with a function's globals, a stored placeholder that changes, and a
/// role that is silently dropped because it lacks a value.
#[test]
fn a_state_machine_gets_a_role() {
    let template = "Transform: AWS::Serverless-2016-10-31
Globals: {Function: {RolePath: /functions/}}
Resources:
  Queue: {Type: AWS::SQS::Queue}
  Flow:
    Type: AWS::Serverless::StateMachine
    Properties: {Policies: [KMSEncryptPolicy: {KeyId: abc}, Statement: {Effect: Allow, Action: '*', Resource: !GetAtt Queue.Arn}]}";
    check(
        template,
        &[],
        &[
            ":role/app-FlowRole-",
            "states.amazonaws.com",
            "stateMachine:createdBy",
            "key/abc",
            "arn:aws:placeholder:::Queue.Arn",
        ],
    );

    let importing = template.replace("abc", "!ImportValue Key");
    check(&importing, &[], &["app.yaml:7: Key is not", "--seed-parameter"]);
    check(&importing, &["Key=def"], &[":role/app-FlowRole-", "key/def"]);
}

/// Catches a supplied ARN that takes the place of the role that Keyrum loads, so that policies name another role.
#[test]
fn the_arn_of_a_generated_role_cannot_be_supplied() {
    for kind in ["Function", "StateMachine"] {
        let template = format!(
            "Transform: AWS::Serverless-2016-10-31
Resources: {{Flow: {{Type: AWS::Serverless::{kind}}}}}
Outputs: {{Role: {{Value: !GetAtt FlowRole.Arn}}}}"
        );
        check(&template, &["FlowRole.Arn=arn:aws:iam::111122223333:role/flow"], &["FlowRole.Arn is not a parameter"]);
    }
}

/// Catches a size limit that applies to each nested template separately.
#[test]
fn files_share_one_budget() {
    let text = format!("[&a {}{}]", "x".repeat(10_000), ", *a".repeat(3_000));
    let mut reader = document::Reader::default();
    let problem = (0..20).find_map(|_| reader.parse(Path::new("app.yaml"), &text).err());
    assert!(problem.unwrap().text.contains("too large together"));
}

/// Catches a mistyped resource that is skipped or renamed without a warning, and a warning about harmless text.
#[test]
fn mistyped_resources_get_a_warning() {
    for (template, expected) in [
        ("Resources:\n  A: {Type: \u{a0}AWS::KMS::Key}", "line 2: the line contains a non-ASCII space"),
        ("Resources: {A: {Type: “AWS::KMS::Key”}}", "curly quotes"),
        ("{\"Resources\": {\n/* c */ \"A\": {\"Type\": \"AWS::KMS::Key\"}}}", "line 2: the line contains a comment"),
        ("Resources: {A: {Type: AWS:IAM::Policy}}", "A is not loaded"),
        ("Resources: {My-Key: {Type: AWS::KMS::Key}}", "reject the logical ID"),
        ("Resources: {A: {Type: AWS::Serverless::Function}}", "add `Transform"),
    ] {
        check(template, &[], &[expected]);
    }

    for template in [
        "Description: a “b”\u{a0}c\nMetadata: [/*, '\u{a0}']\nResources: {A: {Type: Custom::a-b}}",
        r#"{"Description": "\" it's “http://a/*”", "Resources": {"A": {"Type": "A::B::C::MODULE"}}}"#,
    ] {
        let text = describe(Path::new("app.yaml"), Some(template), &[]);
        assert!(text.contains("skipped A") && !text.contains("warning"), "{text}");
    }
}

/// Catches a misspelled parameter that silently leaves a nested stack with its default, and a cycle through the parent.
#[test]
fn undeployable_nested_stacks_get_a_warning() {
    let dir = tempfile::tempdir().unwrap();
    let child = "Parameters: {Stage: {Type: String, Default: dev}, Team: {Type: String}}
Resources: {Key: {Type: AWS::KMS::Key, Properties: {Description: !ImportValue shared}}}";
    std::fs::write(dir.path().join("child.yaml"), child).unwrap();

    for (parameters, export, expected) in [
        ("Team: !Ref AWS::Region", "other", None),
        ("Team: a, Stag: prod", "other", Some("no parameter Stag")),
        ("Stage: prod", "other", Some("Team has no value")),
        ("Team: a", "shared", Some("app -> app-Child -> app")),
    ] {
        let parent = format!(
            "Resources:
  Child: {{Type: AWS::CloudFormation::Stack, Properties: {{TemplateURL: child.yaml, Parameters: {{{parameters}}}}}}}
Outputs: {{Name: {{Value: a, Export: {{Name: {export}}}}}}}"
        );
        let text = describe(&dir.path().join("app.yaml"), Some(&parent), &[]);
        assert_eq!([text.contains("warning"), text.contains("{gap:")], [expected.is_some(); 2], "{text}");
        assert!(text.contains(expected.unwrap_or("stack app-Child")), "{text}");
    }
}

/// Catches a request for the ID of the API that SAM generates, which AWS never asks for.
#[test]
fn the_implicit_api_of_sam_has_an_id() {
    let key = with_key("Tags: [{Key: T, Value: !Ref ServerlessRestApi}]");
    check(&key, &[], &["is not a parameter or resource"]);
    let template = format!("Transform: AWS::Serverless-2016-10-31\n{key}");
    check(&template, &[], &["(T, "]);
    check(&template, &["ServerlessRestApi=own"], &["(T, own)"]);
}

/// Catches a custom resource that may replicate or change a key and leaves no gap, and a harmless one that leaves one.
#[test]
fn custom_resources_leave_a_gap_where_they_can_matter() {
    let function = "Fn: {Type: AWS::Lambda::Function, Properties: {Code: {ZipFile: 'kms.replicate_key()'}}}";
    for (resource, expected) in [
        (
            "{Type: Custom::AWS, Properties: {Create: !Sub 'replicateKey ${Key} ${Required}'}}",
            Some("kind:key,keys:[mrk-"),
        ),
        (
            r#"{Type: Custom::AWS, Properties: {Create: !Sub '{"service":"KMS","action":"describeKey","a":"${Key}"}'}}"#,
            None,
        ),
        ("{Type: Custom::AWS, Properties: {Create: !Ref Required}}", Some("kind:permissions")),
        ("{Type: Custom::AWS, Properties: {Create: {service: Lambda, action: invoke}}}", Some("kind:permissions")),
        ("{Type: Custom::AWS, Properties: {Create: {service: IAM, action: deleteRole}}}", Some("kind:permissions")),
        ("{Type: Custom::Thing, Properties: {Key: !GetAtt Key.Arn}}", Some("kind:key-settings,keys:[mrk-")),
        ("{Type: Custom::Thing, Properties: {ServiceToken: !GetAtt Fn.Arn}}", Some("kind:key,keys:[]")),
        (
            "{Type: Custom::Own, Properties: {Create: {service: KMS, action: scheduleKeyDeletion}}}",
            Some("kind:key-settings"),
        ),
        ("{Type: Custom::Own, Properties: {Create: {service: KMS, action: untagResource}}}", Some("kind:key-settings")),
        ("{Type: Custom::Own, Properties: {Create: {service: Lambda, action: tagResource}}}", None),
        (
            "{Type: Custom::Own, Properties: {Create: {service: IAM, action: detachRolePolicy}}}",
            Some("kind:permissions"),
        ),
        ("{Type: Acme::Keys::Copy, Properties: {Key: !GetAtt Key.Arn}}", Some("kind:key,")),
        ("{Type: Acme::Monitors::Monitor}", Some("kind:permissions")),
        ("{Type: Acme::Security::Role::MODULE}", Some("kind:permissions")),
        ("{Type: Custom::LogRetention, Properties: {Days: 1}}", None),
        ("{Type: Custom::CDKBucketDeployment, Properties: {Key: !Ref Key}}", None),
        ("{Type: Custom::AWS, Properties: {Create: {service: EC2, action: createKeyPair}}}", None),
        (
            r#"{Type: Custom::AWS, Properties: {Update: !Sub '{"service":"Lambda","action":"updateAlias","a":"${Required}"}'}}"#,
            None,
        ),
        (
            "{Type: Custom::Own, Properties: {Update: {service: '@aws-sdk/client-kms', action: UpdateAliasCommand}}}",
            Some("kind:key-settings"),
        ),
    ] {
        let template = format!("{}\n  It: {resource}\n  {function}", with_key("MultiRegion: true"));
        let text = describe(Path::new("app.yaml"), Some(&template), &[]);
        assert_eq!(text.contains("{gap:"), expected.is_some(), "{resource}: {text}");
        assert!(text.contains(expected.unwrap_or("skipped It")), "{resource}: {text}");
    }
}

/// Catches a policy that the failover check never sees, because its role or its group's members are defined elsewhere.
#[test]
fn policies_of_absent_holders_become_notes() {
    let template = "Resources:
  Team: {Type: AWS::IAM::Group, Properties: {GroupName: team}}
  P: {Type: AWS::IAM::Policy, Properties: {PolicyName: p, Roles: [orders], Groups: [team],
      PolicyDocument: {Statement: {Effect: Allow, Action: kms:Decrypt, Resource: '*'}}}}";
    let holders = ["role/orders", "group/team"].map(|name| format!("holder:arn:aws:iam::111122223333:{name},name:p"));
    check(template, &[], &[&holders[0], &holders[1]]);
}

/// Catches a policy or share that may treat a replica differently and leaves no gap, and a gap for another service's.
#[test]
fn unread_resources_leave_a_gap_where_they_can_matter() {
    let allow =
        |action, resource| format!("{{Statement: [{{Effect: Allow, Action: {action}, Resource: {resource}}}]}}");
    let endpoint = |service, policy: &str| {
        ("EC2::VPCEndpoint", format!("ServiceName: !Sub 'com.amazonaws.{service}', PolicyDocument: {policy}"))
    };
    let permission_set = |policy: &str| ("SSO::PermissionSet", format!("InlinePolicy: {policy}"));
    let pod = |action| {
        let policy = format!(r#"{{"Statement": {{"Action": "{action}", "Resource": "${{Required}}"}}}}"#);
        ("EKS::PodIdentityAssociation", format!("Policy: !Sub '{policy}'"))
    };
    let share = |arns| ("RAM::ResourceShare", format!("ResourceArns: [{arns}]"));
    let one_key = allow("'kms:Decrypt'", "!GetAtt Key.Arn");

    for ((kind, properties), is_gap) in [
        (endpoint("${AWS::Region}.kms", &one_key), true),
        (endpoint("${Required}", &one_key), true),
        (endpoint("${Required}.kms", &allow("'*'", "!Ref Required")), true),
        (endpoint("${Required}.s3", &allow("'*'", "!Ref Required")), false),
        (endpoint("eu-west-1.kms", &allow("'kms:*'", "'*', Principal: '*'")), false),
        (endpoint("eu-west-1.kms", &allow("'s3:*'", "'*', Principal: '*'")), true),
        (endpoint("eu-west-1.kms", &allow("'*'", "'*', Principal: {AWS: '999999999999'}")), true),
        (endpoint("eu-west-1.kms", "!Ref AWS::NoValue"), false),
        (permission_set(&one_key), true),
        (permission_set("!Ref Required"), true),
        (permission_set("{Statement: [!Ref Required]}"), true),
        (permission_set(&allow("!Ref Required", "'*'")), true),
        (permission_set(&allow("'s3:*'", "!Ref Required")), false),
        (permission_set("!Ref AWS::NoValue"), false),
        (pod("kms:Decrypt"), true),
        (pod("${Required}"), true),
        (pod("s3:GetObject"), false),
        (share("!GetAtt Key.Arn, !GetAtt Bucket.Arn"), true),
        (share("!Ref Required"), true),
        (share("!Ref Authority"), false),
        (share("!ImportValue Authority"), true),
        (share("!GetAtt Bucket.Arn, !Sub 'arn:aws:ec2:${Required}'"), false),
        (("Organizations::Policy", "Type: TAG_POLICY".to_owned()), true),
        (("ServiceCatalog::CloudFormationProvisionedProduct", String::new()), true),
    ] {
        for (condition, expected) in [("", is_gap), ("Condition: IsProd,", false)] {
            let resource = format!("{{Type: AWS::{kind}, {condition} Properties: {{{properties}}}}}");
            let resources = format!("\n  Authority: {{Type: AWS::ACMPCA::CertificateAuthority}}\n  It: {resource}");
            let text = describe(Path::new("app.yaml"), Some(&(with_key("") + &resources)), &[]);
            assert!(text.contains("skipped It"), "{resource}: {text}");
            assert_eq!(text.contains("{gap:"), expected, "{resource}: {text}");
        }
    }
}
