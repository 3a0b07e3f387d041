//! Auth methods, binding rules, `login` and `logout`. There are no auth methods, and none can be made.

use lictor_core::api::acl::{Permission, Query, Request};
use lictor_core::api::{Error, Response};
use warp::http::{Method, StatusCode};

use super::body::{bad, decoded};
use super::call;
use super::records::admit;
use crate::api_call::{Form, Parsed, Parsing, Shape};
use crate::reply::{self, Refusal};

/// Parses a request for all auth methods or binding rules. It has the permission, the index and the waiting of one for policies.
pub(crate) fn list(form: Form<'_>) -> Parsing {
    let shape = Shape::Own(|reply, target| match reply {
        Ok(Response::AclRecords(read)) => Some(reply::read(&read.meta, &[(); 0], target)),
        other => other.as_ref().err().map(reply::failed_read),
    });
    call(admit(form)?, Request::Query { query: Query::Policies, read: form.params.read_options()? }, shape)
}

/// Parses a request about one auth method or binding rule.
pub(crate) fn one(form: Form<'_>) -> Parsing {
    const WHY: &str =
        "Lictor has no auth methods or binding rules: create tokens with PUT /v1/acl/token, or have Vault do it";
    admit(form)?;
    Ok(match *form.method {
        Method::GET => {
            Parsed::Own(Some(Permission::ReadAcl), |_| Box::pin(async { Err(reply::plain(StatusCode::NOT_FOUND, "")) }))
        }
        Method::PUT => Parsed::Own(Some(Permission::WriteAcl), |_| Box::pin(async { Err(bad(WHY).into_response()) })),
        _ => Parsed::Own(Some(Permission::WriteAcl), |exchange| {
            Box::pin(async move { Ok(reply::json(&true, exchange.params.layout())) })
        }),
    })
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
    Err(Refusal::new(StatusCode::FORBIDDEN, format!("{error}: no token comes from a login")).into())
}
