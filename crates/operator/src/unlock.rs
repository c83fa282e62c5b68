//! Reads the passphrase or secret shares of a locked domain key from a file, standard input or the terminal.
//!
//! The domain key is the root key that encrypts a Region's secrets. Its file is *locked* if it is encrypted with a
//! passphrase or with secret shares. These secrets never appear on a command line or in the environment, and this
//! module neither stores nor prints them. It also reads the passphrases of backups, and the codes that decrypt the
//! bundles of `keyrum cluster bundle`.

use std::fs::File;
use std::io::{self, IsTerminal, Read};
use std::path::{Path, PathBuf};

use keyrum_control::signals::Signals;
use keyrum_crypto::{DomainKeyFile, InvalidUnlock, KeyFileError, KeyFileProtection, PASSPHRASE_CHARS_MIN, Unlock};
use keyrum_node::data::DataDir;
use keyrum_runtime::World;
use keyrum_terminal::output;
use keyrum_types::text;
use rustix::termios::{LocalModes, OptionalActions, Termios, tcgetattr, tcsetattr};
use zeroize::Zeroizing;

use crate::{Failure, exposure, ownership};

/// The maximum size of the input, which is enough for hundreds of shares.
const TEXT_BYTES_MAX: usize = 64 << 10;

/// Why a passphrase or shares could not be obtained.
#[derive(Debug, thiserror::Error)]
enum UnlockError {
    #[error(
        "{subject} is locked: {requirement}. Nothing was changed; pass a file with the passphrase or shares to --unlock (- for \
         standard input), or run the command in a terminal to be prompted"
    )]
    NotProvided { subject: String, requirement: String },
    #[error("{}: {cause}. Nothing was changed", file.display())]
    Unreadable { file: PathBuf, cause: io::Error },
    #[error("--unlock {}: {cause}. Nothing was changed", file.display())]
    Invalid { file: PathBuf, cause: InvalidUnlock },
    #[error("the input is not a valid passphrase or set of shares: {0}. Nothing was changed")]
    InvalidTypedInput(InvalidUnlock),
    #[error("cannot read from the terminal: {0}. Nothing was changed")]
    Terminal(io::Error),
    #[error("interrupted; nothing was changed")]
    Interrupted,
    #[error(
        "this node was started with --supervised, but its parent process did not send the keys that unlock the domain \
         key; only `keyrum cluster up` may use --supervised"
    )]
    NoKeysFromSupervisor,
}

/// The file name that stands for standard input.
pub const STANDARD_INPUT: &str = "-";

/// Unlocks every Region's locked domain key file, and returns the keys that open those files. The secrets are read from
/// `unlock_file`, or else prompted for. The result contains only derived keys, so a process that receives it does not
/// learn the passphrase.
pub async fn obtain_keys(
    world: &World,
    data_dir: &DataDir,
    unlock_file: Option<&Path>,
    signals: &mut Signals,
) -> Result<Unlock, Failure> {
    let mut source = UnlockSource::new(world, unlock_file, signals);
    let mut keys = Unlock::default();
    for region in &data_dir.manifest().regions {
        let path = data_dir.domain_key_file(&region.name);
        // Problems with the file are reported by the node that opens it.
        let protection = DomainKeyFile::protection(&path).unwrap_or(KeyFileProtection::Unprotected);
        if protection != KeyFileProtection::Unprotected {
            let subject = format!("the domain key of {}", region.name);
            let open = |unlock: &Unlock| DomainKeyFile::open(&path, unlock, world.entropy.clone());
            let (file, _) = source.open(&subject, protection, open).await?;
            file.export_lock_key(&mut keys);
        }
    }
    Ok(keys)
}

/// The source of the passphrase or shares for locked files: the `--unlock` file, or else a prompt on the terminal.
pub(crate) struct UnlockSource<'s> {
    world: &'s World,
    unlock_file: Option<&'s Path>,
    signals: &'s mut Signals,
    /// The most recent input. It is tried first, because it may open several files.
    last_input: Option<Unlock>,
}

impl<'s> UnlockSource<'s> {
    pub(crate) fn new(world: &'s World, unlock_file: Option<&'s Path>, signals: &'s mut Signals) -> Self {
        Self { world, unlock_file, signals, last_input: None }
    }

    /// Returns whether `open` succeeds with the secrets that were already read or entered.
    pub(crate) fn already_opens<T>(&self, open: impl Fn(&Unlock) -> Result<T, KeyFileError>) -> bool {
        self.last_input.as_ref().is_some_and(|input| open(input).is_ok())
    }

    /// Calls `open` with the secret that a file requires. `subject` names the file in prompts and errors, and
    /// `protection` says how it is locked.
    pub(crate) async fn open<T>(
        &mut self,
        subject: &str,
        protection: KeyFileProtection,
        open: impl Fn(&Unlock) -> Result<T, KeyFileError>,
    ) -> Result<T, Failure> {
        if protection == KeyFileProtection::Unprotected {
            return Ok(open(&Unlock::default())?);
        }

        if let Some(file) = self.unlock_file {
            if self.last_input.is_none() {
                let text = read_secret_file(file)?;
                let unlock =
                    Unlock::parse(&text).map_err(|cause| UnlockError::Invalid { file: file.to_owned(), cause })?;
                self.last_input = Some(unlock);
            }
            return Ok(open(self.last_input.get_or_insert_default())?);
        }

        let requirement = match protection {
            KeyFileProtection::Shares { needed, of } => {
                format!("unlocking it requires {needed} of its {of} shares")
            }
            KeyFileProtection::Passphrase | KeyFileProtection::Unprotected => {
                "unlocking it requires a passphrase".to_owned()
            }
        };
        if !io::stdin().is_terminal() {
            return Err(UnlockError::NotProvided { subject: subject.to_owned(), requirement }.into());
        }
        if let Some(last_input) = &self.last_input
            && let Ok(opened) = open(last_input)
        {
            return Ok(opened);
        }

        let (lines, instruction) = match protection {
            KeyFileProtection::Shares { needed, .. } => (needed, "Enter one share per line"),
            KeyFileProtection::Passphrase | KeyFileProtection::Unprotected => (1, "Enter the passphrase"),
        };
        let prompt = format!("{subject} is locked: {requirement}. {instruction} (input is hidden):");
        let text = prompt_hidden(self.world, &prompt, lines, self.signals).await?;
        let unlock = Unlock::parse(text.as_bytes()).map_err(UnlockError::InvalidTypedInput)?;
        Ok(open(self.last_input.insert(unlock))?)
    }
}

/// Reads a new passphrase for `subject` from `file`, or else prompts for it twice. If there is neither a file nor a
/// terminal, `alternative` is appended to the error message.
pub(crate) async fn new_passphrase(
    world: &World,
    file: Option<&Path>,
    (subject, alternative): (&str, &str),
    signals: &mut Signals,
) -> Result<Zeroizing<String>, Failure> {
    if let Some(file) = file {
        return read_passphrase_file(file);
    }
    if !io::stdin().is_terminal() {
        return Err(format!(
            "nothing was changed: there is no terminal to prompt for a passphrase; pass a file to \
             --passphrase-file (- for standard input){alternative}"
        )
        .into());
    }

    // Keep echo off between the two prompts, because the user may paste both lines at once.
    let _echo_guard = EchoGuard::new().map_err(UnlockError::Terminal)?;
    let prompt = format!(
        "Enter a new passphrase of at least {PASSPHRASE_CHARS_MIN} characters for {subject} (input is hidden):"
    );
    let first = prompt_hidden(world, &prompt, 1, signals).await?;
    let again = prompt_hidden(world, "Repeat the passphrase:", 1, signals).await?;
    if *first != *again {
        return Err("nothing was changed: the passphrases do not match; run the command again".into());
    }
    Ok(first)
}

fn read_passphrase_file(file: &Path) -> Result<Zeroizing<String>, Failure> {
    let text = Zeroizing::new(text::decode(&read_secret_file(file)?).map_err(|error| {
        let cause = error.into();
        let file = file.to_owned();
        UnlockError::Unreadable { file, cause }
    })?);
    Ok(Zeroizing::new(text.trim_end_matches(['\n', '\r']).to_owned()))
}

/// Reads the existing passphrase of `subject` from `file`, or else prompts for it.
pub(crate) async fn read_passphrase(
    world: &World,
    file: Option<&Path>,
    subject: &str,
    signals: &mut Signals,
) -> Result<Zeroizing<String>, Failure> {
    match file {
        Some(file) => read_passphrase_file(file),
        None if io::stdin().is_terminal() => prompt_hidden(world, &format!("Enter the passphrase of {subject} (input is hidden):"), 1, signals).await,
        None => Err(format!(
            "nothing was changed: {subject} is encrypted; pass a file with its passphrase to --passphrase-file (- for standard input)"
        )
        .into()),
    }
}

/// Reads a bundle's code: from a prompt without echo on a terminal, or else from the first line of standard input.
pub async fn read_bundle_code(
    world: &World,
    prompt: &str,
    signals: &mut Signals,
) -> Result<Zeroizing<String>, Failure> {
    let line = if io::stdin().is_terminal() { prompt_hidden(world, prompt, 1, signals).await? } else { read_line()? };
    if line.trim().is_empty() {
        Err("nothing was changed: no code was entered; type the bundle's code at the prompt, or pass it on \
                 standard input"
            .into())
    } else {
        Ok(line)
    }
}

/// Reads the unlock keys that `keyrum cluster up`, the supervisor, writes to a node's standard input, up to an empty
/// line.
pub fn read_supervisor_keys() -> Result<Unlock, Failure> {
    let mut text = Zeroizing::new(String::with_capacity(TEXT_BYTES_MAX));
    loop {
        let line = read_line()?;
        match line.strip_suffix('\n') {
            // The input ended before the empty line.
            None => return Err(UnlockError::NoKeysFromSupervisor.into()),
            Some("") if text.is_empty() => return Ok(Unlock::default()),
            Some("") => {
                return Ok(Unlock::parse(text.as_bytes()).map_err(|_| UnlockError::NoKeysFromSupervisor)?);
            }
            Some(_) => text.push_str(&line),
        }
    }
}

/// Reads a file, or standard input for `-`. Fails if the input is longer than `TEXT_BYTES_MAX`.
fn read_secret_file(path: &Path) -> Result<Zeroizing<Vec<u8>>, Failure> {
    // Allocate the full size up front, because a reallocation would leave a copy of the secret in memory.
    let mut bytes = Zeroizing::new(Vec::with_capacity(TEXT_BYTES_MAX + 1));
    let read_limit = TEXT_BYTES_MAX as u64 + 1;
    let result = match path.to_str() {
        Some(STANDARD_INPUT) => io::stdin().lock().take(read_limit).read_to_end(&mut bytes),
        _ => {
            let _caller = ownership::as_caller();
            exposure::warn_if_file_exposed(path);
            File::open(path).and_then(|file| file.take(read_limit).read_to_end(&mut bytes))
        }
    };
    let cause = match result {
        Ok(length) if length <= TEXT_BYTES_MAX => return Ok(bytes),
        Ok(_) => io::Error::other("the input is too long for a passphrase or shares"),
        Err(cause) => cause,
    };
    let file = path.to_owned();
    Err(UnlockError::Unreadable { file, cause }.into())
}

/// Prints `prompt`, and reads up to `line_count` lines from the terminal without echo. An empty line ends the input.
async fn prompt_hidden(
    world: &World,
    prompt: &str,
    line_count: u8,
    signals: &mut Signals,
) -> Result<Zeroizing<String>, Failure> {
    // Turn echo off before printing the prompt, so that an immediate reply is hidden too.
    let _echo_guard = EchoGuard::new().map_err(UnlockError::Terminal)?;
    output::print_stderr(prompt);

    let read = move || -> io::Result<Zeroizing<String>> {
        let mut text = Zeroizing::new(String::with_capacity(TEXT_BYTES_MAX));
        for number in 1..=line_count {
            let line = read_line()?;
            if line.trim().is_empty() {
                break;
            }
            text.push_str(&line);
            if number < line_count {
                output::print_stderr(&format!("Received share {number} of {line_count}. Enter the next share:"));
            }
        }
        let length = text.trim_end_matches(['\n', '\r']).len();
        text.truncate(length);
        Ok(text)
    };

    tokio::select! {
        text = world.blocking.run(read) => Ok(text.map_err(UnlockError::Terminal)?),
        () = signals.next() => Err(UnlockError::Interrupted.into()),
    }
}

/// Reads one line of standard input byte by byte, so that no later input is consumed. The result includes the newline,
/// unless the input ends first or the line is too long.
fn read_line() -> io::Result<Zeroizing<String>> {
    let mut line = Zeroizing::new(Vec::with_capacity(TEXT_BYTES_MAX));
    let mut byte = Zeroizing::new([0]);
    while line.len() < TEXT_BYTES_MAX && !line.ends_with(b"\n") {
        match rustix::io::read(io::stdin(), byte.as_mut_slice()) {
            Ok(0) => break,
            Ok(_) => line.push(byte[0]),
            Err(rustix::io::Errno::INTR) => {}
            Err(error) => return Err(error.into()),
        }
    }
    let text = std::str::from_utf8(&line).map_err(|_| io::Error::other("the input is not valid UTF-8"))?;
    Ok(Zeroizing::new(text.to_owned()))
}

/// Turns off the terminal's echo until this guard is dropped.
struct EchoGuard(Termios);

impl EchoGuard {
    fn new() -> io::Result<Self> {
        let original = tcgetattr(io::stdin())?;
        let mut no_echo = original.clone();
        no_echo.local_modes.remove(LocalModes::ECHO);
        no_echo.local_modes.insert(LocalModes::ECHONL);
        tcsetattr(io::stdin(), OptionalActions::Now, &no_echo)?;
        Ok(Self(original))
    }
}

impl Drop for EchoGuard {
    fn drop(&mut self) {
        // Ignore errors, because a closed terminal does not need to be restored.
        let _ = tcsetattr(io::stdin(), OptionalActions::Now, &self.0);
    }
}
