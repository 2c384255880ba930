//! The HTTP listener of a cluster with TLS, tested with curl.

use std::io::BufRead;
use std::process::Command;

use ringwood_testing::http::get;
use ringwood_testing::{Dev, eventually, succeed, tempdir};
use serde_json::{Value, json};

use super::pages::browser;
use super::tool;

#[test]
fn a_secure_node_requires_a_certificate_and_a_grant_except_for_probes() {
    let Some(curl) = tool("curl") else { return };
    let dir = tempdir();
    let mut dev = Dev::start(dir.path(), &["--nodes", "1", "--secure"]);
    let mut lines = (&mut dev.stdout).lines().map(Result::unwrap);
    let url = lines.find_map(|it| Some(it.strip_prefix("  console at https://")?.to_owned()));
    let address = &url.unwrap().replace('/', "");
    let certs = dir.path().join("certs");
    let admin = |args: &str, stdin: &str| {
        let mut command = dev.command(args);
        command.env("RINGWOOD_TLS_CERT", certs.join("admin.crt"));
        succeed(command.current_dir(dir.path()), stdin)
    };
    // Status 0 means that the handshake failed.
    let https = |user: Option<&str>, path: &str| {
        let mut command = Command::new(&curl);
        command.current_dir(&certs).args([
            "-s",
            "--noproxy",
            "*",
            "--cacert",
            "ca.crt",
            "-w",
            "%{http_code}",
        ]);
        if let Some(user) = user {
            command.args(["--cert", &format!("{user}.crt"), "--key", &format!("{user}.key")]);
        }
        let output = command.arg(format!("https://{address}{path}")).output().unwrap();
        let mut text = String::from_utf8(output.stdout).unwrap();
        (text.split_off(text.len() - 3).parse::<u16>().unwrap(), text)
    };

    for path in ["/livez", "/readyz"] {
        eventually("probes pass", || get(address, path).0 == 200 && https(None, path).0 == 200);
    }
    admin("cert issue --user viewer", "");
    admin("cert init --dir other", "");
    for path in ["/", "/metrics", "/api/cluster", "/api/records?log=log-0"] {
        let (status, text) = get(address, path);
        assert!(status == 401 && text.contains("requires TLS"), "{path}: {text}");
        assert_eq!(https(None, path).0, 401);
        assert_eq!(https(Some("viewer"), path).0, 403);
        assert_eq!(https(Some("../other/admin"), path).0, 0);
        eventually("the administrator is served", || https(Some("admin"), path).0 == 200);
    }

    admin("log create __kafka_groups", "");
    for group in ["billing", "secret"] {
        let committed = json!({ "log": 1, "offset": 0, "metadata": "" });
        let record = json!({ "offsets": [group, [[["log", 0], committed]]] });
        admin("append __kafka_groups", &record.to_string());
    }
    admin("user grant viewer read --groups bill*", "");
    let has_lag = |user, group: &str| {
        https(Some(user), "/metrics").1.contains(&format!("{{group=\"{group}\"}}"))
    };
    eventually("the lag shows", || has_lag("admin", "secret") && has_lag("viewer", "billing"));
    assert!(!has_lag("viewer", "secret"));
    let names_topic = |user| https(Some(user), "/metrics").1.contains("topic=\"log\"");
    assert!(names_topic("admin") && !names_topic("viewer"));
    admin("cert issue --user scraper", "");
    admin("user grant scraper describe --groups * --topics log", "");
    assert!(has_lag("scraper", "secret") && names_topic("scraper"));
    assert_eq!(https(Some("scraper"), "/api/records?log=log-0").0, 403);
    let page = |user| serde_json::from_str::<Value>(&https(Some(user), "/api/cluster").1).unwrap();
    assert!(page("admin")["operations"][0]["summary"].is_string());
    assert!(page("viewer")["operations"] == json!([]) && page("viewer")["logs"]["total"] != 0);

    // The detail pages apply the grants as the node's own port and the Kafka port do.
    admin("append log-0", "for readers");
    admin("log create prices --compact", "");
    for lease in ["jobs/a", "other"] {
        admin(&format!("lease acquire {lease} --holder h --ttl 1h"), "");
    }
    let status = |path: &str| https(Some("viewer"), &format!("/api/{path}")).0;
    let total = |user, path: &str, pointer: &str| {
        let reply = serde_json::from_str::<Value>(&https(Some(user), &format!("/api/{path}")).1);
        reply.ok()?.pointer(&format!("{pointer}/total"))?.as_u64()
    };
    let totals = |user| {
        let lists = ["topics", "groups", "leases"].map(|path| total(user, path, ""));
        (lists, total(user, "group?name=billing", "/partitions"))
    };
    let expect = |user, lists: [u64; 3], partitions| {
        eventually("the lists follow the grants", || {
            totals(user) == (lists.map(Some), Some(partitions))
        });
    };
    expect("admin", [1, 2, 2], 1);
    expect("viewer", [0, 1, 0], 0);
    assert!(https(Some("viewer"), "/api/groups?search=log").1.contains(r#""matching":0"#));
    assert_eq!(status("log?name=log-0"), 200);
    for path in [
        "records?log=log-0",
        "records?log=missing",
        "topic?name=log",
        "group?name=secret",
        "group?name=missing",
    ] {
        assert_eq!(status(path), 403, "{path}");
    }
    admin("user grant viewer append --logs log* --leases jobs/*", "");
    expect("viewer", [1, 1, 1], 0);
    assert_eq!([status("topic?name=log"), status("records?log=log-0")], [200, 403]);
    admin("user grant viewer read --logs log-0", "");
    eventually("one partition is readable", || status("records?log=log-0") == 200);
    expect("viewer", [1, 1, 1], 0);
    if let Some(browser) = browser("secure.js") {
        let mut command = browser(&format!("https://{address}"));
        succeed(command.arg(&certs).env("NODE_EXTRA_CA_CERTS", certs.join("ca.crt")), "");
    }
    admin("user grant viewer read --logs *", "");
    expect("viewer", [1, 1, 1], 1);
    for (log, expected) in [("prices", 200), ("prices@kept", 404), ("__kafka_groups", 403)] {
        assert_eq!(status(&format!("records?log={log}")), expected, "{log}");
    }

    admin("user delete viewer --yes", "");
    eventually("the user is refused", || https(Some("viewer"), "/metrics").0 == 403);
}
