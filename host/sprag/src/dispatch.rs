//! Calls the function that implements a parsed command.

use clap::{CommandFactory as _, Parser as _};
use sprag_assembly::failure::{Failure, Outcome};

use crate::{
    args::{DeadLettersCommand, EndpointsCommand, EventsCommand, OutboxCommand, ScheduledCommand},
    cli::{Cli, Command},
    verbs::{
        act, backup, call, check, demo, doctor, entities,
        exchange::{self, ParkedCommand},
        explain, flow, forget, invoke, jobs, list, manual, migrate, move_engine, offsets, project, purge, releases,
        replay, retire, schedules, schema, send, serve, session, state, tail, test, token, topology, upgrade,
        workflows,
    },
};

pub(crate) fn run(cli: Cli) -> Outcome {
    match cli.command {
        Command::Demo(args) => demo::demo(&args, run_command_line),
        Command::New(args) => project::new(&args),
        Command::Build(args) => project::build(&args),
        Command::Invoke(args) => invoke::invoke(&args),
        Command::Test(args) => test::test(&args),
        Command::Migrate(args) => migrate::migrate(&args),
        Command::Replay(args) => replay::run(&args),
        Command::State(args) => state::run(args.or(state::StateCommand::List)),
        Command::Dev(args) => serve::dev(&args),
        Command::Run(args) => serve::run(&args),
        Command::Deploy(args) => releases::deploy(&args),
        Command::Promote(args) => releases::promote(&args),
        Command::Rollback(args) => releases::rollback(&args),
        Command::Check(args) => check::check(&args),
        Command::Upgrade(args) => upgrade::run(&args),
        Command::Topology(verb) => topology::topology(&verb),
        Command::Schema(args) => schema::schema(&args),
        Command::Send(args) => send::send(args),
        Command::Call(args) => call::call(args),
        Command::Query(args) => call::query(&args),
        Command::Events(args) => list::events(args.or(EventsCommand::List)),
        Command::Flow(args) => flow::run(&args),
        Command::Sessions(args) => session::run(args.or(session::SessionsCommand::List)),
        Command::Workflows(args) => workflows::run(args.or(workflows::WorkflowsCommand::List)),
        Command::Parked(args) => match args.or(ParkedCommand::List) {
            ParkedCommand::List(list) => list::parked(&list),
            ParkedCommand::Check(record) => exchange::check_record(&record),
            ParkedCommand::SkipRecord(record) => exchange::skip_record(&record),
        },
        Command::Export(args) => exchange::export(&args),
        Command::Import(args) => exchange::import(&args),
        Command::Scheduled(args) => list::scheduled(args.or(ScheduledCommand::List)),
        Command::Offsets(args) => offsets::run(args.or(offsets::OffsetsCommand::List)),
        Command::Schedules(args) => schedules::run(args.or(schedules::SchedulesCommand::List)),
        Command::DeadLetters(args) => list::dead_letters(args.or(DeadLettersCommand::List)),
        Command::Inbox(args) => list::inbox(&args),
        Command::Handlers(args) => args.command.as_ref().map_or_else(|| list::handlers(&args), retire::run),
        Command::Endpoints(args) => match args.or(EndpointsCommand::List) {
            EndpointsCommand::List(plain) => list::endpoints(&plain),
            EndpointsCommand::Pause { name, request, plain } => act::change_intake(&name, "pause", &request, &plain),
            EndpointsCommand::Resume { name, request, plain } => act::change_intake(&name, "resume", &request, &plain),
        },
        Command::Entities(args) => entities::run(args.or(entities::EntitiesCommand::List)),
        Command::Jobs(args) => jobs::jobs(&args),
        Command::Audit(args) => list::audit(&args),
        Command::Outbox(args) => list::outbox(args.or(OutboxCommand::List)),
        Command::Peek(args) => list::peek(&args),
        Command::Tail(args) if args.signals => tail::signals(&args),
        Command::Tail(args) => list::tail(&args),
        Command::Resubmit(args) => act::resubmit(args),
        Command::Skip(args) => act::skip(args),
        Command::SkipSession(args) => act::skip_session(args),
        Command::RepairSession(args) => act::mend_session(&args),
        Command::Handoff(args) => act::handoff(args),
        Command::PurgeInbox(args) => act::purge_inbox(&args),
        Command::PurgeEvents(args) => purge::purge_events(&args),
        Command::Forget(args) => forget::forget(&args),
        Command::Move(args) => move_engine::run(&args),
        Command::Backup(args) => backup::backup(&args),
        Command::Restore(args) => backup::restore(&args),
        Command::Token(verb) => token::token(verb),
        Command::Console(args) => token::console(&args),
        Command::Explain(args) => explain::explain(&args),
        Command::Doctor(args) => doctor::doctor(&args),
        Command::Completions(args) => manual::completions(&args, Cli::command()),
        Command::Man(args) => manual::man(&args, Cli::command()),
    }
}

/// Runs a command inside this process. The first word is the program's name.
fn run_command_line(words: &[&str]) -> Outcome {
    run(Cli::try_parse_from(words).map_err(|error| Failure::usage(error.to_string()))?)
}
