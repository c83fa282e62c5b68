//! Tests the preloaded library that simulates a power loss.

use std::fs::{self, File};
use std::io::Write;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::process::{Command, Stdio};

use keyrum_tests::power_switch::PowerSwitch;
use keyrum_tests::wait;

const SECTOR_BYTES: usize = 512;
/// The length of the file `wide`, which spans enough sectors for a write to be torn.
const WIDE_BYTES: usize = 32 * SECTOR_BYTES;
/// The exit code of a process that has lost power.
const POWER_LOSS_EXIT_CODE: i32 = 137;

/// The environment variable that makes the `victim` test act as the child process. Its value is the directory to write
/// to.
const VICTIM: &str = "KEYRUM_TESTS_VICTIM";

/// The child process of the other tests here: it changes files and then loses power. It is not a test itself and
/// catches nothing.
#[test]
#[ignore = "started by the other tests"]
fn victim() {
    let Some(dir) = std::env::var_os(VICTIM) else {
        return;
    };
    let dir = Path::new(&dir);
    let sync_directory = || File::open(dir).unwrap().sync_all().unwrap();
    let file = |name: &str| File::options().create(true).truncate(false).write(true).open(dir.join(name)).unwrap();

    // These changes are all synced.
    let kept = file("kept");
    kept.write_all_at(b"synced", 0).unwrap();
    kept.sync_data().unwrap();
    let mut emptied = file("emptied");
    emptied.write_all(b"precious").unwrap();
    emptied.sync_all().unwrap();
    file("removed").write_all(b"also precious").unwrap();
    File::open(dir.join("removed")).unwrap().sync_all().unwrap();
    file("old").write_all(b"old").unwrap();
    file("old").sync_all().unwrap();
    fs::create_dir(dir.join("kept-folder")).unwrap();
    let wide = file("wide");
    wide.write_all_at(&[b'a'; WIDE_BYTES], 0).unwrap();
    wide.sync_all().unwrap();
    sync_directory();

    // From here on, only the contents of `new` are synced. Its directory entry is not.
    kept.write_all_at(b"UNSYNCED and longer", 0).unwrap();
    fs::write(dir.join("emptied"), b"x").unwrap();
    fs::remove_file(dir.join("removed")).unwrap();
    file("new").write_all(b"new").unwrap();
    file("new").sync_all().unwrap();
    fs::rename(dir.join("old"), dir.join("renamed")).unwrap();
    fs::create_dir(dir.join("lost-folder")).unwrap();
    fs::write(dir.join("lost-folder").join("file"), b"lost").unwrap();
    wide.write_all_at(&[b'b'; 2 * WIDE_BYTES], 0).unwrap();
    kept.set_len(3).unwrap();
    File::create(dir.with_extension("done")).unwrap();
    // Wait until the power is cut or the parent process exits.
    let _ = std::io::stdin().read_line(&mut String::new());
}

/// How the simulated disk treats a sync.
#[derive(Clone, Copy, PartialEq)]
enum Syncs {
    Honored,
    /// The sync reports success but persists nothing.
    Ignored,
}

/// Runs `victim` in a child process and cuts the power once it has made all of its changes, or earlier if `configure`
/// sets the switch to do so. The victim's files are in the subdirectory `machine` of the returned directory.
async fn lose_power(syncs: Syncs, configure: impl FnOnce(&PowerSwitch)) -> (tempfile::TempDir, PowerSwitch) {
    let dir = tempfile::tempdir().unwrap();
    let machine = dir.path().join("machine");
    fs::create_dir(&machine).unwrap();
    let switch = PowerSwitch::new(dir.path());
    configure(&switch);
    let mut victim = Command::new(std::env::current_exe().unwrap())
        .args(["--exact", "power::library::victim", "--ignored", "--nocapture"])
        .env(VICTIM, &machine)
        .envs(switch.environment(&machine, syncs == Syncs::Ignored))
        .stdin(Stdio::piped())
        .spawn()
        .unwrap();
    let done = machine.with_extension("done");
    let mut is_finished = || done.exists() || victim.try_wait().unwrap().is_some();
    wait::until_true("the victim's last change", wait::SHORT, async || is_finished()).await;
    switch.cut();
    let status = wait::until("the victim's exit", wait::SHORT, async || victim.try_wait().unwrap()).await;
    assert_eq!(status.code(), Some(POWER_LOSS_EXIT_CODE));
    (dir, switch)
}

fn file_names(dir: &Path) -> Vec<String> {
    let entries = fs::read_dir(dir).unwrap();
    let mut names: Vec<_> = entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect();
    names.sort();
    names
}

/// Catches a simulation that fails to undo some kind of change, or that undoes a synced change.
#[tokio::test]
async fn unsynced_changes_are_undone() {
    let (dir, switch) = lose_power(Syncs::Honored, |_| {}).await;
    let machine = dir.path().join("machine");
    assert_eq!(file_names(&machine), ["emptied", "kept", "kept-folder", "old", "removed", "wide"]);
    let read = |name: &str| String::from_utf8(fs::read(machine.join(name)).unwrap()).unwrap();
    assert_eq!(read("kept"), "synced");
    assert_eq!(read("emptied"), "precious");
    assert_eq!(read("removed"), "also precious");
    assert_eq!(read("old"), "old");
    assert_eq!(read("wide"), "a".repeat(WIDE_BYTES));
    let reports = switch.reports();
    assert_eq!(reports.len(), 1);
    assert!(reports[0].writes >= 4 && reports[0].names >= 4, "{reports:?}");
    assert_eq!(reports[0].torn, 0);
}

/// Catches a torn write that is kept or lost entirely, that splits a sector, or that loses synced data.
#[tokio::test]
async fn unsynced_writes_are_torn() {
    let (dir, switch) = lose_power(Syncs::Honored, |switch| switch.set_tear_seed(7)).await;
    let machine = dir.path().join("machine");
    let wide = fs::read(machine.join("wide")).unwrap();
    assert!((WIDE_BYTES..=2 * WIDE_BYTES).contains(&wide.len()));
    // Each sector has entirely its new or its old contents. Both cases occur in the overwritten and in the appended
    // part.
    let mut is_sector_new = Vec::new();
    for (nth, sector) in wide.chunks(SECTOR_BYTES).enumerate() {
        let before = if nth * SECTOR_BYTES < WIDE_BYTES { b'a' } else { 0 };
        let is_filled_with = |byte| sector.iter().all(|other| *other == byte);
        assert!(is_filled_with(b'b') || is_filled_with(before), "sector {nth}: {sector:?}");
        is_sector_new.push(is_filled_with(b'b'));
    }
    let (overwritten, appended) = is_sector_new.split_at(WIDE_BYTES / SECTOR_BYTES);
    for part in [overwritten, appended] {
        assert!(part.contains(&true) && part.contains(&false), "{part:?}");
    }
    let reports = switch.reports();
    assert!(reports[0].torn >= 1, "{reports:?}");
    // Changes to directory entries survive in order: once one is lost, all later ones are lost too.
    let names = file_names(&machine);
    let has = |name: &str| names.iter().any(|other| other == name);
    let survived = [!has("removed"), has("new"), has("renamed"), has("lost-folder")];
    assert!(survived.is_sorted_by(|a, b| a >= b), "{names:?}");
}

/// Catches a power loss that is set for a sync but happens after that sync, or that counts a sync which has nothing to
/// persist.
#[tokio::test]
async fn a_sync_interrupted_by_the_power_loss_persists_nothing() {
    // The victim syncs `kept`, then `emptied`.
    let (dir, switch) = lose_power(Syncs::Honored, |switch| switch.cut_at_sync(2)).await;
    assert!(!dir.path().join("machine.done").exists());
    assert_eq!(file_names(&dir.path().join("machine")), [""; 0]);
    let reports = switch.reports();
    // Both directory entries are undone, and so is the write to the second file.
    assert_eq!((reports[0].writes, reports[0].names), (1, 2), "{reports:?}");
}

/// Catches a switch that fails to disable syncs. The test that expects data loss without syncs would then prove
/// nothing.
#[tokio::test]
async fn a_disk_that_ignores_syncs_keeps_nothing() {
    let (dir, _) = lose_power(Syncs::Ignored, |_| {}).await;
    assert_eq!(file_names(&dir.path().join("machine")), [""; 0]);
}
