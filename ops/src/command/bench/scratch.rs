//! Runs a benchmark on logs of its own, and deletes them however it ends.

use ringwood_bench::environment::Environment;
use ringwood_net::client::admin::{Check, LogOptions};
use ringwood_net::client::{CatalogError, Client};
use ringwood_net::clock;
use ringwood_ops::cli::exit::{Exit, Failure};
use ringwood_ops::cli::flags::Global;
use ringwood_ops::cli::output;
use ringwood_ops::cli::signals::Stop;
use ringwood_ops::remote::connect;

use super::target::Target;
use super::{Args, Bench};

/// A name that no other log starts with.
pub(super) fn prefix() -> String {
    format!("ringwood-bench-{:016x}", clock::random_u64())
}

/// Without a `client`, the logs are a topic of --kafka. A signal does not cancel the creation, which
/// could otherwise take effect after the deletion.
pub(super) async fn run(
    client: Option<Client>,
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
    let (result, deleted) = match client {
        None => {
            let target = Target::open(None, args, global).await?;
            let bench = Bench::new(target, args, global, environment);
            announce();
            let result = until_stopped(&mut stop, bench.run()).await;
            let Target::Kafka(target) = &bench.target else {
                unreachable!("there is no client");
            };
            let deleted = target.cluster().delete_topics().await;
            (result, deleted.map_err(|error| error.to_string()))
        }
        Some(client) => {
            let result = match client.create_logs(&args.log, LogOptions::default()).await {
                Ok(()) => {
                    announce();
                    until_stopped(&mut stop, measure(&client, args, global, environment)).await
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
    Err(Failure::new(
        Exit::Unknown,
        format!("the scratch {names} may remain: {cause}"),
    )
    .fix(fix))
}

async fn measure(
    client: &Client,
    args: &Args,
    global: &Global,
    environment: Environment,
) -> Result<Exit, Failure> {
    // The measurement must not include the first elections.
    for log in &args.log {
        let end = client.end_offset(log).await;
        end.map_err(|error| connect::fetch_failure(log, 0, error))?;
    }
    let target = Target::open(Some(client.clone()), args, global).await?;
    Bench::new(target, args, global, environment).run().await
}

async fn until_stopped(
    stop: &mut Stop,
    work: impl Future<Output = Result<Exit, Failure>>,
) -> Result<Exit, Failure> {
    tokio::select! {
        result = work => result,
        _ = stop.requested() => Ok(Exit::Interrupted),
    }
}
