//! Prints to standard output and standard error. Unlike `println!`, these functions do not panic on a closed pipe,
//! which would stop a running cluster. In a server, they write through the queues of [`keyrum_runtime::stdio`].
//!
//! A command prints its progress with [`print`], and its result with [`report`]. After [`use_json`], standard output
//! carries only JSON, in which the lines of progress become the field `messages`.

pub mod color;
pub mod secret;

use std::io::{self, Write};
use std::sync::{Mutex, OnceLock};

use keyrum_runtime::lock;
use keyrum_runtime::stdio::StdStream;
use keyrum_types::escape_for_terminal;
use serde_json::{Value, json};

use color::{Printable, Text};

/// The text that [`print`] has collected for the JSON result. It is set only with `--json`.
static MESSAGES: OnceLock<Mutex<String>> = OnceLock::new();

/// Switches this process's standard output to JSON.
pub fn use_json() {
    MESSAGES.get_or_init(Mutex::default);
}

/// Returns whether standard output carries JSON.
pub fn is_json() -> bool {
    MESSAGES.get().is_some()
}

/// Prints a command's result: `json` with `--json`, or else `text`, which may be a colored [`Text`].
pub fn report(text: &(impl Printable + ?Sized), json: &Value) -> io::Result<()> {
    report_line(text, &format!("{json:#}"))
}

/// Like [`report`], but for JSON that is already formatted, such as one line in a stream of results.
pub fn report_line(text: &(impl Printable + ?Sized), json: &str) -> io::Result<()> {
    print_file(&if is_json() {
        escape_for_terminal(&format!("{}\n", json.trim_end())).into_owned()
    } else {
        text.for_stdout()
    })
}

/// Ends the JSON output of a command that uses [`print`]: prints the object `fields` with the collected `messages`.
/// Does nothing if there are none.
pub fn report_messages(mut fields: Value) -> io::Result<()> {
    let text = MESSAGES.get().map(|text| std::mem::take(&mut *lock(text)));
    let Some(text) = text.filter(|text| !text.is_empty()) else {
        return Ok(());
    };
    let lines = text.lines().map(str::trim).filter(|line| !line.is_empty());
    fields["messages"] = json!(Vec::from_iter(lines));
    report("", &fields)
}

/// Prints to standard output, and ignores all errors.
pub fn print_best_effort(text: &str) {
    print_styled("", text);
}

/// Prints `prefix` and then `text` to standard output, and ignores all errors. The prefix is printed verbatim, so it
/// may contain color codes and must not come from a user.
pub fn print_styled(prefix: &str, text: &str) {
    let _ = StdStream::Out.write_all(format!("{prefix}{}", escape_for_terminal(text)).as_bytes());
}

/// Prints a line to standard error, and ignores all errors.
pub fn print_stderr(line: &str) {
    let _ = StdStream::Err.write_all(format!("{}\n", escape_for_terminal(line)).as_bytes());
}

/// Prints a message to standard output, or collects it for [`report_messages`]. A closed pipe, as with `head`, is not
/// an error.
pub fn print(text: &str) -> io::Result<()> {
    match MESSAGES.get() {
        Some(messages) => lock(messages).push_str(text),
        None => print_file(&escape_for_terminal(text))?,
    }
    Ok(())
}

/// Prints the contents of a file to standard output, without escaping any characters.
pub fn print_file(text: &str) -> io::Result<()> {
    IgnoreBrokenPipe::new(StdStream::Out).write_all(text.as_bytes())
}

/// Formats rows as a table, in which each column is as wide as its widest cell.
pub fn columns<const N: usize>(rows: &[[String; N]]) -> String {
    let rows = Vec::from_iter(rows.iter().map(|row| row.each_ref().map(Text::from)));
    colored_columns(&rows).to_string()
}

/// Like [`columns`], but keeps the colors of the cells.
pub fn colored_columns<const N: usize>(rows: &[[Text; N]]) -> Text {
    let width = |column: usize| rows.iter().map(|row| row[column].chars().count()).max();
    let widths: Vec<usize> = (0..N).map(|column| width(column).unwrap_or(0)).collect();
    rows.iter().fold(Text::default(), |table, row| table + table_row(row, &widths))
}

/// Returns one line of a table whose columns have these widths.
pub fn table_row(cells: &[Text], widths: &[usize]) -> Text {
    let mut line = Text::default();
    for (cell, width) in cells.iter().zip(widths) {
        line += cell.clone();
        line += " ".repeat(width.saturating_sub(cell.chars().count()) + 2);
    }
    line.remove_trailing_space();
    line + "\n"
}

/// A writer that discards all output once its pipe has been closed. It returns any other error, with a message that
/// names standard output.
pub struct IgnoreBrokenPipe<W> {
    inner: W,
    closed: bool,
}

impl<W: Write> IgnoreBrokenPipe<W> {
    /// Wraps a writer.
    pub fn new(inner: W) -> Self {
        Self { inner, closed: false }
    }

    /// Returns whether the reader has closed the pipe.
    pub fn is_closed(&self) -> bool {
        self.closed
    }

    /// Returns `result`, but replaces a broken pipe error with `fallback`.
    fn handle_broken_pipe<T>(&mut self, result: io::Result<T>, fallback: T) -> io::Result<T> {
        match result {
            Err(error) if error.kind() == io::ErrorKind::BrokenPipe => {
                self.closed = true;
                Ok(fallback)
            }
            // The caller retries.
            Err(error) if error.kind() == io::ErrorKind::Interrupted => Err(error),
            result => result
                .map_err(|error| io::Error::new(error.kind(), format!("cannot write to standard output: {error}"))),
        }
    }
}

impl<W: Write> Write for IgnoreBrokenPipe<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.closed {
            return Ok(bytes.len());
        }
        let written = self.inner.write(bytes);
        self.handle_broken_pipe(written, bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        if self.closed {
            return Ok(());
        }
        let flushed = self.inner.flush();
        self.handle_broken_pipe(flushed, ())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Catches output that fails because its reader closed the pipe, or that hides a full disk.
    #[test]
    fn only_a_closed_pipe_is_ignored() {
        struct Broken(io::ErrorKind);
        impl Write for Broken {
            fn write(&mut self, _: &[u8]) -> io::Result<usize> {
                Err(self.0.into())
            }

            fn flush(&mut self) -> io::Result<()> {
                Err(self.0.into())
            }
        }
        let mut out = IgnoreBrokenPipe::new(Broken(io::ErrorKind::BrokenPipe));
        assert!(!out.is_closed());
        out.write_all(b"text").and_then(|()| out.flush()).unwrap();
        assert!(out.is_closed());
        let mut out = IgnoreBrokenPipe::new(Broken(io::ErrorKind::StorageFull));
        let error = out.write_all(b"text").unwrap_err();
        assert!(error.to_string().contains("standard output"), "{error}");
        assert!(!out.is_closed() && out.flush().is_err());
    }
}
