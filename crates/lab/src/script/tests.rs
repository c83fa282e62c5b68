//! Tests of the parser's error messages, and of a script's values and comparisons. The simulator's tests cover the
//! execution of scripts.

use keyrum_server::protocol::model::Model;
use serde_json::json;

use super::expectation::Comparison;
use super::values::{MemberPath, Scope, Template, VariableType, Variables};
use crate::scenario::{ExecutionMode, Scenario};

/// Parses a scenario with two Regions, whose script saves a new key as `$key` and then continues with `script`, at line
/// 4 of the file.
fn parse(script: &str, mode: ExecutionMode) -> Result<Scenario, String> {
    let text = format!("title = 't'\nscript = '''\nkey = us-east-1 CreateKey\n{script}\n'''\n[topology]\nregions = 2");
    Scenario::parse("s.toml".as_ref(), &text, mode).map_err(|error| error.to_string())
}

/// Catches a parser that accepts an invalid script, or whose error lacks the line number or the explanation.
#[test]
fn mistakes_are_rejected_with_their_line() {
    for (script, line, expected_text) in [
        ("us-east-1 CreatKey", 4, "did you mean `CreateKey`?"),
        ("\n# comment\nCreateKey", 6, "begins with its Region"),
        ("us-west-2 CreateKey", 4, "there is no Region us-west-2"),
        ("us-east-1/4 ListKeys", 4, "there is no node 4"),
        ("us-east-1 timeout=8s ListKeys", 4, "`timeout` must be from 100ms to 7s"),
        ("us-east-1 fallback=us-east-1 ListKeys", 4, "none or another Region of the topology (eu-west-1"),
        ("us-east-1 fallback=eu-west-1 CreateKey", 4, "changes only the Region that executes it"),
        ("fault member-added us-east-1\nus-east-1/4 ListKeys\nus-east-1/5 ListKeys", 6, "at most nodes 1 to 4"),
        ("fault member-added us-east-1\neu-west-1/4 ListKeys", 5, "there is no node 4"),
        ("repeat 4\nus-east-1/$i ListKeys\nend", 5, "$i counts up to 4"),
        ("clients 4\nrepeat 3\nus-east-1/$i ListKeys\nus-east-1/$client ListKeys", 7, "$client counts up to 4"),
        ("repeat for 1s\nus-east-1/$i ListKeys\nend", 5, "no highest value"),
        ("expect us-east-1/1.trem = 1", 4, "did you mean `term`"),
        ("expect us-east-1/1.role = boss", 4, "there is no value `boss`"),
        ("expect us-east-1/1.term = leader", 4, "expected a number"),
        ("expect us-east-1/1.role < us-east-1/2.role", 4, "only with = or !="),
        ("expect us-east-1/1.term = us-east-1/2.lease", 4, "different members"),
        ("r = us-east-1/1.role", 4, "has a result to save"),
        ("us-east-1/follower3 ListKeys", 4, "has no follower3"),
        ("us-east-1 Encrypt KeyId=$key", 4, "requires the parameter Plaintext"),
        ("us-east-1 DescribeKey KeyID=$key", 4, "did you mean `KeyId`?"),
        ("expect us-east-1/leader != old", 4, "only with a node"),
        ("expect $key.KeyId !==$key.KeyId", 4, "not a sign"),
        ("expect $key.KeyId != a and $key.Enabled = true", 4, "not one value"),
        ("expect $key.KeyState > Enabled", 4, "cannot be compared"),
        ("print", 4, "`print VALUE`"),
        ("settle us-east-1", 4, "`settle` on a line of its own"),
        ("print key=$key", 4, "longer value"),
        ("fault cut us-east-1/1 us-east-1/1", 4, "the same"),
        ("clients 2\nall = us-east-1 ListKeys\nend\nexpect count all rejected = 0", 7, "add `join`"),
        ("us-east-1 DescribeKey KeyId=key", 4, "write KeyId=$key"),
        ("us-east-1 CreateAlias AliasName=alias/a TargetKeyId=key.Arn", 4, "write TargetKeyId=$key.Arn"),
        ("us-east-1 DescribeKey KeyId=key => NotFoundException\nend", 5, "this `end` has no"),
        ("us-east-1 DescribeKey KeyId=$kye", 4, "no variable `kye`"),
        ("us-east-1 DescribeKey KeyId=$key.Arm", 4, "member `Arm`"),
        ("us-east-1 DescribeKey KeyId=a KeyId=b", 4, "set twice"),
        ("us-east-1 DescribeKey KeyId=$key => KeyState=Disabeld", 4, "`Disabled`"),
        ("us-east-1 DescribeKey KeyId=$key => NotFound", 4, "`NotFoundException`"),
        ("us-east-1 DescribeKey KeyId=$key => ok or", 4, "result is missing"),
        ("us-east-1 DisableKey KeyId=$key => KeyState=Disabled", 4, "has no members"),
        ("us-east-1 Decrypt CiphertextBlob=$key", 4, "has no CiphertextBlob"),
        ("us-east-1 CreateKey MultiRegion=yes", 4, "true or false"),
        ("us-east-1 CreateKey KeySpec=RSA2048", 4, "`RSA_2048`"),
        ("us-east-1 CreateKey Description=two words", 4, "in quotes"),
        ("us-east-1 CreateKey Description=\"open", 4, "closing \""),
        ("us-east-1 CreateKey Description=“a b”", 4, "typographic"),
        ("us-east-1 CreateKey Tags=[{\n", 4, "closing bracket"),
        ("us-east-1 CreateKey Policy={\n}\nsetle", 6, "`settle`"),
        ("us-east-1 reads=stale ListKeys", 4, "read mode"),
        ("us-east-1 as=user/alice ListKeys", 4, "not a caller"),
        ("k=us-east-1 CreateKey", 4, "spaces around"),
        ("$k = us-east-1 CreateKey", 4, "without the $"),
        ("fault cutt us-east-1", 4, "unknown fault kind \"cutt\"; did you mean `cut`?"),
        ("kill us-east-1/leader", 4, "did you mean `fault kill`?"),
        ("full = disk-full us-east-1/1", 4, "did you mean `fault disk-full`?"),
        ("restart us-east-1/1", 4, "did you mean `fault kill REGION/NODE --for 1s`?"),
        ("fault lose 5% us-east-1 us-east-1", 4, "name a node"),
        ("fault stall", 4, "needs a node"),
        ("fault kill", 4, "<REGION[/ID]>"),
        ("fault delay us-east-1/1 --by 1s", 4, "<DURATION> <PARTY>"),
        ("fault slow-disk us-east-1/1", 4, "<DURATION> <REGION/ID>"),
        ("fault heal $key", 4, "name = fault"),
        ("fault hold --key alias/app", 4, "not a key ID"),
        ("fault answer reset --caller role/r$i", 4, "only a node"),
        ("fault answer reset --caller $key.Arn", 4, "only a node"),
        ("fault stall us-east-1/event-node", 4, "add `--when EVENT`"),
        ("fault hold --key $nothing", 4, "nothing"),
        ("fault lag ap-south-1", 4, "no Region ap-south-1"),
        ("fault cut us-east-1/1 for=1s", 4, "unexpected `for=1s`"),
        ("fault store-forgets for=1s", 4, "unexpected `for=1s`"),
        ("fault clock-off us-east-1/1 by=1s", 4, "unexpected `by=1s`"),
        ("fault crash us-east-1/1 --for 1s", 4, "as in `kill us-east-1/follower`"),
        ("fault delay us-east-1", 4, "<DURATION> <PARTY>"),
        ("fault store-rotates us-east-1", 4, "is a Region"),
        ("fault cut us-east-1 --shape ring", 4, "requires 4 nodes"),
        ("fault answer NoSuchException", 4, "no error"),
        ("fault store-locks-out --only proxy", 4, "omit --only"),
        ("fault stall us-east-1/1 --for", 4, "a value is required"),
        ("fault stall us-east-1/1 --by 1s", 4, "options are --for, --when"),
        ("fault delay us-east-1/2", 4, "'us-east-1/2'"),
        ("fault status", 4, "not a fault"),
        ("wait 8d", 4, "clock advance 8d"),
        ("wait for vote-wun", 4, "`vote-won`"),
        ("repeat 3\nsettle", 4, "no `end`"),
        ("end", 4, "no `repeat`"),
        ("repeat 1000\nrepeat 101", 5, "101000 times"),
        ("repeat 1000\nclients 1000", 5, "1000000 times"),
        ("clients 1000\nrepeat\nrepeat 1000", 6, "1000000 times"),
        ("repeat\nend", 4, "inside `clients`"),
        ("clients 2\nk = us-east-1 CreateKey\nend\nprint $k", 7, "no variable `k`"),
        ("within 1s: settle", 4, "only to a call"),
        ("expect count other ok = 1", 4, "no saved call"),
        ("expect count key ok = cat", 4, "only with a number"),
        ("w = wrap $key secret", 4, "GetParametersForImport"),
    ] {
        let error = parse(script, ExecutionMode::Simulation).map(drop).unwrap_err();
        assert!(error.contains(&format!("line {line}: ")) && error.contains(expected_text), "{script}: {error}");
    }
    // These lines are valid in the simulator, but not on real processes.
    let processes = ExecutionMode::Processes { power_loss: false };
    for script in ["wait for vote-won", "fault clock-rate us-east-1/1 --speed 2", "inspect nodes"] {
        assert!(parse(script, ExecutionMode::Simulation).is_ok(), "{script}");
        assert!(parse(script, processes).is_err(), "{script}");
    }
}

/// Catches a mistake in an IAM call or a recovery that shows only during the run, or that is silently ignored.
#[test]
fn mistakes_with_identities_and_backups_are_rejected() {
    let session = "s = us-east-1 GetSessionToken";
    for (script, expected_text) in [
        ("us-east-1 DeleteRol RoleName=a", "did you mean `DeleteRole`?"),
        ("us-east-1 iam:ListRoles", "without its service"),
        ("iam ListRoles", "names its Region"),
        ("ListRoles", "begins with its Region"),
        ("us-east-1 DeleteRole", "requires the parameter RoleName"),
        ("us-east-1 DeleteRole Rolename=a", "did you mean `RoleName`?"),
        ("us-east-1 GetSessionToken Duration=900", "`DurationSeconds`"),
        ("us-east-1 TagRole RoleName=a Tags.Key=a", "follow it with an index"),
        ("us-east-1 ListRoles => AccessDeniedException", "`AccessDenied`"),
        ("us-east-1 reads=local ListRoles", "only to KMS calls"),
        ("us-east-1 as=$key ListKeys", "needs credentials"),
        ("us-east-1 as=$nobody ListKeys", "no variable `nobody`"),
        (&format!("{session}\nprint token:$s.SessionToken"), "a secret"),
        ("backup", "`NAME = backup`"),
        ("b = backup us-east-1", "holds all of them"),
        ("restore us-east-1", "`restore $NAME REGION`"),
        ("b = backup\nrestore $b us-west-2", "no Region us-west-2"),
        ("b = backup\nprint $b", "only `restore`"),
        ("reconcile", "`reconcile REGION`"),
        ("clients 1\nb = backup\nend", "inside `clients`"),
    ] {
        let error = parse(script, ExecutionMode::Simulation).map(drop).unwrap_err();
        assert!(error.contains(expected_text), "{script}: {error}");
    }

    for (setting, expected_text) in [("disaster = 'log-loss'", "into the script"), ("audit = true", "with `audit`")] {
        let text = format!("title = 't'\n{setting}\nscript = \"b = backup\\nrestore $b\"");
        let error = Scenario::parse("s.toml".as_ref(), &text, ExecutionMode::Simulation).map(drop).unwrap_err();
        assert!(error.to_string().contains(expected_text), "{error}");
    }
}

/// Catches a `[[fault]]` without a Region whose new node is counted in us-east-1, and not in the first Region.
#[test]
fn a_listed_fault_adds_its_node_to_the_first_region() {
    let call = |node: &str| {
        let text = format!(
            "title = 't'\nscript = '{node} ListKeys'\n[topology]\nregions = ['eu-west-1', 'us-east-1']\n\
             [[fault]]\ninject = 'member-added'\nat = '1s'"
        );
        let scenario = Scenario::parse("s.toml".as_ref(), &text, ExecutionMode::Simulation);
        scenario.map(drop).map_err(|error| error.to_string())
    };

    assert_eq!(call("eu-west-1/4"), Ok(()));
    let error = call("us-east-1/4").unwrap_err();
    assert!(error.contains("there is no node 4"), "{error}");
}

/// Catches an operation of the service model that a script cannot call.
#[test]
fn every_operation_can_be_called() {
    for operation in Model::get().operations() {
        let script = format!("us-east-1 reads=local {} => ValidationException", operation.name);
        assert_eq!(parse(&script, ExecutionMode::Simulation).map(drop), Ok(()));
    }
}

/// Catches a value that gets the wrong JSON type or member, and a dollar sign that is mistaken for a variable.
#[test]
fn values_get_the_type_of_their_parameter() {
    let scope =
        Scope::from([("key".to_owned(), VariableType::Response("CreateKey")), ("i".to_owned(), VariableType::Number)]);
    let saved = json!({ "KeyMetadata": { "KeyId": "k1", "Arn": "arn:k1" } });
    let variables = Variables::from([("key".to_owned(), saved), ("i".to_owned(), json!(7))]);
    let is_response = false;
    let now_s = 1_000;
    // Columns: operation, parameter, value in the script, value in the JSON request.
    for (operation, path, word, expected) in [
        ("CreateAlias", "TargetKeyId", "$key", json!("k1")),
        ("CreateAlias", "AliasName", "alias/${i}x-$i.", json!("alias/7x-7.")),
        ("Encrypt", "KeyId", "$key.Arn", json!("arn:k1")),
        ("Encrypt", "Plaintext", "hello", json!("aGVsbG8=")),
        ("Encrypt", "Plaintext", "hex:00ff", json!("AP8=")),
        ("Encrypt", "EncryptionContext.a.b", "$i", json!("7")),
        ("CreateKey", "Description", "\"$$i \\\"${aws:username}\\\" $5\"", json!("$i \"${aws:username}\" $5")),
        ("CreateGrant", "Operations", "Encrypt,Decrypt", json!(["Encrypt", "Decrypt"])),
        ("CreateKey", "Tags", r#"[{"TagKey": "$i"}]"#, json!([{ "TagKey": "7" }])),
        ("ImportKeyMaterial", "ValidTo", "+1h", json!(now_s + 3_600)),
    ] {
        let request_shape = Model::get().operation(operation).unwrap().input;
        let member = MemberPath::of(request_shape, path, is_response).unwrap();
        let template = Template::parse(word, &member, &scope).unwrap();
        let (value, _) = template.evaluate(&variables, now_s).unwrap();
        assert_eq!(value, expected, "{word}");
    }
}

/// Catches a condition on a list that holds for the wrong items.
#[test]
fn a_condition_on_a_list_holds_if_any_item_matches() {
    let response = json!({ "Aliases": [{ "AliasName": "alias/a" }, { "AliasName": "alias/b" }] });
    // `text` is a member's path followed by a comparison sign, where `~` means "contains".
    let holds = |text: &str, expected| {
        let (path, comparison, _) = Comparison::split(text).unwrap();
        comparison.holds(&MemberPath::of_response("ListAliases", path).unwrap().select(&response), &expected)
    };
    assert!(holds("AliasName=", json!("alias/b")) && !holds("AliasName!=", json!("alias/b")));
    assert!(holds("AliasName!=", json!("alias/c")) && !holds("Aliases.0.AliasName=", json!("alias/b")));
    assert!(holds("Aliases.length>=", json!(2)) && !holds("Aliases.length<", json!(2)));
    assert!(holds("NextMarker=", json!(null)) && holds("AliasName~", json!("/a")));
}
