//! Tests signatures from real AWS clients and the forwarding of client details, directly and through the proxy.

use std::process::Command;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use http_body_util::Full;
use hyper::body::Bytes;
use hyper::{Request, Response};
use keyrum_consensus::ReadMode;
use keyrum_http_fixtures::signer::{self, TestSigner};
use keyrum_http_fixtures::{Client, world};
use keyrum_runtime::{Blocking, BoxFuture, World};
use keyrum_server::http::{Handler, IncomingRequest, Limits, Options, ProxyToken, RequestFacts, Server, json_response};
use keyrum_server::protocol::fields::Fields;
use keyrum_server::protocol::model::OperationModel;
use keyrum_server::sigv4::{CredentialError, CredentialSource, ResolvedAccessKey, SignatureClaim};
use keyrum_server::sts::CallerIdentity;
use keyrum_server::{AcceptedCredentials, ApiError, Backend};
use keyrum_service::{AssumeRoleInput, AssumeRoleOutput, RequestContext, TemporaryCredentials};
use keyrum_state::Caller;

use crate::{Endpoint, EndpointSettings, LocalRegions, Proxy, ProxyTarget, ProxyTargets, ProxyTimeouts};

const ACCESS_KEY: &str = "AKIADECLARED";
const SECRET: &str = "secret/with+odd=characters";
const TEMPORARY_ACCESS_KEY: &str = "ASIATEMPORARY";
const SESSION_TOKEN: &str = "a+token/of==some length";

/// The node's admin token in these tests.
const ADMIN_TOKEN: &str = "admin";

/// A node that records each request's operation and caller, and returns an empty response.
pub(crate) struct RecordingNode {
    recorded: Mutex<Vec<String>>,
}

impl RecordingNode {
    pub(crate) fn new() -> Arc<Self> {
        Arc::new(Self { recorded: Mutex::default() })
    }

    /// Returns the requests that were recorded since the last call.
    pub(crate) fn take(&self) -> Vec<String> {
        std::mem::take(&mut self.recorded.lock().unwrap())
    }

    /// Returns an endpoint for this node that accepts only declared access keys.
    pub(crate) fn endpoint(self: &Arc<Self>) -> Endpoint {
        let regions = LocalRegions::default();
        let node: Arc<dyn Backend> = self.clone();
        regions.set_backends(vec![("us-east-1".parse().unwrap(), vec![node])]);
        let settings = EndpointSettings {
            default_account: "000000000000".parse().unwrap(),
            consistency: ReadMode::Linearizable,
            weakest_read_mode: ReadMode::Eventual,
            is_test_cluster: true,
            credentials: AcceptedCredentials::Declared,
            client_context: Vec::new(),
        };
        Endpoint::new(regions, settings, None)
    }
}

struct ExampleKeys;

impl CredentialSource for ExampleKeys {
    fn find(&self, access_key: &str, session_token: Option<&str>) -> Result<ResolvedAccessKey, CredentialError> {
        let secret = match (access_key, session_token) {
            (ACCESS_KEY, None) | (TEMPORARY_ACCESS_KEY, Some(SESSION_TOKEN)) => SECRET,
            (signer::ACCESS_KEY, None) => signer::SECRET,
            _ => return Err(CredentialError::Unknown),
        };
        Ok(ResolvedAccessKey {
            secret: Arc::new(secret.as_bytes().to_vec().into()),
            caller: Caller {
                account: "111122223333".parse().unwrap(),
                arn: format!("arn:aws:iam::111122223333:user/{access_key}"),
                conditions: Default::default(),
                grant_tokens: Vec::new(),
                details: Default::default(),
            },
        })
    }
}

impl Backend for RecordingNode {
    fn is_leader(&self) -> bool {
        true
    }

    fn is_running(&self) -> bool {
        true
    }

    fn call<'a>(
        &'a self,
        operation: &'static OperationModel,
        context: &'a RequestContext,
        _: Fields<'a>,
    ) -> BoxFuture<'a, Result<Vec<u8>, ApiError>> {
        let name = context.caller.arn.rsplit('/').next().unwrap();
        let recorded = format!("{} {name}", operation.name);
        self.recorded.lock().unwrap().push(recorded);
        Box::pin(async { Ok(b"{}".to_vec()) })
    }

    fn credentials(&self, _: Option<&keyrum_service::Retry>) -> Box<dyn CredentialSource> {
        Box::new(ExampleKeys)
    }

    fn get_caller_identity<'a>(
        &'a self,
        context: &'a RequestContext,
    ) -> BoxFuture<'a, Result<CallerIdentity, ApiError>> {
        self.recorded.lock().unwrap().push("GetCallerIdentity".to_owned());
        let identity = CallerIdentity {
            account: context.caller.account.to_string(),
            arn: context.caller.arn.clone(),
            user_id: "id".to_owned(),
        };
        Box::pin(std::future::ready(Ok(identity)))
    }

    fn assume_role<'a>(
        &'a self,
        _: &'a RequestContext,
        _: AssumeRoleInput,
    ) -> BoxFuture<'a, Result<AssumeRoleOutput, ApiError>> {
        unreachable!("these tests do not call AssumeRole")
    }

    fn get_session_token<'a>(
        &'a self,
        _: &'a RequestContext,
        _: keyrum_service::GetSessionTokenInput,
    ) -> BoxFuture<'a, Result<TemporaryCredentials, ApiError>> {
        unreachable!("these tests do not call GetSessionToken")
    }
}

/// A node, a proxy in front of it, and their URLs.
struct Fixture {
    node: Arc<RecordingNode>,
    urls: [String; 2],
    _servers: [Server; 2],
}

async fn fixture(world: &World) -> Fixture {
    let node = RecordingNode::new();
    let token = ProxyToken::from_admin_token(ADMIN_TOKEN);
    let options = Options { proxy: Some(token.clone()), ..Options::default() };
    let addr = "127.0.0.1:0";
    let node_server = Server::start(world, addr, node.endpoint(), options).await.unwrap();
    let nodes = ProxyTargets::new(world);
    nodes.set(vec![(
        "us-east-1".parse().unwrap(),
        vec![ProxyTarget {
            id: None,
            addr: node_server.local_addr().to_string(),
            token: Some(token),
            mutual_tls: None,
        }],
    )]);
    let proxy = Proxy::new(nodes, ProxyTimeouts::default(), None);
    let proxy_server = Server::start(world, addr, proxy, Limits::default()).await.unwrap();
    Fixture {
        node,
        urls: [&node_server, &proxy_server].map(|server| format!("http://{}", server.local_addr())),
        _servers: [node_server, proxy_server],
    }
}

/// A Python script that sends requests with boto3 and the AWS CLI, including presigned URLs and unusual characters in
/// bodies and queries.
const SCRIPT: &str = r#"
import os, subprocess, sys, urllib.request
import boto3, botocore.auth, botocore.awsrequest, botocore.credentials
url = sys.argv[1]
ODD = 'é ☃ \U0001f600 " \\ % + & = ~ /'
for key, token in [('AKIADECLARED', None), ('ASIATEMPORARY', 'a+token/of==some length')]:
    secret = 'secret/with+odd=characters'
    session = boto3.Session(key, secret, token, 'us-east-1')
    kms = session.client('kms', endpoint_url=url)
    kms.encrypt(KeyId='k', Plaintext=b'\xff' * 4096, EncryptionContext={ODD: ODD})
    sts = session.client('sts', endpoint_url=url)
    assert sts.get_caller_identity()['Arn'].endswith('user/' + key)
    # A presigned URL, as created by programs that authenticate through STS.
    signed = sts.generate_presigned_url('get_caller_identity', ExpiresIn=60, HttpMethod='GET')
    assert key in urllib.request.urlopen(signed).read().decode()
    # A presigned KMS URL. The signature covers the target, the content type and the empty body.
    signed = kms.generate_presigned_url('list_keys', Params={'Limit': 7}, ExpiresIn=60)
    headers = {'x-amz-target': 'TrentService.ListKeys', 'content-type': 'application/x-amz-json-1.1'}
    def send(url, body, headers=headers):
        request = urllib.request.Request(url, body, headers, method='POST')
        try:
            return urllib.request.urlopen(request).read().decode() or 'nothing'
        except urllib.error.HTTPError as error:
            return error.read().decode()
    # The signature is valid, so the request fails only because its body is not JSON.
    assert 'SerializationException' in send(signed, b''), send(signed, b'')
    for target, body in [(signed, b'{"Limit": 8}'), (signed + '&x=y', b''), (signed.replace('Limit=7', 'Limit=8'), b'')]:
        assert 'InvalidSignatureException' in send(target, body), send(target, body)
    # Odd characters in a query, and headers that are repeated or spaced in odd ways.
    credentials = botocore.credentials.Credentials(key, secret, token)
    for auth in [botocore.auth.SigV4Auth, botocore.auth.SigV4QueryAuth]:
        query = urllib.parse.urlencode({'b': ODD, 'a b': '~-_.', 'A': '', 'é': '%41'}, quote_via=urllib.parse.quote)
        request = botocore.awsrequest.AWSRequest('POST', url + '/?' + query, dict(headers, spaced='  a   b  '), b'{}' if auth is botocore.auth.SigV4Auth else b'')
        auth(credentials, 'kms', 'us-east-1').add_auth(request)
        prepared = request.prepare()
        answer = send(prepared.url, prepared.body or b'', dict(prepared.headers))
        assert answer == '{}' or 'SerializationException' in answer, answer
    env = dict(os.environ, AWS_ACCESS_KEY_ID=key, AWS_SECRET_ACCESS_KEY=secret, AWS_DEFAULT_REGION='us-east-1',
        AWS_ENDPOINT_URL=url, AWS_PAGER='', AWS_CONFIG_FILE='/dev/null', AWS_SHARED_CREDENTIALS_FILE='/dev/null')
    env.pop('AWS_SESSION_TOKEN', None)
    if token:
        env['AWS_SESSION_TOKEN'] = token
    aws = lambda *words: subprocess.run(['aws', *words], env=env, check=True, capture_output=True)
    aws('kms', 'update-key-description', '--key-id', 'k', '--description', ODD)
    assert key in aws('sts', 'get-caller-identity').stdout.decode()
"#;

/// Catches a signature from boto3 or the AWS CLI that is rejected, directly or behind the proxy.
#[tokio::test]
async fn extended_signatures_from_boto3_and_the_cli_are_accepted() {
    if !keyrum_prerequisites::boto3() || !keyrum_prerequisites::aws_cli() {
        return;
    }
    let fixture = fixture(&World::real()).await;
    for url in fixture.urls.clone() {
        let run = move || Command::new("python3").args(["-c", SCRIPT, &url]).output();
        let output = Blocking::Threads.run(run).await.unwrap();
        let stderr = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "{stderr}");
        let recorded = fixture.node.take();
        // For each of the script's two access keys, six requests are executed.
        assert_eq!(recorded.len(), 2 * 6, "{recorded:?}");
    }
}

/// Catches a proxy that changes signed content: hop-by-hop headers, repeated headers, extra spaces, unusual queries, or
/// the HTTP/2 host.
#[tokio::test(start_paused = true)]
async fn signatures_survive_the_proxy() {
    let world = world();
    let fixture = fixture(&world).await;
    let body = r#"{"KeyId":"k"}"#;
    let now_seconds = world.clock.now().0 / 1000;
    for http2 in [false, true] {
        let mut signer = TestSigner::new().signed_at(now_seconds);
        // Sign a request that has all of the unusual content.
        body.clone_into(&mut signer.body);
        signer.query = "b=%C3%A9+x&a=%7e&&c".to_owned();
        signer.set("x-amz-target", "TrentService.DescribeKey");
        signer.headers.push(("repeated", "  two   words ".to_owned()));
        signer.headers.push(("repeated", "b".to_owned()));
        signer.headers.push(("content-length", body.len().to_string()));
        let mut hop_by_hop_headers = vec![("connection", "keep-alive"), ("te", "trailers"), ("expect", "100-continue")];
        if http2 {
            // HTTP/2 forbids the Connection header.
            hop_by_hop_headers.remove(0);
        }
        for (name, value) in hop_by_hop_headers {
            signer.set(name, value);
        }
        signer.signed = signer.headers.iter().map(|(name, _)| *name).collect();
        signer.signed.sort_unstable();
        signer.signed.dedup();
        // Send the request directly to the node, and then through the proxy.
        for url in &fixture.urls {
            let addr = url.strip_prefix("http://").unwrap();
            let mut client = if http2 { Client::http2(&world, addr).await } else { Client::http1(&world, addr).await };
            let authority = "http://kms.us-east-1.amazonaws.com";
            let target = format!("{}/?{}", if http2 { authority } else { "" }, signer.query);
            let mut request = Request::post(target);
            for (name, value) in &signer.headers {
                if !(http2 && *name == "host") {
                    request = request.header(*name, value);
                }
            }
            let request =
                request.header("authorization", signer.authorization()).body(Full::new(Bytes::from(body))).unwrap();
            let response = client.send(request).await;
            assert_eq!(response.status, 200, "http2 {http2}, {url}: {response:?}");
        }
        assert_eq!(fixture.node.take().len(), 2);
    }
}

/// A handler that responds with the request's client details.
struct EchoClientDetails;

impl Handler for EchoClientDetails {
    fn handle(&self, request: IncomingRequest) -> BoxFuture<'_, Response<Full<Bytes>>> {
        Box::pin(async move {
            let claim = SignatureClaim::parse(&request.parts).unwrap();
            let details = RequestFacts::from_request(&request, claim.as_ref().map(SignatureClaim::access_key));
            json_response(format!("{details:?}").into_bytes())
        })
    }
}

/// Catches a node that reports the proxy's details instead of the client's, or that accepts forged ones.
#[tokio::test(start_paused = true)]
async fn client_details_survive_the_proxy_and_cannot_be_forged() {
    let memory_world = world();
    let token = ProxyToken::from_admin_token(ADMIN_TOKEN);
    let options = Options { proxy: Some(token.clone()), ..Options::default() };
    let (node_addr, proxy_addr) = ("127.0.0.1:1", "127.0.0.1:2");
    let _node = Server::start(&memory_world, node_addr, EchoClientDetails, options).await.unwrap();
    let nodes = ProxyTargets::new(&memory_world);
    let target_with_token = |token| ProxyTarget { id: None, addr: node_addr.to_owned(), token, mutual_tls: None };
    let proxy = Proxy::new(nodes.clone(), ProxyTimeouts::default(), None);
    let _proxy = Server::start(&memory_world, proxy_addr, proxy, Limits::default()).await.unwrap();
    let region: keyrum_types::Region = "us-east-1".parse().unwrap();
    let mut client = Client::http1(&memory_world, proxy_addr).await;
    // Returns the details that the node sees. A non-empty argument is sent as a forged `x-keyrum-forwarded` header.
    let mut reported_details = async |forwarded: &str| {
        let mut request = keyrum_http_fixtures::request("ListKeys", Some("AKIA/us-east-1"), "{}");
        let headers = request.headers_mut();
        headers.insert("user-agent", "tester".parse().unwrap());
        if !forwarded.is_empty() {
            headers.insert("x-keyrum-forwarded", forwarded.parse().unwrap());
        }
        let response = client.send(request).await;
        assert_eq!(response.status, 200, "{response:?}");
        response.body
    };
    nodes.set(vec![(region.clone(), vec![target_with_token(Some(token))])]);
    // In-memory connections have no address.
    let details = r#"RequestFacts { access_key_id: Some("AKIA"), source: None, user_agent: Some("tester"), host: Some("kms.example"), tls: None }"#;
    assert_eq!(reported_details("").await, details);
    assert_eq!(reported_details("x 192.0.2.1 TLSv1.3 - -").await, details);
    // The forged header is also ignored if the proxy has no token for the node.
    nodes.set(vec![(region, vec![target_with_token(None)])]);
    assert_eq!(reported_details("x 192.0.2.1 TLSv1.3 - -").await, details);
}

/// Catches a server that reports an address other than that of the client's connection.
#[tokio::test]
async fn addresses_come_from_the_connection() {
    let world = World::real();
    let node = Server::start(&world, "127.0.0.1:0", EchoClientDetails, Limits::default()).await.unwrap();
    let addr = node.local_addr().to_string();
    let mut client = Client::http1(&world, &addr).await;
    let request = keyrum_http_fixtures::request("ListKeys", None, "{}");
    let response = tokio::time::timeout(Duration::from_secs(200), client.send(request)).await.unwrap();
    assert!(response.body.contains("source: Some(127.0.0.1)"), "{}", response.body);
}
