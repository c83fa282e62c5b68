//! Reads the claims of a web identity token. Its signature is not verified.
//!
//! Source: IAM User Guide, "Available keys for AWS OIDC federation" and "Pass session tags in AWS STS".

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use keyrum_service::{Applicant, AssumeRoleInput, StsError, WebIdentityClaims};
use serde_json::Value;

use crate::protocol::error::ApiError;

/// The allowed length of a token. Source: AWS STS API Reference, `WebIdentityToken`.
const TOKEN_CHARS: RangeInclusive<usize> = 4..=20_000;

/// The claims that are condition keys for every provider, besides `aud` and `oaud`. A condition on any other claim never
/// sees a value in AWS.
const COMMON_CLAIMS: &str = "amr email sub";

const GITHUB: &str = "token.actions.githubusercontent.com";
const GITHUB_CLAIMS: &str = "actor actor_id enterprise_id environment job_workflow_ref ref repository repository_id repository_owner_id workflow";

/// The claims of a token, or null if the token is not a JSON Web Token.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WebIdentity(Value);

impl WebIdentity {
    /// Parses a token. Error messages never contain the token.
    pub(super) fn parse(token: &str) -> Result<Self, ApiError> {
        if !TOKEN_CHARS.contains(&token.len()) {
            return Err(ApiError::validation(format!(
                "1 validation error detected: Value at 'webIdentityToken' failed to satisfy constraint: Member must \
                 have length from {} to {}",
                TOKEN_CHARS.start(),
                TOKEN_CHARS.end()
            )));
        }
        let payload = token.split('.').nth(1).unwrap_or_default();
        let payload = URL_SAFE_NO_PAD.decode(payload.trim_end_matches('=')).unwrap_or_default();
        Ok(Self(serde_json::from_slice(&payload).unwrap_or_default()))
    }

    /// Returns a request that is made by the token's holder. Its session tags and source identity come from the token.
    pub(super) fn apply_to(&self, input: AssumeRoleInput) -> AssumeRoleInput {
        let tags = &self.0["https://aws.amazon.com/tags"];
        let principal_tags = tags["principal_tags"].as_object().into_iter().flatten();
        let principal_tags =
            principal_tags.filter_map(|(key, value)| Some((key.clone(), texts(value).into_iter().next()?)));
        AssumeRoleInput {
            applicant: Applicant::WebIdentity(self.claims()),
            tags: principal_tags.collect(),
            transitive_tag_keys: texts(&tags["transitive_tag_keys"]),
            source_identity: texts(&self.0["https://aws.amazon.com/source_identity"]).pop(),
            external_id: None,
            ..input
        }
    }

    fn claims(&self) -> Result<WebIdentityClaims, StsError> {
        let token = &self.0;
        let (Some(issuer), Some(_), Some(expires), false) =
            (token["iss"].as_str(), token["sub"].as_str(), seconds(&token["exp"]), texts(&token["aud"]).is_empty())
        else {
            return Err(StsError::InvalidToken(
                "The ID Token provided is not a valid JWT. It needs the claims iss, sub, aud and exp.",
            ));
        };
        let provider = issuer.trim_prefix("https://");
        let mut names = Vec::from_iter(COMMON_CLAIMS.split(' '));
        if provider == GITHUB {
            names.extend(GITHUB_CLAIMS.split(' '));
        }
        let mut values: BTreeMap<_, _> = names.into_iter().map(|name| (name, texts(&token[name]))).collect();
        // The authorized party takes the place of the audience, which then remains as `oaud`.
        values.insert("aud", texts(token.get("azp").unwrap_or(&token["aud"])));
        values.insert("oaud", texts(&token["aud"]));
        values.retain(|_, texts| !texts.is_empty());
        Ok(WebIdentityClaims {
            provider: provider.to_owned(),
            values,
            not_before: seconds(&token["nbf"]).unwrap_or(0),
            expires,
        })
    }

    /// Returns the response's members for the claims that the token has.
    pub(super) fn members(&self) -> impl Iterator<Item = (&'static str, &str)> {
        let claims = [("SubjectFromWebIdentityToken", "sub"), ("Provider", "iss"), ("Audience", "aud")];
        claims.into_iter().filter_map(|(member, claim)| {
            // A claim may be a list, as `aud` often is. Its first entry is used.
            let value = &self.0[claim];
            Some((member, value.as_str().or(value[0].as_str())?))
        })
    }
}

/// Returns a claim that is a time, in whole seconds.
fn seconds(claim: &Value) -> Option<u64> {
    Some(Duration::try_from_secs_f64(claim.as_f64()?).ok()?.as_secs())
}

/// Returns the texts of a claim, which is a text or a list of them.
fn texts(claim: &Value) -> Vec<String> {
    let items = claim.as_array().map_or(std::slice::from_ref(claim), Vec::as_slice);
    items.iter().filter_map(Value::as_str).map(str::to_owned).collect()
}
