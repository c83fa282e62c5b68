//! Tests the requests that a browser sends on behalf of a web page.

use http_body_util::Full;
use hyper::body::Bytes;
use hyper::header::{HeaderMap, HeaderValue};
use hyper::{Request, Response};
use keyrum_http_fixtures::{Client, TestResponse, world};
use keyrum_runtime::{BoxFuture, World};

use super::{Handler, IncomingRequest, Options, Server, WebOrigin, build_response};

const ADDR: &str = "127.0.0.1:4599";
const ALLOWED_ORIGIN: &str = "http://localhost:3000";

/// A handler that responds with the request's path.
struct EchoPath;

impl Handler for EchoPath {
    fn handle(&self, request: IncomingRequest) -> BoxFuture<'_, Response<Full<Bytes>>> {
        Box::pin(async move {
            let path = request.parts.uri.path().as_bytes().to_vec();
            build_response(200, HeaderValue::from_static("text/plain"), path)
        })
    }
}

/// The routes that a test server has.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Routes {
    All,
    OperatorsOnly,
}

async fn start_server(world: &World, routes: Routes) -> Server {
    let options = Options {
        origins: vec![ALLOWED_ORIGIN.parse().unwrap()],
        for_operators: routes == Routes::OperatorsOnly,
        ..Options::default()
    };
    Server::start(world, ADDR, EchoPath, options).await.unwrap()
}

async fn send(world: &World, method: &str, path: &str, headers: &[(&str, &str)]) -> TestResponse {
    let mut request = Request::builder().method(method).uri(path);
    if !headers.iter().any(|(name, _)| *name == "host") {
        request = request.header("host", "localhost:4599");
    }
    for (name, value) in headers {
        request = request.header(*name, value.as_bytes());
    }
    let request = request.body(Full::new(Bytes::from("body"))).unwrap();
    Client::http1(world, ADDR).await.send(request).await
}

/// Catches a web page that can reset the cluster or use its keys from a developer's browser, including through DNS
/// rebinding. Also catches an SDK or tool that is rejected because of the host name that it uses.
#[tokio::test(start_paused = true)]
async fn foreign_pages_are_rejected_and_sdks_are_accepted() {
    let world = world();
    let _server = start_server(&world, Routes::All).await;
    let evil = "http://evil.example:4599";
    for (path, headers, status) in [
        // The KMS API checks the origin, but accepts any host name.
        ("/", &[("origin", evil)][..], 403),
        ("/", &[("origin", evil), ("host", "evil.example:4599")], 403),
        ("/", &[("origin", "null")], 403),
        ("/", &[("origin", ALLOWED_ORIGIN), ("origin", evil)], 403),
        ("/", &[("sec-fetch-site", "cross-site")], 403),
        ("/", &[("origin", ALLOWED_ORIGIN), ("sec-fetch-site", "cross-site")], 200),
        ("/", &[("sec-fetch-site", "none")], 200),
        // Node's `fetch` sends this header.
        ("/", &[("sec-fetch-mode", "cors")], 200),
        ("/", &[("host", "kms.us-east-1.amazonaws.com")], 200),
        ("/", &[("host", "kms.example.com:4599")], 200),
        // The routes for operators reject every page, and every host name that an attacker could register.
        ("/_keyrum/reset", &[], 200),
        ("/_keyrum/reset", &[("host", "keyrum:4599")], 200),
        ("/_keyrum/reset", &[("host", "evil.example:4599")], 403),
        ("/_keyrum/reset", &[("origin", evil)], 403),
        ("/_localstack/state/reset", &[("origin", evil)], 403),
        ("/_localstack/state/reset", &[("host", "localhost.localstack.cloud:4566")], 200),
        ("/_localstack/state/reset", &[("host", "evil.localstack.cloud:4566")], 403),
        // A script that waits for startup may use any name for this host.
        ("/_localstack/info", &[("host", "ci.example.com")], 200),
        ("/_keyrum/reset", &[("origin", ALLOWED_ORIGIN)], 403),
        ("/_keyrum/reset", &[("origin", "http://localhost:4599")], 403),
        ("/_keyrum/reset", &[("sec-fetch-site", "same-origin")], 403),
        ("/_keyrum/health", &[("sec-fetch-site", "none")], 200),
        // The console accepts only its own page.
        ("/_keyrum/console/api", &[("origin", "http://localhost:4599")], 200),
        ("/_keyrum/console/api", &[("origin", ALLOWED_ORIGIN)], 403),
        ("/_keyrum/console/api", &[("origin", evil), ("host", "evil.example:4599")], 403),
        ("/_keyrum/console/api", &[("sec-fetch-site", "cross-site")], 403),
    ] {
        let response = send(&world, "POST", path, headers).await;
        assert_eq!(response.status, status, "{path} {headers:?}: {}", response.body);
        let says_not_executed = response.body.contains("Nothing was done");
        assert_eq!(says_not_executed, status == 403, "{}", response.body);
        let allowed_origin = response.header("access-control-allow-origin");
        let is_allowed_page = status == 200 && headers.contains(&("origin", ALLOWED_ORIGIN));
        assert_eq!(allowed_origin, if is_allowed_page { ALLOWED_ORIGIN } else { "" }, "{path} {headers:?}");
    }
}

/// Catches an image at a public host name that runs an IAM or STS action, also with a made-up signature. Also catches a
/// presigned read or a POST that is rejected because of its host name, and a rejected image of an allowed page.
#[tokio::test(start_paused = true)]
async fn an_image_cannot_run_an_action() {
    let world = world();
    let _server = start_server(&world, Routes::All).await;
    let presigned = |service: &str, action: &str| {
        format!(
            "/?Action={action}&X-Amz-Algorithm=AWS4-HMAC-SHA256&X-Amz-Date=20260101T000000Z&X-Amz-Expires=60&\
             X-Amz-Credential=a%2F20260101%2Fus-east-1%2F{service}%2Faws4_request&X-Amz-SignedHeaders=host&\
             X-Amz-Signature=0"
        )
    };
    let create_user = "/?Action=CreateUser&UserName=page&Version=2010-05-08";
    let public = &[("host", "local.page.example")][..];
    let image_of = |page| [("sec-fetch-site", "same-site"), ("referer", page)];
    for (method, path, headers, status) in [
        ("GET", create_user, public, 403),
        ("HEAD", create_user, public, 403),
        ("GET", &format!("{create_user}&X-Amz-Credential=x"), public, 403),
        ("GET", "/?%41ction=AssumeRole", public, 403),
        ("GET", "/_keyrum/role/app/?Action=AssumeRole", public, 403),
        ("GET", &presigned("iam", "CreateUser"), public, 403),
        ("GET", &presigned("iam", "CreateLoginProfile"), public, 403),
        ("GET", &presigned("iam", "ListUsers"), public, 200),
        ("GET", &presigned("sts", "GetCallerIdentity"), public, 200),
        ("POST", create_user, public, 200),
        ("GET", create_user, &[], 200),
        ("GET", "/bucket/image", &image_of("http://localhost:3000/"), 200),
        ("GET", "/bucket/image", &image_of("http://localhost:30001/"), 403),
    ] {
        let response = send(&world, method, path, headers).await;
        assert_eq!(response.status, status, "{method} {path} {headers:?}: {}", response.body);
    }
}

/// Catches an admin API that a page can reach.
#[tokio::test(start_paused = true)]
async fn an_operator_listener_rejects_all_pages() {
    let world = world();
    let _server = start_server(&world, Routes::OperatorsOnly).await;
    for (headers, status) in
        [(&[("host", ADDR)][..], 200), (&[("origin", ALLOWED_ORIGIN)], 403), (&[("host", "evil.example")], 403)]
    {
        let response = send(&world, "GET", "/status", headers).await;
        assert_eq!(response.status, status, "{headers:?}");
    }
}

/// Catches an allowed web application that its browser blocks because CORS headers are missing.
#[tokio::test(start_paused = true)]
async fn allowed_origins_get_cors_headers() {
    let world = world();
    let _server = start_server(&world, Routes::All).await;
    let requested = "authorization,content-type,x-amz-date,x-amz-target";
    let preflight_headers = |origin| {
        [
            ("origin", origin),
            ("access-control-request-method", "POST"),
            ("access-control-request-headers", requested),
            ("access-control-request-private-network", "true"),
        ]
    };
    let response = send(&world, "OPTIONS", "/", &preflight_headers(ALLOWED_ORIGIN)).await;
    assert_eq!((response.status, &*response.body), (204, ""));
    for (name, value) in [
        ("access-control-allow-origin", ALLOWED_ORIGIN),
        ("access-control-allow-methods", "GET, POST"),
        ("access-control-allow-headers", requested),
        ("access-control-allow-private-network", "true"),
        ("vary", "Origin"),
    ] {
        assert_eq!(response.header(name), value, "{name}");
    }
    let response = send(&world, "POST", "/", &[("origin", ALLOWED_ORIGIN)]).await;
    let exposed = response.header("access-control-expose-headers");
    for name in ["x-amzn-RequestId", "Date", "x-keyrum-outcome", "smithy-protocol"] {
        assert!(exposed.contains(name), "{exposed}");
    }
    // The preflight fails for another origin, and for a route for operators.
    for (path, origin) in [("/", "http://localhost:3001"), ("/_keyrum/reset", ALLOWED_ORIGIN)] {
        let response = send(&world, "OPTIONS", path, &preflight_headers(origin)).await;
        assert_eq!(response.status, 403, "{path}");
        assert_eq!(response.header("access-control-allow-origin"), "");
    }
}

/// Catches an origin that is normalized incorrectly, and an accepted origin that would match every page.
#[test]
fn origins_are_normalized_like_a_browser() {
    let normalize = |text: &str| text.parse::<WebOrigin>().map(|origin| origin.0);
    for (text, origin) in [
        (ALLOWED_ORIGIN, ALLOWED_ORIGIN),
        ("http://localhost:3000/", ALLOWED_ORIGIN),
        ("HTTPS://App.Example:443", "https://app.example"),
        ("http://[::1]:80", "http://[::1]"),
        ("chrome-extension://abcdef", "chrome-extension://abcdef"),
    ] {
        assert_eq!(normalize(text).unwrap(), origin);
    }
    for invalid in [
        "",
        "*",
        "null",
        "localhost:3000",
        "http://*",
        "http://a@b",
        "http://a/b",
        "http://a?b",
        "http://",
        "file:///x",
    ] {
        let message = normalize(invalid).unwrap_err().to_string();
        assert!(message.contains("such as http://localhost:3000"), "{message}");
    }
}

/// Catches a trusted host name that an attacker could register, and an untrusted one that containers or tests use.
#[test]
fn only_unregistrable_hosts_are_trusted() {
    let is_untrusted = |host: &str| {
        let mut parts = Request::new(()).into_parts().0;
        parts.headers = HeaderMap::from_iter([(hyper::header::HOST, host.parse().unwrap())]);
        super::browser::untrusted_host(&parts).is_some()
    };
    for trusted in [
        "localhost",
        "localhost:4599",
        "LOCALHOST.",
        "127.0.0.1:4599",
        "[::1]:4599",
        "192.0.2.7",
        "[::ffff:127.0.0.1]",
        "127.1",
        "keyrum:4599",
        "my_kms",
        "kms.localhost:4599",
        "host.docker.internal",
        "keyrum.default.svc.cluster.local",
        "",
    ] {
        assert!(!is_untrusted(trusted), "{trusted}");
    }
    for other in [
        "evil.example",
        "127.0.0.1.evil.example",
        "localhost.evil.example:4599",
        "evillocalhost.com",
        "kms.us-east-1.amazonaws.com",
        "a b",
    ] {
        assert!(is_untrusted(other), "{other}");
    }
}
