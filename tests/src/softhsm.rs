//! Sets up SoftHSM, a PKCS#11 module that keeps its tokens in files.

use std::path::{Path, PathBuf};
use std::process::Command;

use tempfile::TempDir;

const LIBRARIES: [&str; 3] =
    ["/usr/lib/softhsm/libsofthsm2.so", "/usr/lib64/pkcs11/libsofthsm2.so", "/opt/homebrew/lib/softhsm/libsofthsm2.so"];

/// A temporary SoftHSM configuration with one token, whose label is `cluster`.
#[derive(Debug)]
pub struct SoftHsm {
    /// The path of the PKCS#11 library.
    pub library: PathBuf,
    dir: TempDir,
}

impl SoftHsm {
    /// Creates a token with this user PIN. Records a skip and returns `None` if SoftHSM is not installed.
    pub fn new(password: &str) -> Option<Self> {
        let mut libraries = LIBRARIES.iter().map(PathBuf::from);
        let Some(library) = libraries.find(|library| library.exists()) else {
            keyrum_prerequisites::Prerequisite::SoftHsm.skip();
            return None;
        };
        let dir = tempfile::tempdir().expect("a temporary directory can be created");
        let softhsm = Self { library, dir };
        std::fs::create_dir(softhsm.tokens_dir()).expect("the token directory can be created");
        let config = format!("directories.tokendir = {}\n", softhsm.tokens_dir().display());
        std::fs::write(softhsm.config_file(), config).expect("the configuration file can be written");
        let (variable, file) = softhsm.env();
        let output = Command::new("softhsm2-util")
            .args(["--init-token", "--free", "--label", "cluster"])
            .args(["--so-pin", "12345678", "--pin", password])
            .env(variable, file)
            .output()
            .expect("softhsm2-util comes with the library");
        assert!(output.status.success(), "{output:?}");
        Some(softhsm)
    }

    /// Returns the temporary directory that holds the token. A test may keep its own files there.
    pub fn dir(&self) -> &Path {
        self.dir.path()
    }

    /// Returns the environment variable that a process needs to find the token.
    pub fn env(&self) -> (String, String) {
        let file = self.config_file().display().to_string();
        ("SOFTHSM2_CONF".to_owned(), file)
    }

    /// Returns the number of keys in the token.
    pub fn key_count(&self) -> usize {
        let files = |dir: &Path| std::fs::read_dir(dir).into_iter().flatten().flatten();
        let objects = files(&self.tokens_dir()).flat_map(|token| files(&token.path()));
        let paths = objects.map(|object| object.path());
        paths.filter(|path| path.extension() == Some("object".as_ref()) && has_key_value(path)).count()
    }

    fn config_file(&self) -> PathBuf {
        self.dir().join("softhsm2.conf")
    }

    fn tokens_dir(&self) -> PathBuf {
        self.dir().join("tokens")
    }
}

/// Returns whether an object's file holds a key. The token's own object does not. Nor does the incomplete file that
/// SoftHSM 2.6.1 can leave when a concurrent request makes `C_GenerateKey` fail.
fn has_key_value(path: &Path) -> bool {
    const CKA_VALUE: u64 = 0x11;
    const BYTE_STRING: u64 = 3;

    // An attribute begins with its type, its kind and, for a byte string, its length.
    let header = [CKA_VALUE.to_be_bytes(), BYTE_STRING.to_be_bytes()].concat();
    let contents = std::fs::read(path).unwrap_or_default();
    let mut lengths = contents.windows(header.len() + 8).filter_map(|bytes| bytes.strip_prefix(&*header));
    lengths.any(|length| length != [0; 8])
}
