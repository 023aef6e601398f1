use futures_util::StreamExt;

use super::*;
use crate::disk::Reserve;

const LIMITS: Limits = Limits {
    file_bytes: 100,
    function_bytes: 1 << 20,
    function_instances: 100,
    node_bytes: 1 << 20,
    age: Duration::from_secs(3600),
    reserve: Reserve { percent: 0, bytes: 0 },
};

fn of(instance: u64, function: &str, born: u64) -> Origin {
    Origin {
        instance: InstanceId(instance),
        generation: Generation(7),
        function: FunctionName::new(function).unwrap(),
        born: Timestamp(born),
        tenant: None,
    }
}

fn line(at: u64, stream: Stream, text: &str) -> Line {
    Line { at: Nanos(at), stream, text: text.into() }
}

async fn texts(stream: LogStream) -> Vec<String> {
    stream.map(|line| String::from_utf8(line.unwrap().text).unwrap()).collect().await
}

fn open_in(dir: &Path) -> Store {
    Store::open(dir, LIMITS).unwrap()
}

#[tokio::test]
async fn files_have_the_documented_format() {
    let dir = tempfile::tempdir().unwrap();
    let store = open_in(dir.path());
    let writer = store.begin(of(0xab, "alpha", 1_700_000_000_123));
    writer.append(vec![line(1, Stream::Stdout, "hello  world"), line(2, Stream::Stderr, "")]).await;
    writer.append(vec![line(3, Stream::Muster, "1 lines were not kept")]).await;
    writer.end().await;
    let file = dir.path().join("alpha/i-00000000000000ab.log");
    let golden = "muster-log 1 7 1700000000123\n1 o hello  world\n2 e \n3 m 1 lines were not kept\n";
    assert_eq!(fs::read_to_string(&file).unwrap(), golden);

    // Another process can read it. A line that a crash has truncated is skipped.
    fs::write(&file, format!("{golden}4 o wh")).unwrap();
    let store = open_in(dir.path());
    let alpha = FunctionName::new("alpha").unwrap();
    assert_eq!(store.list(&alpha).await, [of(0xab, "alpha", 1_700_000_000_123)]);
    for follow in [false, true] {
        let read = LogRead { after: Nanos(1), follow };
        let lines: Vec<Line> =
            store.read(&alpha, InstanceId(0xab), read).await.unwrap().map(Result::unwrap).collect().await;
        let want = [line(2, Stream::Stderr, ""), line(3, Stream::Muster, "1 lines were not kept")];
        assert_eq!(lines, want);
    }
    assert!(store.read(&alpha, InstanceId(1), LogRead::default()).await.is_none());
}

#[tokio::test]
async fn files_are_limited_and_a_reader_that_follows_misses_no_line() {
    let dir = tempfile::tempdir().unwrap();
    let store = open_in(dir.path());
    let alpha = FunctionName::new("alpha").unwrap();
    let writer = store.begin(of(1, "alpha", 5));
    let read = LogRead { follow: true, ..LogRead::default() };
    let mut follower = store.read(&alpha, InstanceId(1), read).await.unwrap();
    for number in 1..=100 {
        writer.append(vec![line(number, Stream::Stdout, &format!("line {number}"))]).await;
        let seen = follower.next().await.unwrap().unwrap();
        assert_eq!(seen, line(number, Stream::Stdout, &format!("line {number}")));
    }
    writer.end().await;
    assert!(follower.next().await.is_none(), "the stream must end with the output");

    let kept = texts(store.read(&alpha, InstanceId(1), LogRead::default()).await.unwrap()).await;
    assert!(kept.len() < 30 && kept.last().unwrap() == "line 100", "{kept:?}");
    let first: u64 = kept[0].strip_prefix("line ").unwrap().parse().unwrap();
    let expected: Vec<String> = (first..=100).map(|number| format!("line {number}")).collect();
    assert_eq!(kept, expected);
    for file in fs::read_dir(dir.path().join("alpha")).unwrap() {
        assert!(file.unwrap().metadata().unwrap().len() < 200);
    }
}

#[tokio::test]
async fn a_reader_that_falls_behind_gets_all_that_is_kept_and_a_remark() {
    let dir = tempfile::tempdir().unwrap();
    let store = open_in(dir.path());
    let alpha = FunctionName::new("alpha").unwrap();
    let writer = store.begin(of(1, "alpha", 5));
    let numbered = |number: u64| line(10 * number, Stream::Stdout, &format!("line {number}"));
    let read = LogRead { follow: true, ..LogRead::default() };
    let mut follower = store.read(&alpha, InstanceId(1), read).await.unwrap();
    writer.append(vec![numbered(1)]).await;
    assert_eq!(follower.next().await.unwrap().unwrap(), numbered(1));
    writer.append((2..=100).map(numbered).collect()).await;
    writer.end().await;

    let followed = texts(follower).await;
    let remark = followed.iter().position(|text| text.starts_with("lines may be missing")).unwrap();
    assert_eq!(
        followed[..remark],
        (2..).take(remark).map(|number| format!("line {number}")).collect::<Vec<_>>()
    );
    let kept = texts(store.read(&alpha, InstanceId(1), LogRead::default()).await.unwrap()).await;
    assert_eq!(followed[remark + 1..], kept);
}

#[tokio::test]
async fn output_of_deleted_functions_is_removed() {
    let dir = tempfile::tempdir().unwrap();
    let store = open_in(dir.path());
    for (instance, function, born) in [(1, "stays", 5), (2, "stays", 4), (3, "gone", 5)] {
        let writer = store.begin(of(instance, function, born));
        writer.append(vec![line(1, Stream::Stdout, "x")]).await;
        writer.end().await;
    }
    let stays = FunctionName::new("stays").unwrap();
    store.retain(BTreeMap::from([(stays.clone(), Timestamp(5))])).await;
    // Jobs are done in order, so the removal is complete when this one has ended.
    store.begin(of(9, "other", 1)).end().await;
    assert_eq!(store.list(&stays).await, [of(1, "stays", 5)]);
    assert!(!dir.path().join("gone").exists());
}

#[tokio::test]
async fn dropped_lines_are_reported() {
    let dir = tempfile::tempdir().unwrap();
    let (jobs, mut queue) = mpsc::channel(1);
    let writer = Writer { origin: Arc::new(of(1, "alpha", 1)), jobs, lost: AtomicU64::new(0) };
    let batch = |at| vec![line(at, Stream::Stdout, "x")];
    for at in [10, 20, 30] {
        writer.offer(batch(at));
    }
    let mut taken = Vec::new();
    let mut take = |job: Option<Job>| match job {
        Some(Job::Append { lines, .. }) => taken.extend(lines),
        other => panic!("{other:?}"),
    };
    take(queue.recv().await);
    writer.offer(batch(40));
    take(queue.recv().await);
    let remark = "2 lines were not kept: the disk of the node is too slow";
    assert_eq!(
        taken,
        [line(10, Stream::Stdout, "x"), line(39, Stream::Muster, remark), line(40, Stream::Stdout, "x")]
    );
    drop(dir);
}

#[tokio::test]
async fn output_knows_its_tenant_and_can_be_removed() {
    let dir = tempfile::tempdir().unwrap();
    let store =
        Store::open(dir.path(), Limits { reserve: Reserve { percent: 0, bytes: 0 }, ..Limits::default() })
            .unwrap();
    let origins = [(1, "7 o  ../x"), (2, "b")]
        .map(|(instance, tenant)| Origin { tenant: Some(tenant.parse().unwrap()), ..of(instance, "f", 5) });
    for origin in &origins {
        let writer = store.begin(origin.clone());
        writer.append(vec![line(1, Stream::Stdout, "x")]).await;
        writer.end().await;
    }
    let [kept, removed] = origins;
    store.remove(removed).await;
    store.begin(of(9, "other", 1)).end().await;
    assert_eq!(store.list(&kept.function).await, [kept]);
}

#[test]
fn an_instance_that_ends_on_a_full_disk_is_later_said_to_lack_lines() {
    let dir = tempfile::tempdir().unwrap();
    let mut thread = WriterThread {
        dir: dir.path().to_owned(),
        disk: Disk::new(dir.path(), Reserve { percent: 100, bytes: u64::MAX / 2 }),
        dropped: BTreeMap::new(),
        limits: LIMITS,
        shared: open_in(dir.path()).shared,
        files: BTreeMap::new(),
        pruned: None,
    };
    let origin = of(1, "alpha", 5);
    let functions = BTreeMap::from([(origin.function.clone(), origin.born)]);
    let file = path_of(dir.path(), &origin.function, origin.instance);
    thread.append(&origin, &[line(1, Stream::Stdout, "one"), line(2, Stream::Stdout, "two")]);
    thread.retain(&functions);
    assert!(!file.exists() && thread.copy(&of(2, "alpha", 5), &[line(1, Stream::Stdout, "x")]).is_err());
    thread.disk = Disk::new(dir.path(), LIMITS.reserve);
    for _ in 0..2 {
        thread.retain(&functions);
        assert_eq!(fs::read_to_string(&file).unwrap().matches("2 lines were not kept").count(), 1);
    }
}
