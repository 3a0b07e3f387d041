//! Tests the responses that checks accept and reject. The verdicts are those of Consul 1.7.3, except where noted.

use std::io::Read as _;

use lictor_core::check_run::OUTPUT_BYTES;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use super::*;
use crate::process::testing::{TIMEOUT, tasks};

const OK: &str = "HTTP/1.1 200 OK\r\n";
const REST: &str = "Content-Length: 2\r\n\r\nok";
const CHUNKS: &str = "\r\n\r\n1\r\no\r\n1\r\nk\r\n0\r\n\r\n";

/// Returns the status and the output for a response that arrives in parts of `part_bytes`.
async fn outcome(response: &[u8], part_bytes: usize) -> Result<(u16, String), String> {
    let (tasks, _end, _inbox) = tasks();
    let (client, mut server) = tokio::io::duplex(part_bytes);
    let serve = async move {
        let mut request = Vec::new();
        while !request.ends_with(b"\r\n\r\n") {
            request.push(server.read_u8().await.unwrap());
        }
        // The client may stop reading early.
        let _ = server.write_all(response).await;
    };
    let ask = async {
        let mut answer = exchange(&tasks, Box::new(client), hyper::Request::new(Bytes::new()), &[]).await?;
        let mut tail = Tail::default();
        let _ = body::read_into(&mut answer, &mut tail).await;
        Ok((answer.head.status.as_u16(), String::from_utf8_lossy(&tail.into_last()).into_owned()))
    };
    tokio::time::timeout(TIMEOUT, async { tokio::join!(serve, ask).1 }).await.unwrap()
}

fn gzip(content: &[u8]) -> Vec<u8> {
    let mut compressed = Vec::new();
    flate2::read::GzEncoder::new(content, flate2::Compression::fast()).read_to_end(&mut compressed).unwrap();
    compressed
}

fn untidy_responses() -> Vec<String> {
    let status_lines = [
        "HTTP/1.1  200  OK",
        "HTTP/1.1 200",
        "HTTP/1.2 200 OK",
        "HTTP/2.0 200 OK",
        "HTTP/01.01 200 OK",
        "HTTP/1.1 200 é\x01\r",
        "HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 103 Hints\r\nContent-Length: 9\r\n\r\nHTTP/1.1 200 OK",
        "HTTP/1.0 200 OK\r\nTransfer-Encoding: chunked",
        // Consul rejects this response, but earlier releases of Lictor accept it.
        "\r\nHTTP/1.1 200 OK",
    ];
    let headers = [
        "A: b\r\n c\r\n\td\r\n ",
        "A : b",
        "A B: b",
        ": b",
        "é(x): b",
        "A: \0\x01\x7f\rb",
        "Content-Length : 1",
        "Content-Length:\r\n 2",
        "Transfer-Encoding: identity",
    ];
    let mut responses = vec![
        "HTTP/1.1 200 OK\nContent-Length: 2\n\nok".to_owned(),
        format!("{OK}Content-Length:\r\n\r\nok"),
        format!("{OK}Content-Length: +2\r\n\r\nokay"),
        format!("{OK}Content-Length: 20\r\n\r\nok"),
        format!("{OK}Content-Length: x\r\nTransfer-Encoding: Chunked{CHUNKS}"),
        format!("{OK}Transfer-Encoding: chunked\r\nTransfer-Encoding: chunked{CHUNKS}"),
        format!("{OK}Transfer-Encoding: chunked\r\n\r\n2;a=b \nok\r\n0\nTrailer: 1\n\n"),
        format!("{OK}Transfer-Encoding: chunked\r\n\r\n2\r\nok\r\nno size\r\n"),
    ];
    responses.extend(status_lines.map(|line| format!("{line}\r\n{REST}")));
    responses.extend(headers.map(|header| format!("{OK}{header}\r\n{REST}")));
    responses
}

#[tokio::test]
async fn untidy_response_is_accepted() {
    for response in untidy_responses() {
        for part_bytes in [1, 7, 4096] {
            assert_eq!(outcome(response.as_bytes(), part_bytes).await, Ok((200, "ok".to_owned())), "{response:?}");
        }
    }
}

#[tokio::test]
async fn truncated_response_yields_an_error_or_a_prefix_of_the_body() {
    for response in untidy_responses() {
        for length in 0..response.len() {
            if let Ok((status, output)) = outcome(&response.as_bytes()[..length], 4096).await {
                assert!(status == 200 && "ok".starts_with(&output), "{length} bytes of {response:?}");
            }
        }
    }
}

#[tokio::test]
async fn malformed_response_is_rejected_without_quoting_it() {
    let status_lines = ["secret", "http/1.1 200 OK", "HTTP/2 200 OK", "HTTP/1.1 2000 secret", "HTTP/1.1 200secret"];
    let headers = [" A: secret", "secret", "Content-Length: 3", "Content-Length: secret", "Content-Length: -2"];
    let mut responses = vec![String::new(), format!("{OK}A: secret\r\n")];
    responses.extend(status_lines.map(|line| format!("{line}\r\n{REST}")));
    responses.extend(headers.map(|header| format!("{OK}{header}\r\n{REST}")));
    for response in responses {
        let error = outcome(response.as_bytes(), 4096).await.unwrap_err();
        assert!(!error.contains("secret"), "{error}");
    }
}

#[tokio::test]
async fn headers_are_accepted_up_to_their_limit() {
    let long = |bytes: usize| format!("{OK}A: {}\r\n{REST}", "x".repeat(bytes));
    for response in [long(3 << 20), format!("{OK}{}{REST}", "A: b\r\n c\r\n".repeat(20_000))] {
        assert_eq!(outcome(response.as_bytes(), 1 << 16).await, Ok((200, "ok".to_owned())));
    }
    assert!(outcome(long(10 << 20).as_bytes(), 1 << 16).await.unwrap_err().contains("exceed the limit"));
}

#[tokio::test]
async fn gzip_body_is_decompressed_up_to_its_limit() {
    let whole = gzip(b"ok");
    let endless = [gzip(&vec![b'x'; 1 << 20]).repeat(17), gzip(b"the end")].concat();
    for (body, output) in [
        (whole.clone(), "ok".to_owned()),
        (whole.repeat(2), "okok".to_owned()),
        (whole[..whole.len() - 6].to_vec(), "ok".to_owned()),
        ([&whole[..], b"\r\n"].concat(), "ok".to_owned()),
        (b"not compressed".to_vec(), String::new()),
        (endless, "x".repeat(OUTPUT_BYTES)),
    ] {
        let response = [OK.as_bytes(), b"Content-Encoding: GZIP\r\n\r\n", &body].concat();
        assert_eq!(outcome(&response, 5).await, Ok((200, output)));
    }
}
