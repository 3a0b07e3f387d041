//! Tests of the store and its images. The component tests in `sim/components` compare the store with a model.

mod catalog;
mod catalog_model;
mod image;
mod kv;
mod sessions;
mod tokens;
