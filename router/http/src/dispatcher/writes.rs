//! Enforces the contract of a write around its handler.

use std::pin::pin;
use std::sync::Arc;

use caucus_accounts::ClusterPrivilege;
use caucus_router::Trace;
use futures::future::FutureExt;
use http::request::Parts;
use tokio::time::Instant;

use super::{Dispatcher, HttpRequestContext};
use crate::call::require;
use crate::contract::IdempotencyUse;
use crate::handler::Handled;
use crate::payload::Payload;
use crate::problem::{Code, Problem};
use crate::retries::{ClientDisconnect, ResponseRecorder};
use crate::services::Service;

impl Dispatcher {
    /// Handles a request other than a view, under the contract of its operation.
    pub(super) async fn enforce(
        self: &Arc<Self>,
        context: HttpRequestContext<'_>,
        parts: &Parts,
        payload: &mut Payload,
    ) -> Handled {
        let accessor = self.accessor(context);
        if context.route.service == Service::Operator {
            let deadline = Instant::now() + accessor.options().timeout;
            require(accessor, ClusterPrivilege::Rebalance, deadline).await?;
        }
        let Some(contract) = self.routes.contract(context.route, parts) else {
            return self.handle(context, parts, payload).await;
        };
        let (key_use, mut ignored) = contract
            .admit(parts, context.query, payload)
            .await
            .map_err(Problem::of_write)?;
        let handled = match key_use {
            None => self.handle(context, parts, payload).await,
            // This rare path is boxed to keep the common future small.
            Some(key_use) => {
                Box::pin(self.handle_detached(context, parts, payload, key_use, &mut ignored.names))
                    .await
            }
        };
        let mut response = handled.map_err(|problem| {
            match matches!(context.route.service, Service::Operator | Service::Plain) {
                true => contract.with_outcome(problem),
                false => problem,
            }
        })?;
        ignored.report(response.headers_mut());
        Ok(response)
    }

    /// Runs a recorded write in its own task, because a disconnect drops the future of the request.
    async fn handle_detached(
        self: &Arc<Self>,
        context: HttpRequestContext<'_>,
        parts: &Parts,
        payload: &mut Payload,
        key_use: IdempotencyUse,
        ignored: &mut Vec<String>,
    ) -> Handled {
        let mut payload = payload.buffered().await;
        let (mut parts, disconnect) = (parts.clone(), ClientDisconnect::default());
        parts.extensions.insert(disconnect.clone());
        let _connected = disconnect.0.clone().drop_guard();
        let (this, accessor) = (Arc::clone(self), self.accessor(context).clone());
        let (route, started, trace) = (context.route, context.started, Trace::current());
        let query = context.query.clone();
        let task = tokio::spawn(async move {
            let context = HttpRequestContext {
                route,
                query: &query,
                started,
                client_frontend: Some(&accessor),
                trace: trace.as_deref(),
            };
            let mut ignored = Vec::new();
            let handled = {
                let write = this.handle_once(context, &parts, &mut payload, key_use, &mut ignored);
                let write = pin!(
                    this.abandoned
                        .run(write.boxed(), &disconnect, &this.shutdown)
                );
                match &trace {
                    Some(trace) => trace.watch(write).await,
                    None => write.await,
                }
            };
            handled.map(|handled| (handled, ignored))
        });
        let Ok(Some((handled, names))) = task.await else {
            let problem = Problem::new(Code::Unavailable, "the request was interrupted");
            return Err(problem.possibly_applied());
        };
        ignored.extend(names);
        handled
    }

    /// Replays the recorded response of a write, or handles the write and records its response.
    async fn handle_once(
        &self,
        context: HttpRequestContext<'_>,
        parts: &Parts,
        payload: &mut Payload,
        key_use: IdempotencyUse,
        ignored: &mut Vec<String>,
    ) -> Handled {
        let (accessor, route, query) = (self.accessor(context), context.route, context.query);
        let recorder =
            ResponseRecorder::begin(key_use, route, accessor, parts, query, payload).await?;
        if let Some(replayed) = recorder.replay() {
            return Ok(replayed);
        }
        let handler = self.handle(context, parts, payload).boxed();
        let handled = recorder.run(handler).await;
        recorder.finish(handled, ignored).await
    }
}
