//! Repositories with several handlers and shared packages, with the real package managers.

use std::fs;

use sprag_tests::host::{Ended, Place, until};
use tempfile::TempDir;

use crate::dev_loop::{BUILD, paste, save, start};

struct Repository {
    place: Place,
    _directory: TempDir,
}

impl Repository {
    fn new(files: &[(&str, &str)]) -> Self {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let repository = Self { place: Place::of(directory.path()), _directory: directory };
        files.iter().for_each(|(path, text)| repository.write(path, text));
        repository
    }

    fn write(&self, path: &str, text: &str) {
        let file = self.place.path().join(path);
        fs::create_dir_all(file.with_file_name("")).and_then(|()| fs::write(file, text)).expect("a writable file");
    }

    /// Runs a script at the root. `pinned NAME COMMAND...` installs a tool into `$tool` once.
    #[track_caller]
    fn run(&self, script: &str, code: i32) -> Ended {
        let setup = r#"
            unset CI; export UV_SYSTEM_CERTS=1 UV_PYTHON_DOWNLOADS=never
            PATH="$SPRAG_TOOLS/uv-0.13.15/bin:$SPRAG_TOOLS/pnpm-10.34.10/node_modules/.bin:$PATH"
            pinned() { tool="$SPRAG_TOOLS/$1"; [ -e "$tool/.complete" ] || { eval "$2"; touch "$tool/.complete"; }; }
        "#;
        paste(&self.place, &format!("{setup}{script}"), code)
    }

    /// Expects `orders` to reply with this event type, and to fail on an empty name. The tests take both from a shared
    /// package, and the failure has its kind only if that package and the handler use one instance of the SDK.
    fn expect_reply(&self, event_type: &str) {
        let send =
            r#"send = { to = "orders", type = "Greeting", session = "s", reply_to = "out", body = { name = "a" } }"#;
        let expect = format!(r#"expect.published = [{{ to = "out", type = "{event_type}" }}]"#);
        let empty = r#"send = { to = "orders", type = "Greeting", session = "t", body = { name = "" } }"#;
        let failure = r#"expect.events = [{ outcome = "failed", error = "no-name" }]"#;
        // The scripts import HTTP to share the conformance handlers' interpreters, so their template makes a request.
        let stub = "[[http]]\nurl = '*'\nbody = {}";
        let scenario = format!("{stub}\n[[step]]\n{send}\n{expect}\n[[step]]\n{empty}\n{failure}\n");
        self.write("scenarios/reply.toml", &scenario);
    }
}

const CONFIGURATION: (&str, &str) = ("sprag.toml", "[[queue]]\nname = 'out'\n");
const TEST: &str = "sprag test --no-faults";
const SHARED: &str = "packages/messages/index.ts";

/// The source of the shared package. The word `describe` does not make it a handler.
fn messages(reply: &str) -> String {
    format!(
        "import {{ failed }} from 'sprag-handler';
        export const REPLY: string = '{reply}';
        export const describeFailure = () => failed('no-name', 'name must not be empty');"
    )
}

/// Gives `apps/orders` its own copy of the SDK, as the handlers of earlier releases have.
const OWN_COPY: &str = r#"
    outside=$(mktemp -d); sprag new own --lang typescript --dir "$outside"; mv "$outside/own/sprag" apps/orders
    rm -r "$outside"
    sed -i "s|'sprag-handler'|'./sprag/index.js'|; s|'sprag-handler/|'./sprag/|" apps/orders/*.ts
    sed -i 's|../../sprag-sdk/javascript|./sprag|' apps/orders/package.json
"#;

/// Two handlers and a web application. Only `orders` imports the shared package.
fn javascript(workspace: &[(&str, &str)], range: &str) -> Repository {
    let repository = Repository::new(workspace);
    let manifest = format!(
        r#"{{"name": "@shop/messages", "type": "module", "exports": "./index.ts",
            "dependencies": {{"sprag-handler": "{range}"}}}}"#
    );
    for (path, text) in [
        CONFIGURATION,
        ("packages/messages/package.json", &manifest),
        (SHARED, &messages("First")),
        ("apps/web/package.json", r#"{"name": "web"}"#),
        ("apps/web/index.js", "require('node:http');"),
    ] {
        repository.write(path, text);
    }
    repository.expect_reply("First");
    let script = format!(
        r#"sprag new @shop/orders --lang typescript --with state,config,http --dir apps
        sprag new audit --lang javascript --with state,config,http --dir services
        cd apps/orders
        sed -i 's|"sprag-handler"|"@shop/messages": "{range}", &|' package.json
        sed -i "s/'Greeted'/REPLY/; s/failed('no-name'.*)/describeFailure()/" handler.ts
        sed -i "1i import {{ REPLY, describeFailure }} from '@shop/messages';" handler.ts"#
    );
    repository.run(&script, 0);
    repository
}

#[test]
fn components_from_elsewhere_are_rebuilt_or_reported() {
    let repository = Repository::new(&[]);
    repository.run("sprag new orders --lang c; mkdir app; mv orders/sprag.toml app", 0);
    // The shared toolbox has one record per component, so this one must differ from other tests'.
    repository.run(r#"sed -i "s|Hello|$PWD|" orders/handler.c"#, 0);
    let mut configuration = fs::read_to_string(repository.place.path().join("app/sprag.toml")).unwrap();
    configuration += CONFIGURATION.1;
    repository.write("app/sprag.toml", &configuration);
    repository.expect_reply("Greeted");
    repository.run("mv scenarios app; sprag build orders --out app/handlers; cp app/handlers/orders.wasm copy", 0);

    let changed = repository.run(&format!("sed -i s/Greeted/Changed/ orders/handler.c; {TEST} app"), 1);
    assert!(changed.stdout.contains("Changed"), "sources outside the application are rebuilt: {changed:?}");
    let copied = repository.run(&format!("cp copy app/handlers/orders.wasm; {TEST} app"), 0).stderr;
    assert!(copied.contains("orders.wasm is out of date"), "{copied}");
    let unknown = format!("mv orders app; SPRAG_TOOLS=$PWD/other-machine {TEST} --no-build app");
    assert!(repository.run(&unknown, 0).stderr.contains("no record of its build"));
}

/// A shared Python package. Its marker holds only in a component, and its upper limit must not exclude that Python.
const PYTHON_PACKAGE: &str = r#"
    [project]
    name = "messages"
    version = "1"
    description = "Message types"
    requires-python = ">=3.11,<3.14"
    dependencies = ["sprag-handler", "six==1.16.0; sys_platform == 'wasi' and python_version == '3.14'"]
    [build-system]
    requires = ["flit_core==3.12.0"]
    build-backend = "flit_core.buildapi"
"#;

const PYTHON_FAILURE: &str = "from sprag import failed\ndef no_name(): return failed('no-name', 'empty')\n";
const USE_PYTHON_PACKAGE: &str =
    r#"sed -i 's/"Greeted"/messages.REPLY/; s/failed("no-name".*/messages.no_name()/; 2i import messages'"#;

/// Only in the soak, because these download packages or compile dependencies.
mod variants {
    use super::*;

    #[test]
    fn pnpm_builds_a_compiled_package_and_keeps_its_lock_file() {
        let root = r#"{"devDependencies": {"typescript": "5.6.3"}}"#;
        let workspace = [("package.json", root), ("pnpm-workspace.yaml", "packages:\n  - packages/*\n  - apps/*\n")];
        let repository = javascript(&workspace, "workspace:*");
        let compiled = r#"{"name": "@shop/messages", "type": "module", "main": "dist/index.js",
            "dependencies": {"sprag-handler": "workspace:*"},
            "scripts": {"build": "tsc --outDir dist --declaration --module preserve --target es2023 index.ts"}}"#;
        repository.write("packages/messages/package.json", compiled);
        repository.run(r#"pinned pnpm-10.34.10 'npm install --prefix "$tool" pnpm@10.34.10'"#, 0);
        repository.run(
            &format!("pnpm install --lockfile-only; cp pnpm-lock.yaml before; {TEST}; cmp pnpm-lock.yaml before"),
            0,
        );
        assert_eq!(repository.run("pnpm -r test", 0).stdout.matches("pass 2").count(), 2);
        repository.run("pnpm exec tsc --project apps/orders", 0);
        repository.write(SHARED, &messages("Second"));
        assert!(repository.run(TEST, 1).stdout.contains("Second"));
    }

    #[test]
    fn cargo_members_share_the_sdk_and_checkouts_do_not_mix() {
        let root =
            "[workspace]\nresolver = '3'\nmembers = ['crates/*']\ndependencies.messages.path = 'crates/messages'";
        let manifest = "[package]\nname = 'messages'\nedition = '2024'\n[dependencies]\nsprag-handler.workspace = true";
        let source = r#"use sprag_handler::Failure;
            pub const REPLY: &str = "First";
            pub fn no_name() -> Failure { Failure::failed("no-name", "empty") }"#;
        let repository = Repository::new(&[
            CONFIGURATION,
            ("Cargo.toml", root),
            ("crates/messages/Cargo.toml", manifest),
            ("crates/messages/src/lib.rs", source),
        ]);
        repository.expect_reply("First");
        let script = r#"sprag new orders --lang rust --dir crates; sprag new audit --lang rust --dir services
            echo messages.workspace = true >>crates/orders/Cargo.toml
            sed -i '0,/"Greeted"/s//messages::REPLY/' crates/orders/src/lib.rs
            sed -i 's/Failure::failed(.*")/messages::no_name()/' crates/orders/src/lib.rs
            mkdir .other; cp -r ./* .other; sed -i s/First/Second/ .other/crates/messages/src/lib.rs"#;
        repository.run(&format!("{script}\n{TEST}"), 0);
        assert!(repository.run(&format!("cd .other; {TEST}"), 1).stdout.contains("Second"));
        repository.write("crates/messages/src/lib.rs", &source.replace("First", "Greeted"));
        let tested = repository.run(r#"cargo test --target-dir "$SPRAG_TOOLS/repository-tests""#, 0).stderr;
        assert!(tested.contains("deps/orders-") && tested.contains("deps/audit-"), "{tested}");
    }

    #[test]
    fn a_clone_builds_c_handlers_with_an_own_and_a_shared_sdk() {
        let header = r#"#include "sprag/sprag.h"
            static inline sprag_end no_name(void) { return sprag_failed("no-name", "empty"); }"#;
        let repository = Repository::new(&[("shared.h", header)]);
        let script = r#"sprag new shop --lang c; cd shop; sprag new orders --lang c
            printf '[[queue]]\nname = "out"\n' >>sprag.toml
            mkdir common; mv ../shared.h common
            sed -i 's/sprag_failed(.*)/no_name()/; 2i #include "common/shared.h"' handler.c
            sed -i 's/sprag_failed(.*)/no_name()/; 2i #include "../common/shared.h"' orders/handler.c
            git init --quiet; git add --all; git -c user.name=test -c user.email=test@localhost commit --quiet -m test
            git clone --quiet . ../clone/shop"#;
        repository.expect_reply("Greeted");
        repository.run(script, 0);
        repository.run(&format!("cd clone/shop; mv ../../scenarios .; {TEST}; make test; make -C orders test"), 0);
    }

    #[test]
    fn uv_lock_pins_versions_and_pytest_runs_at_the_root() {
        let shared = PYTHON_PACKAGE.replace("dependencies = [", r#"dependencies = ["attrs==24.2.0", "#);
        let shared = shared.replace(",<3.14", "");
        let source = "packages/messages/messages.py";
        let root = "[tool.uv]\nworkspace.members = ['packages/*']\nconstraint-dependencies = ['pytest==9.2.0']";
        let repository = Repository::new(&[
            CONFIGURATION,
            ("pyproject.toml", root),
            ("packages/messages/pyproject.toml", &shared),
            (source, &format!("{PYTHON_FAILURE}REPLY = 'First'")),
            ("packages/messages/test_messages.py", "import messages\ndef test_failure(): assert messages.no_name()"),
        ]);
        let script = r#"pinned uv-0.13.15 'python3 -m venv --clear "$tool"; "$tool/bin/pip" install uv==0.13.15'
            sprag new orders --lang python --with state,config,http --dir services
            sprag new audit --lang python --with state,config,http --dir services
            uv add --package orders messages
            sed -i s/attrs==24.2.0/attrs/ packages/messages/pyproject.toml"#;
        repository.run(&format!("{script}\n{USE_PYTHON_PACKAGE} services/orders/handler.py"), 0);
        assert!(repository.run("uv run pytest", 0).stdout.contains("5 passed"));
        let reply = "import attrs, six\nREPLY = f'{attrs.__version__}-{six.__version__}'";
        repository.write(source, &format!("{PYTHON_FAILURE}{reply}"));
        repository.expect_reply("24.2.0-1.16.0");
        let tested = repository.run(TEST, 0).stderr;
        assert!(!tested.contains("warning"), "{tested}");
    }

    #[test]
    fn an_npm_workspace_is_tested_and_reloaded_from_its_root() {
        let repository = javascript(&[("package.json", r#"{"workspaces": ["packages/*", "apps/*"]}"#)], "*");
        let host = start(&repository.place, "sprag dev apps");
        let log = || host.log();
        let file = repository.place.path().join(SHARED);
        until("both handlers", BUILD, || (log().matches("; try: ").count() == 2).then_some(()));
        save(&host, &file, "export const = ;", "orders.wasm is out of date");
        save(&host, &file, &messages("Second"), "reloaded      orders");
        assert_eq!(log().matches("audit: compiling").count(), 1, "{}", log());
        assert_eq!(host.stop(), Some(0));

        repository.write(SHARED, &messages("First"));
        let skipped = repository.run(&format!("{TEST} --no-build"), 1).stderr;
        assert!(skipped.contains("orders.wasm is out of date") && !skipped.contains("audit"), "{skipped}");
        repository.run(OWN_COPY, 0);
        let moved = repository.run(&format!("mv services .services; {TEST}; mv .services services"), 0).stderr;
        assert!(moved.contains("services/audit, which no longer holds a handler"), "{moved}");
        assert_eq!(repository.run("npm test", 0).stdout.matches("pass 2").count(), 2);
    }

    #[test]
    fn an_editable_python_package_is_bundled() {
        let repository = Repository::new(&[
            CONFIGURATION,
            ("shared/pyproject.toml", PYTHON_PACKAGE),
            ("shared/messages.py", &format!("{PYTHON_FAILURE}import six\nREPLY = six.__version__")),
        ]);
        repository.expect_reply("1.16.0");
        let script =
            "sprag new orders --lang python --with state,config,http; echo '-e ../shared' >>orders/requirements.txt";
        repository.run(&format!("{script}\n{USE_PYTHON_PACKAGE} orders/handler.py\n{TEST}"), 0);
        repository.write("shared/added.py", "");
        assert!(repository.run(&format!("{TEST} --no-build"), 0).stderr.contains("orders.wasm is out of date"));
    }
}
