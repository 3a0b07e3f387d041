//! Renders the sign-in forms, and a notice for visitors without a token.
//!
//! ACLs may hide failing checks from these visitors. The UI therefore never takes an empty result to mean that the
//! cluster is healthy.

use lictor_core::api::kv::Key;
use maud::{Html, html};
use warp::http::StatusCode;

use super::reader::Reader;
use super::widgets::Content;

/// Adapts `content` for a visitor without a token. Returns the sign-in form if the anonymous token cannot read the
/// page. Otherwise returns the page with a notice above it.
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

/// Returns whether ACLs hide all nodes, services and keys from the token. A running cluster always has a node, so only
/// ACLs can cause all results to be empty.
async fn sees_nothing(reader: &Reader<'_>) -> bool {
    // Use a separate reader so that these reads are not watched. The next long poll renders the page again anyway.
    let (reader, root) = (Reader::new(reader.visitor), Key::new());
    reader.nodes().await.is_ok_and(|nodes| nodes.is_empty())
        && reader.services().await.is_ok_and(|services| services.is_empty())
        && reader.keys(&root, "/").await.map_or_else(|failure| failure.is_refusal(), |keys| keys.is_empty())
}

fn page(status: StatusCode) -> Content {
    let body = html! {
        div.gate {
            h1 tabindex="-1" { "Sign in" }
            p.soft { "This cluster uses access control. Without a token, this page cannot show the cluster's health." }
            form.scripted method="dialog" { (fields("first-secret", "first-refusal")) div.buttons { button.primary { "Sign in" } } }
            noscript { p { "Signing in requires JavaScript." } }
        }
    };
    Content { title: "Sign in".to_owned(), status, body }
}

/// Renders the dialog in which a visitor changes the token or signs out.
pub(super) fn dialog() -> Html {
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

/// Renders the token field. The field has no `name` attribute, so that a browser never submits the token with a form.
fn fields(id: &str, refusal: &str) -> Html {
    html! {
        label for=(id) { "ACL token secret" }
        input id=(id) type="password" required pattern=r"\s*[!-~]+\s*" autocomplete="off";
        p.soft { "The token is not saved. All your open tabs use it until you sign out or close the last tab." }
        div id=(refusal) role="alert" {}
    }
}
