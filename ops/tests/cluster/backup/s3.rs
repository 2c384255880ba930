//! Backups to a stand-in for S3 that misbehaves as a test tells it to.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use ringwood_testing::{
    Fleet, command, current, exits, skip_journal_fill, start, succeed, tempdir,
};

const CREDENTIALS: &str = r#"{"AccessKeyId":"lent","SecretAccessKey":"s","Token":"t","Expiration":"2999-01-01T00:00:00Z"}"#;

#[derive(Clone)]
pub(crate) struct Request {
    method: String,
    path: String,
    /// In lower case.
    headers: String,
    body: Vec<u8>,
}

pub(crate) enum Fault {
    /// A status and an error code.
    Refuse(u16, &'static str),
    /// The request takes effect, and gets no reply.
    Stall,
    Disconnect,
    Delay(Duration),
}

#[derive(Default)]
pub(crate) struct State {
    objects: BTreeMap<String, Vec<u8>>,
    requests: Vec<Request>,
    /// A page of a listing has one object.
    has_small_pages: bool,
    /// Listings show only these objects.
    listed: Option<Vec<String>>,
    is_versioned: bool,
}

type Rule = dyn FnMut(&Request, &mut State) -> Option<Fault> + Send;

pub(crate) struct Mock {
    url: String,
    shared: Arc<Mutex<(State, Box<Rule>)>>,
}

impl Mock {
    pub(crate) fn start(
        rule: impl FnMut(&Request, &mut State) -> Option<Fault> + Send + 'static,
    ) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let mock = Self {
            url: format!("http://{}", listener.local_addr().unwrap()),
            shared: Arc::new(Mutex::new((State::default(), Box::new(rule)))),
        };
        let shared = Arc::clone(&mock.shared);
        std::thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                let shared = Arc::clone(&shared);
                std::thread::spawn(move || serve(&stream, &shared));
            }
        });
        mock
    }

    /// Every address that the command may use is the stand-in's.
    fn configure(&self, mut command: Command) -> Command {
        let own = std::env::vars().map(|it| it.0);
        for name in own.filter(|it| it.starts_with("AWS_")) {
            command.env_remove(name);
        }
        for name in ["ENDPOINT_URL", "ENDPOINT_URL_STS", "METADATA_ENDPOINT"] {
            command.env(format!("AWS_{name}"), &self.url);
        }
        command.env("NO_PROXY", "*");
        command
    }

    pub(crate) fn backup(&self, fleet: &Fleet, verb: &str, args: &str) -> Command {
        let mut command = self.configure(fleet.command(&format!("backup {verb} s3://b {args}")));
        command.envs([("AWS_ACCESS_KEY_ID", "id"), ("AWS_SECRET_ACCESS_KEY", "s")]);
        command
    }

    fn take_requests(&self) -> Vec<Request> {
        std::mem::take(&mut self.shared.lock().unwrap().0.requests)
    }
}

fn serve(mut stream: &TcpStream, shared: &Mutex<(State, Box<Rule>)>) -> Option<()> {
    let mut reader = BufReader::new(stream);
    let lines = (&mut reader).lines().map_while(Result::ok);
    let lines = Vec::from_iter(lines.take_while(|it| !it.is_empty()));
    let mut words = lines.first()?.split(' ').map(String::from);
    let mut request = Request {
        method: words.next()?,
        path: words.next()?.replace("%2F", "/"),
        headers: lines[1..].join("\n").to_lowercase(),
        body: Vec::new(),
    };
    let size = request.header("content-length: ").map(str::parse);
    request.body.resize(size.unwrap_or(Ok(0)).ok()?, 0);
    reader.read_exact(&mut request.body).ok()?;
    let (fault, (status, range, body)) = {
        let (state, rule) = &mut *shared.lock().unwrap();
        state.requests.push(request.clone());
        match rule(&request, state) {
            Some(Fault::Refuse(status, code)) => (None, refusal(status, code)),
            Some(Fault::Disconnect) => return None,
            fault => (fault, state.answer(request)),
        }
    };
    match fault {
        Some(Fault::Stall) => return reader.read(&mut [0]).ok().map(drop),
        Some(Fault::Delay(time)) => std::thread::sleep(time),
        _ => {}
    }
    let size = body.len();
    let head = format!(
        "HTTP/1.1 {status} -\r\nconnection: close\r\netag: 1\r\n{range}content-length: {size}\r\n\r\n"
    );
    stream.write_all(&[head.as_bytes(), &body].concat()).ok()
}

fn refusal(status: u16, code: &str) -> (u16, String, Vec<u8>) {
    let body = format!("<Error><Code>{code}</Code><Message>as told</Message></Error>");
    (status, String::new(), body.into())
}

impl Request {
    fn header(&self, start: &str) -> Option<&str> {
        self.headers.lines().find_map(|it| it.strip_prefix(start))
    }

    pub(crate) fn writes(&self, folder: &str) -> bool {
        self.method == "PUT" && self.path.starts_with(&format!("/b/{folder}"))
    }
}

impl State {
    /// The status, a header and the body.
    fn answer(&mut self, request: Request) -> (u16, String, Vec<u8>) {
        let plain = |body: &[u8]| (200, String::new(), body.to_vec());
        if request.path.contains("list-type=") {
            let prefix = request.path.split_once("prefix=").map_or("", |it| it.1);
            let prefix = format!("/b/{}", prefix.split('&').next().unwrap());
            let after = request.path.split_once("continuation-token=");
            let after = after.map_or("", |it| it.1.split('&').next().unwrap());
            let found = self.objects.iter().filter(|(path, _)| {
                let is_listed = self.listed.as_ref().is_none_or(|it| it.contains(path));
                path.starts_with(&prefix) && path.as_str() > after && is_listed
            });
            let found =
                Vec::from_iter(found.take(if self.has_small_pages { 1 } else { usize::MAX }));
            let last = found.last().filter(|_| self.has_small_pages);
            let token = last.map_or(String::new(), |it| {
                format!("<NextContinuationToken>{}</NextContinuationToken>", it.0)
            });
            let found = BTreeSet::from_iter(found.into_iter().map(|(path, bytes)| {
                let folder = path[prefix.len()..].find('/');
                if let Some(at) = folder.filter(|_| request.path.contains("delimiter=")) {
                    let folder = &path[3..=prefix.len() + at];
                    return format!("<CommonPrefixes><Prefix>{folder}</Prefix></CommonPrefixes>");
                }
                let (key, size, time) = (&path[3..], bytes.len(), "2020-01-01T00:00:00Z");
                format!("<Contents><Key>{key}</Key><Size>{size}</Size><LastModified>{time}</LastModified></Contents>")
            }));
            let found = String::from_iter(found);
            return plain(
                format!("<ListBucketResult>{found}{token}</ListBucketResult>").as_bytes(),
            );
        }
        if request.path.starts_with("/b?delete") {
            let keys = String::from_utf8_lossy(&request.body);
            self.objects.retain(|path, _| !keys.contains(&format!("<Key>{}<", &path[3..])));
            return plain(b"<DeleteResult><Deleted><Key>k</Key></Deleted></DeleteResult>");
        }
        let Some(key) = request.path.starts_with("/b/").then_some(&request.path) else {
            let is_name = request.path.ends_with('/') || request.method == "PUT";
            return plain(if is_name { "role" } else { CREDENTIALS }.as_bytes());
        };
        match (&*request.method, self.objects.get(key)) {
            ("PUT", Some(_)) if request.header("if-none-match").is_some() => {
                refusal(412, "PreconditionFailed")
            }
            ("PUT", _) => {
                self.objects.insert(request.path, request.body);
                plain(b"")
            }
            ("DELETE", _) => {
                self.objects.remove(key);
                plain(b"")
            }
            (_, None) => refusal(404, "NoSuchKey"),
            ("HEAD", Some(bytes)) if self.is_versioned => {
                (200, "x-amz-version-id: 1\r\n".into(), bytes.clone())
            }
            (_, Some(bytes)) => match request.header("range: bytes=") {
                None => plain(bytes),
                Some(range) => {
                    let (first, last) = range.split_once('-').unwrap();
                    let last = last.parse::<usize>().unwrap().min(bytes.len() - 1);
                    let part = &bytes[first.parse().unwrap()..=last];
                    let header = format!("content-range: bytes {first}-{last}/{}\r\n", bytes.len());
                    (206, header, part.to_vec())
                }
            },
        }
    }
}

#[test]
fn a_log_is_archived_although_listings_take_seconds() {
    let is_slow = Arc::new(AtomicBool::new(false));
    let delays = Arc::clone(&is_slow);
    let mock = Mock::start(move |request, _| {
        (delays.load(Ordering::Relaxed) && request.path.contains("prefix="))
            .then_some(Fault::Delay(Duration::from_millis(3200)))
    });
    let mut fleet = Fleet::init(1, "--logs a --shards 1");
    skip_journal_fill(&fleet.dir("n1"));
    let mut serve = mock.configure(fleet.command("serve n1 --spin never"));
    serve.envs([("AWS_ACCESS_KEY_ID", "id"), ("AWS_SECRET_ACCESS_KEY", "s")]);
    fleet.running.insert("n1".into(), start(&mut serve));
    fleet.set_archive("s3://b");
    fleet.run("log alter a --tier --local-retain-for 0s");
    is_slow.store(true, Ordering::Relaxed);
    fleet.feed("append a", "a\n");
    fleet.await_eviction("a");
    assert_eq!(fleet.run("read a"), "a\n");
}

#[test]
fn a_log_with_one_replica_is_archived_although_its_witness_reads_slowly() {
    let mock = Mock::start(|request, _| {
        let reads_object = request.method == "GET" && !request.path.contains("prefix=");
        (reads_object && request.path.contains("/logs/"))
            .then_some(Fault::Delay(Duration::from_millis(2500)))
    });
    let mut fleet = Fleet::init(2, "--logs b --shards 1");
    for name in ["n1", "n2"] {
        skip_journal_fill(&fleet.dir(name));
        let mut serve = mock.configure(fleet.command(&format!("serve {name} --spin never")));
        serve.envs([("AWS_ACCESS_KEY_ID", "id"), ("AWS_SECRET_ACCESS_KEY", "s")]);
        fleet.running.insert(name.into(), start(&mut serve));
    }
    fleet.await_health();
    fleet.set_archive("s3://b");
    fleet.run("log create a --replicas 1 --tier --local-retain-for 0s");
    fleet.feed("append a", "a\n");
    fleet.await_eviction("a");
}

#[test]
fn a_restore_from_an_archive_takes_no_failed_request_for_damage() {
    let mut count = 0;
    let mock = Mock::start(move |request, _| {
        let is_read = request.method == "GET" && request.headers.contains("bytes=0-");
        count += u32::from(is_read && request.path.contains("/logs/"));
        (is_read && request.path.contains("/logs/") && count % 2 == 1)
            .then_some(Fault::Refuse(503, "SlowDown"))
    });
    let mut fleet = Fleet::init(1, "--logs a --shards 1");
    skip_journal_fill(&fleet.dir("n1"));
    let mut serve = mock.configure(fleet.command("serve n1 --spin never"));
    let node = start(serve.envs([("AWS_ACCESS_KEY_ID", "id"), ("AWS_SECRET_ACCESS_KEY", "s")]));
    fleet.running.insert("n1".into(), node);
    fleet.set_archive("s3://b");
    fleet.run("log alter a --tier --local-retain-for 0s");
    fleet.feed("append a", "a\n");
    fleet.await_eviction("a");
    let other = Fleet::start(1, "--logs b --shards 1");
    // The first read of the object fails, whatever the node has read.
    for name in ["c", "d"] {
        succeed(
            &mut mock.backup(&other, "restore-log", &format!("a --from-archive --as {name}")),
            "",
        );
        assert_eq!(other.run(&format!("read {name}")), "a\n");
    }
}

#[test]
fn a_node_reads_its_file_of_credentials_again() {
    let mock = Mock::start(|request, state| {
        let is_revoked =
            state.objects.contains_key("revoked") && request.headers.contains("credential=old/");
        is_revoked.then_some(Fault::Refuse(403, "InvalidAccessKeyId"))
    });
    let mut fleet = Fleet::init(1, "--logs a --shards 1");
    let file = fleet.dir("credentials");
    let write = |key| {
        let profile = format!("[default]\naws_access_key_id={key}\naws_secret_access_key=s");
        std::fs::write(&file, profile).unwrap();
    };
    write("old");
    skip_journal_fill(&fleet.dir("n1"));
    let mut serve = mock.configure(fleet.command("serve n1 --spin never"));
    fleet.running.insert("n1".into(), start(serve.env("AWS_SHARED_CREDENTIALS_FILE", &file)));
    fleet.set_archive("s3://b");
    fleet.run("log alter a --tier --local-retain-for 0s");
    for _ in 0..2 {
        fleet.feed("append a", "a\n");
        fleet.await_eviction("a");
        write("new");
        mock.shared.lock().unwrap().0.objects.insert("revoked".into(), Vec::new());
    }
}

#[test]
fn listings_may_fail_and_lag_and_prune_deletes_in_bulk_and_reports_versions() {
    let names = Vec::from_iter((0..20).map(|it| format!("a{it}")));
    let fleet = Fleet::start(1, &format!("--logs {} --shards 1", names.join(",")));
    names.iter().for_each(|it| drop(fleet.feed(&format!("append {it}"), "a\n")));
    let mut count = 0;
    let mock = Mock::start(move |request, _| {
        count += u32::from(request.path.contains("prefix="));
        (request.path.contains("prefix=") && count % 10 == 0)
            .then_some(Fault::Refuse(503, "SlowDown"))
    });
    let change = |change: &dyn Fn(&mut State)| change(&mut mock.shared.lock().unwrap().0);
    let run = |verb, args: &str| {
        succeed(&mut mock.backup(&fleet, verb, &format!("{args} -o json --timeout 3s")), "")
    };
    let read_only = Mock::start(|it, _| (it.method != "GET").then_some(Fault::Refuse(403, "")));
    let mut dry_run = read_only.backup(&fleet, "create", "--dry-run");
    exits(&mut dry_run, "", 8, "cannot write");
    change(&|it| it.listed = Some(Vec::new()));
    run("create", "");
    change(&|it| {
        it.listed = Some(it.objects.keys().filter(|it| it.contains("manifests")).cloned().collect())
    });
    assert!(!run("create", "").contains("missing"));
    change(&|it| (it.listed, it.has_small_pages) = (None, true));
    run("create", "");
    run("create", "--full");
    assert!(!run("prune", "--keep 1 --dry-run").contains("versions"));
    change(&|it| it.is_versioned = true);
    mock.take_requests();
    assert!(run("prune", "--keep 1 --yes").contains("frees no space"));
    let requests = mock.take_requests();
    assert!(requests.iter().all(|it| it.method != "DELETE" || it.path.contains("manifests")));
    change(&|it| assert_eq!(it.objects.keys().filter(|it| it.contains("logs/")).count(), 20));
    run("verify", "");
}

#[test]
fn a_backup_outlasts_outages_stalls_slow_links_and_a_rival_run() {
    let fleet = Fleet::start(1, "--logs a");
    fleet.run("append a --count 1 --size 1MB");
    let (mut count, mut has_stalled) = (0, false);
    let unreliable = Mock::start(move |request, _| {
        if request.writes("logs") {
            count += 1;
            match count {
                1 => Some(Fault::Refuse(503, "SlowDown")),
                2 => Some(Fault::Refuse(400, "RequestTimeout")),
                3 => Some(Fault::Disconnect),
                _ => None,
            }
        } else {
            let stalls = request.writes("manifests") && !std::mem::replace(&mut has_stalled, true);
            stalls.then_some(Fault::Stall)
        }
    });
    // Each upload takes longer than a first attempt may.
    let delay = || Fault::Delay(Duration::from_millis(2100));
    let slow = Mock::start(move |request, _| request.writes("logs").then(delay));
    let locked = Mock::start(|request, _| {
        let is_refused = request.writes("") && request.header("x-amz-checksum-").is_none();
        is_refused.then_some(Fault::Refuse(400, "InvalidRequest"))
    });
    let unconditional = Mock::start(|request, _| {
        request.header("if-none-match").map(|_| Fault::Refuse(501, "NotImplemented"))
    });
    let mut is_first = true;
    let contested = Mock::start(move |request, state| {
        if request.writes("manifests") && std::mem::take(&mut is_first) {
            state.objects.insert(request.path.clone(), b"rival".into());
        }
        None
    });
    std::thread::scope(|scope| {
        for mock in [&unreliable, &slow, &locked, &unconditional, &contested] {
            let fleet = &fleet;
            scope.spawn(move || {
                succeed(&mut mock.backup(fleet, "create", "--timeout 6s"), "");
                succeed(&mut mock.backup(fleet, "verify", ""), "");
                let ids = succeed(&mut mock.backup(fleet, "list", ""), "");
                assert_eq!(ids.lines().count(), 1);
            });
        }
    });
    let objects = &contested.shared.lock().unwrap().0.objects;
    assert!(objects.values().any(|it| it == b"rival"));
}

#[test]
fn credentials_come_only_from_the_source_that_the_variables_name() {
    let mock = Mock::start(|_, _| None);
    let list = |variables: &str| {
        let mut command = mock.configure(command(current(), "backup list s3://b"));
        for variable in variables.split_terminator(',') {
            let (name, value) = variable.split_once('=').unwrap();
            command.env(format!("AWS_{name}"), value.replace("URL", &mock.url));
        }
        command
    };
    let home = tempdir();
    let profiles = "\u{feff}[p]\naws_access_key_id = own\naws_secret_access_key = é\n[half]\naws_access_key_id=x";
    std::fs::write(home.path().join("f"), profiles).unwrap();
    let file = format!("SHARED_CREDENTIALS_FILE={}/f", home.path().display());
    std::fs::write(home.path().join("t"), "\u{feff}saved\r\n").unwrap();
    let (signed, bundle) = (rcgen::generate_simple_self_signed([]), home.path().join("ca"));
    std::fs::write(&bundle, format!("\u{feff}{}", signed.unwrap().cert.pem())).unwrap();
    let file = format!("{file},CA_BUNDLE={}", bundle.display());
    let pod = "CONTAINER_CREDENTIALS_FULL_URI=URL/pod,CONTAINER_AUTHORIZATION_TOKEN";
    let token = |name| format!("{pod}_FILE={}/{name}", home.path().display());
    let keys = "ACCESS_KEY_ID=id\n,SECRET_ACCESS_KEY=s\r\n";
    for (variables, first_header, signer) in [
        (&*format!("{keys},SESSION_TOKEN=,REGION= r\n"), "authorization", "=id/"),
        (&format!("{pod}=t\n"), "authorization: t", "=lent/"),
        (&token("t"), "authorization: saved", "=lent/"),
        (&format!("{file},PROFILE=p"), "authorization", "=own/"),
        ("", "x-aws-ec2-metadata-token-ttl", "=lent/"),
    ] {
        succeed(&mut list(variables), "");
        let requests = mock.take_requests();
        assert!(requests[0].header(first_header).is_some(), "{variables}");
        let last = requests.last().unwrap();
        assert!(last.header("authorization").unwrap().contains(signer));
        assert_ne!(last.header("x-amz-security-token:").map(str::trim), Some(""));
    }
    // Too long for a URL only with the query.
    let long = "a".repeat(65_530 - mock.url.len());
    for (variables, code, cause) in [
        ("WEB_IDENTITY_TOKEN_FILE=/dev/null", 8, "AWS_ROLE_ARN"),
        ("ROLE_ARN=r", 8, "AWS_WEB_IDENTITY_TOKEN_FILE"),
        ("SESSION_TOKEN=t", 8, "AWS_ACCESS_KEY_ID"),
        ("ACCESS_KEY_ID=id,SECRET_ACCESS_KEY=", 8, "AWS_SECRET_ACCESS_KEY"),
        ("ACCESS_KEY_ID=,SECRET_ACCESS_KEY=", 8, "AWS_ACCESS_KEY_ID"),
        ("CONTAINER_AUTHORIZATION_TOKEN=t", 8, "AWS_CONTAINER_CREDENTIALS_FULL_URI"),
        (&format!("{file},PROFILE=half"), 8, "aws_secret_access_key"),
        ("ACCESS_KEY_ID=i\nd,SECRET_ACCESS_KEY=s", 2, "line break"),
        ("ACCESS_KEY_ID=id,SECRET_ACCESS_KEY=\"s\"", 2, "quotes"),
        (&format!("{keys},CA_BUNDLE=/dev/null"), 2, "no PEM"),
        (&format!("{keys},ACCESS_KEY_ID=id\u{200b}"), 2, "position 3"),
        (&format!("{keys},SESSION_TOKEN=é"), 2, "not ASCII"),
        (&format!("{pod}=a\nb"), 2, "TOKEN has a line break"),
        (&token("f"), 8, "position 4"),
        (&format!("{keys},ENDPOINT_URL=URL/{long}"), 3, "valid HTTP"),
    ] {
        exits(&mut list(variables), "", code, cause);
        assert!(mock.take_requests().is_empty(), "{variables}");
    }
}

#[test]
fn the_fix_names_the_cause_of_a_refusal() {
    for (status, code, exit, fix) in [
        (400, "ExpiredToken", 8, "AWS_SESSION_TOKEN"),
        (403, "RequestTimeTooSkewed", 5, "clock"),
        (403, "AccessDenied", 8, "may list the bucket"),
        (301, "PermanentRedirect", 5, "the bucket's region"),
        (404, "NoSuchBucket", 5, "create it"),
        (503, "SlowDown", 3, "--timeout"),
    ] {
        let mock = Mock::start(move |it, _| {
            it.path.starts_with("/b").then_some(Fault::Refuse(status, code))
        });
        let timeout = if status == 503 { "--timeout 2s" } else { "" };
        let list = command(current(), &format!("backup list s3://b {timeout}"));
        exits(&mut mock.configure(list), "", exit, fix);
    }
    let mock = Mock::start(|_, _| Some(Fault::Refuse(404, "")));
    let mut list = mock.configure(command(current(), "backup list s3://b"));
    exits(&mut list, "", 8, "check AWS_METADATA_ENDPOINT");
}

#[test]
fn a_node_closes_its_copies_of_a_containers_token() {
    let mock = Mock::start(|_, _| Some(Fault::Refuse(403, "")));
    let mut fleet = Fleet::init(1, "--logs a --shards 1");
    skip_journal_fill(&fleet.dir("n1"));
    let mut serve = mock.configure(fleet.command("serve n1 --spin never"));
    let node = start(serve.env("AWS_CONTAINER_CREDENTIALS_FULL_URI", &mock.url));
    let descriptors = format!("/proc/{}/fd", node.0.id());
    fleet.running.insert("n1".into(), node);
    fleet.await_health();
    fleet.fails(5, "cluster set --archive s3://b --yes", "cannot get cred");
    for entry in std::fs::read_dir(descriptors).unwrap().flatten() {
        assert!(!format!("{:?}", entry.path().read_link()).contains("memfd:token"));
    }
}
