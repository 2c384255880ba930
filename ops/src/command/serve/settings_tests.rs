//! The options of `serve`, from flags, variables and a settings file.

use std::path::PathBuf;

use clap::FromArgMatches;
use ringwood_ops::cli::settings::{CONFIG_VARIABLE, FLAGS_ONLY, complete, is_of, key, variable};

use crate::command::line::{Cli, Verb, command};

/// The parsed options of `serve`, or the error. `variables` are `NAME=VALUE`, separated by spaces.
fn parsed(flags: &str, variables: &str, file: &str) -> Result<String, String> {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("r.toml");
    std::fs::write(&path, file).unwrap();
    let pairs = variables.split_whitespace().map(|it| it.split_once('=').unwrap());
    let pairs = pairs.map(|(name, value)| (name.into(), value.into()));
    let line = format!("r serve {flags}");
    let line = line.split_whitespace().map(Into::into).collect();
    let root = command();
    complete(&root, line, pairs.chain([(CONFIG_VARIABLE.into(), path.into())]))
        .and_then(|(line, _)| root.try_get_matches_from(line))
        .and_then(|matches| Cli::from_arg_matches(&matches))
        .map(|cli| match cli.verb {
            Verb::Serve(mut args) => {
                args.settings.unset.clear();
                format!("{args:?}")
            }
            other => panic!("{other:?}"),
        })
        .map_err(|error| error.to_string())
}

#[test]
fn every_option_can_come_from_the_file_or_the_environment() {
    let root = command();
    let serve = root.find_subcommand("serve").unwrap();
    // The address comes first, so that no other sample is looked up as a host name.
    let samples = "127.0.0.1:9 /x 7 70ms 70s 32MiB a=/x a=127.0.0.1:9 a=1GB a=1d a=plain never epoll CoopTaskrun https://a a";
    for arg in serve.get_arguments().filter(|it| !it.is_global_set()) {
        let name = key(arg);
        if FLAGS_ONLY.contains(&name) {
            continue;
        }
        // Others require these.
        let base = ["/d", "--kafka=127.0.0.1:1", "--http=127.0.0.1:1", "--tls-cert=/c"];
        let own = if arg.is_positional() { "/d".into() } else { format!("--{name}=") };
        let base = Vec::from_iter(base.into_iter().filter(|it| !it.starts_with(&own))).join(" ");
        let default = parsed(&base, "", "");
        let listed = arg.get_possible_values();
        let values = listed.iter().map(|it| it.get_name()).chain(samples.split(' '));
        let mut values = values.filter(|it| !is_of::<PathBuf>(arg) || *it == "/x");
        let (value, expected) = values
            .find_map(|value| {
                let flag = if arg.is_positional() { value.into() } else { format!("{own}{value}") };
                let result = parsed(&format!("{base} {flag}"), "", "");
                (result.is_ok() && result != default).then_some((value, result))
            })
            .unwrap_or_else(|| panic!("add a sample value for {name}"));
        let (line, pair) = (format!("{name} = '{value}'"), format!("{}={value}", variable(name)));
        assert_eq!(parsed(&base, "", &line), expected, "{line}");
        assert_eq!(parsed(&base, &pair, ""), expected, "{pair}");
        assert_eq!(
            parsed(&format!("{base} --unset {name}"), &pair, &line).ok(),
            default.ok(),
            "{name}"
        );
    }
}

#[test]
fn a_flag_wins_over_the_environment_and_that_over_the_file() {
    let kafka = "kafka = '127.0.0.1:1'\nkafka_auto_create = true";
    for (flags, variables, file, plain) in [
        ("--rack a", "RINGWOOD_SERVE_RACK=b", "rack = 'c'", "--rack a"),
        ("", "RINGWOOD_SERVE_RACK=b", "rack = 'c'", "--rack b"),
        ("", "RINGWOOD_SERVE_RACK=", "rack = 'c'", "--rack c"),
        ("", "RINGWOOD_LOG_LEVEL=warn", "log-level = 'error'", "--log-level warn"),
        ("--poll=false", "", "poll = true", ""),
        ("", "RINGWOOD_SERVE_POLL=0", "poll = true", ""),
        ("--unset kafka", "", kafka, ""),
        (
            "--kafka-partitions 2",
            "",
            kafka,
            "--kafka 127.0.0.1:1 --kafka-auto-create --kafka-partitions 2",
        ),
        ("", "", "kafka-auto-create = false\nvoters = []", ""),
        ("--voters a=h:1", "", "voters = ['b=h:2']", "--voters a=h:1"),
        (
            "",
            "",
            "voters = { a = 'h:1', b = 'h:2' }\ncpus = [0, 2]",
            "--voters a=h:1,b=h:2 --cpus 0,2",
        ),
        // Kubernetes sets these for the Services `ringwood-serve` and `ringwood-serve-kafka`.
        (
            "",
            "RINGWOOD_SERVE_SERVICE_HOST=h RINGWOOD_SERVE_SERVICE_PORT_HTTP=1 RINGWOOD_SERVE_PORT=tcp://h:1 \
             RINGWOOD_SERVE_KAFKA_SERVICE_HOST=h RINGWOOD_SERVE_KAFKA_PORT_9092_TCP_ADDR=h",
            "",
            "",
        ),
        // The variables of clients and of the container's entry point.
        ("", "RINGWOOD_TLS_CERT=c RINGWOOD_NODE=n RINGWOOD_VOTERS=n=h:1 RINGWOOD_LISTEN=x", "", ""),
    ] {
        let expected = parsed(&format!("{plain} d"), "", "").unwrap();
        let found = parsed(&format!("{flags} d"), variables, file).unwrap();
        assert_eq!(found, expected, "{flags} {variables} {file}");
    }
}

#[test]
fn a_mistake_names_its_place_and_a_fix() {
    for (variables, file, expected) in [
        ("", "\nlisen = 'x'", "r.toml:2: unknown setting 'lisen'\n  fix: did you mean 'listen'?"),
        (
            "",
            "log-level = 'inf'",
            "r.toml:1: invalid value 'inf' for 'log-level'\n  fix: did you mean 'info'?",
        ),
        ("", "read-lease = 'soon'", "r.toml:1: invalid value 'soon' for 'read-lease': "),
        ("", "kafka-partitions = 3", "r.toml:1: 'kafka-partitions' needs 'kafka'"),
        ("", "http = true", "r.toml:1: 'http' is not a switch"),
        ("", "tls-cert = ''", "r.toml:1: invalid value '' for 'tls-cert'"),
        ("", "[kafka]\npartitions = 3", "r.toml:1: the file cannot have sections"),
        ("", "no-balance = true\nno_balance = true", "r.toml:2: 'no-balance' is already set"),
        (
            "RINGWOOD_SERVE_TLS_CRT=c",
            "",
            "RINGWOOD_SERVE_TLS_CRT: unknown option\n  fix: did you mean RINGWOOD_SERVE_TLS_CERT?",
        ),
        (
            "RINGWOOD_SERVE_SERVICE_HOST=h RINGWOOD_SERVE_KAFKA_PORT=1",
            "",
            "RINGWOOD_SERVE_KAFKA_PORT: unknown option",
        ),
        ("RINGWOOD_SERVE_POLL=maybe", "", "RINGWOOD_SERVE_POLL: invalid value 'maybe'"),
    ] {
        let error = parsed("d", variables, file).unwrap_err();
        assert!(error.contains(expected), "{error}");
    }
}
