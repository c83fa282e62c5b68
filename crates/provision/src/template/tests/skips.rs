//! Tests that what a template does not show is a gap, unless it cannot affect a key.

use super::*;

#[track_caller]
fn assert_gap(template: &str, expected: bool) {
    let text = describe(Path::new("app.yaml"), Some(template), &[]);
    assert!(text.contains("stack app in"), "{template}: {text}");
    assert_eq!(text.contains("{gap:"), expected, "{template}: {text}");
}

/// Returns a function whose code is in an archive, and its role, which has further `properties`.
fn function(id: &str, properties: &str) -> String {
    format!(
        "
  {id}: {{Type: AWS::Lambda::Function, Properties: {{Code: {{S3Key: a.zip}}, Role: !GetAtt {id}Access.Arn}}}}
  {id}Access:
    Type: AWS::IAM::Role
    Properties:
      AssumeRolePolicyDocument: {{Statement: {{Effect: Allow, Action: 'sts:AssumeRole', Principal: {{Service: lambda.amazonaws.com}}}}}}
      {properties}"
    )
}

fn allowing(action: &str, resource: &str) -> String {
    format!(
        "Policies: [{{PolicyName: p, PolicyDocument: {{Statement: {{Effect: Allow, Action: '{action}', Resource: {resource}}}}}}}]"
    )
}

/// Catches unseen code that passes although its role could change a key, and a gap for one whose role could not, as in
/// CDK's providers.
#[test]
fn unseen_code_is_judged_by_its_role() {
    let managed = |name: &str| format!("ManagedPolicyArns: ['arn:aws:iam::aws:policy/{name}']");
    let it = |token: &str| format!("\n  It: {{Type: Custom::Thing, Properties: {{ServiceToken: {token}}}}}");
    let framework = function("Framework", &allowing("lambda:InvokeFunction", "[!GetAtt Fn.Arn, !Sub '${Fn.Arn}:*']"));

    let waiter = function("Waiter", &allowing("states:StartExecution", "!Ref Machine"))
        + "\n  Machine: {Type: AWS::StepFunctions::StateMachine, Properties: {RoleArn: !GetAtt FnAccess.Arn}}";

    for (permissions, is_gap) in [
        (managed("service-role/AWSLambdaBasicExecutionRole"), false),
        (allowing("ec2:RevokeSecurityGroupIngress", "'*'"), false),
        (allowing("iam:CreateOpenIDConnectProvider", "'*'"), false),
        (allowing("kms:Decrypt", "'*'"), false),
        (managed("AdministratorAccess"), true),
        (allowing("kms:Put*", "'*'"), true),
        (allowing("iam:DetachRolePolicy", "'*'"), true),
        (allowing("sts:AssumeRole", "'*'"), true),
        (allowing("lambda:InvokeFunction", "'*'"), true),
    ] {
        let template = with_key("") + &function("Fn", &permissions);
        assert_gap(&(template.clone() + &it("!GetAtt Fn.Arn")), is_gap);
        assert_gap(&(template.clone() + &waiter + &it("!GetAtt Waiter.Arn")), is_gap);
        assert_gap(&(template + &framework + &it("!GetAtt Framework.Arn")), is_gap);
    }

    assert_gap(&(with_key("") + &it("!ImportValue provider")), true);
    let admits = "KeyPolicy: {Statement: {Effect: Allow, Action: 'kms:*', Resource: '*', \
                  Principal: {AWS: [!Ref AWS::AccountId, !GetAtt FnAccess.Arn]}}}";
    assert_gap(&(with_key(admits) + &function("Fn", "") + &it("!GetAtt Fn.Arn")), true);
}

/// Catches unseen code that passes because its permission is not in its role's own statements.
#[test]
fn unseen_code_is_a_gap_if_others_admit_its_role() {
    let it = "\n  It: {Type: Custom::Thing, Properties: {ServiceToken: !GetAtt Fn.Arn}}";
    for (condition, is_gap) in [
        ("StringEquals: {'kms:CallerAccount': !Ref AWS::AccountId}", true),
        ("ArnEquals: {'aws:PrincipalArn': !GetAtt FnAccess.Arn}", true),
        ("ArnEquals: {'aws:PrincipalArn': 'arn:aws:iam::111122223333:role/admin'}", false),
        ("ArnLike: {'aws:PrincipalArn': 'arn:aws:iam::*:role/aws-reserved/*'}", false),
        ("ArnLike: {'aws:PrincipalArn': 'arn:aws:iam::*:role/*'}", true),
        ("StringEquals: {'kms:ViaService': s3.us-east-1.amazonaws.com}", false),
    ] {
        let statement = "Effect: Allow, Action: 'kms:*', Resource: '*'";
        let policy = format!(
            "KeyPolicy: {{Statement: [{{{statement}, Principal: {{AWS: !Ref AWS::AccountId}}}}, \
             {{{statement}, Principal: {{AWS: '*'}}, Condition: {{{condition}}}}}]}}"
        );
        assert_gap(&(with_key(&policy) + &function("Fn", "") + it), is_gap);
    }

    let trusting = "\n  Admin: {Type: AWS::IAM::Role, Properties: {AssumeRolePolicyDocument: {Statement: \
                    {Effect: Allow, Action: 'sts:AssumeRole', Principal: {AWS: !GetAtt FnAccess.Arn}}}}}";
    assert_gap(&(with_key("") + &function("Fn", "") + trusting + it), true);

    for (principal, is_gap) in [("!GetAtt FnAccess.Arn", true), ("!Ref Required", true), ("s3.amazonaws.com", false)] {
        let permission =
            format!("\n  Invoke: {{Type: AWS::Lambda::Permission, Properties: {{Principal: {principal}}}}}");
        assert_gap(&(with_key("") + &function("Fn", "") + &permission + it), is_gap);
    }

    let connector = "\n  Link: {Type: AWS::Serverless::Connector, Properties: {Source: {Id: Fn}}}";
    for (policies, further, is_gap) in
        [("[]", "", false), ("[LambdaInvokePolicy: {FunctionName: other}]", "", true), ("[]", connector, true)]
    {
        let sam = format!("\n  Fn: {{Type: AWS::Serverless::Function, Properties: {{Policies: {policies}}}}}");
        let template = with_key("") + &sam + further + it;
        assert_gap(&format!("Transform: AWS::Serverless-2016-10-31\n{template}"), is_gap);
    }
}

/// Catches a resource that is skipped without a gap because a value is unknown, or that AWS would not deploy.
#[test]
fn unknown_and_undeployable_resources_are_gaps() {
    let sam = |role: &str| {
        format!(
            "{{Type: AWS::Serverless::Function, Properties: {{{role} Policies: [KMSDecryptPolicy: {{KeyId: a}}]}}}}"
        )
    };
    for (resource, is_gap) in [
        ("{Type: AWS:IAM::Policy, Condition: Unknown}".to_owned(), true),
        ("{Type: AWS:IAM::Policy, Condition: IsProd}".to_owned(), false),
        ("{Type: AWS::SQS::Queue, DependsOn: Typo}".to_owned(), true),
        (sam("Role: !If [Unknown, a, !Ref AWS::NoValue],"), true),
        (sam("Role: !If [Unknown, a, b],"), false),
        (sam("") + "\n  ItRole: {Type: AWS::SQS::Queue}", true),
    ] {
        let start = with_key("").replace("Conditions: {", "Conditions: {Unknown: !Equals [!Ref Required, x], ");
        let transform = if resource.contains("Serverless") { "Transform: AWS::Serverless-2016-10-31" } else { "" };
        assert_gap(&format!("{transform}\n{start}\n  It: {resource}"), is_gap);
    }
}

/// Catches a `cdk.out` directory that passes with the dummy values of lookups that CDK has not made.
#[test]
fn missing_lookups_are_a_gap() {
    let dir = tempfile::tempdir().unwrap();
    std::fs::write(dir.path().join("app.json"), "Resources: {}").unwrap();
    for (missing, is_gap) in [("{provider: availability-zones}", false), ("{provider: key-provider}", true)] {
        let stack = "{type: 'aws:cloudformation:stack', environment: 'aws://unknown-account/unknown-region', \
                     properties: {templateFile: app.json}}";
        let manifest = format!("{{artifacts: {{App: {stack}}}, missing: [{missing}]}}");
        std::fs::write(dir.path().join("manifest.json"), manifest).unwrap();
        let text = describe(dir.path(), None, &[]);
        assert_eq!(text.contains("dummy values"), is_gap, "{text}");
    }
}

/// Catches a property or type that stops a load because AWS has just added it, one that is ignored silently, and a
/// misspelled one that loads.
#[test]
fn new_names_are_gaps_and_near_misses_are_errors() {
    let with = |resource: &str| format!("Transform: AWS::Serverless-2016-10-31\n{}\n  It: {resource}", with_key(""));
    let role = |property: &str| with("").replace("\n  It: ", &function("Fn", property));
    let upgrade = "check its spelling, or upgrade Keyrum";

    check(&with_key("QuantumSafe: !GetAZs ''"), &[], &[upgrade, "{gap:{name:Key,kind:key-settings,keys:["]);
    check(&role("MaxIdleSessionDuration: 1"), &[], &[upgrade, "principal:arn:aws:iam::111122223333:role/app-FnAccess"]);
    check(&with("{Type: AWS::Serverless::Function, Properties: {Turbo: 1}}"), &[], &[upgrade, "{gap:{name:ItRole,"]);
    check(&with("{Type: AWS::IAM::WorkloadIdentityProvider}"), &[], &[upgrade, "{gap:{name:It,kind:permissions"]);
    check(&with("{Type: AWS::KMS::Grant}"), &[], &[upgrade, "{gap:{name:It,kind:key,"]);
    assert_gap(&with("{Type: AWS::KMS::Grant, Condition: IsProd}"), false);
    assert_gap(&role("MaxSigninSessionDuration: 3600"), false);

    for name in ["Policy", "keypolicy", "MultiRegoin", "DeletionPolicy"] {
        check(&with_key(&format!("{name}: a")), &[], &["is unknown here"]);
    }
    for kind in ["AWS::Kms::Key", "AWS::KMS::Keys", "AWS::IAM::InstanceProfiles"] {
        check(&with(&format!("{{Type: {kind}}}")), &[], &["not a resource type that Keyrum knows"]);
    }
}
