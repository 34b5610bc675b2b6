//! Programs in a terminal of their own.

use crate::support::cluster::Cluster;
use crate::support::http::address;
use crate::support::program::program_path;
use crate::support::wait::wait_until;
use rustix::fs::{Mode, OFlags};
use rustix::pty::{OpenptFlags, grantpt, openpt, ptsname, unlockpt};
use rustix::termios::{Winsize, tcgetattr, tcsetwinsize};
use std::fs::File;
use std::io::{Read, Write};
use std::process::{Child, Command};

/// A terminal. It ends its program when it is dropped.
struct Terminal {
    /// The end of the user: takes keys, and returns what the program writes.
    user_end: File,
    program_end: File,
    screen: vt100::Parser,
}

impl Terminal {
    fn open() -> Self {
        let user_end = openpt(OpenptFlags::RDWR | OpenptFlags::NOCTTY).unwrap();
        grantpt(&user_end).unwrap();
        unlockpt(&user_end).unwrap();
        rustix::io::ioctl_fionbio(&user_end, true).unwrap();
        let path = ptsname(&user_end, Vec::new()).unwrap();
        let flags = OFlags::RDWR | OFlags::NOCTTY | OFlags::CLOEXEC;
        let program_end = rustix::fs::open(path, flags, Mode::empty()).unwrap().into();
        let mut screen = vt100::Parser::default();
        screen.process(b"$ ringcached top\r\n");
        let mut terminal = Self { user_end: user_end.into(), program_end, screen };
        terminal.resize(24, 80);
        terminal
    }

    fn run(&self, arguments: &[&str]) -> Child {
        // A program is told of a new size only by the terminal that controls its session.
        let mut program = Command::new("setsid");
        program.arg("--ctty").arg(program_path()).args(arguments);
        let end = || self.program_end.try_clone().unwrap();
        program.stdin(end()).stdout(end()).stderr(end()).spawn().unwrap()
    }

    fn resize(&mut self, rows: u16, columns: u16) {
        self.screen.set_size(rows.try_into().unwrap(), columns.try_into().unwrap());
        let size = Winsize { ws_row: rows, ws_col: columns, ws_xpixel: 0, ws_ypixel: 0 };
        tcsetwinsize(&self.program_end, size).unwrap();
    }

    fn press(&mut self, key: &str) {
        self.user_end.write_all(key.as_bytes()).unwrap();
    }

    /// The screen after everything that the program has written so far.
    fn screen(&mut self) -> &vt100::Screen {
        let mut bytes = [0; 4096];
        while let Ok(count @ 1..) = self.user_end.read(&mut bytes) {
            self.screen.process(&bytes[..count]);
        }
        self.screen.screen()
    }

    #[track_caller]
    fn expect(&mut self, text: &str) {
        wait_until(text, || self.screen().contents().contains(text));
    }

    /// The text, the cursor and the modes of the terminal, which a program must restore at its end.
    fn state(&mut self) -> (bool, String, String) {
        let modes = format!("{:?}", tcgetattr(&self.program_end).unwrap());
        let screen = self.screen();
        (screen.alternate_screen(), screen.state_formatted(), modes)
    }
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs setsid(1)")]
fn top_resizes_with_its_terminal_and_restores_it_on_linux() {
    let cluster = Cluster::builder().nodes(3).profile("local").start();
    let mut terminal = Terminal::open();
    let before = terminal.state();
    let mut top = terminal.run(&["top", "--server", &address(&cluster[0]).to_string()]);
    for text in ["HEALTHY", "node-0", "node-1", "node-2", "[Hot keys]"] {
        terminal.expect(text);
    }
    terminal.press("s");
    terminal.expect("s sort: ops/s");
    terminal.press("\t");
    terminal.expect("[Slow requests]");
    terminal.resize(40, 150);
    wait_until("only the new last row names the keys", || {
        let rows = terminal.screen().rows(0, 150).enumerate();
        rows.filter(|(_, text)| text.contains("q quit")).map(|(row, _)| row).eq([39])
    });
    assert!(terminal.screen().alternate_screen() && terminal.screen().hide_cursor());
    terminal.press("q");
    wait_until("it ends", || top.try_wait().unwrap().is_some());
    assert_eq!(top.wait().unwrap().code(), Some(0));
    assert_eq!(terminal.state(), before);
}

#[test]
#[ignore = "full suite"]
fn a_typed_password_is_not_shown() {
    let mut terminal = Terminal::open();
    let before = format!("{:?}", tcgetattr(&terminal.program_end).unwrap());
    let mut program = terminal.run(&["secret", "hash-password"]);
    for question in ["Password: ", "Repeat password: "] {
        terminal.expect(question);
        terminal.press("secret word\n");
    }
    terminal.expect("$argon2id$v=19$");
    wait_until("it ends", || program.try_wait().unwrap().is_some());
    assert!(!terminal.screen().contents().contains("secret"));
    assert_eq!(format!("{:?}", tcgetattr(&terminal.program_end).unwrap()), before);
}
