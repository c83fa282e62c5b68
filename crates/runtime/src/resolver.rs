//! Looks up host names, so that a slow name server fails no connection.
//!
//! While the first of two name servers is silent, every lookup succeeds, but only after 5 s. That exceeds most timeouts
//! for a connection. A lookup therefore runs on its own thread, where it outlives a caller that gives up, and the process
//! remembers its answer. Later callers start a new lookup too, but use the previous answer if the new one is slow.
//!
//! Trade-off: while lookups are slow, a changed address takes effect one lookup late.

use std::collections::BTreeMap;
use std::io;
use std::net::{SocketAddr, ToSocketAddrs};
use std::sync::{Arc, LazyLock, Mutex};
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

use crate::lock::lock;

/// How long a lookup may take before its callers use the previous answer.
const SLOW_LOOKUP: Duration = Duration::from_millis(250);

/// A lookup that fails after this long has timed out, and so says nothing about the name. The system's resolver waits
/// at least this long for a name server.
const TIMED_OUT: Duration = Duration::from_secs(1);

/// The most names that are remembered. Requests can choose names, as those of XKS proxies.
const NAMES_MAX: usize = 1024;

/// The resolver of this process, which uses the system's.
pub(crate) static SYSTEM: LazyLock<Arc<Resolver>> =
    LazyLock::new(|| Resolver::new(|host| Ok((host, 0).to_socket_addrs()?.collect())));

/// A host's addresses, each with port 0, or the reason why it has none.
type Answer = Result<Vec<SocketAddr>, String>;

/// Looks up a host name. Blocks.
type LookUp = Box<dyn Fn(&str) -> io::Result<Vec<SocketAddr>> + Send + Sync>;

/// Runs at most one lookup for each name, and remembers the answers.
pub(crate) struct Resolver {
    look_up: LookUp,
    names: Mutex<BTreeMap<String, Name>>,
}

#[derive(Default)]
struct Name {
    previous: Option<Answer>,
    running: Option<Lookup>,
}

/// A lookup in progress.
#[derive(Clone)]
struct Lookup {
    started: Instant,
    answer: watch::Receiver<Option<Answer>>,
}

impl Resolver {
    fn new(look_up: impl Fn(&str) -> io::Result<Vec<SocketAddr>> + Send + Sync + 'static) -> Arc<Self> {
        Arc::new(Self { look_up: Box::new(look_up), names: Mutex::default() })
    }

    /// Returns the socket addresses of `HOST:PORT`.
    pub(crate) async fn resolve(self: &Arc<Self>, addr: &str) -> io::Result<Vec<SocketAddr>> {
        if let Ok(literal) = addr.parse() {
            return Ok(vec![literal]);
        }
        let (host, port) = split(addr).ok_or_else(|| io::Error::other("the address is not of the form HOST:PORT"))?;

        let (previous, mut lookup) = self.join_or_start(host)?;
        let slow_at = lookup.started + SLOW_LOOKUP;
        let finished = async {
            let answer = lookup.answer.wait_for(Option::is_some).await;
            answer.ok().and_then(|answer| answer.clone()).unwrap_or_else(|| Err("the lookup was aborted".to_owned()))
        };
        let answer = match previous {
            Some(previous) => timeout_at(slow_at, finished).await.unwrap_or(previous),
            None => finished.await,
        };

        let mut addresses = answer.map_err(io::Error::other)?;
        for address in &mut addresses {
            address.set_port(port);
        }
        Ok(addresses)
    }

    /// Waits until there is an answer for the host of `HOST:PORT`, so that `resolve` need not wait long.
    pub(crate) async fn prepare(self: &Arc<Self>, addr: &str) {
        let has_answer = |(host, _)| lock(&self.names).get(host).is_some_and(|name: &Name| name.previous.is_some());
        if !split(addr).is_some_and(has_answer) {
            // `resolve` returns the error again when the caller connects.
            let _ = self.resolve(addr).await;
        }
    }

    /// Returns the previous answer for a host, and its running lookup, which is started if necessary.
    fn join_or_start(self: &Arc<Self>, host: &str) -> io::Result<(Option<Answer>, Lookup)> {
        let mut names = lock(&self.names);
        if names.len() >= NAMES_MAX && !names.contains_key(host) {
            names.retain(|_, name| name.running.is_some());
        }
        let name = names.entry(host.to_owned()).or_default();
        if let Some(running) = &name.running {
            return Ok((name.previous.clone(), running.clone()));
        }

        // This is not one of tokio's blocking threads, because a runtime waits for those when the process exits.
        let (sender, answer) = watch::channel(None);
        let (resolver, host, started) = (self.clone(), host.to_owned(), Instant::now());
        let thread = std::thread::Builder::new().name("keyrum-lookup".to_owned());
        thread.spawn(move || drop(sender.send_replace(Some(resolver.run_lookup(&host, started)))))?;

        let lookup = name.running.insert(Lookup { started, answer }).clone();
        Ok((name.previous.clone(), lookup))
    }

    /// Looks up a host, and remembers the answer. Blocks.
    fn run_lookup(&self, host: &str, started: Instant) -> Answer {
        let answer = (self.look_up)(host).map_err(|error| error.to_string());

        let mut names = lock(&self.names);
        let name = names.entry(host.to_owned()).or_default();
        name.running = None;
        name.previous = match &answer {
            Ok(_) => Some(answer.clone()),
            // Known addresses remain the best guess. Without any, callers need not wait for the same timeout again.
            Err(_) if started.elapsed() >= TIMED_OUT => name.previous.take().or_else(|| Some(answer.clone())),
            // The name no longer exists, and another host may have its addresses.
            Err(_) => None,
        };
        answer
    }
}

/// Splits `HOST:PORT`.
fn split(addr: &str) -> Option<(&str, u16)> {
    let (host, port) = addr.rsplit_once(':')?;
    Some((host, port.parse().ok()?))
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use tokio::time::{sleep, timeout};

    use super::*;

    /// Returns a resolver whose lookups each wait for a message: the host's IP address, or `None` for a failure.
    fn scripted() -> (Arc<Resolver>, mpsc::Sender<Option<&'static str>>) {
        let (answers, received) = mpsc::channel::<Option<&str>>();
        let received = Mutex::new(received);
        let resolver = Resolver::new(move |_| {
            let ip = lock(&received).recv().ok().flatten().ok_or_else(|| io::Error::other("no such name"))?;
            Ok(vec![SocketAddr::new(ip.parse().unwrap(), 0)])
        });
        (resolver, answers)
    }

    async fn resolve(resolver: &Arc<Resolver>, addr: &str) -> String {
        resolver.resolve(addr).await.map_or_else(|error| error.to_string(), |found| found[0].to_string())
    }

    async fn wait_until_idle(resolver: &Resolver) {
        while lock(&resolver.names)["host"].running.is_some() {
            sleep(Duration::from_millis(1)).await;
        }
    }

    /// Catches a lookup that starts over whenever its caller times out, so that no connection ever opens. Also catches an
    /// address that is kept after it has changed or has ceased to exist.
    #[tokio::test(start_paused = true)]
    async fn a_slow_lookup_serves_later_callers() {
        // A lookup's thread reads the real clock. With the paused clock far ahead, no lookup counts as timed out.
        sleep(Duration::from_secs(86_400)).await;

        let (resolver, answers) = scripted();
        for _ in 0..3 {
            assert!(timeout(Duration::from_millis(1), resolver.resolve("host:1")).await.is_err());
        }
        answers.send(Some("192.0.2.1")).unwrap();
        resolver.prepare("host:1").await;
        assert_eq!(resolve(&resolver, "host:2").await, "192.0.2.1:2");

        answers.send(Some("192.0.2.2")).unwrap();
        wait_until_idle(&resolver).await;
        assert_eq!(resolve(&resolver, "host:2").await, "192.0.2.2:2");
        answers.send(None).unwrap();
        wait_until_idle(&resolver).await;

        answers.send(None).unwrap();
        assert_eq!(resolve(&resolver, "host:2").await, "no such name");
        assert_eq!(resolve(&resolver, "[::1]:3").await, "[::1]:3");
    }

    /// Catches known addresses that are forgotten because no name server responds.
    #[tokio::test(start_paused = true)]
    async fn addresses_outlive_a_lookup_that_times_out() {
        let (resolver, answers) = scripted();
        answers.send(Some("192.0.2.1")).unwrap();
        resolver.prepare("host:1").await;

        answers.send(None).unwrap();
        assert!(resolver.run_lookup("host", Instant::now() - TIMED_OUT).is_err());
        assert_eq!(resolve(&resolver, "host:1").await, "192.0.2.1:1");
    }
}
