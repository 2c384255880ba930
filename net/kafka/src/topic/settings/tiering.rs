//! Kafka's settings for tiered storage.

use std::time::Duration;

use ringwood_core::topology::Tiering;
use ringwood_net::client::admin::LogOptions;

use super::{RETENTION_BYTES, RETENTION_MS, Settings, number, policy, reconcile_number};
use crate::wire::{Code, Error};

pub(super) const ENABLE: &str = "remote.storage.enable";
pub(super) const COPY_DISABLE: &str = "remote.log.copy.disable";
pub(super) const LOCAL_BYTES: &str = "local.retention.bytes";
pub(super) const LOCAL_MS: &str = "local.retention.ms";

fn is_true(settings: &Settings, name: &str) -> bool {
    settings.get(name).is_some_and(|it| it == "true")
}

fn is_on(settings: &Settings) -> bool {
    is_true(settings, ENABLE) && !is_true(settings, COPY_DISABLE)
}

/// `may_tier` says that the cluster has an archive, or that the topic is tiered already.
pub(crate) fn check(settings: &Settings, may_tier: bool) -> Result<(), Error> {
    let exceeds = |(local, total): &(&str, &str)| {
        number(settings, total).is_some_and(|max| number(settings, local) > Some(max))
    };
    let cause = match [(LOCAL_BYTES, RETENTION_BYTES), (LOCAL_MS, RETENTION_MS)]
        .into_iter()
        .find(exceeds)
    {
        _ if !is_enabled(settings) => return Ok(()),
        _ if !may_tier => format!(
            "{ENABLE} needs an archive; set one with 'ringwood cluster set --archive LOCATION'"
        ),
        _ if policy(settings).0 => format!("{ENABLE} is not possible for a compacted topic"),
        Some((local, total)) => format!("{local} exceeds {total}"),
        None => return Ok(()),
    };
    Err(Error::new(Code::InvalidConfig, cause))
}

pub(crate) fn is_enabled(settings: &Settings) -> bool {
    is_true(settings, ENABLE)
}

/// Corrects stored settings where `log alter` has changed the log.
pub(super) fn reconcile(settings: &mut Settings, log: Tiering) {
    if is_on(settings) != log.is_on() {
        settings.insert(ENABLE.into(), log.is_on().to_string());
        settings.remove(COPY_DISABLE);
    }
    if log.is_on() {
        reconcile_number(settings, LOCAL_BYTES, log.local_bytes, 1);
        reconcile_number(settings, LOCAL_MS, log.local_seconds, 1000);
    }
}

/// The local limits are only stored while tiering is off.
pub(super) fn log_options(
    mut options: LogOptions,
    old: &Settings,
    new: &Settings,
    is_named: impl Fn(&str) -> bool,
) -> LogOptions {
    let switches = is_on(old) != is_on(new) || is_named(ENABLE) || is_named(COPY_DISABLE);
    if switches {
        options = options.tier(is_on(new));
    }
    let changes =
        |name| is_on(new) && (switches || is_named(name) || number(old, name) != number(new, name));
    if changes(LOCAL_BYTES) {
        options = options.retain_local_size(number(new, LOCAL_BYTES));
    }
    if changes(LOCAL_MS) {
        options = options.retain_locally_for(number(new, LOCAL_MS).map(Duration::from_millis));
    }
    options
}
