//! Auth methods, binding rules, `login` and `logout`. Lictor has no auth methods, and rejects requests to create them.

use http::{Method, StatusCode};
use lictor_core::api::acl::{Permission, Query, Request};
use lictor_core::api::{Error, Reply, Response};

use super::body::{bad, decoded};
use super::call;
use super::records::admit;
use crate::form::{Form, Parsing, Shape};
use crate::response::{self, HttpResponse, Refusal};

/// Parses a request to list auth methods or binding rules. The list is empty, with the permission, index and blocking behavior of the
/// policy list.
pub(crate) fn list(form: Form<'_>) -> Parsing {
    let shape = Shape::Own(|reply, target| match reply {
        Ok(Response::AclRecords(read)) => Some(response::read(&read.meta, &[(); 0], target)),
        other => other.as_ref().err().map(response::failed_read),
    });
    call(admit(form)?, Request::Query { query: Query::Policies, read: form.params.read_options()? }, shape)
}

/// Parses a request about one auth method or binding rule.
pub(crate) fn one(form: Form<'_>) -> Parsing {
    const WHY: &str = "Lictor does not support auth methods or binding rules: create tokens with PUT /v1/acl/token, \
        or have Vault create the tokens";
    admit(form)?;
    let (permission, shape) = match *form.method {
        Method::GET => (
            Permission::ReadAcl,
            Shape::Own(|reply, _| if_permitted(reply, response::plain(StatusCode::NOT_FOUND, ""))),
        ),
        Method::PUT => (Permission::WriteAcl, Shape::Own(|reply, _| if_permitted(reply, bad(WHY).into_response()))),
        _ => (Permission::WriteAcl, Shape::Own(|reply, target| if_permitted(reply, response::json(&true, target)))),
    };
    form.call_here(Request::Permit(permission), shape)
}

/// Returns `response` if the reply grants the permission.
fn if_permitted(reply: &Reply, response: HttpResponse) -> Option<HttpResponse> {
    let is_permitted = *reply.as_ref().ok()? == Response::Done(true);
    Some(if is_permitted { response } else { response::failed(&Error::PermissionDenied) })
}

pub(crate) fn login(form: Form<'_>) -> Parsing {
    admit(form)?;
    let method = decoded(&form.body()?, "Login", |fields| Ok(fields.text("AuthMethod")))?;
    let why = format!("{}: auth method {method:?} not found: Lictor has no auth methods", Error::NoSuchAclRecord);
    Err(Refusal::new(StatusCode::FORBIDDEN, why).into())
}

pub(crate) fn logout(form: Form<'_>) -> Parsing {
    admit(form)?;
    let error = if form.token.is_some() { Error::PermissionDenied } else { Error::NoSuchAclRecord };
    Err(Refusal::new(
        StatusCode::FORBIDDEN,
        format!("{error}: cannot log out, because the token was not created by a login"),
    )
    .into())
}
