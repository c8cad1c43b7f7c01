//! The stdio transport to an MCP program, which checks each line of output before the library parses it.
//!
//! The operator chooses the program, but its responses may echo a tenant's arguments or an untrusted
//! document. A line that is too long or fails [`check_json`] ends the session. Other lines that are not
//! messages are skipped, because programs print logs there.

use std::io;
use std::process::Stdio;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use bowline_types::check_json;
use rmcp::RoleClient;
use rmcp::model::{ClientJsonRpcMessage, ServerJsonRpcMessage};
use rmcp::transport::Transport;
use rmcp::transport::async_rw::AsyncRwTransport;
use rustix::process::{Pid, Signal, kill_process};
use tokio::io::{AsyncBufRead, AsyncBufReadExt as _, AsyncReadExt as _, BufReader, Empty};
use tokio::process::{Child, ChildStderr, ChildStdin, ChildStdout, Command};

/// The maximum length of one line in bytes, the same as for an HTTP response.
const LINE_BYTES_MAX: usize = 4 << 20;

/// How long a program has to exit after its input is closed, and again after `SIGTERM`.
const EXIT_TIME_MAX: Duration = Duration::from_secs(3);

/// Some programs begin their output with a UTF-8 byte order mark.
const BYTE_ORDER_MARK: &[u8] = b"\xEF\xBB\xBF";

/// How many trailing bytes of a program's standard error are kept.
const ERROR_BYTES_MAX: usize = 4_096;

/// The end of a program's standard error, which usually says why it did not start.
#[derive(Clone, Default)]
pub(super) struct StderrTail(Arc<Mutex<Vec<u8>>>);

impl StderrTail {
    /// Returns the last complete lines, if any. A partial line could contain part of a secret, which could
    /// not be masked.
    pub(super) fn text(&self) -> Option<String> {
        let bytes = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let text = String::from_utf8_lossy(&bytes);
        let whole = if bytes.len() < ERROR_BYTES_MAX { &*text } else { text.split_once('\n')?.1 };
        Some(whole.trim().to_owned()).filter(|text| !text.is_empty())
    }

    /// Reads until the program exits. The program would block if nothing drained the pipe.
    async fn collect(self, mut stream: ChildStderr) {
        let mut chunk = [0; 4_096];
        self.0.lock().unwrap_or_else(PoisonError::into_inner).clear();
        while let Ok(count @ 1..) = stream.read(&mut chunk).await {
            let mut bytes = self.0.lock().unwrap_or_else(PoisonError::into_inner);
            bytes.extend_from_slice(&chunk[..count]);
            let excess = bytes.len().saturating_sub(ERROR_BYTES_MAX);
            bytes.drain(..excess);
        }
    }
}

/// A running program, which is killed when this is dropped.
pub(super) struct McpStdioServer {
    child: Child,
    /// The library's transport, which is used only for writing.
    input: AsyncRwTransport<RoleClient, Empty, ChildStdin>,
    output: BufReader<ChildStdout>,
    /// The part of the next line that has arrived.
    line: Vec<u8>,
}

impl McpStdioServer {
    /// Starts the program.
    ///
    /// # Errors
    /// Returns the operating system's error.
    pub(super) fn start(mut program: Command, errors: StderrTail) -> io::Result<Self> {
        program.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true);
        let mut child = program.spawn()?;
        if let Some(stream) = child.stderr.take() {
            bowline_runtime::spawn(errors.collect(stream));
        }
        let pipes = child.stdin.take().zip(child.stdout.take());
        let (input, output) = pipes.ok_or_else(|| io::Error::other("it has no pipes"))?;
        let input = AsyncRwTransport::new(tokio::io::empty(), input);
        Ok(Self { child, input, output: BufReader::new(output), line: Vec::new() })
    }
}

impl Transport<RoleClient> for McpStdioServer {
    type Error = io::Error;

    fn send(
        &mut self,
        message: ClientJsonRpcMessage,
    ) -> impl Future<Output = io::Result<()>> + Send + 'static {
        self.input.send(message)
    }

    async fn receive(&mut self) -> Option<ServerJsonRpcMessage> {
        next_message(&mut self.output, &mut self.line).await
    }

    async fn close(&mut self) -> io::Result<()> {
        self.input.close().await?;
        for signal in [Signal::TERM, Signal::KILL] {
            if tokio::time::timeout(EXIT_TIME_MAX, self.child.wait()).await.is_ok() {
                break;
            }
            if let Some(pid) = self.child.id().and_then(|id| Pid::from_raw(id.cast_signed())) {
                kill_process(pid, signal)?;
            }
        }
        Ok(())
    }
}

/// Reads the next message, or returns `None` at the end of the session. This is cancel safe: a partially read
/// line stays in `line` for the next call.
async fn next_message<R: AsyncBufRead + Unpin>(
    output: &mut R,
    line: &mut Vec<u8>,
) -> Option<ServerJsonRpcMessage> {
    loop {
        let mut limited = (&mut *output).take(LINE_BYTES_MAX.saturating_sub(line.len()) as u64);
        limited.read_until(b'\n', line).await.ok()?;
        let whole = std::mem::take(line);
        let text = whole.strip_suffix(b"\n")?;
        let text = text.strip_prefix(BYTE_ORDER_MARK).unwrap_or(text);
        check_json(text).ok()?;
        if let Ok(message) = serde_json::from_slice(text) {
            return Some(message);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn has_message(output: String) -> bool {
        next_message(&mut output.as_bytes(), &mut Vec::new()).await.is_some()
    }

    #[tokio::test]
    async fn oversized_output_lines_and_reserved_serde_keys_are_rejected() {
        let answer = |result: &str| format!("{{\"jsonrpc\":\"2.0\",\"id\":1,\"result\":{result}}}\r\n");
        assert!(has_message(format!("listening\n\n{}", answer("{}"))).await);
        assert!(!has_message(answer(r#"{"a":{"$serde_json::private::RawValue":"5"}}"#)).await);
        assert!(!has_message(" ".repeat(LINE_BYTES_MAX) + &answer("{}")).await);
        assert!(!has_message(String::new()).await);
    }
}
