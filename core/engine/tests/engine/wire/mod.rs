//! Tests wire compatibility: agents of earlier releases must be able to decode what this version encodes.

mod samples;

use lictor_core::api::Request;
use lictor_core::id::Index;
use lictor_core::time::Duration;
use lictor_samples::value_of_each_variant;

#[test]
fn every_read_has_options() {
    let mut reads = 0;
    for mut request in value_of_each_variant::<Request>() {
        let expected = request.read_options().cloned();
        if let Some(read) = request.read_options_mut() {
            assert_eq!(Some(&*read), expected.as_ref());
            read.wait = Some(Duration::from_secs(9));
            read.index = Index(9);
            reads += 1;
        }
        assert_eq!(request.read_options().and_then(|read| read.wait), expected.map(|_| Duration::from_secs(9)));
    }
    assert!(reads > 20, "{reads} reads");
}
