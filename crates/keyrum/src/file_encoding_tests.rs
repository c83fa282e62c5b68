//! Tests that the files that users write (project, topology, identities and seeds) load regardless of encoding, byte
//! order mark and line endings.

use std::fs;

use keyrum_node::project::ProjectFile;
use keyrum_node::topology::Topology;
use keyrum_operator::identities::IdentitiesFile;
use keyrum_provision::first_use::FirstUsePolicy;
use keyrum_provision::{SeedDefaults, SeedFile};

const TOPOLOGY: &str = "# caf\u{e9}\ncredentials = \"any\"\n[[region]]\nname = \"us-east-1\"\nnodes = [{ id = 1 }]\n";
const PROJECT: &str = "# caf\u{e9}\nregions = [\"us-east-1\"]\n";
const IDENTITIES: &str = "# caf\u{e9}\n[[account]]\nid = \"111122223333\"\n";
const SEEDS: &str = "# caf\u{e9}\nkeys:\n  - id: bc436485-5092-42b8-92a3-0aa8b93536dc\n";

/// Catches a file that is rejected or misread because of how an editor saved it, and an error for a Windows-1252 file
/// that does not name the encoding.
#[test]
fn user_files_load_in_common_encodings() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("file");
    let regions = ["us-east-1".parse().unwrap()];
    let seed_context = SeedDefaults {
        region: &regions[0],
        regions: &regions,
        policy: &FirstUsePolicy { data: None, is_enabled: false, configured_region: None, nodes: 1 },
        account: "000000000000".parse().unwrap(),
        parameters: &[],
        organization: keyrum_provision::OrganizationUse::Ignore,
    };
    // Each loader reads `file` as one kind of user file.
    type Loader<'r> = &'r dyn Fn() -> Result<(), String>;
    let topology: Loader<'_> = &|| match Topology::load(&file) {
        Ok(_) => Ok(()),
        Err(error) => Err(error.to_string()),
    };
    let identities: Loader<'_> = &|| match IdentitiesFile::read(&file) {
        Ok(_) => Ok(()),
        Err(error) => Err(error.to_string()),
    };
    let seeds: Loader<'_> = &|| match SeedFile::read_all(&[file.clone().into()], &seed_context) {
        Ok(_) => Ok(()),
        Err(error) => Err(error.to_string()),
    };
    let project: Loader<'_> =
        &|| ProjectFile::read(&file).map(|read| assert_eq!(read.settings.deployment.regions, regions));
    for (load, text) in [(project, PROJECT), (topology, TOPOLOGY), (identities, IDENTITIES), (seeds, SEEDS)] {
        // Plain UTF-8 loads, and so do UTF-8 and UTF-16 with a byte order mark and CRLF line endings.
        let with_bom = format!("\u{feff}{}", text.replace('\n', "\r\n"));
        let utf16 = with_bom.encode_utf16().flat_map(u16::to_le_bytes).collect();
        for saved in [text.as_bytes().to_vec(), with_bom.clone().into_bytes(), utf16] {
            fs::write(&file, saved).unwrap();
            assert_eq!(load(), Ok(()), "{text}");
        }
        // CR ends the first line's comment. A Unicode line separator does not, and must not leave the file empty.
        fs::write(&file, text.replace('\n', "\r")).unwrap();
        assert_eq!(load(), Ok(()), "{text}");
        fs::write(&file, text.replace('\n', "\u{2028}")).unwrap();
        assert!(load().unwrap_err().contains("LF or CRLF"), "{text}");

        // Windows-1252, which encodes the accented letter as the single byte 0xe9, is rejected.
        let windows_1252 = text.replace('\u{e9}', "?").into_bytes().into_iter();
        let windows_1252 = windows_1252.map(|byte| if byte == b'?' { 0xe9 } else { byte });
        fs::write(&file, windows_1252.collect::<Vec<u8>>()).unwrap();
        let message = load().unwrap_err();
        assert!(message.contains("line 1: ") && message.contains("Windows-1252"), "{message}");
    }
}
