//! Settings files, client profiles, and the temporary data of `dev`.

use std::fs;
use std::net::TcpListener;
use std::path::Path;

use ringwood_testing::{
    Fleet, Served, command, current, eventually, exits, feed, next_line, pid_of, stderr, succeed,
    tempdir, unused_address,
};
use rustix::process::{Signal, kill_process};

use crate::security::{await_log, serve};

#[test]
fn a_node_runs_from_a_file_and_a_client_from_a_profile() {
    let mut fleet = Fleet::init(1, "--logs a");
    let address = fleet.addresses["n1"].clone();
    fleet.run("cert init");
    fleet.run(&format!("cert issue --node n1 --host {address}"));
    let file = fleet.dir("certs/n1.toml");
    fs::write(&file, "\u{feff}rack = 'r1'\r\ntls-crt = 'n1.crt'\r\n").unwrap();
    let typo = "n1.toml:2: unknown setting 'tls-crt'\n  fix: did you mean 'tls-cert'?";
    fleet.fails(2, "serve n1 --config certs/n1.toml", typo);
    fs::write(&file, "rack = 'r1'\ntls-cert = 'n1.crt'\nspin = 'always'").unwrap();
    serve(&mut fleet, "n1", "--config certs/n1.toml");
    await_log(&fleet, "n1", "the command line overrides 'spin' of certs/n1.toml:3");

    let client = |args: &str| {
        let mut command = command(current(), args);
        command.env("XDG_CONFIG_HOME", fleet.dir("config"));
        command
    };
    let fails = |code, args, cause| exits(&mut client(args), "", code, cause);
    let save =
        format!("profile save p --endpoints {address} --cluster c --tls-cert certs/admin.crt");
    succeed(client(&save).current_dir(fleet.dir("")), "");
    exits(client(&save).current_dir(fleet.dir("")), "", 5, "--force");
    eventually("the rack is announced", || {
        let members = feed(&mut client("--profile p member list"), b"").stdout;
        String::from_utf8_lossy(&members).contains("r1")
    });
    succeed(client("append a").env("RINGWOOD_PROFILE", "p"), "one\n");
    let read = succeed(client("read a --profile p").env("RINGWOOD_PROFILE", "other"), "");
    assert_eq!(read, "one\n");
    fails(5, "read a --profile p --cluster other", "other");
    let mut elsewhere = client("read a --profile p --timeout 100ms");
    elsewhere.env("RINGWOOD_ENDPOINTS", "127.0.0.1:1");
    exits(&mut elsewhere, "", 3, "overrides the endpoints");
    fails(2, "read a --profile q", "no profile 'q'\n  fix: use one of p");
    let listed = succeed(client("profile list").env("RINGWOOD_PROFILE", "p"), "");
    assert!(listed.contains("p *") && listed.contains(&address), "{listed}");
    fs::write(fleet.dir("config/ringwood/profiles/p.toml"), "\nendpoint = 'h'").unwrap();
    fails(2, "read a --profile p", "p.toml:2: unknown setting 'endpoint'");
    succeed(&mut client("profile delete p"), "");
    fails(2, "read a --profile p", "no profile 'p'");
}

#[test]
fn settings_that_name_a_removed_node_only_get_a_warning() {
    let mut fleet = Fleet::init(1, "--logs a");
    let file = fleet.dir("s.toml");
    let settings = "voters = { n2 = '127.0.0.1:1' }\n";
    fs::write(&file, settings.to_owned() + &" ".repeat(1 << 20)).unwrap();
    fleet.fails(2, "serve n1 --config s.toml", "larger than 1 MiB");
    fs::write(&file, settings).unwrap();
    fleet.fails(5, "serve n1 --config s.toml", "\"n2\" is not a voter");

    fleet.serve("n1", "");
    fleet.await_health();
    fleet.register("n2", "");
    fleet.change("member remove n2");
    serve(&mut fleet, "n1", "--config s.toml");
    await_log(&fleet, "n1", "ignored: \"n2\" is not a voter");
}

#[test]
fn serve_refuses_a_limit_of_its_own_and_prints_the_command_that_sets_it() {
    let mut fleet = Fleet::init(1, "--logs a,b");
    fs::write(fleet.dir("s.toml"), "retain-for = { a = '7d', b = '1h' }").unwrap();
    let commands = "ringwood log alter a --retain-for 7d && ringwood log alter b --retain-for 1h";
    // The name is refused too, so a node that accepts the limit does not keep running.
    let serve = "serve n1 --node other";
    for args in ["--retain-for a=7d,b=1h", "--config s.toml", "--config s.toml --check"] {
        fleet.fails(2, &format!("{serve} {args}"), commands);
    }
    let mut by_variable = fleet.command(serve);
    by_variable.env("RINGWOOD_SERVE_RETAIN_SIZE", "a=1GB");
    exits(&mut by_variable, "", 2, "ringwood log alter a --retain-size 1GB");

    fleet.serve("n1", "");
    fleet.await_health();
    for command in commands.split(" && ") {
        fleet.change(command.trim_start_matches("ringwood "));
    }
    assert_eq!(fleet.json("log describe a")["retention"]["seconds"], "604800");
}

#[test]
fn a_destructive_command_refuses_a_variable_that_names_another_cluster_than_the_profile() {
    // Both have the same name.
    let [production, staging] = [2, 1].map(|count| Fleet::start(count, "--logs a,b,c"));
    let [own, second] = ["n1", "n2"].map(|it| &production.addresses[it]);
    let ringwood = |args: &str| {
        let mut command = production.command(args);
        command.env("XDG_CONFIG_HOME", production.dir("config"));
        command.env("RINGWOOD_ENDPOINTS", own);
        command
    };
    let other = &staging.addresses["n1"];
    for (name, endpoints) in [("staging", other), ("down", &unused_address()), ("same", second)] {
        let save = format!("profile save {name} --endpoints {endpoints} --cluster c");
        succeed(&mut ringwood(&save), "");
    }
    production.await_health();
    production.feed("append a", "kept\n");
    for (args, variable, cause) in [
        ("--profile staging log delete a --yes", None, "lead to different"),
        ("--profile down log trim a --before 1 --yes", None, "may lead to different"),
        ("log delete a --yes", Some(("RINGWOOD_PROFILE", "staging")), "lead to different"),
        ("--profile same log delete a --yes", Some(("RINGWOOD_CLUSTER", "d")), "names cluster d"),
    ] {
        exits(ringwood(args).envs(variable), "", 2, cause);
    }
    assert_eq!(succeed(&mut ringwood("--profile staging read a"), ""), "kept\n");
    succeed(&mut ringwood("--profile same log delete b --yes"), "");
    let explicit = format!("--profile staging --endpoints {own} log delete c --yes");
    succeed(&mut ringwood(&explicit), "");
    assert_eq!(production.column("log list", "logs", "name"), ["a"]);
}

#[test]
fn a_profile_without_endpoints_does_not_choose_a_cluster_for_a_destructive_command() {
    // In a network namespace of its own, the default endpoint leads to nobody's cluster.
    if !command("unshare", "-rn true").status().is_ok_and(|it| it.success()) {
        return ringwood_testing::skip("needs unshare and user namespaces");
    }
    let home = tempdir();
    for (args, code) in [
        ("profile save p", 0),
        ("--profile p log delete a --yes --timeout 100ms", 2),
        ("--profile p log list --timeout 100ms", 3),
        ("--profile p log delete a --endpoints 127.0.0.1:1 --timeout 100ms", 3),
    ] {
        let mut isolated = command("unshare", "-rn");
        isolated.arg(current()).args(args.split(' '));
        let output = feed(isolated.env("XDG_CONFIG_HOME", home.path()), b"");
        assert_eq!(output.status.code(), Some(code), "{args}: {output:?}");
        assert_eq!(stderr(&output).contains("has no endpoints"), code != 3);
    }
}

#[test]
fn dev_deletes_its_temporary_data_however_it_ends_and_nothing_else() {
    let base = tempdir();
    let names = || {
        let entries = fs::read_dir(base.path()).unwrap();
        let mut names = Vec::from_iter(entries.map(|it| it.unwrap().file_name()));
        names.sort();
        names
    };
    // An earlier release's directory, a user's copy, and what a power loss leaves.
    let kept = ["ringwood-dev-1-0", "ringwood-tmp-1-0.copy"];
    for name in kept.into_iter().chain(["ringwood-tmp-1-0"]) {
        fs::create_dir(base.path().join(name)).unwrap();
        fs::write(base.path().join(name).join("temporary"), "ringwood-tmp-1-0").unwrap();
    }
    let dev = |args: &str| {
        let mut dev = command(current(), &format!("dev --nodes 1 --shards 1 {args}"));
        // The variable must not reach a child process.
        dev.env("TMPDIR", base.path()).env("RINGWOOD_SERVE_CONFIG", "missing");
        dev
    };
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let failing = format!("--port 0 --http-port {}", taken.local_addr().unwrap().port());
    for (signal, args) in [(Signal::KILL, "--processes"), (Signal::TERM, "")] {
        let (running, mut stdout) = Served::spawn(&mut dev(&format!("--port 0 {args}")));
        let dir = std::iter::repeat_with(|| next_line(&mut stdout))
            .find_map(|line| line.strip_prefix("  data in ").map(str::to_owned))
            .unwrap();
        assert!(next_line(&mut stdout).contains("to keep it, start with --dir"));
        // A failed start deletes its own directory, and leaves the running one alone.
        exits(&mut dev(&format!("{failing} --processes")), "", 5, "");
        assert!(Path::new(&dir).join("node-1").exists() && names().len() == 3, "{:?}", names());
        kill_process(pid_of(&running.0), signal).unwrap();
        eventually("the data is deleted", || names() == kept);
    }
}
