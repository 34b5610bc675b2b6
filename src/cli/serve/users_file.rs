//! Reads a file of users: TOML with rights, or memcached's lines of `name:password`.
//!
//! In TOML, each user is a table. A line that begins with a bracket shows that a file is TOML.
//! No right is given by default, so a file that is cut off grants nothing that the whole one does not.
//! Messages never quote the file, because it contains secrets.

use super::args;
use crate::options::{line_number, nearest};
use ringcached_node::{
    CommandGroup, CommandGroups, DEFAULT_USER, KeyPrefixes, Password, Rights, User,
};
use std::num::NonZeroU32;
use std::ops::Range;
use std::path::Path;
use toml::Spanned;
use toml::de::{DeTable, DeValue};

/// The settings of a user.
const SETTINGS: [&str; 4] = ["password", "commands", "key-prefixes", "rate-limit"];

/// The reason why a file is refused.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct UsersFault {
    /// The line, counted from one; none if the fault is not in a single one.
    pub(super) line: Option<usize>,
    pub(super) why: String,
}

/// A fault at these bytes of a TOML text.
type TomlFault = (Range<usize>, String);

/// Reads all users of a file.
pub(super) fn parse(text: &[u8]) -> Result<Vec<User>, UsersFault> {
    let is_toml =
        text.split(|&byte| byte == b'\n').any(|line| line.trim_ascii_start().starts_with(b"["));
    let users = if is_toml { parse_toml(text)? } else { parse_lines(text)? };
    if users.is_empty() {
        Err(UsersFault { line: None, why: "the file has no users".to_owned() })
    } else {
        Ok(users)
    }
}

/// Reads lines of the form `name:password`. Their users may do everything. Empty lines are ignored.
fn parse_lines(text: &[u8]) -> Result<Vec<User>, UsersFault> {
    let lines = (1..).zip(text.split(|&byte| byte == b'\n'));
    let lines = lines.map(|(number, line)| (number, line.strip_suffix(b"\r").unwrap_or(line)));
    let user = |(number, line): (usize, &[u8])| {
        let colon = line.iter().position(|&byte| byte == b':');
        let why = || UsersFault { line: Some(number), why: "expected name:password".to_owned() };
        let (name, password) = line.split_at(colon.ok_or_else(why)?);
        Ok(User {
            name: name.into(),
            password: Some(Password::Plain(password[1..].into())),
            rights: Rights::ALL,
            rate_limit: None,
        })
    };
    lines.filter(|(_, line)| !line.is_empty()).map(user).collect()
}

fn parse_toml(text: &[u8]) -> Result<Vec<User>, UsersFault> {
    let text = str::from_utf8(text).map_err(|error| {
        let line = text[..error.valid_up_to()].split(|&byte| byte == b'\n').count();
        UsersFault { line: Some(line), why: "not UTF-8".to_owned() }
    })?;
    let at =
        |(place, why): TomlFault| UsersFault { line: Some(line_number(text, place.start)), why };
    let table = DeTable::parse(text)
        .map_err(|error| at((error.span().unwrap_or_default(), error.message().to_owned())))?;
    let users = table.get_ref().iter().map(|(name, settings)| user(name, settings));
    users.collect::<Result<_, _>>().map_err(at)
}

fn user(
    name: &Spanned<impl AsRef<str>>,
    settings: &Spanned<DeValue<'_>>,
) -> Result<User, TomlFault> {
    let place = name.span();
    let name = name.get_ref().as_ref();
    let DeValue::Table(settings) = settings.get_ref() else {
        return Err((place, format!("`{name}` must be inside a user's section, such as [app]")));
    };
    let mut user = User {
        name: name.as_bytes().into(),
        password: None,
        rights: Rights { commands: CommandGroups::default(), keys: KeyPrefixes::ALL },
        rate_limit: None,
    };
    for (setting, value) in settings {
        match setting.get_ref().as_ref() {
            "password" => user.password = Some(password(name, value)?),
            "commands" => user.rights.commands = CommandGroups::of(&list(value, group)?),
            "key-prefixes" => {
                let prefixes = list(value, |prefix| Ok(string(prefix)?.as_bytes()))?;
                user.rights.keys = KeyPrefixes::of(prefixes);
            }
            "rate-limit" => user.rate_limit = Some(rate_limit(value)?),
            unknown => {
                let mut why = no_such("setting", unknown, &SETTINGS);
                if value.get_ref().is_table() {
                    why = format!("`{name}.{unknown}`: a name with dots needs quotes");
                }
                return Err((setting.span(), why));
            }
        }
    }
    let has = |wanted: &str| settings.keys().any(|setting| setting.get_ref() == wanted);
    if !has("commands") {
        return Err((place, format!("`{name}` needs `commands`, such as [\"read\", \"write\"]")));
    }
    if !has("key-prefixes") && user.rights.commands != CommandGroups::default() {
        return Err((place, format!("`{name}` needs `key-prefixes`; [\"\"] means all keys")));
    }
    Ok(user)
}

fn password(user: &str, value: &Spanned<DeValue<'_>>) -> Result<Password, TomlFault> {
    let refused = |why: String| (value.span(), why);
    if user == DEFAULT_USER {
        let why =
            format!("`{user}` is for clients that do not log in, so it can't have a password");
        return Err(refused(why));
    }
    if user.contains(' ') {
        return Err(refused(format!("`{user}` cannot log in, because the name contains a space")));
    }
    let advice = "hash it with `ringcached hash-password`";
    Password::parse_hash(string(value)?)
        .map_err(|why| refused(format!("the password is {why}; {advice}")))
}

fn rate_limit(value: &Spanned<DeValue<'_>>) -> Result<NonZeroU32, TomlFault> {
    let requests = match value.get_ref() {
        DeValue::Integer(requests) => requests.as_str(),
        _ => string(value)?,
    };
    args::rate(requests).map_err(|why| (value.span(), why))
}

fn group(value: &Spanned<DeValue<'_>>) -> Result<CommandGroup, TomlFault> {
    let name = string(value)?;
    let known = CommandGroup::ALL.into_iter().find(|group| group.name() == name);
    let names = CommandGroup::ALL.map(CommandGroup::name);
    known.ok_or_else(|| (value.span(), no_such("command group", name, &names)))
}

fn list<'a, T>(
    value: &'a Spanned<DeValue<'_>>,
    parse: impl Fn(&'a Spanned<DeValue<'_>>) -> Result<T, TomlFault>,
) -> Result<Vec<T>, TomlFault> {
    match value.get_ref() {
        DeValue::Array(values) => values.iter().map(parse).collect(),
        _ => Err((value.span(), "expected a list in brackets".to_owned())),
    }
}

fn string<'a>(value: &'a Spanned<DeValue<'_>>) -> Result<&'a str, TomlFault> {
    match value.get_ref() {
        DeValue::String(text) => Ok(text),
        _ => Err((value.span(), "expected a quoted string".to_owned())),
    }
}

/// Refuses a name, and tells the known one that it resembles, or else all.
fn no_such(what: &str, unknown: &str, known: &[&str]) -> String {
    match nearest(unknown, known.iter().copied()) {
        Some(name) => format!("unknown {what} `{unknown}`; did you mean `{name}`?"),
        None => format!("unknown {what} `{unknown}`; choose from {}", known.join(", ")),
    }
}

impl UsersFault {
    /// The fault with the name of the file.
    pub(super) fn in_file(&self, path: &Path) -> String {
        match self.line {
            Some(line) => format!("{}:{line}: {}", path.display(), self.why),
            None => format!("{}: {}", path.display(), self.why),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    const FILE: &str = r#"
# Programs
[app]
password = "$argon2id$v=19$m=64,t=1,p=1$c2FsdHNhbHQ$8m0KiTVsqPvbOZxZa9PNGw"
key-prefixes = ["app:", "session:"]
commands = ["read", "write"]
rate-limit = "10k"

["billing.example.com"]
commands = ["read", "stats"]
key-prefixes = [""]

[default]
commands = []
"#;

    fn fault(text: &str) -> (Option<usize>, String) {
        let fault = parse(text.as_bytes()).unwrap_err();
        (fault.line, fault.why)
    }

    #[test]
    fn tables_are_users_with_rights() {
        let users = parse(FILE.as_bytes()).unwrap();
        let find = |name: &str| users.iter().find(|user| *user.name == *name.as_bytes()).unwrap();
        let app = find("app");
        let billing = find("billing.example.com");
        assert!(app.rights.keys.cover(b"app:1") && !app.rights.keys.cover(b"other"));
        assert_eq!(
            (app.rights.commands, app.rate_limit),
            (
                CommandGroups::of(&[CommandGroup::Read, CommandGroup::Write]),
                NonZeroU32::new(10_000)
            )
        );
        assert!(matches!(app.password, Some(Password::Hash(_))) && billing.password.is_none());
        let commands = CommandGroups::of(&[CommandGroup::Read, CommandGroup::Stats]);
        assert_eq!(billing.rights, Rights { commands, keys: KeyPrefixes::ALL });
        assert_eq!(find("default").rights.commands, CommandGroups::default());
        assert_eq!(users.len(), 3);
    }

    #[test]
    fn a_file_that_is_cut_off_gives_nobody_other_rights() {
        let whole = parse(FILE.as_bytes()).unwrap();
        for cut in 0..FILE.len() {
            for user in parse(&FILE.as_bytes()[..cut]).unwrap_or_default() {
                let is_same = |it: &User| it.name == user.name && it.rights == user.rights;
                assert!(whole.iter().any(is_same), "{}", &FILE[..cut]);
            }
        }
    }

    #[test]
    fn lines_are_users_who_may_do_everything() {
        let users = parse(b"ann:one\r\n\n#bob:two:three\n").unwrap();
        let shown: Vec<_> = users.iter().map(|user| (&*user.name, &user.password)).collect();
        let plain = |password: &[u8]| Some(Password::Plain(password.into()));
        assert_eq!(shown, [(&b"ann"[..], &plain(b"one")), (b"#bob", &plain(b"two:three"))]);
        assert!(users.iter().all(|user| user.rights == Rights::ALL));
        assert_eq!(fault("a:b\nsecret\n"), (Some(2), "expected name:password".to_owned()));
        assert_eq!(fault("\n"), (None, "the file has no users".to_owned()));
    }

    #[test]
    fn faults_name_their_line_and_the_nearest_name() {
        let cases = [
            ("[a]\ncomands = []\n", 2, "did you mean `commands`?"),
            ("[a]\ncommands = [\n\"read\",\n\"wirte\"]\n", 4, "did you mean `write`?"),
            ("[a]\ncommands = [\"xyz\"]\n", 2, "choose from read, write, stats, admin"),
            ("[a]\ncommands = \"read\"\n", 2, "a list in brackets"),
            ("[a]\nkey-prefixes = [1]\n", 2, "a quoted string"),
            ("[a]\nrate-limit = 0\n", 2, "from 1 to"),
            ("[a]\npassword = \"secret\"\n", 2, "`ringcached hash-password`"),
            ("[default]\npassword = \"secret\"\n", 2, "do not log in"),
            ("[\"a b\"]\npassword = \"secret\"\n", 2, "contains a space"),
            ("rate-limit = 1\n[a]\ncommands = []\n", 1, "inside a user's section"),
            ("[a]\ncommands = []\n[b.example.com]\n", 3, "a name with dots needs quotes"),
            ("[a]\npassword = \"secret\n", 2, ""),
            ("[a]\n[a]\n", 2, ""),
            ("[a]\nkey-prefixes = []\n", 1, "needs `commands`"),
            ("[a]\ncommands = [\"read\"]\n", 1, "needs `key-prefixes`"),
        ];
        for (text, line, why) in cases {
            let fault = fault(text);
            assert!(fault.0 == Some(line) && fault.1.contains(why), "{text}: {fault:?}");
            assert!(!fault.1.contains("secret"), "{fault:?}");
        }
    }

    proptest! {
        /// Whatever an editor or a disk makes of a file, it is read or refused.
        #[test]
        fn damaged_files_are_refused_at_most(
            cut in 0..FILE.len(), len in 0..40_usize, put in "[\\[\\]\"=:.\n a-e\\PC]{0,6}",
        ) {
            let mut text = FILE.as_bytes().to_vec();
            text.splice(cut..(cut + len).min(FILE.len()), put.into_bytes());
            let lines = text.split(|&byte| byte == b'\n').count();
            if let Err(fault) = parse(&text) {
                prop_assert!(fault.line.is_none_or(|line| (1..=lines).contains(&line)));
            }
        }
    }
}
