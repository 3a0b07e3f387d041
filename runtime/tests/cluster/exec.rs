//! Tests remote execution on an agent that uses a real disk.

use std::path::Path;

use lictor_core::api::event::{self, Event};
use lictor_core::api::kv::{self, PutMode};
use lictor_core::api::session::{self, NewSession};
use lictor_core::api::{Call, Consistency, ReadOptions, Request, Response};
use lictor_core::exec::layout::{self, CommandSpec, JobPath, Spec};
use lictor_core::time::Duration;
use lictor_runtime::Handle;

use crate::harness::{Cluster, eventually, get, with_timeout};

async fn ask(handle: &Handle, request: impl Into<Request>) -> Option<Response> {
    with_timeout("a call is answered", handle.call(Call::new(request))).await.reply.ok()
}

/// Starts a job as the coordinator would: creates a session, writes the job and fires the event.
async fn run(handle: &Handle, line: &str) -> JobPath {
    let wanted = NewSession { behavior: "delete".to_owned(), ..NewSession::default() };
    // Retry, because a session needs the agent's node in the catalog, and registering the node needs a leader.
    let id = eventually("there is a session", || async {
        match ask(handle, session::Request::Create(wanted.clone())).await? {
            Response::SessionCreated(id) => Some(id),
            other => panic!("unexpected: {other:?}"),
        }
    })
    .await;
    let job_path = JobPath::new(layout::DEFAULT_PREFIX, id);
    let spec = Spec { order: CommandSpec::Command(line.to_owned()), wait: Duration::from_secs(60), inbox: None };
    let mode = PutMode::Acquire(id.to_string());
    let job = kv::Request::Put { key: job_path.job(), value: spec.encode(), flags: 0, mode };
    assert_eq!(ask(handle, job).await, Some(Response::Done(true)));
    let event = Event { name: layout::EVENT.to_owned(), payload: job_path.event_payload(), ..Event::default() };
    assert!(matches!(ask(handle, event::Request::Fire(event)).await, Some(Response::Fired(_))));
    job_path
}

/// Waits for a job to finish on `node`, and returns its exit code and output.
async fn outcome(handle: &Handle, job_path: &JobPath, node: &str) -> (String, Vec<u8>) {
    let key = String::from_utf8(job_path.exit(node).to_vec()).unwrap();
    let exit = eventually("the job has ended", || get(handle, &key, Consistency::Default)).await;
    let list =
        kv::Request::List { prefix: format!("{}{node}/out/", job_path.root()).into(), read: ReadOptions::default() };
    match ask(handle, list).await {
        Some(Response::KvEntries(read)) => (exit, read.value.iter().flat_map(|entry| entry.value.to_vec()).collect()),
        other => panic!("unexpected: {other:?}"),
    }
}

async fn lines(file: &Path, count: usize) -> Vec<String> {
    eventually("the command has begun", || async {
        let text = std::fs::read_to_string(file).ok()?;
        (text.ends_with('\n') && text.lines().count() == count).then(|| text.lines().map(str::to_owned).collect())
    })
    .await
}

/// Returns whether the process with this ID exists and is not a zombie.
fn lives(number: &str) -> bool {
    let stat = std::fs::read_to_string(format!("/proc/{number}/stat")).unwrap_or_default();
    let state = stat.rsplit(')').next().and_then(|fields| fields.split_whitespace().next());
    state.is_some_and(|state| state != "Z")
}

async fn gone(number: &str) {
    eventually("the process is gone", || async { (!lives(number)).then_some(()) }).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn job_returns_its_output_and_is_killed_when_its_session_ends() {
    let cluster = Cluster::start_tuned(1, |config| config.exec.enabled = true).await;
    let (handle, node) = (cluster.handle(0), "node-n1");
    let job_path = run(&handle, "yes | head -c 300000; exit 3").await;
    let (exit, output) = outcome(&handle, &job_path, node).await;
    assert_eq!((exit.as_str(), output.len()), ("3", 300_000));
    assert!(output.chunks(2).all(|pair| pair == b"y\n"));

    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("numbers");
    let name = file.display();
    let command = format!("trap 'exit 1' TERM; sh -c 'echo $$ >>{name}; exec sleep 1000' & echo $$ >>{name}; wait");
    let job_path = run(&handle, &command).await;
    let numbers = lines(&file, 2).await;
    let destroy = session::Request::Destroy { id: job_path.session().to_string() };
    assert_eq!(ask(&handle, destroy).await, Some(Response::Done(true)));
    for number in &numbers {
        gone(number).await;
    }
    with_timeout("the server stops", async { drop(cluster) }).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn job_is_killed_at_shutdown_and_not_rerun() {
    let mut cluster = Cluster::start_tuned(1, |config| config.exec.enabled = true).await;
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("numbers");
    let first = run(&cluster.handle(0), &format!("trap '' TERM; echo $$ >>{}; sleep 1000", file.display())).await;
    let number = lines(&file, 1).await.remove(0);
    cluster.stop(0).await;
    assert!(!lives(&number), "nothing is left when the agent has stopped");
    cluster.restart(0).await;
    let handle = cluster.handle(0);
    let second = run(&handle, "echo fine").await;
    assert_eq!(outcome(&handle, &second, "node-n1").await, ("0".to_owned(), b"fine\n".to_vec()));
    // Firing the first job's event again must not rerun the job.
    let event = Event { name: layout::EVENT.to_owned(), payload: first.event_payload(), ..Event::default() };
    assert!(matches!(ask(&handle, event::Request::Fire(event)).await, Some(Response::Fired(_))));
    let third = run(&handle, "echo fine").await;
    outcome(&handle, &third, "node-n1").await;
    assert_eq!(lines(&file, 1).await, [number], "it was run once");
    let exit = String::from_utf8(first.exit("node-n1").to_vec()).unwrap();
    assert_eq!(get(&handle, &exit, Consistency::Default).await, None, "the outcome is unknown");
    cluster.stop(0).await;
}
