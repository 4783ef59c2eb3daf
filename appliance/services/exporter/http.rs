//! HTTP/1.1 for the exporter: sets hyper's limits, and decides what a request's client may see.

use hyper::body::Incoming;
use hyper::header::{self, HeaderName, HeaderValue};
use hyper::http::request::Parts;
use hyper::{Response, StatusCode};
use hyper_util::rt::{TokioIo, TokioTimer};
use serde_json::Value;
use sha2::{Digest, Sha256};
use std::net::{Ipv4Addr, Ipv6Addr};
use std::time::Duration;
use subtle::ConstantTimeEq;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::task::JoinHandle;

/// The timeout for an HTTP request's line and headers.
const HEAD_TIMEOUT: Duration = Duration::from_secs(5);
/// The maximum size of an HTTP request's line and headers, in bytes.
const HEAD_BYTES_MAX: usize = 8_192;
/// The maximum number of header fields in an HTTP request.
const HEADERS_MAX: usize = 64;

/// The OpenMetrics content type, which Prometheus prefers.
const OPEN_METRICS: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";

/// The page has its own style and script, and needs nothing from elsewhere.
const CONTENT_POLICY: &str = "default-src 'none'; style-src 'unsafe-inline'; \
    script-src 'unsafe-inline'; connect-src 'self'; frame-ancestors 'self'";

/// The paths that load balancers probe. Any client may see their status codes.
const PROBE_PATHS: [&str; 3] = ["/owner", "/ready", "/live"];

/// The exporter's access policy, which says which HTTP clients may see more than the status codes
/// of the health probe paths.
#[derive(Debug)]
pub enum Policy {
    /// Only HTTP clients that present this bearer token get full access.
    Token(String),
    /// Only HTTP clients whose `Host` is `localhost`, an IP address or one of these names get full
    /// access. A web page that has pointed its own name at 127.0.0.1 (DNS rebinding) asks for that
    /// name.
    Hosts(Vec<String>),
    /// Every HTTP client may see everything. This is used for TLS on loopback, where the
    /// certificate defeats DNS rebinding.
    Anyone,
    /// No client may see more than the status codes of the health probe paths.
    ProbesOnly,
}

/// The line and the headers of an HTTP request.
#[derive(Debug)]
pub struct Request(pub Parts);

/// An HTTP response of the metrics exporter.
#[derive(Debug)]
pub struct HttpResponse(pub Response<String>);

impl HttpResponse {
    fn new(content_type: &'static str, body: String) -> Self {
        Self(Response::new(body))
            .with_header(header::CONTENT_TYPE, content_type)
            .with_header(header::CACHE_CONTROL, "no-store")
            .with_header(header::CONTENT_SECURITY_POLICY, CONTENT_POLICY)
            .with_header(header::X_CONTENT_TYPE_OPTIONS, "nosniff")
    }

    pub(super) fn metrics(text: String) -> Self {
        Self::new(OPEN_METRICS, text)
    }

    pub(super) fn json(value: &Value) -> Self {
        Self::new("application/json", format!("{value}\n"))
    }

    pub(super) fn page(html: String) -> Self {
        Self::new("text/html; charset=utf-8", html)
    }

    /// Returns the response for an unknown path.
    pub fn not_found() -> Self {
        Self::text(404, "not found; the exporter serves /, /metrics, /owner, /ready and /live\n")
    }

    fn text(status: u16, text: &str) -> Self {
        Self::new("text/plain; charset=utf-8", text.to_owned()).with_status(status)
    }

    pub(super) fn with_status(mut self, status: u16) -> Self {
        *self.0.status_mut() = status.try_into().unwrap_or(StatusCode::SERVICE_UNAVAILABLE);
        if status == 401 { self.with_header(header::WWW_AUTHENTICATE, "Bearer") } else { self }
    }

    fn with_header(mut self, name: HeaderName, value: &'static str) -> Self {
        self.0.headers_mut().insert(name, HeaderValue::from_static(value));
        self
    }
}

/// Reads one request from `stream`, and writes the result of the task that `respond` starts.
pub(super) async fn exchange(
    stream: impl AsyncRead + AsyncWrite + Unpin,
    respond: impl Fn(Request) -> JoinHandle<Response<String>>,
) {
    let service = hyper::service::service_fn(move |request: hyper::Request<Incoming>| {
        respond(Request(request.into_parts().0))
    });
    let connection = hyper::server::conn::http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(HEAD_TIMEOUT)
        .max_header_size(HEAD_BYTES_MAX)
        .max_buf_size(2 * HEAD_BYTES_MAX)
        .max_headers(HEADERS_MAX)
        .keep_alive(false)
        .half_close(true)
        .title_case_headers(true)
        .serve_connection(TokioIo::new(stream), service);
    // hyper itself answers a request that is malformed or too long.
    let _answered = connection.await;
}

impl Policy {
    /// Returns the response that the access policy permits. `answer` is called only for what the
    /// client may see.
    pub fn respond(
        &self,
        request: &Request,
        answer: &dyn Fn(&Request) -> HttpResponse,
    ) -> HttpResponse {
        if request.0.headers.get_all(header::HOST).iter().count() > 1 {
            return HttpResponse::text(400, "malformed request: more than one Host header\n");
        }
        let is_probe = PROBE_PATHS.contains(&request.path());
        let allow = if is_probe { "GET, HEAD, OPTIONS" } else { "GET, HEAD" };
        let status_only = || HttpResponse::text(answer(request).0.status().as_u16(), "");
        match request.0.method.as_str() {
            "GET" | "HEAD" => match self.refusal(request) {
                None => answer(request),
                Some(_) if is_probe => status_only(),
                Some(refusal) => refusal,
            },
            // HAProxy's `option httpchk` uses this method unless it is given another.
            "OPTIONS" if is_probe => status_only().with_header(header::ALLOW, allow),
            _ => HttpResponse::text(405, "this method is not allowed; use GET or HEAD\n")
                .with_header(header::ALLOW, allow),
        }
    }

    fn refusal(&self, request: &Request) -> Option<HttpResponse> {
        let (status, text) = match self {
            // A browser cannot send the header by itself, so it gets the page without any data.
            Self::Token(token) if !request.has_token(token) && request.path() == "/" => {
                return Some(HttpResponse::page(super::page::html(&Value::Null)).with_status(401));
            }
            Self::Token(token) if !request.has_token(token) => {
                (401, "a valid token is required; send the header `Authorization: Bearer TOKEN`\n")
            }
            Self::Hosts(names) if !request.is_for(names) => (
                421,
                "this host name is not served: use localhost, or start the exporter with --allow-host NAME\n",
            ),
            Self::ProbesOnly => (404, "this port serves only /owner, /ready and /live\n"),
            Self::Token(_) | Self::Hosts(_) | Self::Anyone => return None,
        };
        Some(HttpResponse::text(status, text))
    }
}

impl Request {
    pub(super) fn path(&self) -> &str {
        self.0.uri.path()
    }

    /// Returns the first value of a header, which is empty if the header is absent.
    pub(super) fn header(&self, name: &str) -> String {
        let value = self.0.headers.get(name).map(HeaderValue::as_bytes);
        String::from_utf8_lossy(value.unwrap_or_default()).into_owned()
    }

    /// Returns the undecoded value of a query parameter, which is empty if the parameter is absent.
    pub(super) fn parameter(&self, name: &str) -> &str {
        let query = self.0.uri.query().unwrap_or_default();
        query.split('&').find_map(|it| it.strip_prefix(name)?.strip_prefix('=')).unwrap_or_default()
    }

    fn has_token(&self, token: &str) -> bool {
        let authorization = self.header("authorization");
        let (kind, given) = authorization.split_once(' ').unwrap_or_default();
        // Texts of different lengths would be compared faster, which reveals the token's length.
        let [given, token] = [given.trim(), token].map(Sha256::digest);
        kind.eq_ignore_ascii_case("bearer") && bool::from(given[..].ct_eq(&token[..]))
    }

    /// Returns whether an HTTP request is for one of `names`, or for a host that no DNS server
    /// controls. The port is ignored, because `ssh -L` may forward from any port.
    fn is_for(&self, names: &[String]) -> bool {
        // A target in absolute form overrides the Host field (RFC 9112, section 3.2.2).
        let host = self.0.uri.authority().map_or_else(|| self.header("host"), ToString::to_string);
        let name = host_name(&host);
        let v6 = name.strip_prefix('[').and_then(|rest| rest.strip_suffix(']'));
        name.parse::<Ipv4Addr>().is_ok()
            || v6.is_some_and(|address| address.parse::<Ipv6Addr>().is_ok())
            // No public domain has a name without a dot. Reverse proxies send the names of their
            // upstreams, and scripts and HAProxy often send no name.
            || !name.contains('.')
            || name.rsplit('.').next() == Some("localhost")
            || names.iter().any(|allowed| host_name(allowed) == name)
    }
}

/// Returns an HTTP `Host` value without its port and final dot, in lower case.
fn host_name(host: &str) -> String {
    let with_port =
        host.rsplit_once(':').filter(|(_, port)| port.bytes().all(|it| it.is_ascii_digit()));
    with_port.map_or(host, |(name, _)| name).trim_end_matches('.').to_ascii_lowercase()
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    /// Returns the HTTP response to a request that arrives in `pieces`, from a mock exporter that
    /// echoes the path, and answers `/ready` with 503.
    fn response_to_pieces(policy: &Policy, pieces: &[&[u8]]) -> String {
        let echo = |it: &Request| {
            HttpResponse::text(if it.path() == "/ready" { 503 } else { 200 }, it.path())
        };
        let respond =
            |request: Request| tokio::spawn(std::future::ready(policy.respond(&request, &echo).0));
        let pieces = Vec::from_iter(pieces.iter().map(|it| it.to_vec()));
        let (mut client, server) = tokio::io::duplex(1 << 20);
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let received = runtime.spawn(async move {
            for piece in pieces {
                let _refused = client.write_all(&piece).await;
                tokio::task::yield_now().await;
            }
            client.shutdown().await.unwrap();
            let mut response = String::new();
            client.read_to_string(&mut response).await.unwrap();
            response
        });
        runtime.block_on(exchange(server, respond));
        runtime.block_on(received).unwrap()
    }

    fn response(policy: &Policy, head: &[u8]) -> String {
        response_to_pieces(policy, &[head])
    }

    fn summary(response: &str) -> String {
        format!("{} {}", &response[9..12], response.split_once("\r\n\r\n").unwrap().1)
    }

    fn get(policy: &Policy, path: &str, field: &str) -> String {
        summary(&response(policy, format!("GET {path} HTTP/1.1\r\n{field}\r\n\r\n").as_bytes()))
    }

    fn token() -> Policy {
        Policy::Token("correct horse battery".into())
    }

    const BEARER: &str = "authorization: bearer correct horse battery";

    #[test]
    fn split_http_requests_are_parsed_and_invalid_requests_are_rejected() {
        let status = |pieces: &[&[u8]]| summary(&response_to_pieces(&Policy::Anyone, pieces));
        assert_eq!(
            status(&[b"GET /met", b"rics?x=1 HTTP/1.1\r\nHost: a\r\n", b"\r\n"]),
            "200 /metrics"
        );
        assert!(status(&[b"POST / HTTP/1.1\r\n\r\n"]).starts_with("405"));
        assert!(status(&[b"\x16\x03\x01\x00\xa5\x01"]).starts_with("400"));
        assert_eq!(response(&Policy::Anyone, b"GET / HTTP/1.1\r\n"), "");
    }

    #[test]
    fn http_request_may_reach_the_limits_of_its_head_but_not_exceed_them() {
        let status = |fields: String| get(&Policy::Anyone, "/", &fields);
        let many = |count: usize| vec!["A: b"; count].join("\r\n");
        assert_eq!(status(many(HEADERS_MAX)), "200 /");
        assert_eq!(status(many(HEADERS_MAX + 1)), "431 ");
        let long = |length: usize| format!("A: {}", "b".repeat(length));
        assert_eq!(status(long(HEAD_BYTES_MAX - 100)), "200 /");
        assert_eq!(status(long(HEAD_BYTES_MAX)), "431 ");
        let endless = format!("GET /{}", "a".repeat(3 * HEAD_BYTES_MAX));
        assert_eq!(summary(&response(&Policy::Anyone, endless.as_bytes())), "431 ");
    }

    #[test]
    fn exporter_requires_the_bearer_token_on_all_paths_except_health_probes() {
        for path in ["/", "/metrics", "/data.json", "/owner/../metrics"] {
            assert_eq!(get(&token(), path, BEARER), format!("200 {path}"));
            assert!(get(&token(), path, "Authorization: Bearer correct horse").starts_with("401"));
            assert!(get(&token(), path, "Host: a").starts_with("401"));
        }
    }

    #[test]
    fn http_health_probes_return_a_status_without_the_bearer_token_and_a_body_only_with_it() {
        for (path, status) in [("/owner", 200), ("/ready", 503), ("/live", 200)] {
            assert_eq!(get(&token(), path, "Host: 10.0.0.4"), format!("{status} "));
            assert_eq!(get(&token(), path, BEARER), format!("{status} {path}"));
        }
    }

    #[test]
    fn health_probe_port_serves_http_status_codes_only() {
        assert_eq!(get(&Policy::ProbesOnly, "/owner", BEARER), "200 ");
        assert!(get(&Policy::ProbesOnly, "/metrics", BEARER).starts_with("404"));
    }

    #[test]
    fn haproxy_default_options_check_gets_the_probe_status() {
        for (path, status) in [("/owner", "200 "), ("/ready", "503 ")] {
            let head = format!("OPTIONS {path} HTTP/1.0\r\n\r\n");
            assert_eq!(summary(&response(&token(), head.as_bytes())), status);
        }
    }

    #[test]
    fn head_request_gets_the_headers_of_get_and_no_body() {
        let head = response(&Policy::Anyone, b"HEAD /metrics HTTP/1.1\r\n\r\n");
        assert_eq!(summary(&head), "200 ");
        assert!(head.contains("\r\nContent-Length: 8\r\n"), "{head}");
        assert_eq!(summary(&response(&token(), b"HEAD / HTTP/1.1\r\n\r\n")), "401 ");
    }

    #[test]
    fn unsupported_http_method_gets_an_allow_header() {
        for (line, allowed) in [("POST /owner", "GET, HEAD, OPTIONS"), ("OPTIONS /", "GET, HEAD")] {
            let refusal = response(&Policy::Anyone, format!("{line} HTTP/1.1\r\n\r\n").as_bytes());
            assert!(refusal.starts_with("HTTP/1.1 405 "), "{refusal}");
            assert!(refusal.contains(&format!("\r\nAllow: {allowed}\r\n")), "{refusal}");
        }
    }

    #[test]
    fn exporter_on_loopback_refuses_a_foreign_http_host_name() {
        let policy = Policy::Hosts(vec!["Gateway.example.org".into()]);
        let status = |host: &str| get(&policy, "/data.json", &format!("Host: {host}"));
        for host in [
            "localhost:19179",
            "LOCALHOST.",
            "gw1.localhost",
            "exporters",
            "127.0.0.1:9179",
            "10.0.0.1",
            "[::1]",
            "[::1]:9179",
            "gateway.example.org:443",
        ] {
            assert_eq!(status(host), "200 /data.json", "{host}");
        }
        for host in
            ["example.com:9179", "localhost.example.com", "127.0.0.1.example.com", "a.xlocalhost"]
        {
            assert!(status(host).starts_with("421"), "{host}");
        }
        assert_eq!(get(&policy, "/metrics", "Accept: */*"), "200 /metrics");
        assert_eq!(get(&policy, "/owner", "Host: example.com"), "200 ");
        assert!(get(&policy, "/", "Host: localhost\r\nHost: example.com").starts_with("400"));
        assert!(get(&policy, "http://example.com/", "Host: localhost").starts_with("421"));
        assert_eq!(get(&policy, "http://localhost:9179/metrics", "Host: a"), "200 /metrics");
    }

    #[test]
    fn http_response_has_a_date_and_a_challenge_and_ends_the_connection() {
        let refusal = response(&token(), b"GET /metrics HTTP/1.1\r\n\r\n").to_lowercase();
        for field in [" gmt", "\nwww-authenticate: bearer", "\nconnection: close"] {
            assert!(refusal.contains(&format!("{field}\r\n")), "{refusal}");
        }
    }
}
