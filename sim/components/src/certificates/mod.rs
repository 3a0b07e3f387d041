//! Tests of the requests and the pacing of `auto_encrypt`.

mod messages;
mod pacing;

tests! {
    messages: check_request * 200, check_answer * 30;
    pacing: check_rate, check_schedule, check_servers * 30;
}
