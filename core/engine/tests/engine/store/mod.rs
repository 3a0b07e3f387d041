//! Tests that compare the store with simple models.

mod catalog;
mod catalog_model;
mod image;
mod kv;
mod sessions;
mod tokens;
