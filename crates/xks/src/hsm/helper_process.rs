//! The helper process, `keyrum hsm-module`, in which a PKCS#11 module runs.
//!
//! A module is third-party native code, and a crash in it must not crash the node. For example, SoftHSM 2.6.1 crashes
//! on AES-GCM without additional authenticated data.
//!
//! The helper serves one token over a socket on its standard input. That socket has no path or port that another
//! process could connect to, and the helper exits when the node closes it.

use std::io;
use std::os::fd::AsFd as _;
use std::path::Path;
use std::sync::Arc;

use keyrum_runtime::{Blocking, World};
use tokio::net::UnixStream;

use super::pkcs11::Token;
use crate::serve::{Handler, ReceivedRequest, Rejection, Reply, respond, serve};

/// Loads a PKCS#11 module, and serves the token with the label `token` over the socket on standard input until the peer
/// closes it.
///
/// If the module or the token cannot be loaded, every request gets that error as its response. The module may still be
/// busy when this function returns, so the process should then exit without waiting for it.
pub async fn serve_module(world: &World, library: &Path, token: &str) -> io::Result<()> {
    let socket = io::stdin().as_fd().try_clone_to_owned()?;
    let socket = std::os::unix::net::UnixStream::from(socket);
    socket.set_nonblocking(true)?;
    let stream = UnixStream::from_std(socket)?;
    // Fail early if standard input is not a connected socket.
    stream.peer_addr()?;
    let (library, label) = (library.to_owned(), token.to_owned());
    let loaded = world.blocking.run(move || Token::load(&library, &label));
    let handler = ModuleHandler { token: loaded.await.map(Arc::new), blocking: world.blocking };
    serve(Box::new(stream), Arc::new(handler)).await;
    Ok(())
}

struct ModuleHandler {
    token: Result<Arc<Token>, Rejection>,
    blocking: Blocking,
}

impl Handler for ModuleHandler {
    async fn handle(&self, request: ReceivedRequest) -> Option<Reply> {
        let token = match &self.token {
            Ok(token) => token.clone(),
            Err(rejection) => return Some(Err(rejection.clone())),
        };
        let execute = move || respond(&*token, request.parts.uri.path(), &request.body);
        Some(self.blocking.run(execute).await)
    }
}
