//! The connection to an HSM.
//!
//! A login belongs to a connection, so all requests share one HTTP/2 connection. Its other end is a helper process with
//! a PKCS#11 module, or a session of the mock HSM, and lives exactly as long as the connection. After a failure, the
//! next request reconnects and logs in again.

mod helper_process;
mod login;
mod password;
mod pkcs11;

use std::io;
use std::os::fd::OwnedFd;
use std::path::PathBuf;
use std::process::Stdio;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use http_body_util::Full;
use hyper::Request;
use hyper::body::Bytes;
use hyper::client::conn::http2::{SendRequest, handshake};
use hyper_util::rt::{TokioExecutor, TokioIo};
use keyrum_runtime::{BoxStream, World, lock};
use tokio::net::UnixStream;
use tokio::process::{Child, Command};
use tokio::time::{Instant, timeout, timeout_at};

use crate::body::transport_error;
use crate::client::error_from_response;
use crate::connection_pool::{RawResponse, read_response};
use crate::error::CallError;
use crate::mock::MockKeyStore;

pub use helper_process::serve_module;
pub(crate) use login::Login;
pub use password::generate_password;
pub(crate) use password::is_generated_password;

/// How long a helper process may take to exit after its connection closes, before it is killed.
const EXIT_TIMEOUT: Duration = Duration::from_secs(5);

/// The way in which a node reaches an HSM cluster.
#[derive(Clone)]
pub enum Hsm {
    /// A PKCS#11 module. This is third-party native code, so it runs in a helper process. If that process crashes, the
    /// next request starts a new one.
    Module {
        /// The binary whose `hsm-module` command calls [`serve_module`].
        program: PathBuf,
        /// The module's shared library.
        library: PathBuf,
        /// The label of the cluster's token.
        token: String,
    },
    /// The mock HSM, which keeps its keys in files or in memory.
    Mock(MockKeyStore),
}

type Sender = SendRequest<Full<Bytes>>;

/// A client's single connection to an HSM, which is reopened on demand.
pub(crate) struct HsmConnection {
    world: World,
    hsm: Hsm,
    /// The open connection and its sequence number. A request that finds its connection broken uses the number to avoid
    /// discarding a newer connection.
    open: Mutex<Option<(u64, Sender)>>,
    /// The number of connections opened so far. The lock is held while a connection is being opened.
    opened_count: tokio::sync::Mutex<u64>,
    pub(crate) login: Login,
}

impl HsmConnection {
    pub(crate) fn new(world: &World, hsm: Hsm) -> Arc<Self> {
        Arc::new(Self {
            world: world.clone(),
            hsm,
            open: Mutex::default(),
            opened_count: Default::default(),
            login: Login::default(),
        })
    }

    /// Sends a request. If the connection closes, an idempotent request is sent again, but only once, because the
    /// request itself may crash the module.
    pub(crate) async fn exchange(
        self: &Arc<Self>,
        request: &Request<Full<Bytes>>,
        is_idempotent: bool,
        deadline: Instant,
    ) -> Result<RawResponse, CallError> {
        let mut may_retry = is_idempotent;
        loop {
            let (number, mut sender) = self.sender(deadline).await?;
            let response = async { read_response(sender.send_request(request.clone()).await).await };
            match timeout_at(deadline, response).await {
                Err(_) => return Err(CallError::TimedOut),
                Ok(Err(error @ CallError::ConnectionClosed { .. })) => {
                    let mut open = lock(&self.open);
                    open.take_if(|(open_number, _)| *open_number == number);
                    if !may_retry {
                        return Err(error);
                    }
                    may_retry = false;
                }
                Ok(result) => return result,
            }
        }
    }

    /// Closes the connection, which ends the login and the helper process or mock session.
    pub(crate) fn close(&self) {
        self.login.forget();
        lock(&self.open).take();
    }

    /// Returns the open connection and its sequence number, unless the connection has closed.
    fn current(&self) -> Option<(u64, Sender)> {
        let open = lock(&self.open);
        open.clone().filter(|(_, sender)| !sender.is_closed())
    }

    /// Returns the open connection and its sequence number, and opens a connection if there is none.
    async fn sender(self: &Arc<Self>, deadline: Instant) -> Result<(u64, Sender), CallError> {
        if let Some(open) = self.current() {
            return Ok(open);
        }
        // Connect in a separate task that outlives a request's timeout. A process may take longer than that to start,
        // and the next request can then use it.
        let connection = self.clone();
        let connect_task = self.world.tasks.spawn_serving(async move { connection.open().await });
        match timeout_at(deadline, connect_task).await {
            Err(_) => Err(CallError::TimedOut),
            Ok(Err(error)) => Err(unreachable_error(error)),
            Ok(Ok(opened)) => opened,
        }
    }

    /// Opens a connection, unless another task just did, and logs in with the last accepted password.
    async fn open(&self) -> Result<(u64, Sender), CallError> {
        let mut opened_count = self.opened_count.lock().await;
        if let Some(open) = self.current() {
            return Ok(open);
        }

        // Starting a helper process waits until its binary has been loaded.
        let (stream, process) = self.world.blocking.in_place(|| self.hsm.connect()).map_err(unreachable_error)?;
        let executor = TokioExecutor::new();
        let (mut sender, connection) = handshake(executor, TokioIo::new(stream)).await.map_err(transport_error)?;
        self.world.tasks.spawn_serving(async move {
            if let Err(error) = connection.await {
                tracing::debug!(%error, "the connection to an HSM was closed");
            }
            if let Some(process) = process {
                reap_helper(process).await;
            }
        });

        if let Some((password, request)) = self.login.for_new_connection() {
            let (status, body) = read_response(sender.send_request(request).await).await?;
            if !status.is_success() {
                self.login.failed(&password, &error_from_response(status, &body));
            }
        }

        *opened_count += 1;
        let open = (*opened_count, sender);
        *lock(&self.open) = Some(open.clone());
        Ok(open)
    }
}

fn unreachable_error(error: impl std::fmt::Display) -> CallError {
    let cause = error.to_string();
    CallError::Unreachable { cause }
}

impl Hsm {
    /// Opens a session of the mock, or starts a helper process. Returns the stream and the process, if any.
    fn connect(&self) -> io::Result<(BoxStream, Option<Child>)> {
        let (program, library, token) = match self {
            Self::Mock(mock) => return Ok((mock.connect(), None)),
            Self::Module { program, library, token } => (program, library, token),
        };

        let (ours, theirs) = std::os::unix::net::UnixStream::pair()?;
        ours.set_nonblocking(true)?;
        let process = Command::new(program)
            .arg("hsm-module")
            .arg("--library")
            .arg(library)
            .arg("--token")
            .arg(token)
            .stdin(Stdio::from(OwnedFd::from(theirs)))
            // The module may print anything to standard output.
            .stdout(Stdio::null())
            // A separate process group keeps Ctrl-C from reaching the helper, which the node may still need during its
            // shutdown. The helper exits with the node.
            .process_group(0)
            .kill_on_drop(true)
            .spawn()
            .map_err(|error| io::Error::other(format!("{}: {error}", program.display())))?;
        Ok((Box::new(UnixStream::from_std(ours)?), Some(process)))
    }
}

/// Waits for a helper process to exit after its connection has closed, and kills it after `EXIT_TIMEOUT`.
async fn reap_helper(mut process: Child) {
    match timeout(EXIT_TIMEOUT, process.wait()).await {
        Ok(Ok(status)) if status.success() => tracing::debug!("the PKCS#11 module process exited"),
        Ok(Ok(status)) => {
            tracing::warn!(%status, "the PKCS#11 module process crashed; the next request restarts it");
        }
        Ok(Err(error)) => {
            tracing::warn!(%error, "cannot get the exit status of the PKCS#11 module process")
        }
        Err(_) => {
            tracing::warn!("the PKCS#11 module process did not exit in time; killing it");
            if let Err(error) = process.kill().await {
                tracing::warn!(%error, "cannot kill the PKCS#11 module process");
            }
        }
    }
}
