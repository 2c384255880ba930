//! Reads a TOML file whose keys are the names of flags. Every error names the file and the line.

use std::fmt::Display;
use std::path::{Path, PathBuf};

use clap::error::{ContextKind, ErrorKind};
use clap::{Arg, Command};
use toml::de::{DeTable, DeValue};

/// Parsing takes many times a file's size in memory.
const FILE_MIB_MAX: u64 = 1;

/// One key of a file.
#[derive(Debug)]
pub(super) struct Entry {
    /// With `-` for each `_`.
    pub(super) key: String,
    /// As it would follow the flag. An array is joined with commas, and a table becomes `KEY=VALUE,..`.
    pub(super) value: String,
    pub(super) is_boolean: bool,
    /// `FILE:LINE`.
    pub(super) place: String,
}

/// A usage error.
pub(super) fn error(place: impl Display, cause: impl Display, fix: impl Display) -> clap::Error {
    let text = format!("{place}: {cause}\n  fix: {fix}");
    clap::Error::raw(ErrorKind::InvalidValue, text)
}

/// The entries in the order of their lines. Each key is one of `keys`.
pub(super) fn read(path: &Path, keys: &[&str]) -> Result<Vec<Entry>, clap::Error> {
    let text = ringwood_net::text::read_up_to(path, FILE_MIB_MAX)
        .map_err(|cause| error(path.display(), cause, "give a readable TOML file"))?;
    parse(path, &text, keys)
}

fn parse(path: &Path, text: &str, keys: &[&str]) -> Result<Vec<Entry>, clap::Error> {
    let place = |offset: usize| {
        let breaks = text.bytes().take(offset).filter(|it| *it == b'\n');
        format!("{}:{}", path.display(), breaks.count() + 1)
    };
    let table = DeTable::parse(text).map_err(|cause| {
        let at = place(cause.span().map_or(0, |it| it.start));
        let fix = "write each key once, with its text in quotes: key = \"value\"";
        error(at, format!("invalid TOML: {}", cause.message()), fix)
    })?;
    let mut pairs: Vec<_> = table.get_ref().iter().collect();
    pairs.sort_by_key(|(key, _)| key.span().start);
    let mut entries: Vec<Entry> = Vec::new();
    for (key, value) in pairs {
        let (start, value) = (key.span().start, value.get_ref());
        let place = place(start);
        let key = key.get_ref().replace('_', "-");
        let is_section = value.is_table() && text[..start].trim_end().ends_with('[');
        if is_section {
            let fix = "remove the header and name each key in full, as its flag is named";
            return Err(error(place, "the file cannot have sections", fix));
        }
        if !keys.contains(&&*key) {
            let fix = match closest(&key, keys) {
                Some(known) => format!("did you mean '{known}'?"),
                None => "use the name of a flag, without '--'".to_owned(),
            };
            return Err(error(place, format!("unknown setting '{key}'"), fix));
        }
        if let Some(first) = entries.iter().find(|it| it.key == key) {
            let cause = format!("'{key}' is already set at {}", first.place);
            return Err(error(place, cause, "remove one of them"));
        }
        let Some(text) = flatten(value) else {
            let cause = format!("'{key}' has a nested value");
            return Err(error(
                place,
                cause,
                "put names that contain a '.' in quotes, and use one level of brackets",
            ));
        };
        entries.push(Entry { key, value: text, is_boolean: value.is_bool(), place });
    }
    Ok(entries)
}

fn flatten(value: &DeValue<'_>) -> Option<String> {
    let scalar = |value: &DeValue<'_>| match value {
        DeValue::String(it) => Some(it.to_string()),
        DeValue::Integer(it) => Some(it.to_string()),
        DeValue::Float(it) => Some(it.to_string()),
        DeValue::Boolean(it) => Some(it.to_string()),
        DeValue::Datetime(it) => Some(it.to_string()),
        DeValue::Array(_) | DeValue::Table(_) => None,
    };
    let items: Option<Vec<String>> = match value {
        DeValue::Array(items) => items.iter().map(|it| scalar(it.get_ref())).collect(),
        DeValue::Table(pairs) => pairs
            .iter()
            .map(|(key, it)| Some(format!("{}={}", key.get_ref(), scalar(it.get_ref())?)))
            .collect(),
        _ => return scalar(value),
    };
    Some(items?.join(","))
}

/// The name that `typed` most resembles, by clap's measure.
pub(super) fn closest(typed: &str, names: &[&str]) -> Option<String> {
    let names: Vec<String> = names.iter().map(|it| (*it).to_owned()).collect();
    let command = Command::new("").arg(Arg::new("name").value_parser(names));
    let typed = typed.trim_start_matches('-').to_lowercase();
    match command.try_get_matches_from(["", &typed]) {
        Ok(_) => Some(typed),
        Err(error) => Some(error.get(ContextKind::SuggestedValue)?.to_string()),
    }
}

/// Resolves a path in `file`: `~/` is the home directory, and a relative path starts beside the file.
pub(super) fn resolve(file: &Path, path: &str) -> PathBuf {
    match path.strip_prefix("~/").zip(std::env::home_dir()) {
        Some((rest, home)) => home.join(rest),
        None => file.with_file_name("").join(path),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_error_names_its_line_and_no_input_panics() {
        let good = ["a = 1", "b_c = ['x', 2]", "d = { k = 'v' }"];
        let bad = ["typo = 1", "e = 7d", "e: 1", "e = 'é", "e = [[1]]", "[f]", "--e = 1"];
        let parsed = |text: &str| parse(Path::new("f"), text, &["a", "b-c", "d", "e"]);
        let mut random = fastrand::Rng::with_seed(1);
        for _ in 0..300 {
            let mut lines = [&good[..], &["", "# é"]].concat();
            random.shuffle(&mut lines);
            let mut values: Vec<_> =
                parsed(&lines.join("\n")).unwrap().into_iter().map(|it| it.value).collect();
            values.sort();
            assert_eq!(values, ["1", "k=v", "x,2"]);
            let at = random.usize(..=lines.len());
            lines.insert(at, bad[random.usize(..bad.len())]);
            let mut text = lines.join("\n");
            let error = parsed(&text).unwrap_err().to_string();
            assert!(error.contains(&format!(" f:{}: ", at + 1)), "{text}\n{error}");
            text.truncate(text.floor_char_boundary(random.usize(..text.len())));
            assert!(parsed(&text).err().is_none_or(|it| it.to_string().contains(" f:")));
        }
    }
}
