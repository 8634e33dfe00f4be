//! Documents a route's query, body and response from the types in its handler's signature.

use axum::{
    Extension, Json,
    body::Body,
    extract::{Request, State},
    handler::Handler,
    http::{HeaderMap, Method},
    response::Response,
};
use schemars::JsonSchema;

use crate::{
    access::Role,
    problem::Problem,
    route::{ResponseFuture, Route},
};

/// Creates a route that needs `role`. Its `path` follows `/api`.
///
/// [`Role::App`] opens the route to applications and operators, and adds it to the application listener. Its handler
/// must then call `authorize_entity` or `authorize_endpoint`. A route with [`Role::Service`] is also on that listener,
/// and must call `authorize_worker`.
pub fn route<S, H, T, A>(method: Method, path: &'static str, role: Role, handler: H) -> Route<S>
where
    H: Handler<T, S, Future = ResponseFuture> + Signature<A>,
{
    <H as Signature<A>>::document(Route::new::<H, T>(method, path, role, handler))
}

/// An argument or result of a handler, which may add a schema to its route.
pub trait Documented {
    fn document<S>(route: Route<S>) -> Route<S> {
        route
    }
}

impl<T> Documented for State<T> {}
impl<T> Documented for Extension<T> {}
impl Documented for HeaderMap {}
// A route whose handler has one of these types describes the content itself.
impl Documented for Body {}
impl Documented for Request {}
impl Documented for Response {}

impl<A: JsonSchema> Documented for Json<A> {
    fn document<S>(route: Route<S>) -> Route<S> {
        route.returns::<A>()
    }
}

impl<E, T: Documented> Documented for (Extension<E>, T) {
    fn document<S>(route: Route<S>) -> Route<S> {
        T::document(route)
    }
}

impl<T: Documented> Documented for Result<T, Problem> {
    fn document<S>(route: Route<S>) -> Route<S> {
        T::document(route)
    }
}

/// A handler whose arguments `A` and result are all [`Documented`].
pub trait Signature<A> {
    fn document<S>(route: Route<S>) -> Route<S>;
}

macro_rules! signature {
    ($($argument:ident),*) => {
        impl<F, R, $($argument: Documented),*> Signature<($($argument,)*)> for F
        where
            F: Fn($($argument),*) -> R,
            R: Future<Output: Documented>,
        {
            fn document<S>(route: Route<S>) -> Route<S> {
                $(let route = <$argument as Documented>::document(route);)*
                <R::Output as Documented>::document(route)
            }
        }
    };
}

signature!(A1);
signature!(A1, A2);
signature!(A1, A2, A3);
signature!(A1, A2, A3, A4);
signature!(A1, A2, A3, A4, A5);
signature!(A1, A2, A3, A4, A5, A6);
