//! Passes the effects of the client's run on to the worker.

use sprag_core::{
    call::CALLER,
    run::{End, Outgoing, StateWrite, UnitOfWork},
};
use sprag_runtime::{
    RunInput,
    recording::{Data, HttpRequest},
};

use super::wire::{Effects, Message};

/// The client has the other effects of a host's plain handler.
pub(super) fn take_reply(effects: Effects, input: &RunInput) -> UnitOfWork {
    let replies = effects.published.into_iter().filter(|(entity, _)| entity == CALLER);
    UnitOfWork { outgoing: to_outgoing(replies, input), ..UnitOfWork::default() }
}

/// Repeats a run's effects with a scenario's services, where the expectations find them.
pub(super) async fn repeat(effects: Effects, input: &RunInput) -> Result<UnitOfWork, End> {
    if let Some(environment) = &input.environment {
        for (method, url) in effects.requests {
            let request = HttpRequest { method, url, headers: Vec::new(), body: Data(Default::default()) };
            // The client's stub has given the handler the same response.
            let _response = environment.http(&request);
        }
    }
    for text in &effects.statements {
        let sql = input.sql.as_ref().ok_or_else(|| End::failed("sql", "the scenario's endpoint has no database"))?;
        input.state.wait_for_turn().await;
        sql.statement(crate::effects::statement(text)).await.map_err(|error| End::failed("sql", error.to_string()))?;
    }
    let to_write =
        |(key, value): (String, Option<Vec<u8>>)| StateWrite { key, value: value.map(Into::into), ttl: None };
    Ok(UnitOfWork {
        outgoing: to_outgoing(effects.published.into_iter(), input),
        writes: effects.writes.into_iter().map(to_write).collect(),
        ..UnitOfWork::default()
    })
}

fn to_outgoing(published: impl Iterator<Item = (String, Message)>, input: &RunInput) -> Vec<Outgoing> {
    let seed = input.id_seed.as_ref().unwrap_or(&input.source);
    let convert = |(index, (entity, message)): (usize, (String, Message))| Outgoing {
        entity: entity.into(),
        message: message.into_engine_message(format!("{seed}-{index}")),
    };
    published.enumerate().map(convert).collect()
}
