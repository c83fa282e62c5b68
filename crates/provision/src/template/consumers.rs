//! Reads the keys under which a template's secrets and buckets are copied to another Region, for the failover check.

use keyrum_control::failover::{DataCopy, Note};
use keyrum_types::{Region, last_field_of};

use super::functions::{Evaluator, Scope};
use super::node::TemplateNode;
use super::report::Report;
use super::stacks::Resource;
use crate::skip::Skip;

const BUCKET: &str = "AWS::S3::Bucket";

/// Adds a note for each replica of a secret, and for each replication rule of a bucket, whose key is known.
pub(super) fn note_data_copies<'a>(evaluator: &'a Evaluator<'a>, report: &mut Report) {
    for (scope, resource) in evaluator.resources() {
        let read = match resource.kind.as_str() {
            "AWS::SecretsManager::Secret" => secret_copies,
            BUCKET => bucket_copies,
            _ => continue,
        };
        if scope.is_deployed(&resource.node).unwrap_or(true) {
            if has_unknown_copy(scope, resource) {
                let reason = format!(
                    "The key or the Region of a replica of {} is unknown; supply it with --seed-parameter",
                    resource.id
                );
                report.skip_in(resource.stack, &resource.id, &resource.node.at, Skip::permissions(None, reason));
            }
            let copies = read(scope, resource).unwrap_or_default();
            report.notes.extend(copies.into_iter().map(|copy| (resource.stack, Note::DataCopy(copy))));
        }
    }
}

/// Returns whether a copy's key may be in the wrong Region, without the template showing it. The key of a bucket's copy is
/// judged only if a template defines the destination.
fn has_unknown_copy(scope: Scope<'_>, resource: &Resource) -> bool {
    let is_unknown = |node: &TemplateNode, path: &[&str]| node.find(path).is_some_and(|it| it.require_known().is_err());
    let is_hidden = |node: &TemplateNode, path: &[&str]| node.find(path).is_some_and(|it| it.map().is_err());
    let (Ok(replicas), Ok(replication)) =
        (scope.property(resource, "ReplicaRegions"), scope.property(resource, "ReplicationConfiguration"))
    else {
        return true;
    };

    let hides_secrets_key = |replica: &TemplateNode| {
        is_unknown(replica, &[]) && (is_hidden(replica, &[]) || replica.find(&["KmsKeyId"]).is_some())
    };
    let hides_buckets_key = |rule: &TemplateNode| {
        let key = ["Destination", "EncryptionConfiguration"];
        let is_in_doubt = is_unknown(rule, &key) || (rule.find(&key).is_some() && is_unknown(rule, &["Status"]));
        let bucket = text_at(rule, &["Destination", "Bucket"]);
        is_hidden(rule, &[])
            || is_hidden(rule, &["Destination"])
            || (is_in_doubt && bucket.is_some_and(|arn| region_of_bucket(scope, arn).is_some()))
    };
    replicas.iter().flat_map(TemplateNode::one_or_many).any(hides_secrets_key)
        || replication.is_some_and(|it| is_hidden(&it, &[]) || it.one_or_many_of("Rules").iter().any(hides_buckets_key))
}

fn secret_copies(scope: Scope<'_>, secret: &Resource) -> Option<Vec<DataCopy>> {
    let replicas = scope.property(secret, "ReplicaRegions").ok()??;
    let key = scope.text_property(secret, "KmsKeyId").ok().flatten();

    Some(Vec::from_iter(replicas.one_or_many().iter().filter_map(|replica| {
        let target_key = replica.text_of("KmsKeyId").ok()?.filter(|key| !key.is_empty());
        Some(DataCopy {
            resource: secret.id.clone(),
            region: Some(scope.stack.target.region.clone()),
            key: key.clone(),
            target_region: Some(text_at(replica, &["Region"])?.parse().ok()?),
            target_key: target_key.unwrap_or(DataCopy::DEFAULT_SECRET_KEY).to_owned(),
            source: Some(replica.at.to_source()),
        })
    })))
}

fn bucket_copies(scope: Scope<'_>, bucket: &Resource) -> Option<Vec<DataCopy>> {
    let replication = scope.property(bucket, "ReplicationConfiguration").ok()??;
    let key = scope.property(bucket, "BucketEncryption").ok().flatten().and_then(|encryption| {
        let rule = encryption.one_or_many_of("ServerSideEncryptionConfiguration").first()?;
        text_at(rule, &["ServerSideEncryptionByDefault", "KMSMasterKeyID"]).map(str::to_owned)
    });

    let rules = replication.one_or_many_of("Rules").iter().filter(|rule| text_at(rule, &["Status"]) == Some("Enabled"));
    Some(Vec::from_iter(rules.filter_map(|rule| {
        Some(DataCopy {
            resource: bucket.id.clone(),
            region: Some(scope.stack.target.region.clone()),
            key: key.clone(),
            target_region: text_at(rule, &["Destination", "Bucket"]).and_then(|arn| region_of_bucket(scope, arn)),
            target_key: text_at(rule, &["Destination", "EncryptionConfiguration", "ReplicaKmsKeyID"])?.to_owned(),
            source: Some(rule.at.to_source()),
        })
    })))
}

/// Returns the Region of the stack that defines the bucket with an ARN.
fn region_of_bucket(scope: Scope<'_>, arn: &str) -> Option<Region> {
    let name = last_field_of(arn);
    let (owner, _) = scope.evaluator.resources().find(|(scope, resource)| {
        resource.kind == BUCKET
            && scope.is_deployed(&resource.node).unwrap_or(true)
            && scope.reference(&resource.id, &resource.node.at).is_ok_and(|id| id.text().is_ok_and(|id| id == name))
    })?;
    Some(owner.stack.target.region.clone())
}

fn text_at<'n>(node: &'n TemplateNode, path: &[&str]) -> Option<&'n str> {
    node.find(path)?.text().ok()
}
