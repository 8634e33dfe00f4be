//! Node's modules and globals in JavaScript handlers: the same results as on Node, or an error that names the API.

#![expect(clippy::unwrap_used, reason = "a failed step fails the test")]

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;
use std::{env, fs};

use sprag_build::{Import, Language, Progress, Toolbox, build, new};
use sprag_core::ids::EntityName;
use sprag_core::message::Body;
use sprag_core::run::End;
use sprag_runtime::{Destinations, Handler, HandlerConfig, Limits, RunInput, Runtime, RuntimeConfig};

const FILES: [(&str, &str); 10] = [
    ("package.json", r#"{"type": "module", "main": "handler.js", "sprag": {"nodeBuilds": ["selected"]}}"#),
    ("node_modules/selected/package.json", r#"{"browser": "../library/parser.js"}"#),
    ("node_modules/selected/index.js", "module.exports = 'Node build';"),
    ("handler.js", include_str!("node/handler.js")),
    ("same.mjs", include_str!("node/same.mjs")),
    ("node_modules/library/index.js", include_str!("node/library.cjs")),
    ("node_modules/library/package.json", r#"{"browser": {"./parser.js": "./parser.browser.js"}}"#),
    ("node_modules/library/parser.js", "module.exports = 'portable';"),
    ("node_modules/library/parser.browser.js", "module.exports = new DOMParser();"),
    // The source map, {"version":3,"sources":[],"names":[],"mappings":"A"}, has a segment without a source.
    (
        "node_modules/library/mapped.js",
        "module.exports = 1;\n//# sourceMappingURL=data:application/json;base64,\
         eyJ2ZXJzaW9uIjozLCJzb3VyY2VzIjpbXSwibmFtZXMiOltdLCJtYXBwaW5ncyI6IkEifQ==",
    ),
];

/// An event type of `node/handler.js`, and a part of its result.
const CASES: [(&str, &str); 17] = [
    ("Selected", "published Node build"),
    ("ReadFile", "node:fs.readFileSync is not available in handlers. Import the file"),
    ("ReadFileLater", "node:fs/promises.readFile is not available"),
    ("Request", "node:https.request is not available in handlers. Use fetch"),
    ("Thread", "node:worker_threads.Worker is not available"),
    ("Cipher", "node:crypto.createCipheriv is not available in handlers. For ciphers"),
    ("PublicKeyType", "published public"),
    ("PublicKeyUse", "node:crypto with a public or private key is not available"),
    ("GenerateKey", "crypto.subtle.generateKey is not available"),
    ("ImportKey", "importKey for PBKDF2 in raw format is not available in handlers. Use pbkdf2"),
    ("WebAssembly", "ReferenceError: WebAssembly is not available"),
    ("Variable", "process.env.API_URL is not available in handlers. Put the value into the handler's config"),
    ("ImportedVariable", "process.env.API_URL is not available"),
    ("Mode", "published undefined"),
    ("Tick", "SyntaxError"),
    (
        "Library",
        r#"{"process":"undefined","version":[null,"20"],"variable":"unset","threads":false,"parser":"portable""#,
    ),
    ("Driver", "Cannot find module 'optional-driver'"),
];

fn create_project(parent: &Path) -> PathBuf {
    // The imports of the conformance handler, whose engine is prepared already.
    new(parent, "portable", Language::JavaScript, &[Import::State, Import::Config, Import::Http]).unwrap()
}

/// Returns the component, and the steps and warnings that the build printed.
fn build_project(project: &Path) -> (Vec<u8>, String) {
    let default_tools = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../.work/tools");
    let toolbox = Toolbox::new(env::var_os("SPRAG_TOOLS").map_or(default_tools, PathBuf::from)).unwrap();
    let mut steps = String::new();
    let built = build(&[project.to_owned()], None, &toolbox, &mut |progress| {
        if let Progress::Step(step) = progress {
            steps += step;
        }
    });
    (fs::read(&built.unwrap_or_else(|error| panic!("{error}"))[0].file).unwrap(), steps)
}

struct AnyDestination;

impl Destinations for AnyDestination {
    fn check(&self, _: &EntityName) -> Result<(), String> {
        Ok(())
    }
}

async fn deliver(handler: &Arc<Handler>, event_type: &str) -> String {
    let output = handler
        .run(RunInput {
            event_type: event_type.into(),
            destinations: Arc::new(AnyDestination),
            max_body: 4 << 20,
            ..RunInput::default()
        })
        .await;
    match (output.end, output.unit.outgoing.first().map(|outgoing| &outgoing.message.body)) {
        (End::Done, Some(Body::Data(body))) => format!("published {}", String::from_utf8_lossy(body)),
        (End::Failed { failure, .. }, _) => failure.text,
        other => panic!("{event_type}: {other:?}"),
    }
}

fn results_on_node(project: &Path) -> String {
    let script = "import { results } from './same.mjs'; console.log('published', (await results()).join('\\n'))";
    let output =
        Command::new("node").args(["--input-type=module", "-e", script]).current_dir(project).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

#[tokio::test]
async fn node_apis_give_the_results_of_node_or_name_an_alternative() {
    let parent = tempfile::tempdir().unwrap();
    let project = create_project(parent.path());
    for (name, text) in FILES {
        fs::create_dir_all(project.join(name).parent().unwrap()).unwrap();
        fs::write(project.join(name), text).unwrap();
    }
    let (component, steps) = build_project(&project);
    assert!(steps.contains("process.env.NODE_ENV is always undefined"), "{steps}");

    let cache_dir = sprag_runtime::default_cache_dir();
    let runtime = Runtime::new(RuntimeConfig { cache_dir, max_instances: 4, max_kept: 0, ..RuntimeConfig::default() });
    let config = HandlerConfig {
        grant: ["state", "http:localhost"].map(String::from).into(),
        config: Some([].into()),
        limits: Limits { time: Duration::from_secs(3600), ..Limits::default() },
        ..HandlerConfig::default()
    };
    let handler = runtime.unwrap().load(&component, config, |_| {}).unwrap();

    let (actual, expected) = (deliver(&handler, "Compare").await, results_on_node(&project));
    for (actual, expected) in actual.lines().zip(expected.lines()) {
        assert_eq!(actual, expected);
    }
    assert_eq!(actual.lines().count(), expected.lines().count());
    for (event_type, expected) in CASES {
        let result = deliver(&handler, event_type).await;
        assert!(result.contains(expected), "{event_type}: {result}");
    }
}

#[test]
fn names_in_strings_and_local_variables_include_no_polyfill() {
    let parent = tempfile::tempdir().unwrap();
    let project = create_project(parent.path());
    let source = project.join("handler.js");
    let addition = "export const run = (process, global) => [process.env, global, 'Buffer'];";
    fs::write(&source, fs::read_to_string(&source).unwrap() + addition).unwrap();
    // The snapshot holds the bundle's text.
    let text = String::from_utf8_lossy(&build_project(&project).0).into_owned();
    assert!(text.contains("/prelude.mjs") && !text.contains("/node/globals/"));
}
