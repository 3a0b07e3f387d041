//! Builds the settings that apply to all health checks.

use lictor_core::check_run::{CheckSettings, MAX_OUTPUT_BYTES, OUTPUT_BYTES};

use crate::settings::{OutputSize, PartialConfig};

pub(super) fn settings(config: &PartialConfig, warnings: &mut Vec<String>) -> Result<CheckSettings, String> {
    let mut settings = CheckSettings::default();
    settings.default_timeout = config.check_default_timeout.filter(|timeout| !timeout.is_zero());
    settings.discards_output = config.discard_check_output()?;
    if let Some(size) = config.check_output_max_size {
        settings.output_bytes = output_bytes(size, warnings);
    }
    Ok(settings)
}

/// Returns the nearest valid size. Earlier releases ignored the setting, so a mistake must not stop the agent.
fn output_bytes(OutputSize(given): OutputSize, warnings: &mut Vec<String>) -> usize {
    let given = given.and_then(|bytes| usize::try_from(bytes).ok()).filter(|bytes| *bytes > 0);
    let bytes = given.map_or(OUTPUT_BYTES, |bytes| bytes.min(MAX_OUTPUT_BYTES));
    if given != Some(bytes) {
        warnings.push(format!("check_output_max_size must be a number from 1 to {MAX_OUTPUT_BYTES}: using {bytes}"));
    }
    bytes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_output_size_only_warns() {
        for (given, bytes, warning_count) in [
            (Some(1), 1, 0),
            (Some(32_768), 32_768, 0),
            (Some(32_769), 32_768, 1),
            (Some(0), 4_096, 1),
            (Some(-1), 4_096, 1),
            (None, 4_096, 1),
        ] {
            let mut warnings = Vec::new();
            assert_eq!((output_bytes(OutputSize(given), &mut warnings), warnings.len()), (bytes, warning_count));
        }
    }
}
