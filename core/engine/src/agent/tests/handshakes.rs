//! Tests the surveys of `lictor tls status`.

use super::driver::Driver;
use crate::agent::diagnosis::tls_survey::MAX_SURVEYS;
use crate::api::{Error, agent};
use crate::id::CallId;
use crate::io::Input;

impl Driver {
    fn begin_survey(&mut self) -> CallId {
        self.call(agent::Request::TlsStatus(String::new()))
    }

    fn end_last_handshake(&mut self) {
        self.input(Input::Handshake { id: self.agent.diagnosis.last_handshake, findings: Box::default() });
    }
}

#[test]
fn abandoned_survey_counts_until_its_handshakes_end() {
    let mut driver = Driver::lone();
    for _ in 0..MAX_SURVEYS {
        let id = driver.begin_survey();
        driver.input(Input::Hangup { id });
    }
    let refused = driver.begin_survey();
    assert!(matches!(driver.reply(refused), Some(Err(Error::Busy { .. }))));
    assert_eq!(driver.agent.diagnosis.last_handshake, MAX_SURVEYS as u64);

    driver.end_last_handshake();
    let admitted = driver.begin_survey();
    driver.end_last_handshake();
    assert!(matches!(driver.reply(admitted), Some(Ok(_))));
}
