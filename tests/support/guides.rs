//! The guides as a test reads them: `sh` blocks, and three kinds of comment that readers don't see.
//!
//! - `<!-- test: COMMAND -->` does what the prose asks the reader to do, or checks the result.
//! - `<!-- tested by FILE -->`, right before a block, leaves that block to another test.
//! - `<!-- input of COMMAND -->`, right before a block, passes that block to the command.
//!
//! Everything else is part of the page's script, so no command goes untested by accident.

use std::fs;
use std::path::Path;

const ROOT: &str = env!("CARGO_MANIFEST_DIR");

/// A page whose commands all run in a test.
#[derive(Debug)]
pub(crate) struct Guide {
    /// Its path below `docs/`.
    pub(crate) name: String,
    /// The hidden steps and the blocks that no other test runs, in the order of the page.
    pub(crate) script: String,
    pub(crate) delegated: Vec<DelegatedBlock>,
}

/// A block that needs more than nodes, such as systemd or Docker.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct DelegatedBlock {
    /// The test that runs it, as a path from the root of the repository.
    pub(crate) test: String,
    pub(crate) commands: String,
}

impl Guide {
    pub(crate) fn all() -> Vec<Self> {
        let docs = Path::new(ROOT).join("docs");
        let guides = fs::read_dir(docs.join("guides")).unwrap();
        let guides = guides.map(|file| format!("guides/{}", file.unwrap().file_name().display()));
        let pages = [
            "getting-started.md",
            "deploy.md",
            "install.md",
            "operations.md",
            "proxy.md",
            "namespaces.md",
            "flash.md",
            "ring.md",
            "ring-benchmark.md",
        ]
        .map(str::to_owned);
        pages
            .into_iter()
            .chain(guides)
            .filter(|name| Path::new(name).extension().is_some_and(|extension| extension == "md"))
            .map(|name| Self::parse(&name, &fs::read_to_string(docs.join(&name)).unwrap()))
            .collect()
    }

    pub(crate) fn parse(name: &str, markdown: &str) -> Self {
        let mut script = String::new();
        let mut delegated = Vec::new();
        let mut tested_by = None;
        let mut input_of = None;
        let mut lines = markdown.lines();
        while let Some(line) = lines.next() {
            if let Some((indent, language)) = fence(line) {
                let block = lines.by_ref().take_while(|line| fence(line).is_none());
                let block =
                    block.flat_map(|line| [line.strip_prefix(indent).unwrap_or(line), "\n"]);
                let commands: String = block.collect();
                if let Some(command) = input_of.take() {
                    script.extend([command, " <<'BLOCK'\n", &commands, "BLOCK\n"]);
                }
                let is_shell = ["sh", "bash", "shell", "console"].contains(&language);
                match tested_by.take() {
                    _ if !is_shell => {}
                    Some(test) => delegated.push(DelegatedBlock { test, commands }),
                    None => script += &commands,
                }
            } else if let Some(step) = comment(line, "test:") {
                script.extend([step, "\n"]);
            } else if !line.trim().is_empty() {
                tested_by = comment(line, "tested by").map(str::to_owned);
                input_of = comment(line, "input of");
            }
        }
        Self { name: name.to_owned(), script, delegated }
    }
}

/// The indentation and the language of a line that opens or closes a block.
fn fence(line: &str) -> Option<(&str, &str)> {
    let (indent, language) = line.split_once("```")?;
    indent.trim().is_empty().then_some((indent, language.trim()))
}

/// The rest of a comment that fills this line and starts with `keyword`.
fn comment<'a>(line: &'a str, keyword: &str) -> Option<&'a str> {
    let text = line.trim().strip_prefix("<!--")?.strip_suffix("-->")?;
    Some(text.trim().strip_prefix(keyword)?.trim())
}
