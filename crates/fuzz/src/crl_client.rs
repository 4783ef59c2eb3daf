//! The HTTP client that downloads CRLs, with a server in memory.

use crate::input::Input;
use holdfast::daemon::auth::crls::download;
use std::collections::VecDeque;
use std::io::Read;
use std::sync::Mutex;
use std::time::Duration;
use ureq::config::Config;
use ureq::http::Uri;
use ureq::tls::TlsConfig;
use ureq::unversioned::resolver::{ResolvedSocketAddrs, Resolver};
use ureq::unversioned::transport::{
    Buffers, ConnectionDetails, Connector, LazyBuffers, NextTimeout, Transport,
};
use ureq::{Agent, Error};

const RESPONSES: [&str; 7] = [
    "200 OK\r\nContent-Type: application/pkix-crl; charset=a\r\nContent-Length: 4\r\n\r\nlist",
    "200 OK\r\nTransfer-Encoding: chunked\r\n\r\n2;a=b\r\nli\r\n2\r\nst\r\n0\r\nA: b\r\n\r\n",
    "200 OK\r\nConnection: close\r\n\r\nlist",
    "100 Continue\r\n\r\nHTTP/1.0 200 OK\r\n\r\nlist",
    "302 Found\r\nLocation: ../a/./b.crl?c#d\r\nContent-Length: 0\r\n\r\n",
    "307 Moved\r\nLocation: http://a:b@[2001:db8::1]:81/\r\nContent-Length: 1\r\n\r\na",
    "404 Not Found\r\n\r\n",
];

/// Answers a download and its redirects. [`crate::certificates::containers`] parses the bodies.
pub(crate) fn crl_client(bytes: &[u8]) {
    let _body = fetch(&mut Input::new(bytes));
}

fn fetch(input: &mut Input<'_>) -> Result<Vec<u8>, String> {
    let mut responses = VecDeque::new();
    while !input.has_ended() {
        let response = format!("HTTP/1.1 {}", input.pick(&RESPONSES));
        responses.push_back((input.vary(response.as_bytes()), input.pick(&[4_096, 7, 64])));
    }
    let agent = |config| Agent::with_parts(config, Server(Mutex::new(responses)), NoLookup);
    download(
        "http://ca.example.org/a/base.crl",
        TlsConfig::default(),
        Duration::from_secs(60),
        agent,
    )
    .map_err(|error| error.to_string())
}

#[derive(Debug)]
struct NoLookup;

impl Resolver for NoLookup {
    fn resolve(&self, _: &Uri, _: &Config, _: NextTimeout) -> Result<ResolvedSocketAddrs, Error> {
        Ok(self.empty())
    }
}

/// The response for each connection, and the size of its reads.
#[derive(Debug)]
struct Server(Mutex<VecDeque<(Vec<u8>, u64)>>);

impl Connector for Server {
    type Out = Connection;

    fn connect(
        &self,
        details: &ConnectionDetails<'_>,
        _: Option<()>,
    ) -> Result<Option<Connection>, Error> {
        let next = self.0.lock().expect("one thread").pop_front();
        let config = details.config;
        let buffers = LazyBuffers::new(config.input_buffer_size(), config.output_buffer_size());
        Ok(next.map(|(response, read_bytes)| Connection {
            unread: response.into(),
            read_bytes,
            buffers,
        }))
    }
}

#[derive(Debug)]
struct Connection {
    unread: VecDeque<u8>,
    read_bytes: u64,
    buffers: LazyBuffers,
}

impl Transport for Connection {
    fn buffers(&mut self) -> &mut dyn Buffers {
        &mut self.buffers
    }

    fn transmit_output(&mut self, _: usize, _: NextTimeout) -> Result<(), Error> {
        Ok(())
    }

    fn await_input(&mut self, _: NextTimeout) -> Result<bool, Error> {
        let mut next = self.unread.by_ref().take(self.read_bytes);
        let length = next.read(self.buffers.input_append_buf())?;
        self.buffers.input_appended(length);
        Ok(length > 0)
    }

    fn is_open(&mut self) -> bool {
        false
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fuzzed_crl_client_follows_a_redirect_to_a_chunked_body() {
        assert_eq!(fetch(&mut Input::new(&[4, 0, 0, 1, 0, 1])), Ok(b"list".to_vec()));
    }
}
