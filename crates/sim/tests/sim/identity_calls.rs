//! Tests a script's IAM and STS calls.

use keyrum_lab::experiment::{Experiment, Status};
use keyrum_sim::record;

use crate::scripts::scripted;

/// Creates `$role`, which its account may assume, and `$session`.
const ROLE: &str = r#"
    role = us-east-1 CreateRole RoleName=app Tags.0.Key=team Tags.0.Value=a AssumeRolePolicyDocument={
      "Version": "2012-10-17",
      "Statement": [{"Effect": "Allow", "Principal": {"AWS": "000000000000"}, "Action": "sts:AssumeRole"}]}
    session = eu-west-1 AssumeRole RoleArn=$role RoleSessionName=s1"#;

/// Returns a policy with this effect on all of KMS.
fn policy(effect: &str) -> String {
    format!(
        r#"{{"Version": "2012-10-17", "Statement": [{{"Effect": "{effect}", "Action": "kms:*", "Resource": "*"}}]}}"#
    )
}

fn pass(script: &str) -> Experiment {
    let seed = 1;
    scripted(seed, &format!("{ROLE}\n{script}"), "").pass()
}

/// Catches a parameter, a list or a caller that has no effect, credentials that a later line keeps, and a secret in the
/// experiment.
#[test]
fn calls_act_as_their_callers() {
    let allow = policy("Allow");
    let experiment = pass(&format!(
        r#"
        us-east-1 TagRole RoleName=$role Tags=[{{"Key": "x", "Value": "1"}}, {{"Key": "y", "Value": "2"}}]
        us-east-1 UntagRole RoleName=app TagKeys=team,x
        eu-west-1 ListRoleTags RoleName=app => Tags.length=1 Tags.0.Key=y Value=2
        us-east-1 GetRole RoleName=app => MaxSessionDuration=3600 AssumeRolePolicyDocument~sts:AssumeRole
        us-east-1 GetRole RoleName=other => NoSuchEntity
        us-east-1 as=$session GetCallerIdentity => Arn~assumed-role/app/s1
        us-east-1 as=role/app ListRoles => AccessDenied
        us-east-1 ListRoles => RoleName=app

        us-east-1 CreateUser UserName=ada
        ada = us-east-1 CreateAccessKey UserName=ada
        eu-west-1 as=$ada ListKeys => AccessDeniedException
        us-east-1 PutUserPolicy UserName=ada PolicyName=p PolicyDocument={allow}
        eu-west-1 as=$ada CreateKey
        us-east-1 DeleteAccessKey UserName=ada AccessKeyId=$ada
        eu-west-1 as=$ada ListKeys => UnrecognizedClientException
        print $ada.SecretAccessKey $session.Credentials"#
    ));

    let printed = experiment.script.last().unwrap().results.keys().next().unwrap();
    assert!(printed.starts_with('#') && printed.contains(r##""SessionToken":"#"##), "{printed}");
}

/// Catches an IAM call that survives the outage of the Region that serves it, and an STS call that does not.
#[test]
fn an_outage_of_the_first_region_stops_iam() {
    pass(
        "
        eu-west-1 CreateKey
        fault outage us-east-1
        eu-west-1 attempts=1 DeleteRole RoleName=app => ServiceUnavailable
        eu-west-1 AssumeRole RoleArn=$role RoleSessionName=s1
        fault heal",
    );
}

/// Catches a checker that takes a denial by a role's own policy for a lost grant.
#[test]
fn a_denial_overrides_a_grant() {
    let deny = policy("Deny");
    pass(&format!(
        "
        key = us-east-1 CreateKey
        us-east-1 CreateGrant KeyId=$key GranteePrincipal=$role Operations=Encrypt
        us-east-1 as=$session Encrypt KeyId=$key Plaintext=a
        us-east-1 PutRolePolicy RoleName=app PolicyName=p PolicyDocument={deny}
        us-east-1 as=$session Encrypt KeyId=$key Plaintext=a => AccessDeniedException"
    ));
}

/// Catches a misspelled member of a response that is sent as an empty value.
#[test]
fn a_missing_member_stops_the_script() {
    let seed = 1;
    let (verdict, _) = record(scripted(seed, &format!("{ROLE}\nus-east-1 GetRole RoleName=$role.Nmae"), ""));
    assert!(verdict.status == Status::Failed && verdict.findings[0].message.contains("has no Nmae"), "{verdict}");
}

/// Catches a `finally` line that ends at a first denial, although lagging reads allow the call again afterward.
#[test]
fn a_final_result_follows_the_last_other_one() {
    let script = "
        key = us-east-1 CreateKey
        settle
        us-east-1 DisableKey KeyId=$key
        within 1m: finally us-east-1 Encrypt KeyId=$key Plaintext=a => DisabledException
        repeat 50
          us-east-1 Encrypt KeyId=$key Plaintext=a => DisabledException
        end";
    for seed in 1..=3 {
        scripted(seed, script, "propagation_delay = '5s'").pass();
    }
}
