//! Tests of the store and its images. The component tests in `sim/components` compare the store with a model.

mod catalog;
mod image;
mod kv;
mod sessions;
mod tokens;
