//! What a Python handler's top-level code leaves in the snapshot, its environment, and extension modules.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use serde_json::{Value as Json, json};
use sprag_build::{Import, Language, Progress, build, new};
use sprag_runtime::{HandlerConfig, Limits, Runtime, RuntimeConfig};

use super::{Guest, runtime};
use crate::builds::new_and_build::toolbox;

const REPORT: &str = r#"
from sprag import WitWorld, on, publish
on("Conformance")(lambda message: publish("reports", "Report", json={"results": results()}) and None)
"#;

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
    let cache_dir = sprag_runtime::default_cache_dir();
    let host = Runtime::new(RuntimeConfig { cache_dir, max_instances: 4, max_kept: 1, ..RuntimeConfig::default() });
    let config = HandlerConfig {
        grant: ["state", "http:localhost"].map(String::from).into(),
        config: Some([].into()),
        env: variables.iter().map(|&(name, value)| (name.to_owned(), value.to_owned())).collect(),
        limits: Limits { time: Duration::from_secs(3600), ..Limits::default() },
        ..HandlerConfig::default()
    };
    let guest = Guest { handler: host.unwrap().load(component, config, |_| {}).map_err(|error| error.to_string())? };
    let tokio = runtime();
    Ok([(); 2].map(|()| tokio.block_on(guest.results(guest.input(json!({}))))))
}

mod builds {
    use super::*;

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
            ("avatars.py", "try:\n    import imaging.codec\n    render = print\nexcept ImportError:\n    SIZE = 8"),
            ("mailer.py", "import os\nregion = os.getenv('REGION')"),
        ] {
            fs::write(packages.join(file), text).unwrap();
        }
        fs::write(directory.join("pyproject.toml"), "[tool.sprag]\nunavailable-packages = ['imaging']").unwrap();
        fs::write(directory.join("placeholders.py"), include_str!("cases/python_placeholders.py")).unwrap();
        let Outcome { warnings, component, runs: [first, second], .. } = build_and_run(&directory);
        assert!(warnings.len() == 1 && warnings[0].contains("reads random data"), "{warnings:#?}");
        assert_eq!(first[0], json!(["eu", "eu", "live"]));
        // An id from top-level code stays, and a generator gets a new seed.
        assert_eq!(first[..2], second[..2]);
        assert_ne!(first[2], second[2]);

        let [other, _] = load_and_run(&component, &[("REGION", "Zürich")]).unwrap();
        assert_eq!(other[..2], [json!(["Zürich", "Zürich", "default"]), first[1].clone()]);
        let error = load_and_run(&component, &[]).unwrap_err();
        assert!(error.contains("KeyError: 'REGION'") && !error.contains("_sprag_"), "{error}");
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
                let (place, rest) =
                    warning.split_once('\n').unwrap().0.split_once(&format!("handler.py:{line}")).unzip();
                place == Some("snapshot: ")
                    && rest.is_some_and(|rest| rest.starts_with([':', ' ']) && rest.contains(text))
            };
            assert!(warnings.iter().any(is_match), "line {line}: {warnings:#?}");
        }
        assert_eq!(warnings.len(), marked.count(), "{warnings:#?}");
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
