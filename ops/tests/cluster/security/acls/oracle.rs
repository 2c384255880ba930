//! Compares verdicts, listings and errors with those of Apache Kafka's `StandardAuthorizer`.
//!
//! `tests/kafka/acls.txt` holds Kafka's results for the first sets of ACLs, one column for each set. The live
//! comparison goes on with more, and updates the file under `RINGWOOD_REWRITE=1`.

use std::collections::BTreeSet;
use std::fmt::Debug;

use fastrand::Rng;
use kafka_protocol::messages::alter_user_scram_credentials_request::ScramCredentialDeletion;
use kafka_protocol::messages::create_acls_request::AclCreation;
use kafka_protocol::messages::describe_client_quotas_request::ComponentData;
use kafka_protocol::messages::describe_user_scram_credentials_request::UserName;
use kafka_protocol::messages::*;
use kafka_protocol::protocol::Request;
use ringwood_core::catalog::access::acl::CLUSTER_NAME;
use ringwood_testing::kafka::{Raw, text};
use ringwood_testing::{eventually, tempdir, unused_address};

use super::probes::{Prober, Results, commit, init, values};
use super::{
    ANY, Kind, LITERAL, Operation, PASSWORD, PREFIXED, acl, create, deletion, log_in, new,
    password, quota,
};
use crate::kafka::clients::{built, source};
use crate::kafka::oracle::{is_rewriting, start_apache_kafka_with};
use crate::security::secure_fleet;

const RECORDED_SET_COUNT: usize = 26;
const LIVE_SET_COUNT: usize = 150;

pub(super) fn all_acls() -> DescribeAclsRequest {
    DescribeAclsRequest::default()
        .with_resource_type_filter(ANY)
        .with_resource_name_filter(None)
        .with_pattern_type_filter(ANY)
        .with_principal_filter(None)
        .with_host_filter(None)
        .with_operation(ANY)
        .with_permission_type(ANY)
}

fn listed(admin: &mut Raw, filter: &DescribeAclsRequest) -> BTreeSet<String> {
    let resources = admin.call(3, filter).resources;
    let acls = resources.iter().flat_map(|resource| {
        resource.acls.iter().map(|it| {
            let acl = AclCreation::default()
                .with_resource_type(resource.resource_type)
                .with_resource_name(resource.resource_name.clone())
                .with_resource_pattern_type(resource.pattern_type)
                .with_principal(it.principal.clone())
                .with_host(it.host.clone())
                .with_operation(it.operation)
                .with_permission_type(it.permission_type);
            format!("{acl:?}")
        })
    });
    acls.collect()
}

/// The first sets have one operation each: on the cluster, and then on all names. The rest are random.
fn draw(number: usize, rng: &mut Rng) -> Vec<AclCreation> {
    let count = Operation::LIST.len();
    let operation = Operation::LIST[number % count];
    let random = |_| {
        let (kind, operation) =
            (rng.choice(Kind::LIST).unwrap(), rng.choice(Operation::LIST).unwrap());
        let name = match kind {
            Kind::Cluster => CLUSTER_NAME,
            _ => rng.choice(["app", "app", "ap", "app-", "app-0", "app-new", "_", "*"]).unwrap(),
        };
        let user = rng.choice(["bob", "bob", "*", "eve"]).unwrap();
        acl(user, operation, kind, name).with_resource_pattern_type(rng.i8(LITERAL..=PREFIXED))
    };
    match number / count {
        0 => vec![acl("bob", operation, Kind::Cluster, CLUSTER_NAME)],
        1 => [Kind::Topic, Kind::Group, Kind::TransactionalId]
            .map(|it| acl("bob", operation, it, "*"))
            .into(),
        // Without any ACL, bob could not log in to Ringwood.
        _ => (0..number % 50)
            .map(random)
            .chain([acl("bob", operation, Kind::Group, "none")])
            .collect(),
    }
}

fn draw_filter(rng: &mut Rng) -> DescribeAclsRequest {
    let mut any_or = |values: [&str; 2]| rng.choice(values).filter(|_| rng.bool()).map(text);
    all_acls()
        .with_resource_name_filter(any_or(["app", "*"]))
        .with_principal_filter(any_or(["User:bob", "User:*"]))
        .with_host_filter(any_or(["*", "127.0.0.1"]))
        .with_resource_type_filter(rng.i8(-2..6).max(ANY))
        .with_pattern_type_filter(rng.i8(ANY..=PREFIXED))
        .with_operation(rng.i8(-9..9).max(ANY))
        .with_permission_type(rng.i8(-2..4).max(ANY))
}

/// Sends each request, and notes its error codes.
fn note_codes<R: Request<Response: Debug>>(
    admin: &mut Raw,
    results: &mut Results,
    requests: impl IntoIterator<Item = R>,
) {
    let name = format!("{:?} errors", ApiKey::try_from(R::KEY).unwrap());
    results.entry(name).or_default().extend(requests.into_iter().map(|request| {
        let reply = format!("{:?}", admin.call(R::VERSIONS.max, &request));
        Vec::from_iter(values(&reply, "error_code")).join(",")
    }));
}

fn try_acls_and_passwords(admin: &mut Raw, results: &mut Results) {
    let good = || acl("u", Operation::Read, Kind::Topic, "t");
    let acls = [
        good(),
        good(),
        good().with_resource_name(text("")),
        good().with_resource_type(Kind::Cluster as i8),
        good().with_principal(text("u")),
    ];
    note_codes(admin, results, acls.map(|it| new!(CreateAclsRequest, creations: vec![it])));

    let (set, other) = (|| password("u"), || password("u").with_mechanism(2));
    let remove =
        |user, mechanism| new!(ScramCredentialDeletion, name: text(user), mechanism: mechanism);
    let upsertions = [
        vec![set()],
        vec![password("")],
        vec![set().with_iterations(4095)],
        vec![set().with_iterations(16_385)],
        vec![set().with_mechanism(0)],
        vec![set(), set()],
        vec![set(), other()],
    ];
    note_codes(
        admin,
        results,
        upsertions.map(|it| new!(AlterUserScramCredentialsRequest, upsertions: it)),
    );
    let deletions = [
        (remove("none", 1), None),
        (remove("", 1), None),
        (remove("u", 2), None),
        (remove("u", 3), None),
        (remove("u", 1), Some(other())),
        (remove("u", 1), None),
    ];
    note_codes(admin, results, deletions.map(|(it, set)| new!(AlterUserScramCredentialsRequest, deletions: vec![it], upsertions: Vec::from_iter(set))));
    let users = [1, 2].map(|count| vec![new!(UserName, name: text("none")); count]);
    note_codes(
        admin,
        results,
        users.map(|it| new!(DescribeUserScramCredentialsRequest, users: Some(it))),
    );
}

fn try_quotas(admin: &mut Raw, results: &mut Results) {
    let rate = |entity, value| quota(entity, "consumer_byte_rate", value);
    let good = [
        "user=u",
        "user",
        "client-id=c",
        "client-id",
        "user=u client-id=c",
        "user=u client-id",
        "user client-id=c",
        "user client-id",
    ];
    let bad = ["", "user=", "client-id=", "group=g", "ip", "user=u ip"];
    let mut entries = Vec::from_iter(good.iter().chain(&bad).map(|it| vec![rate(it, 1e9)]));
    entries.extend([0.0, -1.0, 1.5, 1e19].map(|it| vec![rate("user=u", it)]));
    let mut repeated = rate("user=u", 1e9);
    repeated.ops.extend(repeated.ops.clone());
    entries.extend([
        vec![quota("user=u", "unknown", 1.0)],
        vec![repeated],
        vec![rate("user=u", 1e9); 2],
    ]);
    note_codes(
        admin,
        results,
        entries.into_iter().map(|it| new!(AlterClientQuotasRequest, entries: it)),
    );

    let mut count = |request: &DescribeClientQuotasRequest| {
        admin.call(1, request).entries.map_or(0, |it| it.len())
    };
    eventually("the quotas are listed", || count(&<_>::default()) >= good.len());
    let part = |kind, matching, name: Option<&str>| new!(ComponentData, entity_type: text(kind), match_type: matching, _match: name.map(text));
    let (user, client) = (|| part("user", 0, Some("u")), || part("client-id", 2, None));
    let singles = [
        user(),
        client(),
        part("user", 1, None),
        part("ip", 2, None),
        part("group", 2, None),
        part("", 2, None),
        part("user", 0, None),
        part("user", 1, Some("u")),
        part("user", 3, None),
    ];
    let others =
        [vec![], vec![user(), client()], vec![user(), user()], vec![user(), part("ip", 2, None)]];
    let filters =
        Vec::from_iter(singles.into_iter().map(|it| vec![it]).chain(others).flat_map(|it| {
            [false, true].map(
                |strict| new!(DescribeClientQuotasRequest, components: it.clone(), strict: strict),
            )
        }));
    results.insert(
        "DescribeClientQuotas matches".into(),
        filters.iter().map(|it| count(it).to_string()).collect(),
    );
    note_codes(admin, results, filters);
}

fn run(set_count: usize, connect: impl Fn(&str) -> Raw) -> Results {
    let (admin, mut results, rng) = (&mut connect("admin"), Results::new(), &mut Rng::with_seed(1));
    admin.create("app", 1, 1, &[]);
    for kind in [0, 1] {
        let find = new!(FindCoordinatorRequest, key: text("app"), key_type: kind);
        eventually("there is a coordinator", || admin.call(3, &find).error_code == 0);
    }
    eventually("the id exists", || admin.call(4, &init()).error_code == 0);
    try_acls_and_passwords(admin, &mut results);
    try_quotas(admin, &mut results);
    for number in 0..set_count {
        eventually("the group exists", || {
            admin.call(8, &commit()).topics[0].partitions[0].error_code == 0
        });
        admin.call(3, &deletion(None));
        let acls = draw(number, rng);
        assert_eq!(create(admin, &acls), vec![0; acls.len()]);
        let written = BTreeSet::from_iter(acls.iter().map(|it| format!("{it:?}")));
        eventually("the ACLs read back", || listed(admin, &all_acls()) == written);
        for filter in 0..8 {
            let count = listed(admin, &draw_filter(rng)).len();
            results
                .entry(format!("DescribeAcls matches {filter}"))
                .or_default()
                .push(count.to_string());
        }
        Prober { user: connect("bob"), admin, results: &mut results }.ask_all();
    }
    results
}

fn assert_ringwood_gives(set_count: usize, expected: &Results) {
    let address = unused_address();
    let fleet = secure_fleet(1, "--logs a", &format!("--kafka {address}"));
    fleet.run("cert issue --user bob");
    let connect = |user: &str| Raw::connect_as(&address, &fleet.dir("certs"), user);
    let actual = run(set_count, connect);
    assert!(actual.keys().eq(expected.keys()));
    let wrong = actual.iter().filter_map(|(name, ours)| {
        let at = (0..ours.len()).find(|at| ours[*at] != expected[name][*at])?;
        Some(format!("{name}, column {at}: {}, but {} in Kafka\n", ours[at], expected[name][at]))
    });
    let wrong = String::from_iter(wrong);
    assert!(wrong.is_empty(), "{wrong}");

    // These come before the login, or are always refused.
    let exempt = ["ApiVersions", "Sasl", "DelegationToken", "ShareGroup", "StreamsGroup"];
    let apis = connect("admin").call(3, &new!(ApiVersionsRequest)).api_keys;
    for key in apis.iter().flat_map(|it| ApiKey::try_from(it.api_key)) {
        let name = format!("{key:?}");
        let is_probed = actual.keys().any(|it| it.split(' ').next() == Some(&name));
        assert!(is_probed || exempt.iter().any(|it| name.contains(it)), "{name} has no probe");
    }
}

#[test]
fn every_verdict_is_the_recorded_one_of_kafka() {
    let transcript = std::fs::read_to_string(source("acls.txt")).unwrap();
    let lines = transcript.lines().map(|line| {
        let (name, results) = line.split_once(": ").unwrap();
        (name.into(), results.split(' ').map(String::from).collect())
    });
    assert_ringwood_gives(RECORDED_SET_COUNT, &lines.collect());
}

#[test]
#[ignore = "`.ci/soak kafka` runs it"]
fn every_verdict_is_that_of_a_running_kafka() {
    let Some(jars) = built("jars") else { return };
    // The controller's listener has no login.
    let settings = format!(
        "authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer
         super.users=User:admin;User:ANONYMOUS
         listener.security.protocol.map=PLAINTEXT:SASL_PLAINTEXT,CONTROLLER:PLAINTEXT
         inter.broker.listener.name=PLAINTEXT
         sasl.enabled.mechanisms=PLAIN
         sasl.mechanism.inter.broker.protocol=PLAIN
         listener.name.plaintext.plain.sasl.jaas.config=org.apache.kafka.common.security.plain.PlainLoginModule required \
         username=admin password={PASSWORD} user_admin={PASSWORD} user_bob={PASSWORD};"
    );
    let dir = tempdir();
    let (kafka, address) = start_apache_kafka_with(&jars, dir.path(), &settings);
    let expected = run(LIVE_SET_COUNT, |user| log_in(Raw::connect(&address), user).unwrap());
    drop(kafka);
    if is_rewriting() {
        let lines = expected.iter().map(|(name, all)| {
            format!("{name}: {}\n", all[..all.len().min(RECORDED_SET_COUNT)].join(" "))
        });
        std::fs::write(source("acls.txt"), String::from_iter(lines)).unwrap();
    }
    assert_ringwood_gives(LIVE_SET_COUNT, &expected);
}
