//! JSON responses that count against the memory budget until they have been sent.

use hyper::StatusCode;
use kv_service::{Charge, RequestContext, Service};
use kv_types::{Fault, Overload};
use serde::Serialize;

use crate::response::{HttpResponse, JSON, TEXT, reply};

/// Encodes the response to a read. It is rejected if `memory` does not cover it, and no more is free.
pub(super) fn json_response(
    service: &Service,
    ctx: &RequestContext,
    body: &impl Serialize,
    mut memory: Charge,
) -> Result<HttpResponse, Fault> {
    let text = match serde_json::to_vec(body) {
        Ok(text) => text,
        Err(error) => {
            return Ok(reply(StatusCode::INTERNAL_SERVER_ERROR, TEXT, format!("{error}\n")));
        }
    };
    let account = ctx.conn().account();
    if !account.try_cover(&mut memory, text.len()) {
        return Err(Overload::RequestMemory.at(service.view().id()));
    }
    Ok(reply(StatusCode::OK, JSON, account.attach(text, memory)))
}
