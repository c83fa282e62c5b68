//! Sends spans of calls to a collector, if OpenTelemetry's own environment variables name one: OTLP over plain
//! HTTP. What a call does never waits for that.

use std::fmt;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use hyper::{Uri, header};
use keyrum_control::http;
use keyrum_node::output;
use keyrum_runtime::{World, send_spans};
use opentelemetry::{KeyValue, global};
use opentelemetry_http::{Bytes, HttpClient, HttpError, Request, Response};
use opentelemetry_otlp::{SpanExporter, WithHttpConfig as _};
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::trace::SdkTracerProvider;
use tokio::time::timeout;

/// The variables that name a collector: for spans alone, and for everything.
const ENDPOINTS: [&str; 2] = [
    "OTEL_EXPORTER_OTLP_TRACES_ENDPOINT",
    "OTEL_EXPORTER_OTLP_ENDPOINT",
];

/// How long a collector may take to answer.
const ANSWER_WAIT: Duration = Duration::from_secs(5);

/// How long the last spans may hold up the end of the process.
const LAST_WAIT: Duration = Duration::from_millis(500);

/// What is read of a collector's answer.
const ANSWER_BYTES_MAX: usize = 64 << 10;

/// Spans that are being sent. Dropping it sends what is left.
pub(crate) struct Traces(SdkTracerProvider);

impl Traces {
    /// Begins, if a collector is named. `process` tells this one from others in its traces.
    pub(crate) fn start(world: &World, process: &str) -> Option<Self> {
        let variable = |name: &str| std::env::var(name).ok().filter(|value| !value.is_empty());
        let endpoint = ENDPOINTS.iter().find_map(|name| variable(name))?;
        let is = |name, value| variable(name).is_some_and(|set| set.eq_ignore_ascii_case(value));
        if is("OTEL_SDK_DISABLED", "true") || is("OTEL_TRACES_EXPORTER", "none") {
            return None;
        }
        let no_traces = |why: &str| {
            output::remark(&format!(
                "keyrum: trace export is disabled: {why}. Requests are not affected"
            ));
            None
        };
        if !endpoint.starts_with("http://") {
            return no_traces(&format!(
                "{endpoint} does not begin with http://, and Keyrum supports only OTLP over plain HTTP; use a local \
                 collector, such as http://127.0.0.1:4318"
            ));
        }
        let client = Client {
            world: world.clone(),
            silent: Arc::default(),
        };
        let exporter = SpanExporter::builder().with_http().with_http_client(client);
        let exporter = match exporter.build() {
            Ok(exporter) => exporter,
            Err(error) => return no_traces(&error.to_string()),
        };
        let mut resource = Resource::builder()
            .with_attribute(KeyValue::new("service.version", env!("CARGO_PKG_VERSION")))
            .with_attribute(KeyValue::new("service.instance.id", process.to_owned()));
        let named = variable("OTEL_RESOURCE_ATTRIBUTES");
        if variable("OTEL_SERVICE_NAME").is_none()
            && !named.is_some_and(|named| named.contains("service.name="))
        {
            resource = resource.with_service_name("keyrum");
        }
        let provider = SdkTracerProvider::builder()
            .with_resource(resource.build())
            .with_batch_exporter(exporter)
            .build();
        global::set_tracer_provider(provider.clone());
        send_spans();
        Some(Self(provider))
    }
}

impl Drop for Traces {
    fn drop(&mut self) {
        // Whoever collects them may be gone already.
        let _ = self.0.shutdown_with_timeout(LAST_WAIT);
    }
}

/// Speaks HTTP to a collector, on this program's tasks.
#[derive(Clone)]
struct Client {
    world: World,
    /// Whether it was said that the collector does not take what is sent.
    silent: Arc<AtomicBool>,
}

impl fmt::Debug for Client {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Client")
    }
}

impl Client {
    async fn exchange(&self, request: Request<Bytes>) -> Result<Response<Bytes>, HttpError> {
        let (mut parts, body) = request.into_parts();
        let authority = parts
            .uri
            .authority()
            .ok_or("the collector's URL has no host")?;
        let host = authority.as_str().to_owned();
        let at = format!(
            "{}:{}",
            authority.host(),
            authority.port_u16().unwrap_or(80)
        );
        let path = parts.uri.path_and_query().map_or("/", |path| path.as_str());
        parts.uri = path.parse::<Uri>()?;
        parts.headers.insert(header::HOST, host.parse()?);
        let stream = self.world.network.connect(&at).await?;
        http::exchange(stream, Request::from_parts(parts, body), ANSWER_BYTES_MAX).await
    }

    /// Says it once when a collector does not take spans, and is ready to say it again after it did.
    fn tell(&self, to: &Uri, outcome: &Result<Response<Bytes>, HttpError>) {
        let why = match outcome {
            Ok(answer) if answer.status().is_success() => {
                self.silent.store(false, Ordering::Relaxed);
                return;
            }
            Ok(answer) => format!("it returned {}", answer.status()),
            Err(error) => error.to_string(),
        };
        if !self.silent.swap(true, Ordering::Relaxed) {
            output::remark(&format!(
                "keyrum: dropping traces, because the export to {to} failed ({why}). Requests are not affected"
            ));
        }
    }
}

impl HttpClient for Client {
    fn send_bytes<'c, 'f>(
        &'c self,
        request: Request<Bytes>,
    ) -> Pin<Box<dyn Future<Output = Result<Response<Bytes>, HttpError>> + Send + 'f>>
    where
        'c: 'f,
        Self: 'f,
    {
        // Asked for on a thread of the library's own, where no socket works.
        let client = self.clone();
        let sending = self.world.tasks.spawn_background(async move {
            let to = request.uri().clone();
            let sent = timeout(ANSWER_WAIT, client.exchange(request)).await;
            let sent = sent.unwrap_or_else(|_| Err("the request timed out".into()));
            client.tell(&to, &sent);
            sent
        });
        Box::pin(async move { sending.await? })
    }
}
