//! The web console, which every node serves at `/`.
//!
//! The page in `web/` is plain HTML, CSS and ES modules, compiled into the program. It shows the cluster from
//! `overview`, and reads and edits keys through `api`. `guard` keeps other websites out.
//!
//! This crate is internal, and its API may change in any release.

mod api;
mod assets;
mod body;
pub mod credentials;
#[cfg(test)]
#[path = "../../../kv-client/tests/fake/status.rs"]
mod fake_status;
mod guard;
mod overview;
mod query;
pub mod response;

use std::sync::Arc;

use futures::future::BoxFuture;
use hyper::Request;
use kv_net::IncomingBody;
use kv_service::{Charge, ConnInfo, Operation, RequestContext, Service};
use kv_state::access::Need;
use kv_types::Fault;
use serde::Serialize;

use self::overview::Overview;
use crate::{
    credentials::{authenticate, error_response},
    response::HttpResponse,
};

pub use self::{api::allows_method, guard::refuse_other_origin};

/// The routes of the web console.
#[derive(Debug)]
pub struct Console {
    service: Arc<Service>,
    overview: Overview,
}

impl Console {
    /// Creates the console of a node.
    #[must_use]
    pub fn new(service: Arc<Service>) -> Self {
        Self { overview: Overview::new(Arc::clone(&service)), service }
    }

    /// Handles a request, or returns `None` if its path is not one of the console.
    ///
    /// The future is boxed here, so that it is compiled with this crate, rather than with the last one of the build.
    pub fn handle<'a>(
        &'a self,
        request: Request<IncomingBody>,
        conn: &'a Arc<ConnInfo>,
    ) -> BoxFuture<'a, Option<HttpResponse>> {
        Box::pin(self.route(request, conn))
    }

    async fn route(
        &self,
        request: Request<IncomingBody>,
        conn: &Arc<ConnInfo>,
    ) -> Option<HttpResponse> {
        let refuse_host = || guard::refuse_host(self.service.view(), &request);
        let mut response = match request.uri().path() {
            // The static files need no login: they contain the login form.
            "/" => refuse_host().unwrap_or_else(assets::page),
            "/node.json" | "/cluster.json" => match refuse_host() {
                Some(refused) => refused,
                None => self.data(request, conn).await,
            },
            path if path.starts_with(api::ROOT) => {
                match refuse_host().or_else(|| refuse_other_origin(&request)) {
                    Some(refused) => refused,
                    None => self.data(request, conn).await,
                }
            }
            path => assets::file(path)?,
        };
        guard::restrict(response.headers_mut());
        Some(response)
    }

    /// Authenticates and serves a request for data.
    async fn data(&self, request: Request<IncomingBody>, conn: &Arc<ConnInfo>) -> HttpResponse {
        let ctx = match authenticate(&self.service, conn, request.headers()).await {
            Ok(ctx) => ctx,
            Err(refused) => return refused,
        };
        if request.uri().path().starts_with(api::ROOT) {
            return api::handle(&self.service, &ctx, request).await;
        }
        let report = self.report(&ctx, request.uri().path()).await;
        report.unwrap_or_else(|error| error_response(&ctx, &error))
    }

    /// Serves the routes that end in `.json`, which programs may rely on.
    async fn report(&self, ctx: &RequestContext, path: &str) -> Result<HttpResponse, Fault> {
        let service = &self.service;
        if path == "/node.json" {
            return json(service, ctx, &service.summary(ctx).await?);
        }
        service.authorize(ctx, Operation::Admin, "status", Need::Operate)?;
        let cluster = self.overview.get().await;
        match service.may_read_all(ctx) {
            true => json(service, ctx, &*cluster),
            false => json(service, ctx, &cluster.without_keys()),
        }
    }
}

fn json(
    service: &Service,
    ctx: &RequestContext,
    value: &impl Serialize,
) -> Result<HttpResponse, Fault> {
    body::json_response(service, ctx, value, Charge::default())
}
