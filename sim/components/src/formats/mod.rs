//! Tests of encodings, parsers and utility types.

mod api_helpers;
mod definitions;
mod frames;
mod hcl;
mod images;
mod primitives;
mod texts;

tests! {
    api_helpers: properties, responses;
    definitions: check_definition * 30, check_host_names * 5;
    frames: run * 3200;
    hcl: check;
    images: run * 800;
    primitives: connections, summaries, time, encodings;
    texts: files, log_lines, token_labels;
}
