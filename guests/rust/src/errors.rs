//! The conversions that `?` uses to turn an error into a [`Failure`].

use crate::{Failure, PublishError};

/// An error with a failure kind of its own.
pub(crate) trait ToFailure {
    fn to_failure(&self) -> Failure;
}

macro_rules! known_errors {
    ($($(#[$condition:meta])? $error:ty,)*) => {
        $(
            #[cfg(not(feature = "any-error"))]
            $(#[$condition])?
            impl From<$error> for Failure {
                fn from(error: $error) -> Failure {
                    error.to_failure()
                }
            }
        )*

        #[cfg(feature = "any-error")]
        fn known_failure(error: &(dyn std::error::Error + 'static)) -> Option<Failure> {
            $(
                $(#[$condition])?
                if let Some(error) = error.downcast_ref::<$error>() {
                    return Some(error.to_failure());
                }
            )*
            error.downcast_ref::<Failure>().map(crate::annotations::clone)
        }
    };
}

known_errors! {
    serde_json::Error,
    PublishError,
    #[cfg(feature = "http")] crate::http::HttpError,
    #[cfg(feature = "sql")] crate::sql::SqlError,
    #[cfg(feature = "state")] crate::state::StateError,
}

#[cfg(feature = "any-error")]
mod any_error {
    use std::{any::Any, error::Error};

    use super::known_failure;
    use crate::workflow::is_in_step;
    use crate::{DeadLetter, Failed, Failure, Transient, annotations};

    // `Failure` is an error itself, so the conversion below would overlap with `From<T> for T`. It therefore requires
    // `Unpin`, which practically every error has, and this impl, whose condition never holds, takes it from `Failure`.
    impl Unpin for Failure where for<'a> &'a Failure: Unimplemented {}
    pub trait Unimplemented {}

    impl<E: Into<Box<dyn Error>> + Unpin + 'static> From<E> for Failure {
        fn from(error: E) -> Failure {
            // Boxing an `anyhow::Error` hides the type of the error inside it.
            match (&error as &dyn Any).downcast_ref::<anyhow::Error>() {
                Some(error) => classify(error.as_ref()),
                None => classify(&*error.into()),
            }
        }
    }

    /// The first known cause decides the result, so that a transient failure stays transient under added context.
    fn classify(error: &(dyn Error + 'static)) -> Failure {
        if let Some(failure) = known_failure(error) {
            return failure;
        }
        let Some(source) = error.source() else {
            // A workflow's step is retried unless it fails explicitly.
            let text = error.to_string();
            return if is_in_step() { Failure::transient(text) } else { Failure::failed("error", text) };
        };
        let mut failure = classify(source);
        let annotation = annotations::find(&failure);
        let (Failure::Transient(Transient { text, .. })
        | Failure::Failed(Failed { text, .. })
        | Failure::DeadLetter(DeadLetter { text, .. })) = &mut failure;
        *text = format!("{error}: {text}");
        annotations::attach(failure, annotation)
    }
}
