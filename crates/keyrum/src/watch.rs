//! `--watch`: redraws a status once a second.

use std::io::{self, IsTerminal};
use std::time::Duration;

use keyrum_control::signals::Signals;
use keyrum_terminal::output;
use keyrum_terminal::output::color::{Printable as _, Text};
use keyrum_types::escape_for_terminal;
use rustix::termios::tcgetwinsize;
use tokio::time::{Instant, sleep_until};

use crate::Failure;

/// The time between redraws.
const REFRESH_INTERVAL: Duration = Duration::from_secs(1);

/// Switches to the alternate screen and hides the cursor. `LEAVE_ALTERNATE_SCREEN` reverses both.
/// Source: xterm's control sequences, private modes 1049 and 25.
const ENTER_ALTERNATE_SCREEN: &str = "\x1b[?1049h\x1b[?25l";
const LEAVE_ALTERNATE_SCREEN: &str = "\x1b[?25h\x1b[?1049l";
/// Moves the cursor to the top left corner.
const CURSOR_HOME: &str = "\x1b[H";
const ERASE_REST_OF_LINE: &str = "\x1b[K";
const ERASE_BELOW: &str = "\x1b[J";

/// A guard for the terminal's alternate screen. Dropping it restores the terminal.
struct AlternateScreen;

impl AlternateScreen {
    fn enter() -> Self {
        output::print_styled(ENTER_ALTERNATE_SCREEN, "");
        Self
    }

    fn draw(&self, text: &Text) {
        // If the text is taller than the window, show its first lines.
        let rows = tcgetwinsize(io::stdout()).map_or(24, |size| usize::from(size.ws_row));
        output::print_styled(CURSOR_HOME, "");
        for line in text.for_stdout().lines().take(rows.max(2) - 1) {
            output::print_styled(line, "");
            output::print_styled(ERASE_REST_OF_LINE, "\n");
        }
        output::print_styled(ERASE_BELOW, "");
    }
}

impl Drop for AlternateScreen {
    fn drop(&mut self) {
        output::print_styled(LEAVE_ALTERNATE_SCREEN, "");
    }
}

/// Prints a status, which `render` formats as text or as JSON. With `watch`, repeats that until an interrupt, or until
/// the output is closed.
pub(crate) async fn show(watch: bool, mut render: impl AsyncFnMut() -> Result<Text, Failure>) -> Result<(), Failure> {
    if !watch {
        let rendered = render().await?;
        return Ok(output::report_line(&rendered, &rendered)?);
    }

    let mut signals = Signals::catch()?;
    // A wrong data directory fails at once, as it does without `--watch`.
    let mut text = render().await?;
    let screen = io::stdout().is_terminal().then(AlternateScreen::enter);
    loop {
        let next = Instant::now() + REFRESH_INTERVAL;
        match &screen {
            Some(screen) => screen.draw(&(text.clone() + "\nPress Ctrl-C to exit.\n")),
            None if !print_frame(&text)? => return Ok(()),
            None => {}
        }

        let rendered = tokio::select! {
            () = signals.next() => return Ok(()),
            rendered = async { sleep_until(next).await; render().await } => rendered,
        };
        // Show the error and keep polling, because the cluster may come back.
        text = rendered.unwrap_or_else(|failure| format!("{failure}\n").into());
    }
}

/// Prints one status followed by an empty line. Returns false if the reader has closed standard output.
fn print_frame(text: &str) -> io::Result<bool> {
    use std::io::Write;
    let mut out = output::IgnoreBrokenPipe::new(io::stdout().lock());
    let text = escape_for_terminal(text).into_owned();
    writeln!(out, "{text}").and_then(|()| out.flush())?;
    Ok(!out.is_closed())
}
