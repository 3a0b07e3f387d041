//! The path below which the web UI is served.

use crate::settings::PartialConfig;

/// Returns the UI's additional path with a slash at each end, or `None` if the UI is served only at `/ui/`.
pub(super) fn content_path(config: &PartialConfig, warnings: &mut Vec<String>) -> Option<String> {
    let path = config.ui_content_path.as_deref()?.trim_matches('/');
    if path.split('/').next() == Some("v1") {
        warnings.push("ui_config.content_path is ignored, because it would hide the API at /v1/".to_owned());
        return None;
    }
    (!matches!(path, "" | "ui")).then(|| format!("/{path}/"))
}
