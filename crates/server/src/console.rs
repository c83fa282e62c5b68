//! The console: a page that shows the cluster and its keys, and acts on them.
//!
//! It is a few files of plain JavaScript and CSS in this program, under [`PATH`] of the one endpoint. What the
//! page asks for carries a token that only the page has ([`Console::is_the_page`]); which browsers and hosts get
//! that far is for `http::web` to say. A KMS call of the page is a call like any other: signed by whom the person
//! chose, authorized, and recorded.

mod live;
mod minutes;

use std::collections::BTreeMap;
use std::fmt;
use std::net::IpAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, LazyLock, OnceLock};

use http_body_util::Full;
use hyper::body::Bytes;
use hyper::header::{self, HeaderName, HeaderValue};
use hyper::http::request::Parts;
use hyper::{Method, Response, Uri};
use keyrum_runtime::{BoxFuture, World, spawn};
use keyrum_types::hex;
use regex::Regex;
use serde_json::json;

use crate::endpoint::{HookAnswer, hook_answer};
use crate::feed::Feed;
use crate::http::{Incoming, Live, plain_answer};
use crate::metrics::Calls;
use crate::model::Model;
use crate::route::{Route, form_pairs};
use crate::secret::Secret;

use live::Followed;
use minutes::{Looked, Minutes};

/// Where the console is.
pub const PATH: &str = "/_keyrum/console/";

/// Where its page calls the APIs.
const CALLS: &str = "api";

/// What the page asks without anything being done.
const QUESTION: &str = "explain";

/// What the page shows with everything it asks for.
const TOKEN: HeaderName = HeaderName::from_static("x-keyrum-console");

const FETCH_DEST: HeaderName = HeaderName::from_static("sec-fetch-dest");

/// What a person shows with it who may see and steer the whole cluster, where that takes a token.
const OPERATOR: HeaderName = HeaderName::from_static("x-keyrum-operator");

/// Where the page finds the token.
const TOKEN_PLACE: &str = "{{token}}";

/// Where the page finds what it may do: `act` or `look`.
const MAY_PLACE: &str = "{{may}}";

/// Only files of this server, and no code or style in the page itself: text that somebody gave a key can be none.
const POLICY: HeaderValue = HeaderValue::from_static(
    "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; \
     base-uri 'none'; form-action 'none'; frame-ancestors 'none'",
);

const PAGE: &str = include_str!("console/index.html");

/// The colours of everything that Keyrum shows in a browser, on paper and dark.
pub const COLOURS: &str = include_str!("console/colours.css");

/// The page's other files.
const FILES: &[(&str, &str)] = &[
    ("colours.css", COLOURS),
    ("icon.svg", include_str!("console/icon.svg")),
    ("console.css", include_str!("console/console.css")),
    ("main.js", include_str!("console/main.js")),
    ("dom.js", include_str!("console/dom.js")),
    ("server.js", include_str!("console/server.js")),
    ("cluster.js", include_str!("console/cluster.js")),
    ("moments.js", include_str!("console/moments.js")),
    ("keys.js", include_str!("console/keys.js")),
    ("key.js", include_str!("console/key.js")),
    ("history.js", include_str!("console/history.js")),
    ("actions.js", include_str!("console/actions.js")),
    ("material.js", include_str!("console/material.js")),
    ("stores.js", include_str!("console/stores.js")),
    ("families.js", include_str!("console/families.js")),
    ("timeline.js", include_str!("console/timeline.js")),
    ("wizard.js", include_str!("console/wizard.js")),
    ("policy.js", include_str!("console/policy.js")),
    ("calls.js", include_str!("console/calls.js")),
    ("whatif.js", include_str!("console/whatif.js")),
    ("past.js", include_str!("console/past.js")),
];

/// What the page shows and steers beside the APIs.
pub trait Cluster: Send + Sync + 'static {
    /// `GET`: something to show, by its name and what the query says.
    fn show<'a>(
        &'a self,
        what: &'a str,
        asked: BTreeMap<String, String>,
    ) -> BoxFuture<'a, HookAnswer>;

    /// `POST`: something to do, as JSON.
    fn act<'a>(&'a self, what: &'a str, body: &'a [u8]) -> BoxFuture<'a, HookAnswer>;
}

/// Who may use a console, and for what.
#[derive(Default)]
pub struct Access {
    /// Whether other machines may use it.
    pub shared: bool,
    /// The address of its listener. Connections from this machine to that address come from it, not from loopback.
    pub own_address: Option<IpAddr>,
    /// Whether it only shows.
    pub only_shows: bool,
    /// Where the token is, and the token itself, for all that no signature guards: the table of all keys, the log,
    /// the nodes. `None` where every caller may do everything anyway.
    pub operator: Option<(String, String)>,
}

/// The console of an endpoint.
pub struct Console {
    world: World,
    cluster: Arc<dyn Cluster>,
    token: String,
    secret: Secret,
    shared: bool,
    own_address: Option<IpAddr>,
    /// The calls of the endpoint, if they come by here.
    calls: OnceLock<Feed>,
    only_shows: bool,
    operator: Option<(String, Secret)>,
    minutes: Arc<Minutes>,
    /// Whether the cluster is looked at: a node that starts again has another listener, and the same console.
    looks: AtomicBool,
}

impl fmt::Debug for Console {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Console")
    }
}

/// What becomes of a request.
pub(crate) enum Turn {
    /// It is answered.
    Answered(Response<Full<Bytes>>),
    /// It is the page's call of an API.
    Calls,
}

impl Console {
    /// A console of a cluster.
    pub fn new(world: &World, cluster: Arc<dyn Cluster>, access: Access) -> Self {
        let mut bytes = [0; 32];
        world.entropy.fill(&mut bytes);
        let token = hex(&bytes);
        let operator = access.operator;
        Self {
            world: world.clone(),
            cluster,
            secret: Secret::new(&token),
            token,
            shared: access.shared,
            own_address: access.own_address,
            only_shows: access.only_shows,
            operator: operator.map(|(place, token)| (place, Secret::new(&token))),
            calls: OnceLock::new(),
            minutes: Arc::default(),
            looks: AtomicBool::new(false),
        }
    }

    /// Remembers the cluster's last minutes, with the calls that a listener answers, for as long as both are there.
    pub(crate) fn watch(&self, calls: &Arc<Calls>) {
        let kept = Arc::downgrade(&self.minutes);
        let counting = minutes::watch_calls(self.world.clone(), Arc::downgrade(calls), kept);
        spawn(counting);
        if self.looks.swap(true, Ordering::Relaxed) {
            return;
        }
        for looked in [Looked::Cluster, Looked::Faults] {
            let cluster = Arc::downgrade(&self.cluster);
            let kept = Arc::downgrade(&self.minutes);
            spawn(minutes::watch(self.world.clone(), looked, cluster, kept));
        }
    }

    /// The calls that are shown, of an endpoint that has them: then the cluster is not asked.
    pub(crate) fn calls(&self) -> Feed {
        self.calls.get_or_init(|| Feed::new(true)).clone()
    }

    /// Whether a request is for the console: under its path, or of a person who typed the endpoint's address.
    pub(crate) fn is_meant(parts: &Parts) -> bool {
        is_under_path(parts) || is_front_door(parts)
    }

    pub(crate) async fn take(&self, request: &Incoming) -> Turn {
        let parts = &request.parts;
        let here = request.from.is_here()
            || self
                .own_address
                .is_some_and(|own| request.from.is_from(own));
        if !here && !self.shared {
            let words = "The console is for the machine that Keyrum runs on. `--share-console` lets \
                         others use it, too; for a container that is KEYRUM_SHARE_CONSOLE=1.\n";
            return Turn::Answered(text(403, words));
        }
        let Some(name) = parts.uri.path().strip_prefix(PATH) else {
            return Turn::Answered(lead_there());
        };
        if parts.method == Method::GET
            && let Some(file) = self.file(name)
        {
            return Turn::Answered(file);
        }
        if !self.is_the_page(parts) {
            let words =
                "This is for the console's own page, which shows a token. Nothing was done.";
            return Turn::Answered(hook_answer(refusal(403, words)));
        }
        if parts.method == Method::POST && name == CALLS {
            return match self.only_shows && changes(parts) {
                true => Turn::Answered(hook_answer(refusal(403, ONLY_SHOWS))),
                false => Turn::Calls,
            };
        }
        if let Some((place, _)) = self
            .operator
            .as_ref()
            .filter(|own| !is_operator(own, parts))
        {
            let words = format!(
                "This is for whoever runs Keyrum, who shows the token in {place}. Nothing was done."
            );
            return Turn::Answered(hook_answer(refusal(401, &words)));
        }
        let answer = match parts.method {
            Method::GET => self.show(name, asked(parts)).await,
            Method::POST if self.only_shows && name != QUESTION => refusal(403, ONLY_SHOWS),
            Method::POST => self.cluster.act(name, &request.body).await,
            _ => refusal(405, "The console is asked with GET and POST."),
        };
        Turn::Answered(hook_answer(answer))
    }

    /// Goes on telling the page, if it may be told and this is something to follow.
    pub(crate) async fn follow(self: &Arc<Self>, request: &Incoming) -> Option<Live> {
        let name = request.parts.uri.path().strip_prefix(PATH)?;
        let followed = Followed::named(name).filter(|_| request.parts.method == Method::GET)?;
        match self.take(request).await {
            Turn::Answered(answer) if answer.status().is_success() => {
                Some(followed.tell(self.clone(), asked(&request.parts)))
            }
            _ => None,
        }
    }

    async fn show(&self, name: &str, asked: BTreeMap<String, String>) -> HookAnswer {
        match (name, self.calls.get()) {
            ("minutes", _) => self.minutes(&asked),
            ("operations", _) => HookAnswer {
                status: 200,
                json: json!({ "operations": operations() }).to_string(),
            },
            ("calls", Some(calls)) => match calls.page(asked, self.world.clock.now()) {
                Ok(page) => HookAnswer {
                    status: 200,
                    json: page.to_string(),
                },
                Err(error) => refusal(400, &error),
            },
            _ => self.cluster.show(name, asked).await,
        }
    }

    fn minutes(&self, query: &BTreeMap<String, String>) -> HookAnswer {
        let since = query.get("since").map_or(Ok(0), |since| since.parse());
        match since {
            Ok(since) => HookAnswer {
                status: 200,
                json: self.minutes.tell(since, &*self.world.clock).to_string(),
            },
            Err(_) => refusal(400, "since is milliseconds since 1970."),
        }
    }

    fn is_the_page(&self, parts: &Parts) -> bool {
        let shown = parts.headers.get(TOKEN);
        shown.is_some_and(|shown| self.secret.is(shown.as_bytes()))
    }

    fn file(&self, name: &str) -> Option<Response<Full<Bytes>>> {
        let body = match name {
            "" => {
                let may = if self.only_shows { "look" } else { "act" };
                PAGE.replace(TOKEN_PLACE, &self.token)
                    .replace(MAY_PLACE, may)
            }
            name => lean(FILES.iter().find(|(known, _)| *known == name)?.1),
        };
        let kind = match name.rsplit_once('.') {
            Some((_, "js")) => "text/javascript; charset=utf-8",
            Some((_, "css")) => "text/css; charset=utf-8",
            Some((_, "svg")) => "image/svg+xml",
            _ => "text/html; charset=utf-8",
        };
        let mut answer = plain_answer(200, HeaderValue::from_static(kind), body.into_bytes());
        let headers = answer.headers_mut();
        headers.insert(header::CONTENT_SECURITY_POLICY, POLICY);
        headers.insert(
            header::X_CONTENT_TYPE_OPTIONS,
            HeaderValue::from_static("nosniff"),
        );
        headers.insert(
            header::REFERRER_POLICY,
            HeaderValue::from_static("no-referrer"),
        );
        for policy in ["cross-origin-opener-policy", "cross-origin-resource-policy"] {
            headers.insert(policy, HeaderValue::from_static("same-origin"));
        }
        Some(answer)
    }
}

fn asked(parts: &Parts) -> BTreeMap<String, String> {
    form_pairs(parts.uri.query().unwrap_or_default()).collect()
}

/// A file without what is for its readers alone: indents and comments, which hold the types.
fn lean(text: &str) -> String {
    static COMMENTS: LazyLock<Regex> =
        LazyLock::new(|| Regex::new(r"(?s)/\*\*.*?\*/ ?").expect("a constant that a test uses"));
    let text = COMMENTS.replace_all(text, "");
    let lines = text.lines().map(str::trim);
    let lines = lines.filter(|line| !line.is_empty() && !line.starts_with("//"));
    lines.collect::<Vec<_>>().join("\n")
}

/// The names of all that can be asked of KMS.
fn operations() -> Vec<&'static str> {
    let operations = Model::get().operations().iter();
    let mut names: Vec<_> = operations.map(|operation| operation.name).collect();
    names.sort_unstable();
    names
}

const ONLY_SHOWS: &str =
    "This console only shows: nothing was done. `--console-acts` lets it do things, too.";

/// Whether a call could change something.
fn changes(parts: &Parts) -> bool {
    matches!(Route::of_call(parts), Ok(Route::Kms(operation)) if !operation.reads)
}

fn is_operator((_, secret): &(String, Secret), parts: &Parts) -> bool {
    let shown = parts.headers.get(OPERATOR);
    shown.is_some_and(|shown| secret.is(shown.as_bytes()))
}

/// Whether a browser asks for a page to show. No program says so.
pub(crate) fn wants_page(parts: &Parts) -> bool {
    let dest = parts.headers.get(FETCH_DEST);
    parts.method == Method::GET && dest.is_some_and(|dest| dest == "document")
}

/// Whether a browser opens the endpoint's address, where programs call the APIs.
pub(crate) fn is_front_door(parts: &Parts) -> bool {
    parts.uri.path() == "/" && parts.uri.query().is_none() && wants_page(parts)
}

/// Also without the slash at the end, as people type it.
pub(crate) fn is_under_path(parts: &Parts) -> bool {
    let path = parts.uri.path();
    path.starts_with(PATH) || Some(path) == PATH.strip_suffix('/')
}

/// Makes the page's call of an API one that a node takes, which has no console: signatures hold for the path `/`.
pub(crate) fn lead_to_apis(parts: &mut Parts) {
    parts.uri = Uri::from_static("/");
    parts.headers.remove(TOKEN);
}

fn lead_there() -> Response<Full<Bytes>> {
    let mut answer = text(303, "");
    let place = HeaderValue::from_static(PATH);
    answer.headers_mut().insert(header::LOCATION, place);
    answer
}

fn text(status: u16, words: &str) -> Response<Full<Bytes>> {
    let kind = HeaderValue::from_static("text/plain; charset=utf-8");
    plain_answer(status, kind, words.as_bytes().to_vec())
}

fn refusal(status: u16, words: &str) -> HookAnswer {
    HookAnswer {
        status,
        json: json!({ "error": words }).to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Catches a page that grows, and a file that loses more than comments.
    #[test]
    fn the_page_is_small() {
        let files = FILES.iter().map(|(_, text)| lean(text).len());
        let all = files.sum::<usize>() + PAGE.len();
        assert!(all < 150_000, "{all} bytes");
        let text = "/** @param {string} a */\nconst f = (/** @type {any} */ a) => {\n  // Why.\n  g('b://c'); };\n";
        assert_eq!(lean(text), "const f = (a) => {\ng('b://c'); };");
    }
}
