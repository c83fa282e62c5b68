//! Captures the output of the user's application under test (the *program*). The output can be echoed as it arrives,
//! and its last lines are kept with timestamps for the report.

use std::collections::VecDeque;
use std::io::Write;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use keyrum_lab::experiment::OutputLine;
use keyrum_lab::workload::recorder::Recorder;
use keyrum_runtime::{lock, spawn};
use tokio::io::{AsyncRead, AsyncReadExt as _};
use tokio::process::Child;
use tokio::task::JoinHandle;
use tokio::time::timeout;

/// The maximum number of bytes of output to keep. The oldest lines are dropped first.
const BUFFER_BYTES_MAX: usize = 64 << 10;

/// The length in bytes at which a long line is split.
const LINE_BYTES_MAX: usize = 4 << 10;

/// How long to wait for remaining output after the program has exited. Its child processes may keep the pipes open.
const DRAIN_TIMEOUT: Duration = Duration::from_millis(500);

/// Captures a program's standard output and standard error.
pub struct OutputCapture {
    buffer: Arc<Mutex<LineBuffer>>,
    tasks: Vec<JoinHandle<()>>,
    /// Whether the output is also written to this process's own streams.
    echoes: bool,
}

/// The most recent lines of output, and the number of earlier lines that were dropped.
#[derive(Default)]
struct LineBuffer {
    lines: VecDeque<OutputLine>,
    bytes: usize,
    dropped_lines: usize,
}

impl OutputCapture {
    fn new(echoes: bool) -> Self {
        Self { buffer: Arc::default(), tasks: Vec::new(), echoes }
    }

    /// Starts to capture both output streams of a child process.
    pub fn start(child: &mut Child, recorder: &Recorder, echoes: bool) -> Self {
        let mut capture = Self::new(echoes);
        if let Some(out) = child.stdout.take() {
            let is_stderr = false;
            capture.capture_stream(out, is_stderr, recorder.clone());
        }
        if let Some(err) = child.stderr.take() {
            let is_stderr = true;
            capture.capture_stream(err, is_stderr, recorder.clone());
        }
        capture
    }

    /// Starts to capture a stream in which a program's standard output and standard error are already merged.
    pub fn of_stream(stream: impl AsyncRead + Unpin + Send + 'static, recorder: &Recorder) -> Self {
        let (echoes, is_stderr) = (false, false);
        let mut capture = Self::new(echoes);
        capture.capture_stream(stream, is_stderr, recorder.clone());
        capture
    }

    /// Spawns a task that captures one stream.
    fn capture_stream(
        &mut self,
        mut stream: impl AsyncRead + Unpin + Send + 'static,
        is_stderr: bool,
        recorder: Recorder,
    ) {
        let buffer = self.buffer.clone();
        let echoes = self.echoes;
        self.tasks.push(spawn(async move {
            let mut line = Vec::new();
            let mut chunk = vec![0; LINE_BYTES_MAX];
            while let Ok(count @ 1..) = stream.read(&mut chunk).await {
                let chunk = &chunk[..count];
                if echoes {
                    echo(chunk, is_stderr);
                }
                for piece in chunk.split_inclusive(|byte| *byte == b'\n') {
                    line.extend_from_slice(piece);
                    if piece.ends_with(b"\n") || line.len() >= LINE_BYTES_MAX {
                        lock(&buffer).push_line(&line, is_stderr, recorder.now_us());
                        line.clear();
                    }
                }
            }

            if !line.is_empty() {
                lock(&buffer).push_line(&line, is_stderr, recorder.now_us());
            }
        }));
    }

    /// Returns the captured lines. Call it after the program has exited.
    pub async fn finish(&mut self) -> Vec<OutputLine> {
        for task in &mut self.tasks {
            // Do not wait indefinitely for a process that keeps the pipe open.
            let _ = timeout(DRAIN_TIMEOUT, task).await;
        }
        let buffer = std::mem::take(&mut *lock(&self.buffer));
        let mut lines: Vec<OutputLine> = buffer.lines.into();
        if buffer.dropped_lines > 0
            && let Some(first) = lines.first()
        {
            let notice = OutputLine {
                at_us: first.at_us,
                error: true,
                line: format!("({} earlier lines omitted)", buffer.dropped_lines),
            };
            lines.insert(0, notice);
        }
        lines
    }
}

fn echo(chunk: &[u8], is_stderr: bool) {
    // Ignore errors, because the reader of this process's output may be gone.
    // With `--json`, standard output carries only the verdict.
    let _ = if is_stderr || keyrum_terminal::output::is_json() {
        std::io::stderr().lock().write_all(chunk)
    } else {
        let mut out = std::io::stdout().lock();
        out.write_all(chunk).and_then(|()| out.flush())
    };
}

impl LineBuffer {
    fn push_line(&mut self, line: &[u8], is_stderr: bool, at_us: u64) {
        let line = String::from_utf8_lossy(line);
        let line = line.trim_end_matches(['\n', '\r']).to_owned();
        self.bytes += line.len() + 1;
        self.lines.push_back(OutputLine { at_us, error: is_stderr, line });
        while self.bytes > BUFFER_BYTES_MAX {
            let Some(first) = self.lines.pop_front() else {
                break;
            };
            self.bytes -= first.line.len() + 1;
            self.dropped_lines += 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Catches a buffer that loses the end of the output, or that grows without limit.
    #[test]
    fn the_last_lines_are_kept() {
        let mut buffer = LineBuffer::default();
        let is_stderr = false;
        for number in 0..20_000 {
            buffer.push_line(format!("line {number}\r\n").as_bytes(), is_stderr, number);
        }
        assert_eq!(buffer.lines.back().unwrap().line, "line 19999");
        assert_eq!(buffer.lines.len() + buffer.dropped_lines, 20_000);
        let bytes: usize = buffer.lines.iter().map(|line| line.line.len()).sum();
        assert!((BUFFER_BYTES_MAX / 2..BUFFER_BYTES_MAX).contains(&bytes), "{bytes}");
    }
}
