//! The files in `docs/deploy` against the real command: the image as the first process of a container, the unit of systemd, the manifests of Kubernetes.
//! What they say (keys, paths, ports, verbs, exit codes) is taken from them and done.
//!
//! There is no container engine where these tests run, and none is needed: a container is made of namespaces, and `unshare` makes them, without rights.

use std::{
    collections::BTreeMap,
    fs,
    io::{Seek as _, Write as _},
    os::unix::net::UnixDatagram,
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    sync::Arc,
};

use serde_json::Value;
use sprag_tests::host::{Host, LOOPBACK_IDENTITY, PATIENCE, Place, binary, guest, until};
use tempfile::TempDir;
use yaml_rust2::{Yaml, YamlLoader};

fn document(name: &str) -> String {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/deploy").join(name);
    fs::read_to_string(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

/// `host.shutdown_grace` where nothing else is said.
const GRACE: u64 = 30;

// --- The image --------------------------------------------------------------------------------------------------------------------

/// What a `docker run --read-only` of the image is: its own processes, its own root that cannot be written to, one folder that can, a user without rights.
/// `$1` is the root, `$2` the volume; the rest is the command, which becomes process 1 and inherits a child from whoever was that before.
const CONTAINER: &str = r#"
set -eu
root=$1 volume=$2
shift 2
sleep 3600 >/dev/null 2>&1 &
mount --bind "$root" "$root"
mount --bind "$volume" "$root/data"
mount -t proc proc "$root/proc"
mount -o remount,bind,ro "$root"
exec unshare --user --map-user=65532 --map-group=65532 --root="$root" --wd=/data "$@"
"#;

/// Where programs are, out here and in the image.
const PROGRAMS: &str = "/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// The lines of the last stage, each as its word and the rest.
fn image() -> Vec<(String, String)> {
    let text = document("Dockerfile").replace("\\\n", " ");
    let stage = text.rsplit("\nFROM ").next().expect("a stage").to_owned();
    let lines = stage.lines().skip(1).filter(|line| !line.starts_with('#'));
    lines
        .filter_map(|line| line.split_once(' '))
        .map(|(word, rest)| (word.to_owned(), rest.trim().to_owned()))
        .collect()
}

fn of<'i>(image: &'i [(String, String)], word: &str) -> &'i str {
    &image.iter().find(|(it, _)| it == word).unwrap_or_else(|| panic!("the image has no {word}")).1
}

/// What the image does when it is told nothing else.
fn serving() -> Vec<String> {
    serde_json::from_str(of(&image(), "CMD")).expect("a list")
}

struct Container {
    /// `unshare`, which ends as process 1 ends.
    outside: Child,
    folder: TempDir,
    volume: Arc<TempDir>,
}

impl Container {
    /// The image's files, and the command that it runs.
    fn start(environment: &[(&str, &str)]) -> Self {
        let volume = Arc::new(tempfile::tempdir().expect("a folder"));
        Self::on(volume, &serving(), environment, Stdio::null())
    }

    /// The same on a volume that may have been another's, with other arguments.
    fn on(volume: Arc<TempDir>, arguments: &[String], environment: &[(&str, &str)], input: Stdio) -> Self {
        let image = image();
        let folder = tempfile::tempdir().expect("a folder");
        let root = folder.path().join("root");
        for place in ["proc", "data", "handlers", "etc/sprag", "usr/local/bin"] {
            fs::create_dir_all(root.join(place)).expect("a folder");
        }
        let command: Vec<String> = serde_json::from_str(of(&image, "ENTRYPOINT")).expect("a list");
        let program = root.join(command[0].trim_start_matches('/'));
        // The file is large, so it is copied only to another file system.
        fs::hard_link(binary(), &program).or_else(|_| fs::copy(binary(), &program).map(drop)).expect("copied");
        for library in libraries() {
            let place = root.join(library.strip_prefix("/").expect("an absolute path"));
            fs::create_dir_all(place.parent().expect("a folder")).expect("a folder");
            fs::copy(&library, place).expect("copied");
        }
        fs::write(root.join("etc/sprag/sprag.toml"), document("sprag.toml")).expect("written");
        fs::copy(guest("test-noop"), root.join("handlers/noop.wasm")).expect("copied");

        let variables = of(&image, "ENV").split_whitespace().filter_map(|pair| pair.split_once('='));
        let outside = Command::new("unshare")
            .args(["--user", "--map-root-user", "--mount", "--pid", "--fork", "sh", "-c", CONTAINER, "container"])
            .args([root.as_path(), volume.path()])
            .args(command.iter().chain(arguments))
            .env_clear()
            .envs(LOOPBACK_IDENTITY)
            .env("PATH", PROGRAMS)
            .envs(variables)
            .envs(environment.iter().copied())
            .stdin(input)
            .stdout(Stdio::null())
            .stderr(fs::File::create(folder.path().join("log")).expect("a file"))
            .spawn()
            .expect("unshare runs (util-linux)");
        Self { outside, folder, volume }
    }

    fn volume(&self) -> PathBuf {
        self.volume.path().to_owned()
    }

    fn log(&self) -> String {
        fs::read_to_string(self.folder.path().join("log")).unwrap_or_default()
    }

    /// Process 1, by its number out here.
    fn first(&self) -> u32 {
        *children(self.outside.id()).first().unwrap_or_else(|| panic!("there is no process in it: {}", self.log()))
    }

    #[track_caller]
    fn ready(&mut self) {
        until("the host is in its volume", PATIENCE, || {
            let ended = self.outside.try_wait().expect("it can be asked");
            assert!(ended.is_none(), "it has ended: {ended:?} {}", self.log());
            self.volume().join("host.json").exists().then_some(())
        });
    }

    /// `docker exec`, `kubectl exec`: a command beside process 1, with its root, its folder and its rights, and the image's variables.
    fn execute(&self, args: &[&str]) -> std::process::Output {
        let image = image();
        let process = self.first().to_string();
        let inside = ["--target", &process, "--user", "--mount", "--pid", "--root", "--wd", "--preserve-credentials"];
        let mut command = Command::new("nsenter");
        command.args(inside).args(args).env_clear().envs(LOOPBACK_IDENTITY);
        command.envs(of(&image, "ENV").split_whitespace().filter_map(|pair| pair.split_once('=')));
        command.env("PATH", PROGRAMS).output().expect("nsenter runs (util-linux)")
    }

    /// A verb, from outside.
    fn sprag(&self, args: &[&str]) -> Value {
        let output = Command::new(binary()).args(args).arg("--dir").arg(self.volume()).arg("--json").output();
        let output = output.expect("the command runs");
        serde_json::from_slice(&output.stdout).unwrap_or_else(|error| panic!("{error}: {output:?} {}", self.log()))
    }

    /// As an engine stops it: a signal from outside. Its exit code.
    fn signal(mut self, signal: &str) -> (Option<i32>, String) {
        kill(signal, self.first());
        let status = until("the container ends", PATIENCE, || self.outside.try_wait().expect("it can be asked"));
        (status.code(), self.log())
    }
}

impl Drop for Container {
    fn drop(&mut self) {
        if matches!(self.outside.try_wait(), Ok(None)) {
            // With process 1 all others end.
            children(self.outside.id()).into_iter().for_each(|first| kill("-KILL", first));
            let _ = self.outside.wait();
        }
    }
}

fn kill(signal: &str, process: u32) {
    assert!(Command::new("kill").args([signal, &process.to_string()]).status().expect("kill runs").success());
}

fn children(process: u32) -> Vec<u32> {
    let list = fs::read_to_string(format!("/proc/{process}/task/{process}/children")).unwrap_or_default();
    list.split_whitespace().map(|number| number.parse().expect("a number")).collect()
}

/// What the command is linked with.
fn libraries() -> Vec<PathBuf> {
    let output = Command::new("ldd").arg(binary()).output().expect("ldd runs");
    let text = String::from_utf8(output.stdout).expect("text");
    let paths = text.lines().filter_map(|line| line.split_whitespace().find(|word| word.starts_with('/')));
    paths.map(PathBuf::from).collect()
}

/// As process 1, which has no default for a signal and inherits orphans; without a home, a terminal or a place to write but its volume.
#[test]
fn the_image_serves_as_the_first_process_of_a_container() {
    let mut container = Container::start(&[("SPRAG_HOST__CONSOLE", "127.0.0.1:0"), ("HOME", "/home/nonroot")]);
    container.ready();
    let file: Value = serde_json::from_str(&fs::read_to_string(container.volume().join("host.json")).expect("there"))
        .expect("written whole");
    assert_eq!(file["pid"], 1);
    let first = container.first();
    container.sprag(&["send", "orders", "--type", "noop", "--id", "m1", "--session", "s"]);
    until("the message is handled", PATIENCE, || {
        let events = container.sprag(&["events"]);
        (events["items"][0]["outcome"] == "completed").then_some(())
    });
    assert!(container.volume().join("compiled").is_dir(), "compiled code is with the data where there is no home");

    // It has ended when it is a zombie, and it is gone when somebody has waited for it.
    let [orphan] = children(first)[..] else { panic!("{:?}", children(first)) };
    kill("-KILL", orphan);
    until("process 1 waits for an orphan", PATIENCE, || {
        (!Path::new(&format!("/proc/{orphan}")).exists()).then_some(())
    });

    let volume = container.volume();
    assert!(!volume.join(".sprag").exists());
    let (code, log) = container.signal("-TERM");
    assert_eq!(code, Some(0), "{log}");
    assert!(log.lines().all(|line| serde_json::from_str::<Value>(line).is_ok()), "{log}");
}

#[test]
fn a_container_says_by_its_exit_code_why_it_ended() {
    let mut container = Container::start(&[("SPRAG_HOST__CONSOLE", "127.0.0.1:0")]);
    container.ready();
    assert_eq!(container.signal("-INT").0, Some(0));
    for (variables, code, said) in [
        (
            [("SPRAG_HOST__CONSOL", "127.0.0.1:0"), ("A", "b")],
            78,
            "environment variable SPRAG_HOST__CONSOL: unknown key CONSOL; did you mean SPRAG_HOST__CONSOLE?",
        ),
        ([("SPRAG_HOST__CONSOLE", "127.0.0.1:0"), ("SPRAG_HOST__DATA", "/elsewhere")], 1, "/elsewhere"),
    ] {
        let mut container = Container::start(&variables);
        let status = until("it ends", PATIENCE, || container.outside.try_wait().expect("it can be asked"));
        assert_eq!(status.code(), Some(code), "{}", container.log());
        assert!(container.log().contains(said), "{}", container.log());
    }
}

#[test]
fn what_the_image_copies_is_there() {
    let repository = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let image = image();
    let copied: Vec<&str> = image
        .iter()
        .filter(|(word, rest)| word == "COPY" && !rest.starts_with("--from"))
        .filter_map(|(_, rest)| rest.split(' ').next())
        .collect();
    assert!(!copied.is_empty());
    copied.iter().for_each(|file| assert!(repository.join(file).is_file(), "{file}"));
    let user = of(&image, "USER");
    assert!(CONTAINER.contains(&format!("--map-user={}", user.split(':').next().expect("a user"))), "{user}");
}

/// What is built here, and data folders with their keys, stay out of the image's build.
#[test]
fn what_git_leaves_out_is_not_sent_to_the_build() {
    let read = |name: &str| {
        let file = Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(name);
        fs::read_to_string(&file).unwrap_or_else(|error| panic!("{}: {error}", file.display()))
    };
    let left_out = read(".dockerignore");
    for pattern in read(".gitignore").lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
        // Without a slash it means any folder to git, and this one to Docker.
        let pattern = match pattern.contains('/') {
            true => pattern.trim_start_matches('/').to_owned(),
            false => format!("**/{pattern}"),
        };
        assert!(left_out.lines().any(|line| line == pattern), "{pattern} is not in .dockerignore");
    }
}

/// `docs/run/production.md`: a backup leaves the container by its standard output, and another one takes it in, over what it has.
#[test]
fn a_backup_leaves_a_container_and_comes_into_one() {
    let console = [("SPRAG_HOST__CONSOLE", "127.0.0.1:0")];
    let mut container = Container::start(&console);
    container.ready();
    let send = |container: &Container, id| {
        container.sprag(&["send", "orders", "--type", "noop", "--id", id, "--session", "s", "--at", "1d"]);
    };
    send(&container, "before");
    let taken = container.execute(&["sprag", "backup", "-"]);
    assert!(taken.status.success(), "{}", String::from_utf8_lossy(&taken.stderr));
    send(&container, "after");
    let volume = Arc::clone(&container.volume);
    assert_eq!(container.signal("-TERM").0, Some(0));

    let mut file = tempfile::tempfile().expect("a file");
    file.write_all(&taken.stdout).and_then(|()| file.rewind()).expect("written");
    let manifest = YamlLoader::load_from_str(&document("kubernetes-restore.yaml")).expect("it is YAML");
    let arguments = texts(&manifest[0]["spec"]["containers"][0]["args"]);
    let mut container = Container::on(Arc::clone(&volume), &arguments, &[], file.into());
    let status = until("it ends", PATIENCE, || container.outside.try_wait().expect("it can be asked"));
    assert_eq!(status.code(), Some(0), "{}", container.log());

    let mut container = Container::on(volume, &serving(), &console, Stdio::null());
    container.ready();
    let scheduled = container.sprag(&["scheduled"]);
    let ids: Vec<&Value> =
        scheduled["items"].as_array().expect("a list").iter().map(|message| &message["message_id"]).collect();
    assert_eq!(ids, ["before"], "{scheduled}");
    assert_eq!(container.signal("-TERM").0, Some(0));
}

// --- systemd ----------------------------------------------------------------------------------------------------------------------

/// What `ProtectSystem=strict` and `PrivateTmp` come to for a backup: nothing can be written but the service's own folders (`$2`, `$3`), whatever there is beside them (`$1`).
const PROTECTED: &str = r#"
set -eu
place=$1 state=$2 cache=$3
shift 3
mount --bind "$place" "$place"
mount --bind "$state" "$state"
mount --bind "$cache" "$cache"
mount -o remount,bind,ro "$place"
cd "$place"
exec "$@"
"#;

/// The unit, with its paths below a folder.
struct Unit {
    text: String,
    place: Place,
    socket: UnixDatagram,
    variables: BTreeMap<String, String>,
}

impl Unit {
    fn new() -> Self {
        let text = document("sprag.service");
        let place = Place::new(&document("sprag.toml"), &[("test-noop", "noop")]);
        let socket = UnixDatagram::bind(place.path().join("notify")).expect("a socket");
        socket.set_read_timeout(Some(PATIENCE)).expect("a time");
        let mut unit = Self { text, place, socket, variables: BTreeMap::new() };
        let mut variables: BTreeMap<String, String> = unit
            .all("Environment")
            .into_iter()
            .filter_map(|pair| pair.split_once('='))
            .map(|(name, value)| (name.to_owned(), unit.here(value)))
            .collect();
        assert_eq!(variables["SPRAG_CONFIG"], unit.here("/etc/sprag/sprag.toml"));
        variables.insert("SPRAG_CONFIG".to_owned(), unit.here("sprag.toml"));
        variables.insert("SPRAG_HOST__CONSOLE".to_owned(), "127.0.0.1:0".to_owned());
        variables.insert("NOTIFY_SOCKET".to_owned(), unit.here("notify"));
        unit.variables = variables;
        unit
    }

    fn all(&self, key: &str) -> Vec<&str> {
        self.text.lines().filter_map(|line| line.strip_prefix(key)?.strip_prefix('=')).collect()
    }

    fn here(&self, path: &str) -> String {
        self.place.path().join(path.trim_start_matches('/')).display().to_string()
    }

    fn command(&self) -> Vec<&str> {
        self.all("ExecStart")[0].split(' ').skip(1).collect()
    }

    /// What the host has told systemd.
    fn told(&self) -> String {
        let mut buffer = [0; 64];
        let length = self.socket.recv(&mut buffer).expect("the host says something");
        String::from_utf8(buffer[..length].to_vec()).expect("text")
    }

    /// Starts it as the unit's restrictions have it, and waits until it is ready.
    fn protected(&self) -> Host {
        let [state, cache] = [("StateDirectory", "/var/lib"), ("CacheDirectory", "/var/cache")].map(|(key, below)| {
            let folder = self.here(&format!("{below}/{}", self.all(key)[0]));
            fs::create_dir_all(&folder).expect("a folder");
            folder
        });
        let plain = self.place.command(&self.command());
        let mut command = Command::new("unshare");
        command.args(["--user", "--map-root-user", "--mount", "sh", "-c", PROTECTED, "unit", &self.here("")]);
        command.args([state, cache]).arg(plain.get_program()).args(plain.get_args()).envs(&self.variables);
        command.env_remove("SPRAG_HOST").env_remove("SPRAG_TOKEN").stdin(Stdio::null());
        let host = self.place.start(command);
        assert_eq!(self.told(), "READY=1", "{}", host.log());
        host
    }

    /// A command of `docs/run/production.md`, by its beginning.
    fn documented(&self, start: &str) {
        let file = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/run/production.md");
        let text = fs::read_to_string(file).expect("the document is there");
        let line = text.lines().find(|line| line.starts_with(start)).unwrap_or_else(|| panic!("no {start}"));
        let words = line.split(" #").next().expect("a command").split_whitespace().skip(1);
        let words: Vec<String> =
            words.map(|word| if word.starts_with('/') { self.here(word) } else { word.to_owned() }).collect();
        self.place.sprag(&words.iter().map(String::as_str).collect::<Vec<_>>()).done();
    }
}

#[test]
fn the_unit_of_systemd_starts_a_host_that_says_when_it_is_ready() {
    let mut unit = Unit::new();
    assert_eq!(unit.all("Type"), ["notify"]);
    let mut host = unit.place.spawn_with(&unit.command(), &unit.variables);
    assert_eq!(unit.told(), "READY=1");
    host.ready();
    assert!(unit.place.path().join("var/lib/sprag/engine.db").exists());
    assert_eq!(host.stop(), Some(0));
    assert_eq!(unit.told(), "STOPPING=1");

    let seconds: u64 = unit.all("TimeoutStopSec")[0].trim_end_matches('s').parse().expect("seconds");
    assert!(seconds > GRACE);
    // Those that a restart does not mend: a wrong configuration, wrong usage.
    unit.variables.insert("SPRAG_HOST__CONSOLE".to_owned(), "nowhere".to_owned());
    let ended = |args: &[&str]| unit.place.spawn_with(args, &unit.variables).wait(PATIENCE).code().expect("a code");
    let mut codes = vec![ended(&unit.command()), ended(&["run", "--nothing"])];
    codes.sort_unstable();
    let codes_of_unit = unit.all("RestartPreventExitStatus")[0].split(' ');
    let never: Vec<i32> = codes_of_unit.map(|it| it.parse().expect("a code")).collect();
    assert_eq!(never, codes);
}

/// `docs/run/production.md`: the host may write nowhere but to its own folders, and the backup is where the operator wants it all the same.
#[test]
fn a_service_is_backed_up_and_restored_by_the_documented_commands() {
    let unit = Unit::new();
    let state = unit.here("/var/lib/sprag");
    let sprag = |args: &[&str]| unit.place.sprag(&[args, &["--dir", &state, "--json"]].concat()).done().json();
    let send = |id| sprag(&["send", "orders", "--type", "noop", "--id", id, "--session", "s", "--at", "1d"]);
    fs::create_dir(unit.here("/backups")).expect("a folder");
    let host = unit.protected();
    send("before");
    unit.documented("sprag backup /");
    send("after");
    assert_eq!(host.stop(), Some(0));
    assert_eq!(unit.told(), "STOPPING=1");
    unit.documented("sprag restore /");
    let host = unit.protected();
    let scheduled = sprag(&["scheduled"]);
    let scheduled = scheduled["items"].as_array().expect("a list");
    assert!(scheduled.len() == 1 && scheduled[0]["message_id"] == "before", "{scheduled:?}");
    assert_eq!(host.stop(), Some(0));
}

// --- Kubernetes -------------------------------------------------------------------------------------------------------------------

/// Of the pod.
const ADDRESS: &str = "10.1.2.3";

/// What a manifest has its pods do.
struct Pod {
    config: String,
    args: Vec<String>,
    variables: BTreeMap<String, String>,
    container: Yaml,
    spec: Yaml,
}

fn pod(name: &str) -> Pod {
    let all = YamlLoader::load_from_str(&document(name)).expect("it is YAML");
    let config = all.iter().find_map(|one| one["data"]["sprag.toml"].as_str()).expect("a configuration").to_owned();
    let spec = all.iter().map(|one| &one["spec"]["template"]["spec"]).find(|it| !it.is_badvalue()).expect("a pod");
    let container = spec["containers"][0].clone();
    let args = texts(&container["args"]);
    let mut variables = BTreeMap::<String, String>::new();
    for one in container["env"].as_vec().expect("variables") {
        let value = match one["valueFrom"]["fieldRef"]["fieldPath"].as_str() {
            Some("status.podIP") => ADDRESS.to_owned(),
            Some(other) => panic!("{other} is not known here"),
            // From a secret: the test says what is in it.
            None => one["value"].as_str().unwrap_or_default().to_owned(),
        };
        // Kubernetes puts in what was declared before, and leaves the rest as it is.
        let value = variables.iter().fold(value, |value, (name, known)| value.replace(&format!("$({name})"), known));
        variables.insert(one["name"].as_str().expect("a name").to_owned(), value);
    }
    Pod { config, args, variables, spec: spec.clone(), container }
}

fn texts(list: &Yaml) -> Vec<String> {
    list.as_vec().expect("a list").iter().map(|text| text.as_str().expect("a text").to_owned()).collect()
}

impl Pod {
    /// The same in a folder instead of on its volumes.
    fn at(&self, place: &Place) -> BTreeMap<String, String> {
        let here = |path: &str| place.path().join(path).display().to_string();
        let mut variables = self.variables.clone();
        for (name, from, to) in [
            ("SPRAG_CONFIG", "/etc/sprag/sprag.toml", here("sprag.toml")),
            ("SPRAG_HOST__DATA", "/data", here("data")),
            ("SPRAG_HOST__HANDLERS", "/handlers", here("handlers")),
            ("SPRAG_HOST__CONSOLE", "0.0.0.0:8080", "0.0.0.0:0".to_owned()),
        ] {
            assert_eq!(variables.insert(name.to_owned(), to).as_deref(), Some(from));
        }
        variables
    }

    /// Each probe with the path and the host that it asks for.
    fn probes(&self) -> Vec<(String, String)> {
        let probes = ["startupProbe", "livenessProbe", "readinessProbe"].map(|name| &self.container[name]["httpGet"]);
        let text = |yaml: &Yaml| yaml.as_str().expect("a text").to_owned();
        probes.map(|get| (text(&get["path"]), text(&get["httpHeaders"][0]["value"]))).to_vec()
    }
}

#[test]
fn the_manifest_for_one_host_serves_and_its_probes_are_answered() {
    let pod = pod("kubernetes.yaml");
    let place = Place::new(&pod.config, &[("test-noop", "noop")]);
    let args: Vec<&str> = pod.args.iter().map(String::as_str).collect();
    let mut host = place.spawn_with(&args, &pod.at(&place));
    host.ready();
    let nobody = host.api().with_token("");
    for (path, name) in pod.probes() {
        assert_eq!(nobody.get_as(&path, &name).expect("an answer"), 200, "{path}");
        assert_eq!(nobody.get_as(&path, "elsewhere.example:8080").expect("an answer"), 421, "{path}");
    }
    // Prometheus calls each pod by its address, and says who it is.
    let scraped = format!("{ADDRESS}:8080");
    assert_eq!(nobody.get_as("/metrics", &scraped).expect("an answer"), 401);
    assert_eq!(host.api().get_as("/metrics", &scraped).expect("an answer"), 200);
    assert_eq!(host.stop(), Some(0));
    assert!(pod.spec["terminationGracePeriodSeconds"].as_i64().expect("seconds") > GRACE as i64);
}

/// What it names is not here, so it is only checked: all that is wrong is that nobody answers.
#[test]
fn the_manifest_for_several_hosts_is_a_right_configuration() {
    let pod = pod("kubernetes-shared.yaml");
    let place = Place::new(&pod.config, &[("test-noop", "noop")]);
    let mut variables = pod.at(&place);
    for (name, value) in [
        ("SPRAG_HOST__CONTROL_KEY", "geheim-1"),
        (
            "SPRAG_SERVICEBUS__PROD__CONNECTION",
            "Endpoint=sb://127.0.0.1:1;SharedAccessKeyName=a;SharedAccessKey=geheim-2;UseDevelopmentEmulator=true",
        ),
        ("SPRAG_STORE__MAIN__URL", "postgres://u:geheim-3@127.0.0.1:1/d"),
    ] {
        assert_eq!(variables.insert(name.to_owned(), value.to_owned()).as_deref(), Some(""), "{name} is a secret");
    }
    variables.insert("SPRAG_SERVICEBUS__PROD__OPERATION_TIMEOUT".to_owned(), "1s".to_owned());
    variables.insert("SPRAG_OIDC__ISSUER".to_owned(), "http://127.0.0.1:1".to_owned());
    let output = place.command(&["check", "--json"]).envs(&variables).output().expect("the command runs");
    let said = String::from_utf8(output.stdout).expect("text") + &String::from_utf8(output.stderr).expect("text");
    assert_eq!(output.status.code(), Some(1), "{said}");
    assert!(!said.contains("geheim"), "{said}");
    let found: Value = serde_json::from_str(&said).expect("JSON alone");
    let codes: Vec<&str> =
        found["items"].as_array().expect("a list").iter().filter_map(|it| it["code"].as_str()).collect();
    assert!(codes.contains(&"SPR0501") && codes.contains(&"SPR0504") && codes.contains(&"SPR0510"), "{said}");
    assert!(codes.iter().all(|code| ["SPR0501", "SPR0504", "SPR0510"].contains(code)), "{said}");
    assert!(variables["SPRAG_HOST__CONSOLE_NAMES"].ends_with(ADDRESS));
    // As `kubectl exec` has it: in the data folder, which has no configuration.
    let data = place.path().join("data");
    fs::create_dir_all(&data).expect("a folder");
    let output = place.command(&["doctor", "--json"]).current_dir(data).envs(&variables).output().expect("it runs");
    let found: Value = serde_json::from_slice(&output.stdout).expect("JSON");
    let names: Vec<&Value> =
        found["items"].as_array().expect("a list").iter().map(|finding| &finding["name"]).collect();
    assert!(names.contains(&&Value::from("port")) && !names.contains(&&Value::from("configuration")), "{found}");
    assert_eq!(pod.probes().len(), 3);
}
