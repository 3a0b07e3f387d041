//! Translates between Consul's HTTP API and the calls of Lictor's engine.
//!
//! The crate does no I/O and reads no clock. The HTTP server and the simulator run the same code.
//!
//! ```
//! use lictor_api::{Api, Options, Peer, Translation};
//! use lictor_core::api::Response;
//!
//! let api = Api::new(Options::new("dc1"));
//! let request = http::Request::put("/v1/kv/color").body("blue".into())?;
//! let Translation::Ask(question) = api.translate(request, Peer::local()) else { panic!("the request is valid") };
//! // A real server would send `question.call` to the agent here.
//! let response = question.respond(Ok(Response::Done(true)));
//! assert_eq!(response.body(), "true");
//! # Ok::<(), http::Error>(())
//! ```
//!
//! Each module depends only on the modules below it in this table.
//!
//! | module | subject |
//! |---|---|
//! | [`audit`] | the records of the audit log |
//! | `translate` | **start here**: the steps from a request to a [`Question`] |
//! | [`routes`], `reference` | the router, and the reference page and OpenAPI description generated from the route table |
//! | `change_stream`, `token_expansion`, `snapshot_download` | the sequences of calls that serve `/v1/changes`, `?expanded` and a remote snapshot |
//! | `question`, `respond` | the conversion of the agent's reply into a response |
//! | `endpoints` | the parsers and JSON encoders for each group of endpoints |
//! | `read_params`, `cache_headers` | filters, `?max_stale` and `?cached` |
//! | `write_params` | the query parameters that a write accepts |
//! | `cross_origin` | protection against cross-origin requests from web pages |
//! | [`restrictions`] | blocked endpoints, and the addresses that may write |
//! | `ui_path` | the paths below which the web UI is served |
//! | `form`, [`params`], [`path`] | the parts of a request that are passed to the parsers |
//! | [`kv_export`] | the format of `lictor kv export` |
//! | [`definition`], `unsupported_fields`, `fields`, [`go_json`], `json_limits` | decoding of JSON bodies with Consul's rules, and the check for unknown fields |
//! | [`response`], `json_writer`, [`body_writer`] | status codes, headers and bodies |

pub mod audit;
pub mod body_writer;
mod cache_headers;
mod change_stream;
mod cross_origin;
pub mod definition;
mod endpoints;
mod fields;
mod form;
pub mod go_json;
mod headers;
#[cfg(test)]
mod hidden_objects_tests;
pub mod job_start;
mod json_limits;
mod json_writer;
pub mod kv_export;
mod options;
pub mod params;
mod question;
mod read_params;
#[cfg(test)]
mod reference;
mod respond;
pub mod response;
pub mod restrictions;
pub mod routes;
mod schema;
mod snapshot_download;
pub mod timestamp;
mod token_expansion;
mod translate;
pub mod types;
mod ui_path;
mod unsupported_fields;
mod write_params;

pub use change_stream::ChangeStream;
pub use endpoints::acl::records::translate_rules;
pub use endpoints::enrollment::respond as enrollment_response;
pub use endpoints::exec;
pub use endpoints::kv::key_text;
pub use form::{ApiCall, Parsed, Route, ServerTask, Unparsed, text};
pub use json_limits::check_json_limits;
pub use lictor_types::path;
pub use options::{Options, Process, TlsSettings};
pub use question::{Question, ReadHeaders};
pub use snapshot_download::SnapshotDownload;
pub use token_expansion::TokenExpansion;
pub use translate::{Api, Head, Peer, Routed, Translation};
pub use ui_path::UiPath;
