//! The parts of a request that its sender chooses, and how they change in a failover.
//!
//! A [`Probe`] is a request without its principal, operation and key, such as "by `alias/orders`, through S3, with the
//! encryption context `tenant=a`".

use std::collections::BTreeMap;

use keyrum_authz::ConditionValues;
use keyrum_state::{RequestConditions, SOURCE_ACCOUNT, encryption_context_values};
use keyrum_types::{Region, account_of};
use serde::{Deserialize, Serialize};

use crate::regional_values::{is_written_by_service, translate};

/// A request, apart from its principal, operation and key.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Probe {
    /// The alias by which the request names the key.
    pub alias: Option<String>,
    /// The AWS service through which the principal calls, such as `s3`.
    pub via_service: Option<String>,
    /// The resource for which a service calls.
    pub source_arn: Option<String>,
    /// The encryption context.
    pub encryption_context: BTreeMap<String, String>,
    /// The values of other condition keys, by lowercase name.
    pub conditions: BTreeMap<String, String>,
}

/// A part of a probe that holds one value.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Field {
    Alias,
    ViaService,
    SourceArn,
    /// The value of the encryption context's pair with this name.
    ContextPair(String),
    /// Any other condition key that keeps its value in a failover, such as the signing algorithm.
    ConditionKey(String),
    /// A condition key that depends on where the client runs, such as the VPC endpoint. A failover may change it.
    Location(String),
}

impl Probe {
    pub(crate) fn set(&mut self, field: &Field, value: &str) {
        let value = value.to_owned();
        match field {
            Field::Alias => self.alias.replace(value),
            Field::ViaService => self.via_service.replace(value),
            Field::SourceArn => self.source_arn.replace(value),
            Field::ContextPair(name) => self.encryption_context.insert(name.clone(), value),
            Field::ConditionKey(name) | Field::Location(name) => self.conditions.insert(name.clone(), value),
        };
    }

    /// Returns whether a real request could have these values. No value of the encryption context may be empty. The
    /// probe may set `aws:SourceAccount` only if its source ARN has no account, as with an S3 bucket.
    /// Otherwise the server takes that value from the ARN, and a request without a source ARN has none.
    pub(crate) fn is_possible(&self) -> bool {
        let account_in_arn = self.source_arn.as_deref().and_then(account_of);
        let has_valid_source = account_in_arn == Some("") || !self.conditions.contains_key(SOURCE_ACCOUNT);
        has_valid_source && self.encryption_context.values().all(|value| !value.is_empty())
    }

    /// Returns the request after a failover. An AWS service then acts for a resource of the new Region, and writes that
    /// resource's ARN into the encryption context. An application's context stays, because its ciphertexts need it.
    /// `is_service` says whether the principal itself is an AWS service.
    pub(crate) fn moved(&self, from: &Region, to: &Region, is_service: bool) -> Self {
        let mut moved = self.clone();
        for arn in moved.resource_arns(is_service) {
            *arn = translate(arn, from, to);
        }
        // The principals of a service's grant can have the Region in their names.
        for (_, name) in
            moved.conditions.iter_mut().filter(|(key, _)| key.starts_with("kms:") && key.ends_with("principal"))
        {
            *name = translate(name, from, to);
        }
        moved
    }

    /// Returns the ARNs of the resources for which a service makes the request. Some pairs of the encryption context
    /// show that a service does, even if no rule asks which.
    pub(crate) fn resource_arns(&mut self, is_service: bool) -> impl Iterator<Item = &mut String> {
        let is_by_service = is_service || self.via_service.is_some();
        let pairs = self.encryption_context.iter_mut();
        let values =
            pairs.filter(move |(name, _)| is_by_service || is_written_by_service(name)).map(|(_, value)| value);
        values.chain(&mut self.source_arn).filter(|value| value.starts_with("arn:"))
    }
}

/// `via_service` and `source_arn` are missing here, because the authorizer reads them from the caller. `Side::caller`
/// puts them there.
impl RequestConditions for Probe {
    fn values(&self, key: &str) -> Option<ConditionValues<'_>> {
        let value = match key {
            "kms:requestalias" => self.alias.as_ref(),
            key => self.conditions.get(key),
        };
        match value {
            Some(value) => Some(ConditionValues::One(value.into())),
            None => encryption_context_values(key, &self.encryption_context),
        }
    }

    fn encryption_context(&self) -> Option<&BTreeMap<String, String>> {
        Some(&self.encryption_context)
    }
}
