//! Sorts the rows of the console's tables by one of their JSON fields.

use std::cmp::Reverse;
use std::iter::repeat_n;

use serde::Serialize;
use serde_json::{Value, json};

/// The digits of `u64::MAX`.
const DIGIT_COUNT_MAX: usize = 20;

/// `order` names a field of what `show` returns, such as `name` or `disk.available`. A leading `-` reverses it.
/// Rows without a value come last in both directions, and equal rows keep their order.
pub(super) fn sort<T, R: Serialize>(rows: &mut [T], order: &str, show: impl Fn(&T) -> R) {
    let field = order.trim_start_matches('-');
    if field.is_empty() {
        return;
    }
    let pointer = format!("/{}", field.replace('.', "/"));
    let key = |row: &T| match json!(show(row)).pointer(&pointer)? {
        Value::Null => None,
        Value::String(text) => Some(natural(text)),
        other => Some(natural(&other.to_string())),
    };
    if order.starts_with('-') {
        rows.sort_by_cached_key(|row| Reverse(key(row)));
    } else {
        rows.sort_by_cached_key(|row| {
            let key = key(row);
            (key.is_none(), key)
        });
    }
}

/// A key that ignores case, and in which numbers compare by value: `log-9` comes before `log-10`.
fn natural(text: &str) -> Vec<u8> {
    let mut key = Vec::new();
    for run in text.as_bytes().chunk_by(|a, b| a.is_ascii_digit() == b.is_ascii_digit()) {
        if run[0].is_ascii_digit() {
            key.extend(repeat_n(b'0', DIGIT_COUNT_MAX.saturating_sub(run.len())));
        }
        key.extend(run.iter().map(u8::to_ascii_lowercase));
    }
    key
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_sort_by_value_and_unknown_values_come_last() {
        let sorted = |order: &str| {
            let mut rows = [
                json!({ "name": "log-10", "size": null, "disk": { "free": 9 } }),
                json!({ "name": "Log-9", "size": u64::MAX.to_string(), "disk": null }),
                json!({ "name": "a", "size": "20", "disk": { "free": 10 } }),
            ];
            sort(&mut rows, order, Value::clone);
            rows.map(|it| it["name"].clone())
        };
        assert_eq!(sorted("name"), ["a", "Log-9", "log-10"]);
        assert_eq!(sorted("size"), ["a", "Log-9", "log-10"]);
        assert_eq!(sorted("-size"), ["Log-9", "a", "log-10"]);
        assert_eq!(sorted("-disk.free"), ["a", "log-10", "Log-9"]);
        for order in ["", "-", "absent", "-name.7"] {
            assert_eq!(sorted(order), ["log-10", "Log-9", "a"]);
        }
    }
}
