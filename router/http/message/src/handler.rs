//! Adapts the functions that operations name to one type, which the routing table stores.

use futures::future::{BoxFuture, TryFutureExt as _};
use http::Response;
use schemars::{JsonSchema, Schema, SchemaGenerator};

use crate::call::HttpCall;
use crate::problem::Problem;
use crate::reply::{self, Body, FullResponse, Reply};

/// Returns the schema of a type, and adds the schemas that it refers to to the generator.
pub type SchemaFn = fn(&mut SchemaGenerator) -> Schema;

/// The result of a handler.
pub type Handled = Result<Response<Body>, Problem>;

/// The parameters of a path, in order. Unused entries are empty.
pub type PathParams<'a> = [&'a str; 2];

/// A handler whose type is erased.
pub type BoxedHandler =
    Box<dyn for<'a> Fn(HttpCall<'a>, PathParams<'a>) -> BoxFuture<'a, Handled> + Send + Sync>;

/// An `async fn` that takes the request and the `N` parameters of its path.
pub trait HandlerFn<'a, const N: usize> {
    /// Calls the function.
    fn start(&self, call: HttpCall<'a>, path: PathParams<'a>) -> BoxFuture<'a, Handled>;

    /// Returns the schema of the JSON body, if the type of the output determines it.
    fn schema(&self) -> Option<SchemaFn>;
}

impl<'a, F, T, R: HandlerOutput> HandlerFn<'a, 0> for F
where
    F: Fn(HttpCall<'a>) -> T,
    T: Future<Output = Result<R, Problem>> + Send + 'a,
{
    fn start(&self, call: HttpCall<'a>, _: PathParams<'a>) -> BoxFuture<'a, Handled> {
        Box::pin(self(call).map_ok(R::into_response))
    }

    fn schema(&self) -> Option<SchemaFn> {
        R::SCHEMA
    }
}

impl<'a, F, T, R: HandlerOutput> HandlerFn<'a, 1> for F
where
    F: Fn(HttpCall<'a>, &'a str) -> T,
    T: Future<Output = Result<R, Problem>> + Send + 'a,
{
    fn start(&self, call: HttpCall<'a>, path: PathParams<'a>) -> BoxFuture<'a, Handled> {
        Box::pin(self(call, path[0]).map_ok(R::into_response))
    }

    fn schema(&self) -> Option<SchemaFn> {
        R::SCHEMA
    }
}

impl<'a, F, T, R: HandlerOutput> HandlerFn<'a, 2> for F
where
    F: Fn(HttpCall<'a>, &'a str, &'a str) -> T,
    T: Future<Output = Result<R, Problem>> + Send + 'a,
{
    fn start(&self, call: HttpCall<'a>, path: PathParams<'a>) -> BoxFuture<'a, Handled> {
        Box::pin(self(call, path[0], path[1]).map_ok(R::into_response))
    }

    fn schema(&self) -> Option<SchemaFn> {
        R::SCHEMA
    }
}

/// A buffered or a streaming response.
pub trait HandlerOutput: 'static {
    /// The schema of the JSON body, if the type determines it.
    const SCHEMA: Option<SchemaFn> = None;

    /// Converts the output into a response.
    fn into_response(self) -> Response<Body>;
}

impl HandlerOutput for FullResponse {
    fn into_response(self) -> Response<Body> {
        reply::whole(self)
    }
}

impl HandlerOutput for reply::Streamed {
    fn into_response(self) -> Response<Body> {
        reply::streamed(self)
    }
}

impl<T: JsonSchema + 'static> HandlerOutput for Reply<T> {
    const SCHEMA: Option<SchemaFn> = Some(SchemaGenerator::subschema_for::<T>);

    fn into_response(self) -> Response<Body> {
        reply::whole(self.into())
    }
}
