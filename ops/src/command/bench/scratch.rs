//! Runs a benchmark on logs of its own, and deletes them however it ends.

use std::time::Duration;

use futures_util::{StreamExt, stream};
use ringwood_bench::environment::Environment;
use ringwood_bench::workload::is_generated;
use ringwood_core::id::GroupId;
use ringwood_net::client::admin::{Check, LogOptions};
use ringwood_net::client::{CatalogError, Client, FetchError, ReadMode};
use ringwood_net::clock;
use ringwood_ops::cli::exit::{Exit, Failure};
use ringwood_ops::cli::flags::Global;
use ringwood_ops::cli::output;
use ringwood_ops::cli::signals::Stop;
use ringwood_ops::remote::connect;
use ringwood_ops::remote::topic::PARALLEL_COUNT;

use super::target::{Connection, Target, partitions};
use super::{Args, Bench};

/// Sets the logs of a command that names none: `log-0` and the following ones if they cannot be an
/// application's, and scratch logs otherwise.
pub(super) async fn choose_logs(connection: &Connection, args: &mut Args) -> Result<(), Failure> {
    let count = args.logs.unwrap_or(1);
    let names = |prefix: &str| Vec::from_iter((0..count).map(|it| format!("{prefix}-{it}")));
    let (logs, creates) = (names("log"), args.logs.is_some());
    args.scratch = args.scratch
        || args.fence.is_some()
        || match connection {
            Connection::Native(client) => !are_free(client, &logs, creates).await,
            Connection::Kafka(_) if !creates => true,
            Connection::Kafka(cluster) => {
                let found = cluster.with(partitions(&logs)?).epochs().await;
                !found.is_ok_and(|partitions| partitions.is_empty())
            }
        };
    args.log = if args.scratch { names(&prefix()) } else { logs };
    Ok(())
}

/// Whether each log ends with a record of `bench`, or is empty and the first that `init` made. With
/// `creates`, any missing or empty log will do.
async fn are_free(client: &Client, logs: &[String], creates: bool) -> bool {
    let is_free = async |log: &String| -> Result<bool, FetchError> {
        let Some(id) = client.log_id(log) else {
            return Ok(creates);
        };
        let (start, end) = (client.start_offset(log).await?, client.end_offset(log).await?);
        if start == end {
            return Ok(creates || id == GroupId(1));
        }
        let last = client.fetch(log, end - 1, 1, Duration::ZERO, ReadMode::Linearizable);
        Ok(last.await?.records.first().is_some_and(|it| is_generated(&it.bytes)))
    };
    let answers = stream::iter(logs).map(&is_free).buffer_unordered(PARALLEL_COUNT);
    answers.all(async |answer| matches!(answer, Ok(true))).await
}

/// A name that no other log starts with.
pub(super) fn prefix() -> String {
    format!("ringwood-bench-{:016x}", clock::random_u64())
}

/// A signal does not cancel the creation, which could otherwise take effect after the deletion.
pub(super) async fn run(
    connection: Connection,
    args: &Args,
    global: &Global,
    environment: Environment,
    mut stop: Stop,
) -> Result<Exit, Failure> {
    let names = match &args.log[..] {
        [first, .., last] => format!("logs {first} .. {last}"),
        only => format!("log {}", only.concat()),
    };
    let announce = || output::message(format!("using the scratch {names}, deleted afterwards"));
    let (result, deleted) = match connection {
        Connection::Kafka(_) => {
            let target = Target::open(connection, args, global).await?;
            let bench = Bench::new(target, args, global, environment);
            announce();
            let result = bench.run(&mut stop).await;
            let Target::Kafka(target) = &bench.target else {
                unreachable!("the connection is to Kafka");
            };
            let deleted = target.cluster().delete_topics().await;
            (result, deleted.map_err(|error| error.to_string()))
        }
        Connection::Native(client) => {
            let result = match client.create_logs(&args.log, LogOptions::default()).await {
                Ok(()) => {
                    announce();
                    measure(client.clone(), args, global, environment, &mut stop).await
                }
                Err(CatalogError::Unknown) => Err(connect::catalog_failure(CatalogError::Unknown)),
                Err(error) => {
                    output::message("cannot create a scratch log; --log names an existing log");
                    return Err(connect::catalog_failure(error));
                }
            };
            let deleted = match client.delete_logs(&args.log).await {
                Err(CatalogError::Refused(it)) if it.check == Check::NotFound => Ok(()),
                deleted => deleted.map_err(|error| error.to_string()),
            };
            (result, deleted)
        }
    };
    let Err(cause) = deleted else {
        return result;
    };
    result.err().into_iter().for_each(output::message);
    let fix = match args.kafka.is_empty() {
        true => "run 'ringwood log delete' on it once 'ringwood status' is healthy",
        false => "delete its topic with a Kafka client",
    };
    Err(Failure::new(Exit::Unknown, format!("the scratch {names} may remain: {cause}")).fix(fix))
}

async fn measure(
    client: Client,
    args: &Args,
    global: &Global,
    environment: Environment,
    stop: &mut Stop,
) -> Result<Exit, Failure> {
    let open = async {
        // The measurement must not include the first elections.
        for log in &args.log {
            let end = client.end_offset(log).await;
            end.map_err(|error| connect::fetch_failure(log, 0, error))?;
        }
        Target::open(Connection::Native(client), args, global).await
    };
    let target = tokio::select! {
        target = open => target?,
        _ = stop.requested() => return Ok(Exit::Interrupted),
    };
    Bench::new(target, args, global, environment).run(stop).await
}
