//! Finds the command or flag that was meant: a verb under the wrong noun, a plural, or another tool's word.
//! Clap itself corrects typos.

use clap::Command;

/// Words and phrases, and the commands that do their job. Commands of rpk, etcdctl and kubectl are
/// among them.
const PHRASES: &[(&str, &str)] = &[
    (
        "health|info|stats|metadata|endpoint|cluster health|cluster info|cluster metadata|leader list|node describe|member describe",
        "status",
    ),
    ("produce|publish|put|write|send", "append|topic produce"),
    ("consume|get|cat|fetch", "read|topic consume"),
    ("watch|follow|subscribe", "tail"),
    ("start|run|server|up|redpanda|container", "dev|serve"),
    ("lock|election", "elect|lease acquire"),
    ("completion|completions", "generate completions"),
    ("man", "generate man"),
    ("version", "--version"),
    ("move-leader", "leader transfer"),
    ("offsets|lag", "consumer describe"),
    ("compact|compaction", "log trim|log alter"),
    ("cluster config", "cluster show|cluster set"),
    ("cluster maintenance|node stop|node restart", "node drain|node safe-to-stop"),
    ("node start|node run", "serve"),
    ("cluster create|node create|node join|member join", "init"),
    ("user add|user create", "user grant|user password"),
    ("member update", "member set-address"),
    ("lease grant", "lease acquire"),
    ("lease revoke", "lease release"),
    ("lease keep-alive", "lease renew"),
    ("cert create|cert renew|cert generate", "cert issue"),
    ("topic add-partitions|topic alter-config", "topic alter"),
];

/// A noun, and the words that may mean it. A verb is looked for under each noun that a word may mean.
const NOUNS: &[(&str, &str)] = &[
    ("member", "node broker peer cluster"),
    ("node", "member broker cluster"),
    ("log", "topic partition stream"),
    ("topic", "log partition"),
    ("consumer", "group consumer-group"),
    ("user", "acl role auth security"),
    ("cert", "certificate tls"),
    ("op", "operation"),
    ("backup", "snapshot"),
    ("profile", "context config"),
    ("bench", "benchmark perf"),
    ("sim", "simulate"),
];

/// Verbs that mean the same.
const VERBS: &[&str] = &[
    "list ls members",
    "delete remove rm del drop destroy decommission",
    "create add new make save",
    "describe show get info status inspect",
    "alter set update edit config configure modify",
    "trim truncate trim-prefix purge",
    "balance rebalance",
    "password passwd",
    "drain cordon",
    "undrain uncordon",
    "seek reset reset-offsets",
    "produce append write publish put",
    "consume read tail cat",
];

/// Flags of Kafka's scripts, rpk and etcdctl, each with our flag and a remark on the difference.
const FLAGS: &[(&str, &str, &str)] = &[
    (
        "--bootstrap-server --bootstrap-servers --brokers --broker-list",
        "endpoints",
        " It takes the nodes' own ports, not those of their Kafka listeners.",
    ),
    ("--cacert", "tls-ca", ""),
    ("--cert", "tls-cert", ""),
    ("--key", "tls-key", ""),
    ("--write-out", "output", ""),
];

/// The tip for another tool's flag, if the command in `line` has a flag for the same job.
pub(super) fn flag_tip(root: &Command, line: &[String], unknown: &str) -> Option<String> {
    let (_, meant, remark) = FLAGS.iter().find(|it| it.0.split(' ').any(|flag| flag == unknown))?;
    let has_flag =
        |command: &Command| command.get_arguments().any(|it| it.get_long() == Some(meant));
    let (mut command, mut is_known) = (root, has_flag(root));
    for word in line {
        command = command.find_subcommand(word).unwrap_or(command);
        is_known |= has_flag(command);
    }
    is_known.then(|| format!("did you mean '--{meant}'?{remark}"))
}

/// The commands that `line` may have meant, in which `unknown` is not a subcommand.
pub(super) fn commands(root: &Command, line: &[String], unknown: &str) -> Vec<String> {
    let Some(at) = line.iter().position(|word| word == unknown) else {
        return Vec::new();
    };
    let noun = line[..at].iter().find(|it| root.find_subcommand(it).is_some());
    let unknown = unknown.to_lowercase();
    let next = line.get(at + 1).filter(|it| !it.starts_with('-'));
    let (first, second) = match noun {
        Some(noun) => (&**noun, Some(&*unknown)),
        None => (&*unknown, next.map(String::as_str)),
    };
    let exists = |command: &String| {
        let mut path = command.split(' ').filter(|it| !it.starts_with('-'));
        path.try_fold(root, |parent, name| parent.find_subcommand(name)).is_some()
    };
    let mut attempts = Vec::new();
    if let Some(second) = second {
        attempts.push(phrase(&format!("{} {second}", singular(first))));
        attempts.push(under(root, &nouns(first), second));
        // The verb comes first, as in `list logs`.
        attempts.push(under(root, &nouns(second), first));
    }
    // The unknown word alone, or the word after another name for a noun.
    let is_noun = nouns(first).iter().any(|it| root.find_subcommand(it).is_some());
    let last_words = [second.filter(|_| is_noun), noun.is_none().then_some(first)];
    for word in last_words.into_iter().flatten() {
        attempts.push(phrase(word));
        if singular(word) != word {
            attempts.push(under(root, &nouns(word), "list"));
        }
        attempts.push(nouns(word).into_iter().map(String::from).collect());
        let all: Vec<&str> = root.get_subcommands().map(Command::get_name).collect();
        let anywhere: Vec<_> = all.iter().flat_map(|it| under(root, &[it], word)).collect();
        // After a noun, a common verb such as `delete` says nothing about the right noun.
        if !is_noun || anywhere.len() == 1 {
            attempts.push(anywhere.into_iter().take(3).collect());
        }
    }
    let existing = attempts.into_iter().map(|it| it.into_iter().filter(exists).collect());
    let found = existing.into_iter().find(|it: &Vec<String>| !it.is_empty());
    found.unwrap_or_default()
}

fn singular(word: &str) -> &str {
    word.strip_suffix('s').filter(|it| it.len() > 1 && !it.ends_with('u')).unwrap_or(word)
}

fn phrase(typed: &str) -> Vec<String> {
    let found = PHRASES.iter().filter(|(all, _)| all.split('|').any(|it| it == typed));
    found.flat_map(|(_, meant)| meant.split('|')).map(String::from).collect()
}

/// The names that a word may stand for, the closest first.
fn nouns(word: &str) -> Vec<&str> {
    let word = singular(word);
    let others = NOUNS.iter().filter(|(_, words)| words.split(' ').any(|it| it == word));
    std::iter::once(word).chain(others.map(|(noun, _)| *noun)).collect()
}

/// The first of `nouns` that has this verb or one that means the same, with that verb.
fn under(root: &Command, nouns: &[&str], verb: &str) -> Vec<String> {
    let same = VERBS.iter().find(|all| all.split(' ').any(|it| it == verb));
    let verbs: Vec<&str> =
        [verb].into_iter().chain(same.into_iter().flat_map(|it| it.split(' '))).collect();
    let found = nouns.iter().find_map(|name| {
        let noun = root.find_subcommand(name)?;
        // `log produce` means `append`, not a topic's verb.
        let is_top_level =
            *name == "log" && (root.find_subcommand(verb).is_some() || !phrase(verb).is_empty());
        match verbs.iter().find(|it| noun.find_subcommand(it).is_some()) {
            Some(verb) => Some(vec![format!("{name} {verb}")]),
            None => is_top_level.then(Vec::new),
        }
    });
    found.unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::line;

    fn meant(typed: &str) -> Vec<String> {
        let root = line::command();
        let line: Vec<String> = typed.split(' ').map(String::from).collect();
        let unknown = &line[usize::from(root.find_subcommand(&line[0]).is_some())];
        commands(&root, &line, unknown)
    }

    #[test]
    fn flags_of_other_tools_lead_to_ours() {
        let tip = |flag| flag_tip(&line::command(), &["status".to_owned()], flag);
        for (flags, meant, _) in FLAGS {
            for flag in flags.split(' ') {
                assert!(tip(flag).is_some_and(|it| it.contains(&format!("'--{meant}'"))), "{flag}");
            }
        }
        assert_eq!(tip("--frobnicate"), None);
    }

    #[test]
    fn the_first_suggestion_does_what_was_typed() {
        for (typed, command) in [
            ("node list", "member list"),
            ("node ls", "member list"),
            ("nodes", "member list"),
            ("member drain n1", "node drain"),
            ("member rm n1", "member remove"),
            ("node status", "status"),
            ("cluster members", "member list"),
            ("cluster health", "status"),
            ("endpoint status", "status"),
            ("logs -o json", "log list"),
            ("logs create a", "log create"),
            ("LOG", "log"),
            ("list logs", "log list"),
            ("create log a", "log create"),
            ("log rm a", "log delete"),
            ("log read a", "read"),
            ("log produce a", "append"),
            ("ls", "log list"),
            ("rm a", "log delete"),
            ("trim a", "log trim"),
            ("produce a", "append"),
            ("consume a", "read"),
            ("group", "consumer"),
            ("topics", "topic list"),
            ("topic rm t", "topic delete"),
            ("topic read t", "topic consume"),
            ("group seek g", "consumer seek"),
            ("groups", "consumer list"),
            ("group describe g", "consumer describe"),
            ("user add alice", "user grant"),
            ("lease grant 60", "lease acquire"),
        ] {
            assert_eq!(meant(typed).first().map(String::as_str), Some(command), "{typed}");
        }
        for typed in ["frobnicate", "statsu", "log craete", "cert delete", "log orders"] {
            assert_eq!(meant(typed), [""; 0], "{typed}");
        }
    }
}
