//! Tests the parsing and validation of seed files in the formats of Keyrum and local-kms, without a cluster.

use keyrum_types::UnixMillis;

use super::*;
use crate::first_use::FirstUsePolicy;
use crate::sources::first_rejected;

// Key IDs.
const AES: &str = "bc436485-5092-42b8-92a3-0aa8b93536dc";
const ECC: &str = "800d5768-3fd7-4edd-a4b8-4c81c3e4c147";
const MULTI_REGION: &str = "mrk-1234abcd12ab34cd56ef1234567890ab";

/// The example P-256 private key from local-kms.
const PEM: &str = "-----BEGIN EC PRIVATE KEY-----
MHcCAQEEIMnOrUrXr8rwne7d8f01cfwmpS/w+K7jcyWmmeLDgWKaoAoGCCqGSM49
AwEHoUQDQgAEYNMBBZ3h1ipuph1iO5k+yLvTs94UN71quXN3f0P/tprs2Fp2FEas
M7m7XZ2xlDK3wcEAs1QEIoQjjwnhcptQ6A==
-----END EC PRIVATE KEY-----   ";

fn indented(by: usize, text: &str) -> String {
    let spaces = " ".repeat(by);
    text.lines().map(|line| format!("{spaces}{line}\n")).collect()
}

/// Parses a seed file, and returns a one-line summary of each key, or the error with its line number. A summary starts
/// with the key's line number, and marks each replica Region with `+`, before the replica's aliases and tags.
fn parse_and_summarize(text: &str) -> Result<Vec<String>, String> {
    let regions = ["us-east-1", "eu-west-1"].map(|name| name.parse().unwrap());
    let defaults = SeedDefaults {
        region: &regions[0],
        regions: &regions,
        policy: &FirstUsePolicy { data: None, is_enabled: false, configured_region: None, nodes: 1 },
        account: "000000000000".parse().unwrap(),
        parameters: &[],
        organization: crate::OrganizationUse::Ignore,
    };

    let summarize = |key: &DescribedKey| {
        let (seed, region) = (&key.seed, &key.seed.region);
        let mut text = format!(
            "{}: {region} {} {} {} {} {}",
            key.at.line, seed.key.account, seed.key.id, seed.spec, seed.usage, seed.origin
        );
        text += &format!(" {} versions", seed.materials.len());
        if let Some(rotation) = seed.rotation {
            let next = rotation.next.map(|next| next.to_string());
            text += &format!(" every {}d next={next:?}", rotation.period.days());
        }
        for alias in &seed.settings.aliases {
            text += &format!(" {alias}");
        }
        for (region, replica) in &seed.replicas {
            text += &format!(" +{region}");
            for alias in &replica.aliases {
                text += &format!(" {alias}");
            }
            for (tag, value) in &replica.tags {
                text += &format!(" {tag}={value}");
            }
        }
        text
    };

    match parse(Path::new("seed.yaml"), text, &defaults, &mut Vec::new()) {
        Ok(ref keys) if let Some((key, problem)) = first_rejected(keys) => Err(format!("{}: {problem}", key.at.line)),
        Ok(keys) => Ok(keys.iter().map(summarize).collect()),
        Err(LineError(line, problem)) => Err(format!("{line}: {problem}")),
    }
}

/// Catches a field of Keyrum's format that is dropped, or whose default differs from the documented one.
#[test]
fn keyrum_format_sets_every_key_attribute() {
    let pem = indented(10, PEM);
    let text = format!(
        "# Two keys.
keys:
  - id: {AES}
    aliases: [alias/a, alias/b/c]
    description: first
    material:
      - hex: {one}
      - base64: {two}
    rotation: {{days: 90, next: 2027-01-31T12:00:00Z}}
  - id: {MULTI_REGION}
    region: eu-west-1
    account: \"111122223333\"
    spec: ECC_NIST_P256
    usage: SIGN_VERIFY
    replicas: [us-east-1]
    tags: {{a: b}}
    material:
      - pem: |
{pem}  - id: {ECC}
    origin: EXTERNAL
",
        one = "1234567890".repeat(6) + "1234",
        two = "CQ".repeat(21) + "A=",
    );

    assert_eq!(
        parse_and_summarize(&text).unwrap(),
        [
            format!(
                "3: us-east-1 000000000000 {AES} SYMMETRIC_DEFAULT ENCRYPT_DECRYPT AWS_KMS 2 versions every 90d next=Some(\"1801396800.000\") alias/a alias/b/c"
            ),
            format!(
                "10: eu-west-1 111122223333 {MULTI_REGION} ECC_NIST_P256 SIGN_VERIFY AWS_KMS 1 versions +us-east-1 a=b"
            ),
            format!("24: us-east-1 000000000000 {ECC} SYMMETRIC_DEFAULT ENCRYPT_DECRYPT EXTERNAL 0 versions"),
        ]
    );
}

/// Catches a replica that loses its own settings, and key material that becomes a tag, which a replica would inherit.
#[test]
fn replicas_have_their_own_settings() {
    let material = "CQ".repeat(21) + "A=";
    let key = format!(
        "keys:\n  - id: {MULTI_REGION}\n    aliases: [alias/a]\n    tags: {{a: b, _custom_key_material_: {material}}}\n"
    );
    for (replica, expected) in
        [("eu-west-1", "a=b"), ("{region: eu-west-1, aliases: [alias/a], tags: {c: 1}}", "alias/a c=1")]
    {
        let summary = parse_and_summarize(&format!("{key}    replicas: [{replica}]\n")).unwrap();
        let expected = format!("1 versions alias/a +eu-west-1 {expected}");
        assert!(summary[0].ends_with(&expected), "{summary:?}");
    }

    for (replica, expected) in [
        ("{region: eu-west-1, alias: a}", "5: unknown field `alias`"),
        ("eu-west-1, {region: eu-west-1}", "names eu-west-1 twice"),
        ("{region: eu-west-1, tags: {_custom_key_material_: x}}", "cannot have the tag"),
    ] {
        let error = parse_and_summarize(&format!("{key}    replicas: [{replica}]\n")).unwrap_err();
        assert!(error.contains(expected), "{error}");
    }
}

/// Catches a limit on the number of keys that share an anchor, and no limit on anchors that grow exponentially.
#[test]
fn only_the_expanded_size_of_anchors_is_limited() {
    let mut shared = format!("keys:\n  - &common {{id: {AES}, tags: {{a: b}}}}\n");
    for number in 0..120 {
        shared += &format!("  - {{<<: *common, id: mrk-{number:032x}}}\n");
    }
    assert_eq!(parse_and_summarize(&shared).unwrap().len(), 121);

    let mut exponential = "l0: &l0 [x, x]\n".to_owned();
    for level in 1..50 {
        exponential += &format!("l{level}: &l{level} [*l{0}, *l{0}]\n", level - 1);
    }
    // Keyrum's format rejects the first of these fields, before any anchor is expanded.
    for (format, expected) in [("Keys: {}", "too large once its YAML anchors are expanded"), ("keys: []", "field `l0`")]
    {
        let error = parse_and_summarize(&format!("{format}\n{exponential}")).unwrap_err();
        assert!(error.contains(expected), "{error}");
    }
    let error = parse_and_summarize(&format!("keys:\n  - id: {AES}\n    id: {ECC}\n")).unwrap_err();
    assert!(error.contains("duplicate") && !error.contains("Options"), "{error}");
}

/// Catches a version of the local-kms format that is not parsed correctly.
#[test]
fn every_local_kms_format_is_parsed() {
    let (hex, pem) = ("5cdaead27fe7da2de47945d73cd6d79e36494e73802f3cd3869f1d2cb0b5d7a9", PEM);
    let upper = hex.to_uppercase();
    let grouped = format!(
        "Keys:
  Symmetric:
    Aes:
      - Metadata:
          KeyId: {AES}
          Description: \"Your key description\"
        NextKeyRotation: \"2019-09-12T17:19:21+02:00\"
        BackingKeys:
          - {upper}
          - {hex}
      - Metadata:
          KeyId: 5d05267f-bb87-4d0b-8594-295a4371d414
          Origin: EXTERNAL
    Hmac:
      - Metadata:
          KeyId: f2345678-9abc-def0-1234-56789abcdef0
          KeyUsage: GENERATE_VERIFY_MAC
          KeySpec: HMAC_512
        BackingKeys:
          - {hex}{hex}
  Asymmetric:
    Ecc:
      - Metadata:
          KeyId: {ECC}
          Description: ECC key with curve secp256r1
        PrivateKeyPem: |
{}
Aliases:
  - AliasName: alias/testing
    TargetKeyId: {AES}
",
        indented(10, pem)
    );

    assert_eq!(
        parse_and_summarize(&grouped).unwrap(),
        [
            format!(
                "4: us-east-1 000000000000 {AES} SYMMETRIC_DEFAULT ENCRYPT_DECRYPT AWS_KMS 2 versions every 365d next=Some(\"1568301561.000\") alias/testing"
            ),
            "11: us-east-1 000000000000 5d05267f-bb87-4d0b-8594-295a4371d414 SYMMETRIC_DEFAULT ENCRYPT_DECRYPT EXTERNAL 0 versions".to_owned(),
            "15: us-east-1 000000000000 f2345678-9abc-def0-1234-56789abcdef0 HMAC_512 GENERATE_VERIFY_MAC AWS_KMS 1 versions".to_owned(),
            format!(
                "23: us-east-1 000000000000 {ECC} ECC_NIST_P256 SIGN_VERIFY AWS_KMS 1 versions"
            ),
        ]
    );

    let legacy = format!(
        "Keys:\n  - Metadata:\n      KeyId: {AES}\n    BackingKeys:\n      - {hex}\n\nAliases:\n  - AliasName: alias/x\n    TargetKeyId: {AES}\n"
    );
    let listed = format!(
        "Version: 2\nKeys:\n  - KeyId: {ECC}\n    Metadata:\n      KeySpec: ECC_NIST_P256\n      KeyUsage: KEY_AGREEMENT\n    Material:\n      PrivateKeyPem: |\n{}",
        indented(8, pem)
    );

    assert_eq!(
        parse_and_summarize(&legacy).unwrap(),
        [format!("2: us-east-1 000000000000 {AES} SYMMETRIC_DEFAULT ENCRYPT_DECRYPT AWS_KMS 1 versions alias/x")]
    );
    assert_eq!(
        parse_and_summarize(&listed).unwrap(),
        [format!("3: us-east-1 000000000000 {ECC} ECC_NIST_P256 KEY_AGREEMENT AWS_KMS 1 versions")]
    );
}

/// Catches a field without a value that causes an error, in either format.
#[test]
fn empty_fields_count_as_absent() {
    let keyrum_format = format!("keys:\n  - id: {AES}\n    description:\n    tags:\n    aliases:\n    material:\n");
    assert!(parse_and_summarize(&keyrum_format).unwrap()[0].contains("AWS_KMS 0 versions"));

    let hex = "01".repeat(32);
    let local_kms_format = format!(
        "Keys:\n  Symmetric:\n    Hmac:\n    Aes:\n      - Metadata:\n          KeyId: {AES}\n        BackingKeys: [{hex}]\n  Asymmetric:\nAliases:\n"
    );
    assert!(parse_and_summarize(&local_kms_format).unwrap()[0].contains("AWS_KMS 1 versions"));

    // YAML's folded style joins the lines of the PEM text into one.
    let folded = format!(
        "keys:\n  - id: {ECC}\n    spec: ECC_NIST_P256\n    usage: SIGN_VERIFY\n    material:\n      - pem: >\n{}",
        indented(10, PEM)
    );
    assert!(parse_and_summarize(&folded).unwrap()[0].contains("1 versions"));
}

/// Catches an invalid file that is accepted, an error that omits the line or the field, and an error that reveals key
/// material.
#[test]
fn invalid_files_report_line_and_cause() {
    let key = |rest: &str| format!("keys:\n  - id: {AES}\n    {rest}\n");
    let secret = "5cdaead27fe7da2de47945d73cd6d79e36494e73802f3cd3869f1d2cb0b5d7";
    // Columns: the file, the line of the error, and a part of the error message.
    for (text, line, expected) in [
        (key("matterial: []"), 3, "unknown field `matterial`"),
        (key("material: [{hx: 00}]"), 3, "unknown field `hx`"),
        (key("material: x"), 3, "a list is expected here"),
        (key("rotation: {days: x}"), 3, "a whole number is expected"),
        (key(&format!("material: [{{hex: {secret}}}]")), 2, "not valid material for a SYMMETRIC_DEFAULT key"),
        (key(&format!("material: [{{hex: {secret}x}}]")), 2, "is not hexadecimal"),
        (key(&format!("material: [{{pem: {secret}}}]")), 2, "not an unencrypted private key in PEM"),
        (key(&format!("material: [{{hex: {secret}, pem: x}}]")), 2, "one of `hex`"),
        (key("region: mars-north-1"), 2, "names mars-north-1, which is not listed in --regions"),
        (key("account: me"), 2, "must have 12 digits"),
        (key("spec: RSA_1024"), 2, "cannot be RSA_1024"),
        (key("spec: RSA_2048"), 2, "`usage` is required"),
        (key("usage: SIGN_VERIFY"), 2, "cannot be SIGN_VERIFY for a SYMMETRIC_DEFAULT key"),
        (key("origin: AWS_CLOUDHSM"), 2, "must be AWS_KMS or EXTERNAL"),
        (key("aliases: [a]"), 2, "`aliases` contains the invalid alias a"),
        (key("aliases: [alias/aws/s3]"), 2, "which is reserved for AWS"),
        (key("replicas: [eu-west-1]"), 2, "begins with mrk-"),
        (key("rotation: {days: 7}"), 2, "90 to 2560 days"),
        (key("rotation: {next: soon}"), 2, "contains the invalid date soon"),
        (key("spec: HMAC_256\n    rotation: {days: 90}"), 2, "`rotation` applies only to"),
        (format!("keys:\n  - id: {}\n", AES.to_uppercase()), 2, "a lowercase UUID"),
        (format!("keys:\n  - id: {AES}\n  - id: {AES}\n"), 3, "defined twice"),
        (
            format!("keys:\n  - id: {AES}\n    aliases: [alias/a]\n  - id: {ECC}\n    aliases: [alias/a]\n"),
            4,
            "is assigned to two keys",
        ),
        ("keys:\n  - description: x\n".to_owned(), 2, "missing field `id`"),
        ("keys:\n\t- x".to_owned(), 2, ""),
        (format!("keys: []\nKeys: []\nx: {secret}"), 1, "mixes Keyrum's format"),
        (
            format!("Keys:\n  - KeyId: {AES}\n    Metadata:\n      KeySpec: HMAC_256\n"),
            2,
            "lacks the field `BackingKeys`",
        ),
        (
            format!(
                "Keys:\n  Symmetric:\n    Aes:\n      - Metadata:\n          KeyId: {AES}\n        BackingKeys: [{secret}]\n"
            ),
            4,
            "`BackingKeys` is not valid material for a SYMMETRIC_DEFAULT key",
        ),
        (format!("Keys:\n  Symmetric:\n    Aes:\n      - BackingKeys: [{secret}]\n"), 4, "missing field `Metadata`"),
    ] {
        let error = parse_and_summarize(&text).unwrap_err();
        assert!(error.starts_with(&format!("{line}: ")), "{text}: {error}");
        assert!(error.contains(expected), "{text}: {error}");
        assert!(!error.contains(secret), "{error}");
    }
}

/// Catches an invalid alias, which local-kms would ignore, that prevents startup or is dropped without a warning.
#[test]
fn invalid_aliases_of_local_kms_are_skipped() {
    let key = format!("Keys:\n  - KeyId: {AES}\n    Metadata: {{ Origin: EXTERNAL }}\nAliases:\n");
    // Only the first alias is valid. The others, on lines 6 to 9, have no `alias/` prefix, a reserved name, an unknown
    // target, and a duplicate name.
    let aliases = [("alias/a", AES), ("a", AES), ("alias/aws/s3", AES), ("alias/b", ECC), ("alias/a", AES)];
    let aliases = aliases.map(|(name, key)| format!("  - {{ AliasName: {name}, TargetKeyId: {key} }}\n"));
    let mut skipped = Vec::new();
    let entries = local_kms_format::entries(&(key + &aliases.concat()), &mut skipped);
    assert_eq!(entries.ok().unwrap()[0].aliases, ["alias/a"]);
    let lines: Vec<_> = skipped.iter().map(|problem| problem.0).collect();
    assert_eq!(lines, [6, 7, 8, 9]);
    assert!(parse_and_summarize("# no keys yet\n").unwrap().is_empty());
}

/// Catches a date format or offset that is parsed as the wrong time.
#[test]
fn dates_are_parsed_with_offsets() {
    for (text, seconds) in [
        ("2027-01-31T12:00:00Z", 1_801_396_800),
        ("2027-01-31T12:00:00+00:00", 1_801_396_800),
        ("2027-01-31T13:30:00+01:30", 1_801_396_800),
        ("2027-01-31T07:00:00-05:00", 1_801_396_800),
        ("2027-01-31 12:00:00", 1_801_396_800),
        ("2027-01-31", 1_801_353_600),
    ] {
        assert_eq!(parse_date_time(text), Some(UnixMillis(seconds * 1000)), "{text}");
    }
    for text in ["", "soon", "2027-13-01", "2027-01-31T12:00:00+x", "1969-01-01"] {
        assert_eq!(parse_date_time(text), None, "{text}");
    }
}
