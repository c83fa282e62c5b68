//! Builds the audit record of one KMS request, from the start of the request until its response.
//!
//! Reads and failed requests are recorded here. For a successful write, this module only attaches the request's details
//! to the command, and the `history` module writes the record.
//!
//! While the service executes a request, it collects an `AuditTraceData`: the keys and material versions that the
//! request used, and the index of the request's log entry, if it has one.

use std::net::{IpAddr, Ipv4Addr};

use keyrum_runtime::BoxFuture;
use keyrum_server::audit::AuditedCall;
use keyrum_server::http::{IncomingRequest, RequestFacts};
use keyrum_server::protocol::fields::Fields;
use keyrum_server::protocol::json;
use keyrum_server::protocol::json::{ObjectWriter, Value};
use keyrum_server::protocol::model::OperationModel;
use keyrum_server::{ApiError, CallOutcome};
use keyrum_service::{AuditTraceData, RequestContext};
use keyrum_state::AuditDetails;
use keyrum_types::{AccountId, Operation, key_arn};

use crate::record::{Actor, Identity, Record, RequestSource, Resource};
use crate::writer::AuditWriteError;
use crate::{Audit, parameters};

/// Returns the error for a request that was not executed because no record can be written.
pub(crate) fn request_rejected_error(write_error: AuditWriteError) -> ApiError {
    ApiError::dependency_timeout(format!("The request was rejected because {write_error}. Nothing was changed."))
}

/// Returns the error for a request that has already changed the state, but whose record cannot be written yet.
pub(crate) fn executed_unrecorded_error(write_error: AuditWriteError) -> ApiError {
    ApiError {
        outcome_unknown: true,
        ..ApiError::server(
            "KMSInternalException",
            format!(
                "The request was executed, but {write_error}. The record will be written when the audit trail is \
                 writable again."
            ),
        )
    }
}

/// Returns the error for a request that changed nothing, and whose response is withheld because its record cannot be
/// written.
pub(crate) fn response_withheld_error(write_error: AuditWriteError) -> ApiError {
    ApiError::dependency_timeout(format!("The response was withheld because {write_error}. Nothing was changed."))
}

/// Returns the `errorCode` that a record uses for an API error.
pub(crate) fn error_code(error: &ApiError) -> &'static str {
    match error.code {
        "AccessDeniedException" => "AccessDenied",
        code => code,
    }
}

/// The transport details of a request: its source address, user agent, host and TLS parameters.
pub(crate) struct RequestMetadata<'a>(RequestFacts<'a>);

impl<'a> RequestMetadata<'a> {
    pub(crate) fn of(request: &'a IncomingRequest) -> Self {
        Self(RequestFacts::from_request(request, None))
    }

    /// Returns the source IP address as text, or an empty string if it is unknown.
    pub(crate) fn source_text(&self) -> String {
        match self.0.source {
            None => String::new(),
            Some(IpAddr::V4(address)) => format_ipv4(address),
            Some(address) => address.to_string(),
        }
    }

    /// Returns the transport details for a record. `source` is the source IP address as text.
    pub(crate) fn request_source<'s>(&'s self, source: &'s str) -> RequestSource<'s> {
        RequestSource {
            ip_address: source,
            user_agent: self.0.user_agent.unwrap_or_default(),
            host: self.0.host.unwrap_or_default(),
            tls: self.0.tls.map(|tls| (tls.version, tls.cipher_suite, tls.key_exchange)),
        }
    }
}

/// Formats an IPv4 address. This avoids the cost of `Display`, because every record contains an address.
fn format_ipv4(address: Ipv4Addr) -> String {
    let mut text = String::with_capacity(15);
    for (position, byte) in address.octets().into_iter().enumerate() {
        if position > 0 {
            text.push('.');
        }
        for (unit, digit) in [(100, byte / 100), (10, byte / 10 % 10), (1, byte % 10)] {
            // Omit leading zeros.
            if byte >= unit || unit == 1 {
                text.push(char::from(b'0' + digit));
            }
        }
    }
    text
}

/// Returns the identity of the request's caller.
pub(crate) fn identity(context: &RequestContext) -> Identity<'_> {
    let caller = &context.caller;
    let details = &caller.details;
    let audit = details.audit.as_deref();
    Identity {
        account: caller.account,
        arn: &caller.arn,
        access_key: &details.access_key,
        unique_id: &details.unique_id,
        invoked_by: audit.map_or("", |audit| &audit.invoked_by),
        session_role: audit.map_or("", |audit| &audit.session_role),
        session_started_at: audit.and_then(|audit| audit.session_began),
        source_identity: caller.source_identity(),
    }
}

/// Returns the AWS service that makes the request on the caller's behalf, or an empty string. For example, the
/// `kms:ViaService` value `s3.us-east-1.amazonaws.com` gives `s3.amazonaws.com`.
fn invoked_by(context: &RequestContext) -> String {
    let values = context.caller.conditions.get(keyrum_authz::VIA_SERVICE);
    let value = values.and_then(|values| values.first());
    let service = value.and_then(|value| value.split('.').next());
    service.map_or_else(String::new, |service| format!("{service}.amazonaws.com"))
}

/// The audit record of a request that is in flight.
pub(crate) struct PendingRecord<'a> {
    audit: &'a Audit,
    operation: &'a OperationModel,
    metadata: RequestMetadata<'a>,
    /// The `requestParameters` JSON object without its closing brace. Empty means null.
    parameters: Vec<u8>,
}

impl<'a> PendingRecord<'a> {
    pub(crate) fn new(audit: &'a Audit, operation: &'a OperationModel, request: &'a IncomingRequest) -> Self {
        Self { audit, operation, metadata: RequestMetadata::of(request), parameters: Vec::new() }
    }
}

impl AuditedCall for PendingRecord<'_> {
    /// Captures the parameters of a request that has passed validation. For a write, also attaches the audit details to
    /// the caller, so that they reach the log entry.
    fn validated(&mut self, input: &Fields<'_>, context: &mut RequestContext) {
        self.parameters = parameters::unclosed_object(self.operation, input);
        context.trace = keyrum_service::AuditTrace::enabled();

        let invoked_by = invoked_by(context);
        let details = &mut context.caller.details;
        // A read creates no command that could carry the audit details, so it usually needs none.
        if self.operation.id.is_read_only() && invoked_by.is_empty() && details.audit.is_none() {
            return;
        }

        let mut audit = details.audit.take().unwrap_or_default();
        audit.invoked_by = invoked_by;
        if !self.operation.id.is_read_only() {
            let parameters = parameters::close_object(self.parameters.clone());
            // Only the host and the TLS details are needed here, not the IP address.
            let source = self.metadata.request_source("");
            *audit = AuditDetails {
                parameters: String::from_utf8(parameters).expect("JSON is written as UTF-8"),
                host: source.host.to_owned(),
                tls: source
                    .tls
                    .map(|(version, suite, exchange)| (version.to_owned(), suite.to_owned(), exchange.to_owned())),
                ..*audit
            };
        }
        context.caller.details.audit = Some(audit);
    }

    fn end<'a>(
        &'a mut self,
        context: &'a RequestContext,
        outcome: &'a CallOutcome,
    ) -> BoxFuture<'a, Result<(), ApiError>> {
        Box::pin(self.record(context, outcome))
    }
}

impl PendingRecord<'_> {
    /// Writes the request's record. If the request is a write that was committed to the log, the record comes from the
    /// event history instead, and this function waits for it if records are required.
    async fn record(&mut self, context: &RequestContext, outcome: &CallOutcome) -> Result<(), ApiError> {
        let trace_data = context.trace.take();
        if !self.operation.id.is_read_only()
            && outcome.result.is_ok()
            && let Some(index) = trace_data.log_index
        {
            self.audit.wait_until_recorded(index).await?;
            return Ok(());
        }
        let trail = &self.audit.0.trail;
        let lines = trail.prepare(|lines| self.write(lines, context, &trace_data, outcome));
        match trail.submit(lines).await {
            Ok(()) => Ok(()),
            // An error response need not be withheld, and it may have to report that the outcome is unknown.
            Err(_) if outcome.result.is_err() => Ok(()),
            Err(write_error) if self.operation.id.is_read_only() => Err(response_withheld_error(write_error)),
            Err(write_error) => Err(executed_unrecorded_error(write_error)),
        }
    }

    /// Appends the request's record to `lines`: one copy for the caller's account, and one for each other account whose
    /// key was used.
    fn write(
        &mut self,
        lines: &mut Vec<u8>,
        context: &RequestContext,
        trace_data: &AuditTraceData,
        outcome: &CallOutcome,
    ) {
        let result = &outcome.result;
        let region = self.audit.region();
        let account = context.caller.account;
        let resources = self.resources(context, trace_data, result);
        let parameters = match result {
            Err(error) if error.is_alias_not_found => Vec::new(),
            _ => parameters::close_object(std::mem::take(&mut self.parameters)),
        };
        let source = self.metadata.source_text();
        let response = match result {
            Ok(body) if !self.operation.id.is_read_only() => self.no_op_response_elements(&resources, body),
            _ => Vec::new(),
        };
        // For a failed request, this contains only the measurements of the recipient's enclave.
        let additional = self.additional_event_data(trace_data, result.is_ok());

        let record = Record {
            region,
            service: "kms",
            name: self.operation.name,
            at: self.audit.0.service.group().shifted_now(),
            actor: Actor::Caller(identity(context)),
            source: self.metadata.request_source(&source),
            error: outcome.error().map(|error| (error_code(error), outcome.shareable_message())),
            parameters: &parameters,
            response: &response,
            additional_event_data: &additional,
            service_details: &[],
            request_id: Some(context.request_id),
            event_id: self.audit.next_event_id(),
            read_only: self.operation.id.is_read_only(),
            resources: &resources,
            is_service_event: false,
        };

        // The accounts whose keys were actually used also get the record. A denied request is recorded only for the
        // caller's account.
        let used_accounts = trace_data.used.iter().flatten().map(|(key, _)| key.account);
        let listed_resources = if result.is_ok() { resources.as_slice() } else { &[] };
        let owners = used_accounts.chain(listed_resources.iter().map(|resource| resource.account));
        let mut owners: Vec<AccountId> = owners.filter(|owner| *owner != account).collect();
        owners.sort_unstable();
        owners.dedup();

        let shared_event_id = (!owners.is_empty()).then(|| self.audit.next_event_id());
        record.write(lines, account, shared_event_id);
        for owner in owners {
            let event_id = self.audit.next_event_id();
            Record { event_id, ..record.clone() }.write(lines, owner, shared_event_id);
        }
    }

    /// Returns the keys that the request used or, if it used none, the aliases and keys that it names.
    fn resources(
        &self,
        context: &RequestContext,
        trace_data: &AuditTraceData,
        result: &Result<Vec<u8>, ApiError>,
    ) -> Vec<Resource> {
        let region = self.audit.region();
        let resource = |key: keyrum_state::KeyRef| Resource {
            account: key.account,
            arn: key_arn(region, key.account, key.id),
            is_alias: false,
        };

        let mut resources: Vec<_> = trace_data.used.iter().flatten().map(|(key, _)| resource(*key)).collect();
        if !resources.is_empty() || self.parameters.is_empty() {
            return resources;
        }

        let parameters = parameters::close_object(self.parameters.clone());
        let Some(Value::Object(members)) = json::parse(&parameters) else {
            return resources;
        };
        let text = |name| match json::find(&members, name) {
            Some(Value::Text(text)) => Some(&**text),
            _ => None,
        };

        if result.is_ok()
            && let Some(name) = text("aliasName")
        {
            let account = context.caller.account;
            resources.push(Resource {
                account,
                arn: format!("arn:{}:kms:{region}:{account}:{name}", region.partition()),
                is_alias: true,
            });
        }

        resources.extend(trace_data.ciphertext_key.map(resource));
        let key_parameters = ["sourceKeyId", "destinationKeyId", "keyId", "targetKeyId"];
        let key_identifiers = key_parameters.into_iter().filter_map(text);
        let own_state = self.audit.0.service.group().state();
        let keys = key_identifiers.filter_map(|text| trace_data.named_key(&own_state, context.caller.account, text));
        resources.extend(keys.map(resource));
        resources
    }

    /// Returns the `responseElements` of a write that succeeded but is not recorded from the event history, because it
    /// changed nothing.
    fn no_op_response_elements(&self, resources: &[Resource], body: &[u8]) -> Vec<u8> {
        if !self.operation.id.descriptor().audit.has_response {
            return Vec::new();
        }
        let Some(key) = resources.iter().find(|resource| !resource.is_alias) else {
            return Vec::new();
        };
        let mut object = ObjectWriter::new();
        if let Some(Value::Object(response)) = json::parse(body) {
            for (member, name) in [("GrantId", "grantId"), ("KeyMaterialId", "keyMaterialId")] {
                if let Some(Value::Text(text)) = json::find(&response, member) {
                    object.text(name, text);
                }
            }
        }
        object.text("keyId", &key.arn);
        object.finish()
    }

    /// Returns the record's `additionalEventData`, or no bytes if there is none.
    fn additional_event_data(&self, trace_data: &AuditTraceData, succeeded: bool) -> Vec<u8> {
        let names: &[&'static str] = match self.operation.id {
            Operation::ReEncrypt => &["sourceKeyMaterialId", "destinationKeyMaterialId"],
            _ => &["keyMaterialId"],
        };

        let (used, key_store) =
            if succeeded { (&trace_data.used[..], trace_data.key_store.as_ref()) } else { (&[][..], None) };

        // Pair each member name with the ID of the material that was used, and skip keys without one.
        let used = used.iter().flatten();
        let mut versions = names.iter().zip(used).filter_map(|(name, (_, id))| Some((*name, (*id)?))).peekable();
        if versions.peek().is_none() && trace_data.recipient.is_empty() && key_store.is_none() {
            return Vec::new();
        }

        let mut object = ObjectWriter::new();
        for (name, id) in versions {
            object.plain(name, &id.digits());
        }
        if let Some(key_store) = key_store {
            object
                .text("customKeyStoreId", &key_store.store.to_string())
                .text_if("xksKeyId", key_store.xks_key_id.as_deref());
        }
        if !trace_data.recipient.is_empty() {
            object.map("recipient", &trace_data.recipient);
        }
        object.finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Catches an IPv4 address that is formatted differently from `Display`.
    #[test]
    fn ipv4_format_matches_display() {
        for number in (0..=u32::MAX).step_by(65_521) {
            let address = Ipv4Addr::from(number.rotate_left(8) ^ number);
            assert_eq!(format_ipv4(address), address.to_string());
        }
    }
}
