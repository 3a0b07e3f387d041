//! Handles form submissions, and renders form fields. Each form posts to its own page. A submission is rejected before
//! it reaches this module if it is cross-origin, or if its source address has no write access.

use lictor_api::params::Params;
use lictor_api::path;
use lictor_core::api::{Request, Response, session};
use maud::{Html, ToHtml, html};
use warp::http::StatusCode;

use super::frame::Flash;
use super::reader::{Failure, Visitor};
use super::urls::{KeyTool, Page, Place};
use super::widgets::Content;
use super::{access, actions, keys};
use crate::response::Refusal;

/// The maximum number of fields in a form. A limit is needed because even an empty field takes memory. The limit is
/// high because each linked policy or role is a separate field.
const MAX_FIELDS: usize = 4096;

/// The result of a form submission.
pub(super) enum Submitted {
    /// The change was applied. The page at this URL shows the confirmation.
    Done(String),
    /// Content to show in the form's response: a draft, a preview, or the secret of a new token. Such content has no
    /// URL to redirect to.
    Shown(Content),
    Failed(Flash),
}

/// The fields of a submitted form.
pub(super) struct Form<'f>(Params<'f>);

impl Form<'_> {
    /// Returns the value of the `do` field, which selects the action, or an empty string for the form's default action.
    pub(super) fn action(&self) -> &str {
        self.0.first("do").map_or("", |action| str::from_utf8(action).unwrap_or("?"))
    }

    pub(super) fn has(&self, name: &str) -> bool {
        self.0.has(name)
    }

    pub(super) fn all(&self, name: &str) -> impl Iterator<Item = &[u8]> {
        self.0.all(name)
    }

    /// Returns the text of a field, with `\n` line endings. Fails if the field is absent or not valid UTF-8.
    pub(super) fn text(&self, name: &str) -> Result<String, Refusal> {
        let text = self.0.first(name).and_then(|text| str::from_utf8(text).ok()).ok_or_else(malformed)?;
        Ok(text.replace("\r\n", "\n"))
    }

    /// Returns the text of a field, or an empty string if the field is absent.
    pub(super) fn optional(&self, name: &str) -> Result<String, Refusal> {
        if self.has(name) { self.text(name) } else { Ok(String::new()) }
    }

    pub(super) fn number(&self, name: &str) -> Result<u64, Refusal> {
        self.text(name)?.parse().map_err(|_| malformed())
    }

    /// Returns the percent-decoded value of a hidden field. The field must have been rendered by [`hidden_name`].
    pub(super) fn name(&self, field: &str) -> Result<String, Refusal> {
        path::decode(&self.text(field)?).and_then(|name| String::from_utf8(name.into()).ok()).ok_or_else(malformed)
    }
}

pub(super) fn malformed() -> Refusal {
    Refusal::bad_request("the submitted form is malformed or does not belong to this page")
}

/// Applies the change that a form requests. Fails with status 400 if the form is malformed or does not belong to the page.
pub(super) async fn submit(visitor: Visitor<'_>, form: &[u8]) -> Result<Submitted, Refusal> {
    let form = str::from_utf8(form).ok().filter(|form| form.split('&').count() <= MAX_FIELDS).ok_or_else(malformed)?;
    let (form, place) = (&Form(Params::parse(form)), visitor.place);
    match (&place.page, form.action()) {
        (Page::Key(key), _) => Box::pin(keys::submit(visitor, key, form)).await,
        (Page::Folder(_) | Page::KeyTool(KeyTool::New, _), _) => Box::pin(keys::create(visitor, form)).await,
        (Page::KeyTool(tool, key), _) => Box::pin(keys::submit_tool(visitor, *tool, key, form)).await,
        (Page::Services(_) | Page::Nodes(_) | Page::Servers, _) => Box::pin(actions::submit(visitor, form)).await,
        (Page::Access(records, Some(id)), "delete") => Ok(Box::pin(access::delete(visitor, *records, *id)).await),
        (Page::AccessForm(records, id), "") => Box::pin(access::save(visitor, *records, *id, form)).await,
        (Page::Locks(Some(id)), "end") => {
            let request = session::Request::Destroy { id: id.to_string() };
            Ok(change(visitor, request.into(), done(&place.to(Page::Locks(None)), "ended"), "Ending the session").await)
        }
        _ => Err(malformed()),
    }
}

/// Sends a write request. A failed check-and-set condition is returned as a conflict.
pub(super) async fn apply(visitor: Visitor<'_>, request: Request) -> Result<(), Failure> {
    match visitor.send(request).await? {
        Response::Done(false) => Err(conflict("someone else changed this data first: review it and try again")),
        _ => Ok(()),
    }
}

/// Sends a form's write request. Returns `then` on success, or else an error message that names the operation `what`.
/// Use this only for forms without user input, because a failure does not preserve the input.
pub(super) async fn change(visitor: Visitor<'_>, request: Request, then: Submitted, what: &str) -> Submitted {
    apply(visitor, request).await.map_or_else(|failure| failed(what, &failure), |()| then)
}

/// Returns a result that reports the failure of the operation `what`.
pub(super) fn failed(what: &str, failure: &Failure) -> Submitted {
    Submitted::Failed(Flash { text: format!("{what} failed: {}", sentence(failure)), failure: Some(failure.status()) })
}

/// Returns a 409 failure, for a change that the current state does not allow.
pub(super) fn conflict(why: impl Into<String>) -> Failure {
    Failure::Other(StatusCode::CONFLICT, why.into())
}

/// Returns a 422 failure, for a change with invalid input.
pub(super) fn invalid(why: impl Into<String>) -> Failure {
    Failure::Other(StatusCode::UNPROCESSABLE_ENTITY, why.into())
}

/// Returns a 502 failure, for a call whose response has the wrong type.
pub(super) fn unexpected() -> Failure {
    Failure::Other(StatusCode::BAD_GATEWAY, "the agent returned an unexpected type of response".to_owned())
}

/// Returns a failure's text with one final period.
pub(super) fn sentence(failure: &Failure) -> String {
    format!("{}.", failure.to_string().trim_end_matches('.'))
}

/// Renders a notice that explains why a form was not saved. Server errors get different wording, because the write may
/// still have been applied.
pub(super) fn unsaved(failure: &Failure) -> Html {
    let verdict = if failure.status().is_server_error() { "Saving failed: " } else { "Not saved: " };
    html! { p.notice.bad role="alert" { strong { (verdict) } (sentence(failure)) } }
}

/// Returns a redirect to a page that shows a success message. `what` names the operation; see [`confirmation`].
pub(super) fn done(place: &Place, what: &str) -> Submitted {
    let url = place.to_string();
    Submitted::Done(format!("{url}{}done={what}", if url.contains('?') { '&' } else { '?' }))
}

/// Returns the confirmation message for a value of the `?done=` parameter.
pub(super) fn confirmation(what: &[u8]) -> Option<&'static str> {
    Some(match what {
        b"saved" => "The key was saved.",
        b"deleted" => "The key was deleted.",
        b"restored" => "The key was rolled back.",
        b"emptied" => "The folder was deleted.",
        b"discarded" => "The folder was deleted. It had too many keys to record, so the prefix lost its history.",
        b"imported" => "The keys were imported.",
        b"ended" => "The session has ended.",
        b"paused" => "Maintenance has started.",
        b"resumed" => "Maintenance has ended.",
        b"deregistered" => "The registration was removed.",
        b"left" => "The member was forced to leave.",
        b"transferred" => "Leadership was transferred.",
        b"stored" => "The changes were saved.",
        b"no_token" => "The token was deleted.",
        b"no_policy" => "The policy was deleted.",
        b"no_role" => "The role was deleted.",
        _ => return None,
    })
}

/// Renders a hidden field.
pub(super) fn hidden(name: &str, value: impl ToHtml) -> Html {
    html! { input type="hidden" name=(name) value=(value); }
}

/// Renders a hidden field whose value is a user-supplied name. The name is percent-encoded, because browsers alter line
/// breaks in fields.
pub(super) fn hidden_name(field: &str, name: &str) -> Html {
    hidden(field, path::encode(name.as_bytes()))
}

/// Renders a labelled text area. A non-empty `hint` is shown below the text area.
pub(super) fn text_area(name: &str, label: &str, text: &str, rows: usize, hint: &str) -> Html {
    let described = (!hint.is_empty()).then(|| format!("{name}-hint"));
    html! {
        label for=(name) { (label) }
        textarea id=(name) name=(name) rows=(rows) autocomplete="off" spellcheck="false" aria-describedby=[&described] {
            // Browsers drop one leading newline.
            "\n" (text)
        }
        @if let Some(id) = &described { p.hint id=(id) { (hint) } }
    }
}

/// Renders a labelled one-line field. A non-empty `hint` is shown below the field.
pub(super) fn text_field(name: &str, label: &str, text: &str, hint: &str) -> Html {
    let described = (!hint.is_empty()).then(|| format!("{name}-hint"));
    html! {
        label for=(name) { (label) }
        input id=(name) type="text" name=(name) value=(text) autocomplete="off" autocapitalize="off" spellcheck="false"
            aria-describedby=[&described];
        @if let Some(id) = &described { p.hint id=(id) { (hint) } }
    }
}

/// Renders what a submission has led to, such as a refusal or a diff. It belongs inside the [`draft_form`], so that live
/// updates hold it back with the draft. A change of token removes it.
pub(super) fn outcome(content: &Html) -> Html {
    html! { div.outcome { (content) } }
}

/// Renders the place in a [`draft_form`] where the script says that someone else has changed the `subject`.
pub(super) fn outdated(subject: &str) -> Html {
    html! { div #outdated role="alert" data-subject=(subject) {} }
}

/// Renders an editable form. Live updates do not replace the form if the user has typed in it or if `is_unsaved` is
/// set.
pub(super) fn draft_form(place: &Place, is_unsaved: bool, fields: &Html) -> Html {
    html! { form #editor method="post" action=(place) data-unsaved[is_unsaved] { (fields) } }
}
