//! Checks the README and the docs: every command runs, every link has a target, and every option
//! exists.
//!
//! `cli.rs` compares what the commands print. Nodes start at a free port, and requests to the
//! default port of the README go there.

use crate::support::cluster::listed;
use crate::support::connection::Connection;
use crate::support::folder::Folder;
use crate::support::node::Node;
use crate::support::program::{bench_program, program, send_signal};
use crate::support::wait::wait_until;
use std::cell::OnceCell;
use std::fs::{self, File};
use std::io::{BufRead, BufReader, Read};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::mpsc;
use std::thread;
use std::time::Duration;

/// The most time for one command; unoptimised builds are slow.
const COMMAND_TIME_MAX: Duration = Duration::from_secs(120);

/// The node that the README's proxy is told of.
const PROXY_SERVER: &str = "127.0.0.1:11211";

/// The peer address at which the README joins that node.
const DEFAULT_PEER: &str = "127.0.0.1:7946";

#[test]
#[ignore = "full suite"]
fn readme_commands_all_run() {
    let readme = read(&root().join("README.md"));
    let commands = commands(&readme);
    assert!(commands.len() > 2, "the README has its commands in `sh` blocks: {commands:?}");
    let mut ours = commands.iter().filter(|command| command.starts_with("cargo "));
    assert_eq!(ours.next().unwrap(), "cargo run --release", "the first one starts a node");
    assert_eq!(ours.next().unwrap(), "cargo test", "the second one tests it");
    let reader = Reader::default();
    assert_none(commands.iter().filter_map(|command| reader.attempt(command).err()));
    reader.node.into_inner().expect("some command asked a node").stop();
}

#[test]
fn every_link_has_a_target() {
    let dead = |file: PathBuf| {
        let links = links(&read(&file)).into_iter();
        let dead: Vec<_> = links.filter_map(|link| missing_target(&file, &link)).collect();
        dead.into_iter().map(move |why| format!("{}: {why}", shown(&file)))
    };
    assert_none(documents().into_iter().flat_map(dead));
}

#[test]
#[ignore = "full suite"]
fn examples_use_real_options() {
    let wrong = |file: PathBuf| {
        let examples = examples(&read(&file)).into_iter();
        let wrong: Vec<_> = examples.filter_map(|example| option_error(&example)).collect();
        wrong.into_iter().map(move |why| format!("{}: {why}", shown(&file)))
    };
    assert_none(documents().into_iter().flat_map(wrong));
}

#[test]
fn the_pages_for_contributors_name_code_that_exists() {
    ["docs/architecture.md", "docs/recovery.md"].into_iter().for_each(check_names_of_code);
}

fn check_names_of_code(page: &str) {
    let page = read(&root().join(page)).replace("```", "");
    let spans = page.split('`').skip(1).step_by(2);
    let names: Vec<&str> = spans.filter_map(|span| span.split(' ').next()).collect();

    let paths = names.iter().filter(|name| name.contains('/') && !name.starts_with('/'));
    let paths: Vec<_> = paths.collect();
    assert!(!paths.is_empty(), "the page names no files");
    for name in paths {
        let places = [root().join("src").join(name), root().join(name)];
        assert!(places.iter().any(|path| path.exists()), "{name} is not there");
    }
}

#[test]
fn broken_commands_are_noticed() {
    let broken = [
        "cargo run --release -- ring show --nodes 0",
        "cargo run --release -- ring show --nodes 3 --no-such-option",
        "cargo run --release -- ring plan --nodes 3 --add weight=1 --check 'moved<0.5x'",
        "cargo run --release -- -U 11211",
        "cargo run --release -- --no-such-option",
        "cargo run --release -- bench --server 127.0.0.1:11211",
        "cargo test | tail",
        "curl example.org",
    ];
    let reader = Reader::default();
    for command in broken {
        assert!(reader.attempt(command).is_err(), "{command}");
    }
    assert!(option_error("ringcached ring show --no-such-option").is_some());
    assert!(option_error("ringcached no-such-command").is_some());
    assert!(option_error("ringcached bench --rate 1").is_some());
    assert!(option_error("ringcached-bench load --no-such-option").is_some());
    assert_eq!(option_error("ringcached-bench load --rate 1"), None);
}

#[test]
fn dead_links_are_noticed() {
    let readme = root().join("README.md");
    let text = "[a](no/such.md) ![b](Cargo.toml) `[c](code.md)` [d](#no-such-heading)";
    let dead: Vec<_> =
        links(text).iter().filter_map(|link| missing_target(&readme, link)).collect();
    assert_eq!(dead, ["no/such.md is not there", "#no-such-heading is no heading"]);
}

#[test]
fn anchors_match_those_of_github() {
    assert_eq!(anchor("The path of one key, today"), "the-path-of-one-key-today");
    assert_eq!(anchor("`ring plan` and 2^16 slots"), "ring-plan-and-216-slots");
}

/// The meaning of a command in the README.
#[derive(Debug)]
enum ReadmeCommand {
    /// Runs the program with these arguments until it ends.
    Program(Vec<String>),
    /// Starts a node with these arguments.
    Node(Vec<String>),
    /// Starts another node of its cluster with these arguments.
    Member(Vec<String>),
    /// Starts a demo cluster with these arguments.
    Demo(Vec<String>),
    /// Starts a proxy with these arguments.
    Proxy(Vec<String>),
    /// Runs the ring benchmark with these arguments.
    RingBenchmark(String),
    /// Runs the tests, which include this one.
    Tests,
}

impl ReadmeCommand {
    fn new(command: &str) -> Result<Self, String> {
        let words = words(command)?;
        let words: Vec<&str> = words.iter().map(String::as_str).collect();
        match words[..] {
            ["cargo", "test"] => Ok(Self::Tests),
            ["cargo", "run", "--release"] => Ok(Self::Node(Vec::new())),
            [
                "cargo",
                "run",
                "--release",
                "--bin",
                "ringcached-bench",
                "--",
                "ring",
                ref rest @ ..,
            ] => Ok(Self::RingBenchmark(rest.join(" "))),
            ["cargo", "run", "--release", "--", "demo", ref rest @ ..] => {
                Ok(Self::Demo(owned(["demo"].iter().chain(rest))))
            }
            ["cargo", "run", "--release", "--", "proxy", ref rest @ ..] => {
                Ok(Self::Proxy(owned(["proxy"].iter().chain(rest))))
            }
            ["cargo", "run", "--release", "--", first, ref rest @ ..] => {
                let arguments = owned([first].iter().chain(rest));
                if arguments.iter().any(|word| word == "--join") {
                    return Ok(Self::Member(arguments));
                }
                let is_node = first.starts_with('-') && !["--help", "--version"].contains(&first);
                Ok(if is_node { Self::Node(arguments) } else { Self::Program(arguments) })
            }
            _ => Err(format!("{command}: a command of no known kind")),
        }
    }
}

fn owned<'a>(words: impl Iterator<Item = &'a &'a str>) -> Vec<String> {
    words.map(ToString::to_string).collect()
}

/// A reader who runs the commands of the README one after another.
#[derive(Default)]
struct Reader {
    /// Started on first use.
    node: OnceCell<Node>,
}

impl Reader {
    /// Runs a command like a reader would. An error says what went wrong.
    fn attempt(&self, command: &str) -> Result<(), String> {
        self.execute(ReadmeCommand::new(command)?).map_err(|why| format!("{command}: {why}"))
    }

    fn execute(&self, wanted: ReadmeCommand) -> Result<(), String> {
        match wanted {
            ReadmeCommand::Tests => Ok(()),
            ReadmeCommand::Program(arguments) => require_output(&run(&arguments)?),
            ReadmeCommand::Node(arguments) => {
                let node = start_node(&arguments)?;
                let answer = netcat(&node, b"set k 0 0 1\r\nv\r\nget k\r\nquit\r\n");
                node.stop();
                match &answer[..] {
                    "STORED\r\nVALUE k 0 1\r\nv\r\nEND\r\n" => Ok(()),
                    _ => Err(format!("a get after a set gives {answer:?}")),
                }
            }
            ReadmeCommand::Member(arguments) => self.join(&arguments),
            ReadmeCommand::Demo(arguments) => demo(&arguments),
            ReadmeCommand::Proxy(arguments) => proxy(&arguments, self.node()?),
            ReadmeCommand::RingBenchmark(arguments) => ring_benchmark(&arguments),
        }
    }

    /// Starts a node that joins the first one.
    fn join(&self, arguments: &[String]) -> Result<(), String> {
        let first = self.node()?;
        let line = arguments.join(" ").replace(DEFAULT_PEER, &first.peer().to_string());
        let second = start_node(&words(&line)?)?;
        wait_until("the two nodes are one cluster", || listed(first) == 2);
        second.stop();
        Ok(())
    }

    fn node(&self) -> Result<&Node, String> {
        if self.node.get().is_none() {
            let _ = self.node.set(start_node(&[])?);
        }
        Ok(self.node.get().expect("just started"))
    }
}

/// Checks that a demo starts, names its three nodes, and ends when told to.
fn demo(arguments: &[String]) -> Result<(), String> {
    let mut command = program("");
    command.args(arguments).stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::null());
    let mut child = command.spawn().unwrap();
    let mut lines = BufReader::new(child.stdout.take().unwrap()).lines().map_while(Result::ok);
    let introduction = lines.by_ref().take_while(|line| !line.starts_with("Console:"));
    let listed = introduction.filter(|line| line.contains(" clients ")).count();
    assert!(send_signal("TERM", child.id()));
    let status = child.wait().unwrap();
    let is_ok = listed == 3 && status.success();
    if is_ok { Ok(()) } else { Err(format!("{listed} nodes, and then {status}")) }
}

/// Checks that a proxy, but at a free port, passes a write on to the node.
fn proxy(arguments: &[String], node: &Node) -> Result<(), String> {
    let line = arguments.join(" ").replace(PROXY_SERVER, &node.address().to_string());
    let mut command = program(&line.replace("-p 11311", "-p 0"));
    let mut child = command.stderr(Stdio::piped()).spawn().unwrap();
    let mut log = BufReader::new(child.stderr.take().unwrap()).lines().map_while(Result::ok);
    let address =
        log.find_map(|line| line.split_once("listening on ")?.1.split(',').next()?.parse().ok());
    let answer = address.map(|address| Connection::open(address).request("ms proxied 1\r\nv\r\n"));
    send_signal("TERM", child.id());
    let status = child.wait().unwrap();
    let is_ok = status.success() && netcat(node, b"mg proxied\r\nquit\r\n") == "HD\r\n";
    if is_ok { Ok(()) } else { Err(format!("{answer:?}, and then {status}")) }
}

/// Checks that the benchmark draws its overview. Fewer keys keep an unoptimised build quick.
fn ring_benchmark(arguments: &str) -> Result<(), String> {
    let folder = Folder::new();
    let mut command = bench_program(&format!("ring {arguments} --keys 10k --repeat 1"));
    let output = command.current_dir(folder.path()).output().unwrap();
    let has_drawn = folder.join("ring-charts/overview.svg").exists();
    if output.status.success() && has_drawn { Ok(()) } else { Err(format!("{output:?}")) }
}

fn require_output(answer: &str) -> Result<(), String> {
    if answer.trim().is_empty() { Err("printed nothing".to_owned()) } else { Ok(()) }
}

fn start_node(arguments: &[String]) -> Result<Node, String> {
    let mut node = Node::builder().args(arguments).flags("-p 0").spawn();
    node.try_become_ready()?;
    Ok(node)
}

/// Sends bytes and returns everything until the node closes the connection.
fn netcat(node: &Node, bytes: &[u8]) -> String {
    let mut client = node.connect();
    client.send(bytes);
    client.rest()
}

/// Splits a line into words like a shell. Quotes work; other special characters are refused.
fn words(line: &str) -> Result<Vec<String>, String> {
    let mut words = vec![String::new()];
    let mut quote = None;
    for letter in line.chars() {
        let word = words.last_mut().expect("never empty");
        match (quote, letter) {
            (Some(open), _) if open == letter => quote = None,
            (None, '\'' | '"') => quote = Some(letter),
            (None, ' ') => words.push(String::new()),
            (None, '|' | '&' | ';' | '<' | '>' | '$' | '\\' | '`' | '*' | '(' | '#') => {
                return Err(format!("{line}: `{letter}` needs a shell"));
            }
            _ => word.push(letter),
        }
    }
    words.retain(|word| !word.is_empty());
    if quote.is_some() { Err(format!("{line}: a quote stays open")) } else { Ok(words) }
}

/// Runs the program in an empty folder, with a time limit, and returns its output.
fn run(arguments: &[String]) -> Result<String, String> {
    run_program(program(""), arguments)
}

fn run_program(mut program: Command, arguments: &[String]) -> Result<String, String> {
    let folder = Folder::new();
    let complaints = folder.join("stderr");
    let mut child = program
        .args(arguments)
        .current_dir(folder.path())
        .stdout(Stdio::piped())
        .stderr(File::create(&complaints).unwrap())
        .spawn()
        .unwrap();
    let mut pipe = child.stdout.take().unwrap();
    let (sender, receiver) = mpsc::channel();
    thread::spawn(move || {
        let mut bytes = Vec::new();
        let read = pipe.read_to_end(&mut bytes).map(|_| bytes);
        // After the time limit, there is no receiver any more.
        let _ = sender.send(read);
    });
    let Ok(stdout) = receiver.recv_timeout(COMMAND_TIME_MAX) else {
        child.kill().unwrap();
        child.wait().unwrap();
        return Err(format!("not done after {COMMAND_TIME_MAX:?}"));
    };
    let status = child.wait().unwrap();
    let complaint = read(&complaints);
    if status.success() {
        Ok(String::from_utf8_lossy(&stdout.unwrap()).into_owned())
    } else {
        Err(format!("{status}: {}", complaint.trim()))
    }
}

/// Why the program would refuse the options of an example, if it does. Its own help must list them.
fn option_error(example: &str) -> Option<String> {
    // Whatever a shell does with the output is not part of the command.
    let (name, arguments) = example.split_once(' ')?;
    let words = arguments.split_whitespace().take_while(|word| !["|", ">", ">>"].contains(word));
    let words: Vec<&str> = words.collect();
    let command = words.iter().take_while(|word| !word.starts_with('-'));
    let mut asked: Vec<String> = command.map(ToString::to_string).collect();
    asked.push("--help".to_owned());
    let program = if name == "ringcached" { program("") } else { bench_program("") };
    let help = match run_program(program, &asked) {
        Ok(help) => help,
        Err(why) => return Some(format!("`{example}`: {why}")),
    };
    let known: Vec<&str> = help.split(|c: char| !c.is_ascii_alphanumeric() && c != '-').collect();
    let options = words.iter().filter(|word| word.starts_with('-'));
    let mut names = options.map(|option| option.split_once('=').map_or(*option, |(name, _)| name));
    let unknown = names.find(|name| !known.contains(name))?;
    Some(format!("`{example}`: no option {unknown}"))
}

/// Why a link has no target, if so. Links to other sites are not checked.
fn missing_target(file: &Path, link: &str) -> Option<String> {
    if link.contains("://") || link.starts_with("mailto:") {
        return None;
    }
    let (path, heading) = link.split_once('#').map_or((link, None), |(p, h)| (p, Some(h)));
    let target = match path {
        "" => file.to_path_buf(),
        path => file.parent().unwrap().join(path),
    };
    if !target.exists() {
        return Some(format!("{link} is not there"));
    }
    let has = |heading: &str| headings(&read(&target)).iter().any(|name| anchor(name) == heading);
    (!heading.is_none_or(has)).then(|| format!("{link} is no heading"))
}

/// The targets of all links and images in a text.
fn links(text: &str) -> Vec<String> {
    let prose = lines(text).filter(|line| line.fence.is_none());
    let link = |text: &str| Some(text.split_once(')')?.0.to_owned());
    prose
        .flat_map(|line| {
            // Every second part lies between backticks.
            let words: String = line.text.split('`').step_by(2).collect();
            words.split("](").skip(1).filter_map(link).collect::<Vec<_>>()
        })
        .collect()
}

fn headings(text: &str) -> Vec<String> {
    let prose = lines(text).filter(|line| line.fence.is_none() && line.text.starts_with('#'));
    prose.map(|line| line.text.trim_start_matches('#').trim().to_owned()).collect()
}

/// The anchor that GitHub gives to a heading.
fn anchor(heading: &str) -> String {
    let kept = heading.chars().filter(|c| c.is_alphanumeric() || "-_ ".contains(*c));
    kept.map(|c| if c == ' ' { '-' } else { c.to_ascii_lowercase() }).collect()
}

/// The lines of all `sh` blocks, without comments.
fn commands(text: &str) -> Vec<String> {
    let block = lines(text).filter(|line| line.fence == Some("sh"));
    let commands = block.map(|line| line.text.split(" #").next().unwrap_or_default().trim());
    let commands = commands.filter(|command| !command.is_empty() && !command.starts_with('#'));
    commands.map(str::to_owned).collect()
}

/// Every call of one of the programs in a text: in `sh` blocks and between backticks.
fn examples(text: &str) -> Vec<String> {
    let prose = lines(text).filter(|line| line.fence.is_none());
    let spans = prose.flat_map(|line| line.text.split('`').skip(1).step_by(2));
    let call = |shown: &str| {
        let Some(rest) = shown.strip_prefix("cargo run ") else {
            let is_call = ["ringcached ", "ringcached-bench "]
                .iter()
                .any(|program| shown.starts_with(program));
            return is_call.then(|| shown.to_owned());
        };
        let (options, arguments) = rest.split_once("-- ")?;
        if options.contains("--bin scale") {
            return None;
        }
        if options.contains("--example modulo") {
            return Some(format!("ringcached-bench ring {arguments}"));
        }
        let is_bench = options.contains("--bin ringcached-bench");
        Some(format!("{} {arguments}", if is_bench { "ringcached-bench" } else { "ringcached" }))
    };
    let commands = commands(text);
    spans.chain(commands.iter().map(String::as_str)).filter_map(call).collect()
}

/// A line of Markdown.
struct Line<'a> {
    text: &'a str,
    /// The language of the fenced block around it, if there is one.
    fence: Option<&'a str>,
}

/// All lines except the fences themselves.
fn lines(text: &str) -> impl Iterator<Item = Line<'_>> {
    let mut fence = None;
    text.lines().filter_map(move |text| match (text.trim_start().strip_prefix("```"), fence) {
        (Some(language), None) => {
            fence = Some(language.trim());
            None
        }
        (Some(_), Some(_)) => {
            fence = None;
            None
        }
        (None, _) => Some(Line { text, fence }),
    })
}

/// The README and all files under `docs/`.
fn documents() -> Vec<PathBuf> {
    let mut files = vec![root().join("README.md")];
    collect(&root().join("docs"), &mut files);
    files.sort();
    assert!(files.len() > 2, "{files:?}");
    files
}

fn collect(folder: &Path, files: &mut Vec<PathBuf>) {
    for entry in fs::read_dir(folder).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            collect(&path, files);
        } else if path.extension().is_some_and(|extension| extension == "md") {
            files.push(path);
        }
    }
}

fn root() -> PathBuf {
    env!("CARGO_MANIFEST_DIR").into()
}

fn read(file: &Path) -> String {
    fs::read_to_string(file).unwrap_or_else(|error| panic!("{}: {error}", file.display()))
}

fn shown(file: &Path) -> String {
    file.strip_prefix(root()).unwrap().display().to_string()
}

/// Fails with all findings at once, so that one run shows everything to fix.
fn assert_none(found: impl Iterator<Item = String>) {
    let found: Vec<String> = found.collect();
    assert!(found.is_empty(), "{} wrong:\n  {}", found.len(), found.join("\n  "));
}
