//! A mock HTTP and S3 server on loopback, for tests. It implements what bags and tables need: signed path-style
//! requests, ranges, listings and multipart uploads. It can inject delays, throttling, refusals and broken
//! connections. Large files are generated on the fly, so they use neither disk nor memory.

use std::collections::{BTreeMap, VecDeque};
use std::fmt::Write as _;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Condvar, Mutex};
use std::time::{Duration, Instant};

/// The access key that the S3 server accepts.
pub const KEY: &str = "starling-test";

/// The chunk size of response bodies.
const BODY_CHUNK_BYTES: usize = 64 << 10;
/// The server counts as blocked if a client reads nothing for this long.
const BLOCKED_AFTER: Duration = Duration::from_millis(200);

/// A running server, which ends with the process.
pub struct Server {
    /// `http://127.0.0.1:PORT`, or with `https`.
    pub url: String,
    shared: Arc<SharedServer>,
}

#[derive(Default)]
struct SharedServer {
    state: Mutex<ServerData>,
    /// The number of sent bytes in bodies.
    sent: AtomicU64,
    blocked: Condvar,
}

#[derive(Default)]
struct ServerData {
    /// The objects, by their paths from the root, such as `/bucket/a.csv`.
    objects: BTreeMap<String, StoredObject>,
    uploads: BTreeMap<u32, StartedUpload>,
    log: Vec<String>,
    behavior: ServerBehavior,
    /// Canned responses for the next file requests.
    canned_responses: VecDeque<Response>,
    /// The number of the next requests that get no response.
    stalls: usize,
    is_blocked: bool,
    interceptor: Option<Interceptor>,
}

type Interceptor = Arc<dyn Fn(&ReceivedRequest) -> Verdict + Send + Sync>;

/// What the server does with a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Verdict {
    Serve,
    /// It answers with an error, and changes nothing.
    Refuse,
    /// It serves the request, but a gateway answers with an error.
    ServeAndRefuse,
    /// It asks the client to try again in a minute.
    Throttle,
}

/// The behavior of a mock server: its capabilities and injected faults.
#[derive(Clone, Default)]
pub struct ServerBehavior {
    /// The server ignores ranges and sends whole files.
    pub is_whole: bool,
    /// The server does not send the length of files.
    pub is_endless: bool,
    /// The kind of ETags that the server sends.
    pub tags: Tags,
    /// The connection breaks after this many bytes of a file.
    pub breaks_after: Option<u64>,
    /// The pause before each 64 KiB of a file.
    pub pause: Duration,
    /// The server rejects the part with this number.
    pub refused_part: Option<u32>,
    /// The server forbids listings.
    pub refuses_lists: bool,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub enum Tags {
    #[default]
    Strong,
    Weak,
    None,
}

#[derive(Clone)]
struct StoredObject {
    content: ObjectContent,
    /// The seconds of the modification time. The rest is fixed, so that two versions can have the same time.
    time: u8,
    version: usize,
}

#[derive(Clone)]
enum ObjectContent {
    Bytes(Arc<Vec<u8>>),
    /// This many bytes of [`made`].
    Generated(u64),
}

struct StartedUpload {
    path: String,
    parts: BTreeMap<u32, Vec<u8>>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum ServerKind {
    Http,
    S3,
}

/// A request to a mock server.
pub struct ReceivedRequest {
    pub method: String,
    /// The path from the root, such as `/bucket/a.csv`.
    pub path: String,
    query: BTreeMap<String, String>,
    headers: BTreeMap<String, String>,
    body: Vec<u8>,
}

impl ReceivedRequest {
    /// True if it makes an object visible: the `PUT` of a whole one, or the end of a multipart upload.
    pub fn completes_object(&self) -> bool {
        let is_multipart = self.query.contains_key("uploadId");
        self.method == "PUT" && !is_multipart || self.method == "POST" && is_multipart
    }

    /// True if it deletes objects.
    pub fn deletes_objects(&self) -> bool {
        self.method == "DELETE" && !self.query.contains_key("uploadId") || self.query.contains_key("delete")
    }

    /// The value of a header, whose name must be in lower case.
    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name).map(String::as_str)
    }

    /// The access key with which it is signed.
    pub fn key(&self) -> Option<&str> {
        let credential = self.headers.get("authorization")?.strip_prefix("AWS4-HMAC-SHA256 Credential=")?;
        credential.split('/').next()
    }
}

struct Response {
    status: &'static str,
    headers: Vec<(&'static str, String)>,
    body: ObjectContent,
    /// The range of the body that is sent.
    range: (u64, u64),
}

/// The bytes `start..end` of a generated file, which consists of numbered 16-byte lines.
pub fn made(start: u64, end: u64) -> Vec<u8> {
    let (first, last) = (start / 16, end.div_ceil(16));
    let mut lines = Vec::with_capacity(((last - first) * 16) as usize);
    for number in first..last {
        let mut line = *b"000000000000000\n";
        let mut rest = number;
        for digit in line[..15].iter_mut().rev() {
            *digit = b'0' + (rest % 10) as u8;
            rest /= 10;
        }
        lines.extend_from_slice(&line);
    }
    lines.truncate((end - first * 16) as usize);
    lines.drain(..(start - first * 16) as usize);
    lines
}

impl ObjectContent {
    fn len(&self) -> u64 {
        match self {
            ObjectContent::Bytes(bytes) => bytes.len() as u64,
            ObjectContent::Generated(len) => *len,
        }
    }

    fn part(&self, start: u64, end: u64) -> Vec<u8> {
        match self {
            ObjectContent::Bytes(bytes) => bytes[start as usize..end as usize].to_vec(),
            ObjectContent::Generated(_) => made(start, end),
        }
    }
}

impl Server {
    pub fn http() -> Server {
        Server::start(ServerKind::Http, "http", Some)
    }

    pub fn s3() -> Server {
        Server::start(ServerKind::S3, "http", Some)
    }

    /// An S3 server with TLS, and the certificate of its authority in PEM.
    pub fn s3_with_tls() -> (Server, String) {
        let certified = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
        let key = rustls::pki_types::PrivateKeyDer::Pkcs8(certified.signing_key.serialize_der().into());
        #[expect(deprecated, reason = "the client of `object_store` uses ring too, and a test needs no other provider")]
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let config = rustls::ServerConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_no_client_auth()
            .with_single_cert(vec![certified.cert.der().clone()], key)
            .unwrap();
        let config = Arc::new(config);
        let server = Server::start(ServerKind::S3, "https", move |stream| {
            Some(rustls::StreamOwned::new(rustls::ServerConnection::new(Arc::clone(&config)).ok()?, stream))
        });
        (server, certified.cert.pem())
    }

    fn start<S: Read + Write>(
        kind: ServerKind,
        scheme: &str,
        open: impl Fn(TcpStream) -> Option<S> + Send + Sync + 'static,
    ) -> Server {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("{scheme}://{}", listener.local_addr().unwrap());
        let shared: Arc<SharedServer> = Arc::default();
        std::thread::spawn({
            let (shared, open) = (Arc::clone(&shared), Arc::new(open));
            move || {
                for stream in listener.incoming().map_while(Result::ok) {
                    let (shared, open) = (Arc::clone(&shared), Arc::clone(&open));
                    std::thread::spawn(move || {
                        stream.set_write_timeout(Some(BLOCKED_AFTER)).unwrap();
                        if let Some(stream) = open(stream) {
                            serve(stream, kind, &shared);
                        }
                    });
                }
            }
        });
        Server { url, shared }
    }

    fn state<R>(&self, with: impl FnOnce(&mut ServerData) -> R) -> R {
        with(&mut self.shared.state.lock().unwrap())
    }

    pub fn put(&self, path: &str, bytes: impl Into<Vec<u8>>) {
        self.state(|state| put(state, path, ObjectContent::Bytes(Arc::new(bytes.into())), 10));
    }

    /// As [`put`](Server::put), with a later time.
    pub fn put_newer(&self, path: &str, bytes: impl Into<Vec<u8>>) {
        self.state(|state| put(state, path, ObjectContent::Bytes(Arc::new(bytes.into())), 11));
    }

    /// Puts a file with `nbytes` bytes of [`made`].
    pub fn put_generated(&self, path: &str, nbytes: u64) {
        self.state(|state| put(state, path, ObjectContent::Generated(nbytes), 10));
    }

    pub fn remove(&self, path: &str) {
        self.state(|state| state.objects.remove(path)).unwrap();
    }

    pub fn set_behavior(&self, behavior: ServerBehavior) {
        self.state(|state| state.behavior = behavior);
    }

    /// Calls `decide` for each request from now on. It may block, which delays only that request.
    pub fn intercept(&self, decide: impl Fn(&ReceivedRequest) -> Verdict + Send + Sync + 'static) {
        self.state(|state| state.interceptor = Some(Arc::new(decide)));
    }

    /// Leaves the next request without a response, and its connection open.
    pub fn stall(&self) {
        self.shared.state.lock().unwrap().stalls += 1;
    }

    /// Gives this response to the next `times` requests for files.
    pub fn refuse(&self, times: usize, status: &'static str, headers: &[(&'static str, &str)], body: &str) {
        let headers = headers.iter().map(|(name, value)| (*name, (*value).to_owned()));
        let one = || Response { headers: headers.clone().collect(), ..response(status, body) };
        self.state(|state| state.canned_responses.extend((0..times).map(|_| one())));
    }

    pub fn paths(&self) -> Vec<String> {
        self.state(|state| state.objects.keys().cloned().collect())
    }

    pub fn bytes(&self, path: &str) -> Vec<u8> {
        let content = self.state(|state| state.objects[path].content.clone());
        content.part(0, content.len())
    }

    /// The objects whose paths have this prefix, by the rest of their paths, all at the same moment.
    pub fn files_below(&self, prefix: &str) -> BTreeMap<String, Vec<u8>> {
        let file = |(path, object): (&String, &StoredObject)| {
            Some((path.strip_prefix(prefix)?.to_owned(), object.content.part(0, object.content.len())))
        };
        self.state(|state| state.objects.iter().filter_map(file).collect())
    }

    /// The number of uploads that have begun and not ended.
    pub fn uploads(&self) -> usize {
        self.state(|state| state.uploads.len())
    }

    /// The method, path and range of each request.
    pub fn log(&self) -> Vec<String> {
        self.state(|state| state.log.clone())
    }

    /// The number of sent bytes of files.
    pub fn sent(&self) -> u64 {
        self.shared.sent.load(Ordering::Relaxed)
    }

    /// Waits until a client stops reading a file.
    pub fn wait_until_blocked(&self) {
        let deadline = Instant::now() + Duration::from_secs(60);
        let mut state = self.shared.state.lock().unwrap();
        while !state.is_blocked {
            let remaining =
                deadline.checked_duration_since(Instant::now()).expect("the client read the entire response");
            state = self.shared.blocked.wait_timeout(state, remaining).unwrap().0;
        }
    }
}

fn put(state: &mut ServerData, path: &str, content: ObjectContent, time: u8) {
    let version = state.objects.get(path).map_or(0, |object| object.version + 1);
    state.objects.insert(path.to_owned(), StoredObject { content, time, version });
}

fn serve(stream: impl Read + Write, kind: ServerKind, shared: &SharedServer) {
    let mut stream = BufReader::new(stream);
    while let Some(request) = read_request(&mut stream) {
        let interceptor = shared.state.lock().unwrap().interceptor.clone();
        let verdict = interceptor.map_or(Verdict::Serve, |decide| decide(&request));
        let (response, behavior) = {
            let mut state = shared.state.lock().unwrap();
            if state.stalls > 0 {
                state.stalls -= 1;
                continue;
            }
            (respond(&request, verdict, kind, &mut state), state.behavior.clone())
        };
        if send(stream.get_mut(), &request, &response, &behavior, shared).is_err() {
            return;
        }
    }
}

fn send(
    stream: &mut impl Write,
    request: &ReceivedRequest,
    response: &Response,
    behavior: &ServerBehavior,
    shared: &SharedServer,
) -> io::Result<()> {
    let (mut start, end) = response.range;
    let is_file = response.status.starts_with("20") && request.method == "GET";
    let is_chunked = behavior.is_endless && response.status.starts_with("200") && response.body.len() > 0;
    let mut head = format!("HTTP/1.1 {}\r\n", response.status);
    match is_chunked {
        true => head += "transfer-encoding: chunked\r\n",
        false => _ = write!(head, "content-length: {}\r\n", end - start),
    }
    for (name, value) in &response.headers {
        let _ = write!(head, "{name}: {value}\r\n");
    }
    head += "\r\n";
    write_all(stream, head.as_bytes(), shared)?;
    if request.method == "HEAD" {
        return Ok(());
    }
    let disconnect_offset = behavior.breaks_after.filter(|_| is_file).map(|nbytes| start + nbytes);
    while start < end {
        if disconnect_offset.is_some_and(|offset| start >= offset) {
            return Err(io::ErrorKind::ConnectionAborted.into());
        }
        if is_file {
            std::thread::sleep(behavior.pause);
        }
        let next = end.min(start + BODY_CHUNK_BYTES as u64).min(disconnect_offset.unwrap_or(u64::MAX));
        let mut chunk = response.body.part(start, next);
        if is_chunked {
            chunk = [format!("{:x}\r\n", chunk.len()).as_bytes(), &chunk, b"\r\n"].concat();
        }
        write_all(stream, &chunk, shared)?;
        if is_file {
            shared.sent.fetch_add(next - start, Ordering::Relaxed);
        }
        start = next;
    }
    if is_chunked {
        write_all(stream, b"0\r\n\r\n", shared)?;
    }
    stream.flush()
}

fn write_all(stream: &mut impl Write, mut bytes: &[u8], shared: &SharedServer) -> io::Result<()> {
    while !bytes.is_empty() {
        match stream.write(bytes) {
            Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
            Ok(nbytes) => bytes = &bytes[nbytes..],
            Err(error) if matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::TimedOut) => {
                shared.state.lock().unwrap().is_blocked = true;
                shared.blocked.notify_all();
            }
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

fn read_request(reader: &mut impl BufRead) -> Option<ReceivedRequest> {
    let mut line = String::new();
    reader.read_line(&mut line).ok().filter(|nread| *nread > 0)?;
    let mut words = line.split_whitespace();
    let (method, target) = (words.next()?.to_owned(), words.next()?.to_owned());
    let mut headers = BTreeMap::new();
    loop {
        let mut line = String::new();
        reader.read_line(&mut line).ok()?;
        let Some((name, value)) = line.trim_end().split_once(':') else { break };
        headers.insert(name.to_ascii_lowercase(), value.trim().to_owned());
    }
    let length = headers.get("content-length").map_or(0, |length| length.parse().unwrap());
    let mut body = vec![0; length];
    reader.read_exact(&mut body).ok()?;
    let url = url::Url::parse(&format!("http://server{target}")).ok()?;
    let path = object_store::path::Path::from_url_path(url.path()).ok()?;
    let query = url.query_pairs().map(|(name, value)| (name.into_owned(), value.into_owned())).collect();
    Some(ReceivedRequest { method, path: format!("/{path}"), query, headers, body })
}

fn response(status: &'static str, body: impl Into<Vec<u8>>) -> Response {
    let body = ObjectContent::Bytes(Arc::new(body.into()));
    Response { status, headers: Vec::new(), range: (0, body.len()), body }
}

fn respond(request: &ReceivedRequest, verdict: Verdict, kind: ServerKind, state: &mut ServerData) -> Response {
    // Some servers repeat the key in their message.
    let message = format!("{} may not do this", request.key().unwrap_or_default());
    let refusal =
        response("400 Bad Request", format!("<Error><Code>Refused</Code><Message>{message}</Message></Error>"));
    match verdict {
        Verdict::Serve => handle_request(request, kind, state),
        Verdict::Refuse => refusal,
        Verdict::ServeAndRefuse => {
            handle_request(request, kind, state);
            refusal
        }
        Verdict::Throttle => {
            Response { headers: vec![("retry-after", "60".to_owned())], ..response("503 Slow Down", "") }
        }
    }
}

fn handle_request(request: &ReceivedRequest, kind: ServerKind, state: &mut ServerData) -> Response {
    let range = request.headers.get("range").map_or("", String::as_str);
    state.log.push(format!("{} {} {range}", request.method, request.path).trim_end().to_owned());
    if kind == ServerKind::S3 {
        if request.key() != Some(KEY) {
            return response("403 Forbidden", "<Error><Code>AccessDenied</Code></Error>");
        }
        if request.path.starts_with("/elsewhere") {
            let region = vec![("x-amz-bucket-region", "far-away".to_owned())];
            return Response { headers: region, ..response("301 Moved Permanently", "") };
        }
        if request.path.starts_with("/nowhere") {
            return response("404 Not Found", "<Error><Code>NoSuchBucket</Code></Error>");
        }
        if request.query.contains_key("list-type") {
            if state.behavior.refuses_lists {
                return response("403 Forbidden", "<Error><Code>AccessDenied</Code></Error>");
            }
            return list(request, state);
        }
    }
    if let Some(canned) = state.canned_responses.pop_front() {
        return canned;
    }
    match (request.method.as_str(), kind) {
        ("GET" | "HEAD", _) => get(request, state),
        ("PUT" | "POST" | "DELETE", ServerKind::S3) => handle_write(request, state),
        _ => response("405 Method Not Allowed", ""),
    }
}

fn get(request: &ReceivedRequest, state: &ServerData) -> Response {
    let Some(object) = state.objects.get(&request.path) else { return response("404 Not Found", "") };
    let size = object.content.len();
    let mut headers = vec![("last-modified", format!("Wed, 21 Oct 2015 07:28:{} GMT", object.time))];
    let tag = format!("\"{}\"", object.version);
    let conditions = request.headers.get("if-match");
    match state.behavior.tags {
        Tags::Strong if conditions.is_some_and(|expected| *expected != tag) => {
            return response("412 Precondition Failed", "");
        }
        Tags::Strong => headers.push(("etag", tag)),
        // A condition never matches a weak tag.
        Tags::Weak if conditions.is_some() => return response("412 Precondition Failed", ""),
        Tags::Weak => headers.push(("etag", format!("W/{tag}"))),
        Tags::None => {}
    }
    let body = object.content.clone();
    let range = request.headers.get("range").filter(|_| !state.behavior.is_whole);
    let Some(range) = range else { return Response { status: "200 OK", headers, body, range: (0, size) } };
    headers.push(("accept-ranges", "bytes".to_owned()));
    let (start, end) = range.strip_prefix("bytes=").unwrap().split_once('-').unwrap();
    let (start, end) = match (start.parse::<u64>(), end.parse::<u64>()) {
        (Ok(start), Ok(end)) => (start, (end + 1).min(size)),
        (Ok(start), Err(_)) => (start, size),
        (Err(_), Ok(last)) => (size.saturating_sub(last), size),
        _ => return response("400 Bad Request", ""),
    };
    if start >= end {
        return response("416 Range Not Satisfiable", "");
    }
    headers.push(("content-range", format!("bytes {start}-{}/{size}", end - 1)));
    Response { status: "206 Partial Content", headers, body, range: (start, end) }
}

/// Answers `PUT`, `POST` and `DELETE` as S3 does.
fn handle_write(request: &ReceivedRequest, state: &mut ServerData) -> Response {
    let written = || Response { headers: vec![("etag", "\"written\"".into())], ..response("200 OK", "") };
    let upload = request.query.get("uploadId").and_then(|id| id.parse::<u32>().ok());
    let part = request.query.get("partNumber").and_then(|number| number.parse::<u32>().ok());
    match (request.method.as_str(), upload, part) {
        ("PUT", None, None) => {
            put(state, &request.path, ObjectContent::Bytes(Arc::new(request.body.clone())), 10);
            written()
        }
        ("PUT", Some(_), Some(part)) if state.behavior.refused_part == Some(part) => {
            response("400 Bad Request", "<Error><Code>EntityTooLarge</Code></Error>")
        }
        ("PUT", Some(id), Some(part)) => match state.uploads.get_mut(&id) {
            Some(upload) => {
                upload.parts.insert(part, request.body.clone());
                written()
            }
            None => response("404 Not Found", "<Error><Code>NoSuchUpload</Code></Error>"),
        },
        ("POST", None, None) if request.query.contains_key("uploads") => {
            let id = state.log.len() as u32;
            state.uploads.insert(id, StartedUpload { path: request.path.clone(), parts: BTreeMap::new() });
            let answer =
                format!("<InitiateMultipartUploadResult><UploadId>{id}</UploadId></InitiateMultipartUploadResult>");
            response("200 OK", answer)
        }
        ("POST", Some(id), None) => match state.uploads.remove(&id) {
            Some(upload) => {
                let bytes = upload.parts.into_values().collect::<Vec<_>>().concat();
                put(state, &upload.path, ObjectContent::Bytes(Arc::new(bytes)), 10);
                response("200 OK", "<CompleteMultipartUploadResult><ETag>whole</ETag></CompleteMultipartUploadResult>")
            }
            None => response("404 Not Found", "<Error><Code>NoSuchUpload</Code></Error>"),
        },
        ("POST", None, None) if request.query.contains_key("delete") => {
            let text = String::from_utf8_lossy(&request.body).into_owned();
            let mut answer = String::from("<DeleteResult>");
            for key in text.split("<Key>").skip(1).filter_map(|rest| rest.split("</Key>").next()) {
                state.objects.remove(&format!("{}/{key}", request.path));
                let _ = write!(answer, "<Deleted><Key>{key}</Key></Deleted>");
            }
            response("200 OK", answer + "</DeleteResult>")
        }
        ("DELETE", Some(id), None) => {
            state.uploads.remove(&id);
            response("204 No Content", "")
        }
        ("DELETE", None, None) => {
            state.objects.remove(&request.path);
            response("204 No Content", "")
        }
        _ => response("400 Bad Request", ""),
    }
}

/// Answers `ListObjectsV2`, with two entries a page, so that clients must follow the pages.
fn list(request: &ReceivedRequest, state: &ServerData) -> Response {
    const PAGE: usize = 2;
    let parameter = |name: &str| request.query.get(name).cloned().unwrap_or_default();
    let root = format!("{}/", request.path);
    let (prefix, after) = (parameter("prefix"), parameter("continuation-token"));
    // An entry without an object is a common prefix.
    let mut entries: BTreeMap<&str, Option<&StoredObject>> = BTreeMap::new();
    for (path, object) in &state.objects {
        let Some(key) = path.strip_prefix(&root).filter(|key| key.starts_with(&prefix)) else { continue };
        match key[prefix.len()..].find('/').filter(|_| !parameter("delimiter").is_empty()) {
            Some(slash) => entries.insert(&key[..=prefix.len() + slash], None),
            None => entries.insert(key, Some(object)),
        };
    }
    let matching: Vec<_> = entries.into_iter().filter(|(key, _)| *key > after.as_str()).collect();
    let page = &matching[..matching.len().min(PAGE)];
    let mut body = String::from("<?xml version=\"1.0\" encoding=\"UTF-8\"?><ListBucketResult>");
    let _ = write!(body, "<IsTruncated>{}</IsTruncated>", matching.len() > PAGE);
    if let Some((last, _)) = page.last().filter(|_| matching.len() > PAGE) {
        let _ = write!(body, "<NextContinuationToken>{last}</NextContinuationToken>");
    }
    for (key, object) in page {
        let Some(object) = object else {
            let _ = write!(body, "<CommonPrefixes><Prefix>{key}</Prefix></CommonPrefixes>");
            continue;
        };
        let _ = write!(
            body,
            "<Contents><Key>{key}</Key><LastModified>2015-10-21T07:28:{}.000Z</LastModified>\
             <ETag>\"{}\"</ETag><Size>{}</Size><StorageClass>STANDARD</StorageClass></Contents>",
            object.time,
            object.version,
            object.content.len()
        );
    }
    body += "</ListBucketResult>";
    Response { headers: vec![("content-type", "application/xml".into())], ..response("200 OK", body) }
}
