//! The baseline for Encrypt: a minimal HTTP server that parses the same JSON and performs one AES-256-GCM encryption.
//!
//! It runs as a separate process, with the same runtime and HTTP stack (hyper) as Keyrum. It has no validation,
//! signature verification, key lookup, consistency protocol or request IDs. It uses one fixed key, and a counter as the
//! nonce.

use std::io::Write;
use std::path::Path;
use std::process::Stdio;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use http_body_util::{BodyExt, Full};
use hyper::body::{Bytes, Incoming};
use hyper::service::service_fn;
use hyper::{Request, Response, StatusCode, header};
use hyper_util::rt::TokioIo;
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use serde::{Deserialize, Serialize};
use tokio::net::TcpListener;

use crate::process::ChildGuard;
use crate::{Failure, RunSettings};

/// The hidden subcommand that makes `keyrum-benches` run the bare server.
pub(crate) const SUBCOMMAND: &str = "serve-bare";

/// A running bare server process.
pub(crate) struct BareServer {
    process: ChildGuard,
    addr: String,
}

impl BareServer {
    /// Starts the server, and returns once it listens. Its standard error goes to the file `log`.
    pub(crate) async fn start(settings: &RunSettings, log: &Path) -> Result<Self, Failure> {
        let mut command = settings.server_command(&std::env::current_exe()?);
        command.arg(SUBCOMMAND).stdin(Stdio::piped()).stdout(Stdio::piped());
        command.stderr(std::fs::File::create(log)?);
        let mut process = ChildGuard::start(&mut command)?;
        let output = process.child().stdout.take().ok_or("the bare server's stdout is not piped")?;
        let mut lines = std::io::BufRead::lines(std::io::BufReader::new(output));
        let addr = lines.next().ok_or("the bare server did not start")??;
        Ok(Self { process, addr })
    }

    /// Returns the server's process ID.
    pub(crate) fn pid(&self) -> u32 {
        self.process.pid()
    }

    /// Returns the server's address as `HOST:PORT`.
    pub(crate) fn addr(&self) -> &str {
        &self.addr
    }
}

/// Prints the listening address, and serves requests until standard input is closed.
pub(crate) fn serve() -> Result<(), Failure> {
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build()?;
    runtime.block_on(async {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        println!("{}", listener.local_addr()?);
        std::io::stdout().flush()?;
        let server = Arc::new(Encryptor::new()?);
        let accept = async {
            loop {
                let (stream, _) = listener.accept().await?;
                stream.set_nodelay(true)?;
                let server = server.clone();
                let service = service_fn(move |request| {
                    let server = server.clone();
                    async move { Ok::<_, !>(server.handle(request).await) }
                });
                let connection =
                    hyper::server::conn::http1::Builder::new().serve_connection(TokioIo::new(stream), service);
                tokio::spawn(connection);
            }
        };
        tokio::select! {
            result = accept => result,
            () = wait_for_parent_exit() => Ok(()),
        }
    })
}

/// Waits until standard input is closed, which happens when the parent process exits.
async fn wait_for_parent_exit() {
    let (sender, receiver) = tokio::sync::oneshot::channel();
    std::thread::spawn(move || {
        let mut line = String::new();
        let _ = std::io::stdin().read_line(&mut line);
        let _ = sender.send(());
    });
    let _ = receiver.await;
}

struct Encryptor {
    key: LessSafeKey,
    nonce_counter: AtomicU64,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct EncryptRequest<'a> {
    key_id: &'a str,
    plaintext: &'a str,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct EncryptResponse<'a> {
    ciphertext_blob: String,
    encryption_algorithm: &'a str,
    key_id: String,
}

impl Encryptor {
    fn new() -> Result<Self, Failure> {
        let key = UnboundKey::new(&AES_256_GCM, &[7; 32]).map_err(|_| "AES-256-GCM rejected the key")?;
        Ok(Self { key: LessSafeKey::new(key), nonce_counter: AtomicU64::new(0) })
    }

    async fn handle(&self, request: Request<Incoming>) -> Response<Full<Bytes>> {
        let body = request.into_body().collect().await.map(|body| body.to_bytes());
        let result = body.map_err(Failure::from).and_then(|body| self.encrypt(&body));
        let (status, body) = match result {
            Ok(body) => (StatusCode::OK, body),
            Err(failure) => (StatusCode::BAD_REQUEST, failure.to_string().into_bytes()),
        };
        let mut response = Response::new(Full::new(Bytes::from(body)));
        *response.status_mut() = status;
        let content_type = header::HeaderValue::from_static("application/x-amz-json-1.1");
        response.headers_mut().insert(header::CONTENT_TYPE, content_type);
        response
    }

    fn encrypt(&self, body: &[u8]) -> Result<Vec<u8>, Failure> {
        let input: EncryptRequest<'_> = serde_json::from_slice(body)?;
        let mut data = STANDARD.decode(input.plaintext)?;
        let mut nonce = [0; NONCE_LEN];
        nonce[..8].copy_from_slice(&self.nonce_counter.fetch_add(1, Ordering::Relaxed).to_le_bytes());
        let unique = Nonce::assume_unique_for_key(nonce);
        self.key.seal_in_place_append_tag(unique, Aad::empty(), &mut data).map_err(|_| "the plaintext is too long")?;
        data.extend_from_slice(&nonce);
        Ok(serde_json::to_vec(&EncryptResponse {
            ciphertext_blob: STANDARD.encode(&data),
            encryption_algorithm: "SYMMETRIC_DEFAULT",
            key_id: format!("arn:aws:kms:us-east-1:000000000000:key/{}", input.key_id),
        })?)
    }
}
