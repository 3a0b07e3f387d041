//! What a visitor without a token sees. An empty result may hide an outage, so it is never shown as a healthy cluster.

use lictor_core::api::kv::Key;
use maud::{Markup, html};
use warp::http::StatusCode;

use super::reader::Reader;
use super::widgets::Content;

/// Returns the content for a visitor without a token: the sign-in form if the anonymous token cannot read the page, or else the page
/// below a notice.
pub(super) async fn for_anonymous(reader: &Reader<'_>, content: Content) -> Content {
    if content.status == StatusCode::FORBIDDEN && reader.visitor.ui.restrictions.is_empty()
        || sees_nothing(reader).await
    {
        return page(content.status);
    }
    let body = html! {
        p.notice.plain #anonymous {
            "You are not signed in. This page shows only what can be read without a token, so failures may be hidden. "
            button.scripted.link data-signs-in type="button" { "Sign in" }
        }
        (content.body)
    };
    Content { body, ..content }
}

/// Returns whether the token can read no node, no service and no key. A running cluster always has a node.
async fn sees_nothing(reader: &Reader<'_>) -> bool {
    // The page is rendered again at the next long poll, so these reads need no blocking queries.
    let (reader, root) = (Reader::new(reader.visitor), Key::new());
    reader.nodes().await.is_ok_and(|nodes| nodes.is_empty())
        && reader.services().await.is_ok_and(|services| services.is_empty())
        && reader.keys(&root, "/").await.map_or_else(|failure| failure.is_refusal(), |keys| keys.is_empty())
}

fn page(status: StatusCode) -> Content {
    let body = html! {
        div.gate {
            h1 tabindex="-1" { "Sign in" }
            p.soft { "This cluster uses access control. Without a token, its health is unknown." }
            form.scripted method="dialog" { (fields("first-secret", "first-refusal")) div.buttons { button.primary { "Sign in" } } }
            noscript { p { "Signing in requires JavaScript." } }
        }
    };
    Content { title: "Sign in".to_owned(), status, body }
}

/// Renders the dialog in which a visitor changes the token or signs out.
pub(super) fn dialog() -> Markup {
    html! {
        dialog #sign-in aria-labelledby="sign-in-title" {
            form method="dialog" {
                h2 #sign-in-title { "Sign in" }
                (fields("secret", "refusal"))
                div.buttons {
                    button.primary { "Sign in" }
                    button #cancel type="button" { "Cancel" }
                    button #sign-out type="button" { "Sign out" }
                }
            }
        }
    }
}

/// Renders the token field. It has no `name`, so that a browser never submits it with a form.
fn fields(id: &str, refusal: &str) -> Markup {
    html! {
        label for=(id) { "ACL token secret" }
        input id=(id) type="password" required pattern=r"\s*[!-~]+\s*" autocomplete="off";
        p.soft { "The token is not stored. Your open tabs share it until you sign out or close the last one." }
        div id=(refusal) role="alert" {}
    }
}
