//! Runs every command that changes a running Region while one node is partitioned, and beside another command.

use super::*;

const IDENTITIES: &str = r#"
[[account]]
id = "111122223333"
[[account.user]]
name = "ada"
access_keys = [{ id = "AKIAIOSFODNN7EXAMPLE" }]
"#;

const POLICY: &str =
    r#"{"Version": "2012-10-17", "Statement": [{"Effect": "Allow", "Action": "kms:*", "Resource": "*"}]}"#;

/// The nodes that a command cannot finish without.
enum Needs {
    Quorum,
    /// The command waits for the node.
    EveryNode,
    /// The command does not start while the node has a fault.
    NoFault,
}

/// The commands, in an order in which each is possible. `CUT` stands for the partitioned node's ID.
const COMMANDS: &[(&str, Needs)] = &[
    ("identity apply identities.toml", Needs::Quorum),
    ("identity disable-access-key AKIAIOSFODNN7EXAMPLE", Needs::Quorum),
    ("identity enable-access-key AKIAIOSFODNN7EXAMPLE", Needs::Quorum),
    ("identity delete-access-key AKIAIOSFODNN7EXAMPLE", Needs::Quorum),
    ("identity rotate-session-key", Needs::Quorum),
    ("identity create-access-key ada", Needs::Quorum),
    ("identity put-policy ada all policy.json", Needs::Quorum),
    ("policy explain ada ListKeys --region us-east-1", Needs::Quorum),
    ("identity delete-policy ada all", Needs::Quorum),
    ("identity delete ada", Needs::Quorum),
    ("clock advance 2d", Needs::Quorum),
    ("clock level", Needs::Quorum),
    ("clock accept us-east-1", Needs::Quorum),
    ("domain-key status", Needs::Quorum),
    ("domain-key backup --plain --output keys --region us-east-1", Needs::Quorum),
    ("domain-key backup --running --plain --output memory --region us-east-1", Needs::Quorum),
    ("test settle", Needs::Quorum),
    ("test snapshot", Needs::NoFault),
    ("domain-key rotate --wait 2s --region us-east-1", Needs::EveryNode),
    ("domain-key abandon 3 --region us-east-1", Needs::Quorum),
    ("domain-key destroy 1 --wait 2s --region us-east-1", Needs::EveryNode),
    ("cluster backup --archive --output archive", Needs::Quorum),
    ("cluster backup --output copy", Needs::Quorum),
    ("cluster certs rotate", Needs::Quorum),
    ("cluster reconcile us-east-1", Needs::Quorum),
    ("cluster add-region ap-south-1 --nodes 1", Needs::Quorum),
    ("cluster remove-region eu-west-1 --yes", Needs::Quorum),
    ("cluster add us-east-1/4", Needs::Quorum),
    ("cluster remove us-east-1/4", Needs::Quorum),
    ("cluster remove us-east-1/CUT", Needs::Quorum),
];

/// Catches a command that depends on one particular node although the Region has a quorum, one that does not name the
/// node that it needs, and one that loses a key.
#[tokio::test(flavor = "multi_thread")]
async fn extended_every_command_works_without_any_one_node() {
    for cut in ["1", "2", "3"] {
        let (_cluster, operator) = start(&[(US, 3), (EU, 1)]).await;
        std::fs::write(operator.dir.path().join("identities.toml"), IDENTITIES).unwrap();
        std::fs::write(operator.dir.path().join("policy.json"), POLICY).unwrap();
        let mut ciphertexts = vec![operator.encrypt(EU, &operator.replicated_key(EU, US).await).await];
        operator.run("domain-key rotate").await;

        // If the node leads, the first command runs during the election.
        operator.run(&format!("fault cut {US}/{cut}")).await;
        for (line, needs) in COMMANDS {
            let line = line.replace("CUT", cut);
            match needs {
                Needs::Quorum => drop(operator.run(&line).await),
                Needs::NoFault => operator.assert_fails(&line, &format!("{US}/{cut}")).await,
                Needs::EveryNode => {
                    let unready = format!("{US}/{cut}: not ready");
                    wait::until_true(&unready, wait::LONG, async || {
                        operator.run("cluster status").await.contains(&unready)
                    })
                    .await;
                    operator.assert_fails(&line, &format!("{US}/{cut} is not ready")).await;
                }
            }
            ciphertexts.push(operator.encrypt(US, &operator.create_key(US, json!({})).await).await);
        }

        operator.heal().await;
        assert_eq!(operator.days_ahead(US).await, 2);
        for ciphertext in ciphertexts {
            operator.call(US, "Decrypt", ciphertext).await;
        }
    }
}

/// Catches the same defects in the commands that end a partition, because they restart or stop its node. Each of them
/// meets a new partition.
#[tokio::test(flavor = "multi_thread")]
async fn extended_every_restart_works_without_any_one_node() {
    for cut in 1..=3 {
        let (_cluster, operator) = start(&[(US, 3), (EU, 1)]).await;
        let ciphertext = operator.encrypt(EU, &operator.replicated_key(EU, US).await).await;
        let restore = format!("test restore {}", operator.run("test snapshot").await.trim());
        let run_without_node = async |line: &str| {
            operator.run(&format!("fault cut {US}/{cut}")).await;
            operator.run(line).await;
        };

        run_without_node(&format!("cluster restart {US}/{cut}")).await;
        operator.call(US, "Decrypt", ciphertext.clone()).await;
        run_without_node("test reset").await;
        assert_eq!(operator.call(US, "ListKeys", json!({})).await["Keys"], json!([]));
        run_without_node(&restore).await;
        operator.call(US, "Decrypt", ciphertext).await;
        run_without_node("cluster stop").await;
    }
}

/// Catches two commands whose checks both pass before either acts, so that no order of the two explains the result.
#[tokio::test(flavor = "multi_thread")]
async fn extended_two_commands_at_once_act_in_some_order() {
    let (_cluster, operator) = start(&[(US, 3), (EU, 1)]).await;
    let ciphertext = operator.encrypt(EU, &operator.replicated_key(EU, US).await).await;
    let race = async |one: &str, other: &str, successes: usize| {
        let results: [_; 2] = tokio::join!(operator.try_run(one), operator.try_run(other)).into();
        assert_eq!(results.iter().flatten().count(), successes, "{one} and {other}: {results:?}");
        operator.call(US, "Decrypt", ciphertext.clone()).await;
    };

    operator.run("fault kill eu-west-1/1").await;
    operator.assert_fails("clock advance 1d", "was not moved").await;
    operator.heal().await;
    // Slow disks make the commands overlap.
    operator.run("fault slow-disk 100ms eu-west-1/1").await;
    race("clock level", "clock level", 2).await;
    race("clock advance 1d", "clock level", 2).await;
    race("clock advance 1d", "cluster add-region ap-south-1 --nodes 1", 2).await;
    for region in [US, EU, "ap-south-1"] {
        assert_eq!(operator.days_ahead(region).await, 3, "{region}");
    }

    race("domain-key rotate --region us-east-1", "domain-key rotate --region us-east-1", 2).await;
    assert_eq!(operator.active_version(US).await, 3);
    race("cluster remove-region eu-west-1 --yes", "cluster backup --archive --output backup", 2).await;
    race("cluster remove-region ap-south-1 --yes", "cluster reconcile us-east-1", 2).await;

    // With one of four voters down, either of two others may leave, but not both.
    race("cluster add us-east-1/4", "cluster add us-east-1/4", 1).await;
    operator.run("fault slow-disk 100ms us-east-1/1").await;
    operator.run("fault kill us-east-1/4").await;
    race("cluster remove us-east-1/2", "cluster remove us-east-1/3", 1).await;
}
