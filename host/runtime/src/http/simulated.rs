//! Gives the simulation's handlers, which are not components, the same conflict handling as a guest's requests.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use http_body_util::{BodyExt as _, Full};
use hyper::{Request, Response};
use sprag_core::run::StateRead;
use wasmtime_wasi_http::{Error, WasiBody};

use super::{pending::Worker, repeat::send_once};
use crate::{
    input::{PendingRequest, RunInput},
    memo::Memo,
    run_clock::RunClock,
};

/// The requests of one run. Their responses are empty.
pub struct SimulatedHttp<'a> {
    input: &'a RunInput,
    memo: Option<Arc<Memo>>,
}

impl<'a> SimulatedHttp<'a> {
    pub fn begin(input: &'a RunInput) -> Self {
        Self { input, memo: input.memos.as_ref().map(|memos| memos.begin((input.id_seed.clone(), input.attempt), 0)) }
    }

    /// The run's random seed, which is `fresh` unless the run is a repeat.
    pub fn seed(&self, fresh: [u8; 32]) -> [u8; 32] {
        self.memo.as_ref().map_or(fresh, |memo| memo.seed(fresh))
    }

    /// Awaits `server` if the request is really sent. Returns false if the run has to end, and will be repeated.
    pub async fn send(&self, reads: &[StateRead], body: String, server: impl Future<Output = ()>) -> bool {
        let is_repeatable = self.memo.as_ref().is_some_and(|memo| memo.is_repeatable());
        if !self.input.state.may_send_request(&PendingRequest { input: self.input, reads, is_repeatable }).await {
            return false;
        }
        let respond = |_request| async {
            server.await;
            let worker: Worker = Box::new(async { Ok(()) });
            Ok((Response::new(WasiBody::default()), worker))
        };
        send_once(self.memo.clone(), RunClock::start(Duration::MAX), None, request(body), respond).await.is_ok()
    }
}

fn request(body: String) -> Request<WasiBody> {
    Request::new(Full::new(Bytes::from(body)).map_err(Error::from).boxed_unsync())
}
