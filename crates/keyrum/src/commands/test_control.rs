//! `keyrum test`: lets a test wait for propagation without sleeping, list its KMS calls, and save, restore or reset the
//! cluster's state.

mod calls;

use std::io::{self, IsTerminal};
use std::process::ExitCode;

use keyrum_control::controller::Controller;
use keyrum_control::propagation::StepResponse;
use keyrum_endpoint::call_log::CallFilter;
use keyrum_terminal::{output, prompt};
use serde_json::{Value, json};

use crate::selection::controller;
use crate::{Failure, cli};

/// Runs a `keyrum test` subcommand.
pub(crate) async fn run(command: cli::Test) -> Result<ExitCode, Failure> {
    let done = |message: &str| (format!("{message}\n"), json!({ "status": "ok" }));
    let (text, json) = match command {
        cli::Test::Settle(cluster) => {
            controller(&cluster).await?.settle().await?;
            done("every write has propagated")
        }
        cli::Test::Step(cluster) => {
            let step = controller(&cluster).await?.step().await?;
            (describe_step(&step), json!(step))
        }
        cli::Test::Calls(cli::ListCalls { operation, region, cluster }) => {
            let filter = CallFilter { operation, region, explain: true, ..CallFilter::default() };
            calls::print(&controller(&cluster).await?, filter).await?;
            return Ok(ExitCode::SUCCESS);
        }
        cli::Test::Snapshot(cluster) => {
            let saved = controller(&cluster).await?.snapshot().await?;
            (format!("{}\n", saved.snapshot), json!(saved))
        }
        cli::Test::Restore(args) => {
            let controller = controller(&args.cluster).await?;
            confirm_loss(&controller, args.confirmation.yes, "every key and change since the snapshot").await?;
            with_notices(done("the snapshot is restored"), &controller.reset_for_test(Some(&args.handle)).await?)
        }
        cli::Test::Discard(args) => {
            let controller = controller(&args.cluster).await?;
            controller.discard(&args.handle).await?;
            done("the snapshot is discarded")
        }
        cli::Test::Reset(args) => {
            let controller = controller(&args.cluster).await?;
            confirm_loss(&controller, args.confirmation.yes, "every key").await?;
            with_notices(done("the cluster is reset"), &controller.reset_for_test(None).await?)
        }
    };

    output::report(&text, &json)?;
    Ok(ExitCode::SUCCESS)
}

/// Prints the notices about the faults that a reset or a restore has ended, and adds them to its JSON result.
fn with_notices((text, mut json): (String, Value), notices: &[String]) -> (String, Value) {
    for notice in notices {
        output::print_stderr(&format!("keyrum: {notice}"));
    }
    if !notices.is_empty() {
        json["notices"] = json!(notices);
    }
    (text, json)
}

/// Fails unless the user at a terminal agrees to delete `loss` from a cluster whose data is meant to last. A program that
/// captures the command's messages is not asked, because nobody would see the question.
async fn confirm_loss(controller: &Controller, is_confirmed: bool, loss: &str) -> Result<(), Failure> {
    if is_confirmed || !io::stdin().is_terminal() || !io::stderr().is_terminal() {
        return Ok(());
    }
    if controller.status().await?.disposable {
        return Ok(());
    }

    let cluster = match controller {
        Controller::Local(local) => format!("in {}", std::path::absolute(&local.directory)?.display()),
        Controller::Remote(url) => format!("at {url}"),
    };
    let question = format!("The cluster {cluster} keeps its data. To delete {loss} permanently, type yes:");
    if prompt::confirm(&question).await? {
        Ok(())
    } else {
        Err("nothing was changed, because the deletion was not confirmed; to skip the question, pass --yes".into())
    }
}

/// Describes the message between Regions that `keyrum test step` has delivered, if any.
fn describe_step(step: &StepResponse) -> String {
    let Some(message) = &step.delivered else {
        return "no message is waiting\n".to_owned();
    };
    let key = message.key.as_ref().map(|key| format!(" for {key}"));
    format!(
        "delivered: {}{} from {} to {}; messages still waiting: {}\n",
        message.message,
        key.unwrap_or_default(),
        message.from,
        message.to,
        step.waiting
    )
}
