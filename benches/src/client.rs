//! A minimal HTTP/1.1 client for the KMS API. It must be cheap, because it shares the cores with the servers that it
//! measures.
//!
//! Requests are encoded to bytes in advance. They have the same headers as an SDK's, including a dummy signature, which
//! the measured clusters accept because they have `credentials = "any"`. Of a response's head, the client parses only
//! the status, the content length and `connection: close`.

use std::io;
use std::sync::Arc;

use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

use crate::Failure;

/// The default account of requests.
pub(crate) const ACCOUNT: u64 = 0;

/// The default Region of requests.
pub(crate) const REGION: &str = "us-east-1";

trait Stream: AsyncRead + AsyncWrite + Unpin + Send {}

impl<T: AsyncRead + AsyncWrite + Unpin + Send> Stream for T {}

/// The server name to verify, and the client's TLS configuration.
pub(crate) type TlsSettings = (ServerName<'static>, Arc<ClientConfig>);

/// A keep-alive HTTP connection. It reconnects if the server announced that it closes the connection.
pub(crate) struct Connection {
    addr: String,
    tls: Option<TlsSettings>,
    stream: Box<dyn Stream>,
    buffer: Vec<u8>,
    /// Whether the last response had `connection: close`.
    must_reconnect: bool,
}

/// The status and body of a response. The body borrows the connection's buffer.
pub(crate) struct HttpResponse<'a> {
    pub(crate) status: u16,
    pub(crate) body: &'a [u8],
}

impl HttpResponse<'_> {
    /// Fails with the status and body unless the status is 200.
    pub(crate) fn check_ok(&self) -> Result<(), Failure> {
        match self.status {
            200 => Ok(()),
            status => Err(format!("{status} {}", String::from_utf8_lossy(self.body)).into()),
        }
    }
}

impl Connection {
    /// Connects to `HOST:PORT`, which may have the prefix `http://`.
    pub(crate) async fn open(addr: &str) -> Result<Self, Failure> {
        Self::open_with_tls(addr, None).await
    }

    /// Connects like [`Self::open`], over TLS if `tls` is given.
    pub(crate) async fn open_with_tls(addr: &str, tls: Option<TlsSettings>) -> Result<Self, Failure> {
        let addr = addr.trim_prefix("http://");
        let stream = TcpStream::connect(addr).await?;
        stream.set_nodelay(true)?;
        let stream: Box<dyn Stream> = match tls.clone() {
            None => Box::new(stream),
            Some((name, config)) => Box::new(TlsConnector::from(config).connect(name, stream).await?),
        };
        Ok(Self { addr: addr.to_owned(), tls, stream, buffer: vec![0; 8 << 10], must_reconnect: false })
    }

    /// Sends an encoded request and waits for the complete response.
    pub(crate) async fn exchange(&mut self, request: &[u8]) -> Result<HttpResponse<'_>, Failure> {
        if self.must_reconnect {
            *self = Self::open_with_tls(&self.addr, self.tls.take()).await?;
        }
        self.stream.write_all(request).await?;
        self.stream.flush().await?;
        let mut filled = 0;
        let head = loop {
            filled += self.read_more(filled).await?;
            if let Some(head) = ResponseHead::parse(&self.buffer[..filled])? {
                break head;
            }
        };
        while filled < head.head_bytes + head.body_bytes {
            filled += self.read_more(filled).await?;
        }
        self.must_reconnect = head.closes_connection;
        let body = &self.buffer[head.head_bytes..head.head_bytes + head.body_bytes];
        Ok(HttpResponse { status: head.status, body })
    }

    /// Reads into the buffer after its first `filled` bytes, growing it if it is full. Returns the number of bytes
    /// read.
    async fn read_more(&mut self, filled: usize) -> Result<usize, Failure> {
        if filled == self.buffer.len() {
            self.buffer.resize(2 * filled, 0);
        }
        match self.stream.read(&mut self.buffer[filled..]).await? {
            0 => Err(io::Error::from(io::ErrorKind::UnexpectedEof).into()),
            count => Ok(count),
        }
    }
}

/// The parsed status line and headers of a response.
#[derive(Debug, PartialEq)]
struct ResponseHead {
    status: u16,
    head_bytes: usize,
    body_bytes: usize,
    closes_connection: bool,
}

impl ResponseHead {
    /// Parses the head of a response. Returns `None` if `bytes` does not contain the whole head yet.
    fn parse(bytes: &[u8]) -> Result<Option<Self>, Failure> {
        const CONTENT_LENGTH: &[u8] = b"content-length:";
        let Some(end) = bytes.windows(4).position(|four| four == b"\r\n\r\n") else {
            return Ok(None);
        };
        let text = |bytes| std::str::from_utf8(bytes).map_err(Failure::from);
        // The status code follows the nine bytes of "HTTP/1.1 ".
        let status = bytes.get(9..12).ok_or("the response has no HTTP status line")?;
        let (mut body_bytes, mut closes) = (None, false);
        for line in bytes[..end].split(|&byte| byte == b'\n') {
            closes |= line.trim_ascii().eq_ignore_ascii_case(b"connection: close");
            if line.len() > CONTENT_LENGTH.len() && line[..CONTENT_LENGTH.len()].eq_ignore_ascii_case(CONTENT_LENGTH) {
                body_bytes = Some(text(&line[CONTENT_LENGTH.len()..])?.trim().parse()?);
            }
        }
        let body_bytes = body_bytes.ok_or("the response has no content length")?;
        Ok(Some(Self { status: text(status)?.parse()?, head_bytes: end + 4, body_bytes, closes_connection: closes }))
    }
}

/// A KMS API request, before it is encoded.
pub(crate) struct KmsRequest<'a> {
    pub(crate) operation: &'a str,
    pub(crate) account: u64,
    pub(crate) region: &'a str,
    /// The value of the header `x-keyrum-consistency`. With `None`, the cluster's default read mode applies.
    pub(crate) consistency: Option<&'a str>,
    pub(crate) body: &'a str,
}

impl<'a> KmsRequest<'a> {
    /// Creates a request in the default account and Region.
    pub(crate) fn new(operation: &'a str, body: &'a str) -> Self {
        Self { operation, account: ACCOUNT, region: REGION, consistency: None, body }
    }

    /// Encodes the request as HTTP/1.1.
    pub(crate) fn to_bytes(&self) -> Vec<u8> {
        self.in_json("kms", "TrentService")
    }

    /// Encodes the request in Smithy RPC v2 CBOR, with this body in place of its own.
    pub(crate) fn in_cbor(&self, body: &[u8]) -> Vec<u8> {
        let path = format!("/service/TrentService/operation/{}", self.operation);
        let headers = "content-type: application/cbor\r\naccept: application/cbor\r\nsmithy-protocol: rpc-v2-cbor";
        self.encode("kms", &path, (headers, "content-type;host;smithy-protocol;x-amz-date"), body)
    }

    /// Encodes the request for a service with this signing name and target prefix.
    pub(crate) fn in_json(&self, service: &str, target: &str) -> Vec<u8> {
        let headers = format!("content-type: application/x-amz-json-1.1\r\nx-amz-target: {target}.{}", self.operation);
        self.encode(service, "/", (&headers, "content-type;host;x-amz-date;x-amz-target"), self.body.as_bytes())
    }

    fn encode(&self, service: &str, path: &str, (headers, signed_headers): (&str, &str), body: &[u8]) -> Vec<u8> {
        const DUMMY_SIGNATURE: u8 = 7;
        let Self { account, region, .. } = self;
        let consistency = match self.consistency {
            Some(mode) => format!("x-keyrum-consistency: {mode}\r\n"),
            None => String::new(),
        };
        let head = format!(
            "POST {path} HTTP/1.1\r\n\
             host: {service}.{region}.amazonaws.com\r\n\
             user-agent: keyrum-benches\r\n\
             {headers}\r\n\
             x-amz-date: 20260101T000000Z\r\n\
             authorization: AWS4-HMAC-SHA256 Credential={account:012}/20260101/{region}/{service}/aws4_request, \
             SignedHeaders={signed_headers}, Signature={:064x}\r\n\
             {consistency}content-length: {}\r\n\r\n",
            DUMMY_SIGNATURE,
            body.len(),
        );
        [head.as_bytes(), body].concat()
    }
}

/// Sends one request over a new connection, and returns the JSON body of the response.
pub(crate) async fn call_once(addr: &str, request: &KmsRequest<'_>) -> Result<serde_json::Value, Failure> {
    let mut connection = Connection::open(addr).await?;
    let response = connection.exchange(&request.to_bytes()).await?;
    response.check_ok()?;
    Ok(serde_json::from_slice(response.body)?)
}

/// Creates a symmetric key and returns its ID.
pub(crate) async fn create_key(addr: &str) -> Result<String, Failure> {
    let mut connection = Connection::open(addr).await?;
    let response = connection.exchange(&KmsRequest::new("CreateKey", "{}").to_bytes()).await?;
    response.check_ok()?;
    created_key_id(response.body)
}

/// Returns the key ID in the body of a CreateKey response.
pub(crate) fn created_key_id(body: &[u8]) -> Result<String, Failure> {
    let response: serde_json::Value = serde_json::from_slice(body)?;
    let id = response["KeyMetadata"]["KeyId"].as_str();
    Ok(id.ok_or("the CreateKey response has no key ID")?.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Catches a wrong response length, which would make the client misread the next response.
    #[test]
    fn a_response_head_is_parsed_only_when_complete() {
        let response = b"HTTP/1.1 400 Bad Request\r\nContent-Length: 3\r\nx: y\r\n\r\nabc";
        let head =
            ResponseHead { status: 400, head_bytes: response.len() - 3, body_bytes: 3, closes_connection: false };
        assert_eq!(ResponseHead::parse(response).unwrap(), Some(head));
        assert_eq!(ResponseHead::parse(&response[..response.len() - 4]).unwrap(), None);
        let closing = b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\nconnection: Close\r\n\r\n";
        assert!(ResponseHead::parse(closing).unwrap().unwrap().closes_connection);
        assert!(ResponseHead::parse(b"HTTP/1.1 200 OK\r\n\r\n").is_err());
    }
}
