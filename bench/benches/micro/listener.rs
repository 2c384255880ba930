//! Counts the instructions that a request costs the Kafka listener's thread, in one node of any binary.
//!
//! The node runs under callgrind with the real clock, so its timers add a little on a slow machine.

use std::path::Path;
use std::thread::sleep;
use std::time::Duration;

use ringwood_net::Client;
use ringwood_testing::kafka::batches::sequenced;
use ringwood_testing::kafka::{Raw, fetch, record};
use ringwood_testing::{Nodes, command, runtime, start, succeed, tempdir, unused_address};

const PARTITION_COUNT: usize = 100;
const REQUEST_COUNT: usize = 400;
/// The time in which a fetch begins to wait.
const FETCH_PAUSE: Duration = Duration::from_millis(20);

pub(crate) fn report(binary: &str) {
    let (home, broker) = (tempdir(), unused_address());
    let nodes = Nodes::init(binary, home.path(), 1, "--shards 1 --logs unused");
    let mut node = crate::instructions::callgrind(&home.path().join("profile"));
    node.args(["--separate-threads=yes", "--instr-atstart=no", binary]);
    let flags = format!("--io-backend epoll --spin never --kafka {broker}");
    let node = start(node.arg("serve").arg(&nodes.dirs[0]).args(flags.split(' ')));
    let control = |flag| {
        let args = format!("{flag} {}", node.0.id());
        succeed(&mut command("callgrind_control", &args), "")
    };
    nodes.await_health(binary);
    let (mut raw, runtime) = (Raw::connect(&broker), runtime());
    raw.create("t", PARTITION_COUNT as i32, 1, &[]);
    raw.create("p", 1, 1, &[]);
    let client = runtime.block_on(Client::builder().endpoints(&nodes.addresses).connect());
    let client = client.expect("the node answers");
    control("--instr=on");
    let measure = |name: &str, request: &mut dyn FnMut(usize)| {
        (0..PARTITION_COUNT).for_each(&mut *request);
        control("--zero");
        (PARTITION_COUNT..PARTITION_COUNT + REQUEST_COUNT).for_each(request);
        control("--dump");
        print(name, home.path());
    };
    measure("Produce of one record", &mut |number| {
        let mut it = sequenced(number as i32);
        it.value = record(vec![7; crate::RECORD_SIZE]).value;
        assert_eq!(raw.produce("p", 0, it).error_code, 0);
    });
    let mut offsets = [0; PARTITION_COUNT];
    for (name, has_session) in [("Fetch", false), ("Fetch in a session", true)] {
        let (mut raw, mut session_id) = (Raw::connect(&broker), 0);
        measure(name, &mut |number| {
            let mut request = fetch("t", &offsets, 1 << 20);
            if has_session {
                (request.session_id, request.session_epoch) = (session_id, number as i32);
                let is_due = |it: usize| number == 0 || it == (number - 1) % PARTITION_COUNT;
                request.topics[0].partitions.retain(|it| is_due(it.partition as usize));
            }
            let at = number % PARTITION_COUNT;
            let append = || {
                sleep(FETCH_PAUSE);
                let log = client.log(&format!("t-{at}"));
                let appended = runtime.block_on(log.append(vec![7; crate::RECORD_SIZE]));
                appended.expect("it is committed");
            };
            let response = std::thread::scope(|scope| {
                scope.spawn(append);
                raw.call(12, &request)
            });
            assert_eq!(response.error_code, 0);
            (session_id, offsets[at]) = (response.session_id, offsets[at] + 1);
        });
    }
}

/// Finds the listener's thread in the last dump, and keeps its profile beside this program.
fn print(name: &str, home: &Path) {
    let files = std::fs::read_dir(home).expect("the folder exists").flatten();
    let dumps = files.filter(|it| it.file_name().to_string_lossy().starts_with("profile."));
    let texts = dumps.filter_map(|it| {
        let text = std::fs::read_to_string(it.path());
        std::fs::remove_file(it.path()).and(text).ok()
    });
    let profile = texts.max_by_key(|it| it.matches("ringwood_kafka").count());
    let profile = profile.expect("callgrind writes a profile");
    let program = std::env::current_exe().expect("the program has a path");
    let path = program.with_extension(format!("{}.callgrind", name.replace(' ', "-")));
    std::fs::write(&path, &profile).expect("the folder is writable");
    let instructions = crate::instructions::total(&profile) / REQUEST_COUNT as f64;
    println!("{name}: {instructions:.0} instructions; {}", path.display());
}
