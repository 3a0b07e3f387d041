//! Form submissions. A form is posted to the page that contains it. Cross-origin submissions are rejected before they reach this module.

use lictor_core::api::kv::{self, Key, PutMode};
use lictor_core::api::{Request, session};
use lictor_core::id::Index;
use warp::http::StatusCode;

use super::editor::{Draft, Edit};
use super::frame::Flash;
use super::keys;
use super::place::{Page, Place};
use super::reader::Visitor;
use crate::response::Refusal;
use lictor_api::params::Params;
use lictor_api::path;

/// The maximum number of fields in a form. Every field takes memory, even an empty one.
const MAX_FIELDS: usize = 16;

/// The result of a form submission.
pub(super) enum Submitted {
    /// The change was applied. The page at this URL shows the confirmation.
    Done(String),
    Unsaved(Draft),
    Failed(Flash),
}

/// Applies the change that a form requests. Fails with status 400 if the form is malformed or does not belong to the page.
pub(super) async fn submit(visitor: Visitor<'_>, form: &[u8]) -> Result<Submitted, Refusal> {
    let malformed = || Refusal::bad_request("the submitted form is malformed or does not belong to this page");
    let form = str::from_utf8(form).ok().filter(|form| form.split('&').count() <= MAX_FIELDS).ok_or_else(malformed)?;
    let (fields, place) = (Params::parse(form), visitor.place);
    let number = |name| fields.text(name).and_then(|number| number.parse::<u64>().ok()).ok_or_else(malformed);
    let edit = || {
        let text = fields.first("value").and_then(|text| str::from_utf8(text).ok()).ok_or_else(malformed)?;
        let (is_crlf, flags, index) = (number("crlf")? != 0, number("flags")?, Index(number("index")?));
        Ok::<_, Refusal>(Edit { text: text.replace("\r\n", "\n"), is_crlf, flags, index })
    };
    Ok(match (&place.page, fields.first("do")) {
        (Page::Key(key), None) => save(visitor, key.clone(), edit()?, place.clone()).await,
        (Page::Folder(_), None) => {
            // Normalize the name. The API redirects names such as `/a` and `a//b`, so such a key would be unreachable.
            let path = [b"/", fields.first("key").unwrap_or_default()].concat();
            let key = Key::from(path::clean(&path).unwrap_or(path)).slice(1..);
            if key.is_empty() {
                return Err(Refusal::bad_request("the key name must not be empty"));
            }
            save(visitor, key.clone(), edit()?, place.to(Page::Key(key))).await
        }
        (Page::Key(key), Some(b"delete")) => {
            let request = kv::Request::Delete { key: key.clone(), cas: Some(Index(number("index")?)) };
            let then = done(&place.to(Page::Folder(keys::folder_of(key))), "deleted");
            change(visitor, request.into(), then, "Deleting the key").await
        }
        (Page::Locks(Some(id)), Some(b"end")) => {
            let request = session::Request::Destroy { id: id.to_string() };
            change(visitor, request.into(), done(&place.to(Page::Locks(None)), "ended"), "Ending the session").await
        }
        _ => return Err(malformed()),
    })
}

async fn save(visitor: Visitor<'_>, key: Key, edit: Edit, then: Place) -> Submitted {
    let (value, mode) = (edit.value().into(), PutMode::Cas(edit.index));
    match visitor.write(kv::Request::Put { key: key.clone(), value, flags: edit.flags, mode }.into()).await {
        Ok(true) => done(&then, "saved"),
        result => Submitted::Unsaved(Draft { key, edit, failure: result.err() }),
    }
}

/// Applies a change that has no draft to preserve. `what` names the operation in the error message.
async fn change(visitor: Visitor<'_>, request: Request, then: Submitted, what: &str) -> Submitted {
    let (status, why) = match visitor.write(request).await {
        Ok(true) => return then,
        Ok(false) => (StatusCode::CONFLICT, "someone else changed it in the meantime".to_owned()),
        Err(failure) => (failure.status(), failure.to_string()),
    };
    Submitted::Failed(Flash { text: format!("{what} failed: {why}."), failure: Some(status) })
}

/// Returns a redirect to a page that confirms the operation `what`; see [`Flash::of`].
fn done(place: &Place, what: &str) -> Submitted {
    let url = place.to_string();
    Submitted::Done(format!("{url}{}done={what}", if url.contains('?') { '&' } else { '?' }))
}
