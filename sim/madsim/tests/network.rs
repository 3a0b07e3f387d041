//! Tests of the simulated network against the behavior of Linux. A process runs only one simulation, so they share a test.
#![cfg(all(madsim, target_os = "linux", target_arch = "x86_64"))]

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::net::{Ipv4Addr, SocketAddr};
use std::rc::Rc;
use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use lictor_machine::net::{self, Conditions, MAX_SEND_BUFFER_BYTES, TcpListener, TcpStream, UdpSocket};
use lictor_machine::stand_ins::socket2::SockRef;
use lictor_machine::stand_ins::tokio::net::TcpSocket;
use lictor_machine::time::{sleep, timeout};
use lictor_machine::{Hardware, Host, Observer};
use lictor_test_signals as _;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

/// The time after which everything that was sent has arrived.
const SETTLE: Duration = Duration::from_millis(20);

struct Silent;

impl Observer for Silent {
    fn print(&self, _: Host, _: &str) {}

    fn unsimulated(&self, what: &str) -> ! {
        panic!("{what} is not simulated")
    }
}

fn local(port: u16) -> SocketAddr {
    (Ipv4Addr::LOCALHOST, port).into()
}

/// Returns the accepted end and the connecting end of a new connection. Its listener is closed.
async fn pair(port: u16) -> (TcpStream, TcpStream) {
    let listener = TcpListener::bind(local(port)).unwrap();
    let client = TcpStream::connect(local(port)).await.unwrap();
    (listener.accept().await.unwrap().0, client)
}

/// Writes until the writer stays blocked, and returns the number of bytes.
async fn fill(writer: &mut TcpStream) -> usize {
    let bytes = vec![0; 1 << 20];
    let mut total = 0;
    while let Ok(written) = timeout(SETTLE, writer.write(&bytes)).await {
        total += written.unwrap();
    }
    total
}

/// Reads until the writer is woken, and returns the number of bytes that it can then write.
async fn read_until_writable(reader: &mut TcpStream, writer: &mut TcpStream) -> usize {
    let mut bytes = vec![0; 16 << 10];
    loop {
        reader.read_exact(&mut bytes).await.unwrap();
        if let written @ 1.. = fill(writer).await {
            return written;
        }
    }
}

async fn full_send_buffer_wakes_its_writer_when_a_third_is_free() {
    let (mut writer, mut reader) = pair(1).await;
    let mut unread = fill(&mut writer).await;
    assert!(unread < MAX_SEND_BUFFER_BYTES / 2, "a new buffer took {unread} bytes");
    while unread < MAX_SEND_BUFFER_BYTES {
        reader.read_exact(&mut vec![0; 64 << 10]).await.unwrap();
        unread = unread - (64 << 10) + fill(&mut writer).await;
    }
    let room = read_until_writable(&mut reader, &mut writer).await;
    assert!((MAX_SEND_BUFFER_BYTES / 3..MAX_SEND_BUFFER_BYTES / 2).contains(&room), "{room}");
}

async fn limit_on_unsent_bytes_wakes_the_writer_early() {
    let (mut writer, mut reader) = pair(2).await;
    SockRef::from(&writer).set_tcp_notsent_lowat(128 << 10).unwrap();
    fill(&mut writer).await;
    for _ in 0..20 {
        let room = read_until_writable(&mut reader, &mut writer).await;
        assert!(room <= 192 << 10, "{room}");
    }
}

async fn closed_socket_sends_its_buffer() {
    let (mut writer, mut reader) = pair(3).await;
    let written = fill(&mut writer).await;
    drop(writer);
    sleep(Duration::from_secs(60)).await;
    assert_eq!(reader.read_to_end(&mut Vec::new()).await.unwrap(), written);
}

async fn only_a_window_that_stays_closed_triggers_the_user_timeout() {
    let (mut writer, mut reader) = pair(4).await;
    SockRef::from(&writer).set_tcp_user_timeout(Some(Duration::from_secs(3))).unwrap();
    for _ in 0..3 {
        fill(&mut writer).await;
        sleep(Duration::from_secs(2)).await;
        reader.read_exact(&mut vec![0; 64 << 10]).await.unwrap();
    }
    fill(&mut writer).await;
    sleep(Duration::from_secs(4)).await;
    assert_eq!(writer.write(b"x").await.unwrap_err().kind(), ErrorKind::TimedOut);
}

async fn full_backlog_delays_connections() {
    let listener = TcpListener::bind(local(5)).unwrap();
    SockRef::from(&listener).listen(1).unwrap();
    let _queued = [TcpStream::connect(local(5)).await.unwrap(), TcpStream::connect(local(5)).await.unwrap()];
    let mut third = Box::pin(TcpStream::connect(local(5)));
    assert!(timeout(Duration::from_secs(2), &mut third).await.is_err());
    listener.accept().await.unwrap();
    third.await.unwrap();
}

async fn connection_keeps_its_port_from_a_listener_without_reuse() {
    let listen = |reuses_address| {
        let socket = TcpSocket::new_v4().unwrap();
        socket.set_reuseaddr(reuses_address).unwrap();
        socket.bind(local(6)).unwrap();
        socket.listen(1).map(drop).map_err(|error| error.kind())
    };
    let (accepted, client) = pair(6).await;
    assert_eq!([listen(false), listen(true)], [Err(ErrorKind::AddrInUse), Ok(())]);
    drop(accepted);
    sleep(SETTLE).await;
    drop(client);
    sleep(Duration::from_secs(59)).await;
    assert_eq!([listen(false), listen(true)], [Err(ErrorKind::AddrInUse), Ok(())]);
    sleep(Duration::from_secs(2)).await;
    assert_eq!(listen(false), Ok(()));
}

async fn sends_of_datagrams_fail(own: Host, peer: Host) {
    let socket = lictor_machine::stand_ins::std::net::UdpSocket::bind((own.ip(), 7)).unwrap();
    let errors = |length: usize| -> BTreeSet<i32> {
        let bytes = vec![0; length];
        (0..100).filter_map(|_| socket.send_to(&bytes, (peer.ip(), 7)).err()?.raw_os_error()).collect()
    };
    assert_eq!(errors(65_507), BTreeSet::new());
    assert_eq!(errors(65_508), [libc::EMSGSIZE].into());
    net::cut(own, peer);
    assert_eq!(errors(1), [libc::ENETUNREACH].into());
    net::mend(own, peer);
    net::set_conditions(Conditions { loss_ppm: 1_000_000, ..Conditions::default() });
    assert_eq!(errors(1), [libc::EAGAIN, libc::ENETUNREACH].into());

    // tokio waits for room in the send buffer.
    let waiting = UdpSocket::bind((own.ip(), 8)).await.unwrap();
    waiting.connect((peer.ip(), 7)).await.unwrap();
    for _ in 0..100 {
        assert_ne!(waiting.send(b"x").await.map_err(|error| error.kind()), Err(ErrorKind::WouldBlock));
    }
}

#[test]
fn sockets_behave_as_on_linux() {
    let directory = tempfile::tempdir().unwrap();
    std::env::set_current_dir(&directory).unwrap();
    let (sender, finished) = mpsc::channel();
    let simulate = move || {
        lictor_machine::run(1, Rc::new(Silent), || async {
            let [own, peer] = ["own", "peer"].map(|name| Host::add(name, Hardware::default()));
            own.start_async(async move {
                full_send_buffer_wakes_its_writer_when_a_third_is_free().await;
                limit_on_unsent_bytes_wakes_the_writer_early().await;
                closed_socket_sends_its_buffer().await;
                only_a_window_that_stays_closed_triggers_the_user_timeout().await;
                full_backlog_delays_connections().await;
                connection_keeps_its_port_from_a_listener_without_reuse().await;
                sends_of_datagrams_fail(own, peer).await;
                sender.send(()).unwrap();
                // The simulated processes cannot be dropped, so the thread ends only with the real process.
                thread::sleep(Duration::MAX);
            });
            std::future::pending::<()>().await;
        });
    };
    thread::spawn(simulate);
    finished.recv_timeout(Duration::from_secs(120)).expect("the simulation should pass all of its steps");
}
