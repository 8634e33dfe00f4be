//! The handlers' folder, watched (spec 7, A71 to A74).

use std::{
    cell::Cell,
    fs,
    os::unix::fs::FileExt as _,
    path::{Path, PathBuf},
    sync::{Arc, mpsc},
    time::{Duration, Instant},
};

use sprag_core::ids::Digest;
use sprag_runtime::{
    HandlerConfig, LoadError, Registry,
    registry::{EndpointHandlers, NotReady},
    watch::{HandlerEvent, Roster, WatchConfig, Watcher, load_folder},
};

use crate::support::*;

struct Watched {
    folder: tempfile::TempDir,
    registry: Arc<Registry>,
    events: mpsc::Receiver<HandlerEvent>,
    watcher: Option<Watcher>,
    markers: Cell<u32>,
}

/// The settling time of tests that write a file in several steps.
const SETTLE: Duration = Duration::from_millis(300);

/// Creates or replaces a file atomically, so that the watcher cannot see a part of it.
fn put(path: impl AsRef<Path>, content: impl AsRef<[u8]>) {
    let temporary = path.as_ref().with_extension("tmp");
    fs::write(&temporary, content).unwrap();
    fs::rename(temporary, path).unwrap();
}

fn everything() -> Arc<Registry> {
    Registry::new(vec![EndpointHandlers { endpoint: "all".into(), handlers: None }])
}

impl Watched {
    fn start(change: impl FnOnce(&mut WatchConfig), before: impl FnOnce(&Path)) -> Self {
        let folder = tempfile::tempdir().unwrap();
        before(folder.path());
        let registry = everything();
        let (tell, events) = mpsc::channel();
        let configs =
            Arc::new(|name: &sprag_core::ids::HandlerName| HandlerConfig { name: Some(name.clone()), ..config("") });
        let mut watch = WatchConfig::new(folder.path(), configs);
        change(&mut watch);
        let on_event = Arc::new(move |event| _ = tell.send(event));
        let watcher = Some(Watcher::start(&runtime(), &registry, watch, on_event).unwrap());
        let watched = Self { folder, registry, events, watcher, markers: Cell::new(0) };
        watched.until(|event| matches!(event, HandlerEvent::FirstPass { .. }));
        watched
    }

    fn new() -> Self {
        // The poll is far away: what is seen in time was seen by a notice.
        Self::start(|watch| watch.poll = HOUR, |_| {})
    }

    fn settling() -> Self {
        Self::start(|watch| (watch.poll, watch.settle) = (HOUR, SETTLE), |_| {})
    }

    fn polling() -> Self {
        let poll = Duration::from_millis(100);
        Self::start(|watch| (watch.notices, watch.poll) = (false, poll), |_| {})
    }

    fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    /// The next event that is of interest, with what came before it.
    fn until(&self, wanted: impl Fn(&HandlerEvent) -> bool) -> Vec<HandlerEvent> {
        let mut seen = Vec::new();
        let deadline = Instant::now() + HANG_GUARD;
        loop {
            match self.events.recv_timeout(deadline.saturating_duration_since(Instant::now())) {
                Ok(event) => {
                    let found = wanted(&event);
                    seen.push(event);
                    if found {
                        return seen;
                    }
                }
                Err(error) => panic!("{error}; so far: {seen:?}"),
            }
        }
    }

    /// The next change of a handler, refusals included.
    fn next(&self) -> HandlerEvent {
        self.until(|event| !matches!(event, HandlerEvent::Compiling { .. })).pop().unwrap()
    }

    /// Asserts that the changes so far cause no further event: the refusal of a later file must arrive first.
    #[track_caller]
    fn quiet(&self) {
        self.markers.set(self.markers.get() + 1);
        put(self.path("marker.wasm"), format!("marker number {}", self.markers.get()));
        let event = self.events.recv_timeout(HANG_GUARD).unwrap();
        assert!(matches!(&event, HandlerEvent::Refused { name, .. } if name.as_str() == "marker"), "{event:?}");
    }

    /// Waits until this content serves, and returns the events up to then, except those of compilation.
    fn until_serving(&self, content: &[u8]) -> Vec<HandlerEvent> {
        let mut events = self.until(|event| match event {
            HandlerEvent::Loaded { digest, .. } | HandlerEvent::Replaced { digest, .. } => {
                *digest == Digest::of(content)
            }
            _ => false,
        });
        events.retain(|event| !matches!(event, HandlerEvent::Compiling { .. }));
        events
    }

    /// Writes `any.wasm` in place, at these offsets and with a pause before each write, and asserts that only the
    /// result is loaded. If the process stalls for [`SETTLE`] between two writes, the watcher may read the file early.
    fn assert_one_load(&self, writes: &[(usize, &[u8])], pause: Duration) {
        let (mut previous, mut longest_gap) = (Instant::now(), Duration::ZERO);
        let file = fs::File::create(self.path("any.wasm")).unwrap();
        let mut events = Vec::new();
        for (offset, bytes) in writes {
            events.extend(self.events.recv_timeout(pause));
            let started = Instant::now();
            file.write_all_at(bytes, *offset as u64).unwrap();
            longest_gap = longest_gap.max(previous.elapsed());
            previous = started;
        }
        events.extend(self.until_serving(&fs::read(self.path("any.wasm")).unwrap()));
        assert!(events.len() == 1 || longest_gap >= SETTLE, "{events:?}");
        self.quiet();
    }

    fn serving(&self, name: &str) -> Option<Digest> {
        self.registry.get(&name.into()).map(|handler| handler.digest())
    }
}

fn noop(number: u8) -> Vec<u8> {
    version(&component("noop"), number)
}

#[track_caller]
fn replaced(event: &HandlerEvent, name: &str, with: &[u8]) {
    let HandlerEvent::Replaced { name: found, digest, .. } = event else { panic!("{event:?}") };
    assert_eq!((found.as_str(), *digest), (name, Digest::of(with)));
}

#[track_caller]
fn loaded(event: &HandlerEvent, name: &str, with: &[u8]) {
    let HandlerEvent::Loaded { name: found, digest, .. } = event else { panic!("{event:?}") };
    assert_eq!((found.as_str(), *digest), (name, Digest::of(with)));
}

/// P27: what comes in the meantime would be unclaimed, or taken by a handler of `*`, only because another one takes longer to compile.
#[test]
fn nothing_is_served_before_all_are_loaded() {
    let folder = tempfile::tempdir().unwrap();
    fs::write(folder.path().join("any.wasm"), noop(1)).unwrap();
    fs::write(folder.path().join("probe.wasm"), component("probe")).unwrap();
    let registry = everything();
    let (tell, told) = mpsc::channel();
    let on_event = {
        let registry = Arc::clone(&registry);
        Arc::new(move |event| _ = tell.send((event, registry.ready(&"all".into()))))
    };
    let configs =
        Arc::new(|name: &sprag_core::ids::HandlerName| HandlerConfig { name: Some(name.clone()), ..config("") });
    let _watcher = Watcher::start(&runtime(), &registry, WatchConfig::new(folder.path(), configs), on_event).unwrap();
    let mut loaded = 0;
    loop {
        let (event, ready) = told.recv_timeout(HANG_GUARD).unwrap();
        if matches!(event, HandlerEvent::FirstPass { .. }) {
            assert_eq!((loaded, ready), (2, Ok(())));
            break;
        }
        loaded += usize::from(matches!(event, HandlerEvent::Loaded { .. }));
        assert_eq!(ready, Err(NotReady::Loading), "{event:?}");
    }
}

#[test]
fn dropped_in_replaced_and_removed() {
    let watched = Watched::new();
    assert!(watched.registry.ready(&"all".into()).is_err());
    put(watched.path("any.wasm"), noop(1));
    loaded(&watched.next(), "any", &noop(1));
    assert!(watched.registry.ready(&"all".into()).is_ok());
    put(watched.path("any.wasm"), noop(2));
    replaced(&watched.next(), "any", &noop(2));
    fs::remove_file(watched.path("any.wasm")).unwrap();
    assert_eq!(watched.next(), HandlerEvent::Removed { name: "any".into() });
    assert!(watched.registry.ready(&"all".into()).is_err(), "P27");
}

/// A71.
#[test]
fn the_same_content_is_no_change() {
    let watched = Watched::new();
    put(watched.path("any.wasm"), noop(1));
    loaded(&watched.next(), "any", &noop(1));
    let unchanged = HandlerEvent::Unchanged { name: "any".into() };
    let file = fs::File::options().write(true).open(watched.path("any.wasm")).unwrap();
    file.write_all_at(&noop(1), 0).unwrap();
    assert_eq!(watched.next(), unchanged);
    file.set_modified(std::time::SystemTime::now()).unwrap();
    assert_eq!(watched.next(), unchanged);
    put(watched.path("any.wasm"), noop(1));
    assert_eq!(watched.next(), unchanged);
    watched.quiet();
}

/// A72.
#[test]
fn other_files_are_nobodys_business_and_one_change_is_one_reload() {
    let watched = Watched::settling();
    let content = noop(1);
    for number in 0..300 {
        fs::write(watched.path(&format!("part-{number}.o")), &content).unwrap();
    }
    fs::create_dir(watched.path("target.wasm")).unwrap();
    fs::write(watched.path(".any.wasm"), noop(1)).unwrap();
    let versions: Vec<_> = (0..20).map(|number| version(&content, number)).collect();
    let writes: Vec<_> = versions.iter().map(|version| (0, &version[..])).collect();
    watched.assert_one_load(&writes, Duration::ZERO);
}

/// A73.
#[test]
fn what_is_broken_is_refused_once_and_the_old_version_serves_on() {
    let watched = Watched::new();
    let (first, second) = (noop(1), noop(2));
    put(watched.path("any.wasm"), &first);
    loaded(&watched.next(), "any", &first);
    let refused = |what: &str| {
        let HandlerEvent::Refused { name, error, serving } = watched.next() else { panic!("{what} was not refused") };
        assert_eq!((name.as_str(), serving), ("any", true), "{what}");
        assert_eq!(watched.serving("any"), Some(Digest::of(&first)), "{what}");
        watched.quiet();
        error
    };
    let path = watched.path("any.wasm");
    // In two halves, with a pause that is longer than any settling.
    put(&path, &second[..second.len() / 2]);
    assert!(matches!(refused("half"), LoadError::Truncated(_) | LoadError::Invalid(_)));
    // The same again is not news.
    put(&path, &second[..second.len() / 2]);
    watched.quiet();
    put(&path, &second[..second.len() - 20]);
    assert!(matches!(
        refused("truncated"),
        LoadError::Truncated(_) | LoadError::Invalid(_) | LoadError::MissingExport(_)
    ));
    put(&path, "this is text");
    assert!(matches!(refused("text"), LoadError::NotWasm(_)));
    put(&path, b"\0asm\x0d\0\x01\0");
    assert!(matches!(refused("another world"), LoadError::MissingExport(_)));
    put(&path, &second);
    replaced(&watched.next(), "any", &second);
    // The first version again: it is another content than what serves.
    put(&path, &first);
    replaced(&watched.next(), "any", &first);
}

#[test]
fn a_slow_copy_is_read_when_it_is_whole() {
    let bytes = noop(1);
    let size = bytes.len() / 12;
    let pieces: Vec<_> = (0..).step_by(size).zip(bytes.chunks(size)).collect();
    // The whole copy takes longer than the settling time.
    Watched::settling().assert_one_load(&pieces, SETTLE / 8);
}

/// A74, with notices and by polling.
#[test]
fn every_way_to_replace_a_file_is_seen() {
    for watched in [Watched::new(), Watched::polling()] {
        let path = watched.path("any.wasm");
        put(&path, noop(1));
        loaded(&watched.next(), "any", &noop(1));
        // Truncated and written in place. After a stall between the two, the empty file is refused first.
        fs::write(&path, noop(7)).unwrap();
        watched.until_serving(&noop(7));
        // An editor's way.
        put(&path, noop(2));
        replaced(&watched.next(), "any", &noop(2));
        // Deleted and made again.
        let third = noop(3);
        let started = Instant::now();
        fs::remove_file(&path).unwrap();
        put(&path, &third);
        // The watcher removes a handler whose file is missing for 250 ms.
        let has_stalled = started.elapsed() >= Duration::from_millis(250);
        let events = watched.until_serving(&third);
        assert!(has_stalled || matches!(events[..], [HandlerEvent::Replaced { .. }]), "{events:?}");
        // A symlink swap.
        fs::create_dir(watched.path("versions")).unwrap();
        fs::write(watched.path("versions/4"), noop(4)).unwrap();
        fs::write(watched.path("versions/5"), noop(5)).unwrap();
        for number in [4, 5] {
            let link = watched.path("link");
            std::os::unix::fs::symlink(format!("versions/{number}"), &link).unwrap();
            fs::rename(&link, &path).unwrap();
            replaced(&watched.next(), "any", &noop(number));
        }
        // Same size, same time of modification.
        let modified = fs::metadata(&path).unwrap().modified().unwrap();
        fs::write(watched.path("any.tmp"), noop(6)).unwrap();
        fs::File::options().write(true).open(watched.path("any.tmp")).unwrap().set_modified(modified).unwrap();
        fs::rename(watched.path("any.tmp"), &path).unwrap();
        replaced(&watched.next(), "any", &noop(6));
    }
}

/// What a symlink points to is outside the folder: no notice comes, the poll sees it.
#[test]
fn a_change_behind_a_symlink_is_seen_by_the_poll() {
    let elsewhere = tempfile::tempdir().unwrap();
    let target = elsewhere.path().join("built.wasm");
    put(&target, noop(1));
    let watched = Watched::start(
        |watch| watch.poll = Duration::from_millis(100),
        |folder| std::os::unix::fs::symlink(&target, folder.join("any.wasm")).unwrap(),
    );
    assert_eq!(watched.serving("any"), Some(Digest::of(&noop(1))));
    put(&target, noop(2));
    replaced(&watched.next(), "any", &noop(2));
}

#[test]
fn a_folder_that_is_away_stops_nothing() {
    let root = tempfile::tempdir().unwrap();
    let folder = root.path().join("handlers");
    fs::create_dir(&folder).unwrap();
    fs::write(folder.join("any.wasm"), noop(1)).unwrap();
    let watched =
        Watched::start(|watch| (watch.folder, watch.poll) = (folder.clone(), Duration::from_millis(100)), |_| {});
    fs::rename(&folder, root.path().join("moved")).unwrap();
    let event = watched.next();
    assert!(matches!(&event, HandlerEvent::FolderUnreadable { why } if why.contains("handlers")), "{event:?}");
    assert_eq!(watched.serving("any"), Some(Digest::of(&noop(1))));
    // Another folder of that name is watched like the first.
    put(watched.path("any.wasm"), noop(2));
    fs::rename(watched.folder.path(), &folder).unwrap();
    replaced(&watched.next(), "any", &noop(2));
}

/// What was refused for another's sake is welcome when the other has gone.
#[test]
fn a_claim_is_free_again_when_its_holder_goes() {
    let watched = Watched::new();
    put(watched.path("first.wasm"), noop(1));
    loaded(&watched.next(), "first", &noop(1));
    put(watched.path("second.wasm"), noop(2));
    let HandlerEvent::Refused { error, serving: false, .. } = watched.next() else { panic!("a refusal") };
    assert!(matches!(error, LoadError::Claimed { .. }), "{error}");
    fs::remove_file(watched.path("first.wasm")).unwrap();
    assert_eq!(watched.next(), HandlerEvent::Removed { name: "first".into() });
    loaded(&watched.next(), "second", &noop(2));
}

/// Starts without watching. Returns the handlers that serve, and the refusals.
fn restart(folder: &Path, roster: &Path) -> (Vec<String>, Vec<String>) {
    let registry = everything();
    let (tell, events) = mpsc::channel();
    let watch =
        WatchConfig { roster: Roster::open(roster).unwrap(), ..WatchConfig::new(folder, Arc::new(|_| config(""))) };
    load_folder(&runtime(), &registry, watch, Arc::new(move |event| _ = tell.send(event)));
    let serving = Vec::from_iter(registry.handlers().iter().map(|handler| handler.name().to_string()));
    assert_eq!(registry.ready(&"all".into()).is_ok(), !serving.is_empty());
    let refusal = |event| if let HandlerEvent::Refused { error, .. } = event { Some(error.to_string()) } else { None };
    (serving, events.try_iter().filter_map(refusal).collect())
}

#[test]
fn a_restart_settles_a_conflict_as_before_whichever_file_loads_first() {
    for (name, copy) in [("orders", "old-orders"), ("a", "b")] {
        let folder = tempfile::tempdir().unwrap();
        let file = |name: &str| folder.path().join(format!("{name}.wasm"));
        let restart = || restart(folder.path(), &folder.path().join("roster.json"));
        put(file(name), noop(1));
        put(file(copy), noop(1));
        let (serving, refusals) = restart();
        assert_eq!((serving.len(), refusals.len()), (0, 2));
        let names_both = |text: &String| [name, copy].iter().all(|it| text.contains(&format!("{it}.wasm")));
        assert!(refusals.iter().all(names_both), "{refusals:?}");

        fs::remove_file(file(copy)).unwrap();
        assert_eq!(restart().0, [name]);
        put(file(copy), noop(1));
        // The copy is in the cache, while the correction has to be compiled.
        put(file(name), noop(2));
        assert_eq!(restart().0, [name]);
        put(file(name), "broken");
        assert_eq!(restart().0, [""; 0]);

        fs::remove_file(file(name)).unwrap();
        assert_eq!(restart().0, [copy]);
        put(file(name), noop(2));
        assert_eq!(restart().0, [copy]);
    }
}

/// A refusal that the file cannot help is tried again by itself, and told once.
#[test]
fn a_missing_folder_that_appears_is_noticed() {
    let root = tempfile::tempdir().unwrap();
    let data = root.path().join("data");
    let granted = sprag_runtime::Folder { path: data.clone(), guest: "/data".into(), write: false };
    let (attempted, attempts) = mpsc::channel();
    let watched = Watched::start(
        |watch| {
            watch.poll = Duration::from_millis(50);
            watch.configs = Arc::new(move |_| {
                attempted.send(()).unwrap();
                HandlerConfig { folders: vec![granted.clone()], ..HandlerConfig::default() }
            });
        },
        |folder| fs::write(folder.join("any.wasm"), noop(1)).unwrap(),
    );
    assert_eq!(watched.serving("any"), None);
    // The third attempt starts only after the second has been refused.
    for _ in 0..3 {
        attempts.recv_timeout(HANG_GUARD).unwrap();
    }
    watched.quiet();
    fs::create_dir(&data).unwrap();
    loaded(&watched.next(), "any", &noop(1));
}

#[test]
fn without_watching_everything_is_loaded_once() {
    let folder = tempfile::tempdir().unwrap();
    fs::write(folder.path().join("any.wasm"), noop(1)).unwrap();
    fs::write(folder.path().join("probe.wasm"), guest("probe")).unwrap();
    fs::write(folder.path().join("text.wasm"), "text").unwrap();
    let registry = everything();
    let (tell, events) = mpsc::channel();
    let configs = Arc::new(|_: &sprag_core::ids::HandlerName| config(""));
    load_folder(
        &runtime(),
        &registry,
        WatchConfig::new(folder.path(), configs),
        Arc::new(move |event| _ = tell.send(event)),
    );
    let names: Vec<_> = registry.handlers().iter().map(|handler| handler.name().to_string()).collect();
    assert_eq!(names, ["any", "probe"]);
    let refused = events.try_iter().filter(|event| matches!(event, HandlerEvent::Refused { .. })).count();
    assert_eq!(refused, 1);
    // Nothing to load is no reason to wait.
    let empty = tempfile::tempdir().unwrap();
    let configs = Arc::new(|_: &sprag_core::ids::HandlerName| config(""));
    load_folder(&runtime(), &registry, WatchConfig::new(empty.path(), configs), Arc::new(|_| {}));
}

#[test]
fn the_watcher_ends_when_it_is_dropped() {
    let mut watched = Watched::new();
    // This hangs if it waits for the next poll.
    watched.watcher = None;
    assert_eq!(watched.events.recv_timeout(HANG_GUARD), Err(mpsc::RecvTimeoutError::Disconnected));
}
