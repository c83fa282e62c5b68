//! Generates random policies and requests. The same seed always gives the same result. An entry that is repeated in a
//! list below is picked more often.

use serde_json::{Map, Value, json};

/// The SplitMix64 generator. It is implemented here, because the recorded decisions of the independent evaluator depend
/// on its exact output.
pub(crate) struct SeededRng(u64);

impl SeededRng {
    pub(crate) fn new(seed: u64) -> Self {
        // Mix the seed, so that adjacent seeds do not produce overlapping sequences.
        let mut rng = Self(!seed);
        Self(rng.next() ^ rng.next().rotate_left(32))
    }

    fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let z = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^ (z >> 31)
    }

    pub(crate) fn below(&mut self, end: usize) -> usize {
        usize::try_from(self.next() % end as u64).unwrap()
    }

    fn one_in(&mut self, odds: usize) -> bool {
        self.below(odds) == 0
    }

    fn pick<'a>(&mut self, from: &[&'a str]) -> &'a str {
        from[self.below(from.len())]
    }

    /// Picks one to three items, possibly with repeats.
    fn pick_several<'a>(&mut self, from: &[&'a str]) -> Vec<&'a str> {
        let count = [1, 1, 1, 2, 2, 3][self.below(6)];
        (0..count).map(|_| self.pick(from)).collect()
    }
}

const KEY_ACCOUNT: &str = "111122223333";
const OTHER_ACCOUNT: &str = "999922223333";
const KEY: &str = "arn:aws:kms:us-east-1:111122223333:key/1234abcd-12ab-34cd-56ef-1234567890ab";
const ALIAS: &str = "arn:aws:kms:us-east-1:111122223333:alias/ada-app";

/// The requesters, each as its kind, account, ARN, role ARN and unique ID.
const REQUESTERS: &[[&str; 5]] = &[
    ["Root", KEY_ACCOUNT, "arn:aws:iam::111122223333:root", "", KEY_ACCOUNT],
    ["User", KEY_ACCOUNT, "arn:aws:iam::111122223333:user/ada", "", "AIDAEXAMPLEEXAMPLE000"],
    ["User", KEY_ACCOUNT, "arn:aws:iam::111122223333:user/ada", "", "AIDAEXAMPLEEXAMPLE000"],
    ["User", KEY_ACCOUNT, "arn:aws:iam::111122223333:user/team/bob", "", "AIDAEXAMPLEEXAMPLE111"],
    [
        "AssumedRole",
        KEY_ACCOUNT,
        "arn:aws:sts::111122223333:assumed-role/app/s1",
        "arn:aws:iam::111122223333:role/app",
        "AROAEXAMPLEEXAMPLE000:s1",
    ],
    [
        "AssumedRole",
        KEY_ACCOUNT,
        "arn:aws:sts::111122223333:assumed-role/app/s1",
        "arn:aws:iam::111122223333:role/app",
        "AROAEXAMPLEEXAMPLE000:s1",
    ],
    ["User", OTHER_ACCOUNT, "arn:aws:iam::999922223333:user/far", "", "AIDAEXAMPLEEXAMPLE999"],
    [
        "AssumedRole",
        OTHER_ACCOUNT,
        "arn:aws:sts::999922223333:assumed-role/far/s9",
        "arn:aws:iam::999922223333:role/far",
        "AROAEXAMPLEEXAMPLE999:s9",
    ],
];

const PRINCIPALS: &[&str] = &[
    "*",
    "arn:aws:iam::111122223333:root",
    "arn:aws:iam::111122223333:root",
    "111122223333",
    "arn:aws:iam::111122223333:user/ada",
    "arn:aws:iam::111122223333:user/team/bob",
    "arn:aws:iam::111122223333:role/app",
    "arn:aws:sts::111122223333:assumed-role/app/s1",
    "arn:aws:sts::111122223333:assumed-role/app/s2",
    "arn:aws:iam::999922223333:root",
    "arn:aws:iam::999922223333:user/far",
    "arn:aws:iam::999922223333:role/far",
    "arn:aws:sts::999922223333:assumed-role/far/s9",
];

const REQUESTED_ACTIONS: &[&str] = &["Decrypt", "Encrypt", "GenerateDataKey", "DescribeKey", "PutKeyPolicy"];

const ACTIONS: &[&str] = &[
    "*",
    "kms:*",
    "kms:*",
    "kms:Decrypt",
    "kms:decrypt",
    "kms:Encrypt",
    "kms:*crypt",
    "kms:?ncrypt",
    "kms:Generate*",
    "kms:GenerateDataKey?",
    "kms:Describe*",
    "kms:Put*Policy",
    "kms:*Key*",
    "kms:D*t",
    "kms:Sign",
    "s3:*",
];

const RESOURCES: &[&str] = &[
    "*",
    "*",
    "*",
    KEY,
    "arn:aws:kms:*:111122223333:key/*",
    "arn:aws:kms:us-east-1:111122223333:key/????abcd-*",
    "arn:aws:kms:us-west-2:111122223333:key/*",
    "arn:aws:kms:us-east-1:111122223333:alias/*",
    "arn:aws:kms:us-east-1:111122223333:alias/${aws:username}-*",
    "arn:aws:kms:us-east-1:111122223333:key/1234abcd-12ab-34cd-56ef-1234567890ac",
    "arn:aws:kms:us-east-1:999922223333:key/*",
];

/// A condition key, with the operators for its type and the values that policies and requests can use.
struct ConditionKeySpec {
    key: &'static str,
    is_multivalued: bool,
    operators: &'static [&'static str],
    policy_values: &'static [&'static str],
    request_values: &'static [&'static str],
}

const STRING_OPERATORS: &[&str] = &[
    "StringEquals",
    "StringEquals",
    "StringNotEquals",
    "StringEqualsIgnoreCase",
    "StringNotEqualsIgnoreCase",
    "StringLike",
    "StringNotLike",
];
const ARN_OPERATORS: &[&str] = &["ArnEquals", "ArnLike", "ArnNotEquals", "ArnNotLike", "StringLike"];
const DATE_OPERATORS: &[&str] =
    &["DateEquals", "DateNotEquals", "DateLessThan", "DateLessThanEquals", "DateGreaterThan", "DateGreaterThanEquals"];
const NUMERIC_OPERATORS: &[&str] = &[
    "NumericEquals",
    "NumericNotEquals",
    "NumericLessThan",
    "NumericLessThanEquals",
    "NumericGreaterThan",
    "NumericGreaterThanEquals",
];

const CONDITION_KEYS: &[ConditionKeySpec] = &[
    ConditionKeySpec {
        key: "kms:ViaService",
        is_multivalued: false,
        operators: STRING_OPERATORS,
        policy_values: &["s3.us-east-1.amazonaws.com", "*.us-east-1.amazonaws.com", "S3.*", "ec2.*"],
        request_values: &["s3.us-east-1.amazonaws.com", "ec2.us-east-1.amazonaws.com"],
    },
    ConditionKeySpec {
        key: "aws:UserAgent",
        is_multivalued: false,
        operators: STRING_OPERATORS,
        policy_values: &["cli", "CLI", "c?i", "*", "${aws:username}", "${aws:username, 'cli'}", "c${*}"],
        request_values: &["cli", "ada", "c*", "sdk", ""],
    },
    ConditionKeySpec {
        key: "aws:PrincipalTag/Team",
        is_multivalued: false,
        operators: STRING_OPERATORS,
        policy_values: &["red", "Red", "r*", "blue", "${aws:PrincipalAccount}"],
        request_values: &["red", "blue", "111122223333"],
    },
    ConditionKeySpec {
        key: "aws:PrincipalArn",
        is_multivalued: false,
        operators: ARN_OPERATORS,
        policy_values: &[
            "arn:aws:iam::111122223333:user/ada",
            "arn:aws:iam::111122223333:user/*",
            "arn:aws:iam::*:role/*",
            "arn:aws:iam::111122223333:role/app",
            "arn:*:iam::111122223333:*",
            "arn:aws:iam::111122223333:user/${aws:username}",
        ],
        request_values: &[],
    },
    ConditionKeySpec {
        key: "aws:SourceArn",
        is_multivalued: false,
        operators: ARN_OPERATORS,
        policy_values: &["arn:aws:sqs:us-east-1:*:q?", "arn:aws:s3:::b*", "arn:aws:sqs:*:111122223333:q1"],
        request_values: &["arn:aws:sqs:us-east-1:111122223333:q1", "arn:aws:s3:::bucket/a:b"],
    },
    ConditionKeySpec {
        key: "aws:SourceIp",
        is_multivalued: false,
        operators: &["IpAddress", "NotIpAddress"],
        policy_values: &["203.0.113.0/24", "203.0.113.7", "198.51.100.0/25", "2001:db8::/33", "0.0.0.0/0"],
        request_values: &["203.0.113.7", "203.0.113.200", "198.51.100.128", "2001:db8:8000::1"],
    },
    ConditionKeySpec {
        key: "aws:CurrentTime",
        is_multivalued: false,
        operators: DATE_OPERATORS,
        policy_values: &["2026-07-01T00:00:00Z", "2026-07-01T12:00:00+02:00", "2027-01-01T00:00:00Z"],
        request_values: &["2026-07-01T00:00:00Z", "2026-07-01T10:00:00Z", "2026-12-31T23:59:59Z"],
    },
    ConditionKeySpec {
        key: "aws:MultiFactorAuthAge",
        is_multivalued: false,
        operators: NUMERIC_OPERATORS,
        policy_values: &["0", "300", "300.0", "3600", "-1"],
        request_values: &["0", "299", "300", "4000"],
    },
    ConditionKeySpec {
        key: "aws:MultiFactorAuthPresent",
        is_multivalued: false,
        operators: &["Bool"],
        policy_values: &["true", "false"],
        request_values: &["true", "false"],
    },
    ConditionKeySpec {
        key: "aws:SecureTransport",
        is_multivalued: false,
        operators: &["Bool"],
        policy_values: &["true", "false"],
        request_values: &["true", "false"],
    },
    ConditionKeySpec {
        key: "aws:CalledVia",
        is_multivalued: true,
        operators: STRING_OPERATORS,
        policy_values: &["s3.amazonaws.com", "S3.amazonaws.com", "s3*", "ec2.amazonaws.com"],
        request_values: &["s3.amazonaws.com", "ec2.amazonaws.com", "athena.amazonaws.com"],
    },
    ConditionKeySpec {
        key: "aws:PrincipalOrgPaths",
        is_multivalued: true,
        operators: STRING_OPERATORS,
        policy_values: &["o-1/r-1/*", "o-1/r-1/ou-1/", "O-1/r-1/ou-1/"],
        request_values: &["o-1/r-1/ou-1/", "o-1/r-1/ou-2/", "o-2/r-2/"],
    },
];

/// Generates a `Condition` element with one or two conditions.
fn conditions(rng: &mut SeededRng) -> Value {
    let mut operators = Map::new();
    for _ in 0..1 + rng.below(2) {
        let spec = &CONDITION_KEYS[rng.below(CONDITION_KEYS.len())];
        let values = rng.pick_several(spec.policy_values);
        let (operator, values) = match rng.below(10) {
            0 => ("Null".to_owned(), vec![rng.pick(&["true", "false"])]),
            _ => {
                let set_prefixes: &[&str] =
                    if spec.is_multivalued && !rng.one_in(12) { &["ForAllValues:", "ForAnyValue:"] } else { &[""] };
                let suffix = if rng.one_in(5) { "IfExists" } else { "" };
                let [prefix, name] = [rng.pick(set_prefixes), rng.pick(spec.operators)];
                (format!("{prefix}{name}{suffix}"), values)
            }
        };
        let values = if values.len() == 1 && rng.one_in(2) { json!(values[0]) } else { json!(values) };
        let keys = operators.entry(operator).or_insert_with(|| json!({}));
        keys[spec.key] = values;
    }
    Value::Object(operators)
}

/// Generates a statement. Only a key policy's statement has a principal.
fn statement(rng: &mut SeededRng, is_key_policy: bool) -> Value {
    let deny = rng.one_in(5);
    let mut statement = json!({"Effect": if deny { "Deny" } else { "Allow" }});
    if is_key_policy {
        let negated = deny && rng.one_in(4);
        let mut principals = rng.pick_several(PRINCIPALS);
        // Outside Keyrum, "*" is valid only as the sole principal. In a Deny, it would deny every request and leave
        // nothing to compare.
        if negated || principals.len() > 1 || deny {
            principals.retain(|principal| *principal != "*");
        }
        let principal = match &principals[..] {
            [] | ["*"] => json!("*"),
            [one] => json!({"AWS": one}),
            several => json!({"AWS": several}),
        };
        let negated = negated && !principals.is_empty();
        statement[if negated { "NotPrincipal" } else { "Principal" }] = principal;
    }
    let negated = rng.one_in(8);
    // Half of the Allow statements are broad: they cover every KMS action on every resource.
    let broad = !deny && rng.one_in(2);
    let actions = if broad { vec!["kms:*"] } else { rng.pick_several(ACTIONS) };
    let action_element = if negated && !broad { "NotAction" } else { "Action" };
    statement[action_element] = json!(actions);
    let negated = !is_key_policy && rng.one_in(10);
    let resources = if is_key_policy || broad { vec!["*"] } else { rng.pick_several(RESOURCES) };
    let resource_element = if negated && !broad { "NotResource" } else { "Resource" };
    statement[resource_element] = json!(resources);
    if rng.one_in(2) {
        statement["Condition"] = conditions(rng);
    }
    statement
}

/// Generates a Deny statement.
pub(crate) fn deny(seed: u64, is_key_policy: bool) -> Value {
    let mut rng = SeededRng::new(seed);
    loop {
        let statement = statement(&mut rng, is_key_policy);
        if statement["Effect"] == "Deny" {
            return statement;
        }
    }
}

fn policy(rng: &mut SeededRng, is_key_policy: bool) -> Value {
    let count = 1 + rng.below(if is_key_policy { 4 } else { 3 });
    let statements: Vec<Value> = (0..count).map(|_| statement(rng, is_key_policy)).collect();
    let version = if rng.one_in(8) { "2008-10-17" } else { "2012-10-17" };
    json!({"Version": version, "Statement": statements})
}

/// Generates a pair: a request together with all policies that affect it.
pub(crate) fn pair(seed: u64) -> Value {
    let rng = &mut SeededRng::new(seed);
    let [kind, account, arn, role_arn, unique_id] = REQUESTERS[rng.below(REQUESTERS.len())];
    // Aliases are not used across accounts.
    let on_alias = account == KEY_ACCOUNT && rng.one_in(10);
    let (action, resource) = if on_alias { ("DeleteAlias", ALIAS) } else { (rng.pick(REQUESTED_ACTIONS), KEY) };
    let mut context = Map::new();
    for spec in CONDITION_KEYS {
        if spec.request_values.is_empty() || rng.one_in(3) {
            continue;
        }
        let value = if spec.is_multivalued {
            json!(rng.pick_several(spec.request_values))
        } else {
            json!(rng.pick(spec.request_values))
        };
        context.insert(spec.key.to_owned(), value);
    }
    // Returns no policies with a chance of 1 in `one_in`, and otherwise 1 to `up_to` policies. Some calls below use the
    // result only as a coin toss. They must stay, because the recorded decisions depend on the exact random sequence.
    let mut maybe_policies = |one_in: usize, up_to: usize| -> Vec<Value> {
        let is_key_policy = false;
        if rng.one_in(one_in) {
            vec![]
        } else {
            (0..1 + rng.below(up_to)).map(|_| policy(rng, is_key_policy)).collect()
        }
    };
    let identity = if kind == "Root" { vec![] } else { maybe_policies(6, 2) };
    let boundary = if kind == "Root" || maybe_policies(4, 1).is_empty() { maybe_policies(3, 1) } else { vec![] };
    // A root user has no permissions boundary, so the one drawn above is discarded.
    let boundary = if kind == "Root" { vec![] } else { boundary };
    let session = if kind == "AssumedRole" && maybe_policies(3, 1).is_empty() { maybe_policies(9, 1) } else { vec![] };
    let is_key_policy = true;
    let key_policy = if on_alias { Value::Null } else { policy(rng, is_key_policy) };
    json!({
        "kind": kind,
        "account": account,
        "arn": arn,
        "roleArn": role_arn,
        "uniqueId": unique_id,
        "action": action,
        "resource": resource,
        "owner": KEY_ACCOUNT,
        "context": context,
        "keyPolicy": key_policy,
        "identity": identity,
        "boundary": boundary.into_iter().next(),
        "session": session.into_iter().next(),
    })
}
