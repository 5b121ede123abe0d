//! A low-level HTTP/1.1 client. A request consists of exactly the bytes that the test supplies, and a connection is
//! reused until the server or the test closes it.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpStream};
use std::sync::mpsc;
use std::time::Duration;

use serde_json::Value;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// The response timeout. It exceeds every server deadline, so the server must respond on its own.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);
const HEAD_BYTES_MAX: usize = 64 << 10;

/// An HTTP response.
#[derive(Debug, Clone)]
pub struct HttpResponse {
    /// The status code.
    pub status: u16,
    /// The headers, with lower-case names.
    pub headers: Vec<(String, String)>,
    /// The body.
    pub body: Vec<u8>,
}

impl HttpResponse {
    /// Returns the value of a header.
    pub fn header(&self, name: &str) -> Option<&str> {
        let found = self.headers.iter().find(|(found, _)| found == name);
        found.map(|(_, value)| value.as_str())
    }

    /// Parses the body as JSON. Panics if the body is not valid JSON.
    #[track_caller]
    pub fn json(&self) -> Value {
        serde_json::from_slice(&self.body)
            .unwrap_or_else(|error| panic!("{error} in {} {}", self.status, self.text()))
    }

    /// Returns the body as text, for diagnostics.
    pub fn text(&self) -> String {
        String::from_utf8_lossy(&self.body).into_owned()
    }

    /// Returns the JSON body of a successful response, or null if the body is empty. Panics on any other status.
    #[track_caller]
    pub fn done(&self) -> Value {
        assert!(self.status < 300, "{} {}", self.status, self.text());
        match self.body.is_empty() {
            true => Value::Null,
            false => self.json(),
        }
    }

    /// Returns the `code` of a problem response. Panics if the response is not a problem.
    #[track_caller]
    pub fn problem_code(&self) -> String {
        let kind = self.header("content-type");
        assert_eq!(
            kind,
            Some("application/problem+json"),
            "{} {}",
            self.status,
            self.text()
        );
        let code = self.json()["code"].as_str().map(str::to_owned);
        code.unwrap_or_else(|| panic!("no code in {}", self.text()))
    }

    /// Asserts that the response is a problem with this status and `code`.
    #[track_caller]
    pub fn assert_problem(&self, status: u16, code: &str) {
        let found = (self.status, self.problem_code());
        assert_eq!(found, (status, code.to_owned()), "{}", self.text());
    }

    /// Whether the server marked the error as retryable.
    pub fn is_retryable(&self) -> bool {
        self.header("content-type") == Some("application/problem+json")
            && self.json()["retryable"] == Value::Bool(true)
    }
}

/// An HTTP connection.
#[derive(Debug)]
pub struct Connection {
    stream: BufReader<TcpStream>,
    host: String,
}

impl Connection {
    /// Connects to `address`.
    pub fn open(address: &str) -> io::Result<Connection> {
        let parsed: SocketAddr = address.parse().map_err(io::Error::other)?;
        let stream = TcpStream::connect_timeout(&parsed, CONNECT_TIMEOUT)?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(RESPONSE_TIMEOUT))?;
        stream.set_write_timeout(Some(RESPONSE_TIMEOUT))?;
        Ok(Connection {
            stream: BufReader::new(stream),
            host: address.to_owned(),
        })
    }

    /// Sends a request with a body of known length and reads the response.
    pub fn exchange(
        &mut self,
        method: &str,
        target: &str,
        headers: &[(&str, &str)],
        body: &[u8],
    ) -> io::Result<HttpResponse> {
        self.send(method, target, headers, body)?;
        self.read_response(method)
    }

    /// Sends a request without reading the response.
    pub fn send(
        &mut self,
        method: &str,
        target: &str,
        headers: &[(&str, &str)],
        body: &[u8],
    ) -> io::Result<()> {
        let mut head = format!("{method} {target} HTTP/1.1\r\nhost: {}\r\n", self.host);
        for (name, value) in headers {
            head.push_str(&format!("{name}: {value}\r\n"));
        }
        head.push_str(&format!("content-length: {}\r\n\r\n", body.len()));
        let request = [head.as_bytes(), body].concat();
        self.stream.get_mut().write_all(&request)
    }

    /// Sends raw bytes and reads the response, if any. If `ends` is set, closes the write half after sending.
    pub fn send_raw(&mut self, bytes: &[u8], ends: bool) -> io::Result<HttpResponse> {
        let stream = self.stream.get_mut();
        stream.write_all(bytes)?;
        if ends {
            stream.shutdown(Shutdown::Write)?;
        }
        self.read_response("")
    }

    /// Sets the read timeout.
    pub(crate) fn set_response_timeout(&self, timeout: Duration) {
        // An open socket accepts any nonzero timeout.
        let _ = self.stream.get_ref().set_read_timeout(Some(timeout));
    }

    fn read_response(&mut self, method: &str) -> io::Result<HttpResponse> {
        let response = self.read_head()?;
        self.read_body(method, response)
    }

    pub(crate) fn read_body(
        &mut self,
        method: &str,
        mut response: HttpResponse,
    ) -> io::Result<HttpResponse> {
        let status = response.status;
        if method == "HEAD" || status == 204 || status == 304 {
            return Ok(response);
        }
        if response.header("transfer-encoding") == Some("chunked") {
            while self.read_chunk(&mut response.body)? {}
            return Ok(response);
        }
        let length = response
            .header("content-length")
            .and_then(|length| length.parse().ok());
        response.body = vec![0; length.unwrap_or(0)];
        self.stream.read_exact(&mut response.body)?;
        Ok(response)
    }

    pub(crate) fn read_head(&mut self) -> io::Result<HttpResponse> {
        let mut head = Vec::new();
        while !head.ends_with(b"\r\n\r\n") {
            if self.stream.read_until(b'\n', &mut head)? == 0 || head.len() > HEAD_BYTES_MAX {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
        let mut fields = [httparse::EMPTY_HEADER; 64];
        let mut parsed = httparse::Response::new(&mut fields);
        parsed.parse(&head).map_err(io::Error::other)?;
        let status = parsed.code.ok_or(io::ErrorKind::InvalidData)?;
        let text = |value: &[u8]| String::from_utf8_lossy(value).into_owned();
        let fields = parsed.headers.iter();
        let headers = fields.map(|field| (field.name.to_ascii_lowercase(), text(field.value)));
        Ok(HttpResponse {
            status,
            headers: headers.collect(),
            body: Vec::new(),
        })
    }

    /// Appends one chunk to `body`. Returns false after the last chunk.
    pub(crate) fn read_chunk(&mut self, body: &mut Vec<u8>) -> io::Result<bool> {
        let mut line = String::new();
        self.stream.read_line(&mut line)?;
        let size = line.split(';').next().unwrap_or_default().trim();
        let size = usize::from_str_radix(size, 16).map_err(io::Error::other)?;
        let begin = body.len();
        // Read the CRLF after the chunk too, then discard it.
        body.resize(begin + size + 2, 0);
        self.stream.read_exact(&mut body[begin..])?;
        body.truncate(begin + size);
        Ok(size > 0)
    }
}

/// A client of one node that connects on demand.
#[derive(Debug)]
pub struct Client {
    address: String,
    connection: Option<Connection>,
    timeout: Duration,
}

impl Client {
    /// Creates a client without connecting.
    pub fn new(address: &str) -> Client {
        Client {
            address: address.to_owned(),
            connection: None,
            timeout: RESPONSE_TIMEOUT,
        }
    }

    /// Sets the response timeout.
    pub fn set_response_timeout(&mut self, timeout: Duration) {
        self.timeout = timeout;
        self.connection = None;
    }

    /// Sends one request. After an error the outcome is unknown, and the next request reconnects.
    pub fn request(
        &mut self,
        method: &str,
        target: &str,
        headers: &[(&str, &str)],
        body: &[u8],
    ) -> io::Result<HttpResponse> {
        let mut connection = match self.connection.take() {
            Some(connection) => connection,
            None => {
                let connection = Connection::open(&self.address)?;
                connection.set_response_timeout(self.timeout);
                connection
            }
        };
        let response = connection.exchange(method, target, headers, body)?;
        if response.header("connection") != Some("close") {
            self.connection = Some(connection);
        }
        Ok(response)
    }

    /// Sends one request with a JSON body, or without a body if `body` is null.
    pub fn try_send(
        &mut self,
        method: &str,
        target: &str,
        body: &Value,
    ) -> io::Result<HttpResponse> {
        self.try_send_as(None, (method, target), body)
    }

    /// Like [`try_send`](Self::try_send), but with an `Idempotency-Key`, so that the request is safe to retry.
    pub fn try_send_as(
        &mut self,
        name: Option<&str>,
        (method, target): (&str, &str),
        body: &Value,
    ) -> io::Result<HttpResponse> {
        let mut headers = Vec::from_iter(name.map(|name| ("idempotency-key", name)));
        let mut text = String::new();
        if !body.is_null() {
            headers.push(("content-type", "application/json"));
            text = body.to_string();
        }
        self.request(method, target, &headers, text.as_bytes())
    }

    /// Like [`try_send`](Self::try_send), but panics if no response arrives.
    #[track_caller]
    pub fn send(&mut self, method: &str, target: &str, body: &Value) -> HttpResponse {
        let sent = self.try_send(method, target, body);
        sent.unwrap_or_else(|error| panic!("no response to {method} {target}: {error}"))
    }

    /// Like [`try_send_as`](Self::try_send_as), but panics if no response arrives.
    #[track_caller]
    pub fn send_as(&mut self, name: &str, what: (&str, &str), body: &Value) -> HttpResponse {
        let sent = self.try_send_as(Some(name), what, body);
        sent.unwrap_or_else(|error| panic!("no response to {what:?}: {error}"))
    }

    /// Calls [`send`](Self::send) with `GET`.
    #[track_caller]
    pub fn get(&mut self, target: &str) -> HttpResponse {
        self.send("GET", target, &Value::Null)
    }

    /// Calls [`send`](Self::send) with `DELETE`.
    #[track_caller]
    pub fn delete(&mut self, target: &str) -> HttpResponse {
        self.send("DELETE", target, &Value::Null)
    }

    /// Calls [`send`](Self::send) with `PUT`.
    #[track_caller]
    pub fn put(&mut self, target: &str, body: &Value) -> HttpResponse {
        self.send("PUT", target, body)
    }

    /// Calls [`send`](Self::send) with `POST`.
    #[track_caller]
    pub fn post(&mut self, target: &str, body: &Value) -> HttpResponse {
        self.send("POST", target, body)
    }

    /// Runs [`post`](Self::post) on a background thread, for blocking requests. The returned channel delivers the
    /// response.
    pub fn post_in_background(mut self, target: &str, body: Value) -> mpsc::Receiver<HttpResponse> {
        let (sender, responses) = mpsc::channel();
        let target = target.to_owned();
        std::thread::spawn(move || _ = sender.send(self.post(&target, &body)));
        responses
    }
}
