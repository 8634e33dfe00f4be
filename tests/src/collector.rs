//! Who takes what a host pushes by OTLP: a receiver of ours that reads it with OpenTelemetry's own messages, and a collector that others run.

use std::{
    collections::BTreeMap,
    env, fs,
    io::{BufRead as _, BufReader, Read as _, Write as _},
    net::{SocketAddr, TcpListener, TcpStream},
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::SeqCst},
    },
    thread,
};

use flate2::read::GzDecoder;
use opentelemetry_proto::tonic::{
    collector::{metrics::v1::ExportMetricsServiceRequest, trace::v1::ExportTraceServiceRequest},
    common::v1::{AnyValue, KeyValue, any_value::Value},
    metrics::v1::Metric,
    trace::v1::{Span as Written, span::SpanKind, status::StatusCode},
};
use parking_lot::Mutex;
use prost::Message as _;

use crate::host::{PATIENCE, until};

/// A span, as tests look at it.
#[derive(Debug, Clone)]
pub struct Span {
    pub trace: String,
    pub id: String,
    /// Empty for the first of its trace.
    pub parent: String,
    pub name: String,
    pub kind: SpanKind,
    /// Trace and span of each.
    pub links: Vec<(String, String)>,
    pub attributes: BTreeMap<String, String>,
    /// The text of its status, when that is an error.
    pub error: Option<String>,
    /// What is noted in it.
    pub events: Vec<(String, BTreeMap<String, String>)>,
}

impl Span {
    pub fn get(&self, attribute: &str) -> &str {
        self.attributes.get(attribute).map_or("", String::as_str)
    }
}

/// All that has come so far.
#[derive(Debug, Default, Clone)]
pub struct Received {
    pub spans: Vec<Span>,
    /// The metrics of each push.
    pub pushes: Vec<Vec<Metric>>,
    /// Who the last one was from.
    pub resource: BTreeMap<String, String>,
    /// Header lines of the last request, in small letters.
    pub headers: Vec<String>,
    /// Every body as it came.
    pub bytes: Vec<Vec<u8>>,
}

/// The receiver. It answers until the test ends.
pub struct Receiver {
    address: SocketAddr,
    received: Arc<Mutex<Received>>,
    refusals: Arc<AtomicUsize>,
}

impl Receiver {
    pub fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").expect("there is a free port");
        let address = listener.local_addr().expect("it is bound");
        let (received, refusals) = (Arc::<Mutex<Received>>::default(), Arc::<AtomicUsize>::default());
        let (into, refuse) = (Arc::clone(&received), Arc::clone(&refusals));
        thread::spawn(move || {
            for stream in listener.incoming().map_while(Result::ok) {
                let (into, refuse) = (Arc::clone(&into), Arc::clone(&refuse));
                // A connection that breaks off is the client's affair.
                thread::spawn(move || serve(&stream, &into, &refuse));
            }
        });
        Self { address, received, refusals }
    }

    pub fn url(&self) -> String {
        format!("http://{}", self.address)
    }

    /// The next so many requests are answered with 503.
    pub fn refuse(&self, count: usize) {
        self.refusals.store(count, SeqCst);
    }

    pub fn refusals_left(&self) -> usize {
        self.refusals.load(SeqCst)
    }

    pub fn received(&self) -> Received {
        self.received.lock().clone()
    }

    /// Waits for so many spans of which this holds.
    #[track_caller]
    pub fn spans(&self, what: &str, count: usize, wanted: impl Fn(&Span) -> bool) -> Vec<Span> {
        until(what, PATIENCE, || {
            let found: Vec<Span> = self.received.lock().spans.iter().filter(|span| wanted(span)).cloned().collect();
            (found.len() >= count).then_some(found)
        })
    }
}

fn serve(stream: &TcpStream, into: &Mutex<Received>, refusals: &AtomicUsize) -> Option<()> {
    let mut reader = BufReader::new(stream);
    loop {
        let mut lines = Vec::new();
        loop {
            let mut line = String::new();
            if reader.read_line(&mut line).ok()? == 0 {
                return None;
            }
            if line.trim().is_empty() {
                break;
            }
            lines.push(line.trim().to_ascii_lowercase());
        }
        let length = lines.iter().find_map(|line| line.strip_prefix("content-length:")?.trim().parse().ok());
        let mut body = vec![0; length.expect("clients of OTLP say how long it is")];
        reader.read_exact(&mut body).ok()?;
        if lines.iter().any(|line| line == "content-encoding: gzip") {
            let mut unpacked = Vec::new();
            GzDecoder::new(&*body).read_to_end(&mut unpacked).expect("it is packed as it says");
            body = unpacked;
        }
        let refused = refusals.fetch_update(SeqCst, SeqCst, |left| left.checked_sub(1)).is_ok();
        if !refused {
            take(&lines, body, &mut into.lock());
        }
        let status = if refused { "503 Service Unavailable" } else { "200 OK" };
        let head = format!("HTTP/1.1 {status}\r\ncontent-type: application/x-protobuf\r\ncontent-length: 0\r\n\r\n");
        (&mut &*stream).write_all(head.as_bytes()).ok()?;
    }
}

fn take(lines: &[String], body: Vec<u8>, into: &mut Received) {
    let first = lines.first().map_or("", String::as_str);
    if first.starts_with("post /v1/traces ") {
        let request = ExportTraceServiceRequest::decode(&*body).expect("it is OTLP");
        for resource in request.resource_spans {
            into.resource = texts(resource.resource.map(|it| it.attributes).unwrap_or_default());
            into.spans.extend(resource.scope_spans.into_iter().flat_map(|scope| scope.spans).map(span));
        }
    } else if first.starts_with("post /v1/metrics ") {
        let request = ExportMetricsServiceRequest::decode(&*body).expect("it is OTLP");
        for resource in request.resource_metrics {
            into.resource = texts(resource.resource.map(|it| it.attributes).unwrap_or_default());
            into.pushes.push(resource.scope_metrics.into_iter().flat_map(|scope| scope.metrics).collect());
        }
    } else {
        panic!("nothing of OTLP: {first}");
    }
    into.headers = lines.to_vec();
    into.bytes.push(body);
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Attributes as texts.
pub fn texts(attributes: Vec<KeyValue>) -> BTreeMap<String, String> {
    let text = |value: Option<AnyValue>| match value.and_then(|it| it.value) {
        Some(Value::StringValue(text)) => text,
        Some(Value::IntValue(number)) => number.to_string(),
        Some(Value::DoubleValue(number)) => number.to_string(),
        other => panic!("nothing that a host writes: {other:?}"),
    };
    attributes.into_iter().map(|it| (it.key, text(it.value))).collect()
}

fn span(written: Written) -> Span {
    let kind = written.kind();
    let error = written.status.filter(|status| status.code() == StatusCode::Error).map(|status| status.message);
    Span {
        trace: hex(&written.trace_id),
        id: hex(&written.span_id),
        parent: hex(&written.parent_span_id),
        name: written.name,
        kind,
        links: written.links.iter().map(|link| (hex(&link.trace_id), hex(&link.span_id))).collect(),
        attributes: texts(written.attributes),
        error,
        events: written.events.into_iter().map(|event| (event.name, texts(event.attributes))).collect(),
    }
}

/// A collector that others made: Rotel, which `./x` installs for the tests.
pub struct Collector {
    child: Child,
    url: String,
}

impl Collector {
    /// It gives what it has taken to the receiver.
    pub fn start(folder: &Path, receiver: &Receiver) -> Self {
        let binary = env::var_os("SPRAG_COLLECTOR").map_or_else(
            || PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("../.work/collector/rotel/rotel-agent"),
            PathBuf::from,
        );
        assert!(
            binary.exists(),
            "{} is missing: ./x test services installs it, or name one in SPRAG_COLLECTOR",
            binary.display()
        );
        // No other test binds this loopback address, so the ports stay free.
        let free = [(); 2].map(|()| TcpListener::bind("127.0.0.3:0").expect("there is a free port"));
        let [http, grpc] = free.map(|listener| listener.local_addr().expect("it is bound"));
        let file = |name: &str| folder.join(name).display().to_string();
        let log = fs::File::create(folder.join("collector.txt")).expect("the folder can be written");
        let mut child = Command::new(binary)
            .arg("start")
            .args(["--pid-file", &file("collector.pid"), "--log-file", &file("collector.log")])
            .args(["--otlp-http-endpoint", &http.to_string(), "--otlp-grpc-endpoint", &grpc.to_string()])
            .args(["--exporter", "otlp", "--otlp-exporter-protocol", "http"])
            .args(["--otlp-exporter-endpoint", &receiver.url()])
            .stdin(Stdio::null())
            .stdout(log.try_clone().expect("a file can be shared"))
            .stderr(log)
            .spawn()
            .expect("the collector starts");
        until("the collector listens", PATIENCE, || {
            assert!(matches!(child.try_wait(), Ok(None)), "{:?}", fs::read_to_string(folder.join("collector.txt")));
            TcpStream::connect(http).ok()
        });
        Self { child, url: format!("http://{http}") }
    }

    pub fn url(&self) -> &str {
        &self.url
    }
}

impl Drop for Collector {
    fn drop(&mut self) {
        _ = self.child.kill();
        _ = self.child.wait();
    }
}
