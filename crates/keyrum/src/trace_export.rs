//! Exports request spans to an OpenTelemetry collector, with OTLP over plain HTTP.
//!
//! The standard `OTEL_*` environment variables enable and configure the export. Requests never wait for it.

use std::fmt;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use hyper::{Uri, header};
use keyrum_runtime::{World, enable_spans};
use keyrum_server::http::client;
use keyrum_terminal::output;
use opentelemetry::{KeyValue, global};
use opentelemetry_http::{Bytes, HttpClient, HttpError, Request, Response};
use opentelemetry_otlp::{SpanExporter, WithHttpConfig as _};
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::trace::SdkTracerProvider;
use tokio::time::timeout;

/// The variables that set the collector's URL, in order of precedence: the one for traces only, then the one for all
/// signals.
const ENDPOINT_VARIABLES: [&str; 2] = ["OTEL_EXPORTER_OTLP_TRACES_ENDPOINT", "OTEL_EXPORTER_OTLP_ENDPOINT"];

/// How long the collector may take to respond.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);

/// How long the export of the last spans may delay the exit of the process.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_millis(500);

/// The maximum size of a collector's response.
const RESPONSE_BYTES_MAX: usize = 64 << 10;

/// The running span exporter. Dropping it flushes the remaining spans.
pub(crate) struct TraceExporter(SdkTracerProvider);

impl TraceExporter {
    /// Starts the exporter. Returns `None` if the export is not configured, is disabled or cannot start. `instance`
    /// identifies this process in traces, as `service.instance.id`.
    pub(crate) fn start(world: &World, instance: &str) -> Option<Self> {
        let variable = |name: &str| std::env::var(name).ok().filter(|value| !value.is_empty());
        let endpoint = ENDPOINT_VARIABLES.iter().find_map(|name| variable(name))?;
        let is_set_to = |name, value| variable(name).is_some_and(|set| set.eq_ignore_ascii_case(value));
        if is_set_to("OTEL_SDK_DISABLED", "true") || is_set_to("OTEL_TRACES_EXPORTER", "none") {
            return None;
        }

        let disable = |reason: &str| {
            output::print_stderr(&format!("keyrum: trace export is disabled: {reason}. Requests are not affected"));
            None
        };
        if !endpoint.starts_with("http://") {
            return disable(&format!(
                "{endpoint} does not begin with http://, and Keyrum supports only OTLP over plain HTTP; use a local \
                 collector, such as http://127.0.0.1:4318"
            ));
        }

        let client = Client { world: world.clone(), has_warned: Arc::default() };
        let exporter = match SpanExporter::builder().with_http().with_http_client(client).build() {
            Ok(exporter) => exporter,
            Err(error) => return disable(&error.to_string()),
        };

        let mut resource = Resource::builder()
            .with_attribute(KeyValue::new("service.version", env!("CARGO_PKG_VERSION")))
            .with_attribute(KeyValue::new("service.instance.id", instance.to_owned()));
        let attributes = variable("OTEL_RESOURCE_ATTRIBUTES");
        if variable("OTEL_SERVICE_NAME").is_none()
            && !attributes.is_some_and(|attributes| attributes.contains("service.name="))
        {
            resource = resource.with_service_name("keyrum");
        }

        let provider =
            SdkTracerProvider::builder().with_resource(resource.build()).with_batch_exporter(exporter).build();
        global::set_tracer_provider(provider.clone());
        enable_spans();
        Some(Self(provider))
    }
}

impl Drop for TraceExporter {
    fn drop(&mut self) {
        // Ignore errors, because the collector may already have stopped.
        let _ = self.0.shutdown_with_timeout(SHUTDOWN_TIMEOUT);
    }
}

/// The exporter's HTTP client, which runs its requests on Keyrum's background tasks.
#[derive(Clone)]
struct Client {
    world: World,
    /// Whether the current series of failed exports has already been reported.
    has_warned: Arc<AtomicBool>,
}

impl fmt::Debug for Client {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Client")
    }
}

impl Client {
    /// Sends one request to the collector over a new connection, and returns the response.
    async fn exchange(&self, request: Request<Bytes>) -> Result<Response<Bytes>, HttpError> {
        let (mut parts, body) = request.into_parts();
        let authority = parts.uri.authority().ok_or("the collector's URL has no host")?;
        let host = authority.as_str().to_owned();
        let addr = format!("{}:{}", authority.host(), authority.port_u16().unwrap_or(80));
        let path = parts.uri.path_and_query().map_or("/", |path| path.as_str());
        parts.uri = path.parse::<Uri>()?;
        parts.headers.insert(header::HOST, host.parse()?);
        let stream = self.world.network.connect(&addr).await?;
        client::exchange(stream, Request::from_parts(parts, body), RESPONSE_BYTES_MAX).await
    }

    /// Prints a warning for the first failed export, and for the first failure after each success.
    fn warn_on_failure(&self, collector_url: &Uri, outcome: &Result<Response<Bytes>, HttpError>) {
        let reason = match outcome {
            Ok(response) if response.status().is_success() => {
                self.has_warned.store(false, Ordering::Relaxed);
                return;
            }
            Ok(response) => format!("it returned {}", response.status()),
            Err(error) => error.to_string(),
        };
        if !self.has_warned.swap(true, Ordering::Relaxed) {
            output::print_stderr(&format!(
                "keyrum: dropping traces, because the export to {collector_url} failed ({reason}). Requests are not affected"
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
        // The OpenTelemetry SDK calls this method on its own thread, which has no Tokio runtime for sockets.
        let client = self.clone();
        let sending = self.world.tasks.spawn_background(async move {
            let collector_url = request.uri().clone();
            let result = timeout(RESPONSE_TIMEOUT, client.exchange(request)).await;
            let result = result.unwrap_or_else(|_| Err("the request timed out".into()));
            client.warn_on_failure(&collector_url, &result);
            result
        });
        Box::pin(async move { sending.await? })
    }
}
