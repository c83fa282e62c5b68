//! Reads the keys under which Secrets Manager and S3 copy data to another Region, for the failover check.

use keyrum_authz::one_or_many;
use keyrum_control::failover::{DataCopy, GapCause, Note};
use keyrum_types::last_field_of;
use serde_json::Value;

use super::context::Context;
use super::instance::{Instance, Kind};
use crate::deployed::inventory::Inventory;
use crate::skip::Skip;

impl Context<'_> {
    /// Adds a note for each replica of a secret, and for each replication rule of a bucket, whose key is known.
    pub(super) fn note_data_copies(&self, inventory: &mut Inventory) {
        for consumer in &self.state.consumers {
            let definition = self.definition(consumer);
            let copies =
                if consumer.kind == Kind::Secret { self.secret_copies(consumer) } else { self.bucket_copies(consumer) };
            let keys = ["replica.kms_key_id", "replica.region", "rule.destination.encryption_configuration"];
            if keys.iter().any(|path| consumer.is_unknown(path)) {
                let skip = Skip::permissions(None, "the plan does not know the key or the Region of its replica");
                inventory.report.skip(&definition, skip.caused_by(GapCause::KnownAfterApply));
            }
            for copy in copies {
                let source = Some(inventory.report.position(&definition).to_source());
                inventory.report.note(&definition, Note::DataCopy(DataCopy { source, ..copy }));
            }
        }
    }

    fn secret_copies(&self, secret: &Instance) -> Vec<DataCopy> {
        let default_key = (!secret.is_unknown("replica.kms_key_id")).then_some(DataCopy::DEFAULT_SECRET_KEY);
        Vec::from_iter(secret.items("replica").iter().filter_map(|replica| {
            Some(DataCopy {
                resource: secret.address.clone(),
                region: self.region(secret),
                key: secret.text("kms_key_id").map(str::to_owned),
                target_region: Some(replica["region"].as_str()?.parse().ok()?),
                target_key: find_text(replica, "kms_key_id").or(default_key)?.to_owned(),
                source: None,
            })
        }))
    }

    fn bucket_copies(&self, instance: &Instance) -> Vec<DataCopy> {
        // A bucket's own attributes are as old as its last refresh, so a resource of its own takes precedence.
        let name = instance.bucket_name();
        let rules = match (instance.kind, instance.items("replication_configuration")) {
            (Kind::BucketReplication, _) => instance.items("rule"),
            (Kind::Bucket, [own]) if self.of_bucket(Kind::BucketReplication, name).is_none() => {
                one_or_many(&own["rules"])
            }
            _ => return Vec::new(),
        };
        let encryption = self
            .of_bucket(Kind::BucketEncryption, name)
            .map(|encryption| encryption.get("rule"))
            .or_else(|| Some(self.of_bucket(Kind::Bucket, name)?.get("server_side_encryption_configuration")));

        Vec::from_iter(rules.iter().filter(|rule| rule["status"] == "Enabled").filter_map(|rule| {
            let destination = &rule["destination"];
            let target_bucket =
                find_text(destination, "bucket").and_then(|arn| self.of_bucket(Kind::Bucket, last_field_of(arn)));
            Some(DataCopy {
                resource: instance.address.clone(),
                region: self.region(instance),
                key: encryption.and_then(|blocks| find_text(blocks, "kms_master_key_id")).map(str::to_owned),
                target_region: target_bucket.and_then(|bucket| self.region(bucket)),
                target_key: find_text(destination, "replica_kms_key_id")?.to_owned(),
                source: None,
            })
        }))
    }

    fn of_bucket(&self, kind: Kind, name: &str) -> Option<&Instance> {
        self.state.consumers.iter().find(|consumer| consumer.kind == kind && consumer.bucket_name() == name)
    }
}

/// Returns the first attribute with a name that is set, at any depth of some blocks.
fn find_text<'v>(blocks: &'v Value, name: &str) -> Option<&'v str> {
    one_or_many(blocks).iter().find_map(|block| {
        let own = block[name].as_str().filter(|text| !text.is_empty());
        own.or_else(|| block.as_object()?.values().find_map(|inner| find_text(inner, name)))
    })
}
