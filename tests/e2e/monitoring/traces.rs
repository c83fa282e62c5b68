//! Tests the trace spans of requests, as an OpenTelemetry collector receives them.

use std::sync::{Arc, Mutex};

use http_body_util::{BodyExt as _, Full};
use hyper::body::{Bytes, Incoming};
use hyper::service::service_fn;
use hyper::{Request, Response};
use hyper_util::rt::TokioIo;
use keyrum_runtime::{World, spawn};
use keyrum_tests::http::RawRequest;
use keyrum_tests::sdk::FIRST_REGION;
use keyrum_tests::{Cluster, ClusterSpec, wait};
use opentelemetry_proto::tonic::collector::trace::v1::ExportTraceServiceRequest;
use opentelemetry_proto::tonic::trace::v1::Span;
use prost::Message as _;

/// A mock OTLP collector that stores the raw body of every export request.
#[derive(Clone, Default)]
struct Collector(Arc<Mutex<Vec<Bytes>>>);

impl Collector {
    /// Starts listening on a loopback port, and returns the collector's URL.
    async fn start(&self) -> String {
        let mut listener = World::real().network.listen("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let collector = self.clone();
        spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let collector = collector.clone();
                let handler = service_fn(move |request: Request<Incoming>| {
                    let collector = collector.clone();
                    async move {
                        assert_eq!(request.uri().path(), "/v1/traces");
                        let body = request.into_body().collect().await.unwrap().to_bytes();
                        collector.0.lock().unwrap().push(body);
                        Ok::<_, !>(Response::new(Full::<Bytes>::default()))
                    }
                });
                let http = hyper::server::conn::http1::Builder::new();
                spawn(http.serve_connection(TokioIo::new(stream), handler));
            }
        });
        url
    }

    fn spans(&self) -> Vec<Span> {
        let bodies = self.0.lock().unwrap().clone().into_iter();
        let requests = bodies.map(|body| ExportTraceServiceRequest::decode(body).unwrap());
        let resources = requests.flat_map(|request| request.resource_spans);
        let scopes = resources.flat_map(|resource| resource.scope_spans);
        scopes.flat_map(|scope| scope.spans).collect()
    }
}

/// Catches a write whose trace lacks a span, also if the leader is another process. Also catches a caller's
/// `traceparent` that is not propagated, and spans that contain caller-supplied data.
#[tokio::test(flavor = "multi_thread")]
async fn a_write_produces_one_span_tree() {
    let collector = Collector::default();
    let url = collector.start().await;
    let mut spec = ClusterSpec::one_region(3);
    spec.envs = [("OTEL_EXPORTER_OTLP_ENDPOINT", &*url), ("OTEL_BSP_SCHEDULE_DELAY", "50")]
        .map(|(name, value)| (name.to_owned(), value.to_owned()))
        .to_vec();
    let cluster = Cluster::up(&spec).await;
    // A Region's first write is preceded by a separate write that confirms the clock, so send that first write before
    // checking any trace.
    let first = RawRequest::kms("CreateKey", "{}");
    assert_eq!(first.send(cluster.endpoint()).await.unwrap().status, 200);
    let caller_text = "words-of-a-caller";
    let caller_span_id = [0xca, 0xfe, 0, 0, 0, 0, 0, 1];
    // Send a write to each node, so that both the leader and the followers receive one. Each write has its own trace
    // ID.
    for (number, node) in (1u8..).zip(&cluster.ready().regions[FIRST_REGION].nodes) {
        let trace = format!("{:032x}", u128::from(number));
        let request = RawRequest::kms("CreateKey", format!("{{\"Description\":\"{caller_text}\"}}"))
            .header("traceparent", &format!("00-{trace}-cafe000000000001-01"))
            .header("tracestate", &format!("x={caller_text}"));
        let response = request.send(&node.api).await.unwrap();
        assert_eq!(response.status, 200, "{response:?}");
        let id = response.json()["KeyMetadata"]["KeyId"].clone();
        let id = id.as_str().unwrap().to_owned();

        let span_names = ["CreateKey", "propose", "replicate", "apply"];
        let spans = wait::until("all spans of the write", wait::LONG, async || {
            let mut in_trace = collector.spans();
            in_trace.retain(|span| span.trace_id == u128::from(number).to_be_bytes());
            let has = |name: &&str| in_trace.iter().any(|span| span.name == *name);
            span_names.iter().all(has).then_some(in_trace)
        })
        .await;
        assert_eq!(spans.len(), span_names.len(), "{spans:#?}");
        let [call, propose, replicate, apply] =
            span_names.map(|name| spans.iter().find(|span| span.name == name).unwrap());
        assert_eq!(call.parent_span_id, caller_span_id);
        assert_eq!(propose.parent_span_id, call.span_id);
        assert_eq!(replicate.parent_span_id, propose.span_id);
        assert_eq!(apply.parent_span_id, propose.span_id);
        for span in [call, propose, replicate, apply] {
            assert!(span.start_time_unix_nano <= span.end_time_unix_nano);
        }
        assert!(replicate.start_time_unix_nano < replicate.end_time_unix_nano);
        // No exported byte reveals the caller's text, the key ID or the account.
        let bodies = collector.0.lock().unwrap().concat();
        for private_text in [caller_text, &id, "000000000000"] {
            let found = bodies.windows(private_text.len()).any(|part| part == private_text.as_bytes());
            assert!(!found, "a span contains {private_text}");
        }
    }
    // If a request goes through the endpoint, the endpoint's span is between the caller's span and the node's.
    let via_endpoint = RawRequest::kms("ListGrants", "{}")
        .header("traceparent", "00-00000000000000000000000000000099-cafe000000000001-01");
    via_endpoint.send(cluster.endpoint()).await.unwrap();
    let [outer, inner] = wait::until("both spans", wait::LONG, async || {
        let mut spans = collector.spans();
        spans.retain(|span| span.trace_id == 0x99_u128.to_be_bytes());
        let find_span = |name| spans.iter().find(|span| span.name == name).cloned();
        Some([find_span("endpoint")?, find_span("ListGrants")?])
    })
    .await;
    assert_eq!(outer.parent_span_id, caller_span_id);
    assert_eq!(inner.parent_span_id, outer.span_id);
    // A request is not traced if the caller's `traceparent` has the sampled flag off.
    let unsampled = RawRequest::kms("ListKeys", "{}")
        .header("traceparent", "00-000000000000000000000000000000ff-cafe000000000001-00");
    unsampled.send(cluster.endpoint()).await.unwrap();
    let without_traceparent = RawRequest::kms("ListAliases", "{}");
    without_traceparent.send(cluster.endpoint()).await.unwrap();
    let spans = wait::until("the span of the request without a traceparent", wait::LONG, async || {
        let spans = collector.spans();
        let has_arrived = spans.iter().any(|span| span.name == "ListAliases");
        has_arrived.then_some(spans)
    })
    .await;
    assert!(spans.iter().all(|span| span.name != "ListKeys"));
    assert!(spans.iter().any(|span| span.name == "read"));
}
