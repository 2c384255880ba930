//! What Kafka cannot be asked about: grants beside ACLs, restarts, and the audit trail. Also Kafka's tools.

use kafka_protocol::ResponseError as Code;
use kafka_protocol::messages::delete_records_request::{
    DeleteRecordsPartition, DeleteRecordsTopic,
};
use kafka_protocol::messages::incremental_alter_configs_request::{
    AlterConfigsResource, AlterableConfig,
};
use kafka_protocol::messages::{
    AlterClientQuotasRequest, AlterUserScramCredentialsRequest, CreateAclsRequest,
    DeleteGroupsRequest, DeleteRecordsRequest, IncrementalAlterConfigsRequest, MetadataRequest,
};
use ringwood_core::catalog::access::acl::CLUSTER_NAME;
use ringwood_testing::kafka::{Raw, record, text};
use ringwood_testing::{Fleet, eventually, feed, succeed, unused_address};
use rustix::process::Signal;
use serde_json::{Value, json};

use super::{Kind, Operation, PASSWORD, acl, create, deletion, log_in, new, password, quota};
use crate::kafka::clients::built;
use crate::kafka::oracle::java;
use crate::security::lifecycle::get;
use crate::security::logins::is_served;
use crate::security::{await_log, log_of, secure_fleet, serve};

/// A node with the topic `app`, and the address of its Kafka port.
fn start() -> (Fleet, String) {
    start_with("")
}

fn start_with(flags: &str) -> (Fleet, String) {
    let address = unused_address();
    let flags = format!("--kafka {address} --log-format json {flags}");
    (secure_fleet(1, "--logs app-0", &flags), address)
}

fn connect(fleet: &Fleet, address: &str) -> Raw {
    Raw::connect_as(address, &fleet.dir("certs"), "admin")
}

fn set_password(raw: &mut Raw, user: &str) -> Option<Code> {
    let request = new!(AlterUserScramCredentialsRequest, upsertions: vec![password(user)]);
    Code::try_from_code(raw.call(0, &request).results[0].error_code)
}

fn add_reader(raw: &mut Raw, user: &str) {
    assert_eq!(set_password(raw, user), None);
    assert_eq!(create(raw, &[acl(user, Operation::Read, Kind::Topic, "app")]), [0]);
}

#[test]
fn what_cannot_be_enforced_is_refused_and_an_acl_opens_no_other_port() {
    let (fleet, address) = start();
    let (admin, invalid) = (&mut connect(&fleet, &address), Code::InvalidRequest.code());
    let good = || acl("bob", Operation::All, Kind::Topic, "*");
    for bad in [
        good().with_host(text("127.0.0.1")),
        good().with_principal(text("Group:g")),
        good().with_principal(text("User:ANONYMOUS")),
        good().with_resource_type(6),
        good().with_operation(13),
        good().with_resource_name(text("a\nb")),
    ] {
        assert_eq!(create(admin, &[bad, good()]), [invalid, 0]);
    }
    assert_eq!(create(admin, &[good(), good().with_permission_type(2)]), [invalid; 2]);
    let entries = vec![
        quota("user", "request_percentage", 5.0),
        quota("user=bob client-id", "producer_byte_rate", 1024.0),
    ];
    let entries = admin.call(1, &new!(AlterClientQuotasRequest, entries: entries)).entries;
    assert_eq!([entries[0].error_code, entries[1].error_code], [0, invalid]);
    for name in ["oauth:bob", "*", "ANONYMOUS"] {
        assert_eq!(set_password(admin, name), Some(Code::UnacceptableCredential));
    }
    let (list, table) = (fleet.json("user list"), fleet.run("user list"));
    assert_eq!(
        list["acls"],
        json!([{"user": "bob", "kind": "topic", "name": "*", "is_prefix": false, "operation": "all"}])
    );
    assert_eq!(
        list["quotas"],
        json!([{"user": {"name": "bob"}, "client_id": {"name": null}, "direction": "produce", "bytes_per_second": "1024"}])
    );
    assert!(
        table.contains("all on topic *") && table.contains("user bob with each client id"),
        "{table}"
    );

    fleet.run("cert issue --user bob");
    fleet.fails(8, "read app-0 --tls-cert certs/bob.crt", "only on the Kafka port");
    fleet.run("cert issue --user eve");
    fleet.run("user grant eve read --cluster");
    assert!(!fleet.run("user list --tls-cert certs/eve.crt").contains("bob"));
    admin.call(3, &deletion(None));
    assert_eq!(fleet.column("user list", "users", "name"), ["admin", "eve"]);
}

#[test]
fn no_idle_connection_late_request_or_failed_write_keeps_a_right() {
    let (fleet, address) = start();
    let admin = &mut connect(&fleet, &address);
    add_reader(admin, "bob");
    let mut idle = log_in(connect(&fleet, &address), "bob").unwrap();
    fleet.run("user delete bob --yes");
    add_reader(admin, "bob");
    assert!(!is_served(&mut idle));

    let mut late = connect(&fleet, &address);
    assert!(is_served(&mut late));
    fleet.signal("n1", Signal::STOP);
    let creations = vec![acl("late", Operation::Read, Kind::Topic, "app")];
    late.send(3, &new!(CreateAclsRequest, creations: creations));
    drop(late);
    fleet.signal("n1", Signal::CONT);
    fleet.run("cert issue --user bob");
    fleet.run("user grant bob read --topics app");
    assert!(!fleet.run("user list").contains("late"));

    // The node cannot store the catalog, as when that has outgrown its file on a full disk.
    let copy = fleet.dir("n1/catalog.copy");
    std::fs::remove_file(&copy).unwrap();
    std::fs::create_dir(&copy).unwrap();
    fleet.fails(6, "user delete bob --yes", "not confirmed by n1");
    fleet.fails(8, "read app-0 --tls-cert certs/bob.crt", "no grants");
}

#[test]
fn a_changed_password_stops_the_old_one_and_its_connections() {
    let (fleet, address) = start();
    let admin = &mut connect(&fleet, &address);
    let bob = || log_in(connect(&fleet, &address), "bob");
    let other =
        new!(AlterUserScramCredentialsRequest, upsertions: vec![password("bob").with_mechanism(2)]);
    add_reader(admin, "bob");
    let mut open = bob().unwrap();
    assert_eq!(admin.call(0, &other).results[0].error_code, 0);
    assert!(bob().is_none() && !is_served(&mut open));

    fleet.feed("user password bob", PASSWORD);
    let mut open = bob().unwrap();
    fleet.run("user grant bob read --cluster");
    assert!(is_served(&mut open));
    fleet.feed("user password bob", "another");
    assert!(!is_served(&mut open));
}

#[test]
fn alter_on_the_cluster_gains_no_grant_through_a_password() {
    let (fleet, address) = start();
    let admin = &mut connect(&fleet, &address);
    add_reader(admin, "tool");
    create(admin, &[acl("tool", Operation::Alter, Kind::Cluster, CLUSTER_NAME)]);
    let tool = &mut log_in(connect(&fleet, &address), "tool").unwrap();
    assert_eq!(set_password(tool, "admin"), Some(Code::ClusterAuthorizationFailed));
    add_reader(tool, "carol");
    let mut early = log_in(connect(&fleet, &address), "carol").unwrap();
    let grant = "user grant carol admin --cluster";
    assert!(!fleet.succeeds(grant));
    fleet.run("user password carol --remove");
    fleet.run(grant);
    assert!(!is_served(&mut early));
    await_log(&fleet, "n1", "lost a password that a delegate had set");
    fleet.fails(5, "user grant * read --cluster", "stands for all users");
    fleet.fails(5, "user grant ANONYMOUS read --cluster", "clients without a login");
    fleet.fails(5, "user password oauth:t --generate", "without a token");
    ringwood_testing::exits(&mut fleet.command("user password bob"), "secret \n", 2, "a space");
}

#[test]
fn a_restarted_node_admits_nobody_from_its_old_catalog() {
    let (mut fleet, address) = (secure_fleet(3, "--logs app-0", ""), unused_address());
    let add = |fleet: &Fleet, user| {
        fleet.run(&format!("cert issue --user {user}"));
        fleet.change(&format!("user grant {user} read --topics app"));
        fleet.feed(&format!("user password {user}"), PASSWORD);
    };
    add(&fleet, "old");
    fleet.running.remove("n3").unwrap().end();
    add(&fleet, "new");
    fleet.change("user delete old");
    // The clients arrive before the node can have caught up.
    let signal = |fleet: &Fleet, signal| ["n1", "n2"].map(|it| fleet.signal(it, signal));
    signal(&fleet, Signal::STOP);
    serve(&mut fleet, "n3", &format!("--tls-cert certs/n3.crt --kafka {address}"));
    let (fleet, address) = (&fleet, &address);
    std::thread::scope(|scope| {
        let clients = ["old", "new"].map(|user| {
            let read = format!(
                "read app-0 --timeout 5s --tls-cert certs/{user}.crt --endpoints {}",
                fleet.addresses["n3"]
            );
            [
                scope.spawn(move || log_in(connect(fleet, address), user).is_some()),
                scope.spawn(move || {
                    is_served(&mut Raw::connect_as(address, &fleet.dir("certs"), user))
                }),
                scope.spawn(move || {
                    if user == "old" {
                        // The node refuses the connection or the read, depending on when it catches up.
                        fleet.fails(8, &read, "not authorised");
                        return false;
                    }
                    let mut code = None;
                    eventually("the command is served or denied", || {
                        code = feed(&mut fleet.command(&read), b"").status.code();
                        matches!(code, Some(0 | 8))
                    });
                    code == Some(0)
                }),
            ]
        });
        std::thread::sleep(std::time::Duration::from_millis(500));
        signal(fleet, Signal::CONT);
        assert_eq!(clients.map(|all| all.map(|it| it.join().unwrap())), [[false; 3], [true; 3]]);
    });
}

#[test]
fn the_audit_trail_says_who_did_what_from_where_and_counts_what_it_drops() {
    let http = unused_address();
    let (fleet, address) = start_with(&format!("--http {http}"));
    let admin = &mut connect(&fleet, &address);
    add_reader(admin, "bob");
    admin.create("hidden", 1, 1, &[]);
    let bulk = (0..=400).map(|it| acl("bulk", Operation::Read, Kind::Topic, &format!("b{it}")));
    create(admin, &Vec::from_iter(bulk));
    let configs = [("retention.ms", "7000"), ("max.message.bytes", "900")]
        .map(|(name, value)| new!(AlterableConfig, name: text(name), value: Some(text(value))));
    let resource = new!(AlterConfigsResource, resource_type: 2, resource_name: text("hidden"), configs: configs.into());
    admin.call(1, &new!(IncrementalAlterConfigsRequest, resources: vec![resource]));
    for user in ["admin", "a-secret-as-name"] {
        assert!(log_in(connect(&fleet, &address), user).is_none());
    }
    let mut bob = log_in(connect(&fleet, &address), "bob").unwrap();
    bob.call(9, &new!(MetadataRequest, topics: None));
    fleet.run("cert issue --user eve");
    let as_eve = |args| assert!(!fleet.succeeds(&format!("{args} --tls-cert certs/eve.crt")));
    as_eve("log list");
    fleet.run("user grant eve read --cluster");
    fleet.feed("user password eve", PASSWORD);
    as_eve("read app-0");
    as_eve("log create x");
    let web = &mut Raw::connect_as(&http, &fleet.dir("certs"), "eve");
    get(web, "/api/records?log=app-0");
    get(&mut Raw::connect(&http), "/metrics");
    fleet.run("append app-0 --count 2");
    fleet.run("log trim app-0 --before 1 --yes");
    let partitions = vec![new!(DeleteRecordsPartition, offset: 2)];
    let topics = vec![new!(DeleteRecordsTopic, name: text("app"), partitions: partitions)];
    admin.call(2, &new!(DeleteRecordsRequest, topics: topics));
    fleet.run("consumer seek readers --topic app --to end --yes");
    let deletion = new!(DeleteGroupsRequest, groups_names: vec![text("readers")]);
    eventually("the group is deleted", || admin.call(2, &deletion).results[0].error_code == 0);
    let events = || {
        let log = log_of(&fleet, "n1");
        let lines = log.lines().flat_map(serde_json::from_str::<Value>);
        Vec::from_iter(lines.filter(|it| it["message"] == "audit"))
    };
    let await_event = |event: &str, port: &str, user: Option<&str>, what: &str| {
        eventually(&format!("{event} on {port}: {what}"), || {
            events().iter().any(|it| {
                it["event"] == event
                    && it["port"] == port
                    && it["user"].as_str() == user
                    && it["from"].as_str().unwrap().starts_with("127.")
                    && it["what"].as_str().unwrap().contains(what)
            })
        });
    };
    await_event("login", "kafka", Some("admin"), "certificate");
    await_event("login", "kafka", Some("bob"), "plain");
    await_event("failed_login", "kafka", Some("admin"), "wrong");
    await_event("failed_login", "kafka", None, "wrong");
    await_event("change", "kafka", Some("admin"), "password of bob");
    await_event("change", "kafka", Some("admin"), "bob: read on topic app");
    for what in ["hidden", "topic b400", r#""retain_seconds":7"#, "max.message.bytes=900"] {
        await_event("change", "kafka", Some("admin"), what);
    }
    await_event("failed_login", "native", Some("eve"), "no grants");
    await_event("login", "native", Some("eve"), "certificate");
    await_event("change", "native", Some("admin"), "grant eve read");
    await_event("denial", "native", Some("eve"), "'read' on log app-0");
    await_event("denial", "native", Some("eve"), "'admin' on log x");
    await_event("denial", "http", Some("eve"), "/api/records?log=app-0");
    await_event("failed_login", "http", None, "/metrics");
    await_event("change", "native", Some("admin"), "trim app-0 before 1");
    await_event("change", "kafka", Some("admin"), "trim app-0 before 2");
    await_event("change", "kafka", Some("admin"), "delete group readers");

    for _ in 0..500 {
        bob.produce("a\n\"b", 0, record("x"));
    }
    await_event("denial", "kafka", Some("bob"), "write on topic a\n\"b");
    // The filtered list of topics was no denial.
    eventually("each denial is logged or counted", || {
        let denials =
            events().into_iter().filter(|it| it["event"] == "denial" && it["user"] != "eve");
        denials.map(|it| it["dropped"].as_u64().unwrap_or(1)).sum::<u64>() == 500
    });
    let log = log_of(&fleet, "n1");
    assert!(log.contains("dropped") && !log.contains(PASSWORD) && !log.contains("a-secret"));
}

#[test]
#[ignore = "`.ci/soak kafka` runs it"]
fn the_acls_and_configs_tools_of_kafka_work() {
    let Some(jars) = built("jars") else { return };
    let (fleet, address) = start();
    fleet.feed("user password admin", PASSWORD);
    let run = |user: &str, args: &str| {
        let settings = format!(
            "security.protocol=SASL_SSL
             ssl.truststore.type=PEM
             ssl.truststore.location=certs/ca.crt
             sasl.mechanism=SCRAM-SHA-512
             sasl.jaas.config=org.apache.kafka.common.security.scram.ScramLoginModule required username={user} password={PASSWORD};"
        );
        std::fs::write(fleet.dir("client"), settings).unwrap();
        let args = format!("{args} --bootstrap-server {address} --command-config client");
        succeed(java(&jars, &args).current_dir(fleet.dir("")), "")
    };
    let acls = |user, args: &str| run(user, &format!("org.apache.kafka.tools.AclCommand {args}"));
    let configs = |args: &str| {
        run("admin", &format!("org.apache.kafka.tools.ConfigCommand --user bob {args}"))
    };
    configs(&format!("--alter --add-config SCRAM-SHA-512=[password={PASSWORD}]"));
    configs("--alter --add-config producer_byte_rate=1024");
    let shown = configs("--describe");
    assert!(
        shown.contains("producer_byte_rate=1024")
            && shown.contains("SCRAM-SHA-512=iterations=4096"),
        "{shown}"
    );
    let rule = "--allow-principal User:bob --operation Describe --topic app --cluster --force";
    acls("admin", &format!("--add {rule}"));
    assert_eq!(
        acls("bob", "--list").matches("principal=User:bob, host=*, operation=DESCRIBE").count(),
        2
    );
    acls("admin", &format!("--remove {rule}"));
    configs("--alter --delete-config producer_byte_rate");
    configs("--alter --delete-config SCRAM-SHA-512");
    assert!(!fleet.run("user list").contains("bob"));
}
