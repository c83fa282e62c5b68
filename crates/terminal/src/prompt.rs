//! Asks the user to confirm a step that cannot be undone.

use std::io;

use keyrum_runtime::World;

use crate::output;

/// Prints `question` to standard error, and returns whether the next line of standard input is `yes`.
pub async fn confirm(question: &str) -> io::Result<bool> {
    output::print_stderr(question);
    let reply = World::real().blocking.run(|| io::stdin().lines().next()).await;
    Ok(reply.transpose()?.is_some_and(|reply| reply.trim() == "yes"))
}
