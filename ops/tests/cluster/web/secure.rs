//! The HTTP listener of a cluster with TLS, tested with curl.

use std::io::BufRead;
use std::process::Command;

use serde_json::{Value, json};

use super::{get, tool};
use crate::nodes::{CURRENT, command, eventually, succeed};
use crate::{Dev, tempdir};

#[test]
fn a_secure_node_requires_a_certificate_and_a_grant_except_for_probes() {
    let Some(curl) = tool("curl") else { return };
    let dir = tempdir();
    let mut dev = Dev::start(dir.path(), &["--nodes", "1", "--secure"]);
    let mut lines = (&mut dev.stdout).lines().map(Result::unwrap);
    let url = lines.find_map(|it| Some(it.strip_prefix("  live page at https://")?.to_owned()));
    let address = &url.unwrap().replace('/', "");
    let certs = dir.path().join("certs");
    let admin = |args: &str, stdin: &str| {
        let mut command = command(CURRENT, args);
        command
            .current_dir(dir.path())
            .env("RINGWOOD_ENDPOINTS", &dev.endpoints);
        succeed(
            command.env("RINGWOOD_TLS_CERT", certs.join("admin.crt")),
            stdin,
        )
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
            command.args([
                "--cert",
                &format!("{user}.crt"),
                "--key",
                &format!("{user}.key"),
            ]);
        }
        let output = command
            .arg(format!("https://{address}{path}"))
            .output()
            .unwrap();
        let mut text = String::from_utf8(output.stdout).unwrap();
        (text.split_off(text.len() - 3).parse::<u16>().unwrap(), text)
    };

    for path in ["/livez", "/readyz"] {
        eventually("probes pass", || {
            get(address, path).0 == 200 && https(None, path).0 == 200
        });
    }
    admin("cert issue --user viewer", "");
    admin("cert init --dir other", "");
    for path in ["/", "/metrics", "/api/cluster"] {
        let (status, text) = get(address, path);
        assert!(
            status == 401 && text.contains("requires TLS"),
            "{path}: {text}"
        );
        assert_eq!(https(None, path).0, 401);
        assert_eq!(https(Some("viewer"), path).0, 403);
        assert_eq!(https(Some("../other/admin"), path).0, 0);
        eventually("the administrator is served", || {
            https(Some("admin"), path).0 == 200
        });
    }

    admin("log create __kafka_groups", "");
    for group in ["billing", "secret"] {
        let committed = json!({ "log": 1, "offset": 0, "metadata": "" });
        let record = json!({ "offsets": [group, [[["log", 0], committed]]] });
        admin("append __kafka_groups", &record.to_string());
    }
    admin("user grant viewer read --groups bill", "");
    let has_lag = |user, group: &str| {
        https(Some(user), "/metrics")
            .1
            .contains(&format!("{{group=\"{group}\"}}"))
    };
    eventually("the lag shows", || {
        has_lag("admin", "secret") && has_lag("viewer", "billing")
    });
    assert!(!has_lag("viewer", "secret"));
    let page = |user| serde_json::from_str::<Value>(&https(Some(user), "/api/cluster").1).unwrap();
    assert!(page("admin")["operations"][0]["summary"].is_string());
    assert!(page("viewer")["operations"] == json!([]) && page("viewer")["logs"]["total"] != 0);

    admin("user delete viewer --yes", "");
    eventually("the user is refused", || {
        https(Some("viewer"), "/metrics").0 == 403
    });
}
