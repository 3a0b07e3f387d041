//! Tests of key history.

mod bulk;
mod images;
mod reads;

tests! {
    bulk: check;
    images: check;
    reads: threads, large_data;
}
