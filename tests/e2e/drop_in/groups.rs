//! Tests IAM's groups, instance profiles and service-linked roles.

use keyrum_tests::Dev;
use serde_json::json;

use super::iam::{TRUST, allow, create_user, elements, iam, iam_as, root};
use super::roles::call_as;
use super::small_cluster;

/// Sends IAM requests in order. Each response must contain a text, which for an error is its code.
async fn expect_responses(dev: &Dev, steps: &[(&str, &str)]) {
    for (form, expected) in steps {
        let text = iam_as(dev, &root(), form).await.text();
        let is_match = match elements(&text, "Code")[..] {
            [code] => code == *expected,
            _ => text.contains(expected),
        };
        assert!(is_match, "{form}: {text}");
    }
}

/// Catches a group's Allow or Deny that does not reach its members, is lost with a new name or a restart, or passes to a
/// later group of the same name.
#[tokio::test]
async fn the_policies_of_a_group_apply_to_its_members() {
    let data = tempfile::tempdir().unwrap();
    let flags = ["--nodes", "1", "--data", data.path().to_str().unwrap()];
    let mut dev = Dev::start(&flags).await;
    let ada = create_user(&dev, "ada").await;
    let deny_all = "PolicyArn=arn:aws:iam::aws:policy/AWSDenyAll";
    let policy = format!("PolicyName=p&{}", allow("kms:ListKeys", "*"));
    for (form, is_allowed) in [
        ("CreateGroup&GroupName=team".to_owned(), false),
        (format!("PutGroupPolicy&GroupName=team&{policy}"), false),
        ("AddUserToGroup&GroupName=TEAM&UserName=Ada".to_owned(), true),
        ("UpdateGroup&GroupName=team&NewGroupName=staff".to_owned(), true),
        ("CreateGroup&GroupName=team".to_owned(), true),
        (format!("AttachGroupPolicy&GroupName=team&{deny_all}"), true),
        ("AddUserToGroup&GroupName=team&UserName=ada".to_owned(), false),
        ("RemoveUserFromGroup&GroupName=team&UserName=ada".to_owned(), true),
    ] {
        iam(&dev, &form).await;
        for region in ["eu-west-1", "ap-south-1"] {
            let response = call_as(&dev, &ada, region, "ListKeys", &json!({})).await;
            assert_eq!(response.status == 200, is_allowed, "{form} in {region}");
        }
    }
    drop(dev);
    dev = Dev::start(&flags).await;
    assert_eq!(call_as(&dev, &ada, "eu-west-1", "ListKeys", &json!({})).await.status, 200);
    let steps = [
        ("GetGroup&GroupName=staff", "<UserName>ada</UserName>"),
        ("ListGroupsForUser&UserName=ada", "<Arn>arn:aws:iam::000000000000:group/staff</Arn>"),
        (&*format!("ListEntitiesForPolicy&{deny_all}"), "<GroupName>team</GroupName>"),
        ("UpdateGroup&GroupName=staff&NewGroupName=Team", "EntityAlreadyExists"),
        ("AddUserToGroup&GroupName=staff&UserName=nobody", "NoSuchEntity"),
        ("RemoveUserFromGroup&GroupName=none&UserName=ada", "NoSuchEntity"),
        ("DeleteGroupPolicy&GroupName=staff&PolicyName=p", "RequestId"),
        ("DeleteGroup&GroupName=staff", "DeleteConflict"),
        ("DeleteGroup&GroupName=team", "DeleteConflict"),
        ("RemoveUserFromGroup&GroupName=staff&UserName=ada", "RequestId"),
        ("DeleteGroup&GroupName=staff", "RequestId"),
    ];
    expect_responses(&dev, &steps).await;
}

/// Catches a profile with two roles, a role that is deleted or passed without the right to, and a service-linked role that
/// its account can change.
#[tokio::test]
async fn instance_profiles_and_service_linked_roles_follow_the_rules_of_iam() {
    let dev = small_cluster(&[]).await;
    for role in ["a", "b"] {
        iam(&dev, &format!("CreateRole&RoleName={role}&AssumeRolePolicyDocument={TRUST}")).await;
    }
    iam(&dev, "CreateInstanceProfile&InstanceProfileName=p").await;
    let ada = create_user(&dev, "ada").await;
    iam(&dev, &format!("PutUserPolicy&UserName=ada&PolicyName=p&{}", allow("iam:AddRole*", "*"))).await;
    let add = |role: &str| format!("AddRoleToInstanceProfile&InstanceProfileName=p&RoleName={role}");
    assert!(iam_as(&dev, &ada, &add("a")).await.text().contains("iam:PassRole"));
    let (create, linked) = ("CreateServiceLinkedRole&AWSServiceName=spot.amazonaws.com", "AWSServiceRoleForEC2Spot");
    let steps = [
        (&*add("a"), "RequestId"),
        (&add("b"), "LimitExceeded"),
        ("ListInstanceProfilesForRole&RoleName=a", ":role/a</Arn>"),
        ("DeleteRole&RoleName=a", "DeleteConflict"),
        ("DeleteInstanceProfile&InstanceProfileName=p", "DeleteConflict"),
        ("RemoveRoleFromInstanceProfile&InstanceProfileName=p&RoleName=b", "NoSuchEntity"),
        ("RemoveRoleFromInstanceProfile&InstanceProfileName=p&RoleName=a", "RequestId"),
        (create, ":role/aws-service-role/spot.amazonaws.com/AWSServiceRoleForEC2Spot<"),
        (create, "InvalidInput"),
        (&format!("CreateRole&RoleName=c&Path=/aws-service-role/a/&AssumeRolePolicyDocument={TRUST}"), "InvalidInput"),
        ("CreateServiceLinkedRole&AWSServiceName=typo.amazonaws.com", "InvalidInput"),
        (&add(linked), "UnmodifiableEntity"),
        (&format!("DeleteRole&RoleName={linked}"), "UnmodifiableEntity"),
        ("DeleteServiceLinkedRole&RoleName=a", "NoSuchEntity"),
    ];
    expect_responses(&dev, &steps).await;
    let deleted = iam(&dev, &format!("DeleteServiceLinkedRole&RoleName={linked}")).await;
    let status =
        format!("GetServiceLinkedRoleDeletionStatus&DeletionTaskId={}", elements(&deleted, "DeletionTaskId")[0]);
    expect_responses(&dev, &[(&status, "SUCCEEDED"), (&status.replace("Spot", "Other"), "NoSuchEntity")]).await;
}
