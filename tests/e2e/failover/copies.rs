//! Takes each thing that a copy of data needs away in turn, in each form of input.
//!
//! Every case has its own keys, roles and resources, so that one run of the check judges all of them.

use keyrum_tests::{combined_output, keyrum};
use serde_json::{Map, Value, json};
use tokio::process::Command;

use super::{items, merged, policy};
use crate::drop_in::write_file;

const ACCOUNT: &str = "111122223333";
const REGIONS: [&str; 2] = ["us-east-1", "eu-west-1"];
const MAIN: usize = 0;
const STANDBY: usize = 1;

#[derive(Debug, Clone, Copy, PartialEq)]
enum Data {
    Bucket,
    BucketWithBucketKey,
    Secret,
    Table,
    Database,
}

/// What a case lacks.
#[derive(Debug, Clone, Copy, PartialEq)]
enum Lack {
    Nothing,
    OptIn,
    CopierDecrypt,
    CopierEncrypt,
    CopierDecryptAtTarget,
    UserDecrypt,
    UserGenerateDataKey,
    UserDataAction,
    /// The standby's key policy allows no use.
    KeyPolicy,
    EnabledKey,
    KeyOfItsRegion,
    /// The standby's key policy denies Decrypt to all but the application.
    UnimpededGrants,
}

impl Data {
    fn needs(self) -> Vec<Lack> {
        use Lack::*;
        let of_users = [UserDecrypt, UserDataAction, KeyPolicy];
        let of_bucket = [OptIn, CopierDecrypt, CopierEncrypt, UserGenerateDataKey];
        let own = match self {
            Self::Bucket => [&of_users[..], &of_bucket].concat(),
            Self::BucketWithBucketKey => [&of_users[..], &of_bucket, &[CopierDecryptAtTarget]].concat(),
            Self::Secret => of_users.to_vec(),
            Self::Table => [&of_users[..], &[UnimpededGrants]].concat(),
            Self::Database => vec![UnimpededGrants],
        };
        [own, vec![EnabledKey, KeyOfItsRegion]].concat()
    }
}

impl Lack {
    fn verdict(self) -> &'static str {
        match self {
            Self::Nothing => "ok",
            Self::CopierDecryptAtTarget | Self::UserDataAction | Self::UnimpededGrants => "unchecked",
            _ => "broken",
        }
    }
}

/// One resource, in Terraform and in a template.
struct Resource {
    /// An index into `REGIONS`.
    region: usize,
    name: String,
    /// The types and the attributes of the resource and its parts.
    terraform: Vec<(&'static str, Value)>,
    template: (&'static str, Value),
}

#[derive(Debug)]
struct Case {
    number: usize,
    data: Data,
    lack: Lack,
}

impl Case {
    /// Returns a name that contains no other case's.
    fn name(&self, noun: &str) -> String {
        format!("case{:02}{noun}", self.number)
    }

    fn key_id(&self, region: usize) -> String {
        format!("{:08}-0000-4000-8000-{region:012}", self.number)
    }

    fn key_arn(&self, region: usize) -> String {
        format!("arn:aws:kms:{}:{ACCOUNT}:key/{}", REGIONS[region], self.key_id(region))
    }

    fn key_of_copy(&self) -> String {
        self.key_arn(if self.lack == Lack::KeyOfItsRegion { MAIN } else { STANDBY })
    }

    fn resources(&self) -> Vec<Resource> {
        let mut all = vec![self.key(MAIN), self.key(STANDBY)];
        match self.data {
            Data::Bucket | Data::BucketWithBucketKey => {
                all.extend([self.bucket(MAIN), self.bucket(STANDBY), self.copier(), self.user()]);
            }
            Data::Secret => all.extend([self.secret(), self.user()]),
            Data::Table => all.extend([self.table(), self.user()]),
            Data::Database => all.extend([self.database(MAIN), self.database(STANDBY)]),
        }
        all
    }

    fn key(&self, region: usize) -> Resource {
        let lacks = |lack| region == STANDBY && self.lack == lack;
        let action = if lacks(Lack::KeyPolicy) { "kms:PutKeyPolicy" } else { "kms:*" };
        let owner = json!({ "AWS": format!("arn:aws:iam::{ACCOUNT}:root") });
        let mut statements = vec![json!({ "Effect": "Allow", "Principal": owner, "Action": action, "Resource": "*" })];
        if lacks(Lack::UnimpededGrants) {
            let others = json!({ "ArnNotEquals": { "aws:PrincipalArn": self.role_arn("user") } });
            statements.push(
                json!({ "Effect": "Deny", "Principal": "*", "Action": "kms:Decrypt", "Resource": "*", "Condition": others }),
            );
        }

        let (document, id, is_enabled) = (policy(statements), self.key_id(region), !lacks(Lack::EnabledKey));
        let attributes = json!({
            "arn": self.key_arn(region), "id": id, "key_id": id, "policy": document.to_string(), "is_enabled": is_enabled,
            "multi_region": false, "key_usage": "ENCRYPT_DECRYPT", "customer_master_key_spec": "SYMMETRIC_DEFAULT",
        });
        let template = ("KMS::Key", json!({ "KeyPolicy": document, "Enabled": is_enabled }));
        Resource {
            region,
            name: self.name(&format!("key{region}")),
            terraform: vec![("aws_kms_key", attributes)],
            template,
        }
    }

    fn role_arn(&self, noun: &str) -> String {
        format!("arn:aws:iam::{ACCOUNT}:role/{}", self.name(noun))
    }

    /// Returns a role with each of some permissions, unless the case lacks it.
    fn role(&self, noun: &str, service: &str, permissions: Vec<(Option<Lack>, Value)>) -> Resource {
        let principal = json!({ "Service": format!("{service}.amazonaws.com") });
        let trust = policy(vec![json!({ "Effect": "Allow", "Principal": principal, "Action": "sts:AssumeRole" })]);
        let kept = permissions.into_iter().filter(|(lack, _)| *lack != Some(self.lack));
        let document = policy(Vec::from_iter(kept.map(|(_, statement)| statement)));

        let name = self.name(noun);
        let attributes = json!({
            "arn": self.role_arn(noun), "id": name, "name": name, "path": "/", "assume_role_policy": trust.to_string(),
            "inline_policy": [{ "name": "own", "policy": document.to_string() }], "managed_policy_arns": [],
        });
        let policies = json!([{ "PolicyName": "own", "PolicyDocument": document }]);
        let properties = json!({ "RoleName": name, "AssumeRolePolicyDocument": trust, "Policies": policies });
        Resource {
            region: MAIN,
            name,
            terraform: vec![("aws_iam_role", attributes)],
            template: ("IAM::Role", properties),
        }
    }

    /// Returns the ARN or the pattern of the data in a Region, and the name of its service.
    fn data_in(&self, region: usize) -> (String, &'static str) {
        let (name, place) = (self.name("data"), format!("{}:{ACCOUNT}", REGIONS[region]));
        match self.data {
            Data::Secret => (format!("arn:aws:secretsmanager:{place}:secret:{name}-??????"), "secretsmanager"),
            Data::Table => (format!("arn:aws:dynamodb:{place}:table/{name}"), "dynamodb"),
            _ => (format!("arn:aws:s3:::{name}{region}/*"), "s3"),
        }
    }

    /// Returns the narrowest statement that allows the service's request for the data in a Region.
    fn allow_request(&self, operation: &str, region: usize) -> Value {
        let (data, service) = self.data_in(region);
        let (pair, value) = match self.data {
            Data::Secret => ("SecretARN", data),
            Data::Table => ("aws:dynamodb:tableName", self.name("data")),
            Data::BucketWithBucketKey => ("aws:s3:arn", data.replace("/*", "")),
            _ => ("aws:s3:arn", data),
        };
        let via = format!("{service}.{}.amazonaws.com", REGIONS[region]);
        let condition =
            json!({ "StringLike": { "kms:ViaService": via, format!("kms:EncryptionContext:{pair}"): value } });
        json!({ "Effect": "Allow", "Action": format!("kms:{operation}"), "Resource": self.key_arn(region), "Condition": condition })
    }

    fn copier(&self) -> Resource {
        let mut permissions = vec![
            (Some(Lack::CopierDecrypt), self.allow_request("Decrypt", MAIN)),
            (Some(Lack::CopierEncrypt), self.allow_request("Encrypt", STANDBY)),
        ];
        if self.data == Data::BucketWithBucketKey {
            permissions.push((Some(Lack::CopierDecryptAtTarget), self.allow_request("Decrypt", STANDBY)));
        }
        self.role("copier", "s3", permissions)
    }

    fn user(&self) -> Resource {
        let actions = match self.data {
            Data::Secret => vec!["secretsmanager:GetSecretValue"],
            Data::Table => vec!["dynamodb:GetItem"],
            _ => vec!["s3:GetObject", "s3:PutObject"],
        };
        let allow_data = |region| json!({ "Effect": "Allow", "Action": actions, "Resource": self.data_in(region).0 });
        let mut permissions = vec![
            (None, allow_data(MAIN)),
            (None, self.allow_request("Decrypt", MAIN)),
            (Some(Lack::UserDataAction), allow_data(STANDBY)),
            (Some(Lack::UserDecrypt), self.allow_request("Decrypt", STANDBY)),
        ];
        if actions.contains(&"s3:PutObject") {
            permissions.push((None, self.allow_request("GenerateDataKey", MAIN)));
            permissions.push((Some(Lack::UserGenerateDataKey), self.allow_request("GenerateDataKey", STANDBY)));
        }
        self.role("user", "lambda", permissions)
    }

    fn bucket(&self, region: usize) -> Resource {
        let name = self.name(&format!("data{region}"));
        let (key, has_bucket_key) = (self.key_arn(region), self.data == Data::BucketWithBucketKey);
        let default = json!([{ "sse_algorithm": "aws:kms", "kms_master_key_id": key }]);
        let rule =
            json!([{ "bucket_key_enabled": has_bucket_key, "apply_server_side_encryption_by_default": default }]);
        let mut terraform = vec![
            ("aws_s3_bucket", json!({ "arn": format!("arn:aws:s3:::{name}"), "id": name, "bucket": name })),
            ("aws_s3_bucket_server_side_encryption_configuration", json!({ "id": name, "bucket": name, "rule": rule })),
        ];
        let default = json!({ "SSEAlgorithm": "aws:kms", "KMSMasterKeyID": key });
        let rule = json!([{ "BucketKeyEnabled": has_bucket_key, "ServerSideEncryptionByDefault": default }]);
        let mut properties =
            json!({ "BucketName": name, "BucketEncryption": { "ServerSideEncryptionConfiguration": rule } });

        if region == MAIN {
            let (target, key) = (format!("arn:aws:s3:::{}", self.name("data1")), self.key_of_copy());
            let (role, opt_in) =
                (self.role_arn("copier"), if self.lack == Lack::OptIn { "Disabled" } else { "Enabled" });
            let rule = json!([{
                "status": "Enabled", "source_selection_criteria": [{ "sse_kms_encrypted_objects": [{ "status": opt_in }] }],
                "destination": [{ "bucket": target, "encryption_configuration": [{ "replica_kms_key_id": key }] }],
            }]);
            let attributes = json!({ "id": name, "bucket": name, "role": role, "rule": rule });
            terraform.push(("aws_s3_bucket_replication_configuration", attributes));
            properties["ReplicationConfiguration"] = json!({ "Role": role, "Rules": [{
                "Status": "Enabled", "SourceSelectionCriteria": { "SseKmsEncryptedObjects": { "Status": opt_in } },
                "Destination": { "Bucket": target, "EncryptionConfiguration": { "ReplicaKmsKeyID": key } },
            }] });
        }
        Resource { region, name, terraform, template: ("S3::Bucket", properties) }
    }

    fn secret(&self) -> Resource {
        let (name, arn) = (self.name("data"), self.data_in(MAIN).0.replace("??????", "AbCdEf"));
        let (key, other_key) = (self.key_arn(MAIN), self.key_of_copy());
        let replica = json!([{ "region": REGIONS[STANDBY], "kms_key_id": other_key }]);
        let attributes = json!({ "arn": arn, "id": arn, "name": name, "kms_key_id": key, "replica": replica });
        let replicas = json!([{ "Region": REGIONS[STANDBY], "KmsKeyId": other_key }]);
        let template = ("SecretsManager::Secret", json!({ "Name": name, "KmsKeyId": key, "ReplicaRegions": replicas }));
        Resource { region: MAIN, name, terraform: vec![("aws_secretsmanager_secret", attributes)], template }
    }

    fn table(&self) -> Resource {
        let (name, key, other_key) = (self.name("data"), self.key_arn(MAIN), self.key_of_copy());
        let attributes = json!({
            "arn": self.data_in(MAIN).0, "id": name, "name": name,
            "server_side_encryption": [{ "enabled": true, "kms_key_arn": key }],
            "replica": [{ "region_name": REGIONS[STANDBY], "kms_key_arn": other_key }],
        });
        let replica =
            |region: usize, key| json!({ "Region": REGIONS[region], "SSESpecification": { "KMSMasterKeyId": key } });
        let properties = json!({
            "TableName": name, "SSESpecification": { "SSEEnabled": true, "SSEType": "KMS" },
            "Replicas": [replica(MAIN, key), replica(STANDBY, other_key)],
        });
        let template = ("DynamoDB::GlobalTable", properties);
        Resource { region: MAIN, name, terraform: vec![("aws_dynamodb_table", attributes)], template }
    }

    fn database(&self, region: usize) -> Resource {
        let (name, group) = (self.name(&format!("data{region}")), self.name("global"));
        let key = if region == MAIN { self.key_arn(MAIN) } else { self.key_of_copy() };
        let attributes = json!({
            "arn": format!("arn:aws:rds:{}:{ACCOUNT}:cluster:{name}", REGIONS[region]), "id": name, "cluster_identifier": name,
            "engine": "aurora-postgresql", "global_cluster_identifier": group, "storage_encrypted": true, "kms_key_id": key,
        });
        let properties = json!({
            "DBClusterIdentifier": name, "Engine": "aurora-postgresql", "GlobalClusterIdentifier": group,
            "StorageEncrypted": true, "KmsKeyId": key,
        });
        Resource {
            region,
            name,
            terraform: vec![("aws_rds_cluster", attributes)],
            template: ("RDS::DBCluster", properties),
        }
    }
}

/// Returns the type, the name and the attributes of each Terraform resource.
fn instances<'r>(resources: &[&'r Resource]) -> Vec<(&'static str, &'r str, Value)> {
    let parts = resources.iter().flat_map(|resource| resource.terraform.iter().map(move |part| (resource, part)));
    Vec::from_iter(parts.map(|(resource, (kind, attributes))| {
        let region =
            if kind.starts_with("aws_iam") { json!({}) } else { json!({ "region": REGIONS[resource.region] }) };
        (*kind, resource.name.as_str(), merged(region, attributes))
    }))
}

fn state(resources: &[&Resource]) -> Value {
    let entries = Vec::from_iter(instances(resources).into_iter().map(|(kind, name, attributes)| {
        json!({
            "mode": "managed", "type": kind, "name": name, "provider": "provider[\"registry.terraform.io/hashicorp/aws\"]",
            "instances": [{ "schema_version": 0, "attributes": attributes }],
        })
    }));
    json!({ "version": 4, "serial": 1, "lineage": resources[0].name, "outputs": {}, "resources": entries })
}

/// Returns a plan that keeps the keys and the roles, and creates all other resources.
fn plan(resources: &[&Resource]) -> Value {
    let (mut changes, mut planned, mut prior, mut configured) = (Vec::new(), Vec::new(), Vec::new(), Vec::new());
    for (kind, name, attributes) in instances(resources) {
        let mut arguments = attributes.clone();
        arguments.as_object_mut().unwrap().retain(|name, _| !["arn", "id", "key_id"].contains(&name.as_str()));
        let common = json!({
            "address": format!("{kind}.{name}"), "mode": "managed", "type": kind, "name": name,
            "provider_name": "registry.terraform.io/hashicorp/aws",
        });
        let with = |fields: Value| merged(common.clone(), &fields);

        let change = if matches!(kind, "aws_kms_key" | "aws_iam_role") {
            prior.push(with(json!({ "values": attributes })));
            json!({ "actions": ["no-op"], "before": attributes, "after": attributes, "after_unknown": {} })
        } else {
            json!({ "actions": ["create"], "before": null, "after": arguments, "after_unknown": { "arn": true, "id": true } })
        };
        planned.push(with(json!({ "values": change["after"] })));
        changes.push(with(json!({ "change": change })));
        configured.push(with(json!({ "provider_config_key": "aws", "expressions": expressions(&arguments) })));
    }

    let module = |resources| json!({ "root_module": { "resources": resources } });
    json!({
        "format_version": "1.2", "planned_values": module(planned), "resource_changes": changes,
        "prior_state": { "format_version": "1.0", "values": module(prior) }, "configuration": module(configured),
    })
}

/// Returns the configuration that gives some arguments as constants.
fn expressions(arguments: &Value) -> Value {
    let expression = |value: &Value| match value.as_array() {
        Some(blocks) if blocks.first().is_some_and(Value::is_object) => blocks.iter().map(expressions).collect(),
        _ => json!({ "constant_value": value }),
    };
    arguments.as_object().unwrap().iter().map(|(name, value)| (name.clone(), expression(value))).collect()
}

/// Returns a template that has each resource only in the resource's Region.
fn template(resources: &[&Resource]) -> Value {
    let is_in = |region: usize| json!({ "Fn::Equals": [{ "Ref": "AWS::Region" }, REGIONS[region]] });
    let entries =
        Map::from_iter(resources.iter().map(|Resource { region, name, template: (kind, properties), .. }| {
            (
                name.clone(),
                json!({ "Type": format!("AWS::{kind}"), "Condition": format!("In{region}"), "Properties": properties }),
            )
        }));
    json!({ "Conditions": { "In0": is_in(MAIN), "In1": is_in(STANDBY) }, "Resources": entries })
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum Form {
    State,
    Plan,
    Template,
}

/// Checks some cases together, in one file or in one for each Region. Returns the exit status and the report.
async fn check(cases: &[Case], form: Form, is_split: bool) -> (i32, Value) {
    let resources = Vec::from_iter(cases.iter().flat_map(Case::resources));
    let dir = tempfile::tempdir().unwrap();
    let write = |region: usize| {
        let own = Vec::from_iter(resources.iter().filter(|resource| !is_split || resource.region == region));
        let document = match form {
            Form::State => state(&own),
            Form::Plan => plan(&own),
            Form::Template => template(&own),
        };
        write_file(&dir, &format!("part{}.json", if is_split { region } else { MAIN }), &document.to_string())
    };

    let mut command = Command::new(keyrum());
    command.args(["failover", "check", "--no-project", "--json"]);
    for region in [MAIN, STANDBY] {
        if form == Form::Template {
            command.arg(format!("stack{region}@{}={}", REGIONS[region], write(region)));
            for case in cases {
                let key = case.name(&format!("key{region}"));
                command.arg(format!("--seed-parameter=stack{region}:{key}.KeyId={}", case.key_id(region)));
            }
        } else if is_split || region == MAIN {
            command.arg(write(region));
        }
    }

    let output = command.args(["--account", ACCOUNT]).output().await.unwrap();
    let report = serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("{}", combined_output(&output)));
    (output.status.code().unwrap(), report)
}

/// Catches a copy that passes without something that it needs, a sound one that needs an acceptance, and a loader that
/// drops a key or a link in one form of input, or between two files.
#[tokio::test(flavor = "multi_thread")]
async fn a_copy_passes_only_with_all_that_it_needs() {
    let all = [Data::Bucket, Data::BucketWithBucketKey, Data::Secret, Data::Table, Data::Database];
    let sound = all.map(|data| (data, Lack::Nothing));
    let lacking = all.into_iter().flat_map(|data| data.needs().into_iter().map(move |lack| (data, lack)));
    let cases = sound.into_iter().chain(lacking).enumerate();
    let cases = Vec::from_iter(cases.map(|(number, (data, lack))| Case { number, data, lack }));

    for form in [Form::State, Form::Plan, Form::Template] {
        for is_split in [false, true] {
            let input = format!("{form:?} in {} files", 1 + usize::from(is_split));
            let ((sound_status, sound_report), (status, report)) =
                tokio::join!(check(&cases[..sound.len()], form, is_split), check(&cases, form, is_split));
            assert_eq!(sound_status, 0, "{input}:\n{}", sound_report["text"].as_str().unwrap());
            assert_eq!(status, 1, "{input}");

            let outage = items(&report["outages"]).iter().find(|outage| outage["lost"] == REGIONS[MAIN]).unwrap();
            for case in &cases {
                let is_own = |entry: &&Value| entry["name"].as_str().unwrap().contains(&case.name(""));
                for list in ["copies", "keys"] {
                    let verdicts = Vec::from_iter(items(&outage[list]).iter().filter(is_own).map(|it| &it["status"]));
                    assert_eq!(verdicts, [case.lack.verdict()], "{list} of {case:?}, as a {input}");
                }
            }
        }
    }
}
