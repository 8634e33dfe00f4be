//! Turns a finished run's inputs and effects into its recording.

use std::{collections::BTreeMap, mem::take};

use bytes::Bytes;
use sprag_core::{
    ids::Digest,
    run::{End, UnitOfWork},
    time::Timestamp,
};

use super::{Recording, RunContext, SqlCall, VERSION, recorder::Recorder};
use crate::{clock::system_time, input::RunInput, run_state::RunState};

impl RunState {
    pub(crate) fn needs_recording(&self, end: &End) -> bool {
        self.stores_recording(end) || self.input.environment.is_some()
    }

    fn stores_recording(&self, end: &End) -> bool {
        let failed = matches!(end, End::Failed { .. } | End::DeadLetter { .. } | End::Transient { .. });
        (failed || self.input.record_success) && self.shared.config.limits.recording > 0
    }

    /// Passes the recording to the environment, and returns its encoding if it is to be stored.
    pub(crate) fn finish_recording(&mut self, digest: Digest, end: &End, unit: &UnitOfWork) -> Option<Bytes> {
        let Recorder { mut budget, wall_clock, monotonic_clock, reads, scans, sql } = take(&mut self.recorder);
        let http = self.wasi.as_mut().and_then(|wasi| wasi.http.as_mut());
        let (http, http_truncated) = http.map(|http| http.take_calls()).unwrap_or_default();
        let writes = unit.writes.iter().filter(|write| budget.charge(write.value.as_ref().map_or(0, Bytes::len)));
        let writes = writes.map(Into::into).collect();
        let published = unit.outgoing.iter().filter(|outgoing| budget.charge(outgoing.message.body.len()));
        let published = published.map(Into::into).collect();
        let mut recording = Recording {
            version: VERSION,
            handler: self.shared.name.clone(),
            digest: digest.to_string(),
            context: context(&self.input),
            result: end.into(),
            truncated: budget.was_exceeded || http_truncated,
            seed: self.generator.as_ref().map(|generator| generator.seed),
            wall_clock,
            monotonic_clock,
            reads,
            scans,
            sql: sql.into_iter().map(|(statement, result)| SqlCall::new((&statement).into(), result)).collect(),
            http,
            writes,
            published,
            fingerprints: BTreeMap::new(),
        };
        if let Some(environment) = &self.input.environment {
            environment.finish(&recording);
        }
        self.stores_recording(end).then(|| {
            self.shared.redactor.redact(&mut recording, &mut []);
            recording.encode(self.shared.config.limits.recording)
        })
    }
}

fn context(input: &RunInput) -> RunContext {
    RunContext {
        endpoint: input.endpoint.clone(),
        source_entity: input.source_entity.clone(),
        source: input.source.clone(),
        id_seed: input.id_seed.clone(),
        message_id: input.message_id.clone(),
        event_id: input.event_id.clone(),
        event_type: input.event_type.clone(),
        session: input.session.clone(),
        attempt: input.attempt,
        delivery_count: Some(input.delivery_count).filter(|count| *count > 1),
        enqueued_at: input.enqueued_at,
        finished_at: Timestamp(0).after(system_time(input.clock_skew)),
        max_body: input.max_body,
        database: input.sql.as_ref().map(|sql| sql.database().to_owned()),
        trace: input.trace.clone().map(|trace| (trace.traceparent, trace.tracestate)),
    }
}
