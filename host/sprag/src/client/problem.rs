//! Turns an error response of the API into a command's failure.

use sprag_assembly::failure::{Exit, Failure};
use sprag_server::problem::Problem;

pub(super) fn to_failure(problem: Problem) -> Failure {
    let exit = match problem.status {
        300 | 400 | 422 => Exit::Usage,
        503 => Exit::TryAgain,
        _ => Exit::Failed,
    };
    let help = match problem.status {
        300 => Some(format!("add --endpoint with one of: {}", problem.choices.join(", "))),
        401 => Some("the token comes from .sprag/host.json, --token or SPRAG_TOKEN".to_owned()),
        _ => None,
    };
    Failure { exit, text: problem.detail, code: Some(problem.code), help }
}
