//! One execution of a scenario's steps under one schedule.

use std::{sync::Arc, time::Duration};

use sprag_clock::VirtualClock;
use sprag_core::{
    effect::StoreWrite,
    run::{Outgoing, StateWrite, UnitOfWork},
};
use sprag_embedded::{Engine, Options};
use sprag_store::{Records as _, Sql as _};
use sprag_transport::{EntityMonitor as _, MessageSender as _};

use crate::{
    Problem, Project, Warnings,
    comparison::Effects,
    effects,
    expect::{self, Mark},
    file::{Input, Scenario, Step},
    handlers::HandlerSource,
    http::FakeServer,
    journal::{Journal, Probe},
    postgres::Postgres,
    recurring::Recurring,
    schedule::Schedule,
    serials::Serials,
    services::FakeServices,
    simulator::Simulator,
};

pub(crate) fn execute(
    project: &dyn Project,
    source: Arc<dyn HandlerSource>,
    scenario: &Scenario,
    schedule: Schedule,
    warnings: &mut Warnings,
) -> Result<(Effects, Journal), Problem> {
    let clock = VirtualClock::stopped(scenario.start()?, 0);
    let _injected = clock.clone().inject();
    let directory = tempfile::Builder::new().prefix("sprag-test-").tempdir().map_err(Problem::error)?;
    // With a runtime of its own, no task outlives the execution.
    let runtime = clock.runtime().build().map_err(Problem::error)?;
    let options = Options { simulated: true, inline: true, emulate: project.tier(), ..Options::new(directory.path()) };
    let broker = runtime.block_on(async { Engine::open(options) }).map_err(Problem::error)?;
    let stubs = scenario.http.iter().map(|stub| stub.get_ref().clone()).collect();
    let http = FakeServer { stubs, ..Default::default() };
    let stubs = scenario.services.iter().map(|stub| stub.get_ref().clone()).collect();
    let services = FakeServices { stubs, unmatched: None };
    let journal = Journal { start: sprag_clock::now(), http, services, ..Default::default() };
    let postgres = runtime.block_on(project.postgres()).map_err(Problem::error)?.map(Postgres::new);
    let serials = Some(Serials::new(&broker));
    let probe = Arc::new(Probe { schedule, journal: journal.into(), crashed: Default::default(), postgres, serials });
    let result = runtime.block_on(async {
        let host_tables = effects::tables(&broker).await?;
        project.prepare(&broker).await.map_err(Problem::error)?;
        let mut simulator = Simulator::start(project, source, broker.clone(), Arc::clone(&probe), clock).await?;
        check_endpoints(&simulator, scenario)?;
        simulator.recurring = Recurring::start(project.schedules(), scenario)?;
        seed(&broker, probe.postgres.as_deref(), scenario).await?;
        for (number, step) in (1..).zip(&scenario.steps) {
            let result = run_step(&mut simulator, scenario, number, step.get_ref()).await;
            let result = probe.postgres.as_deref().map_or(Ok(()), Postgres::check).and(result);
            result.map_err(|problem| problem.at(scenario.line(step)))?;
        }
        Effects::collect(&simulator, &host_tables).await
    });
    let mut journal = std::mem::take(&mut *probe.journal.lock());
    warnings.append(&mut journal.warnings);
    match result {
        Ok(effects) => Ok((effects, journal)),
        Err(problem) if problem.is_failure => Err(Problem { trace: journal.trace, ..problem }),
        Err(problem) => Err(problem),
    }
}

fn check_endpoints(simulator: &Simulator<'_>, scenario: &Scenario) -> Result<(), Problem> {
    let known: Vec<&str> = simulator.endpoints.iter().map(|endpoint| endpoint.name.as_str()).collect();
    let expectations = scenario.steps.iter().map(|step| &step.get_ref().expect);
    let expected = expectations.flat_map(|expect| expect.state.keys().chain(expect.absent.keys()));
    scenario.given.state.keys().chain(expected).try_for_each(|name| scenario.check_name("endpoint", name, &known))
}

/// Writes the given state and rows.
async fn seed(broker: &Engine, postgres: Option<&Postgres>, scenario: &Scenario) -> Result<(), Problem> {
    for (endpoint, state) in &scenario.given.state {
        let writes = state.iter().map(|(key, value)| StateWrite {
            key: key.clone(),
            value: Some(value.text().into()),
            ttl: None,
        });
        let unit = UnitOfWork { writes: writes.collect(), ..UnitOfWork::default() };
        let written =
            broker.write(&endpoint.get_ref().as_str().into(), StoreWrite { unit, ..Default::default() }).await;
        written.map_err(|error| scenario.error(endpoint, error))?;
    }
    for sql in &scenario.given.sql {
        if let Some(postgres) = postgres {
            postgres.tables.execute(sql.get_ref()).await.map_err(|error| scenario.error(sql, error))?;
            continue;
        }
        let endpoint = "scenario".into();
        let transaction = broker.begin(&endpoint).await.map_err(Problem::error)?;
        // SQLite's own dialect comes first, because translating a valid statement could change what it stores.
        if let Err(error) = broker.statement(transaction, effects::statement(sql.get_ref())).await {
            let translated = broker.statement(transaction, effects::typed_statement(sql.get_ref())).await;
            translated.map_err(|other| scenario.error(sql, format!("{error}; as PostgreSQL's SQL: {other}")))?;
        }
        let unit = UnitOfWork { transaction: Some(transaction), ..UnitOfWork::default() };
        let written = broker.write(&endpoint, StoreWrite { unit, ..Default::default() }).await;
        written.map_err(|error| scenario.error(sql, error))?;
    }
    Ok(())
}

async fn run_step(
    simulator: &mut Simulator<'_>,
    scenario: &Scenario,
    number: usize,
    step: &Step,
) -> Result<(), Problem> {
    let probe = Arc::clone(&simulator.probe);
    probe.journal.lock().step = number;
    let mark = Mark::of(&probe.journal.lock());
    if let Some(input) = &step.send {
        let entity = destination(simulator, scenario, input).await?.into();
        send(simulator, "send", Outgoing { entity, message: input.message(number) }).await?;
    }
    simulator.advance(step.advance.map_or(Duration::ZERO, |delay| delay.0)).await?;
    if let Schedule::Duplicate { step, messages } = &probe.schedule
        && *step == number
    {
        for message in messages {
            send(simulator, "duplicate", crate::calls::duplicate(message.clone())).await?;
            simulator.advance(Duration::ZERO).await?;
        }
    }
    crate::queries::run(simulator, scenario, number, step).await?;
    if let Some(request) = &probe.journal.lock().http.unmatched {
        return Err(Problem::failure(format!("no [[http]] stub matches {request}")));
    }
    if let Some(job) = &probe.journal.lock().services.unmatched {
        return Err(Problem::failure(format!("no [[service]] states the result of {job}")));
    }
    match probe.schedule {
        Schedule::Baseline => expect::check(simulator, scenario, &step.expect, &mark).await,
        _ => Ok(()),
    }
}

/// The queue or topic of a message. It may be left out if all endpoints receive from the same one.
async fn destination(simulator: &Simulator<'_>, scenario: &Scenario, input: &Input) -> Result<String, Problem> {
    let entities = simulator.broker.entities().await.map_err(Problem::error)?;
    let known: Vec<&str> =
        entities.iter().map(|entity| entity.name.as_str()).filter(|name| !name.contains('/')).collect();
    if let Some(to) = &input.to {
        if simulator.broker.target(&to.get_ref().as_str().into()).is_err() {
            scenario.check_name("queue or topic", to, &known)?;
        }
        return Ok(to.get_ref().clone());
    }
    let mut sources = simulator.endpoints.iter().filter_map(|endpoint| endpoint.source.as_str().split('/').next());
    let only = sources.next().filter(|first| sources.all(|source| source == *first));
    only.map(str::to_owned)
        .ok_or_else(|| Problem::error(format!("the message needs `to`, one of: {}", known.join(", "))))
}

async fn send(simulator: &Simulator<'_>, verb: &str, outgoing: Outgoing) -> Result<(), Problem> {
    simulator.broker.send(&outgoing.entity, vec![outgoing.message.clone()]).await.map_err(Problem::error)?;
    let mut journal = simulator.probe.journal.lock();
    let step = journal.step;
    journal.note(&format!("step {step}: {verb} {}", effects::label(&outgoing)));
    journal.sent.push((step, outgoing));
    Ok(())
}
