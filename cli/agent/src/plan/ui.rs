//! The path below which the web UI is served.

use lictor_api::UiPath;

use crate::settings::PartialConfig;

/// Returns the UI's additional path with a slash at each end, or `None` if the UI is served only at `/ui/`.
///
/// An unusable path only causes a warning, because earlier releases ignored the setting.
pub(super) fn content_path(config: &PartialConfig, warnings: &mut Vec<String>) -> Option<String> {
    let text = config.ui_content_path.as_deref()?;
    match parse(text, &config.datacenter().unwrap_or_default()) {
        Ok(path) => (path != UiPath::default()).then(|| path.to_string()),
        Err(why) => {
            warnings.push(format!("ignoring ui_config.content_path {text:?}: {why}; the web UI stays at /ui/"));
            None
        }
    }
}

/// Returns whether an entry of `block_endpoints` blocks pages below the UI's additional path.
pub(super) fn is_blocked_by(config: &PartialConfig, entry: &str) -> bool {
    let Some(path) = content_path(config, &mut Vec::new()) else { return false };
    let path = path.to_ascii_lowercase();
    let entry = entry.to_ascii_lowercase();
    !entry.contains(['?', '#']) && (path.starts_with(&entry) || entry.starts_with(&path))
}

fn parse(text: &str, datacenter: &str) -> Result<UiPath, String> {
    let path = UiPath::parse(text)?;
    let own_pages = format!("{}{datacenter}/", UiPath::default());
    if path.as_str().to_ascii_lowercase().starts_with(&own_pages.to_ascii_lowercase()) {
        return Err(format!("the path would hide this datacenter's pages at {own_pages}"));
    }
    Ok(path)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn blocked_endpoints_may_name_the_path() {
        let config = PartialConfig { ui_content_path: Some("a/b".to_owned()), ..Default::default() };
        let entries = ["/a", "/a/b/dc1/kv", "/a/c", "/a/b/dc1?q"];
        assert_eq!(entries.map(|entry| is_blocked_by(&config, entry)), [true, true, false, false]);
    }

    #[test]
    fn unusable_path_only_warns() {
        for (text, path, warning) in [
            ("consul/ui", Some("/consul/ui/"), None),
            ("/ui/consul/", Some("/ui/consul/"), None),
            ("", None, None),
            ("/ui/", None, None),
            ("/", None, Some("hide the API")),
            ("/v1/ui/", None, Some("hide the API")),
            ("/ui/DC1", None, Some("hide this datacenter's pages")),
            ("/a\nb/", None, Some(r#""/a\nb/": the path may contain only"#)),
        ] {
            let config = PartialConfig { ui_content_path: Some(text.to_owned()), ..Default::default() };
            let mut warnings = Vec::new();
            assert_eq!(content_path(&config, &mut warnings).as_deref(), path, "{text}");
            assert_eq!(warnings.len(), usize::from(warning.is_some()), "{text}");
            assert!(warning.is_none_or(|warning| warnings[0].contains(warning)), "{warnings:?}");
        }
    }
}
