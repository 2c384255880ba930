//! A real Prometheus reads the metrics, the alert rules and the dashboard's queries.

use std::net::TcpStream;
use std::process::{Command, Stdio};

use ringwood_testing::http::{get, get_json, scrape, send};
use ringwood_testing::{Served, eventually, succeed, tempdir, unused_address};
use serde_json::{Value, json};

use super::{Cluster, source, tool};

/// A Kafka client may choose any group name.
const GROUP: &str = "<b>\"bill\\ing\"\n} 1";

#[test]
fn promtool_accepts_the_alert_rules_and_each_fires_in_its_test() {
    let Some(promtool) = tool("promtool") else {
        return;
    };
    for args in ["check rules --lint-fatal alerts.yml", "test rules alerts.test.yml"] {
        succeed(
            Command::new(&promtool).args(args.split(' ')).current_dir(source("monitoring")),
            "",
        );
    }
    let read = |name| std::fs::read_to_string(source(name)).unwrap();
    let tests = read("monitoring/alerts.test.yml");
    for name in read("monitoring/alerts.yml").lines().filter_map(|it| it.split("- alert: ").nth(1))
    {
        assert!(tests.contains(&format!("alertname: {name}\n")), "{name} has no test");
    }
}

#[test]
fn prometheus_scrapes_the_nodes_and_every_dashboard_query_has_data() {
    let (Some(prometheus), Some(promtool)) = (tool("prometheus"), tool("promtool")) else {
        return;
    };
    let mut cluster = Cluster::start(3, "orders-0");
    // A group that has read 40 of 100 records, as the Kafka listener would store it.
    cluster.fleet.run("append orders-0 --count 100");
    // It has lost all records of a second topic.
    cluster.fleet.run("log create trimmed-0");
    cluster.fleet.run("append trimmed-0 --count 10");
    cluster.fleet.run("log trim trimmed-0 --before 10 --yes");
    cluster.fleet.run("log create __kafka_groups");
    let committed = json!({ "log": 1, "offset": 40, "metadata": "" });
    let behind = json!({ "log": 2, "offset": 0, "metadata": "" });
    let offsets = json!([[["orders", 0], committed], [["trimmed", 0], behind]]);
    let record = json!({ "offsets": [GROUP, offsets] });
    cluster.fleet.feed("append __kafka_groups", &record.to_string());

    cluster.fleet.run("log create prices --compact");
    cluster.fleet.run("backup create backups");
    cluster.fleet.kill("n3");
    let flags = format!("--http {} --kafka {}", cluster.http[2], unused_address());
    cluster.fleet.serve("n3", &flags);

    let (dir, address) = (tempdir(), unused_address());
    let config = json!({
        "global": { "scrape_interval": "1s" },
        "rule_files": [source("monitoring/alerts.yml")],
        "scrape_configs": [{ "job_name": "ringwood", "static_configs": [{ "targets": cluster.http }] }],
    });
    std::fs::write(dir.path().join("prometheus.yml"), config.to_string()).unwrap();
    let mut command = Command::new(prometheus);
    command.args(["--config.file=prometheus.yml", "--storage.tsdb.path=data", "--log.level=error"]);
    command.arg(format!("--web.listen-address={address}")).current_dir(dir.path());
    let _server = Served(command.stdout(Stdio::null()).spawn().unwrap());
    eventually("Prometheus listens", || TcpStream::connect(&address).is_ok());
    let query = |expression: &str| {
        let escaped: String = expression.bytes().map(|byte| format!("%{byte:02x}")).collect();
        get_json(&address, &format!("/api/v1/query?query={escaped}"))["data"]["result"][0].clone()
    };
    eventually("all nodes are scraped", || query("sum(up)")["value"][1] == "3");
    for series in [
        "lag_records",
        "topic_lag_records{topic='orders'}",
        "partition_lag_records{topic='orders',partition='0'}",
    ] {
        eventually("one node reports the lag", || {
            let lag = query(&format!("sum by (group) (ringwood_consumer_{series})"));
            lag["metric"]["group"] == GROUP && lag["value"][1] == "60"
        });
    }

    let dashboard = std::fs::read_to_string(source("monitoring/dashboard.json")).unwrap();
    let dashboard: Value = serde_json::from_str(&dashboard).unwrap();
    let panels = dashboard["panels"].as_array().unwrap();
    for target in panels.iter().flat_map(|panel| panel["targets"].as_array().unwrap()) {
        let expression = target["expr"].as_str().unwrap().replace("$__rate_interval", "1m");
        let expression = expression.replace("$job", "ringwood").replace("$instance", ".*");
        eventually(&expression, || query(&expression).is_object());
    }
    let rules = std::fs::read_to_string(source("monitoring/alerts.yml")).unwrap();
    let args = rules.split(|it: char| !it.is_ascii_alphanumeric() && it != '_');
    // Only nodes with TLS have the certificate metrics, and only a log at risk has its series.
    let is_rare = |it: &str| it.contains("_certificate_") || it == "ringwood_log_rack_risk";
    for name in args.filter(|it| it.starts_with("ringwood_") && !is_rare(it)) {
        eventually(name, || query(name).is_object());
    }

    let manual = std::fs::read_to_string(source("../docs/operate/monitoring.md")).unwrap();
    for address in &cluster.http {
        let text = get(address, "/metrics").1;
        succeed(Command::new(&promtool).args(["check", "metrics"]), &text);
        for name in
            text.lines().filter_map(|it| it.strip_prefix("# TYPE ringwood_")?.split(' ').next())
        {
            assert!(manual.contains(&format!("`{name}")), "{name} is not documented");
        }
    }
    assert_eq!(
        send(&cluster.http[0], "GET /metrics", "host: metrics.example.com:80\r\n", "").0,
        200
    );
    assert!(scrape(&cluster.http[0]).len() <= 500);
}
