//! The program of `docs/use/embedding.md`, and the tests that compare it with the page and run it.

use ringwood_net::{Cluster, Record};

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let cluster = Cluster::start("data".as_ref(), Default::default())?;
    let orders = cluster.connect().await?.log("orders");
    orders.create_if_missing().await?;
    orders.append(Record::new("paid").with_key("o-17")).await?;
    let mut records = orders.read(..).await?;
    while let Some(record) = records.next().await? {
        println!("{} {:?}", record.offset, record.text());
    }
    Ok(cluster.stop()?)
}

mod tests {
    use std::process::Command;

    const PAGE: &str = include_str!("../../../docs/use/embedding.md");
    /// Set in the process that runs the program.
    const CHILD: &str = "RINGWOOD_TEST_EMBEDDING";

    /// The page's only code block in this language.
    fn block(language: &str) -> &'static str {
        let blocks = Vec::from_iter(PAGE.split(&format!("```{language}\n")).skip(1));
        assert_eq!(blocks.len(), 1, "{language} blocks");
        blocks[0].split_once("```").unwrap().0
    }

    #[test]
    fn the_page_shows_this_program() {
        let (_, source) = include_str!("embedding.rs").split_once("\n\n").unwrap();
        let (program, _) = source.split_once("\nmod tests").unwrap();
        assert_eq!(block("rust"), program);
        assert!(program.lines().count() <= 15);
    }

    /// The program writes to its working directory, so it needs a process of its own.
    #[test]
    fn the_second_run_prints_what_the_page_shows() {
        if std::env::var_os(CHILD).is_some() {
            return super::main().unwrap();
        }
        let dir = ringwood_testing::tempdir();
        let mut command = Command::new(std::env::current_exe().unwrap());
        let name = "embedding::tests::the_second_run_prints_what_the_page_shows";
        command.args(["--exact", name, "--nocapture"]);
        command.env(CHILD, "1").current_dir(&dir);
        let [_, printed] = [(); 2].map(|()| {
            let output = command.output().unwrap();
            assert!(output.status.success(), "{output:?}");
            String::from_utf8(output.stdout).unwrap()
        });
        assert!(printed.contains(block("text")), "{printed}");
    }
}
