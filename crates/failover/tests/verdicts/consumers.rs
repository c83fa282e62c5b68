//! The lines of a transcript that describe consumers, as a loader would.
//!
//! | Line | Options | Effect |
//! |---|---|---|
//! | `consumer ROW NAME KEY` | `region`, `account`, `service`, `bucket-key`, `mentions`, `address`, `file` | Adds a consumer, by default in us-east-1 |
//! | `link NAME rule BUCKET` | `key`, `role`, `opts-in`, `prefix`, `tags`, `priority` | Adds a replication rule, by default with `role/copier` |
//! | `link NAME disabled BUCKET` | | Adds a disabled rule, with `role/copier` |
//! | `link NAME replica REGION` | `key`, `failed` | Adds a replica |
//! | `link NAME group ID`, `link NAME original ARN` | | Joins a global cluster, or names the original |
//! | `link NAME target ARN` | | Names the vault that a vault is copied to, or the bucket of an object |
//! | `link NAME unknown CAUSE` | | Adds a link that the file does not show |
//! | `resource-policy NAME PRINCIPAL STATEMENT` | | Adds to a consumer's policy |
//!
//! A `KEY` is a key's name, `managed`, `none`, `unstated`, or the cause of an unknown one: `planned` or `unknown`. A link's
//! name is `NAME-copy`.

use keyrum_failover::consumer::{Consumer, Filter, Key, Link, Mention, Peer, Replica, ReplicationRule, Row, Shown};
use keyrum_failover::{GapCause, Note};
use keyrum_types::Arn;
use serde_json::{Value, json};

use crate::line::{Line, REGIONS, account, expand, parse};

pub(crate) fn new_consumer(line: &mut Line<'_>) -> Note {
    let row = serde_json::from_value(line.word().into()).unwrap();
    let name = line.word();
    let region = line.option("region").unwrap_or(REGIONS[0]);
    let account = line.option("account").map_or_else(account, parse);
    let (service, resource) = match row {
        Row::Bucket => ("s3", format!("::{name}")),
        Row::Secret => ("secretsmanager", format!("{region}:{account}:secret:{name}-AbCdEf")),
        Row::Table => ("dynamodb", format!("{region}:{account}:table/{name}")),
        Row::Database | Row::DocumentDb => ("rds", format!("{region}:{account}:cluster:{name}")),
        _ => (line.option("service").unwrap_or("example"), format!("{region}:{account}:{name}")),
    };

    let key = key(line.word());
    Note::Consumer(Box::new(Consumer {
        region: (region != "unknown").then(|| parse(region)),
        arn: (!matches!(row, Row::Regional | Row::Other)).then(|| format!("arn:aws:{service}:{resource}")),
        is_fragment: key == Key::Unstated && !matches!(row, Row::Regional | Row::Other),
        key,
        bucket_key: Shown::Known(line.option("bucket-key").is_some_and(parse)),
        mentions: line.list("mentions").iter().map(|name| mention(name)).collect(),
        source: line.option("file").map(|file| serde_json::from_value(json!({ "file": file, "line": 1 })).unwrap()),
        ..Consumer::new(line.option("address").unwrap_or(name), "example", row, service, account)
    }))
}

fn cause(word: &str) -> Option<GapCause> {
    match word {
        "planned" => Some(GapCause::KnownAfterApply),
        "unknown" => Some(GapCause::NotLoaded),
        _ => None,
    }
}

fn key(word: &str) -> Key {
    match word {
        "managed" => Key::AwsManaged,
        "none" => Key::None,
        "unstated" => Key::Unstated,
        _ => cause(word).map_or_else(|| Key::Named(expand(word)), Key::Unknown),
    }
}

fn mention(name: &str) -> Mention {
    Mention {
        digest: Mention::digest_of(name.rsplit_once(":key/").map_or(name, |(_, id)| id)),
        place: Arn::parse(name).map(|arn| (parse(arn.region), parse(arn.account))),
    }
}

pub(crate) fn consumer_named<'n>(notes: &'n mut [Note], name: &str) -> &'n mut Consumer {
    let found = notes.iter_mut().find_map(|note| match note {
        Note::Consumer(consumer) if consumer.address == name => Some(consumer),
        _ => None,
    });
    found.expect(name)
}

pub(crate) fn add_link(consumer: &mut Consumer, line: &mut Line<'_>) {
    let (kind, target) = (line.word(), line.word());
    let peer = match kind {
        "rule" => Peer::Destination(ReplicationRule {
            bucket: format!("arn:aws:s3:::{target}"),
            account: None,
            role: Shown::Known(expand(line.option("role").unwrap_or("role/copier"))),
            opts_in: Shown::Known(line.option("opts-in").is_none_or(parse)),
            key: line.option("key").map_or(Key::Unstated, key),
            filter: Shown::Known(Filter {
                prefix: line.option("prefix").unwrap_or("").to_owned(),
                has_tags: line.option("tags").is_some_and(parse),
            }),
            priority: Shown::Known(line.option("priority").map_or(0, parse)),
        }),
        "disabled" => {
            Peer::Disabled { bucket: Some(format!("arn:aws:s3:::{target}")), role: Shown::Known(expand("role/copier")) }
        }
        "replica" => Peer::Replica(Replica {
            region: parse(target),
            key: line.option("key").map_or(Key::Unstated, key),
            has_failed: line.option("failed").is_some_and(parse),
            policy: None,
        }),
        "group" => Peer::Group(target.to_owned()),
        "original" => Peer::Original(target.to_owned()),
        "target" => Peer::Target(target.to_owned()),
        "unknown" => Peer::Unknown(cause(target).expect(target)),
        _ => panic!("no link is a {kind}"),
    };
    consumer.links.push(Link { address: format!("{}-copy", consumer.address), source: None, peer });
}

pub(crate) fn add_to_policy(consumer: &mut Consumer, statement: Value) {
    let current = consumer.policy.as_ref().and_then(Shown::known);
    let mut policy = current.map_or_else(|| json!({ "Version": "2012-10-17", "Statement": [] }), |text| parse(text));
    policy["Statement"].as_array_mut().unwrap().push(statement);
    consumer.policy = Some(Shown::Known(policy.to_string()));
}
