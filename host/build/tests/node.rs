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

const FILES: &[(&str, &str)] = &[
    ("package.json", r#"{"type": "module", "main": "handler.js", "sprag": {"nodeBuilds": ["selected"]}}"#),
    ("node_modules/selected/package.json", r#"{"browser": "../library/parser.js"}"#),
    ("node_modules/selected/index.js", "module.exports = 'Node build';"),
    ("handler.js", include_str!("node/handler.js")),
    ("compute.mjs", include_str!("node/compute.mjs")),
    ("same.mjs", include_str!("node/same.mjs")),
    ("node_modules/library/index.js", include_str!("node/library.cjs")),
    ("node_modules/library/package.json", r#"{"browser": {"./parser.js": "./parser.browser.js"}}"#),
    ("node_modules/library/parser.js", "module.exports = 'portable';"),
    ("node_modules/library/parser.browser.js", "module.exports = new DOMParser();"),
    ("wasm.mjs", include_str!("node/wasm.mjs")),
    // (module (type (func (param v128))))
    ("vectors.wasm", "\0asm\x01\0\0\0\x01\x05\x01\x60\x01\x7b\0"),
    ("imports.mjs", "export const double = (value) => value * 2n;"),
    ("views/tsconfig.json", r#"{"compilerOptions": {"jsx": "preserve"}}"#),
    ("views/automatic.tsx", "export default <a />;"),
    ("views/pragma.jsx", "/** @jsx String */ export default <b />;"),
    ("views/factory/tsconfig.json", r#"{"compilerOptions": {"jsx": "preserve", "jsxFactory": "String"}}"#),
    ("views/factory/index.tsx", "export default <i />;"),
    ("node_modules/react/jsx-runtime.js", "export const jsx = (tag) => `automatic ${tag}`;"),
    ("node_modules/addon/package.json", r#"{"binary": {}}"#),
    ("node_modules/addon/index.js", "module.exports = require('./addon.node');"),
    ("node_modules/addon/addon.node", ""),
    ("node_modules/addon/fallback.js", "try { exports.kind = require('addon'); } catch { exports.kind = 'plain'; }"),
    ("node_modules/ioredis/package.json", r#"{"main": "built/Redis.js"}"#),
    ("node_modules/ioredis/built/Redis.js", ""),
    // The source map, {"version":3,"sources":[],"names":[],"mappings":"A"}, has a segment without a source.
    (
        "node_modules/library/mapped.js",
        "module.exports = 1;\n//# sourceMappingURL=data:application/json;base64,\
         eyJ2ZXJzaW9uIjozLCJzb3VyY2VzIjpbXSwibmFtZXMiOltdLCJtYXBwaW5ncyI6IkEifQ==",
    ),
];

const UNSUPPORTED_WASM: &str = "the WebAssembly module in vectors.wasm cannot run in a handler: it uses SIMD";

/// An event type of `node/handler.js`, and a part of its result.
const CASES: &[(&str, &str)] = &[
    ("Selected", "published Node build"),
    ("ReadFile", "node:fs.readFileSync is not available in handlers. Import the file"),
    ("ReadFileLater", "node:fs/promises.readFile is not available"),
    ("Request", "node:https.request is not available in handlers. Use fetch"),
    ("Thread", "node:worker_threads.Worker is not available"),
    ("Cipher", "the cipher des-ede3 is not available in handlers. Use createCipheriv with AES"),
    ("PublicKeyType", "published public"),
    ("PublicKeyUse", "node:crypto with a public or private key is not available"),
    ("GenerateKey", "crypto.subtle.generateKey is not available"),
    ("ImportKey", "importKey for PBKDF2 in raw format is not available in handlers. Use pbkdf2"),
    // A million times "a", from FIPS 180-2.
    ("TopLevelHash", "published cdc76e5c9914fb9281a1c7e284d73e67f1809a48a497200e046d39ccc7112cd0"),
    ("TopLevelStream", "published hello again"),
    // RFC 6070.
    ("TopLevelPromise", "published ea6c014dc72d6f8ccd1ed92ace1d41f0d8de8957"),
    ("ManyStreams", "published complete"),
    ("ExpandingStream", "published 40000000"),
    ("LongStream", "this node:zlib stream cannot continue"),
    ("LargeScrypt", "are allowed (limits.memory)"),
    ("Bomb", "are allowed (limits.memory)"),
    ("UnknownWasm", "a handler cannot compile WebAssembly while it runs"),
    ("UnsupportedWasm", UNSUPPORTED_WASM),
    ("WasmExport", "published 6"),
    ("Socket", "WebSocket is not available in handlers. There are no sockets"),
    ("Jsx", "published automatic a,b,i"),
    ("Addon", "addon.resize is not available in handlers. The package needs a native addon"),
    ("AddonFallback", "published plain"),
    ("Redis", "ioredis.Redis.get is not available in handlers"),
    ("Context", "AsyncLocalStorage.run is not available in handlers"),
    ("Variable", "published default"),
    ("ImportedVariable", "published default"),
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
    let script = "import { readFileSync } from 'node:fs';
        import { results } from './same.mjs';
        import { wasmResults } from './wasm.mjs';
        const wasm = await wasmResults(new WebAssembly.Module(readFileSync('module.wasm')));
        console.log('published', [...(await results()), wasm].join('\\n'))";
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
    fs::write(project.join("module.wasm"), include_bytes!("node/module.wasm")).unwrap();
    let (component, steps) = build_project(&project);
    assert!(steps.contains(UNSUPPORTED_WASM), "{steps}");
    assert!(steps.contains("top-level code calls node:crypto or node:zlib, so the build cannot check"), "{steps}");
    assert!(!steps.contains("NODE_ENV") && steps.matches("top-level code").count() == 1, "{steps}");

    let cache_dir = sprag_runtime::default_cache_dir();
    let runtime = Runtime::new(RuntimeConfig { cache_dir, max_instances: 4, max_kept: 0, ..RuntimeConfig::default() });
    let config = HandlerConfig {
        grant: ["state", "http:localhost"].map(String::from).into(),
        config: Some([].into()),
        limits: Limits { time: Duration::from_secs(3600), ..Limits::default() },
        ..HandlerConfig::default()
    };
    let runtime = runtime.unwrap();
    let handler = runtime.load(&component, config.clone(), |_| {}).unwrap();

    let (actual, expected) = (deliver(&handler, "Compare").await, results_on_node(&project));
    for (actual, expected) in actual.lines().zip(expected.lines()) {
        assert_eq!(actual, expected);
    }
    assert_eq!(actual.lines().count(), expected.lines().count());
    for (event_type, expected) in CASES {
        let result = deliver(&handler, event_type).await;
        assert!(result.contains(expected), "{event_type}: {result}");
    }

    let limits = Limits { time: Duration::from_millis(200), ..Limits::default() };
    let hurried = runtime.load(&component, HandlerConfig { limits, ..config }, |_| {}).unwrap();
    let result = deliver(&hurried, "EndlessPbkdf2").await;
    assert!(result.contains("took longer than 200ms (limits.time)"), "{result}");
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
    assert!(text.contains("/prelude.mjs"));
    // Every handler has `WebSocket`.
    assert!(!text.replace("/node/globals/web-socket.mjs", "").contains("/node/globals/"));
}
