//! The checks that IAM applies to a new policy, beyond those that its evaluation needs.
//!
//! Only the IAM API applies them. They are not part of a replicated result, and stored policies and identity files may
//! fail them.
//!
//! Source: IAM User Guide, "Grammar of the IAM JSON policy language" and "IAM identifiers"; the errors of AWS that
//! LocalStack and moto have recorded.

use keyrum_types::{Region, account_of, partition_of, region_of, resource_of, service_of};

use crate::policy::json::Json;

/// The use of a policy document in IAM.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum IamDocument {
    /// A version of a managed policy.
    Managed,
    /// An inline policy of a user or role.
    Inline,
    /// A role's trust policy.
    Trust,
}

/// The resource types in IAM's own ARNs.
const IAM_RESOURCE_TYPES: &str = "access-report assumed-role delegation-request federated-user group instance-profile \
    mfa oidc-provider policy report role role-template saml-provider server-certificate sms-mfa u2f user";

/// The actions of STS.
const STS_ACTIONS: &str = "AssumeRole AssumeRoleWithSAML AssumeRoleWithWebIdentity AssumeRoot \
    DecodeAuthorizationMessage GetAccessKeyInfo GetCallerIdentity GetFederationToken GetServiceBearerToken \
    GetSessionToken GetWebIdentityToken SetContext SetSourceIdentity TagSession";

/// Checks a document that [`Policy::parse`](crate::Policy::parse) has accepted. The error is IAM's message.
pub fn check_for_iam(text: &str, document: IamDocument) -> Result<(), String> {
    let policy = Json::parse(text).map_err(|error| error.cause)?;
    let version = values(&policy, &["Version"]).find_map(Json::text);
    if document == IamDocument::Managed && version != Some("2012-10-17") {
        return Err("Policy document must be version 2012-10-17 or greater.".to_owned());
    }
    for statement in values(&policy, &["Statement"]) {
        let texts = |names| values(statement, names).filter_map(Json::text);
        texts(&["Action", "NotAction"]).try_for_each(|action| check_action(action, document))?;
        texts(&["Resource", "NotResource"]).try_for_each(check_resource)?;
        if texts(&["Effect"]).eq(["Allow"]) {
            values(statement, &["Principal"]).try_for_each(check_trusted_principal)?;
        }
    }
    Ok(())
}

/// Returns the values of an object's members with these names, and of a list each item.
fn values<'j>(object: &'j Json, names: &'static [&str]) -> impl Iterator<Item = &'j Json> {
    let members = match object {
        Json::Object(members) => &members[..],
        _ => &[],
    };
    let named = members.iter().filter(|(name, _)| names.contains(&&**name));
    named.flat_map(|(_, value)| value.items())
}

fn has_wildcard(text: &str) -> bool {
    text.contains(['*', '?'])
}

fn check_action(action: &str, document: IamDocument) -> Result<(), String> {
    let name = action.split_once(':').map_or(action, |(_, name)| name);
    if name.contains(':') {
        return Err("Actions/Condition can contain only one colon.".to_owned());
    }
    let mut sts_actions = STS_ACTIONS.split(' ');
    let is_sts_action = has_wildcard(name) || sts_actions.any(|known| known.eq_ignore_ascii_case(name));
    if document == IamDocument::Trust && !is_sts_action {
        return Err("AssumeRole policy may only specify STS AssumeRole actions.".to_owned());
    }
    Ok(())
}

fn check_resource(resource: &str) -> Result<(), String> {
    if resource == "*" {
        return Ok(());
    }

    let masked = mask_variables(resource);
    let fields =
        [partition_of(&masked), service_of(&masked), region_of(&masked), account_of(&masked), resource_of(&masked)];
    let (has_service, is_complete) = (service_of(&masked).is_some(), resource_of(&masked).is_some());
    // IAM completes a partial ARN with wildcards.
    let [partition, service, region, account, path] = fields.map(|field| field.unwrap_or("*"));

    if !has_wildcard(partition) && !Region::is_partition(partition) || resource.starts_with("arn:${") {
        return Err(format!("Partition \"{partition}\" is not valid for resource \"{resource}\"."));
    }
    if !has_service || has_wildcard(service) && service != "*" {
        return Err("Resource vendor must be fully qualified and cannot contain regexes.".to_owned());
    }
    if service.is_empty() || !is_complete && masked.contains("::") {
        return Err("The policy failed legacy parsing".to_owned());
    }

    // Some S3 resources, such as access points, have a Region and an account. Buckets have neither.
    if service == "s3" && !region.is_empty() && account.is_empty() {
        return Err(format!("Resource {resource} can not contain region information."));
    }

    // The remaining rules apply only to complete IAM ARNs.
    if service != "iam" || !is_complete {
        return Ok(());
    }
    if !region.is_empty() {
        return Err(format!("IAM resource {resource} cannot contain region information."));
    }
    let is_valid = match path.split_once('/') {
        Some((kind, _)) => has_wildcard(kind) || IAM_RESOURCE_TYPES.split(' ').any(|known| known == kind),
        None => has_wildcard(path) || path == "root",
    };
    if !is_valid {
        let types = IAM_RESOURCE_TYPES.replace(' ', "/, ");
        return Err(format!("IAM resource path must either be \"*\", root, or start with {types}/."));
    }
    Ok(())
}

/// Replaces each policy variable, whose name has a colon and whose value is unknown, with a wildcard.
fn mask_variables(resource: &str) -> String {
    let mut pieces = resource.split("${");
    let mut masked = pieces.next().unwrap_or_default().to_owned();
    for piece in pieces {
        masked.push('*');
        masked.push_str(piece.split_once('}').map_or(piece, |(_, rest)| rest));
    }
    masked
}

fn check_trusted_principal(principal: &Json) -> Result<(), String> {
    if principal.text() == Some("*") {
        return Err("AssumeRole policy contained an invalid principal: \"STAR\":\"*\".".to_owned());
    }
    let is_provider = |name: &str| match name.strip_prefix("arn:") {
        Some(rest) => rest.contains(":oidc-provider/") || rest.contains(":saml-provider/"),
        None => name.contains('.') && !has_wildcard(name),
    };
    if !values(principal, &["Federated"]).filter_map(Json::text).all(is_provider) {
        return Err("Federated principals must be valid domain names or SAML metadata ARNs".to_owned());
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::IamDocument::{Inline, Managed, Trust};
    use super::*;

    /// Catches a resource that IAM rejects but Keyrum accepts, and the reverse.
    #[test]
    fn resources_follow_the_rules_of_iam() {
        let valid = "* arn:aws:kms:*:*:key/* arn:*:s3:::b/* arn:aws:s3:* arn:aws:*:*:*:* arn:aws:iam::*:* \
            arn:aws:s3:eu-west-1:1:accesspoint/a arn:aws:iam::1:root arn:aws:iam::*:user/${aws:username} \
            arn:aws-cn:iam::${aws:PrincipalAccount}:role/a";
        for resource in valid.split(' ') {
            assert_eq!(check_resource(resource), Ok(()), "{resource}");
        }
        let invalid = "arn:amazon:kms:*:*:key/* arn:${aws:Partition}:s3:::a arn:aws arn:aws::::a arn:aws:k*:*:*:* arn:aws:s3::a \
            arn:aws:s3:eu-west-1::a arn:aws:iam:eu-west-1:1:role/a arn:aws:iam::1:a arn:aws:iam::1:roles/a";
        for resource in invalid.split(' ') {
            assert!(check_resource(resource).is_err(), "{resource}");
        }
    }

    /// Catches a rule that is missing, or that is applied to the wrong kind of document.
    #[test]
    fn each_kind_of_document_has_its_own_rules() {
        for (document, statement, is_valid) in [
            (Managed, r#""Action":"kms:Sign""#, false),
            (Inline, r#""Action":"kms:Sign""#, true),
            (Inline, r#""NotAction":["kms:key:Sign"]"#, false),
            (Inline, r#""NotResource":["arn:aws"]"#, false),
            (Trust, r#""Action":["sts:assumerole","sts:*"],"Principal":{"AWS":"*"}"#, true),
            (Trust, r#""Action":"sts:AsumeRole""#, false),
            (Trust, r#""Principal":"*""#, false),
            (Trust, r#""Principal":{"Federated":"accounts.google.com"}"#, true),
            (Trust, r#""Principal":{"Federated":"arn:aws:iam::1:role/a"}"#, false),
        ] {
            let text = format!(r#"{{"Statement":[{{"Effect":"Allow",{statement}}}]}}"#);
            assert_eq!(check_for_iam(&text, document).is_ok(), is_valid, "{text}");
        }
    }
}
