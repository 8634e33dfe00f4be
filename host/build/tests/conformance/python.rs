//! What a Python handler's top-level code leaves in the snapshot, its environment, and extension modules.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use serde_json::{Value as Json, json};
use sprag_build::{Import, Language, Progress, build, new};
use sprag_core::run::End;
use sprag_runtime::{HandlerConfig, Limits, RunOutput, Runtime, RuntimeConfig};

use super::{Guest, runtime};
use crate::builds::new_and_build::toolbox;

const REPORT: &str = r#"
from sprag import WitWorld, on, publish
@on("Conformance")
def report(message):
    publish("reports", "Report", json={"results": eval(message.json().get("code", "results()"))})
def catch(code):
    try:
        exec(code)
    except Exception:
        return []
def zähle():
    while True: sum(range(9))
"#;

/// Code whose error `catch` ignores, the name of its refusal, and a part of the text.
const REFUSALS: [(&str, &str, &str); 31] = [
    ("import smtplib; smtplib.SMTP('mail.invalid', 25)", "socket:mail.invalid:25", "an HTTP API for mail"),
    ("import socket as s; s.socket(type=s.SOCK_DGRAM).sendto(b'', ('s.invalid', 1))", "socket:s.invalid:1", "UDP"),
    ("import socket as s; s.socket(s.AF_UNIX).connect('/absent.sock')", "socket:/absent.sock", "a Unix socket"),
    ("import socket as s; c = s.create_connection(('s.invalid', 1)); c.send(b'a')", "socket:s.invalid:1", "protocol"),
    ("import subprocess; subprocess.run('true')", "subprocess", "call a service"),
    ("os.system('true')", "subprocess", "os.system is not available"),
    ("os.fork()", "subprocess", "os.fork is not available"),
    ("import os; os.spawnlp(0, 'true', *['true'])", "subprocess", "os.spawnlp is not available"),
    ("os.posix_spawnp('true', ['true'], {})", "subprocess", "os.posix_spawnp is not available"),
    ("os.mkfifo('/tmp/pipe')", "os.mkfifo", "only plain files"),
    ("import _thread; _thread.start_joinable_thread(print)", "thread", "Call the function directly"),
    ("threading.Thread().start()", "thread", "Call the function directly"),
    ("import tempfile; tempfile.mkdtemp()", "folder:/tmp", "a writable folder at /tmp"),
    ("pathlib.Path('report.csv').write_text('')", "folder:.", "Use io.BytesIO"),
    ("open(os.path.abspath('app.log'), 'a')", "folder:.", "Use io.BytesIO"),
    ("open(__file__, 'r+')", "folder:.", "Use io.BytesIO"),
    ("import io; io.FileIO('/out/a', 'w')", "folder:/out", "a writable folder at /out"),
    ("import io; type('Raw', (io.FileIO,), {})(file='/out/a', mode='a')", "folder:/out", "a writable folder at /out"),
    ("os.symlink('/in/a', '/out/a')", "folder:/out", "a writable folder at /out"),
    ("os.link('/in/a', dst='/out/a')", "folder:/out", "a writable folder at /out"),
    ("os.truncate('/out/a', 0)", "folder:/out", "a writable folder at /out"),
    ("os.utime('/out/a')", "folder:/out", "a writable folder at /out"),
    ("import shutil; shutil.rmtree('/out', ignore_errors=True)", "folder:/out", "a writable folder at /out"),
    ("import shutil; shutil.rmtree('/out/a', onexc=print)", "folder:/out", "a writable folder at /out"),
    ("os.remove('/uploads/a.png')", "folder:/uploads", "a writable folder at /uploads"),
    ("import sqlite3; sqlite3.connect('/data/cache.db')", "folder:/data", "unable to open database file"),
    ("import sqlite3; sqlite3.Connection('/data/cache.db')", "folder:/data", "unable to open database file"),
    ("import sqlite3; sqlite3.connect(':memory:').execute(\"ATTACH '/data/a' AS a\")", "folder:/data", "/data/a"),
    ("placeholders.encode()", "package:imaging", "imaging.codec.encode is not available"),
    ("placeholders.render()", "package:imaging", "It needs the package imaging"),
    ("import avatars; avatars.crop()", "package:imaging", "because avatars could not import the package imaging"),
];
const PROBES: &str = "import platform, socket, socketserver, uuid
platform.platform(), uuid.getnode(), socket.getfqdn(), socketserver.UnixStreamServer
assert not hasattr(os, 'fork') and getattr(os, 'chown', None) is None
catch('os.fork'), catch('print(os.spawnl)'), catch('from os import fork'), catch('os.getuid()')
catch('import io; io.FileIO(\"/absent\")')
catch('pathlib.Path(\"~/.cache/a\").expanduser().mkdir(parents=True)')
catch('import lzma'), catch('open(\"/absent\")'), catch('placeholders.ctypes.CDLL(\"c\")')";

/// A project whose handler is `source`, which defines `results()`.
fn project(parent: &Path, source: &str) -> PathBuf {
    // The imports of the conformance handler, whose interpreter is prepared already.
    let directory = new(parent, "snapshot", Language::Python, &[Import::State, Import::Config, Import::Http]).unwrap();
    fs::write(directory.join("handler.py"), format!("{source}{REPORT}")).unwrap();
    directory
}

struct Outcome {
    warnings: Vec<String>,
    steps: Vec<String>,
    component: Vec<u8>,
    /// The results of two messages.
    runs: [Vec<Json>; 2],
}

fn build_and_run(directory: &Path) -> Outcome {
    let (mut warnings, mut steps) = (Vec::new(), Vec::new());
    let mut report = |progress: Progress<'_>| match progress {
        Progress::Warning(text) => warnings.push(text.to_owned()),
        Progress::Step(text) => steps.push(text.to_owned()),
        Progress::Detail(_) => {}
    };
    let built = build(&[directory.to_owned()], None, &toolbox(), &mut report).unwrap_or_else(|error| panic!("{error}"));
    let component = fs::read(&built[0].file).unwrap();
    let runs = load_and_run(&component, &[("REGION", "eu"), ("MODE", "live")]).unwrap();
    Outcome { warnings, steps, component, runs }
}

fn load_and_run(component: &[u8], variables: &[(&str, &str)]) -> Result<[Vec<Json>; 2], String> {
    let guest = load(component, variables, &["package:imaging", "entropy:handler.py"], Duration::from_secs(3600))?;
    let tokio = runtime();
    Ok([(); 2].map(|()| tokio.block_on(guest.results(guest.input(json!({}))))))
}

fn evaluate(guest: &Guest, code: &str) -> RunOutput {
    runtime().block_on(guest.handler.run(guest.input(json!({ "code": code }))))
}

fn load(component: &[u8], variables: &[(&str, &str)], ignored: &[&str], time: Duration) -> Result<Guest, String> {
    let cache_dir = sprag_runtime::default_cache_dir();
    let host = Runtime::new(RuntimeConfig { cache_dir, max_instances: 4, max_kept: 1, ..RuntimeConfig::default() });
    let config = HandlerConfig {
        grant: ["state", "http:localhost"].map(String::from).into(),
        config: Some([].into()),
        env: variables.iter().map(|&(name, value)| (name.to_owned(), value.to_owned())).collect(),
        ignore_refusals: ignored.iter().map(|&name| name.to_owned()).collect(),
        limits: Limits { time, ..Limits::default() },
        ..HandlerConfig::default()
    };
    Ok(Guest {
        language: "python".to_owned(),
        handler: host.unwrap().load(component, config, |_| {}).map_err(|error| error.to_string())?,
    })
}

mod builds {
    use super::*;

    const AVATARS: &str = "try:
    import imaging.codec
    render = print
except ImportError:
    SIZE = 8
def crop():
    render()";

    #[test]
    fn top_level_code_sees_the_variables_of_each_load_and_listed_packages_fail_on_use() {
        let parent = tempfile::tempdir().unwrap();
        let directory = project(parent.path(), include_str!("cases/python_environment.py"));
        let packages = directory.join(".venv/lib/python3.11/site-packages");
        fs::create_dir_all(packages.join("imaging")).unwrap();
        for (file, text) in [
            ("imaging/__init__.py", "FORMATS = ['png']"),
            ("imaging/codec.py", "from ._core import *"),
            ("imaging/_core.cpython-311-x86_64-linux-gnu.so", ""),
            ("avatars.py", AVATARS),
            ("mailer.py", "import os\nregion = os.getenv('REGION')"),
        ] {
            fs::write(packages.join(file), text).unwrap();
        }
        let manifest = "[tool.sprag]\nunavailable-packages = ['imaging']";
        fs::write(directory.join("pyproject.toml"), manifest).unwrap();
        fs::write(directory.join("placeholders.py"), include_str!("cases/python_placeholders.py")).unwrap();
        let Outcome { warnings, component, runs: [first, second], .. } = build_and_run(&directory);
        assert!(warnings.len() == 1 && warnings[0].contains("draws random data"), "{warnings:#?}");
        assert_eq!(first[0], json!(["eu", "eu", "live"]));
        // An id from top-level code stays, and a generator gets a new seed.
        assert_eq!(first[..2], second[..2]);
        assert_ne!(first[2], second[2]);

        let [other, _] = load_and_run(&component, &[("REGION", "Zürich")]).unwrap();
        assert_eq!(other[..2], [json!(["Zürich", "Zürich", "default"]), first[1].clone()]);
        let error = load_and_run(&component, &[]).unwrap_err();
        assert!(error.contains("KeyError: 'REGION'") && !error.contains("_sprag_"), "{error}");

        let load_ignoring = |names| load(&component, &[("REGION", "eu")], names, Duration::from_secs(3600));
        let error = load_ignoring(&[]).err().unwrap();
        assert!(error.contains("handler.py:18: top-level code draws random data"), "{error}");
        let guest = load_ignoring(&["entropy:*"]).unwrap();
        for (code, name, part) in REFUSALS {
            let end = evaluate(&guest, &format!("catch({code:?})")).end;
            let End::Failed { failure, .. } = end else { panic!("{code}: {end:?}") };
            let is_explained = failure.text.contains(part) && failure.text.contains(&format!("= [{name:?}]"));
            assert!(failure.kind == "refused" && is_explained, "{code}: {failure:?}");
        }
        assert_eq!(evaluate(&guest, &format!("exec({PROBES:?})")).end, End::Done);
    }

    #[test]
    fn generators_are_reseeded_and_frozen_values_are_reported() {
        let source = include_str!("cases/python_top_level.py");
        let parent = tempfile::tempdir().unwrap();
        let directory = project(parent.path(), &format!("{source}import tracer\n"));
        let packages = directory.join(".venv/lib/python3.11/site-packages");
        fs::create_dir_all(packages.join("tracer-1.dist-info")).unwrap();
        fs::write(packages.join("tracer-1.dist-info/RECORD"), "tracer.py,,").unwrap();
        fs::write(packages.join("tracer.py"), "import os\nos.getenv('TRACER_DEBUG')").unwrap();
        let Outcome { warnings, component, runs: [first, second], .. } = build_and_run(&directory);

        // A library's switch does not move top-level code to the load, and a value for it is not ignored.
        let error = load_and_run(&component, &[("TRACER_DEBUG", "1")]).unwrap_err();
        assert!(error.contains("tracer.py:2 read TRACER_DEBUG during the build"), "{error}");

        let unseeded = first[0].as_object().unwrap();
        assert_eq!(unseeded.len(), 7);
        for (name, value) in unseeded {
            assert_ne!(*value, second[0][name], "{name}");
        }
        // The second value of `random.Random(42)` on CPython, and the messages for `ctypes`.
        let missing = "ctypes.CDLL is not available in a Sprag handler.";
        assert_eq!(first[1..], [json!(0.025_010_755_222_666_936), json!("fallback"), json!(missing)]);
        assert_eq!(first[1..], second[1..]);

        let marked = (1..).zip(source.lines()).filter_map(|(line, code)| Some((line, code.split_once("# warns: ")?.1)));
        for (line, text) in marked.clone() {
            let is_match = |warning: &String| {
                let (place, rest) = warning.lines().next().unwrap().split_once(&format!("handler.py:{line}")).unzip();
                place == Some("snapshot: ")
                    && rest.is_some_and(|rest| rest.starts_with([':', ' ']) && rest.contains(text))
            };
            assert!(warnings.iter().any(is_match), "line {line}: {warnings:#?}");
        }
        assert_eq!(warnings.len(), marked.count(), "{warnings:#?}");

        let output = evaluate(&load(&component, &[], &["entropy:*"], Duration::from_secs(1)).unwrap(), "zähle()");
        let End::Failed { failure, .. } = output.end else { panic!("{:?}", output.end) };
        let last_line = fs::read_to_string(directory.join("handler.py")).unwrap().lines().count();
        assert!(failure.text.ends_with(&format!("(at handler.py:{last_line} in zähle)")), "{failure:?}");
        assert!(output.unit.log_tail.unwrap().contains(" in report\n"));
    }
}

mod variants {
    use super::*;

    #[test]
    fn hash_order_depends_on_neither_the_interpreter_nor_addresses() {
        let parent = tempfile::tempdir().unwrap();
        let Outcome { runs: [first, second], .. } =
            build_and_run(&project(parent.path(), include_str!("cases/python_hash_order.py")));
        // CPython uses FNV on WASI. This is its 32-bit hash of "a" with a seed of zero.
        assert_eq!(first[..2], [json!(-468_864_544), json!([])]);
        assert_eq!(first, second);
    }

    /// Builds twice, so only the soak runs it.
    #[test]
    fn deferred_top_level_code_has_the_same_hash_order() {
        let [built, deferred] = ["", "import os\nos.environ['REGION']\n"].map(|read| {
            let parent = tempfile::tempdir().unwrap();
            let source = format!("{}{read}", include_str!("cases/python_hash_order.py"));
            build_and_run(&project(parent.path(), &source)).runs
        });
        assert_eq!(built, deferred);
    }

    /// Takes minutes with an empty toolbox, so only the soak runs it.
    #[test]
    fn extensions_are_compiled_from_source_or_taken_from_a_wheel() {
        let source = r#"
import decimal, pydantic, rpds
class Order(pydantic.BaseModel):
    total: decimal.Decimal
def results():
    try:
        Order(total="x")
    except pydantic.ValidationError as error:
        order = Order.model_validate_json('{"total": "19.90"}')
        return [order.model_dump_json(), error.errors()[0]["type"], rpds.HashTrieMap().insert("a", 1)["a"]]
"#;
        let parent = tempfile::tempdir().unwrap();
        let directory = project(parent.path(), source);
        let requirements = directory.join("requirements.txt");
        fs::write(&requirements, "pydantic==2.14.4\nrpds-py==2026.12.2\njiter==0.21.0\n").unwrap();
        let compiled = build_and_run(&directory);
        assert_eq!(compiled.runs[1], [json!(r#"{"total":"19.90"}"#), json!("decimal_parsing"), json!(1)]);
        assert_eq!(compiled.warnings, [""; 0]);
        assert!(!compiled.steps.iter().any(|step| step.contains("jiter")), "unused: {:?}", compiled.steps);

        // A wheel with the module that was just compiled, and no source that could be compiled again.
        let mut tools = fs::read_dir(crate::builds::new_and_build::tools()).unwrap().map(|entry| entry.unwrap().path());
        let is_rpds = |path: &PathBuf| path.to_str().unwrap().contains("python-extension-rpds_py-2026.12.2-");
        let module = tools.find(|path| is_rpds(path) && path.is_dir()).unwrap().join("module.wasm");
        let script = r#"
import sys, zipfile
with zipfile.ZipFile("rpds_py-0-cp314-cp314-wasi_0_0_0_wasm32.whl", "w") as wheel:
    wheel.write(sys.argv[1], "rpds/rpds.cpython-314-wasm32-wasi.so")
    wheel.writestr("rpds/__init__.py", "from .rpds import *")
    wheel.writestr("rpds_py-0.dist-info/METADATA", "Metadata-Version: 2.1\nName: rpds-py\nVersion: 0\n")
    wheel.writestr("rpds_py-0.dist-info/WHEEL", "Wheel-Version: 1.0\nRoot-Is-Purelib: false\n")
    wheel.writestr("rpds_py-0.dist-info/RECORD", "")
"#;
        assert!(
            Command::new("python3")
                .args(["-c", script])
                .arg(module)
                .current_dir(&directory)
                .status()
                .unwrap()
                .success()
        );
        fs::write(&requirements, "pydantic==2.14.4\n./rpds_py-0-cp314-cp314-wasi_0_0_0_wasm32.whl\n").unwrap();
        let shipped = build_and_run(&directory);
        assert_eq!(shipped.runs, compiled.runs);
        assert!(!shipped.steps.iter().any(|step| step.contains("for WebAssembly")), "{:?}", shipped.steps);
    }
}
