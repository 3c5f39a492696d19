//! The admin port: HTTP/1.1 by hyper over an executor's streams; GET and HEAD of five paths, each a page made anew.
//!
//! Bounds: `CONNECTIONS_MAX` connections (one more is closed at once), `HEAD_BYTES_MAX` bytes of a request's head, and
//! `IDLE_MAX` without a finished head, which ends idle connections, clients that drip bytes and clients that never read alike.

use super::secured::Secured;
use super::{Sight, Source, overview, page};
use base64::prelude::{BASE64_STANDARD, Engine};
use http_body_util::Full;
use hyper::body::{Bytes, Incoming};
use hyper::header::{
    ACCEPT, ALLOW, AUTHORIZATION, CACHE_CONTROL, CONTENT_SECURITY_POLICY, CONTENT_TYPE, WWW_AUTHENTICATE, X_CONTENT_TYPE_OPTIONS,
};
use hyper::{Method, Request, Response, StatusCode, server::conn::http1, service::service_fn};
use ringkv_io::SocketAddr;
use ringkv_io::net::tls::{NodeTls, PLAIN_REFUSED};
use std::cell::Cell;
use std::future::{Future, poll_fn};
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

/// The most connections at a time.
pub const CONNECTIONS_MAX: usize = 64;
/// The longest head of a request: its line and its fields. (The least that hyper can be held to.)
pub const HEAD_BYTES_MAX: usize = 8192;
/// How long a connection may be without a request, to within a quarter.
pub const IDLE_MAX: Duration = Duration::from_secs(10);
/// The most fields of a request's head.
const FIELDS_MAX: usize = 64;
/// Looks within one `idle_max`: a connection is closed at the last of as many in which no request came.
const IDLE_LOOKS: u32 = 4;
/// After a failed accept (no descriptors left), before the next.
pub(super) const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
/// Load balancers and orchestrators ask for these without a login.
const OPEN_PATHS: [&str; 2] = ["/health", "/alive"];

pub(super) type Shown = Arc<dyn Source + Send + Sync>;

/// One connection from its first byte to its end, on any executor: its stream and its sleep.
pub(super) async fn talk<S>(stream: S, from: SocketAddr, source: Shown, idle_max: Duration, sleep: impl AsyncFn(Duration))
where
    S: hyper::rt::Read + hyper::rt::Write + Unpin,
{
    let tls = NodeTls::current();
    let First::A(Ok(stream)) = first(pin!(Secured::accept(stream, tls.as_deref())), pin!(sleep(idle_max))).await else { return };
    let is_refused = !stream.has_tls && tls.is_some_and(|tls| !tls.allows_plain(from.ip()));
    let requests = Rc::new(Cell::new(0u64));
    let counted = requests.clone();
    let service = service_fn(move |request: Request<Incoming>| {
        counted.set(counted.get() + 1);
        let response = match () {
            () if is_refused => text(StatusCode::FORBIDDEN, page::PLAIN, format!("{PLAIN_REFUSED}\n")),
            () if OPEN_PATHS.contains(&request.uri().path()) => answer(&request, source.as_ref(), Sight::Figures),
            () => sight_of(&request, from, source.as_ref()).map_or_else(ask_for_login, |sight| answer(&request, source.as_ref(), sight)),
        };
        async move { Ok::<_, !>(response) }
    });
    let mut builder = http1::Builder::new();
    builder.max_buf_size(HEAD_BYTES_MAX).max_headers(FIELDS_MAX).half_close(true);
    let connection = pin!(builder.serve_connection(stream, service));
    // A malformed head has been answered with 400 by hyper; what else ends a connection concerns its client alone.
    let _ = first(connection, pin!(idle(&requests, idle_max, sleep))).await;
}

/// Ends when no request has come for `idle_max`.
async fn idle(requests: &Cell<u64>, idle_max: Duration, sleep: impl AsyncFn(Duration)) {
    let (mut seen, mut quiet) = (requests.get(), 0);
    while quiet < IDLE_LOOKS {
        sleep(idle_max / IDLE_LOOKS).await;
        quiet = if requests.get() == seen { quiet + 1 } else { 0 };
        seen = requests.get();
    }
}

fn answer(request: &Request<Incoming>, source: &dyn Source, sight: Sight) -> Response<Full<Bytes>> {
    if request.method() != Method::GET && request.method() != Method::HEAD {
        let mut response = text(StatusCode::METHOD_NOT_ALLOWED, page::PLAIN, "this port is for looking: GET or HEAD\n".to_owned());
        response.headers_mut().insert(ALLOW, hyper::header::HeaderValue::from_static("GET, HEAD"));
        return response;
    }
    match request.uri().path() {
        "/" => text(StatusCode::OK, page::HTML, overview::html(&source.overview(sight), request.uri().query() == Some("all"))),
        "/metrics" => text(StatusCode::OK, page::PROMETHEUS, source.metrics()),
        "/health" if request.uri().query() == Some("without=databases") => verdict(source.health_without_databases(), &[]),
        "/health" => verdict(source.health(), &source.outages()),
        "/alive" => verdict(Ok(()), &[]),
        "/info" if wants_json(request) => text(StatusCode::OK, page::JSON, page::json(&source.info())),
        "/info" => text(StatusCode::OK, page::PLAIN, source.info()),
        _ => text(StatusCode::NOT_FOUND, page::PLAIN, "there is / and /metrics, /health, /alive, /info\n".to_owned()),
    }
}

/// The first line is `ok` or the reason. Each outage that it does not name has a line behind it.
fn verdict(health: Result<(), String>, outages: &[String]) -> Response<Full<Bytes>> {
    let (status, first) = health.map_or_else(|why| (StatusCode::SERVICE_UNAVAILABLE, why), |()| (StatusCode::OK, "ok".to_owned()));
    let others = outages.iter().filter(|why| **why != first);
    text(status, page::PLAIN, others.fold(format!("{first}\n"), |body, why| body + "down: " + why + "\n"))
}

/// By HTTP's basic authentication, RFC 7617.
fn sight_of(request: &Request<Incoming>, from: SocketAddr, source: &dyn Source) -> Option<Sight> {
    let said = request.headers().get(AUTHORIZATION).and_then(|value| value.to_str().ok()?.split_once(' '));
    let login =
        said.filter(|(scheme, _)| scheme.eq_ignore_ascii_case("basic")).and_then(|(_, text)| BASE64_STANDARD.decode(text.trim()).ok());
    let mut parts = login.iter().flat_map(|login| login.splitn(2, |byte| *byte == b':'));
    source.admits(from, parts.next().zip(parts.next()))
}

fn ask_for_login() -> Response<Full<Bytes>> {
    let mut response = text(StatusCode::UNAUTHORIZED, page::PLAIN, "log in as a user with role:monitor, or who may run INFO\n".to_owned());
    response.headers_mut().insert(WWW_AUTHENTICATE, hyper::header::HeaderValue::from_static("Basic realm=\"ringkv\", charset=\"UTF-8\""));
    response
}

fn wants_json(request: &Request<Incoming>) -> bool {
    let accept = request.headers().get(ACCEPT).and_then(|value| value.to_str().ok()).unwrap_or("");
    accept.contains("application/json") || request.uri().query() == Some("json")
}

fn text(status: StatusCode, content_type: &'static str, body: String) -> Response<Full<Bytes>> {
    let mut response = Response::new(Full::new(Bytes::from(body)));
    *response.status_mut() = status;
    let fields = [
        (CONTENT_TYPE, content_type),
        (CACHE_CONTROL, "no-store"),
        (X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (CONTENT_SECURITY_POLICY, "default-src 'none'; style-src 'unsafe-inline'"),
    ];
    for (name, value) in fields {
        response.headers_mut().insert(name, hyper::header::HeaderValue::from_static(value));
    }
    response
}

pub(super) enum First<A, B> {
    A(A),
    B(B),
}

/// The output of whichever is ready first; `a` if both are.
pub(super) async fn first<A: Future, B: Future>(mut a: Pin<&mut A>, mut b: Pin<&mut B>) -> First<A::Output, B::Output> {
    poll_fn(|context| {
        if let Poll::Ready(output) = a.as_mut().poll(context) {
            return Poll::Ready(First::A(output));
        }
        b.as_mut().poll(context).map(First::B)
    })
    .await
}
