//! Runs a measurement on logs of its own, and deletes them however it ends.

use ringwood_bench::environment::Environment;
use ringwood_net::client::admin::{Check, LogOptions};
use ringwood_net::client::{CatalogError, Client};
use ringwood_net::clock;
use ringwood_ops::cli::exit::{Exit, Failure};
use ringwood_ops::cli::flags::Global;
use ringwood_ops::cli::output;
use ringwood_ops::cli::signals::Stop;
use ringwood_ops::remote::connect;

use super::target::{Connection, Target};
use super::{Args, Bench};

/// Names that no other log has. To Kafka, they are the partitions of one topic.
pub(crate) fn names(count: usize) -> Vec<String> {
    let topic = format!("ringwood-bench-{:016x}", clock::random_u64());
    (0..count).map(|index| format!("{topic}-{index}")).collect()
}

/// Runs `bench` on the logs of `args`, which do not exist yet.
pub(super) async fn run(
    connection: Connection,
    args: &Args,
    global: &Global,
    environment: Environment,
    mut stop: Stop,
) -> Result<Exit, Failure> {
    match connection {
        Connection::Kafka(cluster) => {
            let target = Target::kafka(&cluster, args, true).await?;
            let bench = Bench::new(target, args, global, environment);
            announce(&args.log);
            let result = bench.run(&mut stop).await;
            let Target::Kafka(target) = &bench.target else {
                unreachable!("the connection is to Kafka");
            };
            let deleted = target.cluster().delete_topics().await;
            let fix = "delete its topic with a Kafka client";
            conclude(result, deleted.map_err(|error| left_behind(&args.log, error).fix(fix)))
        }
        Connection::Native(client) => {
            let work = measure(client.clone(), args, global, environment, &mut stop);
            with_logs(&client, &args.log, work).await
        }
    }
}

/// Creates the logs, awaits `work`, and deletes them. Only `work` may end on a signal: a cancelled creation
/// could take effect after the deletion.
pub(crate) async fn with_logs<T>(
    client: &Client,
    logs: &[String],
    work: impl Future<Output = Result<T, Failure>>,
) -> Result<T, Failure> {
    let result = match client.create_logs(logs, LogOptions::default()).await {
        Ok(()) => {
            announce(logs);
            work.await
        }
        Err(CatalogError::Unknown) => Err(connect::catalog_failure(CatalogError::Unknown)),
        Err(error) => {
            output::message("cannot create a scratch log; --log names an existing log");
            return Err(connect::catalog_failure(error));
        }
    };
    let deleted = match client.delete_logs(logs).await {
        Err(CatalogError::Refused(it)) if it.check == Check::NotFound => Ok(()),
        deleted => deleted.map(drop),
    };
    let fix = "run 'ringwood log delete' on it once 'ringwood status' is healthy";
    conclude(result, deleted.map_err(|error| left_behind(logs, error).fix(fix)))
}

/// A measurement must not include the first elections.
pub(crate) async fn await_leaders(client: &Client, logs: &[String]) -> Result<(), Failure> {
    for log in logs {
        let end = client.end_offset(log).await;
        end.map_err(|error| connect::fetch_failure(log, 0, error))?;
    }
    Ok(())
}

fn described(logs: &[String]) -> String {
    match logs {
        [first, .., last] => format!("logs {first} .. {last}"),
        only => format!("log {}", only.concat()),
    }
}

fn announce(logs: &[String]) {
    output::message(format!("using the scratch {}, deleted afterwards", described(logs)));
}

fn left_behind(logs: &[String], cause: impl std::fmt::Display) -> Failure {
    Failure::new(Exit::Unknown, format!("the scratch {} may remain: {cause}", described(logs)))
}

/// A failed deletion decides the exit code.
fn conclude<T>(result: Result<T, Failure>, deleted: Result<(), Failure>) -> Result<T, Failure> {
    let Err(failure) = deleted else {
        return result;
    };
    result.err().into_iter().for_each(output::message);
    Err(failure)
}

async fn measure(
    client: Client,
    args: &Args,
    global: &Global,
    environment: Environment,
    stop: &mut Stop,
) -> Result<Exit, Failure> {
    let open = async {
        await_leaders(&client, &args.log).await?;
        Target::open(Connection::Native(client), args, global).await
    };
    let target = tokio::select! {
        target = open => target?,
        _ = stop.requested() => return Ok(Exit::Interrupted),
    };
    Bench::new(target, args, global, environment).run(stop).await
}
