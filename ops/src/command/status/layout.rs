//! Fits the text and the tables of `status` into 80 columns, without dropping anything.

const WIDTH: usize = 80;
const GAP: usize = 2;
/// A table's last column wraps, but not to less than this or its longest word.
const LAST_WIDTH_MIN: usize = 16;

fn width(text: &str) -> usize {
    text.chars().count()
}

/// Breaks a line between words, but not within a quoted command that fits on a line.
fn wrap(mut text: &str, room: usize) -> Vec<&str> {
    let mut lines = Vec::new();
    while let Some((end, _)) = text.char_indices().nth(room) {
        let start = text.len() - text.trim_start().len();
        let spaces = || {
            let all = text.match_indices(' ').map(|(at, _)| at);
            all.filter(move |at| *at > start)
        };
        let is_quoted = |at: usize| {
            let quoted = text[..at].rsplit_once(" '");
            quoted.is_some_and(|(_, quoted)| !quoted.contains('\''))
        };
        let fitting = || spaces().take_while(|at| *at <= end);
        let unquoted = fitting().filter(|at| !is_quoted(*at)).last();
        let Some(at) = unquoted.or(fitting().last()).or(spaces().next()) else {
            break;
        };
        lines.push(&text[..at]);
        text = &text[at + 1..];
    }
    lines.push(text);
    lines
}

/// Wraps each line, and indents its continuation. Only a single word can exceed the width.
pub(super) fn paragraphs(text: &str) -> String {
    const INDENT: &str = "    ";
    let mut wrapped = String::new();
    for line in text.lines() {
        let first = wrap(line, WIDTH)[0];
        wrapped += &format!("{first}\n");
        if let Some(rest) = line.get(first.len() + 1..) {
            let rest = wrap(rest, WIDTH - INDENT.len());
            wrapped.extend(rest.iter().map(|line| format!("{INDENT}{line}\n")));
        }
    }
    wrapped
}

/// A cell that is wider than its column ends its line, and the row continues on the next, as in `df`.
/// A cell of the last column may have several lines.
pub(super) fn table(heading: &[&str], rows: &[Vec<String>]) -> String {
    let widths = leading_widths(heading, rows);
    let last_start: usize = widths.iter().map(|it| it + GAP).sum();
    let heading = Vec::from_iter(heading.iter().map(|it| it.to_string()));
    let mut text = String::new();
    for row in [&heading].into_iter().chain(rows) {
        let (last, leading) = row.split_last().expect("a table has columns");
        let (mut line, mut start) = (String::new(), 0);
        let mut put = |start: usize, cell: &str| {
            // A cell that would cross the margin starts further left.
            let start = start.min(WIDTH.saturating_sub(width(cell)));
            if !line.is_empty() && width(&line) + GAP > start {
                text += &(std::mem::take(&mut line) + "\n");
            }
            line = format!("{line:start$}{cell}");
        };
        for (cell, column_width) in leading.iter().zip(&widths) {
            put(start, cell);
            start += column_width + GAP;
        }
        let room = WIDTH.saturating_sub(last_start);
        for part in last.lines().flat_map(|line| wrap(line, room)) {
            put(last_start, part);
        }
        text += &(line + "\n");
    }
    text
}

/// The widths of all columns but the last. The widest is narrowed until the table fits.
fn leading_widths(heading: &[&str], rows: &[Vec<String>]) -> Vec<usize> {
    let widest_below = |column: usize, limit: usize| {
        let cells = rows.iter().flat_map(|row| row[column].lines()).map(width);
        cells.filter(|it| *it < limit).fold(width(heading[column]), usize::max)
    };
    let last = heading.len() - 1;
    let words = rows.iter().flat_map(|row| row[last].split_whitespace());
    let wrapped_width = words.map(width).fold(LAST_WIDTH_MIN, usize::max);
    let last_width = widest_below(last, usize::MAX).min(wrapped_width);
    let room = WIDTH.saturating_sub(last_width + GAP * last);
    let mut widths = Vec::from_iter((0..last).map(|column| widest_below(column, usize::MAX)));
    while widths.iter().sum::<usize>() > room {
        let narrowable = (0..last).filter(|it| widths[*it] > width(heading[*it]));
        let Some(column) = narrowable.max_by_key(|it| widths[*it]) else {
            break;
        };
        widths[column] = widest_below(column, widths[column]);
    }
    widths
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_cell_gets_its_own_line_and_a_command_stays_whole() {
        let long = "x".repeat(75);
        let rows = [["a", "1", "ok"], [&long, "22", "one\ntwo"]];
        assert_eq!(
            table(&["LOG", "END", "STATE"], &rows.map(|it| it.map(String::from).into())),
            format!("LOG  END  STATE\na    1    ok\n{long}\n     22   one\n          two\n")
        );
        let start = "n1's disk ".repeat(6);
        assert_eq!(
            paragraphs(&format!("  {start}run 'ringwood member balance'\n\nend\n")),
            format!("  {start}run\n    'ringwood member balance'\n\nend\n")
        );
    }

    #[test]
    fn random_text_fits_and_keeps_every_word() {
        let mut random = fastrand::Rng::with_seed(1);
        let mut words = |count_max| {
            let words = (0..random.usize(1..=count_max)).map(|_| {
                let size_max = [4, 12, 64][random.usize(..3)];
                let letters = 0..random.usize(1..=size_max);
                String::from_iter(letters.map(|_| ['a', 'µ', '\''][random.usize(..3)]))
            });
            Vec::from_iter(words).join(" ")
        };
        for _ in 0..200 {
            let rows = [(); 3].map(|()| vec![words(1), words(1), words(1), words(9)]);
            let text = rows.concat().join(" ");
            let all = format!("A B C D {text}");
            for page in [table(&["A", "B", "C", "D"], &rows), paragraphs(&all)] {
                assert!(page.lines().all(|it| width(it) <= WIDTH), "{page}");
                assert!(page.split_whitespace().eq(all.split(' ')), "{page}");
            }
        }
    }
}
