//! A request whose response has not arrived yet.

use hyper::Response;
use wasmtime_wasi_http::{Error, WasiBody};

pub(super) type Answered = Result<(Response<WasiBody>, Worker), Error>;
/// Keeps a connection going while its response is read.
pub(super) type Worker = Box<dyn Future<Output = Result<(), Error>> + Send>;
pub(super) type PendingResponse = Box<dyn Future<Output = Answered> + Send>;
