//! The terminal: its size, and all of its screen for a while, with keys as they are typed.

use std::fmt::Write as _;
use std::io::{self, IsTerminal, Read, Write};

use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::mpsc;

/// To the other screen, without a cursor and without wrapping lines; and back.
const ENTER: &str = "\x1b[?1049h\x1b[?25l\x1b[?7l";
const LEAVE: &str = "\x1b[?7h\x1b[?25h\x1b[?1049l";
/// What keys send. Arrows have two forms.
const KEYS: [(&[&str], Keypress); 7] = [
    (&["q", "Q"], Keypress::Quit),
    (&["k", "\x1b[A", "\x1bOA"], Keypress::Up),
    (&["j", "\n", "\x1b[B", "\x1bOB"], Keypress::Down),
    (&["l", "\x1b[C", "\x1bOC"], Keypress::Right),
    (&["h", "\x1b[D", "\x1bOD"], Keypress::Left),
    (&["b", "\x1b[5~"], Keypress::PageUp),
    (&[" ", "\x1b[6~"], Keypress::PageDown),
];

/// What somebody wants by a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Keypress {
    Quit,
    Up,
    Down,
    Left,
    Right,
    PageUp,
    PageDown,
}

/// Rows and columns, if the output goes to a terminal that tells.
pub fn size() -> Option<(usize, usize)> {
    // SAFETY: all zeroes is a window size, and the call writes nothing but one.
    let size = unsafe {
        let mut size: libc::winsize = std::mem::zeroed();
        (libc::ioctl(libc::STDOUT_FILENO, libc::TIOCGWINSZ, &raw mut size) == 0).then_some(size)
    };
    size.map(|size| (usize::from(size.ws_row), usize::from(size.ws_col))).filter(|(rows, columns)| rows * columns > 0)
}

/// The whole screen, until this is dropped: then the terminal is as it was.
pub struct FullScreen {
    modes_before: Option<libc::termios>,
    keys: mpsc::Receiver<Keypress>,
    resized: Signal,
}

impl FullScreen {
    /// Takes the screen.
    pub fn enter() -> io::Result<Self> {
        let (sender, keys) = mpsc::channel(64);
        let resized = signal(SignalKind::window_change())?;
        let screen = Self { modes_before: io::stdin().is_terminal().then(take_keys).flatten(), keys, resized };
        if screen.modes_before.is_some() {
            std::thread::Builder::new().name("pontoon-keys".to_owned()).spawn(move || read_keys(&sender))?;
        }
        write(ENTER)?;
        Ok(screen)
    }

    /// Waits for a key; none: the screen has another size.
    pub async fn next(&mut self) -> Option<Keypress> {
        tokio::select! {
            Some(key) = self.keys.recv() => Some(key),
            _ = self.resized.recv() => None,
        }
    }

    /// Draws lines, each in its style, and a last one below them. Nothing is cleared before, so nothing flickers.
    pub fn draw(&self, lines: impl Iterator<Item = (&'static str, String)>, last: &str) -> io::Result<()> {
        let mut out = "\x1b[H".to_owned();
        for (style, line) in lines {
            // A line that fills the width would lose its end to a clearing that comes after it.
            write!(out, "\x1b[2K\x1b[{style}m{line}\x1b[0m\r\n").expect("a String takes all text");
        }
        write(&format!("{out}\x1b[7m{last}\x1b[0m\x1b[J"))
    }
}

impl Drop for FullScreen {
    fn drop(&mut self) {
        // The terminal may be gone.
        let _ = write(LEAVE);
        if let Some(modes) = &self.modes_before {
            // SAFETY: the call reads one set of modes.
            unsafe { libc::tcsetattr(libc::STDIN_FILENO, libc::TCSANOW, modes) };
        }
    }
}

fn write(text: &str) -> io::Result<()> {
    let mut stdout = io::stdout().lock();
    stdout.write_all(text.as_bytes()).and_then(|()| stdout.flush())
}

/// Has keys come one by one and unseen. Returns how it was before.
fn take_keys() -> Option<libc::termios> {
    // SAFETY: all zeroes is a set of modes, and the calls read and write nothing but one.
    unsafe {
        let mut before: libc::termios = std::mem::zeroed();
        (libc::tcgetattr(libc::STDIN_FILENO, &raw mut before) == 0).then_some(())?;
        let mut modes = before;
        modes.c_lflag &= !(libc::ICANON | libc::ECHO);
        (modes.c_cc[libc::VMIN], modes.c_cc[libc::VTIME]) = (1, 0);
        // These two would leave the shell a terminal in this state.
        (modes.c_cc[libc::VSUSP], modes.c_cc[libc::VQUIT]) = (libc::_POSIX_VDISABLE, libc::_POSIX_VDISABLE);
        (libc::tcsetattr(libc::STDIN_FILENO, libc::TCSANOW, &raw const modes) == 0).then_some(before)
    }
}

fn read_keys(sender: &mpsc::Sender<Keypress>) {
    let mut bytes = [0; 256];
    while let Ok(count @ 1..) = io::stdin().read(&mut bytes) {
        if keys_in(&bytes[..count]).into_iter().any(|key| sender.blocking_send(key).is_err()) {
            return;
        }
    }
}

fn keys_in(mut bytes: &[u8]) -> Vec<Keypress> {
    let mut keys = Vec::new();
    while !bytes.is_empty() {
        let mut forms = KEYS.iter().flat_map(|(forms, key)| forms.iter().map(move |form| (form.as_bytes(), *key)));
        let found = forms.find(|(form, _)| bytes.starts_with(form));
        keys.extend(found.map(|(_, key)| key));
        // Other keys are passed over whole: F2 ends in a Q.
        let unknown = if bytes.starts_with(b"\x1bO") { bytes.len().min(3) } else { 1 };
        bytes = &bytes[found.map_or(unknown, |(form, _)| form.len())..];
    }
    keys
}
