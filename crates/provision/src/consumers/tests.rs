//! Tests which consumers the loaders find. `consumers` renders each merged consumer as one line.

use keyrum_control::failover::Note;
use keyrum_control::failover::consumer::Mention;
use serde_json::{Value, json};

use super::*;
use crate::first_use::FirstUsePolicy;
use crate::{SeedDefaults, SeedFile};

const ID: &str = "0a4e7d21-5b6c-4d8e-9f01-23456789abcd";
const US_KEY: &str = "arn:aws:kms:us-east-1:111122223333:key/0a4e7d21-5b6c-4d8e-9f01-23456789abcd";
const EU_KEY: &str = "arn:aws:kms:eu-west-1:111122223333:key/7c1f0b52-3d4e-4a6b-9c8d-0e1f2a3b4c5d";
const ROLE: &str = "arn:aws:iam::111122223333:role/copier";

/// Loads some files, and returns their consumers as JSON without quotes, in which `KEY(name)` stands for a loaded key's ID.
fn consumers(files: &[Value]) -> Vec<String> {
    let dir = tempfile::tempdir().unwrap();
    let mut sources = Vec::new();
    for (index, contents) in files.iter().enumerate() {
        let file = dir.path().join(format!("file{index}.json"));
        std::fs::write(&file, contents.to_string()).unwrap();
        sources.push(file.into());
    }
    let defaults = SeedDefaults {
        region: &"us-east-1".parse().unwrap(),
        regions: &["us-east-1".parse().unwrap()],
        policy: &FirstUsePolicy { data: None, is_enabled: true, configured_region: None, nodes: 1 },
        account: "111122223333".parse().unwrap(),
        parameters: &[],
        organization: crate::OrganizationUse::Load,
    };
    let catalog = SeedFile::read_all(&sources, &defaults).map_err(|it| it.to_string()).unwrap().description.catalog;

    let found = catalog.notes.values().flatten().filter_map(|note| match note {
        Note::Consumer(consumer) => Some(&**consumer),
        _ => None,
    });
    let render = |consumer: &Consumer| {
        let mut text = serde_json::to_string(consumer).unwrap().replace(['"', '\\'], "");
        for (address, resource) in catalog.stacks.iter().flat_map(|stack| &stack.resources) {
            if let Some(id) = keyrum_types::key_id_of(&resource.arn) {
                let name = format!("KEY({})", address.rsplit('.').next().unwrap());
                text = text.replace(id, &name).replace(&Mention::digest_of(id), &name);
            }
        }
        text
    };
    Consumer::merged(found).iter().map(render).collect()
}

/// Checks that the consumers with an address have each of `expected`, and lack each that starts with `!`.
#[track_caller]
fn check(files: &[Value], address: &str, expected: &[&str]) {
    let all = consumers(files);
    let own = all.iter().filter(|line| line.starts_with(&format!("{{address:{address},")));
    let text = String::from_iter(own.map(|line| format!("{line}\n")));
    for excerpt in expected {
        let holds = excerpt.strip_prefix('!').map_or(text.contains(excerpt), |absent| !text.contains(absent));
        assert!(holds, "{excerpt} does not hold for {address} in:\n{}", all.join("\n"));
    }
}

fn resource(address: &str, more: Value) -> Value {
    let mut resource = json!({ "address": address, "mode": "managed", "type": address.split('.').next() });
    resource.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
    resource
}

/// Returns a state whose resources are in us-east-1, unless they name a Region.
fn state(resources: &[(&str, Value)]) -> Value {
    let resources = resources.iter().map(|(address, values)| resource(address, json!({ "values": in_us(values) })));
    json!({ "format_version": "1.0", "values": { "root_module": { "resources": Value::from_iter(resources) } } })
}

fn in_us(values: &Value) -> Value {
    let mut values = values.clone();
    values.as_object_mut().unwrap().entry("region").or_insert("us-east-1".into());
    values
}

/// Returns a plan that creates three keys and some resources, each with its values, marks and expressions.
fn plan(resources: &[(&str, Value, Value, Value)]) -> Value {
    let keys = [("aws_kms_key.us", "us-east-1"), ("aws_kms_key.eu", "eu-west-1"), ("aws_kms_key.ap", "ap-south-1")];
    let keys = keys.map(|(address, region)| (address, json!({ "region": region }), json!({ "arn": true }), json!({})));

    let mut changes = Vec::new();
    let mut configured = Vec::new();
    for (address, after, marks, expressions) in keys.iter().chain(resources) {
        let change = json!({ "actions": ["create"], "after": in_us(after), "after_unknown": marks });
        changes.push(resource(address, json!({ "change": change })));
        configured.push(json!({ "address": address.split('[').next(), "expressions": expressions }));
    }
    let configuration = json!({ "root_module": { "resources": configured } });
    json!({ "format_version": "1.2", "resource_changes": changes, "configuration": configuration })
}

fn to(reference: &str) -> Value {
    json!({ "references": [reference] })
}

fn template(resources: Value) -> Value {
    let conditions =
        json!({ "Unknown": { "Fn::Equals": [{ "Ref": "Required" }, "a"] }, "No": { "Fn::Equals": [1, 2] } });
    json!({ "Parameters": { "Required": { "Type": "String" } }, "Conditions": conditions, "Resources": resources })
}

fn encryption(algorithm: &str, key: &str) -> Value {
    let default = json!([{ "sse_algorithm": algorithm, "kms_master_key_id": key }]);
    json!([{ "apply_server_side_encryption_by_default": default, "bucket_key_enabled": true }])
}

/// Returns the attributes of a bucket that a refresh has given a key and a rule.
fn refreshed_bucket() -> Value {
    let rule = json!({ "status": "Enabled", "destination": [{ "bucket": "arn:aws:s3:::stale" }] });
    json!({
        "arn": "arn:aws:s3:::a", "bucket": "a", "replication_configuration": [{ "role": ROLE, "rules": [rule] }],
        "server_side_encryption_configuration": [{ "rule": encryption("aws:kms", "alias/stale") }],
    })
}

fn replication(status: &str) -> Value {
    let rule = json!({
        "status": status, "priority": 2, "filter": [{ "and": [{ "prefix": "x/", "tags": { "a": "b" } }] }],
        "source_selection_criteria": [{ "sse_kms_encrypted_objects": [{ "status": "Enabled" }] }],
        "destination": [{ "bucket": "arn:aws:s3:::b", "encryption_configuration": [{ "replica_kms_key_id": EU_KEY }] }],
    });
    json!({ "bucket": "a", "role": ROLE, "rule": [rule] })
}

/// Catches a setting that only one format reads, and a stale attribute of a bucket that wins over a fragment in another
/// file.
#[test]
fn a_bucket_is_the_same_in_a_state_and_a_template() {
    let fragments = |status| {
        let key = json!({ "bucket": "a", "rule": encryption("aws:kms:dsse", US_KEY) });
        state(&[
            ("aws_s3_bucket_server_side_encryption_configuration.a", key),
            ("aws_s3_bucket_replication_configuration.a", replication(status)),
            ("aws_s3_bucket_policy.a", json!({ "bucket": "a", "policy": r#"{"Id":"own"}"# })),
        ])
    };
    let owner = || state(&[("aws_s3_bucket.a", refreshed_bucket())]);

    let default = json!({ "SSEAlgorithm": "aws:kms:dsse", "KMSMasterKeyID": US_KEY });
    let rule = json!({
        "Status": "Enabled", "Priority": 2, "Filter": { "And": { "Prefix": "x/", "TagFilters": [{ "Key": "a" }] } },
        "SourceSelectionCriteria": { "SseKmsEncryptedObjects": { "Status": "Enabled" } },
        "Destination": { "Bucket": "arn:aws:s3:::b", "EncryptionConfiguration": { "ReplicaKmsKeyID": EU_KEY } },
    });
    let rules = json!([{ "ServerSideEncryptionByDefault": default, "BucketKeyEnabled": true }]);
    let stack = template(json!({
        "A": { "Type": "AWS::S3::Bucket", "Properties": {
            "BucketName": "a", "BucketEncryption": { "ServerSideEncryptionConfiguration": rules },
            "ReplicationConfiguration": { "Role": ROLE, "Rules": [rule] } } },
        "P": { "Type": "AWS::S3::BucketPolicy", "Properties": { "Bucket": { "Ref": "A" }, "PolicyDocument": { "Id": "own" } } },
    }));

    let expected = [
        "arn:arn:aws:s3:::a,invented:nothing,is_part:false",
        &format!("key:{{named:{US_KEY}}},bucket_key:{{known:true}},is_dual_layer:true,policy:{{known:{{Id:own}}}}"),
        &format!("role:{{known:{ROLE}}},opts_in:{{known:true}},key:{{named:{EU_KEY}}}"),
        "filter:{known:{prefix:x/,has_tags:true}},priority:{known:2}",
        "!stale",
    ];
    check(&[stack], "A", &expected);
    check(&[fragments("Enabled"), owner()], "aws_s3_bucket.a", &expected);
    check(
        &[owner(), fragments("Disabled")],
        "aws_s3_bucket.a",
        &["peer:{disabled:", "!destination", "!bucket:arn:aws:s3:::stale"],
    );
    check(&[owner()], "aws_s3_bucket.a", &["alias/stale", "bucket:arn:aws:s3:::stale", "opts_in:{known:false}"]);
}

/// Catches an unset key that is taken for the wrong default, and an end that is left out because it names no key.
#[test]
fn an_unset_key_is_the_default_of_its_service() {
    let bucket = |algorithm| json!({ "server_side_encryption_configuration": [{ "rule": encryption(algorithm, "") }] });
    let table = |enabled| json!({ "server_side_encryption": [{ "enabled": enabled, "kms_key_arn": null }] });
    for (address, values, key) in [
        ("aws_s3_bucket.a", bucket("AES256"), "none"),
        ("aws_s3_bucket.a", bucket("aws:kms"), "aws-managed"),
        ("aws_secretsmanager_secret.a", json!({ "kms_key_id": "", "replica": [] }), "aws-managed"),
        ("aws_secretsmanager_secret.a", json!({ "kms_key_id": "alias/aws/secretsmanager" }), "aws-managed"),
        ("aws_dynamodb_table.a", table(true), "aws-managed"),
        ("aws_dynamodb_table.a", table(false), "none"),
        ("aws_db_instance.a", json!({ "storage_encrypted": true }), "aws-managed"),
        ("aws_rds_cluster.a", json!({ "storage_encrypted": false }), "none"),
    ] {
        check(&[state(&[(address, values)])], address, &[&format!("is_part:false,key:{key},"), "links:[]"]);
    }
}

/// Catches a gap for a replica under an AWS managed key that a data source names, and an object that loses its bucket.
#[test]
fn a_state_shows_a_managed_key_and_the_bucket_of_an_object() {
    let alias = json!({ "arn": "arn:aws:kms:eu-west-1:111122223333:alias/aws/rds", "target_key_arn": EU_KEY });
    let mut files = [state(&[
        ("aws_kms_alias.rds", alias),
        ("aws_db_instance.b", json!({ "region": "eu-west-1", "identifier": "b", "kms_key_id": EU_KEY })),
        ("aws_s3_object.o", json!({ "bucket": "main", "kms_key_id": US_KEY })),
    ])];
    files[0]["values"]["root_module"]["resources"][0]["mode"] = "data".into();
    check(&files, "aws_db_instance.b", &["key:aws-managed"]);
    check(&files, "aws_s3_object.o", &["peer:{target:arn:aws:s3:::main}"]);
}

/// Catches a replica that passes under aws/rds although it names no key, and a user name that is stored.
#[test]
fn only_an_original_database_has_a_default_key() {
    let database = |kind: &str, name: &str, value: &str| {
        let properties = json!({ "StorageEncrypted": true, "GlobalClusterIdentifier": "all", name: value });
        json!({ "Type": format!("AWS::RDS::{kind}"), "Properties": properties })
    };
    let files = [template(json!({
        "First": database("DBCluster", "MasterUsername", "ada"),
        "Second": database("DBCluster", "Engine", "aurora-mysql"),
        "Replica": database("DBInstance", "SourceDBInstanceIdentifier", "arn:aws:rds:eu-west-1:111122223333:db:a"),
    }))];
    check(&files, "First", &["key:aws-managed"]);
    check(&files, "Second", &["key:none"]);
    check(&files, "Replica", &["key:none"]);

    let mut values = serde_json::from_value(json!({ "master_username": "ada" })).unwrap();
    assert_eq!(take_fields("aws_rds_cluster", &mut values).to_json(), Some(json!({ "master_username": "set" })));
}

/// Catches a replica or a key that counts twice because a state repeats it, and a policy that misses its owner.
#[test]
fn repeated_values_merge_into_their_owner() {
    let table = |region: &str| format!("arn:aws:dynamodb:{region}:111122223333:table/t");
    let cluster = "arn:aws:rds:us-east-1:111122223333:cluster:c";
    let secret = "arn:aws:secretsmanager:us-east-1:111122223333:secret:s-123456";
    let replica = json!({ "global_table_arn": table("us-east-1"), "region": "eu-west-1", "kms_key_arn": EU_KEY });
    let members = json!([{ "db_cluster_arn": cluster }]);
    let files = [state(&[
        ("aws_dynamodb_table.t", json!({ "name": "t", "replica": [{ "region_name": "eu-west-1" }] })),
        ("aws_dynamodb_table_replica.t", replica),
        ("aws_dynamodb_resource_policy.t", json!({ "resource_arn": table("eu-west-1"), "policy": "{}" })),
        ("aws_rds_cluster.c", json!({ "arn": cluster, "kms_key_id": US_KEY, "performance_insights_kms_key_id": ID })),
        ("aws_rds_cluster_instance.c", json!({ "kms_key_id": US_KEY })),
        ("aws_rds_global_cluster.g", json!({ "global_cluster_identifier": "G", "global_cluster_members": members })),
        (
            "aws_secretsmanager_secret.s",
            json!({ "arn": secret, "replica": [{ "region": "eu-west-1", "status": "Failed" }] }),
        ),
        ("aws_secretsmanager_secret_policy.s", json!({ "secret_arn": "s", "policy": "{}" })),
        (
            "aws_s3_bucket_server_side_encryption_configuration.a",
            json!({ "bucket": "a", "rule": encryption("aws:kms", ID) }),
        ),
        ("aws_s3_object.default", json!({ "bucket": "a", "kms_key_id": US_KEY })),
        ("aws_s3_object.own", json!({ "bucket": "a", "kms_key_id": EU_KEY })),
    ])];

    let replica = format!("{{region:eu-west-1,key:{{named:{EU_KEY}}},has_failed:false,policy:{{known:{{}}}}}}");
    check(&files, "aws_dynamodb_table.t", &[&replica, "!unstated"]);
    check(&files, "aws_rds_cluster.c", &["peer:{group:g}", "row:regional", "!row:other"]);
    check(&files, "aws_secretsmanager_secret.s", &["policy:{known:{}}", "key:aws-managed,has_failed:true"]);
    check(&files, "aws_s3_object.own", &["row:other"]);
    for address in ["aws_rds_cluster_instance.c", "aws_s3_object.default", "aws_rds_global_cluster.g"] {
        check(&files, address, &["!address"]);
    }
}

/// Catches a global table whose own Region counts as a replica, and a global cluster whose `Ref` is unknown.
#[test]
fn a_template_links_tables_and_databases() {
    let replicas = [("eu-west-1", EU_KEY), ("us-east-1", US_KEY)]
        .map(|(region, key)| json!({ "Region": region, "SSESpecification": { "KMSMasterKeyId": key } }));
    let files = [template(json!({
        "T": { "Type": "AWS::DynamoDB::GlobalTable", "Properties": { "SSESpecification": { "SSEEnabled": true }, "Replicas": replicas } },
        "G": { "Type": "AWS::RDS::GlobalCluster", "Properties": { "GlobalClusterIdentifier": "g" } },
        "C": { "Type": "AWS::RDS::DBCluster", "Properties": { "GlobalClusterIdentifier": { "Ref": "G" } } },
        "I": { "Type": "AWS::RDS::DBInstance", "Properties": { "DBClusterIdentifier": { "Ref": "C" }, "KmsKeyId": ID } },
        "R": { "Type": "AWS::RDS::DBInstance", "Properties": { "SourceDBInstanceIdentifier": "d", "SourceRegion": "eu-west-1" } },
    }))];
    check(&files, "T", &[&format!("is_part:false,key:{{named:{US_KEY}}}"), EU_KEY, "!replica:{region:us-east-1"]);
    check(&files, "C", &["peer:{group:g}", "invented:name"]);
    check(&files, "I", &["!address"]);
    check(&files, "R", &["original:arn:aws:rds:eu-west-1:111122223333:db:d"]);
}

/// Catches a key that the scan misses, a label that counts as a use, and scanned text that is stored.
#[test]
fn the_scan_keeps_only_digests() {
    let in_eu = "place:[eu-west-1,";
    let mut deep = json!(1);
    for _ in 0..200 {
        deep = json!([deep]);
    }
    for (values, name, place) in [
        (json!({ "env": [{ "variables": { "A": format!("hunter2={ID};") } }], "manifest": deep }), ID, "!place"),
        (json!({ "json": format!(r#"{{"a":"hunter2\n{ID}"}}"#) }), ID, "!place"),
        (json!({ "url": format!("awskms:///{}?hunter2", US_KEY.replace("us-east-1", "eu-west-1")) }), ID, in_eu),
        (json!({ "a": "arn:aws:kms:eu-west-1:111122223333:alias/a/b" }), "alias/a/b", in_eu),
        (json!({ "a": "--key alias/app_1 hunter2" }), "alias/app_1", "!place"),
    ] {
        let expected = ["row:other", &Mention::digest_of(name), place, "!hunter2", &format!("!{name}")];
        check(&[state(&[("aws_example_store.a", values)])], "aws_example_store.a", &expected);
    }

    let certificate = format!("arn:aws:acm:us-east-1:111122223333:certificate/{ID}");
    let labels = json!({ "id": ID, "tags": { "a": ID }, "description": ID, "a": "alias/aws/ssm", "b": certificate });
    check(&[state(&[("aws_example_store.a", labels)])], "aws_example_store.a", &["!address"]);
    let queue = state(&[("aws_sqs_queue.a", json!({ "kms_master_key_id": ID }))]);
    check(&[queue], "aws_sqs_queue.a", &["row:regional,service:sqs"]);
}

/// Catches a key that a template's unknown value hides, and an unknown key or link that is taken for none.
#[test]
fn a_template_shows_what_it_does_not_know() {
    let with = |kind: &str, properties: Value| {
        let off = json!({ "Type": kind, "Condition": "No", "Properties": properties });
        [template(
            json!({ "Key": { "Type": "AWS::KMS::Key" }, "It": { "Type": kind, "Properties": properties }, "Off": off }),
        )]
    };
    for value in [
        json!({ "Fn::Sub": "${Required} ${Key.Arn}" }),
        json!({ "Fn::If": ["Unknown", { "Ref": "Key" }, ""] }),
        json!([{ "Fn::GetAZs": "" }, { "Ref": "Key" }]),
    ] {
        let files = with("AWS::Example::Store", json!({ "Setting": value }));
        check(&files, "It", &["digest:KEY(Key)"]);
        check(&files, "Off", &["!address"]);
    }

    let required = json!({ "Ref": "Required" });
    let rules = |rule: Value| json!({ "ReplicationConfiguration": { "Rules": [rule] } });
    let (key, link) = ("key:{unknown:not-loaded}", "peer:{unknown:not-loaded}");
    for (kind, properties, expected) in [
        ("AWS::Example::Store", json!({ "KmsKeyId": required }), key),
        (
            "AWS::SecretsManager::Secret",
            json!({ "ReplicaRegions": [{ "Region": "eu-west-1", "KmsKeyId": required }] }),
            key,
        ),
        ("AWS::SecretsManager::Secret", json!({ "ReplicaRegions": { "Fn::Transform": "a" } }), link),
        ("AWS::S3::Bucket", json!({ "ReplicationConfiguration": { "Fn::If": ["Unknown", {}, {}] } }), link),
        ("AWS::S3::Bucket", rules(json!({ "Fn::If": ["Unknown", {}, {}] })), link),
        ("AWS::S3::Bucket", rules(json!({ "Status": "Enabled", "Destination": { "Bucket": required } })), link),
    ] {
        check(&with(kind, properties), "It", &[expected]);
    }
}

/// Catches replica blocks that get each other's keys, an omitted key that counts as unknown, and a guess for a `dynamic`
/// block or a variable.
#[test]
fn a_plan_matches_replicas_by_region() {
    let regions = ["ap-south-1", "ca-central-1", "eu-west-1", "eu-west-2", "sa-east-1"];
    let block = |region: &str, key: &str| json!({ "region": { "constant_value": region }, "kms_key_id": to(key) });
    let blocks = json!([
        block("eu-west-1", "aws_kms_key.eu.arn"),
        block("eu-west-2", "var.key"),
        { "region": { "constant_value": "ca-central-1" } },
        block("ap-south-1", "aws_kms_key.ap.key_id"),
    ]);
    let files = [plan(&[(
        "aws_secretsmanager_secret.s",
        json!({ "name": "s", "replica": regions.map(|region| json!({ "region": region })) }),
        json!({ "kms_key_id": true, "policy": true, "replica": regions.map(|_| json!({ "kms_key_id": true })) }),
        json!({ "kms_key_id": to("aws_kms_key.us.id"), "replica": blocks }),
    )])];

    check(
        &files,
        "aws_secretsmanager_secret.s",
        &[
            "invented:suffix,is_part:false,key:{named:KEY(us)}",
            "policy:null,links",
            "region:ap-south-1,key:{named:KEY(ap)}",
            "region:ca-central-1,key:aws-managed",
            "region:eu-west-1,key:{named:arn:aws:kms:eu-west-1:111122223333:key/KEY(eu)}",
            "region:eu-west-2,key:{unknown:known-after-apply}",
            "region:sa-east-1,key:{unknown:known-after-apply}",
        ],
    );
}

/// Catches a false break for `replace(aws_kms_key.a.arn, ...)`, which a plan shows as a reference to the primary key.
#[test]
fn a_reference_to_a_new_primary_key_may_mean_its_replica() {
    let regions = ["eu-west-1", "sa-east-1"];
    let block = |region| json!({ "region": { "constant_value": region }, "kms_key_id": to("aws_kms_key.a.arn") });
    let files = [plan(&[
        ("aws_kms_key.a", json!({ "multi_region": true }), json!({ "arn": true }), json!({})),
        (
            "aws_kms_replica_key.a",
            json!({ "region": "eu-west-1" }),
            json!({ "arn": true, "primary_key_arn": true }),
            json!({ "primary_key_arn": to("aws_kms_key.a.arn") }),
        ),
        (
            "aws_secretsmanager_secret.s",
            json!({ "name": "s", "replica": regions.map(|region| json!({ "region": region })) }),
            json!({ "kms_key_id": true, "replica": regions.map(|_| json!({ "kms_key_id": true })) }),
            json!({ "kms_key_id": to("aws_kms_key.a.arn"), "replica": regions.map(block) }),
        ),
    ])];

    let primary = "key:{named:arn:aws:kms:us-east-1:111122223333:key/KEY(a)}";
    let expected = [
        &format!("is_part:false,{primary}"),
        "region:eu-west-1,key:{unknown:known-after-apply}",
        &format!("region:sa-east-1,{primary}"),
    ];
    check(&files, "aws_secretsmanager_secret.s", &expected);
}

/// Catches a computed attribute that counts as a link, which would let `--defer-unknown` pass an uncopied bucket, and a
/// bucket that looks uncopied because the plan does not show which bucket a rule is for.
#[test]
fn a_plan_has_only_the_links_that_it_may_configure() {
    let bucket = |address| {
        let marks = json!({ "bucket": true, "replication_configuration": true, "policy": true });
        (address, json!({}), marks, json!({}))
    };
    let with_rule = |owner: &str, destination: &str| {
        let rule = (
            "aws_s3_bucket_replication_configuration.a",
            json!({ "rule": [{ "status": "Enabled", "destination": [{}] }] }),
            json!({ "bucket": true, "rule": [{ "destination": [{ "bucket": true }] }] }),
            json!({ "bucket": to(owner), "rule": [{ "destination": [{ "bucket": to(destination) }] }] }),
        );
        [plan(&[bucket("aws_s3_bucket.a"), bucket("aws_s3_bucket.b"), rule])]
    };

    let files = with_rule("aws_s3_bucket.a.id", "aws_s3_bucket.b.arn");
    check(&files, "aws_s3_bucket.a", &["destination:{bucket:arn:aws:s3:::keyrum-", "invented:name"]);
    check(&files, "aws_s3_bucket.b", &["policy:null,links:[]"]);
    for (owner, destination) in [("var.name", "aws_s3_bucket.b.arn"), ("aws_s3_bucket.a.id", "aws_s3_bucket.a.arn")] {
        check(&with_rule(owner, destination), "aws_s3_bucket.a", &["peer:{unknown:known-after-apply}"]);
    }
}

/// Catches a plan's resource that loses its key because the value is unknown, and a computed key that counts as unknown.
#[test]
fn a_plan_follows_the_references_of_any_resource() {
    let marks = json!({ "kms_key_arn": true, "environment": [{ "variables": true }] });
    for (variables, expected) in [
        (to("aws_kms_key.us.arn"), ["digest:KEY(us),place:[us-east-1", "key:unstated"]),
        (to("var.settings"), ["mentions:[]", "key:{unknown:known-after-apply}"]),
        (to("aws_sqs_queue.a.url"), ["!address", "!address"]),
    ] {
        let expressions = json!({ "environment": [{ "variables": variables }] });
        let function = ("aws_lambda_function.f", json!({ "environment": [{}] }), marks.clone(), expressions);
        check(&[plan(&[function])], "aws_lambda_function.f", &expected);
    }
}

/// Catches a plan that deletes a bucket's replication, but passes because the bucket still repeats the rule.
#[test]
fn a_deleted_fragment_takes_its_setting_from_the_owner() {
    let kept = json!({ "actions": ["no-op"], "after": refreshed_bucket() });
    let deleted = json!({ "actions": ["delete"], "before": replication("Enabled") });
    let changes = [
        resource("aws_s3_bucket.a", json!({ "change": kept })),
        resource("aws_s3_bucket_replication_configuration.a", json!({ "change": deleted })),
    ];
    let plan = json!({ "format_version": "1.2", "resource_changes": changes });
    check(&[plan], "aws_s3_bucket.a", &["links:[]", "alias/stale"]);
}
