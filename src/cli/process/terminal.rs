//! Terminal support: its size, and a full-screen mode with unbuffered key input.

use std::fmt::Write as _;
use std::io::{self, IsTerminal, Read, Write};

use rustix::termios::{LocalModes, OptionalActions, SpecialCodeIndex, Termios, tcgetattr, tcgetwinsize, tcsetattr};
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::mpsc;

/// Switches to the alternate screen, hides the cursor and disables line wrapping. `LEAVE` undoes this.
const ENTER: &str = "\x1b[?1049h\x1b[?25l\x1b[?7l";
const LEAVE: &str = "\x1b[?7h\x1b[?25h\x1b[?1049l";
/// The byte sequences of the supported keys. Arrow keys have two encodings.
const KEYS: [(&[&str], Keypress); 7] = [
    (&["q", "Q"], Keypress::Quit),
    (&["k", "\x1b[A", "\x1bOA"], Keypress::Up),
    (&["j", "\n", "\x1b[B", "\x1bOB"], Keypress::Down),
    (&["l", "\x1b[C", "\x1bOC"], Keypress::Right),
    (&["h", "\x1b[D", "\x1bOD"], Keypress::Left),
    (&["b", "\x1b[5~"], Keypress::PageUp),
    (&[" ", "\x1b[6~"], Keypress::PageDown),
];

/// The action that a key requests.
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

/// The rows and columns, if standard output is a terminal that reports its size.
pub fn size() -> Option<(usize, usize)> {
    let size = tcgetwinsize(io::stdout()).ok();
    size.map(|size| (usize::from(size.ws_row), usize::from(size.ws_col))).filter(|(rows, columns)| rows * columns > 0)
}

/// Full-screen mode. Dropping it restores the terminal.
pub struct FullScreen {
    modes_before: Option<Termios>,
    keys: mpsc::Receiver<Keypress>,
    resized: Signal,
}

impl FullScreen {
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

    /// Waits for a key. Returns `None` if the terminal was resized.
    pub async fn next(&mut self) -> Option<Keypress> {
        tokio::select! {
            Some(key) = self.keys.recv() => Some(key),
            _ = self.resized.recv() => None,
        }
    }

    /// Draws styled lines, and a status line below them. The screen is not cleared first, to avoid flicker.
    pub fn draw(&self, lines: impl Iterator<Item = (&'static str, String)>, last: &str) -> io::Result<()> {
        let mut out = "\x1b[H".to_owned();
        for (style, line) in lines {
            // Clear each line before writing it: clearing afterwards would erase the end of a full-width line.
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
            let _ = tcsetattr(io::stdin(), OptionalActions::Now, modes);
        }
    }
}

pub fn write(text: &str) -> io::Result<()> {
    let mut stdout = io::stdout().lock();
    stdout.write_all(text.as_bytes()).and_then(|()| stdout.flush())
}

/// Disables line buffering and echo. Returns the previous modes.
fn take_keys() -> Option<Termios> {
    let before = tcgetattr(io::stdin()).ok()?;
    let mut modes = before.clone();
    modes.local_modes -= LocalModes::ICANON | LocalModes::ECHO;
    let codes = &mut modes.special_codes;
    (codes[SpecialCodeIndex::VMIN], codes[SpecialCodeIndex::VTIME]) = (1, 0);
    // Disable the suspend and quit keys, which would return to the shell with the terminal in this mode.
    (codes[SpecialCodeIndex::VSUSP], codes[SpecialCodeIndex::VQUIT]) = (libc::_POSIX_VDISABLE, libc::_POSIX_VDISABLE);
    tcsetattr(io::stdin(), OptionalActions::Now, &modes).ok().map(|()| before)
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
        // Skip an unknown sequence entirely: F2 ends in a `Q`.
        let unknown = if bytes.starts_with(b"\x1bO") { bytes.len().min(3) } else { 1 };
        bytes = &bytes[found.map_or(unknown, |(form, _)| form.len())..];
    }
    keys
}
