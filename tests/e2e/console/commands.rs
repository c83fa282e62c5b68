//! Runs every command that the console shows, as a user who pastes it into a fresh terminal.

use keyrum_prerequisites::{aws_cli, boto3, openssl};
use keyrum_tests::{Dev, wait};
use serde_json::json;

use super::client::Client;
use super::{ACCOUNT, Page, REGION, cluster_with_identities, key_address, small_cluster};

/// Texts that the AWS CLI would take for an option or a file, and one that needs quoting.
const AWKWARD_TEXTS: [&str; 3] = ["--draft", "file://x", "it's \"$HOME\"  `x`\\\n\té"];

/// The names of a dialog's fields, and the texts to enter.
type Fields<'a> = &'a [(&'a str, &'a str)];

/// A page, and a terminal that has no AWS settings.
struct Terminal {
    page: Page,
    endpoint: String,
    home: tempfile::TempDir,
    /// The label of the button that selects the tool for the shown commands, such as "AWS CLI" or "boto3".
    tool: &'static str,
    secret_env_vars: Vec<(&'static str, String)>,
}

impl Terminal {
    fn open(dev: &Dev, tool: &'static str) -> Option<Self> {
        Some(Self {
            page: Page::open(dev, "/")?,
            endpoint: dev.ready.endpoint.clone(),
            home: tempfile::tempdir().unwrap(),
            tool,
            secret_env_vars: Vec::new(),
        })
    }

    /// Returns the command that the page shows inside the element with the selector `within`. Selects this terminal's
    /// tool first, if the page offers that choice.
    async fn shown_command(&mut self, within: &str) -> String {
        let find = format!("document.querySelector('{within} .command')");
        self.page.wait_until("a command", &format!("!!{find}")).await;
        let tool = json!(self.tool);
        let text = self.page.evaluate(&format!(
            "[...{find}.querySelectorAll('button')].find((one) => one.textContent === {tool})?.click(), \
             {find}.querySelector('code').textContent"
        ));
        text.as_str().unwrap().to_owned()
    }

    /// Runs a command, and returns its output.
    async fn run(&self, command: &str) -> String {
        assert!(
            command.contains(&self.endpoint) || command.starts_with("keyrum "),
            "the command names no endpoint and would call AWS: {command}"
        );
        let path = std::env::var("PATH").unwrap();
        let is_python = command.starts_with("import boto3");
        let mut shell = tokio::process::Command::new(if is_python { "python3" } else { "sh" });
        for (name, _) in std::env::vars().filter(|(name, _)| name.starts_with("AWS_") || name.starts_with("KEYRUM_")) {
            shell.env_remove(name);
        }
        let link = self.home.path().join("keyrum");
        if !link.exists() {
            std::os::unix::fs::symlink(keyrum_tests::keyrum(), link).unwrap();
        }
        shell
            .args(["-c", command])
            .current_dir(self.home.path())
            .env("PATH", format!("{}:{path}", self.home.path().display()))
            .env("AWS_CONFIG_FILE", "/dev/null")
            .env("AWS_SHARED_CREDENTIALS_FILE", "/dev/null")
            .env("AWS_EC2_METADATA_DISABLED", "true")
            .envs(self.secret_env_vars.clone());
        // Retry, because on a busy machine the XKS proxy can exceed its timeout of 250 ms.
        let output = wait::until("response from the proxy", wait::LONG, async || {
            let output = shell.output().await.unwrap();
            let errors = String::from_utf8_lossy(&output.stderr);
            (!errors.contains("XksProxyUriUnreachable")).then_some(output)
        })
        .await;
        let errors = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "{command}\n{errors}");
        String::from_utf8(output.stdout).unwrap()
    }

    /// Opens a dialog, fills it in, and runs its command instead of submitting it.
    async fn run_dialog_command(&mut self, button: &str, fields: Fields<'_>) -> String {
        self.page.press(button).await;
        self.page.wait_for_dialog().await;
        for (name, text) in fields {
            self.page.enter(name, text).await;
        }
        let command = self.shown_command("dialog").await;
        for (_, secret) in &self.secret_env_vars {
            assert!(!command.contains(secret), "{command}");
        }
        self.page.evaluate("document.querySelector('dialog').close()");
        self.run(&command).await
    }

    /// Presses a button that acts without a dialog, and returns the command that the page then shows.
    async fn press_and_get_command(&mut self, button: &str) -> String {
        self.page.evaluate("press('Close this message')");
        self.page.press(button).await;
        // `#said` is the message that reports the button's result.
        self.shown_command("#said").await
    }
}

/// Runs the commands that the key wizard and a key's page show, and checks their effects.
async fn check_key_commands(terminal: &mut Terminal, other_client: &Client) {
    // Fill in the wizard, and run its command instead of creating the key.
    let page = &mut terminal.page;
    page.go(&format!("#/create/{REGION}"));
    page.press("Multi-Region key").await;
    page.press("Next").await;
    page.enter("Alias", "pasted").await;
    page.enter("Description", AWKWARD_TEXTS[0]).await;
    page.enter("Tag key", "-first").await;
    for _ in 0..3 {
        page.press("Next").await;
    }
    let command = terminal.shown_command("main").await;
    terminal.run(&command).await;
    let key = other_client.describe("alias/pasted").await;
    assert_eq!(key["Description"], AWKWARD_TEXTS[0]);
    let id = key["KeyId"].as_str().unwrap();
    terminal.page.go(&key_address(id));
    for text in &AWKWARD_TEXTS[1..] {
        terminal.run_dialog_command("Edit the description", &[("Description", text)]).await;
        assert_eq!(other_client.describe(id).await["Description"], *text);
    }
    let grant = json!({
        "KeyId": id, "Name": "granted", "GranteePrincipal": format!("arn:aws:iam::{ACCOUNT}:root"), "Operations": ["Decrypt"],
    });
    other_client.call("CreateGrant", grant).await;
    let policy = other_client.policy(id).await.to_string().replace("Enable IAM User Permissions", "It's edited");
    // Columns: the button that opens a dialog, the dialog's input, and the text that the page shows afterwards.
    let steps: [(&str, Fields<'_>, &str); 16] = [
        ("Add a tag", &[("Key", "--tag"), ("Value", "file://x")], "--tag file://x"),
        ("Remove --tag", &[], "Key untagged"),
        ("Add an alias", &[("Alias", "alias/second")], "alias/second"),
        ("Delete alias/second", &[], "Alias deleted"),
        ("Edit the policy", &[("Policy", &policy)], "It's edited"),
        ("Add a user", &[("IAM user or role", "111122223333")], "Allows account 111122223333"),
        ("Revoke granted", &[], "Grant revoked"),
        ("Change the rotation", &[("Rotation period", "100")], "Every 100 days"),
        ("Rotate now", &[], "on demand"),
        ("Disable…", &[], "Key disabled"),
        ("Schedule deletion", &[], "Pending deletion"),
        ("Cancel deletion", &[], "Key deletion canceled"),
        ("Enable…", &[], "Key enabled"),
        ("Replicate…", &[("Alias", "copy"), ("Description", "https://example.invalid")], "eu-west-1 Replica Enabled"),
        ("Move the primary", &[], "us-east-1 Replica Enabled"),
        ("Make primary", &[], "us-east-1 Primary Enabled"),
    ];
    for (button, fields, effect) in steps {
        terminal.run_dialog_command(button, fields).await;
        terminal.page.expect_text_in("main", effect).await;
    }
    let replica = Client::at(&terminal.endpoint, "eu-west-1").describe("alias/copy").await;
    assert_eq!(replica["Description"], "https://example.invalid");

    // The form's commands read and write files.
    std::fs::write(terminal.home.path().join("plaintext"), b"\xff\n").unwrap();
    terminal.page.press("Encrypt and decrypt").await;
    terminal.page.enter("Plaintext", "typed").await;
    terminal.page.enter("Encryption context", "a=it's").await;
    for button in ["Encrypt", "Decrypt"] {
        terminal.page.press_button(button).await;
        terminal.page.expect_text(&format!("{button}ed 5 bytes")).await;
        let command = terminal.shown_command("dialog").await;
        terminal.run(&command).await;
    }
    let decrypted = std::fs::read(terminal.home.path().join("decrypted"));
    assert_eq!(decrypted.unwrap(), b"\xff\n");

    // Download a public key.
    let signer = other_client.create_key(json!({ "KeySpec": "ECC_NIST_P256", "KeyUsage": "SIGN_VERIFY" })).await;
    terminal.page.go(&key_address(&signer));
    terminal
        .page
        .browser
        .command("Browser.setDownloadBehavior", json!({ "behavior": "allow", "downloadPath": terminal.home.path() }));
    let command = terminal.press_and_get_command("Download PEM").await;
    terminal.run(&command).await;
    let public = other_client.call("GetPublicKey", json!({ "KeyId": signer })).await;
    let expected =
        format!("-----BEGIN PUBLIC KEY-----{}-----END PUBLIC KEY-----", public["PublicKey"].as_str().unwrap());
    let file = terminal.home.path().join(format!("publicKey-{signer}.pem"));
    wait::until_true("downloaded public key", wait::LONG, async || {
        std::fs::read_to_string(&file).is_ok_and(|pem| pem.replace('\n', "") == expected)
    })
    .await;
}

/// Runs the commands that the page of the custom key stores shows, and checks their effects.
async fn check_key_store_commands(terminal: &mut Terminal) {
    let secret = "TheStandInProxyOfKeyrumTakesThisSecretFromEverybody";
    terminal.secret_env_vars =
        vec![("KEY_STORE_PASSWORD", "kmsPswd".to_owned()), ("XKS_SECRET_ACCESS_KEY", secret.to_owned())];
    // The dialogs' default names are `outside` for the external key store and `cluster` for the CloudHSM key store.
    terminal.page.go(&format!("#/stores/{REGION}"));
    terminal.run_dialog_command("Create external key store", &[]).await;
    terminal.run_dialog_command("Create CloudHSM key store", &[]).await;
    terminal.run_dialog_command("Edit cluster", &[("Name", "-hsm"), ("Password", "kmsPswd")]).await;
    let connect = terminal.press_and_get_command("Connect -hsm").await;
    terminal.page.expect_text_in(".store .badge", "Connected").await;
    terminal.run_dialog_command("Disconnect -hsm", &[]).await;
    terminal.run_dialog_command("Delete outside", &[]).await;
    terminal.page.expect_no_text_in("main", "outside").await;
    terminal.page.expect_text_in(".store .badge", "Disconnected").await;
    terminal.run(&connect).await;
    terminal.page.expect_text_in(".store .badge", "Connected").await;
}

/// Runs all key and key store commands for one tool against a new cluster.
async fn check_kms_commands(tool: &'static str) {
    let dev = small_cluster().await;
    let Some(mut terminal) = Terminal::open(&dev, tool) else {
        return;
    };
    check_key_commands(&mut terminal, &Client::of(&dev)).await;
    check_key_store_commands(&mut terminal).await;
    terminal.page.assert_no_errors();
}

/// Catches an AWS CLI command that names no endpoint or credentials, that reads a value as an option or a file, that
/// shows a secret, or that has another effect than its dialog.
#[tokio::test(flavor = "multi_thread")]
async fn aws_cli_commands_work_in_a_fresh_terminal() {
    if aws_cli() {
        check_kms_commands("AWS CLI").await;
    }
}

/// Catches a boto3 program that names no endpoint or credentials, that shows a secret, or that has a different effect
/// than its dialog.
#[tokio::test(flavor = "multi_thread")]
async fn boto3_programs_work_in_a_fresh_terminal() {
    if boto3() {
        check_kms_commands("boto3").await;
    }
}

/// Catches an import script that cannot run, and a command that shows a declared identity's secret or runs as another
/// identity than the page.
#[tokio::test(flavor = "multi_thread")]
async fn import_scripts_run_as_the_chosen_identity() {
    const SECRET: &str = "wJalrXUtnFEMI/K7MDENG/bPxRfiCYEXAMPLEKEY";
    if !aws_cli() || !openssl() {
        return;
    }
    let dev = cluster_with_identities().await;
    let Some(mut terminal) = Terminal::open(&dev, "AWS CLI") else {
        return;
    };
    let other_client = Client::of(&dev);
    let file = terminal.home.path().join("secret bytes");
    terminal.secret_env_vars =
        vec![("MATERIAL_FILE", file.display().to_string()), ("SECRET_ACCESS_KEY", SECRET.to_owned())];
    let private = aws_lc_rs::signature::EcdsaKeyPair::generate(&aws_lc_rs::signature::ECDSA_P256_SHA256_ASN1_SIGNING);
    let private = private.unwrap().to_pkcs8v1().unwrap();
    for (spec, usage, material) in
        [("SYMMETRIC_DEFAULT", "ENCRYPT_DECRYPT", &[7; 32][..]), ("ECC_NIST_P256", "SIGN_VERIFY", private.as_ref())]
    {
        let id = other_client.create_key(json!({ "Origin": "EXTERNAL", "KeySpec": spec, "KeyUsage": usage })).await;
        std::fs::write(&file, material).unwrap();
        terminal.page.go(&key_address(&id));
        terminal.run_dialog_command("Import material", &[]).await;
        terminal.page.expect_text_in(".title", "Enabled").await;
    }
    terminal.run_dialog_command("Delete material", &[]).await;
    terminal.page.expect_text_in(".title", "Pending import").await;
    // Switch to a declared user. The dialog's command prints the caller's identity.
    let ada = [("Access key ID", "AKIAIOSFODNN7EXAMPLE"), ("Secret access key", SECRET)];
    let caller = terminal.run_dialog_command("Acting as test", &ada).await;
    assert!(caller.contains("user/engineering/ada"), "{caller}");
    terminal.page.assert_no_errors();
}

/// Catches a `keyrum` command that does not find this cluster from another directory, or has another effect than its
/// button.
#[tokio::test(flavor = "multi_thread")]
async fn keyrum_commands_find_their_cluster() {
    let dev = small_cluster().await;
    // `keyrum` commands offer no choice of tool.
    let Some(mut terminal) = Terminal::open(&dev, "") else {
        return;
    };
    let other_client = Client::of(&dev);
    let id = other_client.create_family().await;
    let node = "[data-node='eu-west-1/1']";
    // Each row has a button and its effect, then the button that undoes it and that button's effect. An effect is a
    // selector and the text that it must show. The buttons run first, and then their commands.
    for (button, (selector, text), undo, (undo_selector, undo_text)) in [
        ("Pause eu-west-1/1", (node, "paused"), "Resume eu-west-1/1", (node, "Pause")),
        ("Kill eu-west-1/1", (node, "killed"), "Restart eu-west-1/1", (node, "Pause")),
        ("Outage eu-west-1", (".state", "Injected outage"), "Heal all", (".moments li:first-child", "cleared")),
        ("Lag eu-west-1", (".buttons", "End lag"), "Heal all", (".moments li:first-child", "cleared")),
        ("Isolate eu-west-1", (".faults", "cut from"), "Heal all", (".moments li:first-child", "cleared")),
    ] {
        let command = terminal.press_and_get_command(button).await;
        terminal.page.expect_text_in(selector, text).await;
        let undo_command = terminal.press_and_get_command(undo).await;
        terminal.page.expect_text_in(undo_selector, undo_text).await;
        terminal.run(&command).await;
        terminal.page.expect_text_in(selector, text).await;
        terminal.run(&undo_command).await;
        terminal.page.expect_text_in(undo_selector, undo_text).await;
        terminal.page.expect_no_text_in("#banners", "no quorum").await;
    }
    terminal.page.press("Lag eu-west-1").await;
    terminal.page.press("End lag eu-west-1").await;
    terminal.page.expect_no_text_in(".buttons", "End lag").await;
    terminal.run_dialog_command("Advance the clocks", &[]).await;
    terminal.page.expect_text("clock advanced by 1 day").await;
    terminal.run_dialog_command("Delay… eu-west-1", &[("One-way", "5")]).await;
    terminal.page.expect_text_in(".faults", "delay of 5ms").await;
    other_client.control("DELETE", "faults", json!({})).await;

    terminal.run_dialog_command("Throttle… eu-west-1", &[("Percentage", "25")]).await;
    terminal.page.expect_text_in(".faults", "ThrottlingException for all operations in eu-west-1, 25%").await;
    other_client.control("DELETE", "faults", json!({})).await;
    terminal.page.press("Throttle… eu-west-1").await;
    terminal.page.press_button("Throttle").await;
    terminal.page.expect_text_in(".faults", "ThrottlingException for all operations in eu-west-1, 50%").await;
    other_client.control("DELETE", "faults", json!({})).await;

    // Cut and restore the link between the key's Regions.
    terminal.page.go(&key_address(&id));
    let cut = terminal.press_and_get_command("Cut link").await;
    let restore = terminal.press_and_get_command("Restore link").await;
    terminal.page.expect_text("Cut link").await;
    let fault_output = terminal.run(&cut).await;
    terminal.page.expect_text("Restore link").await;
    // The shown command has the number of the fault that the button has already cleared. Replace it with the new
    // fault's number.
    let mut restore: Vec<_> = restore.split(' ').collect();
    restore[3] = fault_output.split([' ', ':']).nth(1).unwrap();
    terminal.run(&restore.join(" ")).await;
    terminal.page.expect_text("Cut link").await;
    // Hold the messages between Regions, and step through a move of the primary.
    let hold = terminal.press_and_get_command("Hold").await;
    let step = terminal.press_and_get_command("Step").await;
    terminal.press_and_get_command("Release").await;
    terminal.page.expect_no_text_in("#banners", "A hold is active").await;
    terminal.run(&hold).await;
    let moved = json!({ "KeyId": id, "PrimaryRegion": "eu-west-1" });
    other_client.call("UpdatePrimaryRegion", moved).await;
    terminal.run(&step).await;
    terminal.page.expect_text("Steps up as the primary").await;

    terminal.page.press("View state after").await;
    let past = terminal.shown_command("dialog").await;
    assert!(terminal.run(&past).await.contains("\"KeyMetadata\""));

    // Finally, run the command of the "What if" view, and the one in the advice for a locked HSM user.
    other_client.deny_prod_encryption(&id, "NoProd").await;
    terminal.page.go(&format!("#/what-if/{REGION}/{ACCOUNT}/Encrypt/{id}?context=env%3Dprod%0A--x%3D%27"));
    let explain = terminal.shown_command(".answer").await;
    assert!(terminal.run(&explain).await.starts_with("DENIED"));
    let unlock = terminal.page.evaluate(
        "import('./store-advice.js').then(({ advice }) => \
         advice('AWS_CLOUDHSM', 'USER_LOCKED_OUT', false).querySelector('code').textContent)",
    );
    terminal.run(unlock.as_str().unwrap()).await;
    terminal.page.assert_no_errors();
}
