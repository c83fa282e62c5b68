//! Creates the OpenTelemetry spans that show where a request's time goes.
//!
//! The `keyrum` crate sets up the exporter. Without one, a span costs only one flag check. The KMS endpoint sets a
//! context for each request, which links spans to that request. A follower includes its span context when it forwards a
//! write, and the leader records the time spent on replicating and applying the entry.
//!
//! The names and attributes of spans never contain client input. From a client's `traceparent`, only the IDs and flags
//! are used.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::SystemTime;

use opentelemetry::trace::{
    FutureExt as _, SpanBuilder, SpanContext, SpanId, SpanKind, Status, TraceContextExt as _, TraceFlags, TraceId,
    TraceState,
};
use opentelemetry::{Context, KeyValue, global};
use tokio::time::Instant;

use crate::BoxFuture;

/// The instrumentation scope that collectors show for Keyrum's spans.
const SCOPE: &str = "keyrum";

static ENABLED: AtomicBool = AtomicBool::new(false);

/// Enables spans from now on. The global tracer provider must already be set.
pub fn enable_spans() {
    ENABLED.store(true, Ordering::Release);
}

fn are_enabled() -> bool {
    ENABLED.load(Ordering::Relaxed)
}

/// Returns the current time if spans are enabled, for use with [`Span::record_child`].
pub fn span_time() -> Option<Instant> {
    are_enabled().then(Instant::now)
}

/// A timed part of a request, which ends when it is dropped. An empty span records nothing, and is used when tracing is
/// off.
#[derive(Default)]
pub struct Span(Option<Context>);

impl Span {
    /// Starts the span of a whole request. It is a child of the client's span if `traceparent` returns a valid header.
    pub fn for_request(name: &'static str, traceparent: impl FnOnce() -> Option<String>) -> Self {
        if !are_enabled() {
            return Self::default();
        }
        let parent = traceparent().and_then(|text| parse_traceparent(&text));
        let parent = parent.map_or_else(Context::new, |caller| Context::new().with_remote_span_context(caller));
        let span = SpanBuilder::from_name(name).with_kind(SpanKind::Server);
        Self::start(span, &parent)
    }

    /// Starts a child of the current task's span. Returns an empty span if the task has none.
    pub fn begin(name: &'static str) -> Self {
        if !are_enabled() {
            return Self::default();
        }
        let parent = Context::current();
        if parent.has_active_span() { Self::start(SpanBuilder::from_name(name), &parent) } else { Self::default() }
    }

    /// Returns a handle on another node's span, so that this node can record children of it.
    pub fn from_peer(traceparent: &str) -> Self {
        let remote_context = if are_enabled() { parse_traceparent(traceparent) } else { None };
        Self(remote_context.map(|remote_context| Context::new().with_remote_span_context(remote_context)))
    }

    fn start(span: SpanBuilder, parent: &Context) -> Self {
        let span = span.start_with_context(&global::tracer(SCOPE), parent);
        Self(Some(parent.with_span(span)))
    }

    /// Records a child span that has already ended.
    pub fn record_child(&self, name: &'static str, from: Instant, to: Instant) {
        let Some(context) = &self.0 else { return };
        #[expect(
            clippy::disallowed_methods,
            reason = "span timestamps need the real wall clock, and they affect nothing else"
        )]
        let (wall_clock_now, now) = (SystemTime::now(), Instant::now());
        let to_wall_clock = |time: Instant| wall_clock_now - now.saturating_duration_since(time);
        let span = SpanBuilder::from_name(name).with_start_time(to_wall_clock(from));
        let span = span.start_with_context(&global::tracer(SCOPE), context);
        context.with_span(span).span().end_with_timestamp(to_wall_clock(to));
    }

    /// Sets an attribute. The value must not contain client input.
    pub fn set_attribute(&self, name: &'static str, value: &str) {
        if let Some(context) = &self.0 {
            context.span().set_attribute(KeyValue::new(name, value.to_owned()));
        }
    }

    /// Records the error that ended the request, and marks the span as failed if the server is at fault.
    pub fn record_error(&self, error: &'static str, is_server_fault: bool) {
        self.set_attribute("error.type", error);
        if let (Some(context), true) = (&self.0, is_server_fault) {
            context.span().set_status(Status::error(error));
        }
    }

    /// Runs `work` in this span's context, so that the spans that it starts become children.
    pub async fn in_scope<T>(&self, work: BoxFuture<'_, T>) -> T {
        match &self.0 {
            None => work.await,
            Some(context) => work.with_context(context.clone()).await,
        }
    }

    /// Returns the `traceparent` value that identifies this span to another process, or `None` if the span is empty.
    pub fn traceparent(&self) -> Option<String> {
        let context = self.0.as_ref()?.span().span_context().clone();
        let (trace, span, flags) = (context.trace_id(), context.span_id(), context.trace_flags().to_u8());
        context.is_valid().then(|| format!("00-{trace}-{span}-{flags:02x}"))
    }
}

impl Drop for Span {
    fn drop(&mut self) {
        if let Some(context) = &self.0 {
            context.span().end();
        }
    }
}

/// Parses a `traceparent` value. Source: W3C Trace Context, section 3.2.
fn parse_traceparent(text: &str) -> Option<SpanContext> {
    let mut parts = text.trim().split('-');
    let mut next_hex_field = |length| {
        let part = parts.next()?;
        let is_hex = |b: u8| b.is_ascii_digit() || (b'a'..=b'f').contains(&b);
        (part.len() == length && part.bytes().all(is_hex)).then_some(part)
    };
    let (version, trace, span, flags) =
        (next_hex_field(2)?, next_hex_field(32)?, next_hex_field(16)?, next_hex_field(2)?);
    // The version `ff` is invalid. Version `00` has exactly four fields, but later versions may append more.
    if version == "ff" || version == "00" && parts.next().is_some() {
        return None;
    }
    let is_remote = true;
    let context = SpanContext::new(
        TraceId::from_hex(trace).ok()?,
        SpanId::from_hex(span).ok()?,
        TraceFlags::new(u8::from_str_radix(flags, 16).ok()?) & TraceFlags::SAMPLED,
        is_remote,
        TraceState::default(),
    );
    context.is_valid().then_some(context)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Catches a valid `traceparent` that is ignored, and an invalid one that is accepted.
    #[test]
    fn traceparent_values_are_parsed_and_validated() {
        let valid = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";
        let parsed = parse_traceparent(valid).unwrap();
        assert!(parsed.is_sampled() && parsed.is_remote());
        assert_eq!(parsed.trace_id().to_string(), "0af7651916cd43dd8448eb211c80319c");
        assert_eq!(parsed.span_id().to_string(), "b7ad6b7169203331");
        assert!(parse_traceparent(&valid.replace("-01", "-00")).is_some_and(|parsed| !parsed.is_sampled()));
        assert!(parse_traceparent(&format!("{}-more", valid.replacen("00", "01", 1))).is_some());
        for invalid in [
            "",
            "00",
            &valid.to_uppercase(),
            &format!("{valid}-more"),
            &valid.replacen("00", "ff", 1),
            &valid.replace("b7ad6b7169203331", "0000000000000000"),
            &valid.replace("b7ad", "b7é"),
        ] {
            assert!(parse_traceparent(invalid).is_none(), "{invalid}");
        }
    }
}
