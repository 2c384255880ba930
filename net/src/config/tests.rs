use super::*;

pub(super) fn layout() -> Layout {
    let voter = |number: u16| VoterAddress {
        name: format!("node-{number}"),
        address: format!("127.0.0.1:{}", 7400 + number),
    };
    Layout {
        cluster: "harbour".into(),
        node: "node-2".into(),
        voters: (1..=3).map(voter).collect(),
        logs: vec!["log-0".into(), "log-1".into()],
    }
}

#[test]
fn an_identity_round_trips() {
    let dir = tempfile::tempdir().expect("a directory");
    let home = dir.path().join("node-2");
    init(&home, &layout()).expect("a new directory");
    let identity = Identity::read(&home).expect("just written");
    assert_eq!(identity.node_name, "node-2");
    assert_eq!(identity.address(), "127.0.0.1:7402");
    assert_eq!(identity.logs[1].group, GroupId(2));
    assert!(matches!(init(&home, &layout()), Err(ConfigError::NotEmpty { .. })));
}

#[test]
fn a_failed_init_leaves_no_identity() {
    let dir = tempfile::tempdir().expect("a directory");
    // Nothing can be renamed over a directory that holds something.
    let held = dir.path().join(IDENTITY_FILE).join("held");
    fs::create_dir_all(&held).expect("a new directory");
    let other = tempfile::tempdir().expect("a directory");
    init(other.path(), &layout()).expect("it is empty");
    let catalog = Founding::read(other.path()).expect("it is initialized").initial_catalog();
    write_new(dir.path(), "the second one fails", &catalog).expect_err("its name is taken");
    fs::remove_dir_all(dir.path().join(IDENTITY_FILE)).expect("it is there");
    let left: Vec<_> = fs::read_dir(dir.path()).expect("it is there").collect();
    assert!(left.is_empty(), "{left:?}");
    init(dir.path(), &layout()).expect("it is empty again");
}

#[test]
fn nodes_agree_on_the_cluster_whatever_the_order_of_voters() {
    let mut other = layout();
    other.node = "node-1".into();
    other.voters.reverse();
    assert_eq!(layout().cluster_id(), other.cluster_id());
    other.cluster = "harbor".into();
    assert_ne!(layout().cluster_id(), other.cluster_id());
    assert_ne!(layout().node_id("node-1"), layout().node_id("node-2"));
}

#[test]
fn an_edited_name_is_rejected_and_an_edited_address_is_accepted() {
    let dir = tempfile::tempdir().expect("a directory");
    let home = dir.path().join("n");
    init(&home, &layout()).expect("a new directory");
    let path = home.join(IDENTITY_FILE);
    let text = fs::read_to_string(&path).expect("it is there");
    fs::write(&path, text.replace("127.0.0.1:7401", "10.0.0.1:9000")).expect("writable");
    let identity = Identity::read(&home).expect("addresses may change");
    assert!(identity.voters.iter().any(|voter| voter.address == "10.0.0.1:9000"));
    fs::remove_file(home.join(IDENTITY_COPY_FILE)).expect("it is there");
    fs::write(&path, text.replace("harbour", "seaport")).expect("writable");
    assert!(matches!(Identity::read(&home), Err(ConfigError::Damaged { .. })));
    fs::write(&path, "format = 1").expect("writable");
    assert!(matches!(Identity::read(&home), Err(ConfigError::Damaged { .. })));
    fs::remove_file(&path).expect("it is there");
    assert!(matches!(Identity::read(&home), Err(ConfigError::NotInitialised { .. })));
}

#[test]
fn init_refuses_what_the_command_line_refuses() {
    let dir = tempfile::tempdir().unwrap();
    let bad = |shard_count, change: fn(&mut Layout)| {
        let mut layout = layout();
        change(&mut layout);
        init_sharded(dir.path(), &layout, shard_count).unwrap_err().to_string()
    };
    assert_eq!(bad(0, |_| {}), "0 shards: there must be 1 to 64");
    assert_eq!(bad(65, |_| {}), "65 shards: there must be 1 to 64");
    assert!(bad(1, |it| it.logs[0] = "..".into()).contains("is not a valid name"));
    assert!(bad(1, |it| it.voters[0].address = "::1:7401".into()).contains("HOST:PORT"));
    assert!(bad(1, |it| it.voters[0].address = ":7401".into()).contains("HOST:PORT"));
    assert!(bad(1, |it| it.voters[0].address = "127.0.0.1:7402".into()).contains("twice"));
    assert!(is_unused(dir.path()).unwrap());
}

#[test]
fn a_newer_format_is_not_reported_as_damage() {
    let text = b"format = 99\nnew_key = 1".to_vec();
    let error = Identity::check(Path::new("node.toml"), text).unwrap_err();
    assert_eq!(
        error.to_string(),
        "node.toml: format 99 was written by a newer release; upgrade this program"
    );
}

#[test]
fn each_bad_layout_is_named() {
    let bad = |change: fn(&mut Layout)| {
        let mut layout = layout();
        change(&mut layout);
        layout.check().expect_err("a bad layout").to_string()
    };
    assert!(bad(|layout| layout.cluster.clear()).contains("is not a valid name"));
    assert!(bad(|layout| layout.node = "node-9".into()).contains("not among the voters"));
    assert!(bad(|layout| layout.voters[0].address = "host".into()).contains("HOST:PORT"));
    assert!(bad(|layout| layout.logs.clear()).contains("there must be"));
    assert!(bad(|layout| layout.logs[0] = "log-1".into()).contains("listed twice"));
    assert!(bad(|layout| layout.logs[0] = "a/b".into()).contains("is not a valid name"));
}
