//! Gives an interpreter its environment variables, and keeps the resulting memory. `initialization` has the protocol.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use parking_lot::Mutex;
use sprag_core::{
    message::{Body, Message},
    run::End,
    time::Timestamp,
};
use wasmtime::{Result, Store, bail};

use super::{Handler, restore::detach_memory};
use crate::{
    bindings::sprag::handler::types as wit,
    component::LoadError,
    convert::{Parts, properties, to_guest},
    ends::{self, Came},
    environment::Environment,
    initialization::{EVENT_TYPE, Mark, mark_in},
    input::RunInput,
    recording::{HttpError, HttpRequest, HttpResponse},
    run_clock::RunClock,
    run_state::{MAX_SNAPSHOT, RunState},
    snapshot::{
        binary::{find_nested, sections},
        memory::Image,
    },
    time_zone::check_utc,
};

/// A large application takes minutes to import on a busy machine.
const TIME: Duration = Duration::from_secs(600);
const MAX_ATTEMPTS: usize = 4;
const NANOSECONDS_PER_READING: u64 = 1_000_000;

/// A marked component's memory as it was built, which has no variables.
pub(super) struct Uninitialized {
    pub(super) mark: Mark,
    pub(super) image: Arc<Image>,
}

pub(super) fn read_mark(component: &[u8]) -> Result<Option<Mark>> {
    let json = sections(component)?.into_iter().find_map(|(id, section)| mark_in(id, section));
    Ok(json.map(serde_json::from_slice).transpose()?)
}

/// Whether a nested component lacks an initialisation, which only a component with its own snapshot can get.
pub(super) fn lacks_initialization(component: &[u8], has_variables: bool) -> Result<bool> {
    let mark: Option<Mark> = find_nested(component, mark_in)?.map(serde_json::from_slice).transpose()?;
    Ok(mark.is_some_and(|mark| mark.has_deferred_code || has_variables))
}

/// The clocks, random data and log of one attempt.
struct BuildEnvironment {
    mark: Mark,
    monotonic: AtomicU64,
    lines: Mutex<Vec<(&'static str, String)>>,
}

impl Environment for BuildEnvironment {
    fn now(&self) -> Duration {
        self.mark.built_at.since(Timestamp(0))
    }

    fn monotonic(&self) -> Option<u64> {
        Some(self.monotonic.fetch_add(NANOSECONDS_PER_READING, Relaxed))
    }

    fn seed(&self) -> [u8; 32] {
        self.mark.seed
    }

    fn http(&self, _: &HttpRequest) -> Result<HttpResponse, HttpError> {
        Err(HttpError::Denied)
    }

    fn log(&self, level: &'static str, text: &str) {
        self.lines.lock().push((level, text.to_owned()));
    }
}

impl Handler {
    /// Replaces the image with one that has the handler's variables. Blocks while top-level code runs.
    pub(super) fn initialize(&mut self) -> Result<(), LoadError> {
        if self.shared.requires_utc {
            check_utc(self.config())?;
        }
        let Some(built) = self.uninitialized.clone() else { return Ok(()) };
        self.image = Some(Arc::clone(&built.image));
        if !built.mark.has_deferred_code && self.config().env.is_empty() {
            return Ok(());
        }
        let mut config = self.sandboxed_config();
        config.folders.clear();
        config.limits.memory = config.limits.memory.max(MAX_SNAPSHOT);
        let loader = self.with_config(config)?;
        let run = || {
            tokio::runtime::Builder::new_current_thread().enable_time().build()?.block_on(loader.run_top_level(&built))
        };
        // The caller may be a task, which must not block on another executor.
        let result = std::thread::scope(|scope| scope.spawn(run).join());
        let result = result.unwrap_or_else(|panic| std::panic::resume_unwind(panic));
        built.image.release_idle();
        let refuse = |error| LoadError::TopLevel { handler: self.name().to_string(), cause: format!("{error:#}") };
        self.image = Some(result.map_err(refuse)?);
        Ok(())
    }

    async fn run_top_level(&self, built: &Uninitialized) -> Result<Arc<Image>> {
        let mut retry = None;
        for _ in 0..MAX_ATTEMPTS {
            let environment =
                Arc::new(BuildEnvironment { mark: built.mark, monotonic: 0.into(), lines: Mutex::default() });
            let body = serde_json::json!({ "variables": self.config().env, "retry": retry }).to_string();
            let input = Arc::new(RunInput {
                event_type: EVENT_TYPE.into(),
                message: Arc::new(Message { body: Body::Data(body.into()), ..Message::default() }),
                environment: Some(environment.clone()),
                ..RunInput::default()
            });
            let mut store = self.store(Arc::clone(&input), RunClock::start(TIME))?;
            let came = match tokio::time::timeout(TIME, self.call_initializer(&mut store, &input)).await {
                Ok(Ok(Err(wit::Failure::Transient(failure)))) => {
                    retry = Some(failure.text);
                    continue;
                }
                Ok(called) => called.map_or_else(Came::Broke, Came::Answered),
                Err(_) => bail!("it ran for more than {} minutes", TIME.as_secs() / 60),
            };
            let dropped = store.data().sink.end();
            self.log_top_level(&environment, dropped);
            if let Came::Answered(Err(wit::Failure::Failed(failure))) = &came {
                // Not shortened as a run's error is, because a Python traceback ends with its cause.
                let masked = self.shared.mask.as_ref().map(|mask| mask.apply(&failure.text));
                bail!("{}", masked.as_ref().unwrap_or(&failure.text).trim_end());
            }
            match ends::name(came, store.data()) {
                End::Done => {}
                End::Failed { failure, .. } => bail!("{}", failure.text),
                End::Transient { text, .. } | End::DeadLetter { text, .. } => bail!("{text}"),
                End::Discard { .. } | End::Handoff { .. } => bail!("the component did not accept its variables"),
            }
            let memory = detach_memory(&mut store).await?;
            #[expect(unsafe_code, reason = "reads the guest's memory")]
            // SAFETY: the instance is not called again.
            let contents = unsafe { memory.contents() };
            return Ok(built.image.with_contents(contents)?);
        }
        bail!("the component asked for more than {MAX_ATTEMPTS} attempts")
    }

    async fn call_initializer(
        &self,
        store: &mut Store<RunState>,
        input: &RunInput,
    ) -> Result<Result<wit::Success, wit::Failure>> {
        let parts = Parts::of(input, &[]);
        let properties = properties(&parts);
        let exports = self.instantiate(store).await?;
        exports.call_handle(store, to_guest(input, &parts, &properties)).await
    }

    fn log_top_level(&self, environment: &BuildEnvironment, dropped: u64) {
        let handler = self.name();
        for (level, text) in environment.lines.lock().iter() {
            match *level {
                "warn" | "error" => tracing::warn!(target: "sprag::handler", %handler, "{text}"),
                _ => tracing::info!(target: "sprag::handler", %handler, "{text}"),
            }
        }
        if dropped > 0 {
            tracing::warn!(target: "sprag::handler", %handler, dropped, "top-level code has exceeded limits.log");
        }
    }
}
