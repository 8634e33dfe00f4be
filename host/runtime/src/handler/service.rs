//! A handler whose code is a service.

use std::{
    sync::{Arc, Weak},
    time::{Duration, Instant},
};

use sprag_core::{ids::Digest, outcome::kind, run::End};

use super::{Code, Handler, Info};
use crate::{
    component::LoadError,
    config::HandlerConfig,
    ends::Came,
    engine::Runtime,
    input::{RunInput, RunOutput},
    instances::{Kept, Restored},
    log::Sink,
    recording::Redactor,
    refusals::Refusals,
    run_clock::RunClock,
    run_state::RunState,
    service::{
        Outage, Service, needs_component,
        response::Verdict,
        result::{Answer, failed},
    },
    shared::Shared,
    waiting,
};

impl Runtime {
    /// Creates the handler of a configuration with a `service`. It does not connect.
    pub fn load_service(&self, config: HandlerConfig) -> Result<Arc<Handler>, LoadError> {
        let name = config.name();
        let settings = config.service.as_ref().ok_or_else(|| LoadError::Http(format!("{name} has no `url`")))?;
        let service = Service::new(settings.target.as_ref(), &config)?;
        let event_types = settings.event_types.clone();
        let shared = Shared {
            name,
            imports_wasi: false,
            http: None,
            redactor: Redactor::for_handler(&config),
            mask: None,
            settings: config.settings(),
            is_initialized: false,
            requires_utc: false,
            hides_variable_reads: false,
            imports_hash_seed: false,
            python_runtime: None,
            source_lines: None,
            config,
        };
        let handler = Handler {
            this: Weak::new(),
            runtime: self.clone(),
            // Hosts may reach one service under different URLs, and none of them knows its version.
            digest: Digest::of(format!("service {}", shared.name).as_bytes()),
            shared: Arc::new(shared),
            info: Info { event_types, workflows: Vec::new() },
            took: Duration::ZERO,
            cached: false,
            gated_imports: Default::default(),
            code: Code::Service(Arc::new(service)),
            image: None,
            uninitialized: None,
            max_snapshot: 0,
            kept: Kept::new(self.inner.kept.clone()),
            restored: Restored::new(self.inner.restored.clone()),
            running: Default::default(),
            query_handler: Default::default(),
        };
        Ok(handler.into_arc())
    }
}

impl Handler {
    pub fn is_service(&self) -> bool {
        matches!(self.code, Code::Service(_))
    }

    /// `None` for a component, and for a service that has answered its latest request.
    pub fn outage(&self) -> Option<Outage> {
        let Code::Service(service) = &self.code else { return None };
        service.outage()
    }

    pub(super) async fn relay(&self, service: &Service, input: Arc<RunInput>) -> RunOutput {
        let started = sprag_clock::real::instant();
        let limits = &self.config().limits;
        let is_simulated = input.environment.as_ref().is_some_and(|environment| !environment.uses_network());
        if input.is_query || is_simulated {
            let feature = if input.is_query { "answer a query" } else { "run in a scenario or a replay" };
            let failure = failed(kind::NEEDS_COMPONENT, needs_component(self.name(), feature));
            return self.conclude(input, started, |_| Err(failure));
        }
        if let Some(gate) = &input.request_gate {
            gate.pass().await;
        }
        let verdict = waiting::outside(service.deliver(&input, &self.info.event_types, limits)).await;
        let output = match verdict {
            Verdict::Result(result) => self.conclude(input, started, |state| result.apply(state)),
            Verdict::Invalid(text) => self.conclude(input, started, |_| Err(failed(kind::SERVICE_RESPONSE, text))),
            Verdict::Outage(cause) => {
                let took = started.elapsed();
                waiting::leave_gate();
                service.record_outage(&cause).await;
                RunOutput { is_outage: true, ..RunOutput::empty(End::transient(cause), took, true) }
            }
        };
        if !output.is_outage {
            service.record_answer();
        }
        waiting::resume().await;
        output
    }

    /// `answer` makes the host calls of the run.
    fn conclude(
        &self,
        input: Arc<RunInput>,
        started: Instant,
        answer: impl FnOnce(&mut RunState) -> Answer,
    ) -> RunOutput {
        let limits = &self.config().limits;
        let sink = Sink::new(self.name().clone(), None, Arc::clone(&input), limits.log);
        let refusals = Refusals::new(Arc::clone(&self.shared), Arc::clone(&sink));
        let mut state =
            RunState::new(Arc::clone(&self.shared), input, RunClock::start(limits.time), None, sink, refusals);
        state.external = true;
        let answer = answer(&mut state);
        self.output(Came::Answered(answer), &mut state, started)
    }
}
