//! Sends `POST /_keyrum/reset` over a plain socket, to avoid a dependency on an HTTP client.

use std::io::{self, Read as _, Write as _};
use std::net::TcpStream;
use std::thread::sleep;
use std::time::Instant;

use crate::{Error, LOOK_EVERY};

/// Resets the cluster, and retries until `deadline` while another reset is in progress.
pub(crate) fn reset(endpoint: &str, deadline: Instant) -> Result<(), Error> {
    let addr = endpoint.strip_prefix("http://").ok_or_else(|| {
        Error(format!(
            "cannot reset {endpoint}, because reset() does not support HTTPS: start the cluster without --tls-cert"
        ))
    })?;
    loop {
        let answer = post(addr).map_err(|error| Error(format!("{endpoint}: {error}")))?;
        let status = answer.split(' ').nth(1);
        if status == Some("200") {
            return Ok(());
        }
        if status != Some("409") || Instant::now() > deadline {
            let body = answer.split("\r\n\r\n").nth(1).unwrap_or(&answer);
            return Err(Error(format!(
                "failed to reset the cluster: {}",
                body.trim()
            )));
        }
        sleep(LOOK_EVERY);
    }
}

fn post(addr: &str) -> io::Result<String> {
    let mut stream = TcpStream::connect(addr)?;
    let head = "POST /_keyrum/reset HTTP/1.1\r\nContent-Length: 0\r\nConnection: close\r\nHost: ";
    write!(stream, "{head}{addr}\r\n\r\n")?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer)?;
    Ok(answer)
}
