//! `Intl` and the Unicode features of JavaScript handlers, compared with Node.

#![expect(clippy::unwrap_used, reason = "a failed step fails the test")]

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;
use std::{env, fs};

use serde_json::{Value, json};
use sprag_build::{Error, Import, Language, Progress, Toolbox, build, new};
use sprag_core::ids::EntityName;
use sprag_core::message::{Body, Message};
use sprag_core::run::End;
use sprag_runtime::{Destinations, Handler, HandlerConfig, Limits, RunInput, Runtime, RuntimeConfig};

const SOURCES: [(&str, &str); 2] =
    [("handler.js", include_str!("intl/handler.js")), ("cases.js", include_str!("intl/cases.js"))];
const SOAK_LOCALES: &str = "en en-GB de-CH fr-FR es ja pl ar-EG hi-IN da cs tr zh-Hant-TW";
/// Languages with a sort order of their own.
const SOAK_COLLATIONS: &str =
    "nb sv fi is fo mt hr sk sl pl lt lv et ro tr az es vi sq cy br uz ha ru uk el he ar ja ko zh";

fn create_project(parent: &Path) -> PathBuf {
    // The imports of the conformance handler, whose engine is prepared already.
    new(parent, "intl", Language::JavaScript, &[Import::State, Import::Config, Import::Http]).unwrap()
}

/// Returns the component and the steps and warnings that the build reported.
fn build_with_locales(project: &Path, locales: &[&str]) -> Result<(Vec<u8>, String), Error> {
    let manifest = json!({ "type": "module", "main": "handler.js", "sprag": { "locales": locales } });
    fs::write(project.join("package.json"), manifest.to_string()).unwrap();
    let default_tools = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../.work/tools");
    let toolbox = Toolbox::new(env::var_os("SPRAG_TOOLS").map_or(default_tools, PathBuf::from)).unwrap();
    let mut steps = String::new();
    let built = build(&[project.to_owned()], None, &toolbox, &mut |progress| {
        if let Progress::Step(text) = progress {
            steps.push_str(text);
        }
    })?;
    Ok((fs::read(&built[0].file).unwrap(), steps))
}

struct AnyEntity;

impl Destinations for AnyEntity {
    fn check(&self, _: &EntityName) -> Result<(), String> {
        Ok(())
    }
}

/// Returns the published body, or the text of the failure.
async fn deliver(handler: &Arc<Handler>, event_type: &str, body: &Value) -> Result<String, String> {
    let message = Arc::new(Message { body: Body::Data(body.to_string().into()), ..Message::default() });
    let input = RunInput {
        event_type: event_type.into(),
        message,
        session: Some("s".into()),
        destinations: Arc::new(AnyEntity),
        max_body: 4 << 20,
        ..RunInput::default()
    };
    let output = handler.run(input).await;
    match (output.end, output.unit.outgoing.first().map(|outgoing| &outgoing.message.body)) {
        (End::Done, Some(Body::Data(body))) => Ok(String::from_utf8(body.to_vec()).unwrap()),
        (End::Failed { failure, .. }, _) => Err(failure.text),
        other => panic!("{other:?}"),
    }
}

fn results_on_node(project: &Path, arguments: &Value) -> String {
    let script = format!("import {{ results }} from './cases.js'; console.log(results(...{arguments}).join('\\n'))");
    let mut node = Command::new("node");
    node.args(["--input-type=module", "--eval", &script]).env("TZ", "UTC").env("LC_ALL", "C").current_dir(project);
    let output = node.output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

#[tokio::test]
async fn results_equal_those_of_node_and_a_missing_locale_fails_the_run() {
    let is_soak = env::var_os("SPRAG_SOAK").is_some();
    let mut locales = vec!["en-US", "de-DE"];
    locales.extend(SOAK_LOCALES.split(' ').filter(|_| is_soak));
    let parent = tempfile::tempdir().unwrap();
    let project = create_project(parent.path());
    for (name, text) in SOURCES {
        fs::write(project.join(name), text).unwrap();
    }
    let (component, _) = build_with_locales(&project, &locales).unwrap_or_else(|error| panic!("{error}"));
    let cache_dir = sprag_runtime::default_cache_dir();
    let runtime = Runtime::new(RuntimeConfig { cache_dir, max_instances: 4, max_kept: 0, ..RuntimeConfig::default() });
    // Every table of 15 locales needs more than the default.
    let memory = Limits::default().memory * if is_soak { 4 } else { 1 };
    let config = HandlerConfig {
        grant: ["state", "http:localhost"].map(String::from).into(),
        config: Some([].into()),
        limits: Limits { time: Duration::from_secs(3600), memory, ..Limits::default() },
        ..HandlerConfig::default()
    };
    let handler = runtime.unwrap().load(&component, config, |_| {}).unwrap();

    let first_seed: u32 = env::var("SPRAG_SEED").map_or(1, |seed| seed.parse::<u64>().unwrap() as u32 >> 1);
    for seed in first_seed..first_seed + if is_soak { 20 } else { 1 } {
        let arguments = json!([locales, 25, seed]);
        let actual = deliver(&handler, "Compare", &arguments).await.unwrap();
        let expected = results_on_node(&project, &arguments);
        assert_eq!((actual.lines().count(), expected.lines().count()), (500, 500));
        for (actual, expected) in actual.lines().zip(expected.lines()) {
            assert_eq!(actual, expected, "seed {seed}");
        }
    }

    assert_eq!(deliver(&handler, "Amount", &json!("de-DE")).await.unwrap(), "1.234,5");
    let failure = deliver(&handler, "Amount", &json!("sv-SE")).await.unwrap_err();
    assert!(failure.contains(r#""sprag": { "locales": ["sv-SE"] }"#), "{failure}");
}

#[test]
fn the_sort_order_equals_that_of_node() {
    let mut node = Command::new("node");
    // Danish has upper case first and the letter "aa", and Czech has the letter "ch".
    node.arg(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/intl/collation.mjs")).args(["da", "cs"]);
    if env::var_os("SPRAG_SOAK").is_some() {
        node.args(["en", "de-u-co-phonebk"]).args(SOAK_COLLATIONS.split(' '));
    }
    let output = node.output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}

mod variants {
    use super::*;

    #[test]
    fn only_a_handler_that_uses_intl_gets_its_tables() {
        let parent = tempfile::tempdir().unwrap();
        let project = create_project(parent.path());
        let has_tables = |component: &[u8]| component.windows(15).any(|bytes| bytes == b"minimumGrouping");
        assert!(!has_tables(&build_with_locales(&project, &[]).unwrap().0));

        let source = project.join("handler.js");
        let probe = "try { new Intl.NumberFormat().formatRange(1, 2); } catch {}";
        fs::write(&source, fs::read_to_string(&source).unwrap() + probe).unwrap();
        let (component, steps) = build_with_locales(&project, &[]).unwrap();
        assert!(has_tables(&component));
        assert!(steps.contains("warning: top-level code: Intl.NumberFormat.formatRange is not supported"), "{steps}");
        let error = build_with_locales(&project, &["de_DE"]).unwrap_err().to_string();
        assert!(error.contains("sprag.locales") && error.contains("de_DE"), "{error}");
    }
}
